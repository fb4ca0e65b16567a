"""Recovery: brings the service up and replays the log to it, by the same code that applies new requests.

One cycle: get a service whose position is known (fresh, restored from a snapshot, or telling its own last index),
replay the log to it from there, and be ready once it has applied a read barrier that was asked for meanwhile: what the
cluster answered before is then in it. An open inquest comes first, and `_keep_up` has the other conditions.
When the service dies, hangs, or a call's fate can't be told, or a peer's snapshot leads further than the log, the cycle
begins again. Nothing is delivered again into a service of which it is not known how far it got.
What such a failure means for the command is up to `failures`.

Six parts keep count of cycles that come to nothing:

    `Recheck`       the starts after a difference; it may keep the next difference from `Rebuilds`
    `Rebuilds`      differences in a row, and the time that a service gets to load
    `Inquest`       ends soon after the same commands
    `Restorer`      starts from one snapshot; it begins anew wherever `_reset_restore_counts` is called,
                    as at each step of an inquest, which so comes first.
                    Its `charges` keep their wrong answers until the copy is ready
    `_outvoted_at`  the one restart that a `contract` copy gets on its own files, before they are emptied
    the service     the pause before its next start; it does not grow after `_reset_penalties`

Readiness also ends while the copy lags too far behind, so that clients are not made to wait for it; the cluster does
not wait. A ready copy that differs is `lagging`, too, during the scan before its rebuild (see `agreement`).
"""

import asyncio
import contextlib
import functools
from collections.abc import Callable
from typing import Literal

import structlog

from outlive import limits
from outlive.errors import LogsDiffer
from outlive.ordering import Ordering
from outlive.replica.answers import is_lasting_refusal
from outlive.replica.apply import Applier
from outlive.replica.charges import Evidence
from outlive.replica.failures import Failures
from outlive.replica.inquest import SEARCHING, Inquest
from outlive.replica.letters import request_line
from outlive.replica.majority import Trouble
from outlive.replica.rebuilds import Rebuilds
from outlive.replica.recheck import Recheck
from outlive.replica.restore import Restorer
from outlive.replica.service import Service
from outlive.replica.starter import Starter, StateMode
from outlive.replica.upstream import Upstream
from outlive.replica.wrong_mark import FROM_THE_START
from outlive.types import Index, Slot

log = structlog.get_logger(room="replica")

State = Literal["starting", "replaying", "ready", "lagging", "down"]
OTHER_START = "a newer snapshot has come, or the one that it started from was put aside"
SENT_DUMMY = "Outlive has sent it a test request, to learn what ends it"
SECOND_TRY = "it has caught up from an earlier start, so the snapshot is tried once more: its errors may have passed"
FIRST_SNAPSHOT = "it catches up by a peer's snapshot, which is no fault"


