"""Rulings: commands that are set aside, decided in the log.

A command may end the service, hang it, or get a different answer from every copy. No copy can judge that alone: another
one may have answered it. So copies commit themselves by *reports*, which are ordered like any command:

    "the only answer I ever gave to command i is d", or
    "I never answered command i, and won't execute it unless a majority has"

Once the reports leave no answer that a majority could have given, the command is set aside: every copy passes it over,
and one that has executed it is rebuilt without it. An answer leaves only when a majority gave it, any two majorities
share a copy, and a report is on disk before it is proposed. So a command is answered or set aside, never both,
unless an operator takes it back. A disk that was set back can break that, and a replica that sees it ends.
With `answers = "first"` no answer waits for a majority, so a client may hear one to a command that is then set aside.

`suspects` decides what this copy reports. Here is what follows from the log, and that is the same at every copy.

When the copies' answers differ, everything after the command is set aside as well, until an operator resumes: what a
service does by chance can't be kept the same.
"""

from bisect import bisect_left, insort
from collections.abc import Callable
from typing import NamedTuple

import msgspec
import structlog

from outlive.ordering import Ordering
from outlive.replica.agreement import Agreement
from outlive.replica.halts import Halts, Ruling
from outlive.replica.letters import Letter, letter
from outlive.replica.notes import (
    FOR_EVER,
    NEVER,
    LogAhead,
    Note,
    Report,
    Resume,
    SetAside,
    Unrepeatable,
    note_command,
)
from outlive.replica.reports import differing_parts, may_be_answered
from outlive.replica.retrials import IN_A_REPLAY, Retrial
from outlive.replica.sessions import SessionTable
from outlive.types import Index, ReplicaId
from outlive.wire import encode_batch, encode_command

log = structlog.get_logger(room="replica")

STAYS_AWAY = "this copy stays away until a peer has taken its next snapshot"


class _Before(NamedTuple):
    """What earlier notes have led to, as the snapshot has it that the service was last started from."""

    letters: dict[Index, Letter]
    dealt_with: frozenset[Index]
    undone: dict[ReplicaId, Index]


