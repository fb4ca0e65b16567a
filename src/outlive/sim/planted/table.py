"""The planted bugs by name, and the hunt for them."""

import contextlib
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from outlive.consensus.paxos.node import PaxosCore
from outlive.consensus.raft.node import RaftCore
from outlive.sim.altered import altered
from outlive.sim.files import gates
from outlive.sim.files.world import FilesWorld
from outlive.sim.kits import PAXOS, RAFT
from outlive.sim.machine import Kit, Machine
from outlive.sim.minimise import invariant
from outlive.sim.planted import cores, files, parts, paxos, raft
from outlive.sim.planted.parts import Altered
from outlive.sim.run import spread
from outlive.sim.swarm import ODD, Fault, Swarm, draw, draw_for_files
from outlive.sim.world import Report, World

SEEDS_MAX = 150
"""A bug that survives so many seeds counts as missed."""


class Planted(NamedTuple):
    """One bug, and what it takes to catch it."""

    kit: Kit
    caught_by: frozenset[str]
    """Invariants of which one has to break."""
    altered: tuple[Altered, ...] = ()
    """What is bent of the code that ships."""
    faults: Mapping[Fault, float] = {}
    """Faults that bring it out, at these rates, beside those of the seed but for the service's own."""
    alone: bool = False
    """Nothing but those faults, and clients that wait rather than try again."""
    files: bool = False
    """Of a service that is replicated by its files. Then nothing but those faults strikes in any case, and `alone`
    there are few writes."""

    def swarm(self, seed: int) -> Swarm:
        """Return the circumstances of one seed."""
        if self.files:
            drawn = draw_for_files(seed)
            drawn = drawn._replace(limits=drawn.limits | {"LOG_KEPT_BYTES": 2_000}, rates=dict(self.faults))
            if not self.alone:
                return drawn
            # Few writes: who is cut off answers reads until the first one comes, which has to wait.
            think_ticks = drawn.clients * drawn.safety_ticks // 600
            return drawn._replace(commands=60, read_share=0.9, think_ticks=think_ticks, patience_ticks=PATIENT_TICKS)
        drawn = draw(seed)
        if self.caught_by == {_READS}:
            drawn = drawn._replace(read_share=OFTEN)
        if self.alone:
            return drawn._replace(replicas=3, patience_ticks=PATIENT_TICKS, rates=dict(self.faults))
        rates = {fault: rate for fault, rate in drawn.rates.items() if fault not in ODD} | dict(self.faults)
        return drawn._replace(replicas=max(3, drawn.replicas), rates=rates)


PATIENT_TICKS = 150
OFTEN = 0.8
"""How much of their calls are reads where only a read shows the bug: by chance it takes up to 100 seeds."""


def _paxos(bug: type[Any], *caught_by: str, faults: Mapping[Fault, float] | None = None) -> Planted:
    core = bug if issubclass(bug, PaxosCore) else cores.in_paxos(bug)
    return Planted(PAXOS._replace(core=core), frozenset(caught_by), faults=faults or {})


def _raft(bug: type[Any], *caught_by: str, faults: Mapping[Fault, float] | None = None) -> Planted:
    core = bug if issubclass(bug, RaftCore) else cores.in_raft(bug)
    return Planted(RAFT._replace(core=core), frozenset(caught_by), faults=faults or {})


def _machine(bug: type[Machine], fault: Fault, *caught_by: str) -> Planted:
    return Planted(PAXOS._replace(machine=bug), frozenset(caught_by), faults={fault: 1 / 60})


def _part(bug: Altered, *caught_by: str, faults: Mapping[Fault, float] | None = None) -> Planted:
    return Planted(PAXOS, frozenset(caught_by), (bug,), faults or {})


def _files(
    bugs: Altered | tuple[Altered, ...], faults: Mapping[Fault, float], caught_by: frozenset[str] | None = None
) -> Planted:
    altered = (bugs,) if isinstance(bugs, Altered) else bugs
    return Planted(PAXOS, caught_by or _PROMISES, altered, faults, files=True)


_ONCE = "each write is in once"
_DIFFER = "copies differ only where a service fails"
_HISTORY = "answers are those of the history"
_READS = "reads are linearizable"
_VOUCHES = "what vouches is durable"
_TELLS = "a promise tells every vote"

