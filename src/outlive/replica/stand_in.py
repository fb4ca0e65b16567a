"""A stand-in: a throwaway copy of the service that begins with a snapshot, executes what came next, and is looked at.

That is what a copy does which comes back after a crash, so the same parts do it, over a log that ends. Two things have
to hold:

    once the snapshot was put back, the service gives it out again
    once the log was executed, it gives out what a living copy gave there

Both times it also has to answer the sample reads as that copy did, and in between the commands. Only answers show
state that both snapshots leave out.

Every difference counts, unless the operator has named its place. Nothing here can tell the time of an export from a
time of creation that the restore has lost, or a set from a queue.

It all belongs in a process of its own, beside which nobody waits.
"""

from __future__ import annotations

import asyncio
import functools
import itertools
import os
import re
import shlex
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Literal, NamedTuple

import msgspec

from outlive import limits
from outlive.consensus.core import Change
from outlive.errors import Misbehaviour, OutliveError
from outlive.ordering import Delivered, OrderingStatus
from outlive.replica.answers import TRY_LATER, AnswerDigest, is_lasting_refusal, makes_good, without_fields
from outlive.replica.apply import FAILED_BEFORE, OUTCOME_FORGOTTEN, Applied, Applier
from outlive.replica.broken_off import is_broken_off, service_status
from outlive.replica.difference import DAMAGE, Difference, first_difference, gravest_differences, summary
from outlive.replica.drivers import StateDriver
from outlive.replica.letters import MISSING_STATE, request_line
from outlive.replica.majority import Majority
from outlive.replica.misread import STORED_OTHERWISE
from outlive.replica.omissions import ONE_BY_ONE_MAX, choose
from outlive.replica.options import CopyOptions
from outlive.replica.recovery import Recovery
from outlive.replica.restore import Restorer
from outlive.replica.samples import ANSWER, NO_ANSWER, Probed, Samples
from outlive.replica.service import Service
from outlive.replica.sessions import SessionTable
from outlive.replica.starter import Starter
from outlive.replica.upstream import Upstream
from outlive.storage.manifest import Facts
from outlive.storage.snapshots import Snapshot, SnapshotStore
from outlive.types import NO_BASE, Base, Batch, Command, Index, Membership, Outcome, ReplicaId, Slot
from outlive.wire import decode_batch

ALONE = ReplicaId(0)
INCOMPLETE = f"{MISSING_STATE}, a read that changes state (give it an ordered route), or copies that had parted before"
LET_THROUGH = "%s, which got %d at first and succeeds in a replay (a limit has to go by Outlive-Time, and be exported)"
STARTS_MAX = 3
"""A stand-in that is restarted more often without coming up is given up, or nobody would hear of it for minutes."""
PROBE_SECONDS_MAX, RESTARTED_PROBE_SECONDS_MAX = 3.0, 10.0
"""Silence after a restart counts against the export, so a read that is merely slow must not pass for that."""
REPLAYS_MAX = 8 + ONE_BY_ONE_MAX
MEND = "mend the export or the restore; only if that place holds no state"
NO_END = f"a second copy of the service fails other requests in each of {REPLAYS_MAX} replays"
RESTARTED = "the living copy was restarted meanwhile, and has forgotten which requests failed"
INDEX_NOT_STORED = "the last command did not store its index, and a read may have raised the living copy's index"


class DrillReport(msgspec.Struct, frozen=True):
    """What a drill found: the snapshot can be used, or can't, or equal commands led to another state."""

    result: Literal["passed", "failed", "parted", "unclear", "not_restored", "unlike_log"]
    """Only a cross-check comes to the last two. For a drill, those are ways to fail or to part."""
    why: str = ""
    """Why it failed, or why nothing follows from a difference; if it passed, what was not compared."""
    difference: Difference | None = None
    """Where states differ that must not, and the likely cause."""


class NotRestored(Misbehaviour):
    """A stand-in did not accept a snapshot."""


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


ReplayWithout = Callable[[frozenset[Index]], Awaitable[Replay]]
"""Has a new stand-in do the same as the one before, but for these commands."""


