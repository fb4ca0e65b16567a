"""The desk takes calls from the front door, has them ordered, and answers them when they were applied here and a
majority of the copies answered alike (with `answers = "first"`, without that wait).

A call that changes state becomes a `Command` and waits, by request id, until its answer here is agreed,
whichever replica proposed it and however often. It is proposed again under the same id when another leadership
begins, and when neither it nor an earlier one has come for a second. The session table makes that harmless.

What a client hears when its deadline comes (promise P6 in README.md): 503 `not_proposed` if the command never left
this replica, else 504 `outcome_unknown` with the request id. It hears so sooner where another replica can do better:
see `_sweep`.
"""

import asyncio
import random
from collections import deque
from collections.abc import Callable
from hashlib import blake2b
from typing import NamedTuple, Protocol

from outlive import limits
from outlive.ordering import Ordering
from outlive.protocols.problems import problem
from outlive.replica.admission import Admission
from outlive.replica.apply import Applied, Applier
from outlive.replica.letters import OLD_HALT, is_halt, refusal_for
from outlive.replica.reads import Read, Reads
from outlive.replica.sessions import KEY_REUSED, WINDOW_EXPIRED
from outlive.replica.tunnels import Tunnels, Upgrade
from outlive.types import Ballot, Call, Command, Index, Outcome, ReadMode, Reply, Slot
from outlive.wire import encode_batch, encode_command

ID_BYTES = 16

OVERLOADED = problem(
    503,
    "overloaded",
    "This replica holds as many requests as it may",
    "try again a little later; this attempt was not executed",
    retryable=True,
    retry_after=1,
)
TOO_SLOW = problem(
    503,
    "overloaded",
    "More requests wait for the service than it executes in time",
    "try again a little later; this attempt was not executed",
    retryable=True,
    retry_after=1,
)
NOT_READY = problem(
    503,
    "not_ready",
    "This replica is catching up or its service is down",
    "try again, or ask another replica; this attempt was not executed",
    retryable=True,
    retry_after=1,
)
NOT_KNOWN_YET = problem(
    503,
    "not_ready",
    "This replica can't tell yet what became of the request",
    "it may have been executed, so don't send it anew; ask again, or ask another replica",
    retryable=True,
    retry_after=1,
)
DISK_FULL = problem(
    507,
    "disk_full",
    "The disk of this replica is all but full",
    "ask another replica, or try again once there is room; this attempt was not executed",
    retryable=True,
    retry_after=5,
)
KEY_IN_FLIGHT = problem(
    409,
    "key_in_flight",
    "The first request with this Idempotency-Key is still under way",
    "try again a little later with the same key to get its answer",
    retry_after=1,
)


def not_proposed(request_id: bytes) -> Outcome:
    """The refusal of a command that never left this replica (P6)."""
    return problem(
        503,
        "not_proposed",
        "The request found no leader, or no room in the order, in time",
        "this attempt was not executed and may be sent again as it is",
        retryable=True,
        retry_after=1,
        request_id=request_id,
    )


def answer_kept_back(request_id: bytes) -> Outcome:
    """The refusal of a retry whose first answer may be another than this copy has now."""
    return problem(
        504,
        "outcome_unknown",
        "The first answer under this key is not known: a replay may have changed it",
        "repeat it with the same key once an operator has had writes go on; `outlive status` says how",
        request_id=request_id,
    )


def outcome_unknown(request_id: bytes) -> Outcome:
    """The refusal of a command that may have been or may yet be executed (P6)."""
    return problem(
        504,
        "outcome_unknown",
        "It is not known here yet whether the request was executed",
        "ask /.well-known/outlive/outcomes/ for its request id, or repeat it if it bore an Idempotency-Key",
        request_id=request_id,
    )


class World(NamedTuple):
    """What a replica asks of the world outside of its event loop."""

    now_ms: Callable[[], int]
    """The wall clock, in milliseconds since the epoch."""
    rng: random.Random
    """For request ids and seeds; a sidecar's can't be guessed."""


class Readiness(Protocol):
    """Whether this copy may serve clients."""

    @property
    def ready(self) -> bool:
        """The service is up and caught up."""
        ...

    @property
    def serves_stale(self) -> bool:
        """It is as far as it may go for now, and good for stale reads."""
        ...