_PROMISES = frozenset(
    {
        *("no answered write is lost", "no write is done twice", "nobody reads the past", "images are equal"),
        *("reads show states of the history", "what clients saw is linearizable"),
        *(gates.ONE_LIFE, gates.NEWEST_REIGN, gates.COUNTED),
    }
)
_DEATHS = {Fault.CRASH: 1 / 60, Fault.SERVICE_KILLED: 1 / 40, Fault.SLOW_CALL: 0.1}
_CHANGES = {Fault.HAND_OVER: 1 / 10, Fault.SLOW_DISK: 0.1, Fault.SLOW_CALL: 0.05}
_ZOMBIES = {Fault.PARTITION: 1 / 40, Fault.LOSS: 0.3}
_CRASHES = {Fault.CRASH: 1 / 25, Fault.SLOW_CALL: 0.1}
_REBOOTS = {Fault.POWER_CUT: 1 / 80, Fault.CRASH: 1 / 40}
_REPEATS = {Fault.DUPLICATE: 0.1}
_BROKEN_IMAGE = frozenset({"no exceptions"})
"""A replica ends, because it can't apply a change or finds that its files differ."""
_STUCK = frozenset({"the healed make progress"})

PLANTED: Mapping[str, Planted] = {
    # Faults that implementations of consensus are known for.
    "ack before fsync": _paxos(cores.VouchesEarly, _VOUCHES),
    "ack before fsync, Raft": _raft(cores.VouchesEarly, _VOUCHES),
    "vote not persisted": _paxos(cores.WritesNoVotes, _VOUCHES),
    "vote not persisted, Raft": _raft(cores.WritesNoVotes, _VOUCHES),
    "accept without promise check": _paxos(paxos.VotesForAnyone, "votes keep promises"),
    "commit entry of old term": _raft(
        raft.CountsOldTerms, "entries of earlier terms are not counted", faults={Fault.CRASH: 1 / 30}
    ),
    "skip no-op before config change": _raft(
        raft.ChangesBeforeItsNoop,
        "a change follows a chosen entry of its term",
        faults={Fault.ADDED: 1 / 30, Fault.REMOVED: 1 / 30, Fault.HAND_OVER: 1 / 20},
    ),
    "two uncommitted configs": _paxos(
        cores.ChangesTwice,
        "nothing is proposed after an open change",
        "a change is made from the membership in force",
        faults={Fault.ADDED: 1 / 30, Fault.REMOVED: 1 / 30},
    ),
    "two uncommitted configs, Raft": _raft(
        cores.ChangesTwice, "one change at a time", faults={Fault.ADDED: 1 / 30, Fault.REMOVED: 1 / 30}
    ),
    "lease read after pause": _paxos(
        cores.TrustsItsLease, _READS, faults={Fault.PAUSE: 1 / 40, Fault.PARTITION: 1 / 100}
    )._replace(alone=True),
    "lease read after pause, Raft": _raft(
        cores.TrustsItsLease, _READS, faults={Fault.PAUSE: 1 / 40, Fault.PARTITION: 1 / 100}
    )._replace(alone=True),
    "truncate on bad CRC": _machine(parts.CutsDamage, Fault.FLIPPED, "the chosen prefix never shrinks"),
    "empty store accepted": _machine(parts.BelievesAnyDisk, Fault.WIPED, _VOUCHES, _TELLS),
    "rolled-back disk votes": _machine(parts.BelievesAnyDisk, Fault.ROLLED_BACK, _VOUCHES, _TELLS),
    "dedup table missing from snapshot": _part(parts.LEAVES_OUT_SESSIONS, _ONCE, _DIFFER),
    "dedup table keyed by connection": _part(parts.IGNORES_KEYS, _ONCE),
    "snapshot without config": _part(parts.LEAVES_OUT_MEMBERS, "snapshots hold the membership"),
    "off-by-one commit on compaction": _part(parts.COMPACTS_ONE_TOO_MANY, "snapshots know their place"),
    "proposal forwarded twice by ex-leader": Planted(
        PAXOS._replace(core=cores.in_paxos(cores.ForwardsTwice)),
        frozenset({_ONCE}),
        (parts.EXECUTES_DUPLICATES,),
        {Fault.HAND_OVER: 1 / 20},
        alone=True,
    ),
    # In what ships around a core.
    "driver sends before fsync": _part(parts.SENDS_EARLY, _VOUCHES),
    "batches leave memory before they are on disk": _part(
        parts.FORGETS_THE_UNSTORED,
        "no exceptions",
        _DIFFER,
        faults={Fault.SLOW_DISK: 1 / 20, Fault.SERVICE_KILLED: 1 / 20},
    ),
    "core not told of a snapshot": _part(
        parts.HIDES_SNAPSHOTS, "the healed make progress", faults={Fault.ADDED: 1 / 30}
    ),
    "duplicates executed": _part(parts.EXECUTES_DUPLICATES, _ONCE),
    "reads before applying": _part(parts.READS_BEFORE_APPLYING, _READS),
    "reads by an old barrier": _part(parts.SHARES_OLD_BARRIERS, _READS),
    "writes while the state is taken": _part(
        parts.WRITES_DURING_CAPTURE, _ONCE, _DIFFER, faults={Fault.SERVICE_KILLED: 1 / 30}
    ),
    "lost pieces of snapshots not asked for again": _part(
        parts.NEVER_ASKS_AGAIN, "the healed make progress", faults={Fault.ADDED: 1 / 30, Fault.LOSS: 0.2}
    ),
    "lost calls recorded as refused": _part(
        parts.RECORDS_EVERY_FAILURE,
        *(_DIFFER, _HISTORY),
        faults={Fault.SERVICE_KILLED: 1 / 30},
    ),
    "drop loses a write without force": _part(
        parts.DROPS_WITHOUT_FORCE, _HISTORY, faults={Fault.STRICTER: 1 / 100}
    )._replace(alone=True),
    "drop excuses any status": _part(
        parts.EXCUSES_ANY_STATUS, _HISTORY, faults={Fault.STRICTER: 1 / 100, Fault.REWORDED: 1 / 100}
    )._replace(alone=True),
    # Others, each for an invariant that the list does not reach.
    "promise forgotten": _paxos(paxos.ForgetsItsPromise, "promises are kept"),
    "votes forgotten": _paxos(paxos.ForgetsItsVotes, _TELLS, "deliveries are durable at a quorum"),
    "votes hidden": _paxos(paxos.HidesItsVotes, _TELLS),
    "open slots proposed afresh": _paxos(
        paxos.ProposesAfresh, "later ballots keep the chosen value", "one value per slot"
    ),
    "one vote taken for a majority": _paxos(paxos.DeliversEarly, "deliveries are durable at a quorum"),
    "votes without bound": _paxos(paxos.VotesWithoutBound, "votes above the chosen prefix are bounded"),
    "two votes in one term": _raft(raft.VotesTwice, "a term has one vote"),
    "something else delivered": _paxos(
        cores.DeliversSomethingElse, "one value per slot", "deliveries are durable at a quorum"
    ),
    "delivery skipped": _paxos(cores.SkipsADelivery, "deliveries have no gaps"),
    "prefix recorded too long": _paxos(cores.RecordsTooMuch, "the chosen prefix is on disk"),
    "prefix lost": _paxos(cores.LosesItsPlace, "the chosen prefix never shrinks"),
    "nonsense taught": _paxos(cores.TeachesNonsense, "only chosen values are taught"),
    "read from own state": _paxos(cores.ReadsItsOwnState, _READS),
    "barrier answered twice": _paxos(cores.AnswersBarriersTwice, "barriers are answered once"),
    "command invented": _paxos(cores.Invents, "nothing is invented"),
    "commands miscounted": _paxos(cores.MiscountsCommands, "batches are whole"),
    "nobody stands": _paxos(cores.NeverLeads, "the healed make progress"),
    "nobody catches up": _paxos(cores.NeverCatchesUp, "the healed make progress"),
    "exception": _paxos(cores.Raises, "no exceptions"),
    # In replication by files: rules of its model, by the names that they have there.
    "files: reign": _files(files.REIGN, _CHANGES | {Fault.DUPLICATE: 0.5}, _PROMISES | _STUCK),
    "files: parent": _files(files.PARENT, _REPEATS, _PROMISES | _BROKEN_IMAGE),
    "files: parent-hash": _files(files.PARENT_HASH, _REPEATS, _PROMISES | _BROKEN_IMAGE),
    "files: again": _files(files.AGAIN, _CHANGES),
    "files: early": _files(files.EARLY, _DEATHS),
    "files: chosen": _files(files.CHOSEN, _CHANGES),
    "files: note-late": _files(files.NOTE_LATE, _DEATHS),
    "files: missed": _files(files.MISSED, _DEATHS),
    "files: barrier-old": _files(files.BARRIER_OLD, _ZOMBIES)._replace(alone=True),
    "files: barrier-first": _files(files.BARRIER_FIRST, _ZOMBIES)._replace(alone=True),
    "files: barrier-weak": _files(files.BARRIER_WEAK, _ZOMBIES)._replace(alone=True),
    "files: barrier-wait": _files(files.BARRIER_WAIT, _ZOMBIES)._replace(alone=True),
    "files: barrier-reign": _files(files.BARRIER_REIGN, _CHANGES)._replace(alone=True),
    "files: barrier-updates": _files(files.BARRIER_UPDATES, _CRASHES | _CHANGES)._replace(alone=True),
    "files: same-reign": _files(files.SAME_REIGN, _REBOOTS),
    "files: start-repeats": _files(files.START_REPEATS, _REBOOTS),
    "files: kill": _files(files.KILL, _CHANGES),
    "files: orphan": _files(files.ORPHAN, _DEATHS),
    "files: reset": _files(files.RESET, _CHANGES),
    "files: start-early": _files(files.START_EARLY, _CHANGES),
    "files: service-image": _files(files.SERVICE_IMAGE, _DEATHS),
    "files: first": _files(files.FIRST, {}),
    "files: first-any": _files(files.FIRST_ANY, {}, frozenset({"the first files are kept"})),
    "files: begun": _files(files.BEGUN, _DEATHS),
    "files: begun-crash": _files(files.BEGUN_CRASH, _DEATHS),
    "files: keys-early": _files(files.KEYS_EARLY, _CRASHES),
    "files: keys-late": _files(files.KEYS_LATE, _CRASHES),
    "files: keys-barrier": _files(files.KEYS_BARRIER, _CRASHES | {Fault.SLOW_CALL: 0.5})._replace(alone=True),
    "files: repeat": _files(files.REPEAT, _ZOMBIES),
    "files: image-alone": _files(files.IMAGE_ALONE, {Fault.ADDED: 1 / 30}),
    "files: copy": _files(files.COPY, _REBOOTS, _PROMISES | _BROKEN_IMAGE),
    "files: trim": _files(files.TRIM, _REBOOTS),
    "files: compare": _files(files.COMPARE, _REBOOTS, _BROKEN_IMAGE),
}

