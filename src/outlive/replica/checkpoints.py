"""Checkpoints: a snapshot of this copy, taken now and then between two commands.

One is due at the end of the batch in which the commands, or their bytes, pass a multiple of the distance, shifted by
this replica's place among the members. So the replicas take turns, unless one batch is long enough to pass the marks
of two. One that falls due at a change of members is skipped. Only speed depends on either. One more is taken by a
replica that is told to end.

Deliveries to this copy stand still while its service hands over its state and answers the sample reads, and while the
session table is copied. Writing the table and bringing all to the disk happens afterwards. The snapshot counts only
once a majority of the copies has given the same answers up to there.

Reads go on, unless they need a write that is held back. A checkpoint that fails is told of and counted, and the next
comes in its turn: the log is still there. Only if it may have ended the service does the next come later: `Respite`.
"""

import asyncio
import contextlib
import math
from collections.abc import Callable, Iterator
from typing import NamedTuple

import structlog

from outlive import limits
from outlive.errors import Misbehaviour, OutliveError, StorageBroken
from outlive.paths import exists
from outlive.replica.apply import Applier, Mark
from outlive.replica.drivers import StateDriver
from outlive.replica.notes import FOR_EVER
from outlive.replica.samples import Samples
from outlive.storage.manifest import Chunk, Facts, Manifest
from outlive.storage.snapshot_file import Snapshot
from outlive.storage.snapshots import SnapshotStore, SnapshotWriter
from outlive.tasks import start_watched
from outlive.types import Index, Membership, ReplicaId

log = structlog.get_logger(room="replica")

LEFT_OUT_MAX = 32
PUT_OFF = "the service keeps being rebuilt before a checkpoint is complete, so the next ones are left out"
PUT_OFF_HINT = "unless `outlive deadletter list` names the cause, see whether its export or a sample read ends it"


class Schedule(NamedTuple):
    """When replica `me` takes its checkpoints: every so many commands, and every so many bytes of them."""

    me: ReplicaId
    entries: int = limits.CHECKPOINT_ENTRIES
    log_bytes: int = limits.CHECKPOINT_BYTES

    def due(self, before: Mark, after: Mark, membership: Membership) -> bool:
        """Say whether a checkpoint is due on the way from one mark to the other; never for one who is no member."""
        members = membership.members
        if self.me not in members:
            return False
        share = members.index(self.me), len(members)
        return _passed(before.commands, after.commands, self.entries, *share) or _passed(
            before.log_bytes, after.log_bytes, self.log_bytes, *share
        )


def _passed(before: int, after: int, distance: int, place: int, places: int) -> bool:
    shift = place * distance // places
    return (before - shift) // distance != (after - shift) // distance


class Respite:
    """Leaves out checkpoints after one that came to nothing and was followed by a rebuild.

    An export may end the service, by what one client has stored. A replay that asked for it again would never get to
    the end of the log. So none is taken until the copy is ready, and then ever more are left out: each costs a replay.
    """

    def __init__(self) -> None:
        self._begun_in: int | None = None
        """The applier's `stretch` at the last checkpoint, until that has succeeded or is counted."""
        self._rebuilds = 0
        self._to_leave_out = 0

    def begin(self, stretch: int) -> None:
        """Learn that a checkpoint begins."""
        self._begun_in = stretch

    def excuse(self) -> None:
        """Learn that it was given up for a rebuild which has another cause."""
        self._begun_in = None

    def reset(self) -> None:
        """Learn that it has succeeded."""
        self._begun_in, self._rebuilds, self._to_leave_out = None, 0, 0

    def leaves_out(self, stretch: int, *, ready: bool) -> bool:
        """Count a checkpoint that is due, and say whether it is left out."""
        if self._begun_in not in (None, stretch):
            self._to_leave_out = min(2**self._rebuilds - 1, LEFT_OUT_MAX)
            self._begun_in, self._rebuilds = None, self._rebuilds + 1
            if self._to_leave_out:
                log.warning(PUT_OFF, left_out=self._to_leave_out, hint=PUT_OFF_HINT)
        if not ready:
            return self._rebuilds > 0
        left, self._to_leave_out = self._to_leave_out, max(0, self._to_leave_out - 1)
        return left > 0


class CheckpointStatistics(NamedTuple):
    """Counts since this process began, and what the last one cost."""

    taken: int
    failed: int
    skipped: int
    """Due while the one before was not finished, or left out by `Respite`."""
    held_seconds: float
    """How long deliveries stood still for the last one."""
    why_failed: str
    """Why the last one failed; empty once one is taken."""


