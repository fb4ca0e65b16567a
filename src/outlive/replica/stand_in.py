"""A stand-in: a throwaway copy of the service that begins with a snapshot, executes what came next, and is looked at.

That is what a copy does which comes back after a crash, so the same parts do it, over a log that ends. What follows
from a replay is for `drill_verdict`, `cross_check` and `read_back` to say.

It differs from a living copy in this:

    it has no peers         it is held only to its own earlier answers. A 503 soon after its start still has it rebuilt
    nothing gets agreed     so a command that fails its trial is never set aside, and the stand-in is given up
    it waits at the end     and at each restart, as for a checkpoint (`_stop_at`)
    it has its own limits   `ops/stand_in.py` sets four `limits` for its process, and a caller may limit the whole job

It blocks for long, so it all belongs in a process of its own.
"""

import asyncio
import functools
import itertools
import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from outlive import limits
from outlive.consensus.core import Change
from outlive.errors import Misbehaviour
from outlive.ordering import Delivered, OrderingStatus
from outlive.replica.answers import TRY_LATER, AnswerDigest, is_lasting_refusal, without_fields
from outlive.replica.apply import Applied, Applier
from outlive.replica.broken_off import is_broken_off, service_status
from outlive.replica.difference import Difference, first_difference, gravest_differences
from outlive.replica.drivers import StateDriver
from outlive.replica.letters import MISSING_STATE, request_line
from outlive.replica.majority import Majority
from outlive.replica.options import CopyOptions
from outlive.replica.recovery import Recovery
from outlive.replica.restore import Restorer
from outlive.replica.samples import ANSWER, Probed, Samples
from outlive.replica.service import Service
from outlive.replica.sessions import FAILED_BEFORE
from outlive.replica.starter import Starter
from outlive.replica.upstream import Upstream
from outlive.storage.manifest import Facts
from outlive.storage.snapshot_file import Snapshot
from outlive.storage.snapshots import SnapshotStore
from outlive.types import NO_BASE, Base, Batch, Command, Index, Membership, Outcome, ReplicaId, Slot
from outlive.wire import decode_batch

ALONE = ReplicaId(0)
NOT_UP = "a second copy of the service does not come up"
STARTS_MAX = 3
"""A stand-in that is restarted more often without coming up is given up, or nobody would hear of it for minutes."""
PROBE_SECONDS_MAX, RESTARTED_PROBE_SECONDS_MAX = 3.0, 10.0
"""Silence after a restart counts against the export, so a read that is merely slow must not pass for that."""


class NotRestored(Misbehaviour):
    """A stand-in did not accept a snapshot."""


class Unanswered(Misbehaviour):
    """A stand-in gave no answer to the command at `index`, however often it was started."""

    def __init__(self, index: Index) -> None:
        super().__init__(f"a second copy of the service ends, hangs or hangs up at command {index}")
        self.index = index


class Replay(NamedTuple):
    """What one stand-in came to."""

    state: Snapshot
    outcomes: Mapping[Index, Outcome]
    """What it answered to the commands."""
    misread: Difference | None
    """A sample read to which it gave another answer than the living copy."""
    left_out: frozenset[Index]
    """Commands that it was not given."""
    told_index: Index | None
    """How far a `contract` service says it got."""
    probed: Sequence[Probed | None]
    """Its answers to the probes, which it got last of all."""


class Past:
    """The order up to the end of `log`, as an `Ordering` to which nothing is added."""

    def __init__(self, base: Base, membership: Membership, log: Sequence[Delivered]) -> None:
        self.on_delivered: Callable[[], None] = lambda: None
        self.on_snapshot_needed: Callable[[Slot], None] = lambda slot: None
        self.keeps_up: Callable[[], bool] = lambda: True
        self.spare_voters: Callable[[], list[ReplicaId] | None] = lambda: None
        self.writable = False
        self.membership = membership
        self.base = base
        self._log = log
        self.point = log[-1].point if log else base.slot
        self.last_index: Index = log[-1].first_index + log[-1].batch.size - 1 if log else base.index

    def propose(self, batch: Batch, *, while_low: bool = False) -> bool:
        """Take nothing."""
        return False

    def read_barrier(self, done: Callable[[Slot], None]) -> None:
        """Name the end."""
        asyncio.get_running_loop().call_soon(done, self.point)

    def entries(self, after: Slot) -> list[Delivered]:
        """Return some of what follows `after`."""
        begin = after - self.base.slot
        return list(self._log[begin : begin + limits.DELIVERY_SLOTS_MAX])

    def base_at(self, point: Slot) -> Base:
        """Return the place where a slot ends."""
        if point == self.base.slot:
            return self.base
        entry = self._log[point - self.base.slot - 1]
        return Base(point, entry.first_index + entry.batch.size - 1, self.base.ballot)

    def trim(self, base: Base) -> None:
        """Keep everything."""

    def install(self, base: Base, membership: Membership) -> None:
        """Stay where it is."""

    def change(self, change: Change, done: Callable[[str], None]) -> None:
        """Refuse."""
        done("the past does not change")

    def hand_over(self, to: ReplicaId | None = None) -> None:
        """Lead nobody."""

    def status(self) -> OrderingStatus:
        """Return the end. Nobody else is there to try what is in question."""
        return OrderingStatus("leader", None, None, self.point, self.point, self.last_index, {})


