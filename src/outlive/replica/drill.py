"""The restore drill: no log is trimmed at a snapshot before a service was started from that.

Now and then one replica of the cluster has a stand-in begin with a snapshot, execute the log up to a later one, and
compares the two states. The later one is a peer's, unless this is the only voter. So it also shows whether the two
copies are still equal. It takes place in a process of its own; here is decided when, and what follows:

    passed    the earlier snapshot is *proven*: peers fetch it, and every replica may trim its log up to there
    failed    the log is kept from the last proven snapshot on, and the operator is told why
    parted    equal commands led to another state: the same, and by `on_parted` all writes are refused
    unclear   a difference may be harmless: the drill is put off, and the operator is told if that happens again

A drill executes only the commands between the two snapshots. Those may be very few; earlier ones show in the states.

Which replica it falls to is drawn, with the last proven snapshot as the seed, so that they agree without a word. Where
two think that it is theirs, only time is lost. Where there can be no drills, every snapshot counts as proven.

No drill falls to a replica with a full disk, nor to the leader while it hears a peer with room (but see `_due`). Their
copies are checked only as the peer. As a rule the peer is whoever offers a snapshot first, so one that is always second
would never be checked. Therefore a drill waits for a peer that is overdue (`_overdue`).
"""

import asyncio
import errno
import os
import random
from collections import Counter, deque
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import NamedTuple

import msgspec
import structlog

from outlive import limits
from outlive.durable import remove_tree
from outlive.errors import NetworkRefused
from outlive.ordering import Delivered, Ordering
from outlive.paths import matching
from outlive.replica.drill_verdict import DrillReport
from outlive.replica.drivers import SLOW_RESTORE_HINT
from outlive.replica.transfer import Transfer
from outlive.storage.snapshot_file import WHOLE, Snapshot
from outlive.storage.snapshots import ALL_PROVEN, SnapshotStore
from outlive.types import Index, ReplicaId, Slot

log = structlog.get_logger(room="replica")

WORKSPACE = "workspace"
"""A directory that holds what a drill is given, two snapshots and the log from the first on, and all that it makes."""
_PART = ".log"
_ERRORS = "server-errors.json"
NOT_COMPARED = "a copy is not compared: no snapshot of it came in time"
OTHER_VERSION = "it found a difference, but one of its snapshots is of another version (if that lasts, upgrade all)"
UNCLEAR_IN_A_ROW = 2
"""After so many drills with one peer that found a difference and gave no verdict, the operator is told."""


class _NoVerdict(Exception):
    """A drill was held, and nothing follows from it. It is put off."""


class Parted(NamedTuple):
    """Copies hold different states, or will: by something that they do not share."""

    last: Index
    """They differ after this command. Any since `equal_until` may be the cause."""
    where: str
    """In the service's state."""
    cause: str
    """The likely one."""
    equal_until: Index
    """The last snapshot that has passed a drill: the best there is to go back to."""
    peer: ReplicaId
    """Whose copy this one was compared with."""


class Stage(NamedTuple):
    """Where drills take place: `perform` has one carried out with what lies in `home`, beside the living copy."""

    home: Path
    perform: Callable[[], Awaitable[DrillReport]]
    obstacle: Callable[[], str] = lambda: ""
    """Says why no second copy of the service may be started, if that is so."""


class DrillStatistics(NamedTuple):
    """What operators want to know of the last drill here."""

    result: str
    """passed, failed or parted; none before the first, and once a parting is dropped; off if it could not be held."""
    why: str
    restored: Index
    """The snapshot that the stand-in began with,"""
    compared: Index
    """and the one that its state was held beside."""
    not_compared: tuple[str, ...] = ()
    """Peers that a drill here has waited for in vain, and that none here has compared since."""
    under_way: bool = False
    """Another drill is running here."""
    unclear: dict[str, str] = {}  # noqa: RUF012 - nobody changes it
    """By peer, the difference that the last drills with it have found, and could not judge."""


_NO_DRILL = DrillStatistics("none", "", 0, 0)


