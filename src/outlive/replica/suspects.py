"""Suspects: the commands at which this copy has failed, their trials, and what it reports of them to `rulings`.

A copy reports only what it knows: after a power cut it may have answered commands and not know it. Where too few
copies know, writes wait, and an operator decides.

A command that was at the service when that ended is only a *suspect*: perhaps somebody killed the service. Suspects are
tried again alone, by the leader's copy, while the others stand before them. If nothing comes of that, another copy
joins in every few seconds. Once one has reported a suspect, the others do so untried. But if a peer has answered it,
all try it, and none waits for its turn.

What moves a command at one copy:

    it is        and                                       so it becomes    kept in
    not agreed   the service fails at it (`failed`)        a suspect        `_suspects`
    a suspect    the rebuilt copy comes to it (`let_in`)   held             `_held`
    held         the copy has rested, and it is its turn   on trial         `_trying`
    on trial     the service fails again                   reported         `_mine`
    a suspect    it needs no trial (`_needs_no_trial`)     reported         `_mine`
    answered     answers are split (`Agreement.on_split`)  reported         `_mine`
    unanswered   a peer has reported it, and this copy     reported         `_mine`
                 gives up at an earlier one (`join_reports`)
    answered     the ignored fields have changed since,    not reportable   `_cannot_report`
                 and it gets another answer now
    reported     enough reports are ordered (`rulings`)    set aside        `Rulings`
    anything     it is agreed (`_sweep`)                   done with

Where an earlier life of this copy may have answered it, it goes to `_cannot_report` in place of `_mine`. A command in
either of them, or in `_suspects`, is *in question*. If nothing moves it for long, it is `undecided`. That is how two
copies end that differ while the third is away: it may have given either answer, so their reports decide nothing.
Only `_mine` outlives the sidecar, and one suspect may (`last_call`). The note that ends a retrial is never a suspect,
but it is reported and set aside like a command (`Rulings._fail_retrial`).
"""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import msgspec
import structlog

from outlive import limits
from outlive.ordering import Ordering
from outlive.replica.agreement import Agreement
from outlive.replica.answers import UNKNOWN
from outlive.replica.notes import NEVER, Cause, Report
from outlive.replica.reports import load_reports, save_reports
from outlive.replica.rulings import Rulings
from outlive.tasks import start_watched
from outlive.types import Index, ReplicaId

log = structlog.get_logger(room="replica")

OPERATOR_HINT = "a majority may have answered it, but too few copies can confirm that; see `outlive deadletter list`"


class _Since(NamedTuple):
    """A command, and since when it is the one."""

    at: Index
    began_at: float


