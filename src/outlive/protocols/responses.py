"""The service's bytes -> outcomes, and an outcome -> a client's bytes (RFC 9112 §6.3).

An outcome keeps status, body, and the end-to-end fields in their order and case. The reason phrase means nothing (RFC
9112 §4) and becomes the usual one. Interim answers are dropped, a bounded number of them. A service that frames badly,
says 101 to a request that asked for no upgrade, or exceeds the bounds is not repaired: `BadResponse`. A 101 that was
asked for is an outcome without a body, and what follows it is nobody's here (`take_rest`).
"""

import functools
import re
from collections import deque
from http import HTTPStatus

from outlive.errors import Misbehaviour
from outlive.protocols.chunked import ChunkedBody
from outlive.protocols.fields import (
    FIELD_LINES,
    HOP_BY_HOP,
    TEXT,
    Field,
    HeadLines,
    HttpLimits,
    Malformed,
    check_transfer_encoding,
    combined,
    connection_options,
    content_length,
    field_lines,
    split_fields,
)
from outlive.protocols.upgrades import check_switching
from outlive.types import Outcome

_STATUS_LINE = rb"HTTP/1\.([01]) ([1-5][0-9][0-9])(?: " + TEXT + rb")?\r\n"
_HEAD = re.compile(_STATUS_LINE + b"(" + FIELD_LINES + rb")\r\n")
_GOOD_STATUS_LINE = re.compile(_STATUS_LINE)
_AFTER_THE_H = rb"T T P / 1 \. [01] \x20 [1-5] [0-9] [0-9][^\r\n/]* \r (\n)".split()
_ANSWER_START = re.compile(b"H" + b"".join(rb"(?:%b|\Z)" % part for part in _AFTER_THE_H))
"""A status line as it is looked for in a body, or as much of one as has come; group 1 is set if it is whole.
A slash ends a try, or a client could make the search take minutes."""
_FIELDS_MAX = 2**31
"""Fields of an answer are bounded by the size of its head alone: Set-Cookie may come often."""
_HEADS_CACHED = 64
"""Within one second, most services answer with one of a few heads."""

_EVENTS = re.compile(rb"^content-type:[ \t]*text/event-stream", re.IGNORECASE | re.MULTILINE)
_LEFT_OUT = HOP_BY_HOP | {b"content-length"}
_OURS = (b"outlive-",)
_SINGLE = (b"content-length", b"transfer-encoding")
_CHUNKED = -1
_UNTIL_CLOSE = -2
"""In place of a length."""

_STATUS_LINES = {status: b"HTTP/1.1 %d \r\n" % status for status in range(100, 600)} | {
    status.value: b"HTTP/1.1 %d %b\r\n" % (status.value, status.phrase.encode()) for status in HTTPStatus
}


class BadResponse(Misbehaviour):
    """The service sent nonsense, or went away in the middle; nothing more can be read from its connection."""