class Past:
    """The order up to the end of `log`, as an `Ordering` to which nothing is added."""

    def __init__(self, base: Base, membership: Membership, log: Sequence[Delivered]) -> None:
        self.on_delivered: Callable[[], None] = lambda: None
        self.on_snapshot_needed: Callable[[Slot], None] = lambda slot: None
        self.keeps_up: Callable[[], bool] = lambda: True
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

    def hand_over(self) -> None:
        """Lead nobody."""

    def status(self) -> OrderingStatus:
        """Return the end. Nobody else is there to try what is in question."""
        return OrderingStatus("leader", None, None, self._end, self._end, self.last_index, {})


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
    another address. The places in `ignored` are not compared, nor in answers what matches `homes`.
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
        """Return all such places, first those that `other` lacks."""
        return gravest_differences(one, other, self.room(), self._ignored)

    def misanswered(
        self, replay: Replay, living: Mapping[Index, Outcome], log: Sequence[Delivered]
    ) -> dict[Index, Difference]:
        """Return the commands whose answers in the replay show another state than the `living` copy had."""
        found = {}
        for index, command in commands_of(log):
            theirs, ours = living.get(index), replay.outcomes.get(index)
            if theirs and ours and self._contradicts(ours, theirs):
                found[index] = Difference(request_line(command.head), ANSWER, MISSING_STATE)
        return {index: place for index, place in found.items() if not any(map(place.is_within, self._ignored))}

    def misexecuted(
        self, replay: Replay, living: Mapping[Index, Outcome], log: Sequence[Delivered]
    ) -> dict[Index, Difference]:
        """Return those of them that succeeded on either side. Two refusals don't explain that states differ."""
        wrong = self.misanswered(replay, living, log)
        return {at: place for at, place in wrong.items() if min(living[at].status, replay.outcomes[at].status) < 400}

    def digests(self, one: Outcome, other: Outcome) -> tuple[bytes, bytes]:
        """Return what is compared of two answers. Their fields count only if all else is the same.

        A body that names the stand-in's home has another ETag. And a time in a field must not hide a wrong body.
        """
        here, there = self._digest_of(one), self._digest_of(other)
        is_rest_equal = (one.status, one.body) == (other.status, other.body)
        return (here, there) if is_rest_equal else (without_fields(here), without_fields(there))

    def _contradicts(self, ours: Outcome, theirs: Outcome) -> bool:
        """A success has to be the same. A refusal has to keep its status, as it has to at a rebuilt copy."""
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
        except (Misbehaviour, OSError):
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
        # Calls get far more time than `call_seconds`: `ops/stand_in.py` raises the limit for this whole process.
        lane = Upstream(options.address, options.http, 1, depth=options.pipeline)
        pool = Upstream(options.address, options.http, 1)
        lane.watch(self._service)
        alone = options.majority._replace(wait=False, first_life=True)
        majority = Majority(ALONE, past, Nobody(), room / "answers", lambda: facts.time_ms, lambda: b"", alone)
        majority.agreement.omissions.chosen_by_drill = left_out
        applier = Applier(past, lane, majority, options.pipeline, facts.membership)
        end = last.index
        _stop_at(applier, (*restarts, end), is_there=facts.base.index == end)
        failures: dict[Index, Outcome] = {}
        applier.on_applied = functools.partial(_keep_failure, failures)
        restorer = Restorer(store, self._driver, past, _nobody)
        is_contract = options.state == "contract"
        mode = "volatile" if is_contract else options.state  # it never goes on from a state of its own
        recovery = Recovery(mode, self._service, past, applier, lane, pool, restorer)
        recovery.starter.may_share_state = is_contract
        running = asyncio.create_task(recovery.run())
        try:
            for stop in restarts:
                await self._arrival(stop, applier, restorer, running)
                applier.holds = int(stop == end)  # from a snapshot of the end it would go on past that
                await self._restart(store, applier, recovery.starter, last)
            await self._arrival(end, applier, restorer, running)
            outcomes = failures | applier.sessions.outcomes()  # now, for a read may end the service
            apart = SnapshotStore(room / "end", last.manifest.cluster)  # `store` would drop it for those of restarts
            state = await asyncio.to_thread(take_state, self._driver, apart, start or last)
            misread = await asyncio.to_thread(self._samples.differing, last)
            told = await _told_index(recovery.starter) if is_contract else None
            seconds = RESTARTED_PROBE_SECONDS_MAX if restarts else PROBE_SECONDS_MAX
            probed = await asyncio.to_thread(self._samples.probe, probes, end, seconds)
            return Replay(state, outcomes, misread, left_out, told, probed)
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)
            await asyncio.gather(lane.close(), pool.close())

    async def _restart(self, store: SnapshotStore, applier: Applier, starter: Starter, like: Snapshot) -> None:
        """Take a snapshot where the service stands, and return once that service is given up."""
        stretch = applier.stretch
        await asyncio.to_thread(take_state, self._driver, store, like, applier.facts(), applier.sessions.dump())
        self._service.reset_backoff()  # this is no crash, and ever longer pauses would use up the time of the check
        starter.begin_again()
        while applier.stretch == stretch:
            await asyncio.sleep(limits.TICK_SECONDS)

    async def _arrival(self, end: Index, applier: Applier, restorer: Restorer, running: asyncio.Task[None]) -> None:
        """Return once all up to `end` is executed; raise what stands in the way."""
        loop = asyncio.get_running_loop()
        furthest, since = applier.applied, loop.time()
        service, restarts = self._service, self._service.restarts
        while applier.applied < end:
            if service.why_not_up and service.restarts - restarts > STARTS_MAX:
                raise Misbehaviour(f"a second copy of the service does not come up: {service.why_not_up}")
            if running.done():
                running.result()
            if restorer.failure:
                raise NotRestored(restorer.failure)
            if applier.applied > furthest:
                furthest, since = applier.applied, loop.time()
            if loop.time() - since > limits.DRILL_SILENCE_SECONDS_MAX:
                address = self._options.address
                what = f"gets no further than index {furthest}" if furthest else f"does not come up at {address}"
                raise Misbehaviour(f"a second copy of the service {what}")
            await asyncio.sleep(limits.TICK_SECONDS)