class Nobody:
    """The channel to the other replicas, where there are none. Once rebuilt, a stand-in is held to its own answers."""

    def peers(self) -> tuple[ReplicaId, ...]:
        """Return nobody."""
        return ()

    def send(self, to: tuple[ReplicaId, ...], payload: bytes) -> None:
        """Drop it."""


class StandIn:
    """Throwaway copies of a service, one after another, each in a new directory below `home`.

    Args: `service` is not started yet; it and `driver` have places of their own. `options` are the living copy's, with
    another address. The places in `ignored` are not compared, nor what matches `homes` in an answer to a write.
    """

    def __init__(
        self,
        home: Path,
        service: Service,
        driver: StateDriver,
        samples: Samples,
        options: CopyOptions,
        ignored: Sequence[str] = (),
        homes: re.Pattern[bytes] | None = None,
    ) -> None:
        self.on_start: Callable[[], None] = lambda: None
        """Is told of each start that a replay asks for. Those take most of the time."""
        self._home = home
        self._service = service
        self._driver = driver
        self._samples = samples
        self._options = options
        self._ignored = ignored
        self._digest_of = AnswerDigest(options.majority.noise, homes)
        self._numbers = itertools.count(1)

    def room(self) -> Path:
        """Return a new and empty directory."""
        room = self._home / str(next(self._numbers))
        room.mkdir(parents=True)
        return room

    def between(self, one: Snapshot, other: Snapshot) -> Difference | None:
        """Return the first place in which the service's states in two snapshots differ."""
        return first_difference(one, other, self.room(), self._ignored)

    def all_between(self, one: Snapshot, other: Snapshot) -> list[Difference]:
        """Return such places, first those that `other` lacks; all, unless the list `is_cut_short`."""
        return gravest_differences(one, other, self.room(), self._ignored)

    def misanswered(
        self, replay: Replay, living: Mapping[Index, Outcome], log: Sequence[Delivered]
    ) -> dict[Index, Difference]:
        """Return the commands whose answers in the replay show another state than the `living` copy had."""
        found = {}
        for index, command in commands_of(log):
            theirs, ours = living.get(index), replay.outcomes.get(index)
            if theirs and ours and self._contradicts(ours, theirs):
                found[index] = self.answer_to(command)
        return {index: place for index, place in found.items() if place}

    def answer_to(self, command: Command) -> Difference | None:
        """Return the answer to a command as a place that may differ; None if that is ignored."""
        place = Difference(request_line(command.head), ANSWER, MISSING_STATE)
        return None if any(map(place.is_within, self._ignored)) else place

    def misexecuted(
        self, replay: Replay, living: Mapping[Index, Outcome], log: Sequence[Delivered]
    ) -> dict[Index, Difference]:
        """Return those of them that succeeded on either side. Two refusals don't explain that states differ."""
        return {
            at: place
            for at, place in self.misanswered(replay, living, log).items()
            if service_status(living[at]) < 400 or service_status(replay.outcomes[at]) < 400
        }

    def digests(self, one: Outcome, other: Outcome) -> tuple[bytes, bytes]:
        """Return what is compared of two answers. Their fields count only if all else is the same.

        A body that names the stand-in's home has another ETag. And a time in a field must not hide a wrong body.
        """
        here, there = self._digest_of(one), self._digest_of(other)
        is_rest_equal = (one.status, one.body) == (other.status, other.body)
        return (here, there) if is_rest_equal else (without_fields(here), without_fields(there))

    def _contradicts(self, ours: Outcome, theirs: Outcome) -> bool:
        """A success has to be the same. A refusal, or what broke off, has to keep its status, as at a rebuilt copy."""
        if is_broken_off(theirs):
            return service_status(ours) != service_status(theirs)
        if theirs.status < 400:
            here, there = self.digests(ours, theirs)
            return here != there
        return is_lasting_refusal(theirs.status) and ours.status not in (theirs.status, *TRY_LATER)

    def find_nothing(self) -> None:
        """Raise Misbehaviour if there is a state to be had before any stand-in was started.

        It would be the living copy's, and be overwritten.
        """
        try:
            with Path(os.devnull).open("wb") as nowhere:
                self._driver.capture(nowhere)
        except Misbehaviour, OSError:
            return
        what = "the snapshot driver finds a state where no service runs, so it would restore into the living copy"
        raise Misbehaviour(what, "have the hooks go by $HOST, $PORT and $OUTLIVE_STATE_DIR, and fail when that fails")

    async def carry_on(
        self,
        start: Snapshot | None,
        log: Sequence[Delivered] = (),
        until: Snapshot | None = None,
        left_out: frozenset[Index] = frozenset(),
        *,
        restarts: Sequence[Index] = (),
        probes: Sequence[bytes] = (),
    ) -> Replay:
        """Begin with a snapshot, or empty, and execute `log` from there up to `until`.

        Commands in `left_out` are not executed; what comes later in the log may set aside a command before. At each of
        the `restarts`, where batches end, the service is started anew from its export. `probes` are heads of reads.
        They take the place of the samples: if one of those ended the service, the first probe would get the blame.
        Raises OutliveError if it does not get there.
        """
        room, last, options = self.room(), until or start, self._options
        assert last is not None
        store, facts = SnapshotStore(room, last.manifest.cluster), (start or last).manifest.facts
        if start is None:
            facts = msgspec.structs.replace(facts, base=NO_BASE, membership=facts.membership.origin, time_ms=0)
        else:
            os.link(start.path, room / "start")
            store.adopt(Snapshot(room / "start", start.data))
        past = Past(facts.base, facts.membership, log)
        lane = Upstream(options.address, options.http, 1, depth=options.pipeline)  # `ops/stand_in.py` sets its time
        pool = Upstream(options.address, options.http, 1)
        lane.watch(self._service)
        alone = options.majority._replace(wait=False, first_life=True)
        majority = Majority(ALONE, past, Nobody(), room / "answers", lambda: facts.time_ms, lambda: b"", alone)
        majority.agreement.omissions.chosen_by_drill = left_out
        applier = Applier(past, lane, majority, options.pipeline, facts.membership)
        end = last.index
        _stop_at(applier, (*restarts, end), is_there=facts.base.index == end)
        errors: dict[Index, Outcome] = {}
        applier.on_applied = functools.partial(_keep_error, errors)
        restorer = Restorer(store, self._driver, past, _nobody)
        is_contract = options.state == "contract"
        mode = "volatile" if is_contract else options.state  # it never goes on from a state of its own
        recovery = Recovery(mode, self._service, past, applier, lane, pool, restorer)
        recovery.starter.may_share_state = is_contract
        self._service.reset_backoff()  # the stand-in before this one has not crashed
        self.on_start()
        running = asyncio.create_task(recovery.run())
        try:
            for stop in restarts:
                await self._arrival(stop, applier, recovery, restorer, running)
                applier.is_frozen = stop == end  # from a snapshot of the end it would go on past that
                await self._restart(store, applier, recovery.starter, last)
            await self._arrival(end, applier, recovery, restorer, running)
            outcomes = errors | applier.sessions.outcomes()  # now, for a read may end the service
            apart = SnapshotStore(room / "end", last.manifest.cluster)  # `store` would drop it for those of restarts
            state = await self._take_state(apart, start or last)
            misread = None if probes else await self._samples.wrong_read(last, self._service.is_dying)
            told = await _told_index(recovery.starter) if is_contract else None
            seconds = RESTARTED_PROBE_SECONDS_MAX if restarts else PROBE_SECONDS_MAX
            probed = await asyncio.to_thread(self._samples.probe, probes, end, seconds)
            return Replay(state, outcomes, misread, left_out, told, probed)
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)
            majority.close()  # or its timers would go on writing, also while the process ends
            await asyncio.gather(lane.close(), pool.close())

    async def _take_state(
        self, store: SnapshotStore, like: Snapshot, facts: Facts | None = None, table: Iterable[bytes] = ()
    ) -> Snapshot:
        """As `take_state`. What a dying service gave may be an empty new worker's, and would have all writes stop."""
        state = await asyncio.to_thread(take_state, self._driver, store, like, facts, table)
        if self._service.is_dying():
            raise Misbehaviour("a second copy of the service has ended while it gave out its state")
        return state

    async def _restart(self, store: SnapshotStore, applier: Applier, starter: Starter, like: Snapshot) -> None:
        """Take a snapshot where the service stands, and return once that service is given up."""
        stretch = applier.stretch
        await self._take_state(store, like, applier.facts(), applier.sessions.dump())
        self._service.reset_backoff()  # this is no crash, and ever longer pauses would use up the time of the check
        self.on_start()
        starter.begin_again()
        while applier.stretch == stretch:
            await asyncio.sleep(limits.TICK_SECONDS)

    async def _arrival(
        self, end: Index, applier: Applier, recovery: Recovery, restorer: Restorer, running: asyncio.Task[None]
    ) -> None:
        """Return once all up to `end` is executed; raise what stands in the way.

        A copy that has not started yet is at index 0 too, and one that differs is about to be rebuilt.
        """
        loop = asyncio.get_running_loop()
        furthest, since = applier.applied, loop.time()
        service, restarts = self._service, self._service.restarts
        while applier.applied < end or recovery.state == "starting" or applier.majority.agreement.differs:
            if service.why_not_up and service.restarts - restarts > STARTS_MAX:
                raise Misbehaviour(f"{NOT_UP}: {service.why_not_up}")
            if running.done():
                running.result()
            if restorer.failure:
                raise NotRestored(restorer.failure)
            if applier.majority.suspects.awaits_ruling(stuck := applier.applied + 1):
                raise Unanswered(stuck)
            if applier.applied > furthest:
                furthest, since = applier.applied, loop.time()
            if loop.time() - since > limits.DRILL_SILENCE_SECONDS_MAX:
                address = self._options.address
                what = f"gets no further than index {furthest}" if furthest else f"does not come up at {address}"
                raise Misbehaviour(f"a second copy of the service {what}")
            await asyncio.sleep(limits.TICK_SECONDS)


