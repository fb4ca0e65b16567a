"""What follows when the service ends, hangs, or gives a call no proper answer.

A copy seldom decides that alone. It takes a failed call for an answer (`_outcome_of`) only if the service lives and
had just that call. In all other cases `recovery` rebuilds the copy, and here is chosen who looks into the cause:

    the command at the service   who looks into it
    is not agreed yet            `suspects`: it gets a trial
    is agreed                    `inquest` if the service has ended; `omissions` if the command had got 503, or
                                 another 5xx and hangs or is cut off now
    there is none                `inquest` if the service has ended or takes no connection; nobody if it only hangs

A `contract` service may have stored the command before it failed. So `starter` first asks the next one for its index.
"""

import asyncio
from collections.abc import Callable

import structlog

from outlive import limits
from outlive.replica.apply import Applier
from outlive.replica.broken_off import BAD_UPSTREAM, broken_off
from outlive.replica.calls import CallFailed, Fate
from outlive.replica.heartbeat import Heartbeat
from outlive.replica.inquest import Inquest
from outlive.replica.letters import request_line
from outlive.replica.notes import Cause
from outlive.replica.service import Service
from outlive.replica.starter import Interrupted, Starter
from outlive.replica.upstream import Upstream
from outlive.types import Index, Outcome

log = structlog.get_logger(room="replica")

HANG_HINT = "if that lasts, mend what the service waits for, or give it a timeout and run it with --keep-log"
HINT_AFTER_5XX = "; it had got %d, so it is left out once it has hung twice with nothing else at the service"
HINT_IN_A_SCAN = "command %d had failed then, and went otherwise in this replay; nothing is to be done"
READS_HINT = 'a read may have held the service up: look for "a read got no answer" in the log'