class Recovery:
    """Keeps one copy of the service up and caught up; `on_ready` is told whenever `ready` may have changed.

    Without a `restorer` there are no snapshots, and the log is kept whole.
    """

    def __init__(
        self,
        mode: StateMode,
        service: Service,
        ordering: Ordering,
        applier: Applier,
        lane: Upstream,
        pool: Upstream,
        restorer: Restorer | None = None,
    ) -> None:
        self._state: State = "starting"
        self.on_ready: Callable[[bool], None] = lambda ready: None
        self.why_rebuilt = ""
        """Why the service was last rebuilt; empty once it is ready again."""
        self.catch_ups = 0
        """How often a service that began with nothing has made room for a snapshot. Such a restart is no fault."""
        self._mode = mode
        self._service = service
        self._ordering = ordering
        self._applier = applier
        self._majority = applier.majority
        self._lane = lane
        self._pool = pool
        self._restorer = restorer
        self.starter = Starter(mode, service, ordering, applier, lane, restorer)
        self._loop = asyncio.get_running_loop()
        self._awake_at = self._loop.time()
        """When the event loop was last seen to turn; a gap means that the process was paused or starved."""
        self._troubles: asyncio.Queue[Trouble] = asyncio.Queue(maxsize=1)
        self._outvoted_at: Index = 0
        """The command for which a `contract` copy has left service; 0 once it is ready again."""
        self._rebuilds = Rebuilds(self._majority)
        self._inquest = Inquest(applier, pool)
        self._inquest.on_step = self._reset_restore_counts  # or the snapshot is given up in mid-search, uncharged
        if restorer is not None:
            self._rebuilds.go_back = self._inquest.go_back = restorer.go_back
            self._rebuilds.go_forward = restorer.go_forward
            restorer.charges.keep_in(self._majority.directory, restorer.version)
            restorer.answers_gap_end = self._majority.agreement.gap_end
            self._rebuilds.was_restored = restorer.has_restored_own
            self._majority.rulings.on_undone_before_log = functools.partial(self._need_snapshot_after, restorer)
        self.recheck = Recheck(restorer, self._majority) if restorer is not None and mode != "contract" else None
        """A `contract` service keeps its state through restarts, so nothing tells since when it has had that."""
        self.failures = Failures(service, applier, lane, pool, self.starter, self._inquest, self._reset_penalties)
        self._majority.on_rebuild = self._on_difference
        self._majority.on_set_aside = service.reset_backoff  # or each such request in a row would stop writes longer
        self._majority.agreement.in_contract_state = mode == "contract"
        self._majority.loading.says_when_loaded |= mode == "contract"  # it has told its last index, so it has loaded

    @property
    def state(self) -> State:
        """Where this copy stands. One that was asleep lags, until it has looked around."""
        asleep = self._loop.time() - self._awake_at > limits.STALL_SECONDS_MAX
        return "lagging" if self._state == "ready" and asleep else self._state

    @property
    def ready(self) -> bool:
        """Whether this copy may serve clients."""
        return self.state == "ready"

    @property
    def serves_stale(self) -> bool:
        """Whether this copy holds all that clients were told of, and stands before a command that is in question."""
        applied, majority = self._applier.applied, self._majority
        told = applied >= majority.agreement.agreed
        resting = self._inquest.open
        return self._state == "replaying" and told and not resting and majority.suspects.is_in_question(applied + 1)

    @property
    def suspicion(self) -> str:
        """See `Restorer.suspicion`."""
        return self._restorer.suspicion if self._restorer else ""

    @property
    def lag(self) -> int:
        """Commands ordered and not applied here, and slots known to be chosen elsewhere and not known here."""
        order = self._ordering.status()
        return order.last_index - self._applier.applied + max(0, order.point_known - order.point)

    @property
    def _behind(self) -> int:
        """Commands that a majority has answered and this copy has not, and slots known to be chosen, but not which."""
        order = self._ordering.status()
        unanswered = max(0, self._majority.agreement.agreed - self._applier.applied)
        return unanswered + max(0, order.point_known - order.point)

    def needs_log(self) -> bool:
        """Say whether this copy has yet to find out if snapshots lack state. A peer's snapshot would hide that."""
        return (self.recheck is not None and self.recheck.needs_log()) or self.doubts_start()

    def doubts_start(self) -> bool:
        """Say whether wrong answers may yet be held against a snapshot."""
        return self._restorer is not None and bool(self._restorer.charges.disputed())

    async def _follow_dispute(self) -> None:
        """Let a dispute end during the replay, or a copy far behind would take no shortcut after one accident."""
        while self.doubts_start():
            await asyncio.sleep(limits.SWEEP_SECONDS)
            self._note_progress()
        await self._loop.create_future()

    def _note_progress(self) -> None:
        if self._restorer is not None:
            self._restorer.note_right(self._majority.agreement.confirmed)

    def _note_no_answer(self) -> None:
        """A service may end or hang in its replay because it misses what its snapshot has left out."""
        applier, agreement, index = self._applier, self._majority.agreement, self._applier.applied + 1
        command = applier.current_command or applier.waiting(index)
        if agreement.scanning or (self.recheck is not None and self.recheck.has_passed(index)):
            return  # its state is wrong already, or it has got further from this snapshot before
        if self._restorer and command and self._state == "replaying" and index <= agreement.agreed:
            is_first = self._majority.loading.first_sent in (0, index)
            self._restorer.note_error(Evidence(index, request_line(command.head), 0), is_first=is_first)

    def _is_void(self, index: Index) -> bool:
        """Say whether the service did not have to give the agreed answer to a command."""
        agreement = self._majority.agreement
        return bool(
            index in agreement.excuses or self._majority.rulings.of(index) or agreement.failure_if_left_out(index)
        )

    def give_up_start(self, first: Index, last: Index) -> None:
        """Start over if this copy is not ready, and began with a snapshot from `first` to `last`: it is no good."""
        if first <= self.starter.began_with <= last and self._state != "ready":
            self.starter.overtaken.set()

    def _need_snapshot_after(self, restorer: Restorer, at: Index) -> None:
        """Start over from a peer's snapshot that was taken after the note at `at`, which is just being read."""
        restorer.refuse_before(at, self._majority.ahead.point)
        self.starter.overtaken.set()

    async def run(self) -> None:
        """Recover for ever; ends by being cancelled."""
        if self._majority.agreement.forgotten_until is None:
            self._ordering.read_barrier(self._majority.bound_forgotten)
        self.failures.suspect_last_call()
        try:
            while True:
                await self._cycle()
                self._enter("down")
                if self._mode == "contract":
                    self._applier.stop()
                else:
                    self._applier.lose()
                self._service.send_kill()  # first, or it would see a call cut short: see `tripwire`
                self._lane.reset()
                self._pool.reset()
                await self._service.end()
                self.failures.forget()
        finally:
            self._applier.stop()
            await self._service.close()

    # --- one cycle ---------------------------------------------------------------------------------------------------

    async def _cycle(self) -> None:
        """From a service to be started up to its end."""
        began_at = self._loop.time()
        await self._start_service()
        if why := await self._why_not_replay():
            log.info("service is started again before its replay", why=why)
            return
        await self._replay_and_serve(began_at)

    async def _start_service(self) -> None:
        """Return once a service stands at a known index, and has had its time to load."""
        backoff = limits.BACKOFF_SECONDS_MIN
        earliest: Index | None = None
        while True:
            if self.recheck is not None:
                self.recheck.prepare_start()
            if await self.starter.start():
                break
            if earliest is None:
                earliest = self.starter.began_with
            elif self.starter.began_with < earliest:  # or each refused snapshot would cost more than the last
                earliest, backoff = self.starter.began_with, limits.BACKOFF_SECONDS_MIN
                self._service.reset_backoff()
            await asyncio.sleep(backoff)
            backoff = min(2 * backoff, limits.BACKOFF_SECONDS_MAX)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._rebuilds.pause):
                await self._service.wait_ended()

    async def _why_not_replay(self) -> str:
        """Read the log to its end, and say what speaks against the state that the service was started with."""
        while not self._majority.ahead.caught_up:
            if self.starter.overtaken.is_set() or self._ordering.base.slot > self._applier.point:
                return self._note_overtaken()
            await asyncio.sleep(limits.BACKOFF_SECONDS_MIN)
        if self._mode == "contract" and self._majority.wrong.at:
            return "it has brought a state along that differs from the majority's"
        return "the log speaks against its state" if self._majority.agreement.differs else ""

    async def _replay_and_serve(self, began_at: float) -> None:
        """Return once the service has to be rebuilt. One task watches for each reason; the first row that holds counts.

        the task      ends when                              a command at the service     a `contract` service's index
        `differing`   the copy holds what most do not        is sent again                counts up to the difference
        `overtaken`   a snapshot leads further               is sent again, if not held   counts
        `failing`     a call fails: `Failures.judge_calls`   see there                    is distrusted if it lives
        `hanging`     it gives no signs of life              is sent again                is distrusted
        `serving`     a test request, or a second try        is sent again                -
        `dying`       the process ends                       is a suspect, unless agreed  counts

        `differing` is fed by `_on_difference`: see "A copy that differs" in ARCHITECTURE.md.
        `failing` acts in its own task, so what it has done stands even if an earlier row holds too.
        `Failures._distrust_index` has the two exceptions to that distrust.
        `watching`, `refusing`, `following` and the recheck end only by raising.
        Nothing is awaited between `_why_not_replay` and here, or a trouble of the new service could be thrown away with
        those of the old one.
        """
        while not self._troubles.empty():
            self._troubles.get_nowait()  # it was about the service that is gone
        self.failures.begin(began_at)
        self._enter("replaying")
        self._inquest.begin()
        ended_before = self._service.is_dying()
        self._applier.start()
        serving = asyncio.create_task(self._serve())
        dying = asyncio.create_task(self._service.wait_ended())
        failing = asyncio.create_task(self.failures.judge_calls())
        differing = asyncio.create_task(self._troubles.get())
        overtaken = asyncio.create_task(self.starter.overtaken.wait())
        hanging = asyncio.create_task(self.failures.wait_hung())
        watching = asyncio.create_task(self._inquest.watch())
        refusing = asyncio.create_task(self._refuse_short_log())
        following = asyncio.create_task(self._follow_dispute())
        tasks = [serving, dying, failing, differing, overtaken, hanging, watching, refusing, following]
        if self.recheck is not None:
            tasks.append(asyncio.create_task(self.recheck.watch()))
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
            self._note_progress()
            if not (ended_before or differing.done() or overtaken.done() or serving.done()):
                self._note_no_answer()
            if differing.done():
                why = self._count_difference(differing.result())
            elif overtaken.done():
                why = self._note_overtaken()
            elif failing.done():
                why = failing.result()
            elif hanging.done():
                why = self.failures.hung_by_itself()
            elif serving.done():
                why = serving.result()
            else:
                why = "the service has ended"
                self.failures.service_ended(saw_calls=not ended_before)
            self.why_rebuilt = f"{why}; {SEARCHING}" if self._inquest.is_searching else why
            tell = log.info if why == FIRST_SNAPSHOT else log.warning
            tell("service is rebuilt", why=why, applied=self._applier.applied)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    def _note_overtaken(self) -> str:
        """Return why it starts anew. A new member starts from nothing, and only then hears that it needs a snapshot."""
        if self.starter.began_with:
            return OTHER_START
        self.catch_ups += 1
        return FIRST_SNAPSHOT

    def _count_difference(self, trouble: Trouble) -> str:
        """Count a difference against what is to blame for it, and return why the copy is rebuilt."""
        if excuse := self._excuse_by_start(trouble) or (self.recheck and self.recheck.take(trouble)):
            return f"{trouble.command}: {trouble.why}; {excuse}"  # nor does the pause grow
        if trouble.blame == "request":
            self._reset_penalties()
        elif trouble.status == 503 and self._rebuilds.pause < limits.LOADING_SECONDS_MAX:
            # Or a sound snapshot is given up before the service had its time to load. A 500 may come of the snapshot.
            self._reset_restore_counts()
        return self._rebuilds.judge(trouble, self._loop.time())

    def _excuse_by_start(self, trouble: Trouble) -> str:
        """Note an error among the charges. Return why this start's difference does not count; nothing if it does.

        A start that only tests a snapshot may meet an old answer that can't be repeated. That must not stop all writes.
        """
        if (restorer := self._restorer) is None or trouble.blame != "copy":
            return ""
        if not trouble.transient or (self.recheck is not None and self.recheck.has_passed(trouble.at)):
            return restorer.after_wrong_answer
        accident = restorer.note_error(Evidence.of(trouble), is_first=trouble.at == self._majority.loading.first_sent)
        return restorer.after_wrong_answer or accident

    async def _serve(self) -> str:
        """Serve once any inquest is over. Return why the service has to make room for another, if it has to.

        An inquest may send a dummy: our own request in place of a command.
        """
        while self._inquest.open:
            await self._inquest.go_on()
            self._reset_restore_counts()
            if self._inquest.has_sent_dummy:
                self._applier.stop()
                self._reset_penalties()
                return SENT_DUMMY
        self._applier.advance()
        await self._keep_up()
        self._reset_penalties()
        return SECOND_TRY

    async def _keep_up(self) -> None:
        """Become ready once this copy is level with the others, and again each time that it fell behind.

        Returns only if a snapshot gets a second try first.
        """
        while True:
            while not await self._is_level():
                pass
            if self._awaits_peers():
                await asyncio.sleep(limits.ANSWERS_BEAT_SECONDS)
                continue
            if self._plan_second_try():
                return
            self._rebuilds.reset()
            self.why_rebuilt, self._outvoted_at = "", 0
            self._majority.last_call.is_kept = False
            if self._restorer is not None:
                self._restorer.note_ready(self._is_void)
            if self.recheck is not None:
                self.recheck.close_if_agreed()  # now, so that no status says ready without the result
            self._awake_at = self._loop.time()
            self._enter("ready")
            await self._fallen_behind()
            self._enter("lagging")

    def _plan_second_try(self) -> bool:
        """A `contract` service would go on from its own files, and an open recheck has starts of its own."""
        if self._restorer is None or self.recheck is None:
            return False
        self.recheck.close_if_agreed()
        return not self.recheck.needs_log() and self._restorer.plan_second_try(self._is_void)

    def _awaits_peers(self) -> bool:
        """Or a copy that has parted would serve after each start, and a fast clock could set the agreed time."""
        majority = self._majority
        may_have_parted = majority.logs.is_in_doubt() or majority.histories.is_in_doubt()
        return may_have_parted or not majority.agreement.voters.most_were_heard

    def _reset_restore_counts(self) -> None:
        """Don't count the starts so far against the snapshot: after RESTORES_MAX of them it is doubted."""
        if self._restorer is not None:
            self._restorer.reset_counts()

    async def _is_level(self) -> bool:
        """Execute all that was answered before now; say whether this copy is level with the others then.

        A service may execute the log again hardly faster than clients write: it would be far behind by then. What waits
        at all copies does not count.
        """
        target = await self._barrier()
        while self._applier.point < target or self._behind > limits.LAG_MAX // 2 or self._is_stalled():
            await asyncio.sleep(limits.TICK_SECONDS)
        agreement, since = self._majority.agreement, self._loop.time()
        answered = agreement.agreed
        while self._applier.applied < answered or agreement.differs:  # one that differs is about to be rebuilt
            await asyncio.sleep(limits.TICK_SECONDS)
        return self._loop.time() - since < limits.BEHIND_SECONDS_MAX / 2

    async def _fallen_behind(self) -> None:
        """Return once this copy is too far behind, hangs, differs, or was asleep."""
        agreement, now = self._majority.agreement, self._loop.time()
        level, level_at = agreement.agreed, now
        while self.ready and self._behind <= limits.LAG_MAX and not (self._is_stalled() or agreement.differs):
            now = self._awake_at = self._loop.time()
            if self._applier.applied >= level:
                level, level_at = agreement.agreed, now
            elif now - level_at > limits.BEHIND_SECONDS_MAX:
                return
            await asyncio.sleep(limits.SWEEP_SECONDS)

    async def _refuse_short_log(self) -> None:
        """Raise LogsDiffer once it is certain that the log lacks a command that was answered.

        That takes a disk that was set back unnoticed. This copy would wait for the command for ever, and in silence.
        """
        while True:
            answered = self._majority.agreement.agreed
            await asyncio.sleep(limits.STALL_SECONDS_MAX)
            if self._ordering.status().last_index < answered:
                target = await self._barrier()
                order = self._ordering.status()
                if order.point >= target and order.last_index < answered:
                    raise LogsDiffer(f"the log ends at command {order.last_index}, but {answered} was answered")

    async def _barrier(self) -> Slot:
        reached: asyncio.Future[Slot] = asyncio.get_running_loop().create_future()

        def on_barrier(point: Slot) -> None:
            if not reached.done():
                reached.set_result(point)

        self._ordering.read_barrier(on_barrier)
        return await reached

    def _is_stalled(self) -> bool:
        """Say whether it is silent, can't be checked, or is long busy with a command that a peer has answered."""
        if self.failures.is_silent or self._majority.agreement.gap_end():
            return True
        index, since = self._applier.current_index, self._lane.waiting_seconds
        return since > limits.STALL_SECONDS_MAX and self._majority.agreement.is_peer_past(index)

    def _reset_penalties(self) -> None:
        """Hold this rebuild against neither snapshot nor service. A few such requests in a row would cost ever more."""
        self._reset_restore_counts()
        self._service.reset_backoff()

    def _on_difference(self, trouble: Trouble) -> None:
        if self._mode == "contract":
            self._majority.wrong.set(trouble.at)
            self._empty_if_damaged(trouble)
        if self._troubles.empty():
            self._troubles.put_nowait(trouble)

    def _empty_if_damaged(self, trouble: Trouble) -> None:
        """Have a `contract` service emptied that was outvoted while it served, and differs again after a restart.

        It has stored no index for that answer, so it kept its files, and they are the likely cause. A replay alone
        shows nothing: there all copies may differ from an old answer, and none would be left that holds the state.
        The second difference may come earlier than the first, since refusals without an index are sent again.
        """
        if trouble.blame != "copy" or not (trouble.status < 400 or is_lasting_refusal(trouble.status)):
            return
        if self._state in ("ready", "lagging"):
            self._outvoted_at = trouble.at
        elif trouble.at <= self._outvoted_at and self.starter.has_kept_state and self.starter.can_be_emptied():
            self._outvoted_at = 0
            self._majority.wrong.set(FROM_THE_START)
            self._rebuilds.reset()  # that restart was no rebuild, and a second difference would stop all writes

    def _enter(self, state: State) -> None:
        self._state = state
        log.info("state", state=state, applied=self._applier.applied, lag=self.lag)
        self.on_ready(self.ready)
