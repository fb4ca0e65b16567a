"""HTTP to the service: one lane for ordered calls, a few connections for those that stay off the log.

A connection has one call at a time, or as many as `depth` says. The next goes out from within the callback that took
the last answer, so the loop is not asked in between. A call ends in an `Outcome` or in a `CallFailed` that says what is
known of its fate; what follows from that is for the caller to decide. Nothing is sent twice here, but for a safe call
that found a kept connection closed under it.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import errno
import functools
import math
import os
import re
import socket
from collections import deque
from collections.abc import Callable
from typing import NamedTuple, TypeVar, cast

from outlive import limits
from outlive.addresses import split_address
from outlive.protocols.fields import SAFE_METHODS, HttpLimits
from outlive.protocols.responses import BadResponse, ResponseParser
from outlive.replica.service import Service
from outlive.types import Outcome

RESTARTING = "the service is being restarted"
BODILESS_METHODS = frozenset((*SAFE_METHODS, b"DELETE"))
"""Services may not read a body that comes with these, and then execute it as the next request."""
READ_WITH_HEAD_BYTES = 4096
"""A server that closes with more of a body unread resets the connection. That cuts a large answer at some copies and
not at others, so it is not told to close then."""
FINISH_SECONDS = 1.0
"""Where nothing tells when the service is done with a call, it is once nothing has come for so long."""
_LOOSE_FRAMING = re.compile(rb"^server: .* Python/\S+\r$", re.IGNORECASE | re.MULTILINE)
"""Python's `http.server` leaves framing to its handlers, so its connections are used once. A body that one has not read
would begin the next call, and one that it sends with a 204 the next answer."""
_GUNICORN = re.compile(rb"^server: gunicorn", re.IGNORECASE | re.MULTILINE)
"""Its older versions, 23 among them, send the body that a handler gives to a 204 or 304, and nothing announces it."""
_UVICORN_REFUSAL = b"\r\n\r\nInvalid HTTP request received."
"""How uvicorn's answer ends to a call that it can't parse. It sends that at once, even in the middle of another."""


class Fate(enum.Enum):
    """What is known of a call that got no proper answer."""

    NOT_SENT = "nothing was sent: the service takes no connection or has ended, or the call was given up before"
    LOST = "the connection ended before an answer began that is surely this call's"
    UNANSWERED = "the same, of a connection that was opened for this call: it was not closed for being idle"
    BROKEN = "the connection ended in the middle of the answer"
    MALFORMED = "the answer broke the protocol, or a bound"
    SILENT = "no answer within the time allowed"
    ENDLESS = "the answer is a stream of events that goes on"


class CallFailed(NamedTuple):
    """A call without a proper answer."""

    fate: Fate
    why: str
    status: int = 0
    """With which an answer began that is BROKEN or MALFORMED; 0 if it has no status line."""


Answer = Outcome | CallFailed

P = TypeVar("P", bound=asyncio.Protocol)


def _may_send_more(outcome: Outcome) -> bool:
    """Say whether this server is known to send bytes after such an answer, which would be taken for the next one."""
    if b" python/" in outcome.head.lower() and _LOOSE_FRAMING.search(outcome.head):  # the pattern alone is slow
        return True
    return outcome.status in (204, 304) and bool(_GUNICORN.search(outcome.head))


def _left_in(transport: asyncio.Transport) -> bytes:
    """Return what had come before a reset. If a write meets that first, the loop reads no more.

    A service that refuses a large request at once would seem to have hung up, at some copies and not at others.
    """
    own, pieces = transport.get_extra_info("socket"), []
    with contextlib.suppress(OSError):  # the reset itself, behind the last byte
        while own is not None and (piece := os.read(own.fileno(), 1 << 16)):
            pieces.append(piece)
    return b"".join(pieces)


async def connect(
    address: tuple[str, int], factory: Callable[[], P], may_wait: Callable[[], bool] = lambda: False
) -> P | CallFailed:
    """Return a new connection to the service, or how that failed: nothing was sent.

    The listen queue of a busy service may be full. It is tried again as long as the caller `may_wait`.
    """
    loop = asyncio.get_running_loop()
    while True:
        try:
            async with asyncio.timeout(limits.SERVICE_CONNECT_SECONDS_MAX):
                return (await loop.create_connection(factory, *address))[1]
        except TimeoutError:
            if not may_wait():
                return CallFailed(Fate.NOT_SENT, "the service accepts no connection: it is busy, or hangs")
        except OSError as error:
            if error.errno not in (errno.EMFILE, errno.ENFILE):
                return CallFailed(Fate.NOT_SENT, f"cannot connect to the service: {error.strerror or error!r}")
        await asyncio.sleep(limits.SWEEP_SECONDS)  # our own lack of descriptors says nothing about the service


class Connection(asyncio.Protocol):
    """One kept-alive connection to the service, with at most `depth` calls on it, answered in order."""

    def __init__(
        self, http: HttpLimits, depth: int, is_dying: Callable[[], bool], *, lets_finish: bool, is_proxied: bool = False
    ) -> None:
        self._lets_finish = lets_finish
        self._is_proxied = is_proxied
        self._finishing: Answer | None = None
        """What the call will end in, once the service is done with it. What it still sends is thrown away."""
        self._received_at = 0.0
        """When the last of that came."""
        self._depth = depth
        self._is_dying = is_dying
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._parser = ResponseParser(http)
        self._calls: deque[Callable[[Answer], None]] = deque()
        self._unsent: list[bytes] = []
        """Requests of this turn of the loop: one write, and one wake-up of the service, for all of them."""
        self.moved_at = self._loop.time()
        """When the connection last came into use, or brought an answer."""
        self._events_seen_at = float("-inf")
        """When the answer under way was first seen to be a stream of events."""
        self._aborted = False
        self._used = False
        """It has brought an answer."""
        self._sent_body = False
        """The last call had one."""
        self._sent_last = False
        """No other call may follow here: the service was told so, may send too much, or is left to finish."""

    @property
    def open(self) -> bool:
        """Say whether the connection stands, with no fear that the service is just closing it for being idle."""
        return (
            self._transport is not None
            and not self._transport.is_closing()
            and (bool(self._calls) or self._loop.time() - self.moved_at < limits.SERVICE_IDLE_SECONDS_MAX)
        )

    @property
    def busy(self) -> bool:
        """Say whether a call is on its way."""
        return bool(self._calls)

    @property
    def room(self) -> bool:
        """Say whether one more call may be sent now: the answer that has begun may be the last."""
        return len(self._calls) < self._depth and self._parser.keep_alive and not self._sent_last

    def call(self, data: bytes, method: bytes, done: Callable[[Answer], None]) -> None:
        """Send a request; `done` is called once, from a later event."""
        self._parser.expect(method)
        body_bytes = len(data) - data.find(b"\r\n\r\n") - 4
        self._sent_body = body_bytes > 0
        if self._sent_body and method in BODILESS_METHODS:
            self._sent_last = True
            if body_bytes <= READ_WITH_HEAD_BYTES or not self._lets_finish:
                data = data.replace(b"\r\n", b"\r\nConnection: close\r\n", 1)
        if method == b"HEAD":
            self._sent_last = True  # some services send the body all the same, which would begin the next answer
        if not self._calls:
            self.moved_at = self._loop.time()
            self._write(data)
        else:
            if not self._unsent:
                self._loop.call_soon(self._flush)
            self._unsent.append(data)
        self._calls.append(done)

    def expire(self, now: float, seconds_max: float, events_seconds_max: float) -> None:
        """Give up the calls if no answer has come for so long, and the connection if it is not used.

        Some services serve one connection after the other: the next one would wait for ever.
        """
        if self._parser.in_events and self._events_seen_at < self.moved_at:
            self._events_seen_at = now
        worked = (now if self._finishing is None else self._received_at) - self.moved_at
        if self._finishing is not None and now - max(self._received_at, self.moved_at) > FINISH_SECONDS:
            self._finish(self._finishing)
        elif self._parser.in_events and now - self._events_seen_at > events_seconds_max:
            self._fail(CallFailed(Fate.ENDLESS, "server-sent events go on"))
        elif self._calls and worked > seconds_max:
            self._fail(CallFailed(Fate.SILENT, f"no answer in {seconds_max:g} s"))
        elif not self._calls and now - self.moved_at > limits.SERVICE_IDLE_SECONDS_MAX:
            self.abort()

    def retire(self) -> None:
        """End the connection once its calls are answered."""
        self._sent_last = True
        if not self._calls:
            self.abort()

    def abort(self) -> None:
        """Drop the connection; calls on it fail."""
        self._aborted = True
        if self._transport is not None:
            self._transport.abort()

    def _flush(self) -> None:
        unsent, self._unsent = self._unsent, []
        self._write(b"".join(unsent))

    def _write(self, data: bytes) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(data)

    # --- asyncio.Protocol --------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the transport."""
        self._transport = cast("asyncio.Transport", transport)  # uvloop's transports are of no asyncio class

    def data_received(self, data: bytes) -> None:
        """Take bytes of answers."""
        if self._finishing is not None:
            self._received_at = self._loop.time()
            return
        if (self._is_proxied or not (self._used or self._parser.started)) and self._is_dying():
            # A connection waits in the queue of the listening socket, from which an empty new worker may have taken it.
            # One to a proxy outlasts the worker, so any answer may be the new one's, or cut short and yet look whole.
            self._fail(CallFailed(Fate.LOST, "the service ended before an answer came that is surely its own"))
            return
        if len(self._calls) > 1 and data.endswith(_UVICORN_REFUSAL) and b"HTTP/1.1 400 " in data:
            self._fail(CallFailed(Fate.LOST, "the service refused a later call, perhaps in the middle of this answer"))
            return
        try:
            outcome = self._parser.feed(data)
            while outcome is not None:
                if not self._parser.keep_alive and self._may_be_early(outcome):
                    self._fail(CallFailed(Fate.LOST, "a refusal that ends the connection may be of a later call"))
                    return
                self.moved_at = self._loop.time()
                if self._may_go_on(outcome) and self._transport is not None:
                    self._let_finish(outcome)
                    # Whatever it makes of an unread body comes before the next call then, at all copies.
                    with contextlib.suppress(OSError):
                        self._transport.write_eof()
                    return
                # After a failure many a service closes without saying so (uvicorn): a call sent there would be lost.
                # Others refuse without reading the body (http.server), and take it for the start of the next call.
                spoiled = self._sent_last or outcome.status >= (400 if self._sent_body else 500)
                spoiled = spoiled or _may_send_more(outcome)
                ending = (spoiled and len(self._calls) == 1) or not self._parser.keep_alive
                if ending and self._transport is not None:
                    self._transport.close()
                self._used = True
                self._calls.popleft()(outcome)
                outcome = self._parser.feed(b"") if self._calls else None
            if self._parser.started:
                self._acknowledge()
        except BadResponse as error:
            failed = CallFailed(Fate.MALFORMED if self._answering else Fate.LOST, str(error), self._parser.status)
            if self._lets_finish and failed.fate is Fate.MALFORMED and len(self._calls) == 1:
                self._let_finish(failed)
            else:
                self._fail(failed)

    def _may_go_on(self, outcome: Outcome) -> bool:
        if not (self._lets_finish and len(self._calls) == 1):
            return False
        return _may_send_more(outcome) and bool(self._parser.keep_alive or self._parser.take_rest())

    def _let_finish(self, answer: Answer) -> None:
        self._finishing, self._received_at, self._sent_last = answer, self._loop.time(), True

    def _finish(self, answer: Answer) -> None:
        self.abort()
        self._finishing = None
        self._calls.popleft()(answer)

    def _may_be_early(self, last: Outcome) -> bool:
        """Say whether a last answer may be to a later call: uvicorn refuses at once what it can't parse."""
        return last.status >= 400 and len(self._calls) > 1

    def _acknowledge(self) -> None:
        """Have the kernel acknowledge at once what came.

        Many services send the head of an answer by itself, and the body only once that is acknowledged (Nagle's
        algorithm), which the kernel puts off for 40 ms.
        """
        own = None if self._transport is None else self._transport.get_extra_info("socket")
        if own is not None:  # a simulated connection has none
            own.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)

    def connection_lost(self, exc: Exception | None) -> None:
        """Learn what the end of the connection means for the calls on it."""
        transport, self._transport = self._transport, None
        if exc is not None and self._calls and transport is not None and (rest := _left_in(transport)):
            self.data_received(rest)
        if self._finishing is not None:
            self._finish(self._finishing)
            return
        try:
            outcome = self._parser.eof(unread=exc is not None and self._sent_body)
        except BadResponse as error:
            self._fail(CallFailed(Fate.BROKEN if self._answering else self._lost, str(error), self._parser.status))
            return
        if outcome is not None and self._calls and not self._may_be_early(outcome):
            # An answer that ends with its connection looks whole if we cut it, or the service died meanwhile.
            # A refusal may end by a reset, as chance has it: the service has not read all of the body (Node).
            broken = (exc is not None and outcome.status < 400) or self._aborted or self._is_dying()
            cut_off = CallFailed(Fate.BROKEN, "the answer was cut off", outcome.status)
            self._calls.popleft()(cut_off if broken else outcome)
            self._used = True  # the service did not hang up on the calls after that one
        self._fail(CallFailed(self._lost, "the service closed the connection without an answer"))

    @property
    def _answering(self) -> bool:
        """Say whether what came last is surely of the awaited answer.

        On a connection that was used before, it may be the rest of the one before: some send a body with a 204.
        """
        return bool(self._parser.status) or (self._parser.started and not self._used)

    @property
    def _lost(self) -> Fate:
        return Fate.LOST if self._used else Fate.UNANSWERED

    def _fail(self, failed: CallFailed) -> None:
        """End the connection, and with it the calls: the first of them as `failed`, any others as LOST."""
        self.abort()
        self._finishing = None
        while self._calls:
            self._calls.popleft()(failed)
            failed = CallFailed(Fate.LOST, failed.why)