class Failures:
    """Judges the failures of one copy's service. `reset_penalties` is called where the copy is not to blame."""

    def __init__(
        self,
        service: Service,
        applier: Applier,
        lane: Upstream,
        pool: Upstream,
        starter: Starter,
        inquest: Inquest,
        reset_penalties: Callable[[], None],
    ) -> None:
        self.heartbeat: Heartbeat | None = None
        """Tells whether the service is silent while it has no command."""
        self.on_single_use: Callable[[], None] = lambda: None
        """Told that a living service has lost a call with its connection, so that each call needs its own."""
        self.on_service_failed: Callable[[], None] = lambda: None
        """Told that the service hangs, or has ended while it had no new command: something else may be the cause."""
        self.had_other_work_since: Callable[[float], bool] = lambda time: False
        """Whether passed calls, streams or an export may have kept the service busy since then."""
        self._service = service
        self._applier = applier
        self._majority = applier.majority
        self._lane = lane
        self._pool = pool
        self._starter = starter
        self._inquest = inquest
        self._reset_penalties = reset_penalties
        self._loop = asyncio.get_running_loop()
        self._began_at = 0.0
        """When the present service was started. Work before that kept another process busy."""
        self._cut_off_before: set[tuple[Index, Index]] = set()
        """Commands that are given up and have had their second try, each with `Excuses.last`: every drop moves that."""
        self._failed: asyncio.Queue[CallFailed] = asyncio.Queue(maxsize=1)
        applier.on_call_failed = self._failed.put_nowait

    def suspect_last_call(self) -> None:
        """Suspect the command that was at the service when the last sidecar died, if that is known."""
        if (call := self._majority.last_call.call).index:
            self._look_into(Interrupted(call.index, call.index, "ended", undisturbed=True, tried=call.on_trial))

    def begin(self, began_at: float) -> None:
        """A new service, started at that time, is about to get its first command."""
        self._began_at = began_at
        self._majority.suspects.end_trial()
        if self.heartbeat is not None:
            self.heartbeat.reset()

    def forget(self) -> None:
        """Drop a failed call of the service that is gone."""
        while not self._failed.empty():
            self._failed.get_nowait()

    @property
    def is_silent(self) -> bool:
        """Whether the service has missed its signs of life."""
        return self.heartbeat is not None and self.heartbeat.silent

    async def wait_hung(self) -> None:
        """Return once the service has to be started anew. Not while it has a read, which may just take long.

        After that read it gets the time for one more sign, for the read may have ended without an answer.
        """
        while self.heartbeat is None or not self.heartbeat.hung or self._has_just_read():
            await asyncio.sleep(limits.SWEEP_SECONDS)

    def _has_just_read(self) -> bool:
        return self._pool.was_busy_since(self._loop.time() - 2 * limits.SERVICE_BEAT_SECONDS)

    async def judge_calls(self) -> str:
        """Judge failed calls; return why the service must be rebuilt, once one can't be settled otherwise.

        the call                          its command is not agreed    it is agreed: a replay, or peers were faster
        NOT_SENT                          inquest into earlier ones    the same
        SILENT, or dropped before a hang  suspect                      named, and tried again after each rebuild
        any other, and the service ended  suspect                      inquest
        LOST, or one of several           suspect                      tried again on a connection of its own
        CUT_OFF                           suspect                      left out the second time if a 5xx is agreed;
                                                                       tried once more if it is given up; else 502
        UNANSWERED, BROKEN or MALFORMED   answered, see `_outcome_of`  the same, and compared with the agreed one

        No command gets ENDLESS: a stream of events in answer to one is SILENT.
        A SILENT call makes no suspect if the service had missed its signs of life before.
        The call may also be a read that a `contract` service leaves unanswered. Then no command is at the service.
        An agreed 5xx that gets no answer twice in a row may be left out: see `_failure_to_stand_by`.
        """
        while True:
            failed = await self._failed.get()
            if failed.fate is Fate.NOT_SENT:  # a service that shuts down stops listening first
                self.service_ended(saw_calls=False)
                return failed.why
            if failed.fate is Fate.SILENT:
                if self.is_silent:  # it was before it got this command
                    return self.hung_by_itself()
                return self._hung_at_command(failed.why)
            # A service that shuts down closes its connections before it exits, so `has_ended` waits for that.
            # A malformed answer is no sign of a shutdown, and the lane has let the service finish that call already.
            malformed = failed.fate is Fate.MALFORMED
            ended = self._service.is_dying() if malformed else await self._service.has_ended()
            if not (ended or malformed) and self.heartbeat is not None and await self.heartbeat.is_silent_now():
                return self._hung_at_command("it dropped the connection, and gave no sign of life in answer")
            if ended or self._service.is_dying():  # it may have ended while it was asked
                self.service_ended(saw_calls=True)
                return f"the service has ended during a call: {failed.why}"
            if not self._applier.in_flight:
                self._pool.single_use |= failed.fate is Fate.LOST  # a server that closes kept ones would do so again
                return f"a read was cut off, and may yet store its index: {failed.why}"
            if self._applier.in_flight > 1 or failed.fate is Fate.LOST:
                self._suspect_lost(failed)
                return failed.why
            if failed.fate is Fate.CUT_OFF and self._needs_second_try():
                self._suspect_cut_off()
                return failed.why
            # The service got just this call, and lives. So that is its answer.
            outcome = _outcome_of(failed)
            log.warning(f"bad answer recorded as {outcome.status}", index=self._applier.current_index, why=failed.why)
            self._applier.settle(outcome)

    def service_ended(self, *, saw_calls: bool) -> None:
        """Have an end looked into. Without `saw_calls`, it never got the open calls, so those are not to blame.

        The inquest hears of an end between calls, or at an agreed command, and opens at the second such end. A command
        that is not agreed yet becomes a suspect instead, by `_interrupt`. An end during a scan tells nothing: the
        service was in a state that no living copy had.
        """
        if not saw_calls:
            self._applier.stop()  # so no call is in flight below, and the inquest hears of this end
        agreement = self._majority.agreement
        if agreement.scanning:
            self._reset_penalties()
        elif not self._applier.in_flight or self._applier.current_index <= agreement.agreed:
            self._inquest.service_ended()
            self.on_service_failed()
        if saw_calls:
            self._interrupt("ended")

    def _suspect_lost(self, failed: CallFailed) -> None:
        """The calls of a living service may have been executed or not. Alone on a rebuilt one it will show."""
        self._distrust_index(was_cut_off=failed.may_still_run)
        self._interrupt("ended")  # a lost connection counts as that, too
        if not (self._lane.single_use or self._lane.has_just_woken):
            log.warning("each call gets a connection of its own from now on", why=failed.why)
            self._lane.single_use = True  # so that the failure of a connection is that of its call
            self.on_single_use()

    def _needs_second_try(self) -> bool:
        """Say whether a call that was cut off has to be tried again, since a 502 for it might be agreed.

        If no 5xx can be agreed any more, the 502 is recorded. It differs, so the copy is rebuilt anyway.
        In a retrial a former success may become a 5xx. It gets one more try, or no retrial might ever end.
        """
        agreement, index = self._majority.agreement, self._applier.current_index
        if agreement.is_given_up(index):
            return (index, agreement.excuses.last) not in self._cut_off_before
        return index > agreement.agreed or agreement.has_server_error(index)

    def _suspect_cut_off(self) -> None:
        """The handler may have succeeded. As a failure it would keep its effect here, and lose it in a replay."""
        agreement, index = self._majority.agreement, self._applier.current_index
        if agreement.is_given_up(index):
            self._cut_off_before.add((index, agreement.excuses.last))
        if status := agreement.server_errors(index, index).get(index):
            agreement.omissions.note_no_answer(index, status)
            self._reset_penalties()
        self._distrust_index(was_cut_off=True)
        self._interrupt("ended")  # its connection, if not the service

    def hung_by_itself(self) -> str:
        """Suspect no command: the heartbeat has missed its signs before the service got one."""
        self._distrust_index()
        self.on_service_failed()
        return "it gives no sign of life"

    def _hung_at_command(self, why: str) -> str:
        """Suspect the command, and say whether other work may have held it up.

        A stream, or a call that was given up, may still hold a lock that only some commands take. So all since the
        service's start counts. In a replay that holds only for reads, or clients that reconnect their streams could
        keep a 5xx from ever being left out.
        """
        since = max(self._lane.heard_at, self._began_at)
        in_replay = self._applier.current_index <= self._majority.agreement.agreed
        reading = self._pool.was_busy_since(since) or self._pool.gave_up_at > self._began_at
        had_other_work = self.had_other_work_since(since if in_replay else self._began_at)
        others = reading or had_other_work or self._applier.in_flight > 1
        why = self._name_if_agreed(why, READS_HINT if reading else HANG_HINT)
        self._distrust_index()
        self._interrupt("silent", undisturbed=not others)
        if not self._majority.agreement.scanning:  # see `service_ended`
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
        elif status := self._failure_to_stand_by(index, "silent"):
            hint += HINT_AFTER_5XX % status
        return f"{why} to {request_line(command.head)}, command {index}, which was answered before: {hint}"

    def _distrust_index(self, *, was_cut_off: bool = False) -> None:
        """Decide whether a `contract` service that lives, and gave no answer, may have stored just the index.

        the first row that holds     its index is   because
        it can't be emptied          believed       a stall of its disk would keep it out until an operator comes
        the call `was_cut_off`       distrusted     its handler may have refused for that; peers may yet answer
        a copy has answered          distrusted     the fault is this copy's
        none has                     believed       the command is to blame
        """
        agreement, index = self._majority.agreement, self._applier.current_index
        may_differ = index and (was_cut_off or agreement.has_answer(index) or agreement.peers_answers(index))
        if agreement.in_contract_state and may_differ and self._starter.can_be_emptied():
            self._majority.wrong.set(index)

    def _interrupt(self, cause: Cause, *, undisturbed: bool = True) -> None:
        """Stop the applier, and have what was at the service looked into. An answer on its way comes too late.

        If reads, passed calls or later commands were there too, a service may have been busy with those: then its
        silence says nothing of the command. Only one that is not agreed becomes a suspect: see `Suspects.failed`.
        The `cause` "ended" stands for the service or for its connection.
        Read what is in flight before you call it: the applier forgets that here.
        """
        if not self._applier.in_flight:
            return
        first, last = self._applier.current_index, self._applier.last_sent
        self._applier.stop()
        status = self._failure_to_stand_by(first, cause)
        if first < last or status:
            # Any of them may be to blame. Sent together again, each innocent one could cost another rebuild.
            self._applier.alone_until = max(self._applier.alone_until, last)
        if first <= self._majority.agreement.agreed:
            self._agreed_got_no_answer(first, status, was_alone=first == last and undisturbed)
        elif self._majority.loading.has_served:  # else its snapshot or its start may make it end at any request
            self._reset_penalties()
        self._look_into(Interrupted(first, last, cause, undisturbed))

    def _look_into(self, calls: Interrupted) -> None:
        if self._majority.agreement.in_contract_state:
            self._starter.interrupted = calls  # it may have stored them, and will say so
        else:
            self._majority.suspects.failed(calls.first, calls.cause, undisturbed=calls.undisturbed, tried=calls.tried)

    def _failure_to_stand_by(self, index: Index, cause: Cause) -> int:
        """Return the status on record if the command is to be left out for getting no answer, or else 0.

        After a 503 it is for any cause. After another 5xx only for a hang: if it ends the service, the inquest gives
        the operator a letter to drop, but a hang would stop every replay for good.
        """
        agreement = self._majority.agreement
        if agreement.said_503(index):
            return 503
        return agreement.server_errors(index, index).get(index, 0) if cause == "silent" else 0

    def _agreed_got_no_answer(self, index: Index, failure: int, *, was_alone: bool) -> None:
        """No ruling sets aside what is agreed. But a `failure` is left out, once the command is seen to be the cause.

        For that it has to be alone at the service, which the next replay sees to.
        """
        agreement = self._majority.agreement
        if agreement.scanning:
            self._reset_penalties()
        elif failure and was_alone:
            agreement.omissions.note_no_answer(index, failure)
            self._reset_penalties()


def _outcome_of(failed: CallFailed) -> Outcome:
    """Return what counts as the answer of a living service that gave no whole one.

    A refusal that was cut keeps its status, which is all that counts of it. As a 502, a replay would leave it out, and
    lose what it had done before it refused: a 409 may use up an id.
    """
    if failed.fate is Fate.BROKEN and failed.status >= 400:
        return Outcome(failed.status, b"", b"")
    return broken_off(failed.status) if 200 <= failed.status < 400 else BAD_UPSTREAM
