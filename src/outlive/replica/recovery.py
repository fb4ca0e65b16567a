"""Recovery: brings the service up and replays the log to it, by the same code that applies new requests.

One cycle: get a service whose position is known (fresh, restored from a snapshot, or telling its own last index),
replay the log to it from there, and be ready once it has applied a read barrier that was asked for meanwhile: what the
cluster answered before is then in it (`_keep_up` has all conditions). When the service dies, hangs, or a call's fate
can't be told, or a peer's snapshot leads further than the log, the cycle begins again; there is no re-delivery into a
service of which it is not known how far it got.

Six parts keep count of cycles that come to nothing:

    `Recheck`       the starts after a difference; it may keep the next difference from `Rebuilds`
    `Rebuilds`      differences in a row, and the time that a service gets to load
    `Inquest`       ends soon after the same commands
    `Restorer`      starts from one snapshot; it begins anew wherever `_reset_restore_counts` is called
    `_outvoted_at`  the one restart that a `contract` copy gets on its own files, before they are emptied
    the service     the pause before its next start; it does not grow after `_reset_penalties`

Readiness also ends while the copy lags too far behind, so that clients are not made to wait for it; the cluster does
not wait. A copy that differs is `lagging`, too, during the scan before its rebuild (see `agreement`).
"""

from __future__ import annotations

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
from outlive.replica.broken_off import BAD_UPSTREAM, broken_off
from outlive.replica.calls import CallFailed, Fate
from outlive.replica.heartbeat import Heartbeat
from outlive.replica.inquest import SEARCHING, Inquest
from outlive.replica.letters import request_line
from outlive.replica.majority import Trouble
from outlive.replica.notes import Cause
from outlive.replica.rebuilds import Rebuilds
from outlive.replica.recheck import NEWEST_IS_NEXT, Recheck
from outlive.replica.restore import Restorer
from outlive.replica.service import Service
from outlive.replica.starter import Interrupted, Starter, StateMode
from outlive.replica.upstream import Upstream
from outlive.replica.wrong_mark import FROM_THE_START
from outlive.types import Index, Slot

log = structlog.get_logger(room="replica")

