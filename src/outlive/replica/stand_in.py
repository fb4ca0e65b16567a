"""A stand-in: a throwaway copy of the service that begins with a snapshot, executes what came next, and is looked at.

That is what a copy does which comes back after a crash, so the same parts do it, over a log that ends. Two things have
to hold:

    once the snapshot was put back, the service gives it out again
    once the log was executed, it gives out what a living copy gave there

A service may write equal states down differently, so for the second both are put back and taken again if they differ.
That alone would hide whatever the service does not take back, for it would be gone from both. What is given out in
other words each time, as the time of day, can't be compared: so a state that differs is put back several times.

It all belongs in a process of its own, beside which nobody waits.
"""

from __future__ import annotations

import asyncio
import itertools
import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Literal

import msgspec

from outlive import limits
from outlive.consensus.core import Change
from outlive.errors import Misbehaviour, OutliveError
from outlive.ordering import Delivered, OrderingStatus
from outlive.protocols.fields import HttpLimits
from outlive.replica.apply import Applier
from outlive.replica.difference import Difference, differences
from outlive.replica.drivers import StateDriver
from outlive.replica.majority import Majority, MajorityOptions
from outlive.replica.recovery import Recovery
from outlive.replica.restore import Restorer
from outlive.replica.service import Service
from outlive.replica.sessions import SessionTable
from outlive.replica.starter import StateMode
from outlive.replica.upstream import Upstream
from outlive.storage.snapshots import Snapshot, SnapshotStore
from outlive.types import Base, Batch, Index, Membership, ReplicaId, Slot

ALONE = ReplicaId(0)
INCOMPLETE = "state that the snapshot leaves out, or copies that had parted before"
NOT_TAKEN_BACK = "the service does not take it back"


class Report(msgspec.Struct, frozen=True):
    """What a drill found: the snapshot can be used, or can't, or equal commands led to another state."""

    result: Literal["passed", "failed", "parted"]
    why: str = ""
    """What a pass does not say, or why it failed."""
    difference: Difference | None = None
    """Where states differ that must not, and the likely cause."""


class Past:
    """The order up to the end of `log`, as an `Ordering` to which nothing is added."""

    def __init__(self, base: Base, membership: Membership, log: Sequence[Delivered]) -> None:
        self.on_delivered: Callable[[], None] = lambda: None
        self.on_snapshot_needed: Callable[[Slot], None] = lambda slot: None
        self.writable = False
        self.membership = membership
        self.base = base
        self._log = log
        self._end = log[-1].point if log else base.slot
        self.last_index: Index = log[-1].first_index + log[-1].batch.size - 1 if log else base.index

    def propose(self, batch: Batch, *, while_low: bool = False) -> bool:
        """Take nothing."""
        return False

    def read_barrier(self, done: Callable[[Slot], None]) -> None:
        """Name the end."""
        asyncio.get_running_loop().call_soon(done, self._end)

    def entries(self, after: Slot) -> list[Delivered]:
        """Return some of what follows `after`."""
        begin = after - self.base.slot
        return list(self._log[begin : begin + limits.DELIVERY_SLOTS_MAX])

    def base_at(self, point: Slot) -> Base:
        """Return the base, the only place that there is a snapshot of."""
        assert point == self.base.slot
        return self.base

    def trim(self, base: Base) -> None:
        """Keep everything."""

    def install(self, base: Base, membership: Membership) -> None:
        """Stay where it is."""

    def change(self, change: Change, done: Callable[[str], None]) -> None:
        """Refuse."""
        done("the past does not change")

    def hand_over(self) -> None:
        """Lead nobody."""

    def status(self) -> OrderingStatus:
        """Return the end. Nobody else is there to try what is in question."""
        return OrderingStatus("leader", None, None, self._end, self._end, self.last_index, {})


class Nobody:
    """The channel to the other replicas, where there are none to compare answers with."""

    def peers(self) -> tuple[ReplicaId, ...]:
        """Return nobody."""
        return ()

    def send(self, to: tuple[ReplicaId, ...], payload: bytes) -> None:
        """Drop it."""