class Checkpoints:
    """Takes checkpoints of the copy that `applier` keeps, with `driver`, into `store`; `on_taken` is told of each."""

    def __init__(
        self,
        applier: Applier,
        store: SnapshotStore,
        driver: StateDriver,
        cluster: str,
        schedule: Schedule,
    ) -> None:
        self.on_taken: Callable[[Snapshot], None] = lambda snapshot: None
        self.is_dying: Callable[[], bool] = lambda: False
        """Whether the service has ended, or has replaced itself: then the state that it gave may be empty."""
        self.is_ready: Callable[[], bool] = lambda: True
        self.doubts_start: Callable[[], bool] = lambda: False
        """Whether the copy is on its way back to an earlier start. A new snapshot would lead it forward again."""
        self.has_new_worker: Callable[[], bool] | None = None
        """Asked where the state is in memory, of which such a worker has none. Blocks."""
        self.uses_state_dir: Callable[[], bool] | None = None
        """Asked where a snapshot is that directory. Blocks."""
        self.samples: Samples | None = None
        self.version = ""
        """Of the service: another one may have to migrate the state."""
        self._failed_at = -math.inf
        self._applier = applier
        self._agreement = applier.majority.agreement
        self._store = store
        self._driver = driver
        self._cluster = cluster
        self._task: asyncio.Task[None] | None = None
        self._respite = Respite()
        self._taken = self._failed = self._skipped = 0
        self._held_seconds = 0.0
        self._why_failed = ""
        applier.due = lambda before, after: schedule.due(before, after, applier.membership)
        applier.on_quiet = self._on_due

    def statistics(self) -> CheckpointStatistics:
        """Return counts for operators."""
        return CheckpointStatistics(self._taken, self._failed, self._skipped, self._held_seconds, self._why_failed)

    @property
    def under_way(self) -> bool:
        """Whether one is being taken: the service may be busy with it."""
        return self._task is not None and not self._task.done()

    @property
    def gave_up_at(self) -> float:
        """When an export last failed, or a sample read ran out of time. The service may still be stuck in either."""
        return max(self._failed_at, self.samples.gave_up_at if self.samples else -math.inf)

    async def close(self) -> None:
        """Take no more, and drop what is half written."""
        self._applier.due = lambda before, after: False
        if self._task is not None:
            self._task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._task

    async def take_last(self, at_end: Callable[[], bool]) -> None:
        """Take one more, out of turn, where the log ends: then nothing has to be executed again at the next start.

        `at_end` says whether all that was ordered is applied. Waits while the log still grows, which may be for ever.
        If a sample read has ended the service, the next one is tried without it.
        """
        given_up = self._reads_given_up
        while not await self._try_last(at_end) and given_up < self._reads_given_up:
            given_up = self._reads_given_up
            self._applier.is_frozen = False  # the rebuild has to replay
            self._applier.advance()

    @property
    def _reads_given_up(self) -> int:
        return self.samples.given_up if self.samples else 0

    async def _try_last(self, at_end: Callable[[], bool]) -> bool:
        """Freeze the applier, and say whether there is a snapshot where it stands."""
        applied: Index | None = None
        while not at_end() or applied != self._applier.applied or self.under_way:
            applied = self._applier.applied
            await asyncio.sleep(limits.LAST_CHECKPOINT_QUIET_SECONDS)
        self._applier.is_frozen = True  # what is ordered from now on is for the next start
        if self._halted:
            log.warning("no last snapshot is taken, since writes are refused", hint="a deploy needs one: drop first")
            return False
        if not self.has_snapshot_at(applied):
            self._begin(self._applier.stretch)
            if self._task is not None:
                await self._task
        if is_taken := self.has_snapshot_at(applied):
            log.info("the last snapshot was taken after all writes", index=applied)
        return is_taken

    def give_up_last(self, end: Index) -> None:
        """Learn that the time for the last one has run out, and that the log has this `end`."""
        if self._store.last_index != end:
            log.warning("no last snapshot was taken in time", hint="a deploy needs one; `--keep-log` does not")

    def has_snapshot_at(self, index: Index | None) -> bool:
        """Say whether the newest one was taken there, and nobody has removed its file."""
        return any(one.index == index and exists(one.path) for one in self._store.held[:1])

    @property
    def _halted(self) -> bool:
        """Whether writes are refused because copies differ, if only further on: each would keep a state of its own."""
        return self._applier.sessions.halt is not None or self._applier.majority.rulings.halting is not None

    def _on_due(self, stretch: int) -> None:
        if self._respite.leaves_out(stretch, ready=self.is_ready()):
            self._skip(stretch)
        else:
            self._begin(stretch)

    def _begin(self, stretch: int) -> None:
        in_inquest = self._applier.until != FOR_EVER
        # A copy that started from the middle of a retrial would be held to none of its answers.
        in_retrial = self._applier.majority.rulings.has_to_answer_anew(self._applier.applied)
        if self._halted or in_inquest or in_retrial or self.doubts_start():
            self._applier.resume(stretch)
        elif not self.under_way:
            self._respite.begin(stretch)
            self._task = start_watched(self._take(self._applier.facts(), stretch))
        else:
            self._skip(stretch)

    def _skip(self, stretch: int) -> None:
        self._skipped += 1
        self._applier.resume(stretch)

    async def _take(self, facts: Facts, stretch: int) -> None:
        try:
            snapshot = await self._written(facts, stretch)
        except (OutliveError, OSError) as error:
            if self._agreement.differs:  # we end the service ourselves then, so this is not held against it
                self._respite.excuse()
                log.info("checkpoint given up for a rebuild", index=facts.base.index, why=str(error))
                return
            self._failed += 1
            self._failed_at = asyncio.get_running_loop().time()
            self._why_failed = str(error)
            log.warning("checkpoint failed", index=facts.base.index, why=str(error))
            return
        if snapshot is not None:
            self._taken += 1
            self._respite.reset()
            self._why_failed = ""
            log.info("checkpoint", index=snapshot.index, bytes=snapshot.size, held_seconds=round(self._held_seconds, 4))
            self.on_taken(snapshot)
        else:
            why = "writes are refused" if self._halted else "the service or its snapshots were replaced meanwhile"
            log.info("checkpoint dropped", index=facts.base.index, why=why)

    async def _written(self, facts: Facts, stretch: int) -> Snapshot | None:
        """Return a new snapshot; None if the service may have been another one by the time its state was read."""
        loop = asyncio.get_running_loop()
        since, bans = loop.time(), self._store.bans
        async with contextlib.AsyncExitStack() as stack:
            try:
                await self._refuse_unused_directory(facts.base.index)
                writer = await stack.enter_async_context(Draft(self._store))
                service = await asyncio.to_thread(_capture, self._driver, writer)
                # Only now: a service that closes its database after an answer would disturb the capture.
                samples = await asyncio.to_thread(self.samples.take, facts.base.index) if self.samples else ()
                sessions = self._applier.sessions.dump()
            finally:
                self._held_seconds = loop.time() - since
                self._applier.resume(stretch)
            if self.has_new_worker is not None and await asyncio.to_thread(self.has_new_worker):
                raise Misbehaviour("the service has a new worker, which may be empty", "`outlive kill` it, not reload")
            chunks = await asyncio.to_thread(_write_sessions, writer, sessions)
            if not await self._is_confirmed(facts.base.index, stretch):
                return None
            manifest = Manifest(self._cluster, self._driver.name, facts, service, chunks, self.version, samples)
            snapshot = await asyncio.to_thread(writer.commit, manifest)
        if self._halted or bans != self._store.bans:  # those that were there are banned already
            self._store.ban(snapshot.index, snapshot.index)
            return None
        return snapshot

    async def _refuse_unused_directory(self, index: Index) -> None:
        """A service that keeps its state elsewhere would lose it all. After a first snapshot, empty is believed."""
        is_first = index > 0 and not any(snapshot.index for snapshot in self._store.held)
        if is_first and self.uses_state_dir is not None and not await asyncio.to_thread(self.uses_state_dir):
            hint = "keep its state there, or leave out --state directory; if empty is right, have it keep any file"
            raise Misbehaviour("the service has had writes, and OUTLIVE_STATE_DIR is empty", hint)

    async def _is_confirmed(self, index: Index, stretch: int) -> bool:
        """Wait for a majority's answers up to `index`, and say whether the state that was read there may be kept."""
        await asyncio.sleep(limits.CHECKPOINT_SETTLE_SECONDS)
        while stretch == self._applier.stretch and self._agreement.confirmed < index:
            await asyncio.sleep(limits.SWEEP_SECONDS)  # what the majority may undo is never restored
        if self._agreement.differs:
            raise Misbehaviour("the copy differs from the majority")
        if stretch != self._applier.stretch or self._halted or self.is_dying():
            return False
        if not self._agreement.write_and_sync():  # a start from this snapshot would drop them
            raise StorageBroken("the answers up to there can't be written to the disk")
        return True