class _Waiting(NamedTuple):
    data: bytes
    method: bytes
    done: Callable[[Answer], None]
    retry: bool
    wanted: Callable[[], bool]


class Upstream:
    """Calls to the service at `address` ("host:port") over at most `connections_max` connections, `depth` on each.

    With one connection, calls are sent in the order in which they are made. With `retry_lost`, a call of a safe method
    (RFC 9110 §9.2.1) that was lost on a kept connection is sent once more on a fresh one. A stream of events is given
    up if it goes on for longer than `events_seconds_max`.
    """

    def __init__(
        self,
        address: str,
        http: HttpLimits,
        connections_max: int,
        *,
        depth: int = 1,
        retry_lost: bool = False,
        seconds_max: float | None = None,
        events_seconds_max: float = math.inf,
    ) -> None:
        self.patient: Callable[[], bool] = lambda: False
        """Whether calls get more time: another copy has answered the command, so it is known that they end."""
        self.is_dying: Callable[[], bool] = lambda: False
        """Whether the service has died, or is just about to."""
        self.is_proxied: Callable[[], bool] = lambda: False
        """Whether connections lead to a proxy in front of the process with the state."""
        self.gives_way_to: Upstream | None = None
        """While a call waits there, no connection is kept here: some services serve one until it ends."""
        self.lets_finish = False
        """After an answer that is malformed, or that more may follow, wait until the service closes or is quiet.

        Cut off, its handler would stop elsewhere at each copy.
        """
        self.single_use = False
        """Each call gets a connection of its own: the service closes kept ones without an answer."""
        self._address = split_address(address)
        self._http = http
        self._connections_max = connections_max
        self._depth = depth
        self._retry_lost = retry_lost
        self._seconds_max = seconds_max
        self._events_seconds_max = events_seconds_max
        self._loop = asyncio.get_running_loop()
        self._with_room: list[Connection] = []
        """Connections that had room for a call when last used, and may have closed since. The last is used next."""
        self._full: dict[Connection, None] = {}
        """Those without, in the order in which they came to be so."""
        self._connecting: dict[asyncio.Task[None], float] = {}
        """With the time at which each began."""
        self.heard_at = float("-inf")
        """When the service last answered."""
        self._slow_at = float("-inf")
        """When a call was last seen to take long."""
        self._resets = 0
        """A connection that was asked for before the last reset must carry nothing: its call has been given up."""
        self._queue: deque[_Waiting] = deque()
        self._swept_at = self._loop.time()
        self._woke_at = float("-inf")
        self._sweeper = self._loop.call_later(limits.SERVICE_WATCH_SECONDS, self._sweep)

    def watch(self, service: Service) -> None:
        """Take no answer that may come from a successor of this service's process."""
        self.is_dying, self.is_proxied = service.is_dying, lambda: service.is_proxied

    def call(
        self, data: bytes, method: bytes, done: Callable[[Answer], None], wanted: Callable[[], bool] = lambda: True
    ) -> None:
        """Send a request as soon as a connection has room, if it is still `wanted` by then.

        `done` is called once, from a later event.
        """
        self._start(_Waiting(data, method, done, self._retry_lost and method in SAFE_METHODS, wanted))

    @property
    def waiting_seconds(self) -> float:
        """How long the oldest call has waited for a connection, an answer, or the one before it; 0 if there is none."""
        now = self._loop.time()
        sent = (each.moved_at for each in (*self._full, *self._with_room) if each.busy)
        return now - min((*sent, *self._connecting.values()), default=now)

    @property
    def busy(self) -> bool:
        """Whether a call is on its way."""
        return any(each.busy for each in (*self._full, *self._with_room))

    @property
    def has_just_woken(self) -> bool:
        """Whether the machine stood still a moment ago. A server then finds its kept connections idle for too long."""
        return self._loop.time() - self._woke_at < limits.CALL_SECONDS

    def was_busy_since(self, time: float) -> bool:
        """Say whether a call is on its way, or a slow one was since then."""
        return self.busy or self._slow_at > time

    @property
    def connected(self) -> bool:
        """Whether the service has a connection to look after."""
        return bool(self._full or self._connecting) or any(each.open for each in self._with_room)

    def renew(self) -> None:
        """Have the next call go out on a fresh connection, unless others are on their way."""
        while self._with_room and not self._with_room[-1].busy:
            self._with_room.pop().abort()

    def reset(self) -> None:
        """Drop every connection and every call on or before one; they fail, and none of them is sent any more."""
        self._resets += 1
        waiting, self._queue = self._queue, deque()
        for connection in (*self._full, *self._with_room):
            connection.abort()
        self._with_room.clear()
        self._full.clear()
        for call in waiting:
            call.done(CallFailed(Fate.NOT_SENT, RESTARTING))

    async def close(self) -> None:
        """Drop everything and let go of tasks."""
        self._sweeper.cancel()
        self.reset()
        for task in tuple(self._connecting):
            task.cancel()
        await asyncio.gather(*self._connecting, return_exceptions=True)

    def _sweep(self) -> None:
        """Give up calls that have waited too long; one timer for all of them."""
        self._sweeper = self._loop.call_later(limits.SERVICE_WATCH_SECONDS, self._sweep)
        now = self._loop.time()
        asleep, self._swept_at = now - self._swept_at - limits.SERVICE_WATCH_SECONDS, now
        if asleep > limits.STALL_SECONDS_MAX:
            self._woke_at = now
        seconds_max = self._seconds_allowed()
        gives_way = self.gives_way_to is not None and self.gives_way_to.waiting_seconds > limits.SERVICE_WATCH_SECONDS
        for connection in (*self._full, *self._with_room):
            if asleep > limits.STALL_SECONDS_MAX and connection.busy:  # an idle one may be about to be closed
                connection.moved_at = min(now, connection.moved_at + asleep)  # the service stood still, too
            connection.expire(now, seconds_max, self._events_seconds_max)
            if gives_way:
                connection.retire()
        if self.waiting_seconds > limits.SERVICE_WATCH_SECONDS:
            self._slow_at = now

    def _seconds_allowed(self) -> float:
        factor = limits.ANSWERED_CALL_FACTOR if self.patient() else 1
        return factor * (self._seconds_max or limits.SERVICE_CALL_SECONDS_MAX)

    def _start(self, waiting: _Waiting) -> None:
        if self.single_use:
            self.renew()
        while self._with_room:
            if not self._with_room[-1].open:
                self._with_room.pop().abort()
            elif self._with_room[-1].room:
                self._send(self._with_room[-1], waiting)
                return
            else:
                self._full[self._with_room.pop()] = None
        if len(self._full) + len(self._connecting) < self._connections_max:
            task = self._loop.create_task(self._connect(waiting, self._resets))
            self._connecting[task] = self._loop.time()
            task.add_done_callback(lambda ended: self._connecting.pop(ended, None))
        elif len(self._queue) < limits.IN_FLIGHT_MAX:
            self._queue.append(waiting)
        else:
            self._loop.call_soon(waiting.done, CallFailed(Fate.NOT_SENT, "too many calls wait for the service"))

    async def _connect(self, waiting: _Waiting, resets: int) -> None:
        new = functools.partial(
            Connection,
            self._http,
            self._depth,
            self.is_dying,
            lets_finish=self.lets_finish,
            is_proxied=self.is_proxied(),
        )
        task = asyncio.current_task()
        assert task is not None

        def may_wait() -> bool:
            in_time = self._loop.time() - self._connecting[task] < self._seconds_allowed()
            return in_time and resets == self._resets and waiting.wanted()

        connection = await connect(self._address, new, may_wait)
        del self._connecting[task]
        if resets != self._resets:
            if isinstance(connection, Connection):
                connection.abort()
            self._start_queued()
            waiting.done(CallFailed(Fate.NOT_SENT, RESTARTING))
        elif isinstance(connection, CallFailed) and not waiting.wanted():  # those behind it may have time left
            self._start_queued()
            waiting.done(connection)
        elif isinstance(connection, CallFailed):
            refused, self._queue = [waiting, *self._queue], deque()
            for call in refused:
                call.done(connection)
        elif self.is_dying():  # or another program has taken its place, which knows nothing
            connection.abort()
            self._start_queued()
            waiting.done(CallFailed(Fate.NOT_SENT, "the service has ended, or another program listens on its port"))
        else:
            self._with_room.append(connection)
            self._send(connection, waiting._replace(retry=False))
            while self._drop_unwanted() and self._with_room and self._with_room[-1].open:
                self._send(self._with_room[-1], self._queue.popleft())

    def _start_queued(self) -> None:
        may_start = self._with_room or len(self._full) + len(self._connecting) < self._connections_max
        if may_start and self._drop_unwanted():
            self._start(self._queue.popleft())

    def _drop_unwanted(self) -> bool:
        """Say whether somebody waits in the queue. Who was given up there would keep the service from all others."""
        while self._queue and not self._queue[0].wanted():
            self._queue.popleft().done(CallFailed(Fate.NOT_SENT, "nobody waits for it any more"))
        return bool(self._queue)

    def _send(self, connection: Connection, waiting: _Waiting) -> None:
        """Send on the last of the connections with room."""
        resets = self._resets
        connection.call(
            waiting.data, waiting.method, lambda answer: self._answered(connection, waiting, answer, resets)
        )
        if not connection.room:
            self._with_room.pop()
            self._full[connection] = None

    def _answered(self, connection: Connection, waiting: _Waiting, answer: Answer, resets: int) -> None:
        if not isinstance(answer, CallFailed):
            self.heard_at = self._loop.time()
        if connection in self._full and (connection.room or not connection.busy):  # or a queued call loses its place
            del self._full[connection]
            self._with_room.append(connection)
        self._start_queued()
        may_retry = waiting.retry and resets == self._resets
        if may_retry and isinstance(answer, CallFailed) and answer.fate is Fate.LOST:
            self.renew()  # the service may be closing the other kept connections, too
            self._start(waiting._replace(retry=False, done=lambda second: waiting.done(_known(answer, second))))
        else:
            waiting.done(answer)


def _known(first: CallFailed, second: Answer) -> Answer:
    """Return what is known of a call that was lost and made again: if not sent the second time, it still was before."""
    return first if isinstance(second, CallFailed) and second.fate is Fate.NOT_SENT else second
