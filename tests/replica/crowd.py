"""Copies that tell each other their answers over a bad network, on virtual time, and a plain judge of what leaves.

Each copy is an `Agreement` in a process of its own, and answers commands by number. The judge knows every answer that
was ever given, and that is all it goes by: the first answer that left is the only one that ever leaves for its command,
and a majority of the voters gave it.
"""

import random
import shutil
import tempfile
from collections import defaultdict
from functools import partial
from pathlib import Path
from typing import NamedTuple, NoReturn, Self

from outlive.replica.agreement import Agreement
from outlive.replica.answers import DIGEST_BYTES, NOT_EXECUTED, UNKNOWN, WrongAnswer
from outlive.replica.kept_ledger import KeptLedger
from outlive.replica.notes import FOR_EVER, Electorate
from outlive.sim.clock import UNITS_PER_SECOND, Clock
from outlive.sim.loop import Loop
from outlive.types import Index, Membership, ReplicaId

RIGHT = 0


def answer(index: Index, mood: int = RIGHT) -> bytes:
    """Return the digest of an answer. Where a service went astray, two of three answers show it."""
    shown = mood if index % 3 else RIGHT
    return (1000 * index + shown + 1).to_bytes(DIGEST_BYTES, "big")


class Network(NamedTuple):
    """How bad it is, in percent, and how late messages may be."""

    lost: int = 0
    repeated: int = 0
    seconds_max: float = 0.002


KIND = b"k" * 16
"""Of the digests."""


class Crowd:
    """Copies 1 to `count`, all of whom vote until others are said to. The log holds `length` commands."""

    def __init__(self, count: int = 3, network: Network = Network()) -> None:  # noqa: B008 - immutable
        self.clock = Clock()
        self.rng = random.Random(count)
        self.directory = Path(tempfile.mkdtemp())
        self.loops: list[Loop] = []
        """Of all sidecars that ever lived."""
        self.network = network
        self.length: Index = 0
        self.voters = [(1, Electorate(tuple(map(ReplicaId, range(1, 1 + count)))))]
        """Who votes, and from which command on."""
        self.snapshots = [0]
        """Commands after which a copy may begin."""
        self.given: dict[Index, dict[ReplicaId, set[bytes]]] = defaultdict(lambda: defaultdict(set))
        """Every answer that was ever given, by whom."""
        self.left: dict[Index, bytes] = {}
        """The answers that left."""
        self.away: set[ReplicaId] = set()
        """Nobody hears them, nor do they hear anybody."""
        self.copies: dict[ReplicaId, Copy] = {}
        for me in map(ReplicaId, range(1, 1 + count)):
            self.copies[me] = self.make(me)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        """Leave nothing behind."""
        for loop in self.loops:
            loop.bury()
        shutil.rmtree(self.directory)

    def make(self, me: ReplicaId) -> Copy:
        return Copy(self, me)

    def order(self, count: int) -> None:
        self.length += count

    def let_vote(self, *voters: int) -> None:
        """Have others vote from the next command on."""
        self.voters.append((self.length + 1, Electorate(tuple(map(ReplicaId, voters)))))

    @property
    def agrees(self) -> bool:
        """Whether every copy knows what is agreed, up to the end."""
        return all(copy.agreement.agreed == self.length for copy in self.copies.values())

    def pass_time(self, seconds: float = 0.5) -> None:
        self.clock.run_until(self.clock.now + round(seconds * UNITS_PER_SECOND))

    def execute(self) -> None:
        """Have every copy execute all there is, and tell the others."""
        for copy in self.copies.values():
            copy.execute()
        self.pass_time()

    def close_gaps(self) -> None:
        """Give a snapshot to each copy that lacks answers which no peer can tell."""
        for copy in self.copies.values():
            if gap_end := copy.agreement.gap_end():
                copy.rebuild(gap_end)

    def calm_down(self, away: set[ReplicaId]) -> bool:
        """Have all troubles end but for those who are `away`; say whether the others agree on all of the log."""
        self.network, self.away = Network(), away
        here = [copy for me, copy in self.copies.items() if me not in away]
        for _ in range(50):
            for copy in here:
                if copy.troubles:
                    copy.rebuild(0)
            self.close_gaps()
            self.execute()
            if all(copy.agreement.confirmed == self.length for copy in here):
                return True
        return False

    def send(self, sender: ReplicaId, to: tuple[ReplicaId, ...], payload: bytes) -> None:
        for receiver in to:
            for _ in range(1 + (self.rng.randrange(100) < self.network.repeated)):
                if self.rng.randrange(100) >= self.network.lost:
                    late = round(self.rng.uniform(0, self.network.seconds_max) * UNITS_PER_SECOND)
                    self.clock.after(late, partial(self._arrive, sender, receiver, payload))

    def _arrive(self, sender: ReplicaId, receiver: ReplicaId, payload: bytes) -> None:
        if not {sender, receiver} & self.away:
            self.copies[receiver].hear(sender, payload)

    def leaves(self, index: Index, digest: bytes) -> None:
        """Judge an answer that leaves."""
        assert self.left.setdefault(index, digest) == digest, f"the answer to command {index} has changed"
        alike = {replica for replica, digests in self.given[index].items() if digests & {digest, UNKNOWN}}
        enough = digest == NOT_EXECUTED or any(
            len(alike & {*electorate.voters}) >= electorate.majority for _, electorate in self.voters
        )
        assert enough, f"only {alike} gave the answer to command {index}"