def _stop_at(applier: Applier, stops: Sequence[Index], *, is_there: bool) -> None:
    """Have the applier wait at each stop, as for a checkpoint that nobody takes. `until` is the inquest's to set."""
    applier.due = lambda before, after: any(before.commands < stop <= after.commands for stop in stops)
    applier.on_quiet = lambda stretch: None
    applier.holds = int(is_there)  # no checkpoint is due where it starts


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


def _keep_failure(failures: dict[Index, Outcome], applied: Applied) -> None:
    """Remember a 4xx or 5xx, which large answers after it would push out of the session table."""
    if applied.outcome.status >= 400 and not applied.replayed:
        outcome = applied.outcome
        is_ours = outcome == FAILED_BEFORE or is_broken_off(outcome)
        failures[applied.index] = outcome if is_ours else Outcome(outcome.status, b"", b"")


async def _nobody(slot: Slot) -> None:
    raise Misbehaviour("the snapshot can't be read")


async def carry_out(
    stand_in: StandIn, start: Snapshot, end: Snapshot, log: Sequence[Delivered], errors: Mapping[Index, int]
) -> DrillReport:
    """Have the stand-in begin with `start`, execute `log` up to `end`, and hold its state beside the one in there.

    `errors` has the status of each command that failed at the living copies.
    """
    try:
        await asyncio.to_thread(stand_in.find_nothing)
        return await _compared(stand_in, start, end, log, living_outcomes(end, errors))
    except (OutliveError, OSError) as error:
        return DrillReport("failed", str(error))


def living_outcomes(end: Snapshot, errors: Mapping[Index, int]) -> dict[Index, Outcome]:
    """Return what is known of the living copy's answers. Large ones push earlier ones out of the session table."""
    failures = {index: Outcome(status, b"", b"") for index, status in errors.items()}
    return failures | SessionTable.load(end.sessions()).outcomes()


