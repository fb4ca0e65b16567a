"""Rulings: commands that are set aside, decided in the log.

A command may end the service, hang it, or get a different answer from every copy. No copy can judge that alone: another
one may have answered it. So copies commit themselves by *reports*, which are ordered like any command:

    "the only answer I ever gave to command i is d", or
    "I never answered command i, and won't execute it unless a majority has"

Once the reports leave no answer that a majority could have given, the command is set aside: every copy passes it over,
and one that has executed it is rebuilt without it. An answer leaves only when a majority gave it, any two majorities
share a copy, and a report is on disk before it is proposed. So a command is answered or set aside, never both,
unless an operator takes it back. A disk that was set back can break that, and a replica that sees it ends.

A copy reports only what it knows: after a power cut it may have answered commands and not know it. Where too few
copies know, writes wait, and an operator decides.

A command that was at the service when that ended is only a *suspect*: perhaps somebody killed the service. Suspects are
tried again alone, by the leader's copy, while the others stand before them. If nothing comes of that, another copy
joins in every few seconds. Once one has reported a suspect, the others do so untried. But if a peer has answered it,
all try it, and none waits for its turn.

What moves a command at one copy:

    it is        and                                       so it becomes    kept in
    anything     the service fails at it (`failed`)        a suspect        `_suspects`
    a suspect    the rebuilt copy comes to it (`let_in`)   held             `_held`
    held         the copy has rested, and it is its turn   on trial         `_trying`
    on trial     the service fails again                   reported         `_mine`
    a suspect    it needs no trial (`_needs_no_trial`)     reported         `_mine`
    answered     answers are split (`Agreement.on_split`)  reported         `_mine`
    anything     a peer has reported it, and this copy     reported         `_mine`
                 gives up at an earlier one (`join_reports`)
    reported     enough reports are ordered (`_judge`)     set aside        `_single`, or `halts` if answers differ
    anything     it is agreed (`_sweep`)                   done with

Where an earlier life of this copy may have answered it, it goes to `_cannot_report` in place of `_mine`. A command in
either of them, or in `_suspects`, is *in question*. If nothing moves it for long, it is `undecided`. That is how two
copies end that differ while the third is away: it may have given either answer, so their reports decide nothing.
Only `_mine` outlives the sidecar, and one suspect may (`last_call`). The note that ends a retrial is never a suspect,
but it is reported and set aside like a command (`_fail_retrial`).

When the copies' answers differ, everything after the command is set aside as well, until an operator resumes: what a
service does by chance can't be kept the same.
"""

from __future__ import annotations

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
from outlive.replica.halts import Halts, Ruling
from outlive.replica.letters import Letter
from outlive.replica.notes import (
    FOR_EVER,
    NEVER,
    Cause,
    LogAhead,
    Note,
    Report,
    Resume,
    SetAside,
    Unrepeatable,
    note_command,
)
from outlive.replica.reports import differing_parts, load_reports, may_be_answered, save_reports
from outlive.replica.retrials import IN_A_REPLAY, Retrial
from outlive.replica.sessions import SessionTable
from outlive.types import Index, ReplicaId
from outlive.wire import encode_batch, encode_command

log = structlog.get_logger(room="replica")


class _Since(NamedTuple):
    """A command, and since when it is the one."""

    at: Index
    began_at: float


class _Before(NamedTuple):
    """What earlier notes have led to, as the snapshot has it that the service was last started from."""

    letters: dict[Index, Letter]
    dealt_with: frozenset[Index]
    undone: dict[ReplicaId, Index]