class Waiter:
    """A command of one of our clients, until its answer may leave or its deadline comes."""

    __slots__ = (
        "applied_index",
        "born_at",
        "command",
        "deadline",
        "done",
        "executed_index",
        "fingerprint",
        "horizon",
        "leadership",
        "offered_at",
        "reply",
        "seed",
        "size",
        "taken",
    )

    def __init__(self, command: Command, deadline: float, done: Callable[[Reply], None], now: float) -> None:
        self.command = encode_command(command)
        self.fingerprint = command.fingerprint
        self.seed = command.seed
        """Tells this submission from another one under the same key, to whichever replica it was made."""
        self.deadline = deadline
        self.done = done
        self.size = len(self.command)
        self.born_at = now
        self.offered_at = now
        """When it was last proposed."""
        self.taken = False
        """The ordering has had it at least once: from then on its outcome is unknown until it is delivered."""
        self.leadership: Ballot | None = None
        """Under which it was offered last: under another one it may be forgotten, for it went to who led before."""
        self.horizon: Slot | None = None
        """The end of the log when the command first seemed lost. If it is not met up to there, it is proposed again."""
        self.applied_index: Index = 0
        """Where this copy came to it in the log, be that a repeat. The reply leaves once that much is agreed."""
        self.executed_index: Index = 0
        """Where this copy executed it, or stored a refusal in its place; 0 before that, and for a repeat.
        Say that 9 repeats 7. Then `applied_index` is 9, this is 0, and the reply tells index 7.
        It outlasts a rebuild, unlike `reply`: `_refusal_if_set_aside` looks the ruling up by it."""
        self.reply: Reply | None = None
        """This copy's answer, until a majority gave the same."""

    def is_answered_by(self, applied: Applied) -> bool:
        """Say whether what came of a command with the same request id holds for this one.

        that command is                    it holds
        this one, or a repeat of it        yes
        another try of the same request    yes, as a replay; not if it is refused for its age: ours may be younger
        another request under the key      no: ours is refused in its own turn
        """
        command = applied.command
        too_old = command.seed != self.seed and applied.outcome is WINDOW_EXPIRED
        return command.fingerprint == self.fingerprint and not too_old


class _Arrival(NamedTuple):
    """When a command of ours was taken from its client, and when it was applied."""

    born_at: float
    applied_at: float


class DeskStatistics(NamedTuple):
    """Figures for operators; the counters run since this process began."""

    in_flight: int
    in_flight_bytes: int
    submitted: int
    proposed: int
    executed: int
    replayed: int
    sessions: int
    tunnels: int
    """Those still being opened included."""


def request_id_of(key: bytes) -> bytes:
    """Return the id of every request with this Idempotency-Key."""
    return blake2b(key, digest_size=ID_BYTES).digest()