State = Literal["starting", "replaying", "ready", "lagging", "down"]
OTHER_START = "a snapshot leads further, or the one that it started from was put aside"
HANG_HINT = "if that lasts, mend what the service waits for, or give it a timeout and run it with --keep-log"
HINT_AFTER_503 = "that was with 503, so it is left out if this goes on"
HINT_IN_A_SCAN = "command %d had failed then, and went otherwise in this replay; nothing is to be done"
READS_HINT = 'a read may have held the service up: look for "a read got no answer" in the log'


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
        self.heartbeat: Heartbeat | None = None
        """Tells whether the service is silent while it has no command."""
        self.on_ready: Callable[[bool], None] = lambda ready: None
        self.on_single_use: Callable[[], None] = lambda: None
        """Told that a living service has lost a call with its connection, so that each call needs its own."""
        self.on_service_failed: Callable[[], None] = lambda: None
        """Told that the service hangs, or has ended while it had no new command: something else may be the cause."""
        self.had_other_work_since: Callable[[float], bool] = lambda time: False
        """Whether passed calls, streams or an export may have kept the service busy since then."""
        self.why_rebuilt = ""
        """Why the service was last rebuilt; empty once it is ready again."""
        self._mode = mode
        self._service = service
        self._ordering = ordering
        self._applier = applier
        self._majority = applier.majority
        self._lane = lane
        self._pool = pool
        self._restorer = restorer
        self.starter = Starter(mode, service, ordering, applier, lane, restorer)
        self._failed: asyncio.Queue[CallFailed] = asyncio.Queue(maxsize=1)
        self._loop = asyncio.get_running_loop()
        self._awake_at = self._loop.time()
        """When the event loop was last seen to turn; a gap means that the process was paused or starved."""
        self._troubles: asyncio.Queue[Trouble] = asyncio.Queue(maxsize=1)
        self._outvoted_at: Index = 0
        """The command for which a `contract` copy has left service; 0 once it is ready again."""
        self._rebuilds = Rebuilds(self._majority)
        self._inquest = Inquest(applier, pool)
        if restorer is not None:
            self._inquest.doubt_snapshot = restorer.doubt_if_unproven
            self._rebuilds.go_back = restorer.go_back
            self._rebuilds.was_restored = restorer.has_restored_own
            self._majority.rulings.on_undone_before_log = functools.partial(self._need_snapshot_after, restorer)
        self.recheck = Recheck(restorer, self._majority) if restorer is not None and mode != "contract" else None
        """A `contract` service keeps its state through restarts, so nothing tells since when it has had that."""
        applier.on_call_failed = self._failed.put_nowait
        self._majority.on_rebuild = self._on_difference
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
        return self._state == "replaying" and told and not resting and majority.rulings.is_in_question(applied + 1)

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

    def give_up_start(self, first: Index, last: Index) -> None:
        """Start over if this copy is only coming back, with a snapshot from `first` to `last`: it is no good."""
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
        if (call := self._majority.last_call.call).index:
            self._look_into(Interrupted(call.index, call.index, "ended", alone=True, tried=call.on_trial))
        try:
            while True:
                await self._cycle()
                self._enter("down")
                if self._mode == "contract":
                    self._applier.stop()
                else:
                    self._applier.lose()
                self._lane.reset()
                self._pool.reset()
                await self._service.end()
                while not self._failed.empty():
                    self._failed.get_nowait()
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
        pause = limits.BACKOFF_SECONDS_MIN
        while True:
            if self.recheck is not None:
                self.recheck.prepare_start()
            if await self.starter.start():
                break
            await asyncio.sleep(pause)
            pause = min(2 * pause, limits.BACKOFF_SECONDS_MAX)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._rebuilds.pause):
                await self._service.wait_ended()

    async def _why_not_replay(self) -> str:
        """Read the log to its end, and say what speaks against the state that the service was started with."""
        while not self._majority.ahead.caught_up:
            if self.starter.overtaken.is_set() or self._ordering.base.slot > self._applier.point:
                return OTHER_START
            await asyncio.sleep(limits.BACKOFF_SECONDS_MIN)
        if self._mode == "contract" and self._majority.wrong.at:
            return "it has brought a state along that differs from the majority's"
        return "the log speaks against its state" if self._majority.agreement.differs else ""

    async def _replay_and_serve(self, began_at: float) -> None:
        """Return once the service has to be rebuilt. One task watches for each reason; the first row that holds counts.

        it is over when   a command at the service      an inquest   a `contract` service's index
        `differing`       is sent again                 no           counts only before the difference
        `overtaken`       is sent again, if not held    no           counts
        `failing`         see `_unbearable_failure`     see there    is distrusted if it lives, and got the call
        `hanging`         is sent again                 no           is distrusted
        `serving`         there is none                 goes on      such a service gets no dummy
        `dying`           is a suspect, unless agreed   may begin    counts

        `failing` acts in its own task, so what it has done stands even if an earlier row holds too. `_distrust_index`
        has the two exceptions to that distrust. Nothing is awaited between `_why_not_replay` and here, or a trouble
        of the new service could be thrown away with those of the old one. The other tasks end only by raising.
        """
        while not self._troubles.empty():
            self._troubles.get_nowait()  # it was about the service that is gone
        if self.heartbeat is not None:
            self.heartbeat.reset()
        self._enter("replaying")
        self._inquest.begin()
        ended_before = self._service.is_dying()
        self._applier.start()
        serving = asyncio.create_task(self._serve_unless_dummy())
        dying = asyncio.create_task(self._service.wait_ended())
        failing = asyncio.create_task(self._unbearable_failure(began_at))
        differing = asyncio.create_task(self._troubles.get())
        overtaken = asyncio.create_task(self.starter.overtaken.wait())
        hanging = asyncio.create_task(self._wait_hung())
        watching = asyncio.create_task(self._inquest.watch())
        refusing = asyncio.create_task(self._refuse_short_log())
        tasks = [serving, dying, failing, differing, overtaken, hanging, watching, refusing]
        if self.recheck is not None:
            tasks.append(asyncio.create_task(self.recheck.watch()))
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
            if differing.done():
                why = self._count_difference(differing.result())
            elif overtaken.done():
                why = OTHER_START
            elif failing.done():
                why = failing.result()
            elif hanging.done():
                why = self._hung_by_itself()
            elif serving.done():
                why = "Outlive has sent it a test request, to learn what ends it"
            else:
                why = "the service has ended"
                if ended_before:
                    self._applier.stop()  # it never saw the first command, so that is no suspect
                self._note_end()
                self._suspect("ended")  # the end was seen before the call failed; `_unbearable_failure` does the same
            self.why_rebuilt = f"{why}; {SEARCHING}" if self._inquest.is_searching else why
            log.warning("service is rebuilt", why=why, applied=self._applier.applied)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    def _count_difference(self, trouble: Trouble) -> str:
        """Count a difference against what is to blame for it, and return why the copy is rebuilt."""
        if self.recheck is not None and self.recheck.take(trouble):
            return f"{trouble.command}: {trouble.why}; {NEWEST_IS_NEXT}"
        if trouble.blame == "request":
            self._reset_penalties()
        elif trouble.status == 503 and self._rebuilds.pause < limits.LOADING_SECONDS_MAX:
            # Or a sound snapshot is given up before the service had its time to load. A 500 may come of the snapshot.
            self._reset_restore_counts()
        return self._rebuilds.judge(trouble, self._loop.time())

    async def _serve_unless_dummy(self) -> None:
        """Serve once any inquest is over. Returns only if that sends a dummy: our own request in place of a command."""
        while self._inquest.open:
            await self._inquest.go_on()
            self._reset_restore_counts()
            if self._inquest.has_sent_dummy:
                self._applier.stop()
                self._reset_penalties()
                return
        self._applier.advance()
        await self._keep_up()

    async def _keep_up(self) -> None:
        """Become ready once this copy is level with the others, and again each time that it fell behind."""
        while True:
            while not await self._is_level():
                pass
            if self._majority.histories.is_in_doubt():  # or a copy that has parted would serve after each start
                await asyncio.sleep(limits.ANSWERS_BEAT_SECONDS)
                continue
            self._rebuilds.reset()
            self.why_rebuilt, self._outvoted_at = "", 0
            self._majority.last_call.is_kept = False
            if self._restorer is not None:
                self._restorer.note_ready(self._majority.agreement.excuses)
            if self.recheck is not None:
                self.recheck.close_if_agreed()  # now, so that no status says ready without the result
            self._awake_at = self._loop.time()
            self._enter("ready")
            await self._fallen_behind()
            self._enter("lagging")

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

    async def _wait_hung(self) -> None:
        """Return once the service has to be started anew. Not while it has a read, which may just take long.

        After that read it gets the time for one more sign, for the read may have ended without an answer.
        """
        while self.heartbeat is None or not self.heartbeat.hung or self._has_just_read():
            await asyncio.sleep(limits.SWEEP_SECONDS)

    def _has_just_read(self) -> bool:
        return self._pool.was_busy_since(self._loop.time() - 2 * limits.SERVICE_BEAT_SECONDS)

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
        """Say whether it is silent, or busy with a command for longer than is usual, while a peer has answered that."""
        if self.heartbeat is not None and self.heartbeat.silent:
            return True
        index, since = self._applier.current_index, self._lane.waiting_seconds
        return since > limits.STALL_SECONDS_MAX and self._majority.agreement.is_peer_past(index)

    async def _unbearable_failure(self, began_at: float) -> str:
        """Judge failed calls; return why the service must be rebuilt, once one can't be settled otherwise.

        the call                          its command is not agreed    it is agreed: a replay, or peers were faster
        NOT_SENT                          inquest into earlier ones    the same
        SILENT, or dropped before a hang  suspect                      named, and tried again after each rebuild
        any other, and the service ended  suspect                      inquest
        LOST, or one of several           suspect                      tried again on a connection of its own
        CUT_OFF                           suspect                      as a 5xx: left out the second time; else 502
        UNANSWERED, BROKEN or MALFORMED   502, see `broken_off`        the same, and compared with the agreed one

        No command is suspected for a service that had missed its signs of life before.
        An agreed 503 that gets no answer twice in a row is left out: see `_agreed_got_no_answer`.
        What kept a service busy before `began_at` does not count, for that was another process.
        """
        while True:
            failed = await self._failed.get()
            if failed.fate is Fate.NOT_SENT:  # a service that shuts down stops listening first
                self._applier.stop()  # it never saw this command, so only earlier ones may be to blame
                self._note_end()
                return failed.why
            if failed.fate is Fate.SILENT:
                if self.heartbeat is not None and self.heartbeat.silent:  # it was before it got this command
                    return self._hung_by_itself()
                return self._hung_at_command(failed.why, began_at)
            # A service that shuts down closes its connections before it exits, so `has_ended` waits for that.
            # A malformed answer is no sign of a shutdown, and the lane has let the service finish that call already.
            malformed = failed.fate is Fate.MALFORMED
            ended = self._service.is_dying() if malformed else await self._service.has_ended()
            if not (ended or malformed) and self.heartbeat is not None and await self.heartbeat.is_silent_now():
                return self._hung_at_command("it dropped the connection, and gave no sign of life in answer", began_at)
            ended = ended or self._service.is_dying()  # it may have ended while it was asked
            if ended or self._applier.in_flight > 1 or failed.fate is Fate.LOST:
                # It, or those after it, may have been executed or not. Alone on a rebuilt service it will show.
                if ended:
                    self._note_end()
                else:
                    self._distrust_index()
                self._suspect("ended")  # a lost connection counts as that, too
                if not (ended or self._lane.single_use or self._lane.has_just_woken):
                    log.warning("each call gets a connection of its own from now on", why=failed.why)
                    self._lane.single_use = True  # so that the failure of a connection is that of its call
                    self.on_single_use()
                return failed.why
            if failed.fate is Fate.CUT_OFF and self._could_pass_as_failure():
                self._suspect_cut_off()
                return failed.why
            # The service got just this call, and lives. So that is its answer.
            log.warning("bad answer recorded as 502", index=self._applier.current_index, why=failed.why)
            self._applier.settle(broken_off(failed.status) if 200 <= failed.status < 400 else BAD_UPSTREAM)

    def _could_pass_as_failure(self) -> bool:
        """Say whether a 502 for the present command could be agreed, or match what is."""
        agreement, index = self._majority.agreement, self._applier.current_index
        return index > agreement.agreed or agreement.has_server_error(index)

    def _suspect_cut_off(self) -> None:
        """The handler may have succeeded. As a failure it would keep its effect here, and lose it in a replay."""
        agreement, index = self._majority.agreement, self._applier.current_index
        if status := agreement.server_errors(index, index).get(index):
            agreement.omissions.note_no_answer(index, status)
            self._reset_penalties()
        self._distrust_index()
        self._suspect("ended")

    def _hung_by_itself(self) -> str:
        """Suspect no command: the heartbeat has missed its signs before the service got one."""
        self._distrust_index()
        self.on_service_failed()
        return "it gives no sign of life"

    def _hung_at_command(self, why: str, began_at: float) -> str:
        """Suspect the command, and say whether other work may have held it up.

        A stream, or a call that was given up, may still hold a lock that only some commands take. So all since the
        service's start counts. In a replay that holds only for reads, or clients that reconnect their streams could
        keep a 503 from ever being left out.
        """
        since = max(self._lane.heard_at, began_at)
        in_replay = self._applier.current_index <= self._majority.agreement.agreed
        reading = self._pool.was_busy_since(since) or self._pool.gave_up_at > began_at
        others = reading or self.had_other_work_since(since if in_replay else began_at) or self._applier.in_flight > 1
        why = self._name_if_agreed(why, READS_HINT if reading else HANG_HINT)
        self._distrust_index()
        self._suspect("silent", alone=not others)
        self.on_service_failed()
        return why

    def _name_if_agreed(self, why: str, hint: str) -> str:
        """Add the request if it is agreed and hangs here: no dead letter will name it.

        To drop it would undo an acknowledged write, and an earlier command, or another machine, may be to blame.
        """
        index, command = self._applier.current_index, self._applier.current_command
        agreement = self._majority.agreement
        if command is None or index > agreement.agreed or self._applier.in_flight > 1:
            return why
        if agreement.scanning:
            hint = HINT_IN_A_SCAN % agreement.scanning[0].at
        elif agreement.said_503(index):
            hint = HINT_AFTER_503
        return f"{why} to {request_line(command.head)}, command {index}, which was answered before: {hint}"

    def _distrust_index(self) -> None:
        """A `contract` service lives, and does not answer what another copy does: it may have stored just the index.

        If no copy answers, the command is to blame. Then all are taken at their word, or none could go on. So is one
        that can't be emptied: a stall of its disk would keep it out until an operator comes.
        """
        agreement, index = self._majority.agreement, self._applier.current_index
        answered = index and (agreement.has_answer(index) or agreement.peers_answers(index))
        if self._mode == "contract" and answered and self.starter.can_be_emptied():
            self._majority.wrong.set(index)

    def _suspect(self, cause: Cause, *, alone: bool = True) -> None:
        """Have what was at the service looked into. An answer that is still on its way comes too late.

        If reads, passed calls or later commands were there too, a service may have been busy with those: then its
        silence says nothing of the command. Call it last: the applier forgets here what was at the service.
        """
        if not self._applier.in_flight:
            return
        first, last = self._applier.current_index, self._applier.last_sent
        self._applier.stop()
        if first < last or self._majority.agreement.said_503(first):
            # Any of them may be to blame. Sent together again, each innocent one could cost another rebuild.
            self._applier.alone_until = max(self._applier.alone_until, last)
        if first <= self._majority.agreement.agreed:
            self._agreed_got_no_answer(first, last, alone=alone)
        elif self._majority.loading.has_served:  # else its snapshot or its start may make it end at any request
            self._reset_penalties()
        self._look_into(Interrupted(first, last, cause, alone))

    def _look_into(self, calls: Interrupted) -> None:
        if self._mode == "contract":
            self.starter.interrupted = calls  # it may have stored them, and will say so
        else:
            self._majority.rulings.failed(calls.first, calls.cause, alone=calls.alone, tried=calls.tried)

    def _agreed_got_no_answer(self, first: Index, last: Index, *, alone: bool) -> None:
        """No ruling sets aside what is agreed. But one that got 503 is left out, once it is seen to be the cause.

        For that it has to be alone at the service, which the next replay sees to.
        """
        agreement = self._majority.agreement
        if agreement.scanning:
            self._reset_penalties()
        elif first == last and agreement.said_503(first) and alone:
            agreement.omissions.note_no_answer(first, 503)
            self._reset_penalties()

    def _reset_penalties(self) -> None:
        """Hold this rebuild against neither snapshot nor service. A few such requests in a row would cost ever more."""
        self._reset_restore_counts()
        self._service.reset_backoff()

    def _note_end(self) -> None:
        """Tell the inquest if the service ended with no call under way (the index is 0 then), or at an agreed command.

        It opens only at the second such end. A command that is not agreed yet becomes a suspect instead.
        An end during a scan tells nothing: the service was in a state that no living copy had.
        """
        if self._majority.agreement.scanning:
            self._reset_penalties()
        elif self._applier.current_index <= self._majority.agreement.agreed:
            self._inquest.service_ended()
            self.on_service_failed()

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
