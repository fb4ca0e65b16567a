"""What the majority says: which answers are agreed, and which commands are set aside.

Nothing is counted here. `notes` reads the log ahead, `agreement` compares and counts answers, `suspects` reports what
fails here, and `rulings` set aside what can't be executed. Here they are connected: for the applier, which executes,
for whoever waits until something may leave, and for the recovery, which rebuilds a copy that differs.

It also sees to what a copy must know after a crash: its `last_call`, and for a `contract` service `recalled` and the
`wrong_mark`. It writes them around each command; `wrong_mark` lists who else sets that.
"""

import asyncio
import re
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Literal, NamedTuple

import msgspec
import structlog

from outlive import limits
from outlive.durable import fsync_path
from outlive.errors import StorageBroken
from outlive.ordering import Ordering
from outlive.paths import exists
from outlive.replica.agreement import Agreement
from outlive.replica.answers import (
    NOT_EXECUTED,
    UNKNOWN,
    AnswerDigest,
    WrongAnswer,
    broke_off,
    client_status,
    differing_part,
    is_error,
    is_undone,
    is_weakened,
    may_be_transient,
    status_of,
    to_retrial,
)
from outlive.replica.answers_directory import LEDGER, LEFT_OUT, REPORTS
from outlive.replica.broken_off import broken_off
from outlive.replica.histories import Histories, Logs
from outlive.replica.kept_ledger import KeptLedger
from outlive.replica.last_call import LastCall, SentCommand
from outlive.replica.letters import Letter, letter, request_line
from outlive.replica.loading import Loading
from outlive.replica.memos import read_memo, write_memo
from outlive.replica.notes import FOR_EVER, LogAhead, SetAside, Unrepeatable
from outlive.replica.peers import PeerChannel
from outlive.replica.reached import Reached
from outlive.replica.recalled import Recalled
from outlive.replica.retrials import IN_A_REPLAY
from outlive.replica.rulings import Rulings
from outlive.replica.sessions import SessionTable, Verdict
from outlive.replica.suspects import Suspects
from outlive.replica.wrong_mark import WrongMark
from outlive.types import Command, Index, Membership, Outcome, ReplicaId, Slot

log = structlog.get_logger(room="replica")


class MajorityOptions(NamedTuple):
    """What an operator decides."""

    wait: bool = True
    """Answers leave once a majority gave them; else at once."""
    noise: tuple[str, ...] = ()
    """More fields of answers that are not compared."""
    copy_paths: re.Pattern[bytes] | None = None
    """Matches the directories in which copies run: each may name its own in its answers."""
    first_life: bool = False
    """This replica has never run before, so no earlier life of it has answered anything."""
    says_when_loaded: bool = False
    """The service has a ready path. As a rule, a 503 after that is meant for the command (see `loading`)."""


Blame = Literal["copy", "request", "nobody"]
"""
    copy      the majority gave another answer; only this counts towards giving the copy up
    request   a failure is on record for it, and a later replay may leave it out (see `omissions`)
    nobody    anything else, such as a command that is set aside, a withheld 5xx, a forgotten answer, or the start
              of a retrial
"""


class Trouble(NamedTuple):
    """Why this copy has to be rebuilt: it holds what the majority does not."""

    at: Index
    why: str
    blame: Blame = "nobody"
    transient: bool = False
    """It may pass with time. That goes for any 4xx or 5xx in place of a success: see `may_be_transient`."""
    status: int = 0
    """Of this copy's answer, if that is the trouble."""
    request: bytes = b""
    """The head of the request."""
    body: bytes = b""
    """The body of the request."""
    undone: bool = False
    """The command succeeded, and has another status now, or is another redirect."""
    parts: dict[str, bytes] = {}  # noqa: RUF012 - nobody changes it
    """Short hashes of the answer's parts."""
    time_ms: int = 0
    """Of the request."""
    status_on_record: int = 0
    """Of the answer that this copy is held to: see `WrongAnswer.on_record`."""

    @property
    def name(self) -> str:
        """Method and path, if they are known."""
        return request_line(self.request) if self.request else f"command {self.at}"

    @property
    def command(self) -> str:
        """The index, with method and path if they are known."""
        return f"command {self.at} ({self.name})" if self.request else self.name