class AnswerDesk:
    """One copy's answer desk. `readiness` says whether the service is up and caught up.

    `observe` is given the seconds from each command that it takes to its answer, be that a 504.
    """

    def __init__(
        self,
        ordering: Ordering,
        applier: Applier,
        reads: Reads,
        tunnels: Tunnels,
        readiness: Readiness,
        world: World,
        observe: Callable[[float], None],
    ) -> None:
        self.pass_on: Callable[[Read], bool] = lambda read: False
        """Has another replica answer a read, if it should; says whether it does."""
        self._ordering = ordering
        self._applier = applier
        self._majority = applier.majority
        self._agreement = applier.majority.agreement
        self._reads = reads
        self._tunnels = tunnels
        self._readiness = readiness
        self._world = world
        self._observe = observe
        self._loop = asyncio.get_running_loop()
        self._admission = Admission(self._loop.time)
        self._waiters: dict[bytes, Waiter] = {}
        self._waiting_bytes = 0
        self._newest_index: Index = 0
        """The lowest index that the command which was taken last can get."""
        self._outbox: dict[bytes, Waiter] = {}
        """Commands to be proposed, by request id."""
        self._unagreed: deque[Waiter] = deque()
        """Those that were applied here, in order, and whose answers are not agreed yet."""
        self._stretch = 0
        """Of the applier, in which they were applied."""
        self._flush_scheduled = False
        self._leadership: Ballot | None = None
        """The last that was seen by the sweep."""
        self._served_at = self._loop.time()
        """When this copy was last good for anything."""
        self._last_arrival = _Arrival(0.0, 0.0)
        self._closed = False
        self._submitted = self._proposed = self._replayed = 0
        applier.on_applied = self._on_applied
        applier.on_progress = reads.release
        self._majority.on_agreed = self._on_agreed
        self._sweep()

    # --- calls -------------------------------------------------------------------------------------------------------

    def submit(
        self, call: Call, key: bytes | None, fingerprint: bytes, deadline: float, done: Callable[[Reply], None]
    ) -> None:
        """Have a call ordered and executed; `done` is called once, with its outcome or a refusal.

        `key` is the client's Idempotency-Key, `fingerprint` 16 bytes over the request it may be used for. `deadline` is
        in the event loop's time.
        """
        request_id = self._world.rng.randbytes(ID_BYTES) if key is None else request_id_of(key)
        fingerprint = fingerprint if key is not None else b""
        reply = self._refusal() or self._answer_of(request_id, fingerprint) or self._why_not_order(request_id, deadline)
        if reply is not None:
            done(reply)
            return
        command = Command(
            request_id,
            self._applier.applied,
            self._agreement.median_ms,
            self._world.rng.getrandbits(64),
            fingerprint,
            call.method,
            call.head,
            call.body,
        )
        waiter = Waiter(command, deadline, done, self._loop.time())
        self._served_at = waiter.born_at  # it may be down again before a sweep has seen it ready
        self._newest_index = self._log_end() + 1
        self._waiters[request_id] = waiter
        self._waiting_bytes += waiter.size
        self._submitted += 1
        self._offer(request_id, waiter)

    def read(self, call: Call, mode: ReadMode, at_least: Index, deadline: float, done: Callable[[Reply], None]) -> None:
        """Serve a call off the log; a linearizable or stale one not before index `at_least` is applied here."""
        passing = mode is ReadMode.PASS
        stale = mode is ReadMode.STALE and self._readiness.serves_stale
        refusal = self._refusal(serving=not (passing or stale))
        if refusal is None and not self._reads.has_room(call, mode):
            refusal = Reply(OVERLOADED, 0)
        if refusal is not None:
            done(refusal)
        elif not self.pass_on(read := Read(call, mode, at_least, deadline, done)):
            self._reads.take(read)

    def upgrade(
        self, call: Call, accept: bytes | None, deadline: float, done: Callable[[Outcome, Upgrade | None], None]
    ) -> None:
        """Ask the service for an upgrade, as `Tunnels.open` does, if there is room for one more."""
        if self._closed or self._applier.is_trying:
            done(NOT_READY, None)
        elif not self._tunnels.room:
            done(OVERLOADED, None)
        else:
            self._tunnels.open(call, accept, deadline, done)

    def outcome(self, request_id: bytes) -> Reply | None:
        """Return what came of an earlier request, if this copy has executed it and still knows.

        A copy that is not ready refuses to say that it does not know: it may not have come that far in its replay.
        It refuses, too, while its answer waits for a majority, or for an operator.
        """
        session = self._applier.sessions.find(request_id)
        if session is None:
            return None if self._readiness.ready else Reply(NOT_KNOWN_YET, 0)
        if not self._majority.may_answer(session.index) or self._majority.may_have_changed(session.index):
            return Reply(NOT_KNOWN_YET, 0)
        return Reply(session.outcome, session.index, request_id, replayed=True)

    def in_flight(self) -> int:
        """Return how many calls have not been answered."""
        return len(self._waiters) + len(self._reads)

    def statistics(self) -> DeskStatistics:
        """Return figures for operators."""
        return DeskStatistics(
            in_flight=self.in_flight(),
            in_flight_bytes=self._waiting_bytes,
            submitted=self._submitted,
            proposed=self._proposed,
            executed=self._applier.executions,
            replayed=self._replayed,
            sessions=len(self._applier.sessions),
            tunnels=len(self._tunnels),
        )

    def close(self) -> None:
        """Take no more calls; those under way are still answered."""
        self._closed = True

    def give_up(self) -> None:
        """Answer every call that waits for the order, which this replica will hear nothing of any more."""
        self.close()
        for request_id, waiter in list(self._waiters.items()):
            self._expire(request_id, waiter)
        self._reads.give_up()

    def _refusal(self, *, serving: bool = True) -> Reply | None:
        if self._closed or (serving and not self._readiness.ready):
            return Reply(NOT_READY, 0)
        if self.in_flight() >= limits.IN_FLIGHT_MAX or self._waiting_bytes >= limits.IN_FLIGHT_BYTES_MAX:
            return Reply(OVERLOADED, 0)
        return None

    def _why_not_order(self, request_id: bytes, deadline: float) -> Reply | None:
        """Return the refusal of a new command, if there is one."""
        if not self._ordering.writable:
            return Reply(DISK_FULL, 0, request_id)
        if (halt := self._applier.sessions.halt) is not None:
            may_have_run = self._applier.sessions.has_forgotten_answer(request_id)  # it must not come under a new key
            return Reply(WINDOW_EXPIRED if may_have_run else refusal_for(halt), 0, request_id)
        if self._admission.too_late(self._backlog(), deadline - self._loop.time()):
            return Reply(TOO_SLOW, 0, request_id)
        return None

    def _backlog(self) -> int:
        """Return how many commands a new one would wait for, at least."""
        return max(self._log_end() - self._applier.applied, len(self._waiters))

    def _log_end(self) -> Index:
        """Return how far the log will reach at least, with the commands that were taken here and are not ordered yet.

        If it ends at 100 and five are taken, that is 105, until the log is longer. Without those five, all who come
        during one commit would see the same short queue, and be let in.
        """
        ordered = self._ordering.last_index
        return max(ordered, min(self._newest_index, ordered + len(self._waiters)))  # one that was given up may be lost

    def _answer_of(self, request_id: bytes, fingerprint: bytes) -> Reply | None:
        """Return what a second use of a request id gets; None for a first one.

        the first use                                                   the second gets
        still has a client waiting here                                 409 `key_in_flight`
        may have had another answer, and an operator has to decide      504 `outcome_unknown`
        has an answer that is not compared yet                          409 `key_in_flight`
        was another request                                             422 `key_reused`
        was refused by a halt that is over                              OLD_HALT
        anything else                                                   the stored answer
        """
        if request_id in self._waiters:
            return Reply(KEY_IN_FLIGHT, 0, request_id)
        session = self._applier.sessions.find(request_id)
        if session is None:
            return None
        if session.fingerprint == fingerprint and self._majority.may_have_changed(session.index):
            return Reply(answer_kept_back(request_id), 0, request_id)
        if not self._majority.may_answer(session.index):
            return Reply(KEY_IN_FLIGHT, 0, request_id)
        if session.fingerprint != fingerprint:
            return Reply(KEY_REUSED, session.index, request_id)
        self._replayed += 1
        was_halted = is_halt(session.outcome) and self._agreement.was_not_executed(session.index)
        is_over = was_halted and self._applier.sessions.halt is None
        return Reply(OLD_HALT if is_over else session.outcome, session.index, request_id, replayed=True)

    # --- towards the order -------------------------------------------------------------------------------------------

    def _offer(self, request_id: bytes, waiter: Waiter) -> None:
        self._outbox[request_id] = waiter
        self._flush_soon()

    def _flush_soon(self) -> None:
        """Propose together what waits, at the end of this turn of the loop, once that is as much as is under way.

        So a lone command leaves at once, and under load the commands of half the clients share a batch, its messages
        and its fsync, while those of the other half are executed.
        """
        if not self._flush_scheduled and 2 * len(self._outbox) >= len(self._waiters):
            self._flush_scheduled = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flush_scheduled = False
        while self._outbox:
            chunk = self._take_chunk()
            if not self._ordering.propose(encode_batch([waiter.command for waiter in chunk.values()])):
                self._outbox = chunk | self._outbox  # the sweep comes back to it
                return
            now = self._loop.time()
            for waiter in chunk.values():
                waiter.offered_at, waiter.horizon, waiter.taken = now, None, True
                waiter.leadership = self._leadership
            self._proposed += len(chunk)

    def _take_chunk(self) -> dict[bytes, Waiter]:
        """Take the head of the outbox, no more than fits a batch, but one command at least."""
        chunk: dict[bytes, Waiter] = {}
        size = 0
        while self._outbox:
            request_id, waiter = next(iter(self._outbox.items()))
            size += waiter.size
            if chunk and size > limits.BATCH_BYTES_MAX:
                break
            chunk[request_id] = self._outbox.pop(request_id)
        return chunk

    def _take_back(self) -> None:
        """Forget what a service answered that is gone: it may have been wrong, and the next one says what holds.

        Nobody tells the desk of a rebuild. It sees that `Applier.stretch` has grown.
        """
        if self._stretch != self._applier.stretch:
            self._stretch = self._applier.stretch
            for waiter in self._unagreed:
                waiter.reply = None  # if its command is not executed again, it is proposed again
            self._unagreed.clear()
            self._admission.interrupt()

    def _on_applied(self, applied: Applied) -> None:
        self._take_back()
        self._admission.applied(more=applied.index < self._ordering.last_index)
        command = applied.command
        waiter = self._waiters.get(command.request_id)
        if waiter is not None and waiter.reply is None and waiter.is_answered_by(applied):
            first = self._applier.sessions.find(command.request_id)
            index = first.index if first and applied.replayed else applied.index
            has_key = bool(waiter.fingerprint)  # without one, only this desk can have sent the command twice
            by_another_try = command.seed != waiter.seed and applied.outcome is not KEY_REUSED
            replayed = has_key and (applied.replayed or by_another_try)
            waiter.reply = Reply(applied.outcome, index, command.request_id, replayed)
            waiter.applied_index, waiter.taken = applied.index, True
            waiter.executed_index = index if first and first.index == applied.index else 0
            self._outbox.pop(command.request_id, None)
            self._unagreed.append(waiter)
            self._last_arrival = _Arrival(waiter.born_at, self._loop.time())
        if self._unagreed:  # if peers were first, this one may leave now; the note that ends a retrial releases others
            self._release()
        self._reads.release()
        if self._outbox:
            self._flush_soon()

    def _on_agreed(self) -> None:
        self._release()
        self._reads.release()
        if self._outbox:
            self._flush_soon()

    def _release(self) -> None:
        """Answer those whose answer may leave: as a rule, once a majority gave it and all before it, too."""
        self._take_back()
        while self._unagreed and self._majority.may_answer(self._unagreed[0].applied_index):
            waiter = self._unagreed.popleft()
            reply = waiter.reply
            if reply is not None and self._waits(waiter):
                self._forget(reply.request_id, waiter)
                if self._majority.may_have_changed(reply.index):  # only its status was compared
                    reply = Reply(outcome_unknown(reply.request_id), 0, reply.request_id)
                waiter.done(reply)

    def _waits(self, waiter: Waiter) -> bool:
        """Say whether the client of a command that was applied has not given up."""
        return waiter.reply is not None and self._waiters.get(waiter.reply.request_id) is waiter

    def _forget(self, request_id: bytes, waiter: Waiter) -> None:
        self._observe(self._loop.time() - waiter.born_at)
        del self._waiters[request_id]
        self._outbox.pop(request_id, None)
        self._waiting_bytes -= waiter.size

    # --- deadlines ---------------------------------------------------------------------------------------------------

    def _sweep(self) -> None:
        """Look at every waiting call; one timer for all of them."""
        if self._closed and not self.in_flight():
            return
        self._loop.call_later(limits.SWEEP_SECONDS, self._sweep)
        self._take_back()
        now = self._loop.time()
        self._leadership = self._ordering.status().leadership or self._leadership
        if self._readiness.ready or self._readiness.serves_stale:
            self._served_at = now
        is_away = now - self._served_at > limits.UNPROPOSED_SECONDS_MAX
        for request_id, waiter in list(self._waiters.items()):
            # A client with a key may get the answer from another replica. Others wait while a rebuild may help.
            has_key = bool(waiter.fingerprint)
            elsewhere = is_away and waiter.taken and (has_key or self._majority.rebuilds_failed)
            waited_long = not waiter.taken and now - waiter.born_at > limits.UNPROPOSED_SECONDS_MAX
            if refusal := self._refusal_if_set_aside(waiter):
                self._forget(request_id, waiter)
                waiter.done(Reply(refusal, waiter.executed_index, request_id))
            elif now >= waiter.deadline or waited_long or elsewhere:
                self._expire(request_id, waiter)
            elif waiter.taken and waiter.reply is None and self._may_be_lost(waiter, now):
                self._propose_again(request_id, waiter)
        self._unagreed = deque(waiter for waiter in self._unagreed if self._waits(waiter))
        self._reads.sweep(ready=self._readiness.ready)
        self._flush()

    def _refusal_if_set_aside(self, waiter: Waiter) -> Outcome | None:
        """Return the refusal of a command that this copy has answered, and that is set aside now.

        The rebuild would tell the same, but too late for the client. It is a short cut, so only the letter of the
        last such ruling is kept. Others wait for the rebuild, and so does a command that got no answer here.
        """
        if (letter := self._majority.last_set_aside) is None or not waiter.executed_index:
            return None
        ruling = self._majority.rulings.of(waiter.executed_index)
        return refusal_for(letter) if ruling and ruling.blamed == letter.index else None

    def _expire(self, request_id: bytes, waiter: Waiter) -> None:
        self._forget(request_id, waiter)
        refusal = outcome_unknown(request_id) if waiter.taken else not_proposed(request_id)
        waiter.done(Reply(refusal, 0, request_id))

    def _may_be_lost(self, waiter: Waiter, now: float) -> bool:
        """While earlier ones keep coming, it only waits its turn. A second copy would slow a narrow link further."""
        last = self._last_arrival
        since = max(last.applied_at, waiter.offered_at) if last.born_at <= waiter.born_at else waiter.offered_at
        return waiter.leadership != self._leadership or now - since > limits.REPROPOSE_SECONDS

    def _propose_again(self, request_id: bytes, waiter: Waiter) -> None:
        """Offer a command again, but only once everything chosen since was applied: it may just be waiting its turn."""
        if waiter.horizon is None:
            waiter.horizon = self._ordering.status().point
        elif self._applier.point >= waiter.horizon:
            self._offer(request_id, waiter)
