"""A model of replication by files, in which each rule can be broken.

Three replicas, clients, and losses of every kind; no real files, clocks or messages. Every state and every answer is
checked. Which entries of the log count is decided by what ships (`outlive.files.reigns`).

The service's files are the tuple of all writes that took effect, in order. So an older state is a prefix of a newer
one, a lost write is missing from the tuple, and a write done twice is in it twice.
"""

from typing import Any, NamedTuple

from outlive.files.entries import NOTHING, Entry, Lead, Name, Update
from outlive.files.reigns import Reign
from outlive.types import ReplicaId

BREAKS = {
    # updates
    "parent": "an Update counts whatever its parent is",
    "parent-hash": "an Update is named by what the files hold, not by a name of its own",
    "reign": "an Update counts whatever its reign is",
    "again": "an Update that was passed over is proposed again under its name, with what has changed since",
    # the gate
    "early": "answers leave when their Update is proposed",
    "chosen": "answers leave when a majority has their Update, whether it counts or not",
    "note-late": "the answers are noted after the look, not before",
    "missed": "a look misses the newest change",
    "barrier-wait": "a read leaves before the log is applied up to the barrier",
    "barrier-updates": "a read leaves before all earlier Updates have counted",
    "barrier-reign": "a read leaves though the reign is no longer the newest",
    "barrier-old": "a read leaves on a barrier from before the read (here: from when the service started)",
    "barrier-first": "reads leave on the barrier that was asked for at the first of them, not at the last",
    "barrier-weak": "the barrier covers the writes that clients have answers to, not all that a replica has applied",
    # who executes, and on which files
    "kill": "a replaced leader leaves its service running",
    "orphan": "a lost sidecar leaves its service running, and the next one does not end it",
    "same-reign": "a restarted sidecar goes on in the reign that its replica's name holds",
    "start-repeats": "starts are counted on the disk: who lost the disk takes an earlier start's reign for its own",
    "reset": "a new leader starts on its old working copy, not on the image",
    "start-early": "a new leader copies the image when it proposes its Lead, not when that has counted",
    "service-image": "a service that died alone starts again on the image, in the same reign",
    "first": "the first image is not ordered: each replica begins with its own directory",
    "first-any": "a replica with an empty directory may give the first image",
    "after": "a Lead counts whatever was in force when it was proposed",
    # idempotency keys
    "begun": "keys are recorded with their answer only, not as begun",
    "begun-crash": "a restart of the service alone forgets the keys that were begun",
    "keys-early": "the keys are read when the answers are noted, before the service stands still",
    "keys-late": "the keys are read when the Update is proposed, after the service goes on",
    "keys-barrier": "a look that finds new keys but no changed file asks for a barrier only",
    "repeat": "a repeated request gets the first answer as soon as the gate has it, before that has counted",
    # the image on disk
    "image-alone": "the image is stored with its place, but without the keys of that place",
    "trim": "the log is trimmed before the image is on disk",
    "copy": "an image is copied for another replica right after a power cut, before the log is applied again",
    "compare": "images are compared right after a power cut, before the log is applied again",
}
HARMLESS = {"after"}
"""Breaks no promise here: it only spares the cluster needless changes of leader."""
SILENT = "two replicas are up, and nobody answers"
OWN: tuple[tuple[str, ...], ...] = (("mine",), (), ())
"""The users' directories before the first start: only one has data."""
BEGUN = "begun"

AT_A_GATE = {
    "request",
    "run",
    "write_answer",
    "background_write",
    "lock_file",
    "note",
    "look",
    "propose",
    "propose_again",
    "release",
    "kill_service",
    "depose",
}
"""Events that only happen where the service is executed."""

Files = tuple[str, ...]
Step = tuple[Any, ...]
"""An event, the replica it happens at, and perhaps more."""


class Content(NamedTuple):
    """What an Update says: the first `keep` writes stay, then come `added`; and the keys with their answers."""

    keep: int
    added: Files
    keys: dict[str, str]


class Image(NamedTuple):
    """What follows from the log up to `place`."""

    place: int
    reign: Reign
    files: Files
    keys: dict[str, str]


class Broken(Exception):
    """A promise is broken."""