class Rulings:
    """What the log says about commands that can't be executed, and this replica's part in it.

    `file` keeps its reports. `on_ruled` is told of each command that is set aside, `on_excused` between which ones
    only the agreed statuses count any more, and whether what they did may be lost, `on_snapshots_invalid`
    between which ones each copy's snapshots are its own, `on_retrial` from and up to where all copies execute the log
    anew, and `on_news` that a command which is held may be decided by now.
    """

    def __init__(
        self,
        me: ReplicaId,
        ordering: Ordering,
        ahead: LogAhead,
        agreement: Agreement,
        file: Path,
        new_id: Callable[[], bytes],
    ) -> None:
        self.on_ruled: Callable[[Index], None] = lambda index: None
        self.on_excused: Callable[[Index, Index, bool], None] = lambda first, last, lost: None
        self.on_news: Callable[[], None] = lambda: None
        self.on_snapshots_invalid: Callable[[Index, Index], None] = lambda first, last: None
        self.on_retrial: Callable[[Index, Index], None] = lambda first, last: None
        self.on_undone_before_log: Callable[[Index], None] = lambda at: None
        """Told that the note at `at` has undone a command from before this replica's log: no replay leaves that out."""
        self.is_reading: Callable[[], bool] = lambda: False
        """Whether reads are at the service. A command would wait behind a slow one, and be blamed for it."""
        self.undecided: Index = 0
        """A command that only an operator can decide about; 0 if there is none."""
        self.fatal: Letter | None = None
        """The service ends soon after its answer to this command, each time: only an operator can have it undone."""
        self._before = _Before({}, frozenset(), {})
        self._me = me
        self._ordering = ordering
        self._ahead = ahead
        self._agreement = agreement
        self._file = file
        self._new_id = new_id
        self._loop = asyncio.get_running_loop()
        self._mine = {report.index: report for report in load_reports(file)}
        """This replica's reports about commands that are not agreed."""
        self._saved = self._mine
        """Those that are in the file."""
        self._disowned: Unrepeatable | None = None
        """This replica's word that its copy can't be kept the same, until the log has it."""
        self._told_at = 0.0
        self._logged_halt: Index = 0
        self._saving: asyncio.Task[None] | None = None
        self._suspects: dict[Index, Cause] = {}
        self._cannot_report: set[Index] = set()
        """Commands that failed here too, of which this replica can't say that it never answered them."""
        self._split: Index = 0
        """The last command with split answers of which this copy has lost its own. It may still be asked again."""
        self._trying: Index = 0
        """The suspect that was last let in for its trial, until the next call of `failed`.

        It is not reported meanwhile, whatever peers report: a copy must not say "never" of what is at its service.
        It stays set after a trial that went well. That makes no false report, since `report` goes by the ledger."""
        self._held = _Since(0, 0.0)
        """The command this copy stands before."""
        self._next = _Since(0, 0.0)
        """The first command that is not agreed."""
        ahead.on_begin, ahead.on_note = self._begin, self._on_note
        self._begin()  # it sets all that the notes in the log decide, such as `halts` and `retrials`
        self._sweep()

    # --- for the applier ---------------------------------------------------------------------------------------------

    def reset(self, sessions: SessionTable) -> None:
        """Another service executes the log, from where `sessions` stands: before a suspect, it has to rest anew.

        The wait until a command is `undecided` starts over, too. That does not put it off for ever: after a failed
        trial the copy is rebuilt once more, and then stands before the command. Only one that has answered it
        before keeps trying, for its answer still counts.
        """
        self._held = self._next = _Since(0, 0.0)
        self._before = _Before({**sessions.letters}, frozenset(sessions.dealt_with), {**sessions.undone})

    def remember(self, at: Index, note: Note | None, sessions: SessionTable, time_ms: int) -> None:
        """Write into `sessions` what came of the note at index `at`, if there is one, once the applier has come there.

        Notes are judged far ahead of the applier (`_on_note`). But a snapshot must hold just what those up to its own
        index have led to, for `reset` goes on from that. None is taken during a halt (see `checkpoints`).
        """
        if isinstance(note, Resume):
            if not self.halts.is_in_force_after(at, note.index):  # else the copies still differ, or it was ignored
                sessions.drop(note.index, for_good=note.for_good)
        elif isinstance(note, SetAside) and (ruling := self.of(at)) is not None and ruling.blamed == at:
            sessions.keep(Letter(at, ruling.cause, ruling.differing, time_ms, b"", b"", b"", ruling.since))
        elif isinstance(note, Unrepeatable) and (note.again or note.index not in sessions.dealt_with):
            sessions.dealt_with.pop(note.index, None)
            earlier = sessions.letters.get(note.index)  # each copy that fails at the command sends a note
            sessions.keep(self._letter_of(at, note, (note.time_ms or time_ms) if earlier is None else earlier.time_ms))
            if note.undone:  # whether writes stop depends on these, and all copies must decide that alike
                sessions.undone[note.replica] = note.index
            else:  # the rest only excuses answers, and a copy that starts from here does not give those again
                sessions.undone.pop(note.replica, None)

    def _letter_of(self, at: Index, note: Unrepeatable, time_ms: int) -> Letter:
        if self.halts.is_in_force_after(at, note.index):
            return Letter(note.index, "differs", note.differing, time_ms, b"", note.request, note.body, note.since)
        return Letter(note.index, "alone", f"r{note.replica}: {note.differing}", time_ms, b"", note.request, note.body)

    def ignores(self, note: Resume) -> bool:
        """Say whether a drop would have no effect now, since things are worse than the operator has seen."""
        if not self.halts.is_in_force(note.index):
            return False
        return not note.for_good or (not note.force and self._most_lack_a_write())

    def _most_lack_a_write(self, index: Index | None = None) -> bool:
        """Say whether most copies have failed at an acknowledged write: at the one at `index`, if that is given."""
        voters = self._ahead.electorate
        undone = {one.replica for one in self.unable.values() if one.undone and index in (None, one.index)}
        return len({*voters.voters} - undone) < voters.majority

    def of(self, index: Index) -> Ruling | None:
        """Return why the command at `index` is set aside, None if it is not."""
        return self.halts.of(index) or self._single.get(index)

    @property
    def halting(self) -> Ruling | None:
        """Return why all writes are refused; None if they are not."""
        return self.halts.in_force

    def next_set_aside(self, first: Index) -> Index:
        """Return the first command from `first` on that is set aside; FOR_EVER if none is."""
        if first > self._last_single:  # asked several times for each command, so old letters must not cost anything
            return self.halts.next(first) if self.halts else FOR_EVER
        return min((*(index for index in self._single if index >= first), self.halts.next(first)))

    def has_to_answer_anew(self, last: Index) -> bool:
        """Say whether a service that has executed the log up to `last` may hold what came of old answers."""
        return any(retrial.first <= last < retrial.at for retrial in self.retrials.values())

    def is_set_aside_note(self, at: Index) -> bool:
        """Say whether the note at index `at` is one by which an operator sets a command aside."""
        return at in self._set_aside_notes

    def is_dropped_after(self, index: Index, applied: Index) -> bool:
        """Say whether a note after `applied` drops the letter of a command, and writes are not refused for it again."""
        return self._dropped_at.get(index, 0) > applied and not self.halts.is_in_force(index)

    def reported(self, index: Index) -> dict[ReplicaId, bytes]:
        """Return the answers that replicas have reported for a command; some may be NEVER."""
        return {replica: report.answer for replica, report in self._reports.get(index, {}).items()}

    def let_in(self, index: Index) -> bool:
        """Let this copy answer a command, or have it wait until `on_news`. A suspect that is let in is on trial."""
        if not self.is_in_question(index) or index <= self._agreement.agreed:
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

    def is_due_for_trial(self, index: Index) -> bool:
        """Say whether it is this copy's turn to try a suspect. Its service gets no reads meanwhile."""
        if index not in self._suspects or self.awaits_ruling(index):
            return False
        return self._is_my_turn(index) or self._agreement.is_peer_past(index)

    def is_in_question(self, index: Index) -> bool:
        """Say whether a command is a suspect, or `awaits_ruling`. Then it has to go to the service alone."""
        return index in self._suspects or self.awaits_ruling(index)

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

    def failed(self, first: Index, cause: Cause, *, alone: bool = True, tried: bool = False) -> None:
        """Learn that the service or its connection ended, or it hung, with this command as the first on its way.

        `alone` says that it had nothing else to do, and `tried` that this was its trial under the last sidecar.
        """
        tried = tried or first == self._trying
        self._trying = 0
        if first > self._agreement.agreed:
            # With a pipeline, a later one may be the cause. Then this one gets through alone, and the next is first.
            self._suspects[first] = cause
        if first in self._suspects and (tried or self._needs_no_trial(first, hung=alone and cause == "silent")):
            self.report(first, cause)

    def _needs_no_trial(self, index: Index, *, hung: bool = False) -> bool:
        """Say whether a suspect is reported untried: it `hung` the service alone, or a peer has reported it.

        Never if a peer has answered it. Then it can be executed, and this copy's answer may make the majority.
        """
        return (hung or NEVER in self.reported(index).values()) and not self._agreement.is_peer_past(index)

    def report(self, index: Index, cause: Cause, parts: dict[str, bytes] | None = None) -> None:
        """Commit this replica about a command that is not agreed, if it knows how it answered that.

        its ledger has    and it fails at the command now             and answers are split (`cause` is "differs")
        no answer         it reports NEVER                            the same, by `join_reports` only
        an answer         no report: a suspect until it is agreed     it reports that answer
        UNKNOWN           `_cannot_report`                            `_split`

        A report says that there was no other answer. If an earlier life may have given one, it is `_cannot_report`.
        """
        if index <= self._agreement.agreed or index in self._mine:
            return
        given = self._agreement.given(index)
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

    def join_reports(self) -> None:
        """Report the first open command, if a peer has: this copy has given up at an earlier one, and stops there.

        Only for a copy that `differs`. No answer of its present service is told, and the next one stands before it.
        """
        index = self._agreement.agreed + 1
        if (reports := self._reports.get(index)) and self._agreement.remembers(index):
            self.report(index, next(iter(reports.values())).cause)

    def disown(self, note: Unrepeatable) -> None:
        """Tell that this copy can't give an agreed answer again, until the log says so.

        It does not tell of one command twice in a row, whatever differs: it stays away, and the letter is there.
        Once the letter of a single copy is dropped, it tells again. Only the drop of a halt is `Resume.for_good`.
        Even then, an operator who accepted another body has not accepted that the command fails. Without a new letter
        for that, all copies would be rebuilt for ever, and there would be nothing to drop.
        """
        told, again = self.unable.get(self._me), note.index in self._dealt_with
        if (note.undone or not again) and (told is None or told.index != note.index):
            self._disowned = msgspec.structs.replace(note, again=again)
            self.tell(self._disowned)

    def tell(self, note: Note) -> bool:
        """Have a note ordered; False if that is not possible now."""
        command = note_command(note, self._new_id(), self._ahead.known, self._agreement.median_ms)
        return self._ordering.propose(encode_batch([encode_command(command)]), while_low=True)

    def _save(self) -> None:
        if self._saving is None or self._saving.done():
            self._saving = self._loop.create_task(self._save_and_tell())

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
            if self._me not in self._reports.get(index, {}):
                self.tell(report)
        if self._disowned is not None:
            self.tell(self._disowned)

    # --- what the log says -------------------------------------------------------------------------------------------

    def _begin(self) -> None:
        """Forget what the notes have said. Called at the start, and whenever the log is read from another place."""
        self._reports: dict[Index, dict[ReplicaId, Report]] = {}
        self._single: dict[Index, Ruling] = {}
        """Commands that are set aside on their own, so that the writes after them go on."""
        self._last_single: Index = 0
        self.halts = Halts(self._before.letters.values())
        self._set_aside_notes: set[Index] = set()
        """Of the notes in `retrials`, those that set a command aside. The others end a halt."""
        self.retrials: dict[Index, Retrial] = {}
        """By the index of the note that had writes go on, or that set a command aside."""
        self._wrong_successes: set[Index] = set()
        """Commands that succeeded only for lack of state. Held to that, no copy could start early after the drop."""
        self._dealt_with = {*self._before.dealt_with}
        """Commands of which an operator has said that writes go on."""
        self._dropped_at: dict[Index, Index] = {}
        """By command, the last note that has dropped its letter."""
        self.unable = {
            replica: Unrepeatable(replica, index, b"", "", undone=True)
            for replica, index in self._before.undone.items()
        }
        """Whose copies can't give an agreed answer again."""

    def _on_note(self, at: Index, note: Note) -> None:
        if isinstance(note, Report):
            self._reports.setdefault(note.index, {}).setdefault(note.replica, note)
            self._judge(note.index)
            waits = note.index in self._suspects and note.index != self._trying
            if waits and note.answer == NEVER and self._needs_no_trial(note.index):
                self.report(note.index, note.cause)
        elif isinstance(note, SetAside):
            if not self._is_set_aside_already(note.index):
                self._set_aside_by_operator(at, note)
        elif isinstance(note, Unrepeatable):
            self._on_unrepeatable(at, note)
        elif not self.ignores(note):
            self._resume(at, note.index, for_good=note.for_good)
        self.halts.take_over(self.retrials.values())

    def _is_set_aside_already(self, index: Index) -> bool:
        """Say whether an operator's note comes too late, or for the second time. Then it changes nothing.

        A snapshot with a letter of cause "alone", or whose letter was dropped, does not tell. It is given up then, and
        the copy starts from an earlier one, after which it reads all notes about the command.
        """
        earlier = self._before.letters.get(index)
        return self.of(index) is not None or (earlier is not None and earlier.cause != "alone")

    def _set_aside_by_operator(self, at: Index, note: SetAside) -> None:
        """Set a command aside by an operator's word. What followed may rest on it, so that is answered anew.

        Say that 7 is dropped by a note at 20. The ledger has 7 as not executed from then on, and forgets the successes
        up to 19. Failures stay: their clients may have sent them again. The note's retrial compares the copies.
        """
        index = note.index
        if note.replaces_ruling:
            self._set_aside(Ruling(index, "operator"))
            return
        if note.has_retrial:
            earlier = self.retrials.get(index)  # if that is a retrial's note, its answers have yet to be compared
            self.retrials[at] = Retrial(earlier.first if earlier else index, at, self._agreement.executed)
            self._set_aside_notes.add(at)
            if earlier:
                self.on_retrial(earlier.first, at - 1)
        self.on_snapshots_invalid(index, at - 1)  # if it was answered, snapshots since then hold it
        if index <= self._ahead.trimmed:
            log.error("a command can't be undone here: the log starts after it", index=index, hint=STAYS_AWAY)
            self.on_undone_before_log(at)
        self._set_aside(Ruling(index, "operator"))
        self.on_excused(index, at - 1, True)  # this comes last, since it erases the command's own answer

    def _on_unrepeatable(self, at: Index, note: Unrepeatable) -> None:
        """Decide what follows when a copy can't give an agreed answer again.

                                at few copies              at most copies
        a success is `undone`   they may be sick, and      writes are refused, and the copies stay away:
                                stay away; writes go on    only an operator may accept the loss
        any other difference    writes are refused         the same, and since then only statuses count

        A copy counts until its letter is dropped or it reports another command, even if it has healed.
        A note that says `majority_is_wrong` stops writes in either row.
        """
        if note == self._disowned:
            self._disowned = None
        if note.index in self._dealt_with and not note.again:
            return
        self._dealt_with.discard(note.index)
        self.unable[note.replica] = note
        if note.undone and note.majority_is_wrong:
            self._wrong_successes.add(note.index)
        elif note.undone and not self._most_lack_a_write():
            return
        voters = self._ahead.electorate
        self.halts.begin(at + 1, Ruling(note.index, "differs", note.differing, note.since))
        if note.equal_until != FOR_EVER:
            self.on_snapshots_invalid(note.equal_until + 1, at)
        excusable = [one.index for one in self.unable.values() if one.replica in voters.voters and not one.undone]
        if len(voters.voters) - len(excusable) < voters.majority:
            self.on_excused(min(excusable), at, False)

    def _resume(self, at: Index, index: Index, *, for_good: bool) -> None:
        """Take writes again that were refused because of the command at `index`.

        If copies could not give the answers since then again, they are not held to them any more: the operator knows.
        But what clients were told of is lost only if most copies lack it, or should never have accepted it.
        """
        lost = self._most_lack_a_write(index) or index in self._wrong_successes
        self._dropped_at[index] = at
        if for_good:
            self._dealt_with.add(index)
        if self._disowned is not None and self._disowned.index == index:
            self._disowned = None
        self.unable = {replica: unable for replica, unable in self.unable.items() if unable.index != index}
        if since := self.halts.end(at, index):
            self.on_excused(since, at - 1, lost)
            if self.halts.in_force is None:
                self.retrials[at] = Retrial(since, at, self._agreement.executed)
                self.on_retrial(since, at - 1)

    def _judge(self, index: Index) -> None:
        """Set a command aside if no answer to it can have had a majority, whenever that was counted."""
        electorates = self._ahead.electorates_since(index)
        reports = self._reports[index].values()
        if not electorates or self.of(index) is not None or any(may_be_answered(one, reports) for one in electorates):
            return
        self._agreement.refuse_if_answered(index)
        if index in self.retrials:
            self._fail_retrial(index)
        elif len({report.answer for report in reports} - {NEVER}) > 1:
            self._set_aside(Ruling(index, "differs", differing_parts(reports)))
        else:
            self._set_aside(Ruling(index, next(report.cause for report in reports if report.answer == NEVER)))

    def _fail_retrial(self, at: Index) -> None:
        """Refuse writes, since copies differ in their answer to an operator's note: all that they answered anew."""
        if self.is_set_aside_note(at):
            self._set_aside(Ruling(at, "differs", IN_A_REPLAY, self.retrials[at].first))
        else:
            ruling = self.halts.reinstate(at)
            self._dealt_with.discard(ruling.blamed)
            log.error("copies still differ", index=ruling.blamed, differing=ruling.differing)
            self.on_ruled(at)

    def _set_aside(self, ruling: Ruling) -> None:
        if ruling.cause == "differs":
            self.halts.begin(ruling.blamed, ruling)
        else:
            self._single[ruling.blamed] = ruling
            self._last_single = max(self._last_single, ruling.blamed)
        self._suspects.pop(ruling.blamed, None)
        if self.fatal is not None and self.fatal.index == ruling.blamed:
            self.fatal = None
        if not self._agreement.was_not_executed(ruling.blamed):  # each new sidecar reads the log again
            log.error("command is set aside", index=ruling.blamed, cause=ruling.cause, differing=ruling.differing)
        self.on_ruled(ruling.blamed)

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
        self._look_for_undecided(agreed + 1, now)
        self._log_halt()
        if in_question:
            self.on_news()

    def _log_halt(self) -> None:
        """Not as the notes are read: each new sidecar would tell of halts that are long over."""
        if self._ahead.caught_up:
            before, self._logged_halt = self._logged_halt, self.halting.blamed if self.halting else 0
            if self._logged_halt not in (0, before):
                log.error("writes are refused", index=self._logged_halt, hint="`outlive status` says what to do")

    def _look_for_undecided(self, index: Index, now: float) -> None:
        """Tell of the first command that is not agreed, if it is in question and nothing comes of that for long."""
        executed = self._agreement.executed
        replays = executed < index - 1
        is_on_trial = executed < index == self._trying and index not in self._mine  # it may take minutes
        awaits_trial = replays or is_on_trial
        is_open = self.of(index) is None and (self.is_in_question(index) or index == self._split)
        if self._next.at != index or awaits_trial or not is_open:
            self._next, self.undecided = _Since(index, now), 0
        elif not self.undecided and now - self._next.began_at > limits.UNDECIDED_SECONDS:
            self.undecided = index
            log.error("only an operator can decide about a command", index=index, hint=OPERATOR_HINT)


STAYS_AWAY = "this copy stays away until a peer has taken its next snapshot"
OPERATOR_HINT = "a majority may have answered it, but too few copies can confirm that; see `outlive deadletter list`"