async def _compared(
    stand_in: StandIn, start: Snapshot, end: Snapshot, log: Sequence[Delivered], living: Mapping[Index, Outcome]
) -> DrillReport:
    """Return the verdict of a drill. Only "parted" stops all writes, so it comes last.

    the first line that fits                                       verdict
    a restore changes the export                                   failed
    the states are equal, but a read or a write is misanswered     failed
    the states are equal                                           passed
    a `contract` service has an excuse                             unclear
    a restore changes either of the two states                     failed
    two replays are equal, and a read or a write is misanswered    failed
    anything else                                                  parted
    """
    restored = await stand_in.carry_on(start)
    if lost := stand_in.between(start, restored.state):
        return not_taken_back(lost)
    misread = await _wrong_read(restored, lambda _: stand_in.carry_on(start))
    replay_without = functools.partial(stand_in.carry_on, start, log, end)
    replay = await like_living(replay_without, living, lambda state: stand_in.between(state, end))
    parted = stand_in.between(replay.state, end)
    misanswered = functools.partial(stand_in.misexecuted if parted else stand_in.misanswered, living=living, log=log)
    wrong_write = functools.partial(_wrong_write, replay, replay_without, living, misanswered)
    let_through = _let_through(replay, living, log)
    if not parted:
        wrong = misread or await wrong_write() or await _wrong_read(replay, replay_without)
        return _with_suspect(not_taken_back(wrong), let_through) if wrong else DrillReport("passed")
    if excuse := _excuse(replay, living, start.index, end.index):
        return DrillReport("unclear", f"it found a difference in {parted}, but {excuse}")
    for state in (end, replay.state):  # it may be the export that differs, which is no reason to refuse writes
        if lost := stand_in.between(state, (await stand_in.carry_on(state)).state):
            return not_taken_back(lost)
    by_chance = stand_in.between(replay.state, (await replay_without(replay.left_out)).state)
    if not by_chance and (wrong := misread or await wrong_write()):
        # A living copy gave that answer, so it is the stand-in that lacks state.
        report = _with_suspect(not_taken_back(wrong), let_through)
        return msgspec.structs.replace(report, why=f"{report.why}; the states differ too, in {parted}")
    cause = DAMAGE if parted.cause == DAMAGE else f"{let_through}, {INCOMPLETE}" if let_through else INCOMPLETE
    return DrillReport("parted", difference=by_chance or msgspec.structs.replace(parted, cause=cause))


def _let_through(replay: Replay, living: Mapping[Index, Outcome], log: Sequence[Delivered]) -> str:
    """Name the first write that the `living` copy had turned away for the moment, and that succeeded in the replay.

    It excuses no difference: a rebuilt copy would execute it too, and the export may have forgotten a lock.
    """
    for index, command in commands_of(log):
        if (status := _status(living, index)) in TRY_LATER and _status(replay.outcomes, index) < 400:
            return LET_THROUGH % (request_line(command.head), status)
    return ""


def _with_suspect(report: DrillReport, suspect: str) -> DrillReport:
    return msgspec.structs.replace(report, why=f"{report.why}; the cause may also be {suspect}") if suspect else report


def _excuse(replay: Replay, living: Mapping[Index, Outcome], start: Index, end: Index) -> str:
    """Say why a `contract` service may rightly come to something else than the `living` copy did, if it may."""
    if replay.told_index is None:
        return ""
    if any(start < index and outcome == OUTCOME_FORGOTTEN for index, outcome in living.items()):
        return RESTARTED
    return "" if replay.told_index == end else INDEX_NOT_STORED


async def like_living(
    replay_without: ReplayWithout, living: Mapping[Index, Outcome], differs: Callable[[Snapshot], Difference | None]
) -> Replay:
    """Return a replay in which no passing failure sets the state apart from the living copy's.

        a command failed here, and not there      try again: only a failure that comes twice in a row is believed
        a command failed there, and not here      after that: leave it out, if the state `differs`
        it got 503 there, and another 5xx here    the same
        it got 503 there, and no answer here      the stand-in does not get there, and the drill fails

    A living copy is rebuilt in the same cases. Otherwise one locked file would stop all writes. A stand-in is no voter
    and agrees on no answer, so its own `Majority` does none of this.
    Raises Misbehaviour if there is no end of that.
    """
    left_out = failed_here = frozenset[Index]()
    for _ in range(REPLAYS_MAX):
        replay = await replay_without(left_out)
        failed_before, failed_here = failed_here, _worse(replay.outcomes, living)
        if not failed_here <= failed_before:
            continue
        statuses = [(at, _status(living, at), _status(replay.outcomes, at)) for at in living if at not in left_out]
        made_good = {at for at, there, here in statuses if makes_good(there, here)}
        if not (made_good and differs(replay.state)):
            return replay
        left_out |= choose({at: _status(living, at) for at in made_good}, (_status(living, at) for at in left_out))
    raise Misbehaviour(NO_END)