class Rulings:
    """What the log says about commands that can't be executed.

    `on_ruled` is told of a command that reports or an operator set aside, but not of the later ones that a halt
    refuses. A halt for an `Unrepeatable` starts after that note, where no copy has been yet, so it is not told at all.
    `on_snapshots_invalid` is told between which commands each copy's snapshots are its own, and `on_retrial` from and
    up to where all copies execute the log anew. Answers that no longer bind go straight to `Agreement.excuse`.
    """

    def __init__(
        self,
        me: ReplicaId,
        ordering: Ordering,
        ahead: LogAhead,
        agreement: Agreement,
        new_id: Callable[[], bytes],
    ) -> None:
        self.on_ruled: Callable[[Index], None] = lambda index: None
        self.on_report: Callable[[Report], None] = lambda report: None
        """Told of each report in the log, once that is judged."""
        self.on_snapshots_invalid: Callable[[Index, Index], None] = lambda first, last: None
        self.on_retrial: Callable[[Index, Index], None] = lambda first, last: None
        self.on_undone_before_log: Callable[[Index], None] = lambda at: None
        """Told that the note at `at` has undone a command from before this replica's log: no replay leaves that out."""
        self.fatal: Letter | None = None
        """The service ends soon after its answer to this command, each time: only an operator can have it undone."""
        self._before = _Before({}, frozenset(), {})
        self._me = me
        self._ordering = ordering
        self._ahead = ahead
        self._agreement = agreement
        self._new_id = new_id
        self._disowned: Unrepeatable | None = None
        """This replica's word that its copy can't be kept the same, until the log has it."""
        self._logged_halt: Index = 0
        ahead.on_begin, ahead.on_note = self._begin, self._on_note
        self._begin()  # it sets all that the notes in the log decide, such as `halts` and `retrials`

    # --- for the applier ---------------------------------------------------------------------------------------------

    def reset(self, sessions: SessionTable) -> None:
        """Another service executes the log, from where `sessions` stands."""
        self._before = _Before({**sessions.letters}, frozenset(sessions.dealt_with), {**sessions.undone})

    def remember(self, at: Index, note: Note | None, sessions: SessionTable, time_ms: int) -> None:
        """Write into `sessions` what came of the note at index `at`, if there is one, once the applier has come there.

        Notes are judged far ahead of the applier (`_on_note`). But a snapshot must hold just what those up to its own
        index have led to, for `reset` goes on from that. None is taken during a halt (see `checkpoints`).
        """
        if at in self._too_late:
            return
        if isinstance(note, SetAside) and self.is_set_aside_note(at):
            self._renew_letter(note.index, sessions)
        if isinstance(note, Resume):
            if not self.halts.is_in_force_after(at, note.index):  # else the copies still differ, or it was ignored
                dropped = sessions.letters.get(note.index)
                sessions.drop(note.index, for_good=note.for_good)
                if dropped and dropped.halts and note.index in self._single:  # an operator has undone it meanwhile
                    self._renew_letter(note.index, sessions)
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

    def _renew_letter(self, index: Index, sessions: SessionTable) -> None:
        """Older notes about a command may have replaced or dropped its letter. Then nobody could retry it."""
        kept, command = sessions.letters.get(index), self._ahead.command_at(index)
        if (kept is None or kept.cause == "alone") and command is not None and not command.is_note:
            sessions.keep(letter(index, command, "operator"))

    def _letter_of(self, at: Index, note: Unrepeatable, time_ms: int) -> Letter:
        if self.halts.is_in_force_after(at, note.index):
            return Letter(note.index, "differs", note.differing, time_ms, b"", note.request, note.body, note.since)
        return Letter(note.index, "alone", f"r{note.replica}: {note.differing}", time_ms, b"", note.request, note.body)

    def ignores(self, note: Resume) -> bool:
        """Say whether a drop would have no effect now, since things are worse than the operator has seen."""
        if not self.halts.is_in_force(note.index):
            return False
        would_lose = self._most_lack_a_write() or note.index in self._wrong_successes
        return not note.for_good or (would_lose and not note.force)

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
        singles, halted = self._single_indices, self.halts.next(first) if self.halts else FOR_EVER
        if not singles or first > singles[-1]:  # the usual case, and it is asked several times for each command
            return halted
        return min(singles[bisect_left(singles, first)], halted)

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
        return {replica: report.answer for replica, report in self.reports.get(index, {}).items()}

    # --- what this replica says ---------------------------------------------------------------------------------------

    def disown(self, note: Unrepeatable) -> None:
        """Tell that this copy can't give an agreed answer again, until the log says so.

        It does not tell of one command twice in a row, whatever differs: it stays away, and the letter is there.
        Once the letter of a single copy is dropped, it tells again. Any other drop is `Resume.for_good`.
        Even then, an operator who accepted another body has not accepted that the command fails. Without a new letter
        for that, all copies would be rebuilt for ever, and there would be nothing to drop.
        """
        told, again = self.unable.get(self._me), note.index in self._dealt_with
        if (note.undone or not again) and (told is None or told.index != note.index):
            self._disowned = msgspec.structs.replace(note, again=again)
            self.tell(self._disowned)

    def tell(self, note: Note) -> bool:
        """Have a note ordered; False if that is not possible now."""
        # This replica's own clock may be fast, and the agreed time never goes back. 0 leaves that as it is.
        time_ms = self._agreement.median_ms if self._agreement.voters.most_were_heard else 0
        command = note_command(note, self._new_id(), self._ahead.known, time_ms)
        return self._ordering.propose(encode_batch([encode_command(command)]), while_low=True)

    @property
    def is_disowning(self) -> bool:
        """Whether the log has yet to get the last `disown`."""
        return self._disowned is not None

    def disown_again(self) -> None:
        """Repeat the last `disown` if the log does not have it yet: a proposal may get lost."""
        if self._disowned is not None:
            self.tell(self._disowned)

    # --- what the log says -------------------------------------------------------------------------------------------

    def _begin(self) -> None:
        """Forget what the notes have said. Called at the start, and whenever the log is read from another place.

        a note about command i   puts i into                        and takes it out of
        Unrepeatable             `unable`                           `_dealt_with`, if it says `again`
        SetAside                 `_single`, `_taken_back`
        Resume                   `_dropped_at`, and `_dealt_with`   `unable`; `_taken_back`, unless it ends a halt
                                 if it is `for_good`

        An Unrepeatable changes nothing while i is in `_taken_back`, or in `_dealt_with` unless it says `again`.
        """
        self.reports: dict[Index, dict[ReplicaId, Report]] = {}
        """By command, the first that each replica has made."""
        self._single: dict[Index, Ruling] = {}
        """Commands that are set aside on their own, so that the writes after them go on."""
        self._single_indices: list[Index] = []
        """Their indices, ascending."""
        self.halts = Halts(self._before.letters.values())
        self._set_aside_notes: set[Index] = set()
        """Of the notes in `retrials`, those that set a command aside. The others end a halt."""
        self.retrials: dict[Index, Retrial] = {}
        """By the index of the note that had writes go on, or that set a command aside."""
        self._wrong_successes: set[Index] = set()
        """Commands that seem to have succeeded for lack of state. Held to that, no copy could start early."""
        self._dealt_with = {*self._before.dealt_with}
        """Commands of which an operator has said that writes go on."""
        self._taken_back = {index for index, one in self._before.letters.items() if one.cause == "operator"}
        """Commands that an operator has set aside, as long as they have that letter."""
        self._too_late: set[Index] = set()
        """Notes of copies that could not repeat one of those. A replica that was cut off may send one long after."""
        self._dropped_at: dict[Index, Index] = {}
        """By command, the last note that has dropped its letter."""
        self.unable = {
            replica: Unrepeatable(replica, index, b"", "", undone=True)
            for replica, index in self._before.undone.items()
        }
        """Whose copies can't give an agreed answer again."""

    def _on_note(self, at: Index, note: Note) -> None:
        if isinstance(note, Report):
            self.reports.setdefault(note.index, {}).setdefault(note.replica, note)
            self._judge(note.index)
            self.on_report(note)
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
        self._taken_back.add(index)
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
        self._agreement.excuse(index, at - 1, lost=True)  # this comes last, since it erases the command's own answer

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
        if note.index in self._taken_back:
            self._too_late.add(at)
            return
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
            self._agreement.excuse(min(excusable), at, lost=False)

    def _resume(self, at: Index, index: Index, *, for_good: bool) -> None:
        """Take writes again that were refused because of the command at `index`.

        If copies could not give the answers since then again, they are not held to them any more: the operator knows.
        But what clients were told of is lost only if most copies lack it, or should never have accepted it.
        """
        lost = self._most_lack_a_write(index) or index in self._wrong_successes
        self._wrong_successes.discard(index)  # or a copy that starts from a later snapshot would judge otherwise
        self._dropped_at[index] = at
        if not self.halts.is_in_force(index):  # else this drops the letter of the halt
            self._taken_back.discard(index)
        if for_good:
            self._dealt_with.add(index)
        if self._disowned is not None and self._disowned.index == index:
            self._disowned = None
        self.unable = {replica: unable for replica, unable in self.unable.items() if unable.index != index}
        if since := self.halts.end(at, index):
            self._agreement.excuse(since, at - 1, lost=lost)
            if self.halts.in_force is None:
                self.retrials[at] = Retrial(since, at, self._agreement.executed)
                self.on_retrial(since, at - 1)

    def _judge(self, index: Index) -> None:
        """Set a command aside if no answer to it can have had a majority, whenever that was counted."""
        electorates = self._ahead.electorates_since(index)
        reports = self.reports[index].values()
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
            insort(self._single_indices, ruling.blamed)
        if self.fatal is not None and self.fatal.index == ruling.blamed:
            self.fatal = None
        if not self._agreement.was_not_executed(ruling.blamed):  # each new sidecar reads the log again
            log.error("command is set aside", index=ruling.blamed, cause=ruling.cause, differing=ruling.differing)
        self.on_ruled(ruling.blamed)

    def log_halt(self) -> None:
        """Log a new halt. Not as the notes are read: each new sidecar would tell of halts that are long over."""
        if self._ahead.caught_up:
            before, self._logged_halt = self._logged_halt, self.halting.blamed if self.halting else 0
            if self._logged_halt not in (0, before):
                log.error("writes are refused", index=self._logged_halt, hint="`outlive status` says what to do")