class Draft:
    """Gives an `async with` block the writer of a new snapshot, and removes the file unless the block commits it."""

    def __init__(self, store: SnapshotStore) -> None:
        self._store = store

    async def __aenter__(self) -> SnapshotWriter:
        opening = asyncio.create_task(asyncio.to_thread(self._store.writer))
        try:
            self._writer = await asyncio.shield(opening)
        except asyncio.CancelledError:
            with contextlib.suppress(OSError):  # it would take the place of the cancellation
                (await opening).abandon()  # its thread goes on, and opens the file
            raise
        return self._writer

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if self._writer.committed or isinstance(error, GeneratorExit):  # the event loop is gone then
            return
        try:
            await asyncio.to_thread(self._writer.abandon)  # a large file takes time to remove
        except asyncio.CancelledError:
            self._writer.abandon()  # a thread that had not started yet never will
            raise


def _capture(driver: StateDriver, writer: SnapshotWriter) -> tuple[Chunk, ...]:
    driver.capture(writer)
    return writer.end_part()


def _write_sessions(writer: SnapshotWriter, slices: Iterator[bytes]) -> tuple[Chunk, ...]:
    """Write the table slice by slice, each of which begins a chunk: other snapshots have the same."""
    writer.pace()
    for one in slices:
        writer.write(one)
        writer.end_chunk()
    return writer.end_part()