async def _wrong_write(
    replay: Replay,
    replay_without: ReplayWithout,
    living: Mapping[Index, Outcome],
    misanswered: Callable[[Replay], dict[Index, Difference]],
) -> Difference | None:
    """Return the first write to which a replay gave another answer than the living copy.

    That answer may rest on a command that had no effect there. Any 5xx may be one. So a write counts only if it is
    also wrong in the replays without those. Raises Misbehaviour if there is no end of them.
    """
    wrong = misanswered(replay)
    for _ in range(REPLAYS_MAX):  # without one try of a write, the next may succeed
        executed = (failed_commands(living) & replay.outcomes.keys()) - failed_commands(replay.outcomes)
        if not (wrong and executed):
            return next(iter(wrong.values()), None)
        replay = await replay_without(replay.left_out | executed)
        wrong = {index: place for index, place in misanswered(replay).items() if index in wrong}
    raise Misbehaviour(NO_END)


async def _wrong_read(replay: Replay, replay_without: ReplayWithout) -> Difference | None:
    """Return the read that a replay got wrong. One without an answer is tried again, in case of a kill.

    If it gets none twice, that is a wrong answer, which `misread` holds against this version for good.
    """
    first = replay.misread
    if first is None or first.at != NO_ANSWER:
        return first
    second = (await replay_without(replay.left_out)).misread
    return msgspec.structs.replace(first, at=ANSWER) if second == first else second


def _status(outcomes: Mapping[Index, Outcome], index: Index) -> int:
    """Return the status of a copy's answer. What was left out changed as little as a 503.

    It is 0 if that is forgotten. In a replay that means a success, for `_keep_failure` has all the others.
    """
    outcome = outcomes.get(index, OUTCOME_FORGOTTEN)
    return 0 if outcome == OUTCOME_FORGOTTEN else 503 if outcome == FAILED_BEFORE else service_status(outcome)


def failed_commands(outcomes: Mapping[Index, Outcome]) -> frozenset[Index]:
    """Return the commands that a copy failed, or left out."""
    return frozenset(index for index in outcomes if _status(outcomes, index) >= 500)


def _worse(outcomes: Mapping[Index, Outcome], living: Mapping[Index, Outcome]) -> frozenset[Index]:
    """Return the commands that went worse than at the `living` copy, as far as its answers are known."""
    refused = {index for index, outcome in outcomes.items() if 400 <= outcome.status < 500 or is_broken_off(outcome)}
    refused -= {index for index, outcome in living.items() if outcome.status >= 400}
    return (failed_commands(outcomes) - failed_commands(living)) | refused


def not_taken_back(lost: Difference, snapshot: str = "a snapshot", *, more: Sequence[Difference] = ()) -> DrillReport:
    """Return the report on a service that gives out another state than it was given, here and in `more` places."""
    flag = f"--snapshot-ignore {shlex.quote(lost.pattern)}"
    what = what_happens([lost, *more])
    what += "; it is compared byte by byte, so its order must not vary" if lost.is_in_bytes else ""
    what += f"; {lost.cause}" if lost.cause == STORED_OTHERWISE else ""
    return DrillReport("failed", f"a start from {snapshot} {what} ({MEND}, add {flag})", lost)


def what_happens(places: Sequence[Difference]) -> str:
    """Say what a start does to these places, as in "loses /tags; adds /format"."""
    return summary(places, _what_happens_to)


def _what_happens_to(place: Difference) -> str:
    if place.is_one_sided:
        return f"loses {place.where}" if place.only_in == "one" else f"adds {place.where}"
    return f"changes {place}"