class Copy:
    """One copy: a sidecar's `Agreement`, and a service that may go astray."""

    def __init__(self, crowd: Crowd, me: ReplicaId) -> None:
        self.crowd = crowd
        self.me = me
        self.known: Index = 0
        """How far the log is known here."""
        self.kind = KIND
        self.trimmed: Index = FOR_EVER
        """Snapshots stand for all that the ledger lets go of."""
        self.begin()

    def begin(self) -> None:
        """Start a sidecar, and a service that holds nothing."""
        self.splits: list[Index] = []
        self.troubles: list[WrongAnswer] = []
        self.loop = Loop(self.me, self.crowd.clock, self.crowd.rng, 0.0, _refuse, _raise)  # type: ignore[abstract]
        self.crowd.loops.append(self.loop)
        self.loop.happen(self._compose)
        self.rebuild(0)

    def _compose(self) -> None:
        ledger = KeptLedger(self._file, self.kind, first_life=False)
        self.agreement = Agreement(self.me, self, self, self._now_ms, ledger)
        self.agreement.on_wrong_answer = self.troubles.append
        self.agreement.on_split = self.splits.append
        self.agreement.on_agreed = self.release

    @property
    def version(self) -> int:
        """Return how many changes of the voters this copy has read."""
        return sum(first <= self.known + 1 for first, _ in self.crowd.voters) - 1

    def spare_voters(self) -> list[ReplicaId]:
        """Return whom this copy would remove if it led."""
        membership = Membership(len(self.crowd.voters) - 1, self.crowd.voters[-1][1].voters, (), (), ReplicaId(9))
        return self.agreement.voters.spare(membership, self.crowd.length)

    @property
    def electorate(self) -> Electorate:
        """Return who votes, as far as this copy knows the log."""
        return next(electorate for first, electorate in reversed(self.crowd.voters) if first <= self.known + 1)

    def electorates_since(self, index: Index) -> list[Electorate]:
        """Return who voted when a command was ordered, and since."""
        known = [(first, electorate) for first, electorate in self.crowd.voters if first <= self.known + 1]
        earlier = [electorate for first, electorate in known if first <= index]
        return earlier[-1:] + [electorate for first, electorate in known if first > index]

    def _now_ms(self) -> int:
        return round(self.loop.time() * 1000)

    # --- its way to the others ---------------------------------------------------------------------------------------

    def peers(self) -> tuple[ReplicaId, ...]:
        return tuple(peer for peer in self.crowd.copies if peer != self.me and not {peer, self.me} & self.crowd.away)

    def send(self, to: tuple[ReplicaId, ...], payload: bytes) -> None:
        self.crowd.send(self.me, to, payload)

    def hear(self, sender: ReplicaId, payload: bytes) -> None:
        self.loop.happen(lambda: self.agreement.on_message(sender, payload))

    # --- what happens to it ------------------------------------------------------------------------------------------

    @property
    def _file(self) -> Path:
        return self.crowd.directory / f"ledger-{self.me}"

    def forget(self) -> None:
        """Lose what was not on the disk yet when the power was cut."""
        self._file.unlink()

    def restart(self, index: Index = 0) -> None:
        """Start another sidecar, and the service from a snapshot."""
        self.loop.kill()
        self.begin()
        self.rebuild(index)

    def rebuild(self, index: Index = 0) -> None:
        """Start the service from a snapshot; from none before what this copy can be held to."""
        index = max(index, self.agreement._ledger.first - 1)
        self.mood = RIGHT
        self.troubles.clear()
        self.answers: dict[Index, bytes] = {}
        """Those of the service since it was started."""
        self.released = index
        self.known = max(self.known, index)
        self.loop.happen(lambda: self.agreement.restart(index))

    def give(self, *digests: bytes) -> None:
        """Have the service give these answers to the next commands."""
        first = self.agreement.executed + 1
        self.known = max(self.known, first + len(digests) - 1)
        for index, digest in enumerate(digests, first):
            self.answers[index] = digest
            self.crowd.given[index][self.me].add(digest)
            self.loop.happen(partial(self.agreement.record, index, digest, more=False))

    def execute(self, count: int = 1 << 62) -> None:
        """Have the service answer the next commands."""
        first = self.agreement.executed + 1
        last = min(first + count - 1, self.crowd.length)
        self.known = max(self.known, last)
        for index in range(first, last + 1):
            digest = self.answers[index] = answer(index, self.mood)
            self.crowd.given[index][self.me].add(digest)
            self.loop.happen(partial(self.agreement.record, index, digest, more=index < last))
            self.release()

    def release(self) -> None:
        """Let leave what may."""
        while self.released < self.agreement.confirmed:
            self.released += 1
            if self.answers[self.released] != UNKNOWN:
                self.crowd.leaves(self.released, self.answers[self.released])


def _refuse(*_: object) -> NoReturn:
    raise ConnectionRefusedError


def _raise(error: BaseException) -> None:
    raise error
