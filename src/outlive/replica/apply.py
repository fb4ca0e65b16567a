"""The delivery loop: every ordered command, in index order, exactly once, on the one lane to the service.

The loop is driven by callbacks rather than a coroutine: the next call goes out from within the callback that brought
the last answer. State that all replicas share (applied index, agreed time, session table, digest) changes only
from this loop, and is a function of the log and of the service's answers; `sessions` says where its outcomes may
differ. For a note, the loop has `Rulings.remember` change the session table.

At the ends of some batches of commands, told by `due`, the loop stands still with nothing at the service, so that a
snapshot can be taken; it goes on at `resume`.

It never decides what a failed call means. It stops there, keeps the command, and asks `on_call_failed`; `failures`
then either records an outcome for it, as a rule a 502, or has the service rebuilt to start over. Commands that were set
aside are passed over (`rulings`), and each answer is told to the peers (`agreement`).

When the service ends, and when another has started:

    `stop`             any has ended, or is given up      the calls under way are given up; all else is kept
    `lose`             its state has gone with it         the same, and `applied` is 0
    `load`, `forget`   one holds a snapshot, or nothing   the place in the log and the session table are set anew
    `assume_applied`   a `contract` one is further        the applier moves there without a call

What this replica has answered, agreed on, suspected or reported outlasts all of these. It is held to that.
"""

from collections import deque
from collections.abc import Callable
from hashlib import blake2b
from typing import NamedTuple

import msgspec

from outlive.ordering import Ordering
from outlive.protocols.canonical import delivery_bytes
from outlive.protocols.problems import problem
from outlive.replica.answers import UNKNOWN, to_request, without_fields
from outlive.replica.calls import Answer, CallFailed
from outlive.replica.halts import Ruling
from outlive.replica.histories import EMPTY_LOG, extend_log_digest
from outlive.replica.letters import Letter, letter, refusal_for
from outlive.replica.majority import Majority
from outlive.replica.notes import FOR_EVER, note_of
from outlive.replica.sessions import EXECUTE, FAILED_BEFORE, SessionTable, Verdict
from outlive.replica.upstream import Upstream
from outlive.storage.manifest import Facts
from outlive.types import NO_BASE, Batch, Command, Index, Membership, Outcome, Slot, founding
from outlive.wire import decode_batch

_HISTORY_BYTES = 16
NOBODY = founding({})
ORIGIN = bytes(_HISTORY_BYTES)
"""The digest of the empty history."""


_INJECTED = b"\r\n".join(
    [b"Outlive-Index: %d", b"Outlive-Time: %d", b"Outlive-Seed: %d", b"Outlive-Request-Id: %b", b"log-index: %d", b""]
)

OUTCOME_FORGOTTEN = problem(
    504,
    "outcome_unknown",
    "The request was executed, but its answer is not known here any more",
    "ask another replica, or look at its effect; it will not be executed again",
)


class Mark(NamedTuple):
    """A place in the log, counted in commands and in bytes."""

    commands: int
    log_bytes: int


class End(msgspec.Struct, frozen=True, gc=False):
    """What holds once a whole batch is applied."""

    point: Slot
    log_bytes: int
    log_digest: bytes
    quiet: bool
    """The service is to be left alone then, for a snapshot."""
    membership: Membership | None
    """In force from the next slot on, if the batch changed it."""


class Turn(msgspec.Struct, frozen=True, gc=False):
    """A place in the order, and its command; the last turn of a batch bears the batch's end.

    A batch without commands makes one turn that has no command and no place of its own.
    """

    index: Index
    command: Command | None
    end: End | None


class Applied(msgspec.Struct, frozen=True, gc=False):
    """A command whose turn has been: what came of it, and whether that was stored by an earlier execution."""

    index: Index
    command: Command
    outcome: Outcome
    replayed: bool


