"""Where HTTP/1.1 messages begin and end in bytes that pass.

Nothing is changed, and nothing is refused: whoever gets the bytes does that. But where two readers could disagree about
the end of a message, this one doesn't guess.
"""

import re
from collections.abc import Callable

from outlive.protocols.fields import FIELD_LINES, METHOD_OVERRIDES, SAFE_METHODS, TEXT

CHUNKED = -1
"""In place of a length."""
_HEAD = re.compile(rb"[\r\n]*(" + TEXT + rb")\r\n(" + FIELD_LINES + rb")\r\n")
_FRAMING = (b"content-length", b"transfer-encoding")
_HEEDED = b"|".join((*_FRAMING, b"connection", b"expect", b"idempotency-key", *METHOD_OVERRIDES))
_HEEDED_FIELD = re.compile(rb"\n(%b):([^\r]*)" % _HEEDED)
"""In lower case. A browser sends a dozen others with each request, and to split those would be most of the work."""
_START_OF_HEAD = re.compile(rb"[\r\n]*[A-Z-]*(?: [^\r\n]*(?:\r\n[^\r\n]*)*\r?)?")
_CHUNK_LINE = re.compile(rb"([0-9A-Fa-f]+)[ \t]*(?:;.*)?\r\n")


class Opaque(Exception):
    """From here on it can't be told where a message ends."""


class Wait(Exception):
    """What follows is not to be taken yet."""


class Head:
    """First line and fields of a message, which begins `data`."""

    def __init__(self, data: bytes, behind: int = 0) -> None:
        match = _HEAD.fullmatch(data)
        if match is None or b"HTTP/1." not in match[1] or b" " not in match[1]:
            raise Opaque(data)
        self.behind = behind
        """So many bytes have come after it."""
        self.words = match[1].split(b" ", 2)
        self._fields = _HEEDED_FIELD.findall(data.lower(), match.end(1))
        self._values = dict(self._fields)

    @property
    def safe(self) -> bool:
        """Whether it is that of a request that changes nothing."""
        named = [value.strip().upper() for name, value in self._fields if name in METHOD_OVERRIDES]
        return self.words[0] in SAFE_METHODS and SAFE_METHODS.issuperset(named)

    @property
    def keyed(self) -> bool:
        """Whether it is that of a write with an `Idempotency-Key`."""
        return b"idempotency-key" in self._values and not self.safe

    @property
    def expects(self) -> bool:
        """Whether the body comes only once it is asked for."""
        return b"expect" in self._values

    @property
    def closes(self) -> bool:
        """Whether the connection ends with this exchange."""
        connection = self._values.get(b"connection", b"")
        return b"close" in connection or (b"HTTP/1.0" in self.words and b"keep-alive" not in connection)

    @property
    def length(self) -> int | None:
        """How long the body is, by its fields; None if they don't say."""
        framing = [(name, value.strip()) for name, value in self._fields if name in _FRAMING]
        match framing:
            case []:
                return None
            case [(b"transfer-encoding", b"chunked")]:
                return CHUNKED
            case [(b"content-length", value)] if value.isdigit() and len(value) < 20:
                return int(value)
        raise Opaque(framing)


class Messages:
    """Messages in one direction.

    `on_head` returns the length of the body that follows. `on_bytes` then gets the message as it passes, head and all,
    and is told with which bytes it ends. Either may raise Wait: what was not taken is then for `take_rest`.
    """

    def __init__(
        self, on_head: Callable[[Head], int], on_bytes: Callable[[bytes, bool], None], line_bytes_max: int
    ) -> None:
        self._on_head = on_head
        self._on_bytes = on_bytes
        self._line_bytes_max = line_bytes_max
        self._buffer = bytearray()
        self._left = 0
        """Bytes to pass before the next line."""
        self._chunked = self._trailing = False

    @property
    def within(self) -> bool:
        """Whether a message has begun and not ended."""
        return bool(self._buffer or self._left or self._chunked)

    @property
    def partial_head(self) -> bytes:
        """What has come of the head of a request; nothing if it does not look like one."""
        is_head = self._buffer and not self._chunked and _START_OF_HEAD.fullmatch(self._buffer)
        return bytes(self._buffer) if is_head else b""

    def feed(self, data: bytes) -> None:
        """Take bytes as they pass. Raises Opaque, and Wait."""
        self._buffer += data
        while self._buffer and (length := self._left or self._line_length()):
            part = bytes(self._buffer[:length])
            if self._left:
                self._left -= len(part)
            elif self._chunked:
                self._take_chunk_line(part)
            else:
                self._take_head(part)
            del self._buffer[:length]
            self._on_bytes(part, not (self._left or self._chunked))

    def take_rest(self) -> bytes:
        """Return what has come and was not taken, and await the next message."""
        rest = bytes(self._buffer)
        self._buffer.clear()
        self._left, self._chunked, self._trailing = 0, False, False
        return rest

    def _line_length(self) -> int:
        """Return the length of the next line, or of a whole head; 0 if the rest of it has yet to come."""
        ending = b"\r\n" if self._chunked else b"\r\n\r\n"
        end = self._buffer.find(ending)
        if end >= 0:
            return end + len(ending)
        if len(self._buffer) > self._line_bytes_max:
            raise Opaque("a line without an end")
        return 0

    def _take_head(self, data: bytes) -> None:
        length = self._on_head(Head(data, len(self._buffer) - len(data)))
        self._chunked = length == CHUNKED
        self._left = 0 if self._chunked else length

    def _take_chunk_line(self, line: bytes) -> None:
        if self._trailing:
            self._chunked = self._trailing = line != b"\r\n"
            return
        match = _CHUNK_LINE.fullmatch(line)
        if match is None:
            raise Opaque(line)
        size = int(match[1], 16)
        self._trailing = size == 0
        self._left = size + 2 if size else 0