class ResponseParser:
    """Answers in the order of their requests: `expect` each, then `feed`; after `BadResponse` the parser is spent.

    With `accept`, the right Sec-WebSocket-Accept, a 101 that bears it is an answer, and the last of its connection. So
    is the head of a stream of events, if `events` may go on.
    """

    def __init__(self, limits: HttpLimits, accept: bytes | None = None, *, events: bool = False) -> None:
        self.started = False
        """Some byte of the awaited answer has come: the service surely saw the request."""
        self.status = 0
        """Of its status line, once that has come: then it is no rest of the answer before."""
        self.keep_alive = True
        """After an outcome: the connection can take another request."""
        self.goes_on = False
        """After an outcome: what follows on the connection belongs to it."""
        self._limits = limits
        self._accept = accept
        self._events = events
        self._buffer = bytearray()
        self._lines = HeadLines(
            self._on_status_line, limits.response_head_bytes_max, limits.response_head_bytes_max, _FIELDS_MAX
        )
        self._dribbling = False
        """The head did not come whole: its blank line is looked for before anything else."""
        self._methods: deque[bytes] = deque()
        """Of the requests whose answers are awaited, in the order in which they were sent."""
        self._interim_left = 0
        self._headed: tuple[int, bytes] | None = None
        """Status and field lines of the answer whose body is awaited."""
        self._length = 0
        self._chunks: ChunkedBody | None = None

    @property
    def in_events(self) -> bool:
        """Whether the answer that has begun is a stream of events for a GET, which as a rule has no end."""
        return self._headed is not None and self._methods[0] == b"GET" and bool(_EVENTS.search(self._headed[1]))

    @property
    def holds_back(self) -> bool:
        """Whether an answer is whole, but its end may be the start of the next one: see `_check_shifted`."""
        return self._headed is not None and 0 <= self._length <= len(self._buffer)

    def expect(self, method: bytes) -> None:
        """Await the answer to a request that was sent; its method decides about the body."""
        assert self.keep_alive, "the connection still takes requests"
        if not self._methods:
            self._interim_left = self._limits.interim_responses_max
            self.started, self.status = False, 0
        self._methods.append(method)

    def feed(self, data: bytes) -> Outcome | None:
        """Take bytes as they came; return the next outcome once it is complete. Raises `BadResponse`.

        While answers to further requests are awaited, ask again with no bytes: one may have come along.
        """
        if not self._methods:
            raise BadResponse("the service sent what nobody asked for")
        self._buffer += data
        if not self._buffer and self._headed is None:
            return None
        self.started = True
        try:
            return self._advance(self._methods[0])
        except Malformed as fault:
            raise BadResponse(f"the service answered against the protocol: {fault.what}") from None

    def take_rest(self) -> bytes:
        """Return what came behind an answer that goes on."""
        rest = bytes(self._buffer)
        self._buffer.clear()
        return rest

    def eof(self, *, unread: bool = False) -> Outcome | None:
        """The service closed: return the outcome that this completes, None if none was awaited, or `BadResponse`.

        If it may have left a body `unread`, its kernel drops the rest of a long refusal or not, as chance has it. Then
        the status alone is the outcome, or copies would differ by 404 and 502.
        """
        self.keep_alive = False
        if not self._methods:
            return None
        if self._headed is not None and self._length == _UNTIL_CLOSE:
            return self._complete(*self._headed, bytes(self._buffer))
        if self._headed is not None and unread and self._headed[0] >= 400:
            return self._complete(self._headed[0], b"", b"")
        where = "in the middle of its answer" if self.started else "without an answer"
        cause = ", perhaps since it has not read the request's body" if unread and self.started else ""
        raise BadResponse(f"the service closed the connection {where}{cause}")

    def _advance(self, method: bytes) -> Outcome | None:
        while self._headed is None:
            match = None if self._dribbling and b"\r\n\r\n" not in self._buffer else _HEAD.match(self._buffer)
            if match is None or match.end() > self._limits.response_head_bytes_max:
                self._dribbling = True
                self._lines.inspect(self._buffer)
                assert match is None, "a head over the limit is refused"
                return None
            minor, status, block = match.groups()  # before the bytes move: a match reads them late
            self.status = int(status)
            del self._buffer[: match.end()]
            if self._dribbling:
                self._dribbling = False
                self._lines.restart()
            self._on_head(method, self.status, minor == b"0", block)
        return self._read_body(*self._headed)

    def _on_status_line(self, line: bytes) -> None:
        if (match := _GOOD_STATUS_LINE.fullmatch(line)) is None:
            raise Malformed("the status line is malformed (RFC 9112 §4)")
        self.status = int(match[2])

    def _on_head(self, method: bytes, status: int, http10: bool, block: bytes) -> None:
        if status == 101 and self._accept is not None and not http10:
            self._on_switching(block, self._accept)
            return
        if status < 200:
            self._on_interim(status)
            return
        body_max = self._limits.response_body_bytes_max
        lines, self._length, self.keep_alive = _read_head(method, status, http10, block, body_max)
        self._headed = status, lines
        if self._events and status == 200 and self._length < 0 and self.in_events:
            self._go_on(b"Transfer-Encoding: chunked\r\n" if self._length == _CHUNKED else b"")

    def _on_switching(self, block: bytes, accept: bytes) -> None:
        fields, values = split_fields(block)
        left_out, _ = _read_connection(fields, values, http10=False)
        check_switching(fields, accept)
        self._headed = 101, field_lines(fields, left_out, _OURS)
        self._go_on(b"")

    def _go_on(self, framing: bytes) -> None:
        """Leave unread what follows the head, which tells the client of its `framing`."""
        assert self._headed is not None
        self.keep_alive, self.goes_on, self._length = False, True, 0
        self._headed = self._headed[0], self._headed[1] + framing

    def _on_interim(self, status: int) -> None:
        self._interim_left -= 1
        if status == 101 or self._interim_left < 0:
            raise Malformed("an upgrade nobody asked for, or too many interim answers (RFC 9110 §15.2)")

    def _read_body(self, status: int, head: bytes) -> Outcome | None:
        buffer = self._buffer
        if self._length == _CHUNKED:
            return self._read_chunks(status, head)
        if self._length == _UNTIL_CLOSE:
            if len(buffer) > self._limits.response_body_bytes_max:
                raise Malformed("the body is too large")
            return None
        if len(buffer) < self._length or self._check_shifted(buffer, self._length):
            return None
        body = bytes(buffer[: self._length])
        del buffer[: self._length]
        return self._complete(status, head, body)

    def _read_chunks(self, status: int, head: bytes) -> Outcome | None:
        limits = self._limits
        if self._chunks is None:
            self._chunks = ChunkedBody(
                limits.response_body_bytes_max,
                limits.chunk_extension_bytes_max,
                limits.response_head_bytes_max,
                limits.fields_max,
            )
        body = self._chunks.read(self._buffer)
        if body is None:
            return None
        self._chunks = None
        self._check_shifted(body, len(body))  # the last chunk has come, so no status line goes on after the body
        return self._complete(status, head, body)

    def _check_shifted(self, data: bytes | bytearray, body_bytes: int) -> bool:
        """Raise `BadResponse` if the answer may be the next one, or may have run into it. `data` starts with its body.

        A handler may end with a 1xx, or send less than it has announced, as for a POST that it takes for a HEAD. Each
        client would then get the next one's answer, from all copies alike.
        Return whether only further bytes can tell: the body ends with what may be the start of a status line.
        """
        if len(self._methods) == 1:
            return False
        line = _ANSWER_START.search(data)
        in_body = line is not None and line.start() < body_bytes
        if (line and in_body and line[1]) or self._interim_left < self._limits.interim_responses_max:
            raise BadResponse("an answer may have ended early, and been made whole by the next one")
        return in_body

    def _complete(self, status: int, head: bytes, body: bytes) -> Outcome:
        self._methods.popleft()
        self._headed = None
        self._interim_left = self._limits.interim_responses_max
        self.started, self.status = False, 0
        if self._buffer and not self._methods:  # bytes beyond the last answer: whose would they be?
            self.keep_alive = False
        return Outcome(status, head, body)