TRIED_FIRST: Mapping[str, int] = {
    "skip no-op before config change": 6,
    "lease read after pause": 4,
    "lease read after pause, Raft": 9,
    "batches leave memory before they are on disk": 19,
    "core not told of a snapshot": 7,
    "reads before applying": 3,
    "reads by an old barrier": 7,
    "lost pieces of snapshots not asked for again": 2,
    "lost calls recorded as refused": 11,
    "drop loses a write without force": 8,
    "drop excuses any status": 5,
    "promise forgotten": 4,
    "files: reign": 6,
    "files: chosen": 7,
    "files: barrier-old": 17,
    "files: barrier-first": 20,
    "files: barrier-weak": 19,
    "files: barrier-wait": 8,
    "files: orphan": 4,
    "files: start-early": 3,
    "files: service-image": 4,
    "files: begun-crash": 4,
    "files: keys-early": 21,
    "files: copy": 9,
    "files: compare": 11,
    "files: keys-late": 10,
    "accept without promise check": 12,
}
"""Seeds that have caught bugs which seldom show. If a change of the code spoils one, the hunt only takes longer."""

ELSEWHERE = (
    "forward raw bytes (tests/intercept)",
    "retry POST on upstream timeout (tests/replica)",
    "wall-clock script limit (comes with scripts)",
    "resend of egress on replay (comes with egress)",
)
"""The rest of the list: bugs of what no simulated world has."""