class Suspects:
    """The commands that are in question at replica `me`. `file` keeps its reports.

    All of it outlasts a rebuild, but for the wait for an operator (`reset`), the rest and the trial (`end_trial`).
    """

    def __init__(self, me: ReplicaId, ordering: Ordering, agreement: Agreement, rulings: Rulings, file: Path) -> None:
        self.on_news: Callable[[], None] = lambda: None
        """Told that a command which is held may be decided by now."""
        self.is_reading: Callable[[], bool] = lambda: False
        """Whether reads are at the service. A command would wait behind a slow one, and be blamed for it."""
        self.undecided: Index = 0
        """A command that only an operator can decide about; 0 if there is none."""
        self.long_open: Index = 0
        """A command that has held writes up for some seconds, in question here or not; 0 if there is none."""
        self._me = me
        self._ordering = ordering
        self._agreement = agreement
        self._rulings = rulings
        self._file = file
        self._loop = asyncio.get_running_loop()
        self._mine = {one.index: msgspec.structs.replace(one, kind=agreement.kind) for one in load_reports(file)}
        """This replica's reports about commands that are not agreed. Their `kind` is the present one. Once it differs
        from the peers', those count without fields, and the reports have to be judged in that way too."""
        self._saved = self._mine
        """Those that are in the file."""
        self._told_at = 0.0
        self._saving: asyncio.Task[None] | None = None
        self._suspects: dict[Index, Cause] = {}
        self._cannot_report: set[Index] = set()
        """Commands that failed here too, of which this replica can't say that it never answered them."""
        self._split: Index = 0
        """The last command with split answers of which this copy has lost its own. It may still be asked again."""
        self._trying: Index = 0
        """The suspect that was last let in for its trial, until `failed` or `end_trial`.

        It is not reported meanwhile, whatever peers report: a copy must not say "never" of what is at its service.
        It stays set after a trial that went well. That makes no false report, since `try_report` goes by the ledger."""
        self._held = _Since(0, 0.0)
        """The command this copy stands before."""
        self._unruled = _Since(0, 0.0)
        """The last one for whose ruling it has waited."""
        self._next = _Since(0, 0.0)
        """The first command that is not agreed, and since when nothing here could have moved it."""
        self._open = _Since(0, 0.0)
        """The same, and since when writes have waited for it."""
        rulings.on_report = self._on_report
        self._sweep()

    # --- for the applier ---------------------------------------------------------------------------------------------

    def reset(self) -> None:
        """Another service executes the log, so the wait until a command is `undecided` starts over.

        That does not put it off for ever: after a failed trial the copy is rebuilt once more, and then stands before
        the command. Only one that has answered it before keeps trying, for its answer still counts.
        """
        self._next = _Since(0, 0.0)

    def let_in(self, index: Index) -> bool:
        """Let this copy answer a command, or have it wait until `on_news`. A suspect that is let in is on trial."""
        if index <= self._agreement.agreed:
            return not self._agreement.was_not_executed(index) or self._has_waited_for_log(index)
        if not self.is_in_question(index):
            return True
        if self._held.at != index:
            self._held = _Since(index, self._loop.time())
            log.warning("standing before a command", index=index)
        if self.awaits_ruling(index):
            return False
        if self._loop.time() - self._held.began_at < limits.REST_SECONDS:
            return False  # if it ends now, this command is not to blame
        # One that is known to finish gets more time, so it need not wait for reads.
        if self._agreement.is_known_to_finish(index) or (self.is_due_for_trial(index) and not self.is_reading()):
            self._trying = index
            return True
        return False

    def _has_waited_for_log(self, index: Index) -> bool:
        """Peers have told that the command is set aside, and the log here has yet to say so. It may end the service.

        The wait has an end, since a rescued replica's log may have lost the ruling (`Majority._replace_lost_ruling`).
        """
        if self._unruled.at != index:
            self._unruled = _Since(index, self._loop.time())
        return self._loop.time() - self._unruled.began_at > limits.PEER_AWAY_SECONDS

    def is_due_for_trial(self, index: Index) -> bool:
        """Say whether it is this copy's turn to try a suspect. Its service gets no reads meanwhile."""
        if index not in self._suspects or self.awaits_ruling(index):
            return False
        return self._is_my_turn(index) or self._agreement.is_peer_past(index)

    def is_in_question(self, index: Index) -> bool:
        """Say whether a command is a suspect, or `awaits_ruling`. Then it has to go to the service alone."""
        return index in self._suspects or index in self._mine or index in self._cannot_report

    def awaits_ruling(self, index: Index) -> bool:
        """Say whether this copy has stopped trying a command. Only peers or an operator can move it now."""
        return index in self._mine or index in self._cannot_report

    @property
    def is_deciding(self) -> bool:
        """Whether a command is in question, and has not been left to an operator."""
        return bool(self._suspects or self._mine or self._cannot_report) and not self.undecided

    def _is_my_turn(self, index: Index) -> bool:
        """Suspects are tried by the leader, and if nothing comes of that, by one after the other."""
        status = self._ordering.status()
        if status.role == "leader":
            return True
        leader = status.leadership.replica if status.leadership else None
        others = [one for one in self._ordering.membership.members if one != leader]
        rank = 1 + (others.index(self._me) if self._me in others else len(others))
        return self._held.at == index and self._loop.time() - self._held.began_at > rank * limits.TRIAL_SECONDS

    # --- what happened here ------------------------------------------------------------------------------------------

    def failed(self, first: Index, cause: Cause, *, undisturbed: bool = True, tried: bool = False) -> None:
        """Learn that the service or its connection ended, or it hung, with this command as the first on its way.

        `undisturbed` says that it had nothing else to do, and `tried` that this was its trial under the last sidecar.
        """
        tried = tried or first == self._trying
        self._trying = 0
        if first > self._agreement.agreed:
            # With a pipeline, a later one may be the cause. Then this one gets through alone, and the next is first.
            self._suspects[first] = cause
        if first in self._suspects and (tried or self._needs_no_trial(first, hung=undisturbed and cause == "silent")):
            self.try_report(first, cause)

    def end_trial(self) -> None:
        """Learn that a new service is about to get its first command, so no suspect is on trial, and it rests anew.

        A trial may have ended without `failed`, before its call was sent. This can't be part of `reset`: a `contract`
        service is asked after that whether its trial has failed, and may go on without one.
        """
        self._held = _Since(0, 0.0)
        index, self._trying = self._trying, 0
        if index in self._suspects and self._needs_no_trial(index):
            self.try_report(index, self._suspects[index])

    def _needs_no_trial(self, index: Index, *, hung: bool = False) -> bool:
        """Say whether a suspect is reported untried: it `hung` an undisturbed service, or a peer has reported it.

        Never if a peer has answered it. Then it can be executed, and this copy's answer may make the majority.
        """
        return (hung or NEVER in self._rulings.reported(index).values()) and not self._agreement.is_peer_past(index)

    def try_report(self, index: Index, cause: Cause, parts: dict[str, bytes] | None = None) -> None:
        """Commit this replica about a command that is not agreed, if it knows how it answered that.

        its ledger has    and it fails at the command now             and answers are split (`cause` is "differs")
        no answer         it reports NEVER                            the same, by `join_reports` only
        an answer         no report: a suspect until it is agreed     it reports that answer
        UNKNOWN           `_cannot_report`                            `_split`

        A report says that there was no other answer. If an earlier life may have given one, it is `_cannot_report`.
        """
        if index <= self._agreement.agreed or index in self._mine:
            return
        given = self._agreement.given(index)  # empty if it has no answer, else a digest or UNKNOWN
        if given == UNKNOWN:  # it has lost its answer, but peers may have counted it, so it can't say "never"
            if cause == "differs":
                self._split = index
            else:
                self._cannot_report.add(index)
            return
        if given and cause != "differs":
            return  # it stands by its answer, and peers are told of that
        if not self._agreement.remembers(index):
            self._cannot_report.add(index)
            return
        report = Report(index, self._me, given or NEVER, cause, parts or {}, self._agreement.kind)
        self._mine = self._mine | {index: report}
        self._save()

    def stop_trying(self, index: Index) -> None:
        """Stand before a command without a report, until peers or an operator decide."""
        if index not in self._mine:
            self._cannot_report.add(index)

    def join_reports(self) -> None:
        """Report the first open command, if a peer has: this copy has given up at an earlier one, and stops there.

        Only for a copy that `differs`. No answer of its present service is told, and the next one stands before it.
        """
        index = self._agreement.agreed + 1
        if (reports := self._rulings.reports.get(index)) and self._agreement.remembers(index):
            self.try_report(index, next(iter(reports.values())).cause)

    def drop(self, index: Index) -> None:
        """Learn that a command is set aside, so it needs no trial any more."""
        self._suspects.pop(index, None)

    def _on_report(self, report: Report) -> None:
        waits = report.index in self._suspects and report.index != self._trying
        if waits and report.answer == NEVER and self._needs_no_trial(report.index):
            self.try_report(report.index, report.cause)

    def _save(self) -> None:
        if self._saving is None or self._saving.done():
            self._saving = start_watched(self._save_and_tell())

    async def _save_and_tell(self) -> None:
        """A report is proposed once it is durable: after a restart this replica must stand by it."""
        while self._saved is not self._mine:
            mine = self._mine
            try:
                await asyncio.to_thread(save_reports, self._file, mine.values())
                self._saved = mine
            except OSError as error:
                log.error("reports can't be kept", file=str(self._file), why=error.strerror)
                await asyncio.sleep(limits.REPROPOSE_SECONDS)
        self._tell_reports()

    def _tell_reports(self) -> None:
        self._told_at = self._loop.time()
        for index, report in self._saved.items():
            if self._me not in self._rulings.reports.get(index, {}):
                self._rulings.tell(report)
        self._rulings.disown_again()

    # --- as time passes ----------------------------------------------------------------------------------------------

    def close(self) -> None:
        """Stop sweeping, or a report may be saved while the event loop shuts down, which fails."""
        self._sweeping.cancel()

    def _sweep(self) -> None:
        """Let go of what is agreed by now, tell again what did not get into the log, and have the applier ask again."""
        self._sweeping = self._loop.call_later(limits.SWEEP_SECONDS, self._sweep)
        agreed, now = self._agreement.agreed, self._loop.time()
        in_question = self._suspects or self._cannot_report or self._mine
        self._suspects = {index: cause for index, cause in self._suspects.items() if index > agreed}
        self._cannot_report = {index for index in self._cannot_report if index > agreed}
        # The ledger has to stand in for a report before that goes: after a power cut the log may lack the ruling.
        if any(index <= agreed for index in self._mine) and self._agreement.write_and_sync():
            self._mine = {index: report for index, report in self._mine.items() if index > agreed}
            self._save()
        elif self._saved is self._mine and now - self._told_at > limits.REPROPOSE_SECONDS:
            self._tell_reports()
        self._look_for_long_open(agreed + 1, now)
        self._look_for_undecided(agreed + 1, now)
        self._rulings.log_halt()
        if in_question or self._unruled.at > self._agreement.executed:
            self.on_news()

    def _look_for_long_open(self, index: Index, now: float) -> None:
        """Tell of the first command that is not agreed, if it is ordered and its answer can't leave."""
        holds_up = self._agreement.may_leave < index <= self._ordering.last_index
        if self._open.at != index or not holds_up:
            self._open = _Since(index if holds_up else 0, now)
        self.long_open = index if now - self._open.began_at > limits.TRIAL_SECONDS else 0

    def _look_for_undecided(self, index: Index, now: float) -> None:
        """Tell of the first command that is not agreed, if it is in question and nothing comes of that for long."""
        executed = self._agreement.executed
        replays = executed < index - 1
        is_on_trial = executed < index == self._trying and index not in self._mine  # it may take minutes
        awaits_trial = replays or is_on_trial
        is_open = self._rulings.of(index) is None and (self.is_in_question(index) or index == self._split)
        if self._next.at != index or awaits_trial or not is_open:
            self._next, self.undecided = _Since(index, now), 0
        elif not self.undecided and now - self._next.began_at > limits.UNDECIDED_SECONDS:
            self.undecided = index
            log.error("only an operator can decide about a command", index=index, hint=OPERATOR_HINT)
