"""Calls on one connection to the service, and what is known of those that get no proper answer.

A call ends in an `Outcome`, or in a `CallFailed` that tells its `Fate`. What follows from that is for the caller to
decide. Servers differ in when they close a connection and in what they leave on it: that is dealt with here.
"""

import asyncio
import contextlib
import enum
import errno
import functools
import os
import re
import socket
from collections import deque
from collections.abc import Callable
from typing import NamedTuple, cast

from outlive import limits
from outlive.protocols.fields import SAFE_METHODS, HttpLimits
from outlive.protocols.responses import BadResponse, ResponseParser
from outlive.types import Outcome

BODILESS_METHODS = frozenset((*SAFE_METHODS, b"DELETE"))
"""Services may not read a body that comes with these, and then execute it as the next request."""
READ_WITH_HEAD_BYTES = 4096
"""A server that closes with more of a body unread resets the connection. That cuts a large answer at some copies and
not at others, so it is not told to close then."""
FINISH_SECONDS = 1.0
"""Where nothing tells when the service is done with a call, it is once nothing has come for so long."""
SERVER_TIMEOUT_SECONDS_MIN = 1.0
"""If a server hangs up sooner, its handler is taken to have raised. A shorter timeout looks just like that."""
_LOOSE_FRAMING = re.compile(rb"^server: .* Python/\S+\r$", re.IGNORECASE | re.MULTILINE)
"""Python's `http.server` leaves framing to its handlers, so its connections are used once. A body that one has not read
would begin the next call, and one that it sends with a 204 the next answer."""
_GUNICORN = re.compile(rb"^server: gunicorn", re.IGNORECASE | re.MULTILINE)
"""Its older versions, 23 among them, send the body that a handler gives to a 204 or 304, and nothing announces it."""
_UVICORN_REFUSAL = b"\r\n\r\nInvalid HTTP request received."
"""How uvicorn's answer ends to a call that it can't parse. It sends that at once, even in the middle of another.
A body that ends like this can't be told from that, and costs a rebuild and the pipeline."""
LAST_TOO_EARLY = (
    "the service closes after an answer, or may send more than that (as Python's http.server always may), while later"
    " calls are on their way"
)


class Fate(enum.Enum):
    """What is known of a call that got no proper answer."""

    NOT_SENT = "nothing was sent: the service takes no connection or has ended, or the call was given up before"
    LOST = "the connection ended before an answer began that is surely this call's"
    UNANSWERED = "a new connection was closed soon, in order and without an answer: as a rule the handler has raised"
    CUT_OFF = "a timeout or a firewall may have ended a new connection: the handler may have succeeded"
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
    closed_at_once: bool = False
    """The service closed in order, soon after the call: its handler has raised, or it never took the call."""

    @property
    def may_still_run(self) -> bool:
        """Whether the handler may still be at work, though no answer has begun."""
        return self.fate in (Fate.SILENT, Fate.CUT_OFF, Fate.LOST) and not self.closed_at_once


Answer = Outcome | CallFailed


@functools.lru_cache(maxsize=64)  # most services answer with one of a few heads
def _may_send_more(status: int, head: bytes) -> bool:
    """Say whether this server is known to send bytes after such an answer, which would be taken for the next one."""
    if b" python/" in head.lower() and _LOOSE_FRAMING.search(head):  # the pattern alone is slow
        return True
    return status in (204, 304) and bool(_GUNICORN.search(head))


def _left_in(transport: asyncio.Transport) -> bytes:
    """Return what had come before a reset. If a write meets that first, the loop reads no more.

    A service that refuses a large request at once would seem to have hung up, at some copies and not at others.
    """
    own, pieces = transport.get_extra_info("socket"), []
    with contextlib.suppress(OSError):  # the reset itself, behind the last byte
        while own is not None and (piece := os.read(own.fileno(), 1 << 16)):
            pieces.append(piece)
    return b"".join(pieces)


