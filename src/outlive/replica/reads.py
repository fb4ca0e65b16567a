"""Calls that stay off the log: held until their read barrier is applied, then sent to the local service.

One barrier serves every read that waits at that moment; the ordering sees to that. A read is sent with the index
applied at that time. In state mode `contract` the service takes a read's `log-index` for its own position, so there a
read must never cross a write: reads take turns with the applier. The end of a handler can't be seen from here, so such
a service has to store the index before it begins to answer. It is restarted if a read is cut off before that.

A read may have seen writes that not all copies answer alike, and that may yet be undone. So its answer is held until a
majority agrees on them. A stale read waits for that only up to the index that its client names: this copy may have
failed at a write that the others have acknowledged.

A passed call may wait for reads and commands that the service makes through the front door meanwhile. So it has
connections of its own, takes no turns, and may have changed something when its answer fails to come. It is not sent
while a command is in question: that is tried alone, or a call that takes long could be what makes it fail. For the
same reason the copy that tries it serves no stale reads meanwhile; others it refuses anyway, since it is not ready.
"""

import asyncio
import functools
import re
from collections import deque
from collections.abc import Callable

import structlog

from outlive import limits
from outlive.ordering import Ordering
from outlive.protocols.canonical import delivery_bytes, read_bytes
from outlive.protocols.fields import SAFE_METHODS
from outlive.protocols.problems import problem
from outlive.replica.apply import Applier
from outlive.replica.broken_off import BAD_READ, BAD_UPSTREAM
from outlive.replica.calls import Answer, CallFailed, Fate
from outlive.replica.letters import request_line
from outlive.replica.upstream import Upstream
from outlive.types import Call, Index, Outcome, ReadMode, Reply, Slot

log = structlog.get_logger(room="replica")

NO_QUORUM = problem(
    503,
    "no_quorum",
    "No majority of the replicas confirmed that a read would be up to date",
    "try again; this attempt was not executed",
    retryable=True,
    retry_after=1,
)
READ_TIMEOUT = problem(
    504,
    "read_timeout",
    "The service did not answer in time, or this replica did not reach an agreed state that is new enough",
    "try again, or ask another replica; a read changes nothing. An answer without an end is carried by --files alone",
    retryable=True,
    retry_after=1,
)
EVENT_STREAM = problem(
    504,
    "event_stream",
    "Server-sent events are not carried here: an answer leaves once it is whole, and this one goes on",
    "give the path a route of mode `pass`, and send `Accept: text/event-stream`; or ask for the present state instead",
)
SERVICE_DOWN = problem(
    503,
    "not_ready",
    "The service behind this replica is down, or has fallen behind",
    "try again, or ask another replica; this attempt was not executed",
    retryable=True,
    retry_after=1,
)
READ_LOST = problem(
    503,
    "not_ready",
    "The service behind this replica gave no answer that may be passed on",
    "it has ended, hung up, or is being rebuilt; try again, or ask another replica; if only this read fails, its"
    " handler may raise or end the service: see `outlive logs`",
    retryable=True,
    retry_after=1,
)
PASS_UNKNOWN = problem(
    504,
    "outcome_unknown",
    "It is not known whether the service has executed the request",
    "it was passed on to the service of this replica alone; only the service can tell",
)

_WANTS_EVENTS = re.compile(rb"^accept:.*text/event-stream", re.IGNORECASE | re.MULTILINE)

NO_POINT: Slot = 1 << 62
"""The point of a read whose barrier has not come back."""


class Read:
    """One call on its way; answered once."""

    __slots__ = ("at_least", "call", "deadline", "done", "index", "mode", "point", "repeated", "stretch")

    def __init__(
        self, call: Call, mode: ReadMode, at_least: Index, deadline: float, done: Callable[[Reply], None]
    ) -> None:
        self.call = call
        self.mode = mode
        self.at_least = at_least
        self.deadline = deadline
        self.done = done
        self.point: Slot = NO_POINT
        self.index: Index = 0
        self.stretch = 0
        """Of the applier, when it was sent: the service may be another one by the time of its answer."""
        self.repeated = False
        """Its answer broke off once, and it was sent again."""

    @property
    def harmless(self) -> bool:
        """Say whether the call changes nothing, so that it may be sent again whatever became of it."""
        return self.mode is not ReadMode.PASS or self.call.method in SAFE_METHODS