class Drill:
    """Has drills carried out when their time has come; `on_parted` is told when states have parted."""

    def __init__(
        self,
        store: SnapshotStore,
        transfer: Transfer,
        ordering: Ordering,
        me: ReplicaId,
        ready: Callable[[], bool],
        stage: Stage,
        server_errors: Callable[[Index, Index], dict[Index, int]],
    ) -> None:
        self.on_parted: Callable[[Parted], None] = lambda parted: None
        self.review: Callable[[DrillReport, Snapshot], DrillReport] = lambda report, end: report
        """Fails a report that has passed, if a restore of this version is known to lose state (`ReadBack`)."""
        self._server_errors = server_errors
        """Returns which commands have failed at most copies. A snapshot forgets that soon, if answers are large."""
        self._statistics = _NO_DRILL
        self._store = store
        self._transfer = transfer
        self._ordering = ordering
        self._me = me
        self._ready = ready
        self._stage = stage
        self._work = stage.home / WORKSPACE
        self._taken: list[Slot] = []
        """Checkpoints of this replica since the last snapshot that was tried. None is from before this process: another
        version of the service would give it out in other words."""
        self._tried: Slot = 0
        self._put_off: Slot = 0
        """The last checkpoint when a drill could not take place, or was killed: the next one would be at once, too."""
        self._passed_over: Counter[ReplicaId] = Counter()
        """By peer, how many drills here in a row were with others."""
        self._not_compared: set[ReplicaId] = set()
        self._unclear: dict[ReplicaId, deque[str]] = {}
        """By peer, why the last drills with it came to no verdict, as long as none has since."""
        self._under_way = False
        store.require_proofs()

    def statistics(self) -> DrillStatistics:
        """Return what is known to operators."""
        voters = self._ordering.membership.voters
        not_compared = tuple(f"r{one}" for one in voters if one in self._not_compared)
        lasting = {one: whys[-1] for one, whys in self._unclear.items() if len(whys) == UNCLEAR_IN_A_ROW}
        unclear = {f"r{one}": lasting[one] for one in voters if one in lasting}
        return self._statistics._replace(not_compared=not_compared, under_way=self._under_way, unclear=unclear)

    @property
    def ended_badly(self) -> bool:
        """Whether the last one here did."""
        return self._statistics.result in _TOLD

    def on_checkpoint(self, snapshot: Snapshot) -> None:
        """Count a checkpoint of this replica, and offer it to a peer's drill before it is replaced."""
        self._taken.append(snapshot.slot)
        self._transfer.announce()

    def on_retrial(self, last: Index) -> None:
        """Forget a parting up to `last`: an operator has had all copies rebuilt. It would have a deploy refused."""
        if self._statistics.result == "parted" and self._statistics.compared <= last:
            self._statistics = _NO_DRILL

    async def run(self) -> None:
        """Look for ever; ends by being cancelled."""
        await asyncio.to_thread(remove_tree, self._stage.home)  # of a drill that the last process did not finish
        await self._wait_until_possible()
        while True:
            await asyncio.sleep(limits.SNAPSHOT_TELL_SECONDS)
            self._forget_covered()
            if self._due() and self._ready() and self._ordering.writable:
                try:
                    await self._carry_out()
                except (_NoVerdict, NetworkRefused, OSError) as error:
                    log.warning("restore drill put off", why=str(error))
                    self._put_off = self._taken[-1]

    # --- when --------------------------------------------------------------------------------------------------------

    async def _wait_until_possible(self) -> None:
        """Turn drills off at this replica if an obstacle lasts until its first checkpoint.

        A later one does not count: a directory that has become empty is a fault for a drill to find.
        """
        while (why := self._stage.obstacle()) and not self._taken:
            await asyncio.sleep(limits.SNAPSHOT_TELL_SECONDS)
        if why:
            self._statistics = DrillStatistics("off", why, 0, 0)
            self._store.prove(ALL_PROVEN)  # so none is ever due again; peers take it for no proof

    def _forget_covered(self) -> None:
        self._taken = [slot for slot in self._taken if slot > self._covered]

    def _due(self) -> bool:
        """Say whether this replica holds a drill now. Each drill needs a checkpoint that none has covered."""
        has_new_checkpoint = bool(self._taken) and self._taken[-1] > self._put_off
        return has_new_checkpoint and (self._may_clear_failure() or self._is_scheduled())

    @property
    def _covered(self) -> Slot:
        """The last slot that was tried here, or has passed anywhere; 0 before the first drill."""
        return max(self._store.proven_slot, self._tried)

    def _may_clear_failure(self) -> bool:
        """A drill that failed here is tried again once a later one has passed elsewhere, even at the leader.

        While this sidecar lives, only a pass here clears the failure, and until then deploys are refused.
        """
        return self._statistics.result == "failed" and self._store.proven_slot > self._tried

    def _is_scheduled(self) -> bool:
        """The first checkpoint ever calls for a drill, and then each DRILL_CHECKPOINTS-th since the last drill."""
        late_by = len(self._taken) - (limits.DRILL_CHECKPOINTS if self._covered else 1)
        return late_by >= 0 and self._is_our_turn(missed=late_by // limits.DRILL_CHECKPOINTS)

    def _is_our_turn(self, missed: int) -> bool:
        """Say whether it falls to this replica; to the leader only if no other one can hold it.

        If nothing comes of it until the next one would be due, that one was `missed`, and it may fall to another.
        """
        leader, with_room = self._ordering.status().leader, {*self._transfer.live()} - self._transfer.full()
        if self._ordering.writable:
            with_room.add(self._me)
        able = [one for one in self._ordering.membership.members if one in with_room and f"r{one}" != leader]
        return not able or random.Random(f"{self._store.proven_slot} {missed}").choice(able) == self._me

    async def _pair(self, last: Slot, overdue: ReplicaId | None) -> tuple[Snapshot, Snapshot, ReplicaId]:
        """Return the snapshot to begin with, one of a later slot (maybe of the same index), and whose that is.

        The first is this replica's of slot `last`. If that is gone or doubted, it is the nearest that is held.
        Only the sole voter may take its own next one. Every log is cut at what has passed, so a fault of this copy
        would become that of all.
        """
        while True:
            if held := self._store.held:
                start = next((snapshot for snapshot in held if snapshot.slot <= last), held[-1])  # or the oldest
                self._store.in_drill = start.slot  # this lapses once it is proven, and a pin with time
                source = overdue if self._is_worth_waiting(overdue, last) else None
                if borrowed := self._transfer.borrow(start.slot, source):
                    return start, borrowed.snapshot, borrowed.peer
                own = [one for one in held if start.slot < one.slot <= self._ordering.status().point]
                if own and self._ordering.membership.voters == (self._me,):
                    self._store.pin(own[-1].hash)
                    return start, own[-1], self._me
            await asyncio.sleep(limits.SNAPSHOT_TELL_SECONDS)

    def _peers(self) -> list[ReplicaId]:
        """Return the other voters that are here."""
        return [voter for voter in self._ordering.membership.voters if voter in self._transfer.live()]

    def _overdue(self) -> ReplicaId | None:
        """Return the peer that was passed over the longest, if each could have had its turn meanwhile."""
        peers = self._peers()
        longest = max(peers, key=self._passed_over.__getitem__, default=None)
        return longest if longest and self._passed_over[longest] >= len(peers) else None

    def _is_worth_waiting(self, peer: ReplicaId | None, last: Slot) -> bool:
        """No log is cut meanwhile, so the wait ends before the next drill is due."""
        return peer in self._peers() and sum(slot > last for slot in self._taken) < limits.DRILL_CHECKPOINTS - 1

    def _count_turn(self, compared: ReplicaId, overdue: ReplicaId | None) -> None:
        """A peer that was waited for in vain starts over, too. Else every drill would take that long."""
        peers = self._peers()
        self._passed_over.update(peers)
        self._passed_over[compared] = 0
        self._not_compared.discard(compared)
        if overdue != compared and overdue in peers:
            self._passed_over[overdue] = 0
            self._not_compared.add(overdue)
            log.warning(NOT_COMPARED, peer=f"r{overdue}", hint="see its disk and its checkpoints")

    # --- what --------------------------------------------------------------------------------------------------------

    async def _carry_out(self) -> None:
        """Raises _NoVerdict, NetworkRefused or OSError if nothing can be concluded."""
        bans, last, overdue = self._store.bans, self._taken[-1], self._overdue()
        start, end, taken_by = await self._pair(last, overdue)
        self._under_way = True
        try:
            await self._lay_out(start, end)
            if not await self._copy_log(start.slot, self._ordering.status().point):
                self._put_off = last  # the peer that was sooner may have forgotten its proof
                return
            report = await self._stage.perform()
        finally:
            self._under_way = False
            await asyncio.to_thread(remove_tree, self._stage.home)  # it may be what has filled the disk
        if bans != self._store.bans:
            raise _NoVerdict("snapshots were dropped meanwhile, and these may have been among them")
        if report.result == "failed" and not await asyncio.to_thread(self._are_sound, start, end):
            raise _NoVerdict("one of its snapshots can't be read, and the service is not to blame for that")
        self._count_turn(taken_by, overdue)  # also without a verdict, or every later drill would be with this peer
        if report.difference is not None and start.manifest.version != end.manifest.version:
            report = DrillReport("unclear", OTHER_VERSION)
        if report.result == "unclear":
            self._unclear.setdefault(taken_by, deque(maxlen=UNCLEAR_IN_A_ROW)).append(report.why)
            raise _NoVerdict(f"{report.why} - the next drill will tell")
        self._unclear.pop(taken_by, None)
        self._tried = max(start.slot, last)  # after an older `start`, the same drill would be due again at once
        self._conclude(self.review(report, end), start, end, taken_by)

    def _are_sound(self, *snapshots: Snapshot) -> bool:
        """A borrowed one was verified as it came. A peer's fetch may have had one put aside meanwhile."""
        if any(map(self._store.has_failed, snapshots)):
            return False
        return all(self._store.is_sound(one) for one in snapshots if one in self._store.held)

    async def _lay_out(self, start: Snapshot, end: Snapshot) -> None:
        """Give the drill its snapshots, and the failures between them."""
        try:
            await asyncio.to_thread(_link_snapshots, self._stage.home, start, end)
        finally:
            self._transfer.give_back()
        errors = msgspec.json.encode(self._server_errors(start.index + 1, end.index))
        await asyncio.to_thread((self._work / _ERRORS).write_bytes, errors)

    async def _copy_log(self, after: Slot, last: Slot) -> bool:
        """Write down the log up to `last`, part by part; False if it was trimmed meanwhile: a peer was sooner.

        It goes on past the later snapshot, for what sets a command aside comes after that.
        """
        while after < last:
            if self._ordering.base.slot > after:
                return False
            part = self._ordering.entries(after)
            await asyncio.to_thread((self._work / f"{after:020d}{_PART}").write_bytes, msgspec.msgpack.encode(part))
            after = part[-1].point
        return True

    def _conclude(self, report: DrillReport, start: Snapshot, end: Snapshot, taken_by: ReplicaId) -> None:
        before = self._statistics.result
        parted = report.difference if report.result == "parted" else None
        why = report.why if parted is None else f"{parted}; the likely cause: {parted.cause}"
        if parted is not None and taken_by != self._me:
            why += f"; r{self._me} was compared with r{taken_by}"
            why += ": if just one of them is wrong, `outlive members replace` it"
        self._statistics = DrillStatistics(report.result, why, start.index, end.index)
        facts = {"restored": start.index, "compared": end.index} | ({"why": why} if why else {})
        if report.result == "passed":
            self._store.prove(start.slot, start.hash)
            log.info("restore drill passed", **facts)
        elif before != report.result or parted is not None:  # each parting stops writes anew
            log.error(_TOLD[report.result], **facts, hint=_hint(report))
        if parted is not None:
            equal_until = self._equal_until(start)
            self.on_parted(Parted(end.index, str(parted), parted.cause, equal_until, taken_by))

    def _equal_until(self, start: Snapshot) -> Index:
        """Return the place that is proven. A copy whose log starts after it could not be compared anew.

        A restart forgets what is proven, but the log is cut no further than that.
        """
        slot = max(min(self._store.proven_slot, start.slot), self._ordering.base.slot)
        return self._ordering.base_at(slot).index


FULL_DISK_HINT = "make room on the disk: a drill needs some for a second copy of the state, and for its exports"
_TOLD = {
    "failed": "snapshots can't be restored, the log is kept",
    "parted": "equal commands led to different states: writes are refused, and the log is kept",
}
_HINTS = {
    "failed": "have the service take back what it gives out; what it printed is in drill.log",
    "parted": (
        "have the service decide by Outlive-Time and Outlive-Seed, and its snapshot hold all that it goes by; give a"
        " GET that changes state a route of mode `ordered`"
    ),
}


def _hint(report: DrillReport) -> str:
    if SLOW_RESTORE_HINT in report.why:
        return "a drill gives way to other processes, so a busy machine may be the cause; later drills will tell"
    return FULL_DISK_HINT if os.strerror(errno.ENOSPC) in report.why else _HINTS[report.result]


def _link_snapshots(home: Path, *snapshots: Snapshot) -> None:
    """Give a drill an empty home, and snapshots of its own, which outlast those of the store."""
    remove_tree(home)
    (home / WORKSPACE).mkdir(parents=True)
    for snapshot in snapshots:
        os.link(snapshot.path, home / WORKSPACE / snapshot.name(WHOLE))


def copied_log(work: Path) -> list[Delivered]:
    """Return the log that a drill was given."""
    parts = (path.read_bytes() for path in matching(work, f"*{_PART}"))
    return [entry for part in parts for entry in msgspec.msgpack.decode(part, type=list[Delivered])]


def copied_errors(work: Path) -> dict[Index, int]:
    """Return the statuses of the commands in that log that have failed at most copies."""
    return msgspec.json.decode((work / _ERRORS).read_bytes(), type=dict[Index, int])