async def connect[P: asyncio.Protocol](
    address: tuple[str, int], factory: Callable[[], P], may_wait: Callable[[], bool] = lambda: False
) -> P | CallFailed:
    """Return a new connection to the service, or how that failed: nothing was sent.

    The listen queue of a busy service may be full. It is tried again as long as the caller `may_wait`.
    While this process has no descriptor left, it is tried again without an end.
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
    """One kept-alive connection to the service, with at most `depth` calls on it, answered in order.

    state       seen by                                 takes a call   next
    new         not `_used`; `_early` has what came     yes            in use, by a call
    in use      `_calls`                                below `depth`  idle, by the last answer
    idle        `_used`, and no `_calls`                for a second   in use, or ended
    retired     `_retired`, or no `keep_alive`          no             ended, after its last answer
    finishing   `_finishing` holds the call's result    no             ended, once the service closes or is quiet
    ended       not `open`; `_aborted` if we did it     no             `_fate_without_answer` for calls that are left
    """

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
        self._began_at = self.moved_at
        """When it was opened, or taken up again. No stall moves this, for the server's own timeout runs on."""
        self._events_seen_at = float("-inf")
        """When the answer under way was first seen to be a stream of events."""
        self._early = b""
        """What came before the first call was made: a server may shed load as it accepts."""
        self._aborted = False
        self._used = False
        """It has brought an answer."""
        self._body_bytes = 0
        """Of the last call."""
        self._retired = False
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
        return len(self._calls) < self._depth and self._parser.keep_alive and not self._retired

    def seconds_worked(self, now: float) -> float:
        """Return how long the service has been at the first call. Our own wait for it to be quiet does not count."""
        return (now if self._finishing is None else self._received_at) - self.moved_at

    def call(self, data: bytes, method: bytes, done: Callable[[Answer], None]) -> None:
        """Send a request; `done` is called once, from a later event."""
        self._parser.expect(method)
        if self._early:
            self._loop.call_soon(self._take_early, self._early)
            self._early = b""
        self._body_bytes = len(data) - data.find(b"\r\n\r\n") - 4
        if self._body_bytes and method in BODILESS_METHODS:
            self._retired = True
            if self._body_bytes <= READ_WITH_HEAD_BYTES or not self._lets_finish:
                data = data.replace(b"\r\n", b"\r\nConnection: close\r\n", 1)
        if method == b"HEAD":
            self._retired = True  # some services send the body all the same, which would begin the next answer
        if not self._calls:
            self.moved_at = self._loop.time()
            if self._used:
                self._began_at = self.moved_at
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
        if self._finishing is not None and now - max(self._received_at, self.moved_at) > FINISH_SECONDS:
            self._finish(self._finishing)
        elif self._parser.in_events and now - self._events_seen_at > events_seconds_max:
            self._fail(CallFailed(Fate.ENDLESS, "server-sent events go on"))
        elif self._calls and self.seconds_worked(now) > seconds_max:
            self._fail(CallFailed(Fate.SILENT, f"no answer in {seconds_max:g} s"))
        elif not self._calls and now - self.moved_at > limits.SERVICE_IDLE_SECONDS_MAX:
            self.abort()

    def retire(self) -> None:
        """End the connection once its calls are answered."""
        self._retired = True
        if not self._calls:
            self.abort()

    def abort(self) -> None:
        """Drop the connection. Its calls fail, except one whose whole answer is held until the service closes."""
        self._aborted = True
        if self._transport is not None:
            self._transport.abort()

    def _take_early(self, data: bytes) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.resume_reading()
        if self._calls:
            self.data_received(data)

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
        if not (self._calls or self._used) and self._transport is not None:
            self._early = data
            self._transport.pause_reading()  # or its end could be seen before the call, too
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
                # Last: the service closes, a 204 or 304 announces a body, or more bytes may come.
                is_last = not self._parser.keep_alive or _may_send_more(outcome.status, outcome.head)
                if is_last and len(self._calls) > 1:
                    # The later calls are lost anyway, and this answer may be to one of them: uvicorn refuses at once
                    # what it can't parse, and `http.server` goes on if a handler gives no answer.
                    self._fail(CallFailed(Fate.LOST, LAST_TOO_EARLY))
                    return
                self.moved_at = self._loop.time()
                if is_last and self._lets_finish and self._transport is not None:
                    # Its handler may write more. If we stopped reading first, that would raise, and not at every copy.
                    self._let_finish(outcome)
                    # We end our side and keep reading. So what it makes of an unread body comes before the next call.
                    with contextlib.suppress(OSError):
                        self._transport.write_eof()
                    return
                self._used, self._retired = True, self._retired or is_last
                self._pass_on(outcome)
                outcome = self._parser.feed(b"") if self._calls else None
            if self._parser.holds_back:
                self.moved_at = self._loop.time()  # the service is at the next call, which has its own time
            if self._parser.started:
                self._acknowledge()
        except BadResponse as error:
            failed = CallFailed(Fate.MALFORMED if self._answering else Fate.LOST, str(error), self._parser.status)
            if self._lets_finish and failed.fate is Fate.MALFORMED and len(self._calls) == 1:
                self._let_finish(failed)
            else:
                self._fail(failed)

    def _pass_on(self, outcome: Outcome) -> None:
        """Give the first call its answer, and end the connection if the next answer there could not be trusted.

        After a 5xx uvicorn closes without saying so. Other servers refuse a body unread, and take it for the next call.
        If more calls are on their way, the connection stays for their answers.
        """
        is_spoiled = self._retired or outcome.status >= (400 if self._body_bytes else 500)
        if is_spoiled and len(self._calls) == 1 and self._transport is not None:
            self._transport.close()
        self._calls.popleft()(outcome)

    def _let_finish(self, answer: Answer) -> None:
        self._finishing, self._received_at, self._retired = answer, self._loop.time(), True

    def _finish(self, answer: Answer) -> None:
        self.abort()
        self._finishing = None
        self._calls.popleft()(answer)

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
            self.data_received(rest)  # an answer in there leaves now, and the next call may start on another connection
        if self._finishing is not None:
            self._finish(self._finishing)
        else:
            self._end_open_calls(was_reset=exc is not None)

    def _end_open_calls(self, *, was_reset: bool) -> None:
        """Judge the calls that the end of the connection has left.

        what had come for the first                   it ends in
        no status from 200 on                         `_fate_without_answer`; BROKEN for UNANSWERED if some bytes came
        a part of an answer with a length or chunks   BROKEN
        an answer with neither                        that answer, unless it may be cut (BROKEN) or another's (LOST)

        A reset after the refusal of a body does not count as a cut. Node sends one if it has not read all of that body.
        """
        unread = was_reset and self._body_bytes > 0
        at_once = not was_reset and self._loop.time() - self._began_at < SERVER_TIMEOUT_SECONDS_MIN
        lost = self._fate_without_answer(closed_at_once=at_once)
        try:
            outcome = self._parser.eof(unread=unread)
        except BadResponse as error:
            status = self._parser.status
            is_broken = status >= 200 or (self._answering and lost is Fate.UNANSWERED)  # a timeout may follow a 103
            self._fail(CallFailed(Fate.BROKEN if is_broken else lost, str(error), status, at_once))
            return
        if outcome is None:  # the parser awaited no answer; if it did and none came, it has raised above
            self._fail(CallFailed(lost, "the service closed the connection without an answer"))
        elif len(self._calls) != 1:
            self._fail(CallFailed(Fate.LOST, LAST_TOO_EARLY))
        else:
            # An answer that ends with its connection looks whole if we cut it, or the service died meanwhile.
            broken = (was_reset and not (unread and outcome.status >= 400)) or self._aborted or self._is_dying()
            broke_off = CallFailed(Fate.BROKEN, "the answer was cut off", outcome.status)
            self._calls.popleft()(broke_off if broken else outcome)

    @property
    def _answering(self) -> bool:
        """Say whether what came last is surely of the awaited answer.

        On a connection that was used before, it may be the rest of the one before: some send a body with a 204.
        """
        return bool(self._parser.status) or (self._parser.started and not self._used)

    def _fate_without_answer(self, *, closed_at_once: bool) -> Fate:
        """Judge the end of a connection that has brought no answer to its call.

        the first row that holds              the likely cause                          fate
        it was used before                    the server closed it for being idle       LOST
        it has lasted a second                the server's timeout                      CUT_OFF
        closed in order                       the handler raised                        UNANSWERED
        reset, or aborted by Linux            a firewall, or `ss --kill`                CUT_OFF

        A server also resets a connection itself, if it closes with some of the request unread. That looks the same
        however often it is tried, so it can't be taken for the handler's failure.
        """
        if self._used:
            return Fate.LOST
        return Fate.UNANSWERED if closed_at_once else Fate.CUT_OFF

    def _fail(self, failed: CallFailed) -> None:
        """End the connection, and with it the calls: the first of them as `failed`, any others as LOST."""
        self.abort()
        self._finishing = None
        while self._calls:
            self._calls.popleft()(failed)
            failed = CallFailed(Fate.LOST, failed.why)