class StandIn:
    """Throwaway copies of a service, one after another, each in a new directory below `home`.

    Args: `service` is not started yet; it and `driver` have an address and places of their own. `depth` calls are sent
    ahead of their answers.
    """

    def __init__(
        self,
        home: Path,
        service: Service,
        driver: StateDriver,
        address: str,
        http: HttpLimits,
        mode: StateMode,
        depth: int = 1,
    ) -> None:
        self._home = home
        self._service = service
        self._driver = driver
        self._address = address
        self._http = http
        self._mode = mode
        self._depth = depth
        self.offline = driver.offline
        """The state is files that we put in their place ourselves."""
        self.failed: frozenset[Index] = frozenset()
        """Commands that the last one failed."""
        self._numbers = itertools.count(1)

    def room(self) -> Path:
        """Return a new and empty directory."""
        room = self._home / str(next(self._numbers))
        room.mkdir(parents=True)
        return room

    def between(self, one: Snapshot, other: Snapshot) -> dict[str, Difference]:
        """Return where the service's states in two snapshots differ, by place."""
        found = itertools.islice(differences(one, other, self.room()), limits.DRILL_DIFFERENCES_MAX)
        return {difference.where: difference for difference in found}

    def find_nothing(self) -> None:
        """Raise Misbehaviour if there is a state to be had before any stand-in was started.

        It would be the living copy's, and be overwritten.
        """
        try:
            with Path(os.devnull).open("wb") as nowhere:
                self._driver.capture(nowhere)
        except (Misbehaviour, OSError):
            return
        what = "the snapshot driver finds a state where no service runs, so it would restore into the living copy"
        raise Misbehaviour(what, "have the hooks go by $HOST, $PORT and $OUTLIVE_STATE_DIR, and fail when that fails")

    async def carry_on(
        self,
        start: Snapshot,
        log: Sequence[Delivered] = (),
        end: Index = 0,
        left_out: frozenset[Index] = frozenset(),
        pause: float = 0.0,
    ) -> Snapshot:
        """Begin with a snapshot, execute `log` behind it up to `end`, and return what the state is then.

        Commands in `left_out` are not executed; what comes later in the log may set aside a command before. `pause`
        seconds go by before the state is taken.
        Raises OutliveError if it does not get there.
        """
        room = self.room()
        store = SnapshotStore(room, start.manifest.cluster)
        os.link(start.path, room / "start")
        store.adopt(Snapshot(room / "start", start.data))
        facts = start.manifest.facts
        past = Past(facts.base, facts.membership, log)
        lane = Upstream(self._address, self._http, 1, depth=self._depth)
        pool = Upstream(self._address, self._http, 1)
        options = MajorityOptions(wait=False, first_life=True)
        majority = Majority(ALONE, past, Nobody(), room / "answers", lambda: facts.time_ms, lambda: b"", options)
        majority.agreement.left_out = left_out
        applier = Applier(past, lane, majority, self._depth, facts.membership)
        end = end or facts.base.index
        applier.due = lambda before, after: before.commands < end <= after.commands  # there it stands still, for good
        applier.on_quiet = lambda stretch: None
        restorer = Restorer(store, self._driver, past, _nobody)
        recovery = Recovery(self._mode, self._service, past, applier, lane, pool, restorer)
        running = asyncio.create_task(recovery.run())
        try:
            await self._arrival(end, applier, restorer, running)
            await asyncio.sleep(pause)
            self.failed = applier.sessions.failed()
            return await asyncio.to_thread(take_state, self._driver, store, start)
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)
            await asyncio.gather(lane.close(), pool.close())

    async def _arrival(self, end: Index, applier: Applier, restorer: Restorer, running: asyncio.Task[None]) -> None:
        """Return once all up to `end` is executed; raise what stands in the way."""
        loop = asyncio.get_running_loop()
        furthest, since = applier.applied, loop.time()
        while applier.applied < end:
            if running.done():
                running.result()
            if restorer.failure:
                raise Misbehaviour(restorer.failure)
            if applier.applied > furthest:
                furthest, since = applier.applied, loop.time()
            if loop.time() - since > limits.DRILL_SILENCE_SECONDS_MAX:
                what = f"gets no further than index {furthest}" if furthest else f"does not come up at {self._address}"
                raise Misbehaviour(f"a second copy of the service {what}")
            await asyncio.sleep(limits.TICK_SECONDS)


