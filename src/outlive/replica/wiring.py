"""How the parts of one replica are built, and who of them is told of what.

Whoever listens is set as `on_something`: here, or by a part that is given the other when it is made.

    told by       of                                   hears of it
    ordering      entries delivered                    LogAhead, which reads them first
    ordering      a snapshot needed to go on           Transfer
    LogAhead      news in the log                      Applier, which executes as far as that reaches
    LogAhead      a note in the log                    Rulings, which may set a command aside for it
    Applier       a command applied                    AnswerDesk, which has the client waiting
    Applier       how far it has got                   Reads, which lets those go that waited for it
    Applier       a call without a proper answer       Failures, for Recovery
    Reads         a `contract` read with no answer     Failures, by way of Applier
    Applier       the moment for a snapshot            Checkpoints
    Agreement     answers that a majority gave         Majority, which tells AnswerDesk
    Agreement     a wrong answer, or none agreed       Majority, which tells Recovery or Suspects
    Agreement     a wrong answer, with no rebuild yet  WrongMark
    Agreement     a command that has failed at peers   Majority, which marks a `contract` copy that may hold it
    Rulings       a report in the log                  Suspects, which may need no trial then
    Rulings       a command set aside                  Majority, which tells Suspects and Recovery
    Suspects      time to ask about a suspect again    Applier, which stands before it
    Rulings       snapshots that are not the same      Copy, which bans them
    Rulings       answers to be given anew             Majority, which tells Recovery, and Copy for Drill
    Rulings       answers that bind no more            Agreement
    Rulings       a command undone before the log      Recovery, which waits for a later snapshot
    Rebuilds      a need for an earlier start          Restorer, as set by Recovery
    Inquest       a snapshot that may end the service  Restorer, likewise
    Recovery      each start's errors, and its reach   Charges, which Restorer asks for a verdict
    Restorer      a snapshot that lacks state          ReadBack
    Recheck       one more start that it needs         Recovery, by `Majority.on_rebuild`
    Recheck       snapshots that lack state            ReadBack, and Majority, which has Rulings refuse all writes
    Reads         a read that went well                Samples, which Checkpoints and Transfer ask
    Failures      a service that ends or hangs         FatalReads, which may hold samples back
    Checkpoints   a snapshot taken                     Drill
    Drill         copies that hold different states    Majority, which has Rulings refuse all writes
    Transfer      a snapshot that leads further        Recovery

Nobody tells AnswerDesk that the service is gone. It sees that `Applier.stretch` has grown, and forgets its answers.
Nor is it told of a ruling: its sweep looks at `Majority.last_set_aside`.

Questions are set the same way. Suspects asks Reads whether the service `is_reading`, before it lets a suspect in.
The ordering asks Recovery whether the copy `keeps_up`, before it lets a newcomer vote.
It asks Agreement for the `spare_voters`, and removes no other. Transfer asks it for the `gap_end`.
Transfer asks Recovery whether it `needs_log`, for a recheck or for charges, and tells all peers. Each Trimmer then
hears from its Transfer that the log is wanted. Checkpoints asks Recovery about the charges alone (`doubts_start`).
Questions about real directories and processes are set by `ops/compose.py`: `Starter.can_be_emptied`,
`is_port_shared` of the driver and of Samples, and `has_new_worker` and `uses_state_dir` of Checkpoints.
Applier sets two itself. The lane asks it whether to be `patient` with a command.
Majority asks Applier what was `last_sent`, which decides whether a ruling has this copy rebuilt.

The sidecar builds a `Copy` over real sockets, disks and processes; the simulator builds the same over modelled ones.
"""

import asyncio
import functools
from collections.abc import Callable, Coroutine
from typing import Any, NamedTuple

import structlog

from outlive import limits
from outlive.ordering import Ordering
from outlive.paths import exists
from outlive.replica.answers_directory import SINGLE_USE
from outlive.replica.apply import Applier
from outlive.replica.checkpoints import Checkpoints, Schedule
from outlive.replica.connectivity import Connectivity
from outlive.replica.desk import ID_BYTES, AnswerDesk, World
from outlive.replica.drill import Drill, Stage
from outlive.replica.drill_verdict import not_taken_back
from outlive.replica.drivers import StateDriver
from outlive.replica.grace import Grace
from outlive.replica.heartbeat import Heartbeat
from outlive.replica.majority import Majority
from outlive.replica.one_copy import OneCopy
from outlive.replica.options import CopyOptions
from outlive.replica.read_back import ReadBack
from outlive.replica.reads import Reads
from outlive.replica.recovery import Recovery
from outlive.replica.restore import Restorer
from outlive.replica.service import Service
from outlive.replica.transfer import Transfer
from outlive.replica.trimming import Trimmer
from outlive.replica.tunnels import Tunnels
from outlive.replica.upstream import Upstream
from outlive.storage.snapshots import SnapshotStore
from outlive.transport import Channel, Transport
from outlive.types import Index, ReplicaId