class Reads:
    """The waiting room for reads. Callers ask `has_room` first."""

    def __init__(
        self,
        ordering: Ordering,
        applier: Applier,
        pool: Upstream,
        passes: Upstream,
        *,
        exclusive: bool,
    ) -> None:
        self.on_read: Callable[[Call], None] = lambda call: None
        """Told of each read that the service answers with 200, and soon."""
        self._ordering = ordering
        self._applier = applier
        self._agreement = applier.majority.agreement
        self._pool = pool
        self._passes = passes
        applier.majority.suspects.is_reading = lambda: pool.busy or pool.waiting_seconds > 0
        self._exclusive = exclusive
        pool.retries_if_running = not exclusive  # see `_on_answer`
        self._named = "", 0
        self._loop = asyncio.get_running_loop()
        self._open: dict[Read, None] = {}
        """In the order of their coming, in which they are also given up."""
        self.passing = 0
        """How many of them are passed calls."""
        self._body_bytes = 0
        self._barred: list[Read] = []
        """Reads that wait for the next barrier to be asked for."""
        self._asking = False
        """A barrier is under way, or about to be; what comes meanwhile needs the next one."""
        self._parked: list[Read] = []
        """Reads whose barrier is known and not yet applied, or that wait for their turn."""
        self._unconfirmed: deque[tuple[Index, int, Read, Reply]] = deque()
        """Answers that rest on commands which are not agreed: the last of those, and in which stretch it was."""

    def __len__(self) -> int:
        return len(self._open)

    def has_room(self, call: Call, mode: ReadMode) -> bool:
        """Say whether one more may wait. A quarter of all places is left to writes, for any client can park a read."""
        is_full = len(self._open) >= limits.IN_FLIGHT_MAX - limits.IN_FLIGHT_MAX // 4
        is_full |= mode is ReadMode.PASS and self.passing >= limits.PASSED_MAX
        return not (is_full or (call.body and self._body_bytes >= limits.IN_FLIGHT_BYTES_MAX))

    def take(self, read: Read) -> None:
        """Take a call and see to its answer."""
        self._open[read] = None
        self.passing += read.mode is ReadMode.PASS
        self._body_bytes += len(read.call.body)
        if read.mode is ReadMode.LINEARIZABLE:
            # The barrier lies no earlier, unless a disk was set back. Then the read must not miss what was answered.
            read.at_least = max(read.at_least, self._agreement.agreed)
            self._barred.append(read)
            self._ask_soon()
        else:
            read.point = 0
            self._park(read)

    def release(self) -> None:
        """Send what has become due; called whenever something was applied."""
        while self._unconfirmed:
            rests_on, stretch, read, reply = self._unconfirmed[0]
            same = stretch == self._applier.stretch
            if same and rests_on > self._agreement.may_leave:
                break
            self._unconfirmed.popleft()
            self._answer(read, reply if same else _refusal(READ_LOST))
        if not self._parked:
            return
        parked, self._parked = self._parked, []
        for read in parked:
            self._park(read)

    def sweep(self, *, ready: bool) -> None:
        """Answer those whose deadline has passed; if this copy is not ready, those that wait for it to apply more."""
        now = self._loop.time()
        for read in [read for read in self._open if read.deadline <= now]:
            self._answer(read, _refusal(self._too_late(read)))
        if not ready:
            for read in self._parked:
                self._answer(read, _down(read))
        self._parked = [read for read in self._parked if read in self._open]
        self._barred = [read for read in self._barred if read in self._open]
        self._unconfirmed = deque(unconfirmed for unconfirmed in self._unconfirmed if unconfirmed[2] in self._open)
        self.release()  # calls wait for the end of a trial, and nothing is applied at that moment

    def _too_late(self, read: Read) -> Outcome:
        if read.point == NO_POINT:
            return NO_QUORUM
        if read.mode is ReadMode.PASS and read in self._parked:
            return _down(read).outcome
        if not read.harmless:
            return PASS_UNKNOWN
        streams = read not in self._parked and _WANTS_EVENTS.search(read.call.head)
        return EVENT_STREAM if streams else READ_TIMEOUT

    def give_up(self) -> None:
        """Answer those that still wait for a barrier: none will come."""
        for read in [read for read in self._open if read.point == NO_POINT]:
            self._answer(read, _refusal(NO_QUORUM))

    def _ask_soon(self) -> None:
        """Ask for one barrier for all reads of this turn of the loop."""
        if not self._asking:
            self._asking = True
            self._loop.call_soon(self._ask)

    def _ask(self) -> None:
        barred, self._barred = self._barred, []
        self._ordering.read_barrier(lambda point: self._on_barrier(barred, point))

    def _on_barrier(self, barred: list[Read], point: Slot) -> None:
        self._asking = False
        for read in barred:
            if read in self._open:
                read.point = point
                self._park(read)
        if self._barred:
            self._ask_soon()

    def _park(self, read: Read) -> None:
        """Send a read that is due, else keep it until something more is applied."""
        applier, suspects = self._applier, self._applier.majority.suspects
        if read.mode is ReadMode.PASS:
            due = not applier.is_trying
        else:
            due = applier.running and read.point <= applier.point and read.at_least <= applier.applied
            due = due and not suspects.is_due_for_trial(applier.applied + 1)
        # A write that waits for readers to finish must not be starved by more of them.
        writing = applier.current_index or ((applier.holds or applier.is_frozen) and applier.backlog)
        if not due or (self._exclusive and writing and read.mode is not ReadMode.PASS):
            self._parked.append(read)
        elif read.mode is ReadMode.PASS:
            self._pass(read)
        else:
            self._send(read)

    def _send(self, read: Read) -> None:
        read.index, read.stretch = self._applier.applied, self._applier.stretch
        self._applier.holds += self._exclusive
        data = read_bytes(read.call.head, self._index_to_tell(), read.call.body)
        wanted = functools.partial(self._open.__contains__, read)
        sent_at = self._loop.time()
        self._pool.call(data, read.call.method, lambda answer: self._on_answer(read, answer, sent_at), wanted)

    def _index_to_tell(self) -> int:
        """Return what is applied, less the commands at its end that a `contract` service was spared.

        It may store a read's index. With that of a command which is set aside, it would be rebuilt for nothing. But
        with one below a command that it has got, it would keep that command in silence.
        """
        index, majority = self._applier.applied, self._applier.majority
        while self._exclusive and index > majority.may_hold and majority.rulings.of(index):
            index -= 1
        return index

    def _on_answer(self, read: Read, answer: Answer, sent_at: float) -> None:
        read.index = max(read.index, self._applier.last_sent)  # the service may have shown what it is just doing
        self._applier.holds -= self._exclusive
        if self._exclusive:
            if isinstance(answer, CallFailed) and answer.may_still_run and read.stretch == self._applier.stretch:
                self._applier.stop()  # the service has to end, or it may yet store this read's index after a write's
                self._applier.on_call_failed(answer)
            self._applier.advance()  # first: whoever is answered may come with another read at once
        quick = self._loop.time() - sent_at < limits.SAMPLE_SECONDS_MAX
        if quick and isinstance(answer, Outcome) and answer.status == 200:
            self.on_read(read.call)
        self._conclude(read, answer)

    def _name(self, read: Read, why: str) -> None:
        """Log a call that may have hung or ended the service, as nothing else would. Its repetitions are left out."""
        named = request_line(read.call.head), read.stretch
        if named != self._named:
            self._named = named
            kind = "passed call" if read.mode is ReadMode.PASS else "read"
            log.warning(f"a {kind} got no answer", request=named[0], why=why)

    def _pass(self, read: Read) -> None:
        read.index, read.stretch = self._applier.applied, self._applier.stretch
        data = delivery_bytes(read.call.head, b"", read.call.body)
        wanted = functools.partial(self._open.__contains__, read)
        self._passes.call(data, read.call.method, lambda answer: self._conclude(read, answer), wanted)

    def _conclude(self, read: Read, answer: Answer) -> None:
        """Answer the client; but first repeat a read whose answer broke off.

        A service that was killed in the middle of it refuses the second call, and is not to blame: one that lives and
        breaks off again is.
        """
        if isinstance(answer, CallFailed) and answer.fate is not Fate.NOT_SENT:
            self._name(read, answer.why)
        broken = isinstance(answer, CallFailed) and answer.fate is Fate.BROKEN
        if broken and read.harmless and not read.repeated and read in self._open:
            read.repeated = True
            self._park(read)
            return
        reply = _reply(read, answer)
        rests_on = self._applier.last_sent if read.mode is ReadMode.LINEARIZABLE else read.at_least
        if read.mode is not ReadMode.PASS and read.stretch != self._applier.stretch:
            self._answer(read, _refusal(READ_LOST))  # it may show what that service did wrongly
        elif read.mode is not ReadMode.PASS and rests_on > self._agreement.may_leave:
            self._unconfirmed.append((rests_on, self._applier.stretch, read, reply))
        else:
            self._answer(read, reply)

    def _answer(self, read: Read, reply: Reply) -> None:
        if read in self._open:
            del self._open[read]
            self.passing -= read.mode is ReadMode.PASS
            self._body_bytes -= len(read.call.body)
            read.done(reply)


def _reply(read: Read, answer: Answer) -> Reply:
    """Return what a client hears of an answer, or of its failing to come."""
    if not isinstance(answer, CallFailed):
        return Reply(answer, read.index)
    if answer.fate in (Fate.BROKEN, Fate.MALFORMED):
        return _refusal(BAD_READ if read.harmless else BAD_UPSTREAM)
    if answer.fate is Fate.ENDLESS:
        return _refusal(EVENT_STREAM)
    if answer.fate is Fate.NOT_SENT:
        return _down(read)
    if answer.fate is Fate.SILENT and read.harmless:
        return _refusal(READ_TIMEOUT)
    return _refusal(READ_LOST if read.harmless else PASS_UNKNOWN)


def _down(read: Read) -> Reply:
    """Refuse a read that can't be sent now. It may have been sent before, and have ended the service."""
    return _refusal(READ_LOST if read.repeated else SERVICE_DOWN)


def _refusal(outcome: Outcome) -> Reply:
    """Return an answer of our own: it shows no state, so it bears no index."""
    return Reply(outcome, 0)