def take_state(driver: StateDriver, store: SnapshotStore, like: Snapshot) -> Snapshot:
    """Return the service's present state, as a snapshot that can be compared with `like`."""
    writer = store.writer()
    try:
        driver.capture(writer)
        return writer.commit(msgspec.structs.replace(like.manifest, service=writer.end_part(), sessions=()))
    except BaseException:
        writer.abandon()
        raise


async def _nobody(slot: Slot) -> None:
    raise Misbehaviour("the snapshot can't be read")


async def carry_out(stand_in: StandIn, start: Snapshot, end: Snapshot, log: Sequence[Delivered]) -> Report:
    """Have the stand-in begin with `start`, execute `log` up to `end`, and hold its state beside the one in there."""
    try:
        await asyncio.to_thread(stand_in.find_nothing)
        return await _compared(stand_in, start, end, log)
    except (OutliveError, OSError) as error:
        return Report("failed", str(error))


async def judge_restore(stand_in: StandIn, source: Snapshot, back: Snapshot) -> Report:
    """Say whether a living copy that was given `source`, and then gave out `back`, holds the same state."""
    try:
        await asyncio.to_thread(stand_in.find_nothing)
        lost = await _lost(stand_in, source, back)
    except (OutliveError, OSError) as error:
        return Report("failed", str(error))
    return _changed_by_start(lost) if lost else Report("passed")


def _changed_by_start(lost: dict[str, Difference]) -> Report:
    return Report("failed", f"a start from a snapshot changes {next(iter(lost.values()))}")


async def _compared(stand_in: StandIn, start: Snapshot, end: Snapshot, log: Sequence[Delivered]) -> Report:
    if lost := await _lost(stand_in, start, await stand_in.carry_on(start)):
        if stand_in.offline:  # it may only have compacted its files, which is no reason to refuse writes
            return _changed_by_start(lost)
        return Report("failed", difference=_first(lost, NOT_TAKEN_BACK))
    there = await stand_in.carry_on(start, log, end.index)
    if not stand_in.between(there, end):
        return Report("passed")
    made_good = SessionTable.load(end.sessions()).failed() - stand_in.failed
    if made_good and not stand_in.between(await stand_in.carry_on(start, log, end.index, made_good), end):
        return Report("passed")  # the service failed them for a moment, and living copies do not make that good
    ours, theirs = [await stand_in.carry_on(one) for one in (there, end)]
    parted = stand_in.between(ours, theirs)
    noise = await _noise(stand_in, end, theirs, {*parted})
    parted = {where: found for where, found in parted.items() if where not in noise}
    if not parted:
        first = next(iter(noise.values()), None)
        return Report("passed", f"not compared, since it is given out differently each time: {first}" if first else "")
    again = stand_in.between(there, await stand_in.carry_on(start, log, end.index))
    by_chance = next((found for where, found in again.items() if where not in noise), None)
    return Report("parted", difference=by_chance or _first(parted, INCOMPLETE))


async def _lost(stand_in: StandIn, source: Snapshot, back: Snapshot) -> dict[str, Difference]:
    """Return what of `source` is missing from `back`, which the service gave out once it was given that."""
    lost = {where: found for where, found in stand_in.between(source, back).items() if found.lasts}
    noise = await _noise(stand_in, source, back, {*lost}) if lost else {}
    return {where: found for where, found in lost.items() if where not in noise}


async def _noise(stand_in: StandIn, source: Snapshot, taken: Snapshot, suspects: set[str]) -> dict[str, Difference]:
    """Return what is different each time that `source` is put back and taken again, as `taken` was.

    `suspects` are the places that matter: there is no more to be found out once all are known to be noise.
    """
    noise: dict[str, Difference] = {}
    for pause in (limits.DRILL_PAUSE_SECONDS, *itertools.repeat(0.0, limits.DRILL_RESTORES - 1)):
        noise |= stand_in.between(taken, await stand_in.carry_on(source, pause=pause))
        if suspects <= noise.keys():
            break
    return noise


def _first(found: dict[str, Difference], cause: str) -> Difference:
    return msgspec.structs.replace(next(iter(found.values())), cause=cause)