class Catch(NamedTuple):
    """How a hunt ended: the seed that caught the bug, and the invariant that broke; 0 and nothing if it got away."""

    seed: int
    broken: str


@contextlib.contextmanager
def bent(planted: Planted) -> Iterator[None]:
    """Have the code that ships altered as a bug has it."""
    with contextlib.ExitStack() as alterations:
        for place, values in planted.altered:
            alterations.enter_context(altered(place, values))
        yield


def run_planted(name: str, seed: int) -> Report:
    """Run the world of one seed with a bug in it."""
    planted = PLANTED[name]
    world = FilesWorld if planted.files else World
    with bent(planted):
        return world(planted.swarm(seed), planted.kit).run()


def hunt(name: str) -> Catch:
    """Run seed after seed with a bug, until one of the invariants it is meant to break does."""
    for seed in sorted(range(1, SEEDS_MAX + 1), key=lambda seed: seed != TRIED_FIRST.get(name)):
        broken = invariant(run_planted(name, seed))
        if broken in PLANTED[name].caught_by:
            return Catch(seed, broken)
    return Catch(0, "")


def main() -> int:
    """Hunt all planted bugs, and print what became of them. Returns 0 if all were caught, else 1."""
    catches = dict(zip(PLANTED, spread(hunt, PLANTED, at_once=1), strict=True))
    print("\n".join(told(catches)))  # noqa: T201 - the output of the command
    return 0 if all(catch.seed for catch in catches.values()) else 1


def told(catches: Mapping[str, Catch]) -> list[str]:
    """Return what became of the planted bugs, a line each, and the sum."""
    lines = [
        f"{name:<40} seed {catch.seed:>3}  {catch.broken}" if catch.seed else f"{name:<40} MISSED"
        for name, catch in catches.items()
    ]
    missed = [name for name, catch in catches.items() if not catch.seed]
    sum_ = f"FAILED: missed {', '.join(missed)}" if missed else f"all {len(catches)} caught"
    return [*lines, f"judged elsewhere: {'; '.join(ELSEWHERE)}", sum_]