def response_bytes(outcome: Outcome, extra: bytes, *, head_only: bool, close: bool) -> bytes:
    """Return the answer to a client; `extra` are complete field lines, `head_only` says that it answers a HEAD."""
    status, head, body = outcome.status, outcome.head, outcome.body
    ending = b"Connection: close\r\n\r\n" if close else b"\r\n"
    if status in (204, 304) or (head_only and not body):
        return b"%b%b%b%b" % (_STATUS_LINES[status], head, extra, ending)
    return b"%b%b%bContent-Length: %d\r\n%b%b" % (
        _STATUS_LINES[status],
        head,
        extra,
        len(body),
        ending,
        b"" if head_only else body,
    )


@functools.lru_cache(maxsize=_HEADS_CACHED)
def _read_head(method: bytes, status: int, http10: bool, block: bytes, body_max: int) -> tuple[bytes, int, bool]:
    """Return the field lines to pass on, the length of the body, and whether the connection goes on."""
    fields, values = split_fields(block)
    if len(values) != len(fields):
        _refuse_repeated(fields)
    left_out, keep_alive = _read_connection(fields, values, http10)
    bodiless = method == b"HEAD" or status in (204, 304)
    length = _framing(values, http10, body_max, checked=not bodiless)
    if bodiless:
        length = 0
        if b"transfer-encoding" in values or values.get(b"content-length", b"0") != b"0":
            keep_alive = False  # some services send a body all the same, which would begin the next answer
        if status != 204:
            left_out = left_out - {b"content-length"}  # it describes a body that is not sent
    return field_lines(fields, left_out, _OURS), length, keep_alive and length != _UNTIL_CLOSE


def _read_connection(fields: list[Field], values: dict[bytes, bytes], http10: bool) -> tuple[frozenset[bytes], bool]:
    """Return the names of the fields that end here, and whether the connection goes on."""
    if b"connection" not in values:
        return _LEFT_OUT, not http10
    options = connection_options(combined(fields, b"connection"))
    return _LEFT_OUT | options, b"close" not in options and (not http10 or b"keep-alive" in options)


def _refuse_repeated(fields: list[Field]) -> None:
    names = [lower for _, lower, _ in fields]
    if any(names.count(name) > 1 for name in _SINGLE):
        raise Malformed("a framing field is repeated (RFC 9112 §6.3)")


def _framing(values: dict[bytes, bytes], http10: bool, body_max: int, *, checked: bool) -> int:
    """Return the length of the body, `_CHUNKED` or `_UNTIL_CLOSE`; `checked` means that it will be read."""
    coding, length = values.get(b"transfer-encoding"), values.get(b"content-length")
    if coding is not None:
        if http10 or length is not None:
            raise Malformed("Transfer-Encoding beside Content-Length, or in HTTP/1.0 (RFC 9112 §6.1)")
        check_transfer_encoding(coding)
        return _CHUNKED
    if length is None:
        return _UNTIL_CLOSE
    return content_length(length, body_max if checked else 1 << 63)