class Round(NamedTuple):
    """Answers that wait: for so many updates, and if there is a barrier, for that place of the log."""

    barrier: int | None
    updates: int
    answers: list[tuple[str, Any]]


def unlocked(files: Files) -> Files:
    return tuple(file for file in files if file != "lock")


class Gate:
    """What a sidecar has in memory while its replica executes the service."""

    def __init__(self, image: Image) -> None:
        self.began = image.reign.began
        self.parent = image.reign.last
        self.sent = image.files, image.keys
        self.keys = dict(image.keys)
        """By idempotency key: BEGUN, or the answer."""
        self.inbox: list[str] = []
        self.ran: list[tuple[str, Any]] = []
        """Results that the service has not written to the socket."""
        self.out: list[tuple[str, Any]] = []
        self.noted: list[tuple[str, Any]] | None = None
        self.barrier: int | None = None
        """Asked for when the last request came."""
        self.barrier_noted: int | None = None
        self.early_keys: dict[str, str] = {}
        self.seen: tuple[Files, dict[str, str]] | None = None
        self.updates: list[tuple[Update, Content]] = []
        self.counted = 0
        self.rounds: list[Round] = []


class Replica:
    """A machine with its disk, and the sidecar on it."""

    def __init__(self, number: int, start: int, broken: str) -> None:
        self.number = number
        self.start = start
        self.gate: Gate | None = None
        self.files: Files = ()
        """The working copy."""
        self.ghosts: list[str] = []
        """Requests at a service that should be dead."""
        own = broken == "first"
        reign = Reign(last=Name(0, 1)) if own else Reign()
        self.image = self.disk = Image(0, reign, OWN[number] if own else (), {})
        self.trimmed = 0
        self.ahead = 0
        """How far the files may have been ahead of their place when the power went."""
        self.early: Files | None = None