SET_ASIDE = "this copy may have executed it, and it is set aside"
REDIRECTED = "a request is redirected now, and its first answer is forgotten: check that it has had its effect"
RETRIED = "all copies execute the log anew from there on, since they may differ"
UNHEARD = "it may have stored a command that failed at other copies, and its own answer was lost"
FORGOTTEN = "nobody can tell any more what the majority answered"
WHOLE_NOW = "an answer that broke off before is whole here: this copy may have done more than the others"

NOTED = Outcome(204, b"", b"")
"""What comes of a command that is for the replicas."""


class Answered(msgspec.Struct, frozen=True, gc=False):
    """A command, and what this copy answered."""

    at: Index
    command: Command
    outcome: Outcome


class Majority:
    """One replica's view of what the majority says. `on_rebuild` is told that this copy has to be rebuilt.

    `directory` is for what this replica has to stand by.
    """

    def __init__(
        self,
        me: ReplicaId,
        ordering: Ordering,
        channel: PeerChannel,
        directory: Path,
        now_ms: Callable[[], int],
        new_id: Callable[[], bytes],
        options: MajorityOptions,
    ) -> None:
        self.on_rebuild: Callable[[Trouble], None] = lambda trouble: None
        self.on_set_aside: Callable[[], None] = lambda: None
        """Told whenever `Rulings.on_ruled` is, so that the pause before the service's next start begins anew."""
        self.on_agreed: Callable[[], None] = lambda: None
        """Told that more may leave."""
        self.on_drop_unproven: Callable[[Index, Index], None] = lambda first, last: None
        """Told which commands all copies execute anew. Earlier snapshots are in doubt too, unless they are proven."""
        self.last_sent: Callable[[], Index] = lambda: self.agreement.executed
        """Returns the last command that the service may have seen. The `Applier` puts its own in place of this."""
        self._maybe_lost: deque[tuple[Index, str]] = deque(maxlen=limits.LETTERS_MAX)
        """Requests that failed in a replay, while no ledger told what they were answered before."""
        self._new_failures: deque[tuple[Index, bytes]] = deque()
        """Of a retrial that is not compared yet: where this copy has failed, and the answer before is given up."""
        self._me = me
        self._ordering = ordering
        self.digest_of = AnswerDigest(options.noise, options.copy_paths)
        self.ahead = LogAhead(ordering)
        self.directory = directory
        if not exists(directory):
            directory.mkdir()
            fsync_path(directory.parent)
        ledger = self._ledger = KeptLedger(directory / LEDGER, self.digest_of.kind, first_life=options.first_life)
        self.recalled = Recalled(directory, ledger.last)
        self.last_call = LastCall(directory, is_kept=not options.first_life)
        self.agreement = Agreement(me, channel, self.ahead, now_ms, ledger, wait=options.wait)
        self.rulings = Rulings(me, ordering, self.ahead, self.agreement, new_id)
        self.suspects = Suspects(me, ordering, self.agreement, self.rulings, directory / REPORTS)
        self.histories = Histories(me, lambda: self.ahead.electorate, self._settled, _parted)
        self.logs = Logs(me, lambda: self.ahead.electorate, channel.peers, ledger.outvoted)
        self._open: deque[Answered] = deque()
        """This copy's answers that are not agreed yet, or all since it differs; the first ANSWERS_OPEN_MAX of them."""
        self.wrong = WrongMark(directory)
        self.reached = Reached(directory, ledger.outvoted)
        self._marked_at: Index = 0
        """The last command for which `wrong` was set until its answer is heard."""
        self.may_hold: Index = FOR_EVER
        """The last command that a service which keeps its own state may have stored."""
        self.loading = Loading(self.agreement, says_when_loaded=options.says_when_loaded)
        self.since_ms = 0
        """When the service was started, or its state was put in, by the clock that most replicas have."""
        self.since_index: Index = 0
        """The last command that it held then."""
        self.last_set_aside: Letter | None = None
        """The last command that was set aside after this copy had answered it. A rebuild takes long to get there."""
        self.rebuilds_failed = False
        """Rebuilds have not helped this copy, and it has not been ready since."""
        self.first_left_out = read_memo(directory / LEFT_OUT, Index) or 0
        """By a replay here, in any life: later snapshots hold what came of that. Only the operator clears it."""
        self.first_weakened = ledger.first_weakened(self.agreement.agreed)
        """The first success from before a change of the ignored fields that was not agreed when this sidecar began."""
        self.agreement.on_agreed = self._on_agreed
        self.agreement.on_wrong_answer = self._on_wrong_answer
        self.agreement.on_split = self._on_split
        self.agreement.on_wrong_past = self.wrong.set
        self.agreement.on_failed_elsewhere = self._on_failed_elsewhere
        self.agreement.next_set_aside = self.rulings.next_set_aside
        self.agreement.reported = self.rulings.reported
        self.rulings.on_ruled = self._on_ruled
        self.rulings.on_retrial = self._on_retrial

    def restart(self, point: Slot, index: Index, membership: Membership, sessions: SessionTable) -> None:
        """The service holds what was ordered up to `point`, and goes on from there."""
        self._open.clear()
        self._new_failures.clear()
        for retrial in self.rulings.retrials.values():
            if retrial.at <= self.agreement.confirmed:
                retrial.agree()
        self.since_ms, self.since_index = self.agreement.median_ms, index
        self.loading.restart()
        self.suspects.reset()
        self.rulings.reset(sessions)
        self.agreement.restart(index)
        self.ahead.restart(point, index, membership)
        for retrial in self.rulings.retrials.values():
            retrial.restart(index)

    def bound_forgotten(self, target: Slot) -> None:
        """Note how far this copy may have answered in an earlier life: no further than the sidecar's first barrier.

        It does not wait for the service: what is ordered while that loads could never be reported.
        """
        if self._ordering.status().point < target:
            asyncio.get_running_loop().call_later(limits.TICK_SECONDS, self.bound_forgotten, target)
        else:
            base = self._ordering.base_at(max(target, self._ordering.base.slot))
            self.agreement.bound_forgotten(base.index)

    def before_sending(self, index: Index) -> None:
        """Take note that the service is about to get a command."""
        self.may_hold = index
        self.loading.first_sent = self.loading.first_sent or index
        if self.is_call_kept(index):
            self.last_call.write(SentCommand(index, on_trial=self.suspects.is_in_question(index)))
        agreement = self.agreement
        if agreement.in_contract_state:
            # It goes with a peer's success as soon as that is due. So what peers have told is a failure, as a rule.
            is_asked_again = agreement.given(index) == UNKNOWN and agreement.peers_answers(index)
            if is_asked_again or agreement.has_server_error(index):
                self._on_failed_elsewhere(index)

    def is_call_kept(self, index: Index) -> bool:
        """Say whether a command is sent alone, and kept in `last_call`: the last sidecar may have died of it."""
        return self.last_call.is_kept and index > self.agreement.agreed

    def _on_failed_elsewhere(self, index: Index) -> None:
        """Have a service that keeps its own state count as differing, until it is heard to fail this command too.

        It may store the command and be ended before its answer is heard. Its last index would not tell.
        """
        if not self.agreement.in_contract_state or index > self.may_hold:
            return
        if not self.wrong.at:
            self._marked_at = index
        self.wrong.set(index)
        if index <= self.agreement.executed:  # its answer is lost
            self._rebuild_if_sent(index, UNHEARD)

    def as_recorded(self, index: Index, outcome: Outcome) -> Outcome:
        """Return the outcome of a command. A success that broke off before keeps that, or no replay could agree."""
        if not (self.broke_off_before(index) and status_of(self._ledger.get(index)) == outcome.status):
            return outcome
        log.warning(WHOLE_NOW, index=index, hint="have the service make its changes before it sends the status")
        return broken_off(outcome.status)

    def broke_off_before(self, index: Index) -> bool:
        """Say whether the answer on record is a success that is `broken_off`."""
        return broke_off(self._ledger.get(index))

    def record(self, index: Index, command: Command, outcome: Outcome, digest: bytes, *, more: bool) -> None:
        """Take this copy's answer at the next index, and its digest; `more` commands follow at once.

        `outcome` is what a client gets. `digest` has the service's own status, so a success where that broke off. It is
        NOT_EXECUTED or UNKNOWN where there is no answer; those take the path of a success.

        the service began a 2xx                     it is told to the peers
        else a 5xx that `loading` may explain       it is withheld, and the copy is rebuilt
        any other status                            it is told; the log names it if it may have succeeded before

        For a healthy write, all that matters is `_vote`, and there `Agreement.record`.
        """
        self._ledger.refuse_other_request(index, command.request_id)
        self._note_answer(Answered(index, command, outcome), digest)
        if status_of(digest) < 300:
            self._vote(index, digest, more=more)
        elif outcome.status >= 500 and self.loading.may_explain(
            index, digest, in_doubt=self._is_in_doubt(index, digest)
        ):
            self._withhold(index, outcome.status, digest)
        else:
            self._warn_of_possible_loss(index, command, outcome, digest)
            self._vote(index, digest, more=more)

    def _note_answer(self, answered: Answered, digest: bytes) -> None:
        """Tell those who follow this copy's answers, whether or not the peers will hear of this one."""
        index, command = answered.at, answered.command
        if index == self.last_call.call.index:
            self.last_call.write(SentCommand())
        self._hold_until_agreed(answered)
        for retrial in self.rulings.retrials.values():
            retrial.take(index, command, digest)
        if not command.is_note:
            self.loading.note_answer(index, digest)

    def _vote(self, index: Index, digest: bytes, *, more: bool) -> None:
        """Have an answer told to the peers and compared with theirs."""
        self.agreement.record(index, digest, more=more)
        self._keep_new_failures()
        self._remember_omission()
        if self.agreement.in_contract_state:
            self._prepare_for_crash(index, digest)

    def _is_in_doubt(self, index: Index, digest: bytes) -> bool:
        """Say whether a command fails now that may have succeeded just before a power cut, or under other fields."""
        is_owed = index == self._ledger.first_weakened(self.agreement.agreed)
        return is_error(digest) and (is_owed or self.agreement.may_have_forgotten(index))

    def _warn_of_possible_loss(self, index: Index, command: Command, outcome: Outcome, digest: bytes) -> None:
        """Name a command that fails or is redirected now, if its first answer is not known any more."""
        if self._is_in_doubt(index, digest):
            self._name_failure(index, command, outcome, "just before the replicas went down")
        elif is_error(digest) and self.agreement.is_given_up(index) and self._compared_at(index) > index:
            self._name_failure(index, command, outcome, "before a dead letter was dropped")
            self._new_failures.append((index, digest))
        elif self.agreement.may_have_forgotten(index) and status_of(digest) != 304:
            # Not for `may_be_lost`: a form is redirected either way.
            log.warning(REDIRECTED, index=index, request=request_line(command.head), status=status_of(digest))

    def _hold_until_agreed(self, answered: Answered) -> None:
        # A copy that differs may execute on, and then has to name the request.
        while self._open and self._open[0].at <= self.agreement.agreed and not self.agreement.differs:
            self._open.popleft()
        if len(self._open) < limits.ANSWERS_OPEN_MAX:
            self._open.append(answered)

    def _withhold(self, index: Index, status: int, digest: bytes) -> None:
        """Tell nobody of a 5xx that may come of loading, and have the copy rebuilt."""
        self.agreement.withhold(index)
        when = "where it may have succeeded" if self._is_in_doubt(index, digest) else "soon after the start"
        when = "where it had succeeded" if self.agreement.is_given_up(index) else when
        self.on_rebuild(Trouble(index, f"{status} {when}", transient=True, status=status))

    def _prepare_for_crash(self, index: Index, digest: bytes) -> None:
        """Have the disk know what a `contract` service has answered, before that gets the next command.

        It may be the only copy that failed. After a power cut its last index would pass for proof that it has this one.
        """
        if index == self._marked_at == self.wrong.at and digest != UNKNOWN and not self.agreement.differs:
            self.mark_sound_until(index)  # no later command is at the service: `contract` allows no pipeline
        if status_of(digest) >= 500 and index > self.recalled.failed:
            self.recalled.note_server_error(index)
        if is_error(digest) and index > self.agreement.agreed and not self.agreement.write_and_sync():
            self.wrong.set(index)

    def _name_failure(self, index: Index, command: Command, outcome: Outcome, when: str) -> None:
        if not self.agreement.differs:
            what = f"command {index} ({request_line(command.head)}) has status {outcome.status} now"
            what += f", and may have succeeded {when}"
            self._maybe_lost.append((index, what))
            log.warning("a request that fails now may have succeeded before", what=what)

    def _on_agreed(self) -> None:
        self._keep_new_failures()
        self._remember_omission()
        self.on_agreed()

    @property
    def first_omission(self) -> Index:
        """The first agreed failure that this replay leaves out, or 0. One that is not agreed may yet be a success."""
        agreement = self.agreement
        agreed = (index for index in agreement.omissions.in_this_replay if index <= agreement.agreed)
        return next(filter(agreement.failure_if_left_out, agreed), 0)

    def _remember_omission(self) -> None:
        if self.agreement.omissions.in_this_replay and not self.first_left_out and (first := self.first_omission):
            self.first_left_out = first
            write_memo(self.directory / LEFT_OUT, first)

    def _keep_new_failures(self) -> None:
        """Hold later replays to the failures of a retrial, once a majority has confirmed that.

        A failure may be of the moment. A replay in which it passes has to leave the command out (`omissions`), or it
        would differ at the note, and no copy could start again.
        """
        failures, agreement = self._new_failures, self.agreement
        while failures and (at := self._compared_at(failures[0][0])) <= agreement.confirmed:
            failure, retrial = failures.popleft(), self.rulings.retrials.get(at)
            if retrial is not None and retrial.outcome is not None and agreement.has_answer(at):
                agreement.keep_failure(*failure)
            if not failures:
                agreement.write_and_sync()

    def may_answer(self, index: Index) -> bool:
        """Say whether a client may get this copy's answer to a command.

        An answer in a retrial is compared only as a part of the note at its end, which may lie in the next retrial. If
        copies differ there, the note is set aside, and writes are refused: no majority stands behind those answers.
        """
        compared_at, rulings = self._compared_at(index), self.rulings
        # The refusal of what is set aside is the same at all copies.
        has_failed = compared_at > index and rulings.halting and rulings.of(compared_at) and not rulings.of(index)
        return compared_at <= self.agreement.may_leave and not has_failed

    def may_have_changed(self, index: Index) -> bool:
        """Say whether this copy's answer to a command may not be the first one, and an operator has yet to decide."""
        halts, agreement = self.rulings.halts, self.agreement
        if halts and halts.may_differ_at(index) and index in agreement.excuses:
            return not agreement.was_not_executed(index)
        return index in agreement.excuses.unread

    def _compared_at(self, index: Index) -> Index:
        """Return the note that ends the retrials in which a command lies; its own index if there is none."""
        for retrial in self.rulings.retrials.values():
            if retrial.first <= index < retrial.at:
                index = retrial.at
        return index

    @property
    def why_not_recorded(self) -> str:
        """Why this copy's answers can't be written down, so that it has no vote; empty if they can."""
        return self._ledger.failure

    @property
    def may_be_lost(self) -> str:
        """Name the last request that most copies fail now, and that may have succeeded before."""
        return next((what for index, what in reversed(self._maybe_lost) if self.agreement.is_agreed_error(index)), "")

    def heed(self, index: Index) -> Verdict:
        """Return what comes of the note at `index`: for most nothing that is compared."""
        retrial = self.rulings.retrials.get(index)
        if retrial is None or self.rulings.of(index) is not None:
            return Verdict(NOTED)
        if (outcome := retrial.outcome) is None:
            return Verdict(NOTED, digest=UNKNOWN)
        return Verdict(outcome, digest=to_retrial(retrial.statuses, self.digest_of(outcome)))

    def answered(self, index: Index) -> Answered | None:
        """Return what this copy answered to a command, if that is not agreed yet, or has only just been."""
        return next((answered for answered in self._open if answered.at == index), None)

    def close(self) -> None:
        """Say nothing more, and have what was said reach the disk."""
        if self.last_call.call.on_trial:  # a trial that an orderly stop cuts short has not failed
            self.last_call.write(SentCommand(self.last_call.call.index))
        self.agreement.close()
        self.suspects.close()

    def _settled(self) -> range:
        """Return the commands after which all copies have to be the same."""
        if self.rulings.halting:
            return range(0)
        return range(self.agreement.excuses.last + 1, self.agreement.confirmed + 1)

    def _on_wrong_answer(self, difference: WrongAnswer) -> None:
        index, ours, on_record = difference
        if on_record == NOT_EXECUTED:
            self._replace_lost_ruling(index)
        if on_record in (UNKNOWN, NOT_EXECUTED):
            self.on_rebuild(Trouble(index, FORGOTTEN if on_record == UNKNOWN else SET_ASIDE, blame="nobody"))
            return
        if index > self.agreement.agreed and is_weakened(on_record):
            self.suspects.stop_trying(index)  # it has no vote there, and would be rebuilt for ever
        answered = self.answered(index)
        command = None if answered is None or answered.command.is_note else answered.command
        parts = {} if answered is None or command is None else self.digest_of.parts(answered.outcome)
        trouble = Trouble(
            index,
            IN_A_REPLAY if index in self.rulings.retrials else differing_part(ours, on_record, parts),
            blame=self._blame_for(index),
            transient=may_be_transient(on_record, ours),
            status=client_status(ours),
            # The old statuses after a request that an operator took back are gone, so any difference may be a loss.
            undone=is_undone(on_record, ours, parts) or self.rulings.is_set_aside_note(index),
            parts=parts,
            status_on_record=status_of(on_record),
        )
        if command is not None:
            trouble = trouble._replace(request=command.head, body=command.body, time_ms=command.time_ms)
        self.on_rebuild(trouble)

    def _replace_lost_ruling(self, index: Index) -> None:
        """Set a command aside again, if a rescued replica has heard that from peers, and its log lacks the ruling.

        No peer is left to send it. Each replay would execute the command, and be wrong for that.
        """
        if self.rulings.of(index) is None and self.ahead.electorate.voters == (self._me,):
            log.warning("the lost replicas had set a command aside, so it is set aside again", index=index)
            self.rulings.tell(SetAside(index, replaces_ruling=True))

    def _blame_for(self, index: Index) -> Blame:
        if self.agreement.omissions.has_found(index):
            return "request"
        return "copy" if index <= self.agreement.agreed else "nobody"

    def disown(
        self,
        index: Index,
        request: bytes,
        differing: str,
        *,
        body: bytes = b"",
        time_ms: int = 0,
        undone: bool = False,
    ) -> None:
        """Tell all replicas that the service can't be kept the same: equal commands led to something else."""
        equal_until = FOR_EVER
        if (retrial := self.rulings.retrials.get(index)) is not None:
            equal_until, differing = retrial.first - 1, IN_A_REPLAY
            if (changed := retrial.changed) is not None:
                request, body, differing = changed.command.head, changed.command.body, changed.part
                time_ms = changed.command.time_ms
        note = Unrepeatable(self._me, index, request, differing, undone, equal_until, body, time_ms=time_ms)
        self.rulings.disown(note)
        self.suspects.join_reports()

    def disown_state(self, last: Index, differing: str, equal_until: Index, peer: ReplicaId) -> None:
        """The same, if a drill has found that this copy and `peer` differ after the command at `last`."""
        while self.agreement.was_not_executed(last):
            last -= 1  # that one changed nothing, and its own letter would be overwritten, or its drop taken for ours
        self.rulings.disown(Unrepeatable(self._me, last, b"", differing, equal_until=equal_until, compared_with=peer))

    def disown_majority(self, trouble: Trouble, differing: str) -> None:
        """The same, if this copy's wrong answer has turned out to be the right one."""
        note = Unrepeatable(self._me, trouble.at, trouble.request, differing, trouble.undone, body=trouble.body)
        self.rulings.disown(msgspec.structs.replace(note, time_ms=trouble.time_ms, majority_is_wrong=True))

    def mark_sound_until(self, last: Index) -> None:
        """Take note that the service holds the commands up to `last`, and nothing else."""
        self.may_hold = last
        self.wrong.clear()

    def _on_split(self, index: Index) -> None:
        """Commit this copy to its answer, so that the log can tell that no majority has one."""
        if self.agreement.given(index):
            answered = self.answered(index)
            parts = {} if answered is None else self.digest_of.parts(answered.outcome)
            self.suspects.try_report(index, "differs", parts)

    def _on_ruled(self, index: Index) -> None:
        self.suspects.drop(index)
        answered, ruling = self.answered(index), self.rulings.of(index)
        if answered is not None and not answered.command.is_note and ruling is not None and ruling.blamed == index:
            self.last_set_aside = letter(index, answered.command, ruling.cause, ruling.differing)
        if self.agreement.in_contract_state and self._may_have_executed(index):
            self.wrong.set(index)  # such a service keeps what it did under an earlier sidecar
        self.on_set_aside()
        self._rebuild_if_sent(index, SET_ASIDE)

    def _may_have_executed(self, index: Index) -> bool:
        """Say whether this copy may have executed a command whose ruling is just being read, in any life.

        the ledger has    so this copy
        an answer         may have
        NOT_EXECUTED      has passed it by; or has executed it, and was marked once it knew of both
        UNKNOWN           may have, if an earlier life ended between the command and the ruling
        """
        ended_between = index <= self.recalled.until < self.ahead.known
        return self.agreement.has_answer(index) or (ended_between and not self.agreement.was_not_executed(index))

    def _on_retrial(self, first: Index, last: Index) -> None:
        if first <= self.ahead.trimmed:
            log.warning("old answers are not compared anew", index=first, why="the log starts after them")
        self.on_drop_unproven(first, last)
        rebuild = self._rebuild if self.agreement.omissions.doubt(last) else self._rebuild_if_sent
        rebuild(max(first, self.ahead.trimmed + 1), RETRIED)

    def _rebuild_if_sent(self, index: Index, why: str) -> None:
        """Have this copy rebuilt, if it may have executed the command at `index`."""
        if self.last_sent() >= index:
            self._rebuild(index, why)

    def _rebuild(self, index: Index, why: str) -> None:
        self.agreement.mark_as_differing(index)
        self.on_rebuild(Trouble(index, why))


def _parted(index: Index) -> StorageBroken:
    hint = "compare the copies by hand before you replace this replica: it may hold what the others have lost"
    return StorageBroken(f"most copies gave other answers than this one, up to command {index}", hint)