log = structlog.get_logger(room="replica")

ANSWERS_GAP = (
    "no peer has the answers up to command %d any more, so it waits for a snapshot"
    " - if none comes, start the other replicas, or replace this one"
)


class Saving(NamedTuple):
    """How the service's state is kept: where, by which driver, and when; and where it is tried, if it can be."""

    store: SnapshotStore
    driver: StateDriver
    schedule: Schedule
    drills: Stage | None = None
    read_back: ReadBack | None = None
    version: str = ""
    """Of the service."""
    grace: Grace | None = None


class Copy:
    """One copy of the service with all that keeps it identical to the others. `observe` is given commit latencies."""

    def __init__(
        self,
        ordering: Ordering,
        mesh: Transport,
        service: Service,
        options: CopyOptions,
        saving: Saving | None,
        world: World,
        observe: Callable[[float], None],
    ) -> None:
        self.service = service
        self._ordering = ordering
        address, http = options.address, options.http
        self.lane = Upstream(address, http, 1, depth=options.pipeline, seconds_max=options.call_seconds)
        events_max = limits.EVENTS_SECONDS_MAX
        off_log = functools.partial(Upstream, address, http, retry_lost=True, events_seconds_max=events_max)
        self.pool, self.passes = off_log(limits.READ_CONNECTIONS_MAX), off_log(options.passes_max)
        for upstream in (self.lane, self.pool, self.passes):
            upstream.watch(service)
        self.pool.gives_way = self.passes.gives_way = self._may_wait_behind_reads
        self.tunnels = Tunnels(address, http, options.tunnels_max)
        self.tunnels.is_dying = service.is_dying
        peers = MeshChannel(mesh, Channel.ANSWERS)
        new_id = functools.partial(world.rng.randbytes, ID_BYTES)
        self.majority = majority = Majority(
            options.me, ordering, peers, options.answers, world.now_ms, new_id, options.majority
        )
        mesh.subscribe(Channel.ANSWERS, majority.agreement.on_message)
        self._history_channel, self._log_channel = MeshChannel(mesh, Channel.HISTORY), MeshChannel(mesh, Channel.LOG)
        mesh.subscribe(Channel.HISTORY, majority.histories.on_message)
        mesh.subscribe(Channel.LOG, majority.logs.on_message)
        self.applier = applier = Applier(ordering, self.lane, majority, options.pipeline, ordering.membership.origin)
        # Nothing is delivered before `ordering.start`, so the callbacks below are set before the first note is read.
        ordering.on_delivered = majority.ahead.look
        reads = Reads(ordering, applier, self.pool, self.passes, exclusive=options.state == "contract")
        self.checkpoints: Checkpoints | None = None
        self.transfer: Transfer | None = None
        self.drill: Drill | None = None
        self._restorer: Restorer | None = None
        self._grace = saving and saving.grace
        if saving is None:
            mesh.subscribe(Channel.STATE, lambda sender, payload: None)  # a peer's settings may differ
            self.trimmer = Trimmer(ordering, None, lambda: applier.point, dict)
        else:
            self.trimmer = self._keep_snapshots(saving, mesh, reads, options, world)
        self.recovery = Recovery(options.state, service, ordering, applier, self.lane, self.pool, self._restorer)
        ordering.keeps_up = lambda: self.recovery.ready or self.recovery.serves_stale
        ordering.spare_voters = lambda: majority.agreement.voters.spare(ordering.membership, ordering.last_index)
        self._single_use = options.answers / SINGLE_USE
        self.lane.single_use = exists(self._single_use)
        self.recovery.failures.on_single_use = self._keep_single_use
        if saving is not None and saving.read_back is not None:
            self.recovery.failures.on_service_failed = saving.read_back.samples.fatal.service_failed
        self.recovery.failures.had_other_work_since = self._had_other_work_since
        self.heartbeat = self.recovery.failures.heartbeat = Heartbeat(
            address, options.ready, self._sign_is_due, lambda: max(self.lane.heard_at, self.pool.heard_at)
        )
        if self.transfer is not None:
            self.transfer.on_overtaken = self.recovery.starter.begin_again
            self.transfer.keeps_log = self.recovery.needs_log
        if self.checkpoints is not None:
            self.checkpoints.doubts_start = self.recovery.doubts_start
        self.desk = AnswerDesk(ordering, applier, reads, self.tunnels, self.recovery, world, observe)
        others = MeshChannel(mesh, Channel.READS)
        self.one_copy = OneCopy(options.me, others, majority, reads, lambda: self.recovery.ready, new_id)
        mesh.subscribe(Channel.READS, self.one_copy.on_message)
        self.desk.pass_on = self.one_copy.pass_on
        self._connectivity = self._tell_connectivity(options.me, mesh)

    def _tell_connectivity(self, me: ReplicaId, mesh: Transport) -> Connectivity:
        made = Connectivity(me, self._ordering, MeshChannel(mesh, Channel.REACHED), self.applier)
        mesh.subscribe(Channel.REACHED, made.on_message)
        return made

    def _keep_snapshots(
        self, saving: Saving, mesh: Transport, reads: Reads, options: CopyOptions, world: World
    ) -> Trimmer:
        """Build the parts that take, fetch, try and restore snapshots; return what trims the log behind them."""
        ordering, majority, applier = self._ordering, self.majority, self.applier
        store, driver, schedule, drills, read_back, version, grace = saving
        majority.rulings.on_snapshots_invalid = functools.partial(self._drop_snapshots, store)
        majority.on_drop_unproven = functools.partial(self._drop_unproven, store)
        channel = MeshChannel(mesh, Channel.STATE)
        self.transfer = transfer = Transfer(channel, store, ordering, lambda: applier.applied, world.rng)
        transfer.answers_gap_end = majority.agreement.gap_end
        mesh.subscribe(Channel.STATE, transfer.on_message)
        self.checkpoints = Checkpoints(applier, store, driver, options.cluster, schedule)
        self.checkpoints.is_dying = self.service.is_dying
        self.checkpoints.is_ready = lambda: self.recovery.ready
        self.checkpoints.version = transfer.version = version
        check = functools.partial(read_back.check, is_dying=self.service.is_dying) if read_back else None
        self._restorer = Restorer(store, driver, ordering, transfer.obtain, check)
        self._restorer.log_is_coming, self._restorer.version = transfer.log_is_coming, version
        self._restorer.awaits_answers = majority.agreement.awaits_answers
        if read_back is not None:
            self._restorer.on_state_missing = read_back.note_missing_state
            reads.on_read = read_back.samples.note
            transfer.samples = self.checkpoints.samples = read_back.samples
            transfer.misread = read_back.misread
        if drills is not None:
            errors = majority.agreement.server_errors
            self.drill = Drill(store, transfer, ordering, options.me, lambda: self.recovery.ready, drills, errors)
            if read_back is not None:
                self.drill.review = read_back.note_and_review
            self.checkpoints.on_taken = self.drill.on_checkpoint
            self.drill.on_parted = lambda parted: majority.disown_state(
                parted.last, f"their snapshots at {parted.where} ({parted.cause})", parted.equal_until, parted.peer
            )
        trimmer = Trimmer(ordering, store, lambda: applier.point, transfer.live)
        trimmer.doubts_snapshots = lambda: transfer.is_log_wanted() or bool(read_back and read_back.misread.found)
        if grace is not None:
            trimmer.is_in_grace = transfer.is_in_grace = grace.lasts
        return trimmer

    @property
    def snapshot_doubt(self) -> str:
        """Why the last restore failed, or the last drill, or a sample read ever has; nothing if none has."""
        if self.transfer and self.transfer.misread and self.transfer.misread.found:
            return not_taken_back(self.transfer.misread.found.read).why
        if self._restorer and self._restorer.failure:
            return self._restorer.failure
        return self.drill.statistics().why if self.drill and self.drill.ended_badly else ""

    @property
    def why_not_up(self) -> str:
        """What keeps the service from coming up; nothing if it is up, or just starting."""
        if self.applier.running and (gap_end := self.majority.agreement.gap_end()):
            return ANSWERS_GAP % gap_end
        why_waiting = self._restorer.why_waiting if self._restorer else ""
        why_waiting = why_waiting or (self.transfer.why_stuck if self.transfer else "")
        return why_waiting or self.service.why_not_up or self.recovery.starter.why_stuck

    @property
    def may_hold_more(self) -> bool:
        """Whether snapshots are known to lack state, and the log is cut past the start of the service that runs."""
        restorer, misread = self._restorer, self.transfer and self.transfer.misread
        if restorer is None or not (misread and misread.found) or self.majority.agreement.in_contract_state:
            return False
        return self.applier.running and restorer.restored_index < self._ordering.base.index

    @property
    def unconfirmed(self) -> str:
        """What the service may lack of its snapshot, though it serves."""
        return self._restorer.unconfirmed if self._restorer else ""

    @property
    def has_migrated(self) -> bool:
        """Whether another version took the last snapshot that it has started from."""
        return self._restorer is not None and self._restorer.has_migrated

    @property
    def rolled_back(self) -> bool:
        """Whether it has passed over a later version's snapshot."""
        return self._restorer is not None and self._restorer.rolled_back

    def duties(self) -> list[Coroutine[Any, Any, None]]:
        """Return what goes on until the end."""
        more = [part.run() for part in (self.transfer, self.drill) if part is not None]
        if self._grace is not None:
            more.append(self._grace.run(lambda: self.applier.mark, lambda: self.recovery.ready))
        more.append(self._connectivity.run())
        logs, histories = self.majority.logs, self.majority.histories
        more += logs.run(self._log_channel), logs.end_if_split(), histories.run(self._history_channel)
        return [self.recovery.run(), self.heartbeat.run(), self.trimmer.run(), self.one_copy.run(), *more]

    def _drop_snapshots(self, store: SnapshotStore, first: Index, last: Index) -> None:
        """Use no snapshot again whose state is not the same everywhere."""
        first = max(first, self._ordering.base.index + 1)  # or nothing would lead to the present state
        store.ban(first, last)
        self.recovery.give_up_start(first, last)

    def _drop_unproven(self, store: SnapshotStore, first: Index, last: Index) -> None:
        """Use none of the snapshots up to `last` again that hold what only this copy may.

        From `first` on even a proven one does: copies that start before it may come to something else.
        """
        self._drop_snapshots(store, min(first, store.proven_index + 1), last)
        if self.drill is not None:
            self.drill.on_retrial(last)

    def _may_wait_behind_reads(self) -> bool:
        """Say whether a write is slow, or a checkpoint is being taken. That has connections of its own."""
        is_capturing = self.checkpoints is not None and self.checkpoints.under_way
        return is_capturing or self.lane.waiting_seconds > limits.SERVICE_WATCH_SECONDS

    def _keep_single_use(self) -> None:
        """Remember how the service treats connections: the next start would learn it by another rebuild."""
        try:
            self._single_use.touch()
        except OSError as error:
            log.warning("can't be kept", file=str(self._single_use), why=error.strerror)

    def _had_other_work_since(self, time: float) -> bool:
        """Say whether a passed call, a stream, an export or a sample read may have kept the service busy."""
        has_left_work = self.checkpoints is not None and self.checkpoints.gave_up_at > time
        return self.passes.was_busy_since(time) or self.tunnels.was_busy_since(time) or has_left_work

    def _sign_is_due(self) -> bool:
        """Say whether only the heartbeat would show a hang. Some services serve one connection after the other.

        the first row that holds                               due
        it is not ready, or has a write or a checkpoint        no: those have their own time limits
        the connection for writes is still open                no: it may serve no other
        a passed call was given up since it last showed life   yes, or a client that polls would hide a hang
        it has a passed call                                   no: that may be waiting for our front
        it keeps a read waiting                                yes
        it has a read or a stream                              no
        it is idle                                             yes

        `Heartbeat` goes on asking a service that is silent already, whatever this says.
        """
        captured = self.checkpoints is not None and self.checkpoints.under_way
        if not self.recovery.ready or captured or self.lane.connected or self.applier.in_flight:
            return False
        if self.passes.gave_up_at > max(self.heartbeat.alive_at, self.passes.heard_at):
            return True
        idle = not (self.pool.connected or self.tunnels.connected)
        return not self.passes.connected and (idle or self.pool.waiting_seconds > limits.STALL_SECONDS_MAX)

    async def rest(self) -> None:
        """Stay while others need this copy's votes and answers, and take a last checkpoint if there are any."""
        index: Index | None = None
        while index != self._ordering.last_index or (self.recovery.ready and self.majority.agreement.confirmed < index):
            index = self._ordering.last_index
            await asyncio.sleep(limits.LAST_CHECKPOINT_QUIET_SECONDS)
        # A service that does not come up is not waited for, if nothing was written since its snapshot.
        if self.checkpoints is not None and (self.recovery.ready or not self.checkpoints.has_snapshot_at(index)):
            applier, recovery = self.applier, self.recovery
            await self.checkpoints.take_last(lambda: recovery.ready and not (recovery.lag or applier.in_flight))

    async def close(self) -> None:
        """Let go of the service's connections; the service itself ends with `recovery`."""
        self.majority.close()
        if self.checkpoints is not None:
            await self.checkpoints.close()
        await asyncio.gather(self.lane.close(), self.pool.close(), self.passes.close(), self.tunnels.close())


class MeshChannel:
    """One channel of the mesh, to all other replicas."""

    def __init__(self, mesh: Transport, channel: Channel) -> None:
        self._mesh = mesh
        self._channel = channel

    def peers(self) -> tuple[ReplicaId, ...]:
        """Return whom there is a way to."""
        return tuple(sorted(self._mesh.connected()))

    def send(self, to: tuple[ReplicaId, ...], payload: bytes) -> None:
        """Send, or drop."""
        self._mesh.send(to, payload, self._channel)
        self._mesh.flush()