def _stop_at(applier: Applier, stops: Sequence[Index], *, is_there: bool) -> None:
    """Have the applier wait at each stop, as for a checkpoint that nobody takes. `until` is the inquest's to set.

    Where `due` says so, the applier calls `on_quiet`, and stands still until a `resume` that never comes.
    """
    applier.due = lambda before, after: any(before.commands < stop <= after.commands for stop in stops)
    applier.on_quiet = lambda stretch: None
    applier.is_frozen = is_there  # no checkpoint is due where it starts


def commands_of(log: Sequence[Delivered]) -> Iterator[tuple[Index, Command]]:
    """Yield each with its index."""
    for entry in log:
        yield from enumerate(decode_batch(entry.batch) if entry.batch.size else (), entry.first_index)


def take_state(
    driver: StateDriver, store: SnapshotStore, like: Snapshot, facts: Facts | None = None, table: Iterable[bytes] = ()
) -> Snapshot:
    """Return the service's present state, as a snapshot that can be compared with `like`.

    To go on from it takes the `facts` of its place, and the `table` of sessions.
    """
    writer = store.writer()
    try:
        driver.capture(writer)
        service = writer.end_part()
        for one in table:
            writer.write(one)
        parts = {"service": service, "sessions": writer.end_part(), "facts": facts or like.manifest.facts}
        return writer.commit(msgspec.structs.replace(like.manifest, samples=(), **parts))
    except BaseException:
        writer.abandon()
        raise


async def _told_index(starter: Starter) -> Index:
    try:
        async with asyncio.timeout(limits.DRILL_SILENCE_SECONDS_MAX):
            return await starter.told_index()
    except TimeoutError:
        raise Misbehaviour("a second copy of the service does not answer GET /last-index") from None


def _keep_error(errors: dict[Index, Outcome], applied: Applied) -> None:
    """Remember a 4xx or 5xx, which large answers after it would push out of the session table."""
    errors.pop(applied.index, None)  # that came from a service which has been rebuilt since
    if applied.outcome.status >= 400 and not applied.replayed:
        outcome = applied.outcome
        is_ours = outcome == FAILED_BEFORE or is_broken_off(outcome)
        errors[applied.index] = outcome if is_ours else Outcome(outcome.status, b"", b"")


async def _nobody(slot: Slot) -> None:
    raise Misbehaviour("the snapshot can't be read")