class World:
    """Three replicas, the log between them, and what clients were told. `broken` is a rule that nobody keeps."""

    def __init__(self, broken: str = "none") -> None:
        self.broken = broken
        self.log: list[tuple[Entry, Content | None]] = []
        self.pending: list[tuple[Entry, Content | None]] = []
        self.starts = 3
        self.writes = 0
        self.replicas = [Replica(number, number, broken) for number in range(3)]
        self.images: dict[int, Image] = {}
        """By place: what every replica must have there."""
        self.asked: dict[str, tuple[frozenset[str], Files]] = {}
        """By request, what was known when it was asked: writes answered, and the longest state read."""
        self.acked = {"mine"}
        self.declined: set[str] = set()
        self.longest: Files = ()
        self.answered = 0
        self.answers = 0

    def do(self, step: Step) -> bool:
        """Let an event happen; False if it can't."""
        event, number, *more = step
        replica = self.replicas[number]
        if event in AT_A_GATE and replica.gate is None:
            return False
        return getattr(self, event)(replica, *more) is not False

    # --- the log: proposals are chosen in any order, late, twice or never; each replica applies them in its own time

    def choose(self, _: Replica, which: int) -> bool:
        if which < len(self.pending):
            self.log.append(self.pending.pop(which))
            return True
        return False

    def lose(self, _: Replica, which: int) -> bool:
        if which < len(self.pending):
            self.pending.pop(which)
            return True
        return False

    def apply(self, replica: Replica) -> bool:
        image = replica.image
        if image.place >= len(self.log):
            return False
        (entry, content), place = self.log[image.place], image.place + 1
        reign = self._reign_after(image.reign, place, entry)
        if isinstance(entry, Update) and reign.last != image.reign.last and content is not None:
            files, keys = image.files[: content.keep] + content.added, {**image.keys, **content.keys}
            image = Image(place, reign, files, keys)
            self._count(replica, entry.name)
        else:
            image = image._replace(place=place, reign=reign)
        replica.image = image
        if image.place >= replica.ahead or self.broken == "compare":
            self._check_image(image)
        return True

    def _reign_after(self, reign: Reign, place: int, entry: Entry) -> Reign:
        if isinstance(entry, Lead) and self.broken == "after":
            entry = Lead(entry.replica, entry.life, reign.began)
        elif isinstance(entry, Update):
            if self.broken == "reign":
                reign_then = reign._replace(began=entry.name.began)
                return reign_then.after(place, entry)._replace(began=reign.began)
            same_files = self.broken == "parent-hash" and entry.parent.number == reign.last.number
            if self.broken == "parent" or same_files:
                entry = Update(entry.name, reign.last, b"")
        return reign.after(place, entry)

    def _count(self, replica: Replica, name: Name) -> None:
        names = [update.name for update, _ in replica.gate.updates] if replica.gate else []
        if replica.gate and name in names:
            replica.gate.counted = max(replica.gate.counted, names.index(name) + 1)

    def _check_image(self, image: Image) -> None:
        if self.images.setdefault(image.place, image) != image:
            raise Broken(f"images differ at place {image.place}: {self.images[image.place]} and {image}")
        if len(set(image.files)) < len(image.files):
            raise Broken(f"a write took effect twice: {image.files}")
        if self.declined & set(image.files):
            raise Broken(f'a request was answered "nothing done", and done later: {image.files}')

    # --- who executes ------------------------------------------------------------------------------------------------

    def propose_lead(self, replica: Replica) -> bool:
        has_image = replica.image.reign.last != NOTHING
        if replica.gate or not (has_image or OWN[replica.number] or self.broken == "first-any"):
            return False
        replica.early = replica.image.files if has_image else None
        lead = Lead(ReplicaId(replica.number), b"%d" % replica.start, replica.image.reign.began)
        self.pending.append((lead, None))
        return True

    def start_service(self, replica: Replica) -> bool:
        image = replica.image
        reign, start = image.reign, b"%d" % replica.start
        mine = reign.began and reign.replica == replica.number and (reign.life == start or self.broken == "same-reign")
        if replica.gate or not mine:
            return False
        if reign.last == NOTHING:  # there is no first image yet: give ours, and wait until it has counted
            own = OWN[replica.number]
            first = Update(self.name(reign.began, 0, own), NOTHING, b""), Content(0, own, {})
            if first in self.pending:
                return False
            self.pending.append(first)
            return True
        if self.broken != "reset" or not replica.files:
            replica.files = replica.early if self.broken == "start-early" and replica.early else image.files
        replica.gate = Gate(image)
        return True

    def name(self, began: int, number: int, files: Files) -> Name:
        """Return what an update is called."""
        return Name(began, hash(files)) if self.broken == "parent-hash" else Name(began, number)

    def depose(self, replica: Replica) -> bool:
        """It has read of a newer Lead: it kills its service and drops the answers."""
        assert replica.gate
        if replica.image.reign.began == replica.gate.began:
            return False
        self._end_service(replica, "kill")
        return True

    def _end_service(self, replica: Replica, rule: str) -> None:
        if replica.gate and self.broken == rule:
            replica.ghosts += replica.gate.inbox
        replica.gate = None

    def ghost(self, replica: Replica) -> bool:
        """A service that should be dead writes."""
        if not replica.ghosts:
            return False
        replica.files += (replica.ghosts.pop(),)
        return True

    # --- clients and the service -------------------------------------------------------------------------------------
    # A request is named w.. (write), c.. (write on a condition) or r.. (read). The name of a write is its idempotency
    # key, and it may be sent again at any time, answered or not.

    def request(self, replica: Replica, name: str) -> bool:
        gate = replica.gate
        assert gate
        self.asked.setdefault(name, (frozenset(self.acked), self.longest))
        known = (gate.keys if self.broken == "repeat" else replica.image.keys).get(name)
        if known:  # a repeat: the answer that has counted, or 504 outcome_unknown
            if known != BEGUN:
                self._answer(name, known)
            return True
        if name in gate.keys:
            return False  # it is in the service, or its answer at the gate: 409 key_in_flight
        if name[0] != "r":
            gate.keys[name] = BEGUN
        gate.inbox.append(name)
        if gate.barrier is None or self.broken != "barrier-first":
            gate.barrier = len(self.log)
        return True

    def run(self, replica: Replica, which: int) -> bool:
        gate = replica.gate
        assert gate
        if which >= len(gate.inbox):
            return False
        name = gate.inbox.pop(which)
        result: Any = "done"
        if name[0] == "r":
            result = unlocked(replica.files)
        elif name[0] == "c" and len(unlocked(replica.files)) % 2:
            result = "declined"
        else:
            replica.files += (name,)
        gate.ran.append((name, result))
        return True

    def write_answer(self, replica: Replica) -> bool:
        gate = replica.gate
        assert gate
        if not gate.ran:
            return False
        name, result = gate.ran.pop(0)
        gate.out.append((name, result))
        if name[0] != "r":
            gate.keys[name] = result
        return True

    def background_write(self, replica: Replica) -> None:
        self.writes += 1
        replica.files += (f"b{self.writes}",)

    def lock_file(self, replica: Replica) -> None:
        """A file is made, and removed again: so the files can return to an earlier state."""
        replica.files = unlocked(replica.files) if "lock" in replica.files else (*replica.files, "lock")

    # --- the gate's round: note the answers, look at the files, propose; let the answers go when that is safe ---------

    def note(self, replica: Replica) -> bool:
        gate = replica.gate
        assert gate
        if gate.noted is not None:
            return False
        gate.noted, gate.out, gate.early_keys = gate.out, [], dict(gate.keys)
        gate.barrier_noted, gate.barrier = gate.barrier, None
        return True

    def look(self, replica: Replica) -> bool:
        gate = replica.gate
        assert gate
        if gate.noted is None or gate.seen:
            return False
        files = replica.files[:-1] if self.broken == "missed" else replica.files
        gate.seen = files, gate.early_keys if self.broken == "keys-early" else dict(gate.keys)
        return True

    def propose(self, replica: Replica) -> bool:
        gate = replica.gate
        assert gate
        if not gate.seen or gate.noted is None:
            return False
        (files, keys), (old, old_keys) = gate.seen, gate.sent
        if self.broken == "note-late":
            gate.noted, gate.out = gate.noted + gate.out, []
        if self.broken == "keys-late":
            keys = dict(gate.keys)
        if self.broken == "begun":
            keys = {key: answer for key, answer in keys.items() if answer != BEGUN}
        barrier: int | None = None
        if files != old or (keys != old_keys and self.broken != "keys-barrier"):
            self._update(gate, files, keys, old)
        else:
            barrier = len(self.log) if gate.barrier_noted is None else gate.barrier_noted
            barrier = {"barrier-weak": self.answered, "barrier-old": gate.began}.get(self.broken, barrier)
        gate.rounds.append(Round(barrier, len(gate.updates), gate.noted))
        gate.noted = gate.seen = None
        return True

    def _update(self, gate: Gate, files: Files, keys: dict[str, str], old: Files) -> None:
        pairs = enumerate(zip(files, old, strict=False))
        keep = next((place for place, (one, other) in pairs if one != other), min(len(files), len(old)))
        name = self.name(gate.began, len(gate.updates) + 1, files)
        gate.updates.append((Update(name, gate.parent, b""), Content(keep, files[keep:], keys)))
        self.pending.append(gate.updates[-1])
        gate.parent, gate.sent = name, (files, keys)

    def propose_again(self, replica: Replica) -> bool:
        gate = replica.gate
        assert gate
        if gate.counted == len(gate.updates) or len(self.pending) > 4:
            return False
        update, content = gate.updates[gate.counted]
        if self.broken == "again":
            content = Content(content.keep, gate.sent[0][content.keep :], gate.sent[1])
        self.pending.append((update, content))
        return True

    def release(self, replica: Replica, which: int) -> bool:
        gate = replica.gate
        assert gate
        if which >= len(gate.rounds) or not self._is_safe(replica, gate, gate.rounds[which]):
            return False
        for name, result in gate.rounds.pop(which).answers:
            self._answer(name, result)
            self.answered = max(self.answered, replica.image.place if name[0] != "r" else 0)
        return True

    def _is_safe(self, replica: Replica, gate: Gate, waiting: Round) -> bool:
        counted = gate.counted >= waiting.updates
        if waiting.barrier is None:
            chosen = self.broken == "chosen" and gate.updates[waiting.updates - 1] in self.log
            return counted or chosen or self.broken == "early"
        return (
            (replica.image.place >= waiting.barrier or self.broken == "barrier-wait")
            and (counted or self.broken == "barrier-updates")
            and (replica.image.reign.began == gate.began or self.broken == "barrier-reign")
        )

    def _answer(self, name: str, result: Any) -> None:
        """A client gets an answer. Could a single service that never fails have given it?"""
        self.answers += 1
        if name[0] != "r":
            (self.acked if result == "done" else self.declined).add(name)
            return
        acked, longest = self.asked[name]
        if acked - set(result):
            raise Broken(f"{name} misses {sorted(acked - set(result))}, answered before it was asked: {result}")
        if result[: len(longest)] != longest:
            raise Broken(f"{name} got {result}, older than {longest}, read before it was asked")
        short, self.longest = sorted((result, self.longest), key=len)
        if self.longest[: len(short)] != short:
            raise Broken(f"two reads contradict each other: {short} and {self.longest}")

    # --- losses ------------------------------------------------------------------------------------------------------

    def kill_service(self, replica: Replica) -> None:
        """It dies alone, and starts again on the working copy as it is, in the same reign."""
        gate = replica.gate
        assert gate
        if self.broken == "begun-crash":
            for name in gate.inbox + [name for name, _ in gate.ran]:
                gate.keys.pop(name, None)
        if self.broken == "service-image":
            replica.files = replica.image.files
        gate.inbox, gate.ran = [], []

    def kill_sidecar(self, replica: Replica) -> None:
        """The service dies with it."""
        self._end_service(replica, "orphan")
        replica.early, replica.start, self.starts = None, self.starts, self.starts + 1

    def fsync(self, replica: Replica) -> None:
        replica.disk = replica.image

    def trim(self, replica: Replica) -> None:
        replica.trimmed = replica.image.place if self.broken == "trim" else replica.disk.place

    def power_cut(self, replica: Replica) -> None:
        """Afterwards files and keys may be newer than the place that was stored with them."""
        self.kill_sidecar(replica)
        replica.ghosts, replica.ahead = [], max(replica.ahead, replica.image.place)
        files = replica.disk.files if self.broken == "trim" else replica.image.files
        keys = {} if self.broken == "image-alone" else replica.image.keys
        place = max(replica.disk.place, replica.trimmed)
        replica.image = replica.disk._replace(place=place, files=files, keys=keys)

    def lose_machine(self, replica: Replica) -> None:
        """Its disk too: a new, empty replica reads the log from the beginning."""
        start = replica.number if self.broken == "start-repeats" else self.starts
        self.replicas[replica.number] = Replica(replica.number, start, self.broken)
        self.starts += 1

    def copy_image(self, replica: Replica) -> bool:
        """Who is far behind takes the image of another replica, with all that belongs to it."""
        other = self.replicas[replica.number - 1]
        behind = other.image.place < other.ahead and self.broken != "copy"
        if replica.gate or other.image.place <= replica.image.place or behind:
            return False
        replica.image = replica.disk = other.image
        replica.ahead = 0
        return True

    def recover(self, _: Replica, *up: int) -> None:
        """The end: two replicas are up and nothing fails any more. One must answer, and know everything."""
        for turn in range(12):
            if self._serve([self.replicas[number] for number in up], turn):
                return
        if any(self.replicas[number].image.reign.last != NOTHING or OWN[number] for number in up):
            raise Broken(SILENT)

    def _serve(self, up: list[Replica], turn: int) -> bool:
        """Let the replicas do what they can; True once a client of an earlier turn has its answer."""
        while self.pending:
            self.choose(up[0], 0)
        for replica in up:
            while self.apply(replica):
                pass
            self.do(("depose", replica.number))
        leader = next((replica for replica in up if replica.gate), None)
        if leader is None or leader.gate is None:
            any(self.start_service(replica) for replica in up) or any(self.propose_lead(replica) for replica in up)
            return False
        gate = leader.gate
        for name in f"w-last{turn}", f"r-last{turn}":
            self.request(leader, name)
        while gate.inbox:
            self.run(leader, 0)
        while gate.ran:
            self.write_answer(leader)
        self.note(leader), self.look(leader), self.propose(leader)
        self.pending += gate.updates[gate.counted :]
        while any(self.release(leader, which) for which in range(len(gate.rounds))):
            pass
        return any(f"w-last{earlier}" in self.acked for earlier in range(turn))