class Applier:
    """Takes entries from the ordering and applies them to the service.

    `on_applied` is told of every command, `on_call_failed` of a call without a proper answer (`Reads` tells it, too,
    of a read that a `contract` service leaves open), `on_progress` of every new point, `on_quiet` that the service is
    to be left alone until `resume(stretch)`; `due` says whether it is to be between two marks. `founders` are the
    members before any change.
    """

    def __init__(
        self,
        ordering: Ordering,
        lane: Upstream,
        majority: Majority,
        depth: int = 1,
        founders: Membership = NOBODY,
    ) -> None:
        self.on_applied: Callable[[Applied], None] = lambda applied: None
        self.on_quiet: Callable[[int], None] = self.resume
        self._in_on_quiet = False
        self.due: Callable[[Mark, Mark], bool] = lambda before, after: False
        self.on_progress: Callable[[], None] = lambda: None
        self.on_call_failed: Callable[[CallFailed], None] = lambda failed: None
        """`Failures` takes them from here."""
        self.executions = 0
        """Calls made to the service since this process began; replays count."""
        self.holds = 0
        """How many reads are at the service that must not see a write under way. Only `reads` changes it."""
        self.is_frozen = False
        """The state is final: for the last checkpoint before a stop, or at the end of a stand-in's log."""
        self.until: Index = FOR_EVER
        """No command after this one is taken: the service has to show that it outlives those before."""
        self.alone_until: Index = 0
        """Up to here, the service gets one command at a time and nothing else: calls were cut short there.

        It is never lowered, since every later replay may meet the same command."""
        self.stretch = 0
        """Grows with each stop and each new beginning: what was read off the service before may be another's now."""
        self._origin = Facts(NO_BASE, founders, 0, ORIGIN, True, 0, EMPTY_LOG)
        self._ordering = ordering
        self._lane = lane
        self.majority = majority
        majority.ahead.on_news = majority.suspects.on_news = self.advance
        majority.last_sent = lambda: self.last_sent
        lane.patient = self._is_patient
        lane.lets_finish = True
        self._depth = depth
        self.running = False
        """The service stands where this says it does; until then nobody may rely on that."""
        self._troubled = False
        """A call failed, and it is not settled yet what becomes of its command."""
        self._generation = 0
        """Grows with `stretch` and with each failed call: no answer to an earlier call is taken for a later one."""
        self.forget()

    @property
    def mark(self) -> Mark:
        """How much of the log is applied."""
        return Mark(self.applied, self.log_bytes)

    def forget(self) -> None:
        """Go back to the beginning: nothing is applied. The service must be as fresh."""
        self.load(self._origin, SessionTable())

    def load(self, facts: Facts, sessions: SessionTable) -> None:
        """Stand where a snapshot was taken. The service must hold its state."""
        self.applied: Index = facts.base.index
        self.point: Slot = facts.base.slot
        self.digest = facts.digest
        self.digest_complete = facts.digest_complete
        """False once a command was passed over whose outcome is not known: then the digest compares with nothing."""
        self.time_ms = self._sent_time_ms = facts.time_ms
        """The agreed time at `applied`."""
        self.membership = facts.membership
        """In force after `point`."""
        self.log_bytes = facts.log_bytes
        self._log_digest = self._fetched_digest = facts.log_digest
        self.sessions = sessions
        self._todo: deque[Turn] = deque()
        self._fetched: Slot = facts.base.slot
        self._fetched_mark = Mark(facts.base.index, facts.log_bytes)
        self._sent: deque[Turn] = deque()
        self._sent_ids: set[bytes] = set()
        self._troubled = self._quiet = False
        self._generation += 1
        self.stretch += 1
        self.majority.restart(self.point, self.applied, self.membership, sessions)
        self.majority.histories.restart(self.applied, self.known_digest)
        self.majority.logs.restart(self.point, self._log_digest)

    @property
    def known_digest(self) -> bytes:
        """The digest of the history; nothing if it compares with no other."""
        return self.digest if self.digest_complete else b""

    def facts(self) -> Facts:
        """Return what a snapshot has to tell of the present place, which must be the end of a batch."""
        base = self._ordering.base_at(self.point)
        assert base.index == self.applied, (base, self.applied)
        answers, log = (self.digest, self.digest_complete), (self.log_bytes, self._log_digest)
        return Facts(base, self.membership, self.time_ms, *answers, *log)

    def lose(self) -> None:
        """The service is gone, and with it all it held: no read is due before it is back.

        The session table and `Agreement.executed` still tell of the old one, until `load`. The copy is not ready then.
        """
        self.stop()
        self.applied = self.point = 0

    def assume_applied(self, index: Index) -> bool:
        """Take as applied what the service says it has applied, up to `index`, without executing it again.

        The request ids are remembered, so that a retry is not executed either; what came of them is not known any more.
        The log may be long: call it again until it returns True.
        """
        if not self._todo and not self._refill():
            return True
        while self._todo and self.applied < index:
            turn = self._todo.popleft()
            verdict = self._verdict_on(turn)
            if turn.command is None or verdict.outcome is not None:
                self._take(turn, verdict)
            else:
                self._finish(turn, turn.command, OUTCOME_FORGOTTEN, UNKNOWN)
        return self.applied >= index

    def _is_patient(self) -> bool:
        """Say whether the call at the service gets more than `call_seconds`, since it is known to end.

        Without a command, the call is GET /last-index, which may wait for a write of the last service.
        In a scan the service has a state that no other had, so their answers don't show that the call ends.
        """
        agreement = self.majority.agreement
        return not self._sent or (agreement.is_known_to_finish(self.current_index) and not agreement.scanning)

    def start(self) -> None:
        """Apply from here on."""
        self.running = True
        self.advance()

    def stop(self) -> None:
        """Apply nothing more; answers under way are ignored, and their commands are taken again at the next start."""
        self.running = self._troubled = self._quiet = False
        self._generation += 1
        self.stretch += 1
        self._todo.extendleft(reversed(self._sent))
        self._sent.clear()
        self._sent_ids.clear()
        self._sent_time_ms = self.time_ms

    def resume(self, stretch: int) -> None:
        """Go on after a quiet moment, unless that moment is over for other reasons."""
        if stretch == self.stretch:
            self._quiet = False
            if not self._in_on_quiet:  # else `advance` follows anyway, and each such moment would deepen the stack
                self.advance()

    def advance(self) -> None:
        """Apply what there is, as far as the service may have it.

        it waits for       since                                  until
        `ahead.known`      the command is delivered               the notes in the log are read that far
        `holds`            a read needs it                        the read is answered
        `is_frozen`        a stop or a stand-in needs it          the stop tries again, or for good
        `until`            the inquest has the service rest       the inquest goes on
        `_quiet`           a checkpoint is due                    `resume`
        `_troubled`        a call has failed                      `settle`, or a rebuild
        `suspects.let_in`  it is in question, or a ruling is due  its turn here, or a ruling
        `_may_follow`      other commands are at the service      they are answered, or a pipeline takes it
        """
        while self.running and not (self._troubled or self._quiet) and len(self._sent) < self._depth:
            if not self._todo and not self._refill():
                return
            turn = self._todo[0]
            if turn.index > min(self.majority.ahead.known, self.until):
                return  # the notes in the log are not read that far, or an inquest has it rest
            verdict = self._verdict_on(turn)
            if self.holds or self.is_frozen or (self._sent and not self._may_follow(turn, verdict)):
                return
            if verdict.is_compared and turn.command and not self.majority.suspects.let_in(turn.index):
                return  # asked last, since a suspect is on trial once it is let in
            self._take(self._todo.popleft(), verdict)

    def settle(self, outcome: Outcome) -> None:
        """Record `outcome` for the oldest command at the service, and go on."""
        self._troubled = False
        turn = self._sent.popleft()
        assert turn.command is not None
        self._sent_ids.discard(turn.command.request_id)
        outcome = self.majority.as_recorded(turn.index, outcome)
        digest = to_request(turn.command.request_id, self.majority.digest_of(outcome))
        self._finish(turn, turn.command, outcome, digest)
        self.advance()

    @property
    def current_index(self) -> Index:
        """The index of the oldest command at the service; 0 when there is none."""
        return self._sent[0].index if self._sent else 0

    @property
    def current_command(self) -> Command | None:
        """The one at `current_index`."""
        return self._sent[0].command if self._sent else None

    @property
    def is_trying(self) -> bool:
        """Whether commands are tried alone, or wait for that. They would get the blame for streams and passed calls."""
        suspects = self.majority.suspects
        has_suspects = self.applied < self.alone_until and not suspects.undecided  # those wait for the operator, too
        return suspects.is_deciding or has_suspects or self.until != FOR_EVER

    @property
    def last_sent(self) -> Index:
        """The last command that the service may have seen."""
        return self._sent[-1].index if self._sent else self.applied

    @property
    def in_flight(self) -> int:
        """How many commands the lane has: at the service, or waiting for a connection to it."""
        return len(self._sent)

    def waiting(self, index: Index) -> Command | None:
        """Return the command at `index` if it was fetched and is not taken yet."""
        return next((turn.command for turn in self._todo if turn.index == index), None)

    @property
    def backlog(self) -> int:
        """How many fetched turns wait."""
        return len(self._todo)

    # --- one command -------------------------------------------------------------------------------------------------

    def _refill(self) -> bool:
        """Fetch the next batches; False when there are none."""
        entries = self._ordering.entries(self._fetched)
        for entry in entries:
            self._fetched = entry.point
            end = self._end_of(entry.point, entry.batch)
            commands = decode_batch(entry.batch) if entry.batch.size else []
            for index, command in enumerate(commands, entry.first_index):
                self._todo.append(Turn(index, command, end if index == self._fetched_mark.commands else None))
            if not commands:
                self._todo.append(Turn(0, None, end))
        return bool(entries)

    def _end_of(self, point: Slot, batch: Batch) -> End:
        before = self._fetched_mark
        after = self._fetched_mark = Mark(before.commands + batch.size, before.log_bytes + len(batch.payload))
        self._fetched_digest = extend_log_digest(self._fetched_digest, batch)
        if self.majority.agreement.in_contract_state:
            self.majority.reached.note(point, self._fetched_digest)
        return End(point, after.log_bytes, self._fetched_digest, self.due(before, after), Membership.of(batch))

    def _verdict_on(self, turn: Turn) -> Verdict:
        """Decide what is to be done about the command of a turn, given everything before it."""
        index, command = turn.index, turn.command
        if command is None:  # the end of an empty batch: there is nothing to refuse, and nothing is sent
            return EXECUTE
        if command.is_note:
            return self.majority.heed(index)
        verdict = self.sessions.judge(index, command)
        if verdict is not EXECUTE:
            return verdict
        ruling = self.majority.rulings.of(index)
        if ruling is None:
            failure = self.majority.agreement.failure_if_left_out(index)
            if not failure:
                return EXECUTE
            # The same bytes as if it was executed, for a retrial hashes them.
            return Verdict(FAILED_BEFORE, final=True, digest=to_request(command.request_id, failure))
        return self._refuse(index, command, ruling)

    def _refuse(self, index: Index, command: Command, ruling: Ruling) -> Verdict:
        """Return the verdict on a command that is set aside. Only the one that is to blame gets a letter."""
        kept = self.sessions.letters.get(ruling.blamed)
        if kept is None and ruling.blamed != index:  # this copy has executed that one, and is about to be rebuilt
            nameless = Letter(ruling.blamed, ruling.cause, ruling.differing, command.time_ms, b"", b"", b"")
            return Verdict(refusal_for(nameless), final=True)
        dead_letter = kept or letter(index, command, ruling.cause, ruling.differing)
        return Verdict(refusal_for(dead_letter), final=True, letter=dead_letter)

    def _may_follow(self, turn: Turn, verdict: Verdict) -> bool:
        """Say whether a turn may follow those at the service. What is not executed waits, to keep indices in order."""
        command = turn.command
        ahead = self._sent[-1].end
        if self._lane.single_use or self._sent[0].index <= self.alone_until or (ahead is not None and ahead.quiet):
            return False
        suspects = self.majority.suspects
        if command is None or verdict.outcome is not None or suspects.is_in_question(turn.index):
            return False
        if suspects.is_in_question(self._sent[0].index) or self.majority.is_call_kept(turn.index):
            return False
        return command.request_id not in self._sent_ids

    def _take(self, turn: Turn, verdict: Verdict) -> None:
        index, command = turn.index, turn.command
        if command is None:
            self._reach(turn.end)
            return
        assert index == self.applied + len(self._sent) + 1, (index, self.applied)
        if verdict.letter is not None:
            self.sessions.keep(verdict.letter)
        if verdict.outcome is None:  # it is executed
            self._send(turn, command)
        elif verdict.final:  # it is passed over, and that outcome is stored for retries
            self._finish(turn, command, verdict.outcome, verdict.digest)
        else:  # a note, a repeat or a refusal: no outcome is stored
            self.majority.rulings.remember(index, note_of(command), self.sessions, self.time_ms)
            self._record(turn, command, verdict.outcome, verdict.digest, replayed=verdict.replayed)

    def _send(self, turn: Turn, command: Command) -> None:
        index = turn.index
        self._sent.append(turn)
        self._sent_ids.add(command.request_id)
        self._sent_time_ms = max(self._sent_time_ms, self.time_ms, command.time_ms)
        self.executions += 1
        self.majority.before_sending(index)
        generation = self._generation
        if self.majority.suspects.is_in_question(index):
            self._lane.renew()  # or its failure could be that of the connection
        facts = (index, self._sent_time_ms, command.seed, command.request_id.hex().encode(), index)
        data = delivery_bytes(command.head, _INJECTED % facts, command.body)
        self._lane.call(data, command.method, lambda answer: self._on_answer(generation, answer))

    def _on_answer(self, generation: int, answer: Answer) -> None:
        if generation != self._generation:
            return
        if isinstance(answer, CallFailed):
            self._troubled = True
            self._generation += 1  # what was sent after it fails with it
            self._lane.reset()  # and what was called since its connection closed is not sent
            self.on_call_failed(answer)
        else:
            self.settle(answer)

    def _finish(self, turn: Turn, command: Command, outcome: Outcome, digest: bytes) -> None:
        # What was forgotten counts for nothing, or its request id could be forgotten here earlier than elsewhere.
        shared_bytes = 0 if digest == UNKNOWN else self.majority.digest_of.shared_bytes(outcome)
        self.sessions.store(turn.index, command, self.majority.digest_of.to_store(outcome), shared_bytes)
        self._record(turn, command, outcome, digest)

    def _record(self, turn: Turn, command: Command, outcome: Outcome, digest: bytes, *, replayed: bool = False) -> None:
        """Take what came of a command. `digest` is of its answer, and `self.digest` of all history."""
        self.applied = turn.index
        self.time_ms = max(self.time_ms, command.time_ms)
        self.digest = extend_digest(self.digest, turn.index, command, digest)
        self.digest_complete &= digest != UNKNOWN
        self.majority.histories.record(turn.index, self.known_digest)
        self.majority.record(turn.index, command, outcome, digest, more=bool(self._sent or self._todo))
        self._reach(turn.end)  # nothing so far may call `advance`: a write would slip into the snapshot that is due
        stretch = self.stretch
        quiet = self._quiet = self.running and turn.end is not None and turn.end.quiet
        self.on_applied(Applied(turn.index, command, outcome, replayed))
        if quiet:
            self._in_on_quiet = True
            self.on_quiet(stretch)  # it may `resume` at once
            self._in_on_quiet = False

    def _reach(self, end: End | None) -> None:
        if end is not None:
            self.point, self.log_bytes, self._log_digest = end.point, end.log_bytes, end.log_digest
            self.majority.logs.record(end.point, end.log_digest)
            if end.membership is not None and end.membership.follows(self.membership):
                self.membership = end.membership
            self.on_progress()


def extend_digest(digest: bytes, index: Index, command: Command, answer: bytes) -> bytes:
    """Chain one step of history: place, command, and the digest of its answer.

    The fields are left out, since replicas may for a while differ in which ones they compare.
    """
    lengths = b"%d %d %d " % (index, len(command.head), len(command.body))
    step = b"".join((digest, lengths, command.request_id, command.head, command.body, without_fields(answer)))
    return blake2b(step, digest_size=_HISTORY_BYTES).digest()
