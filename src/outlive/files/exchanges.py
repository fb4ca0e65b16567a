"""Which requests of one client are answered, told from the bytes that pass both ways."""

from collections import deque
from collections.abc import Callable

from outlive import limits
from outlive.files.gate import KEYED
from outlive.files.messages import Head, Messages, Opaque, Wait
from outlive.types import Index

SWITCHING = b"101"
BODILESS = (b"204", b"304")
HELD_BYTES_MAX = 64 * 1024
"""So much of a request's head is held back. A longer one is cut: passed on unread, it could have a key."""


class Request:
    """One that is not answered yet."""

    def __init__(self, head: Head) -> None:
        self.head_only = head.words[0] == b"HEAD"
        """Its answer has no body, whatever the fields say."""
        self.safe = head.safe
        """It changes nothing."""
        self.keyed = head.keyed
        """It has a key, by which a repeat is told: so it may be sent again once it is whole, and never before."""
        self.expects = self.keyed and head.expects
        """Its client waits to be told to go on."""
        self.whole = False
        self.copy = bytearray(KEYED * self.keyed) if self.keyed or self.safe else None
        """What has come of it; None if it may not be sent again, or is too long to be kept."""

    def add(self, data: bytes, ended: bool) -> None:
        """Take more of it."""
        self.whole = ended
        if self.copy is not None:
            self.copy += data
            if len(self.copy) > limits.HEAD_BYTES_MAX + limits.BODY_BYTES_MAX * self.keyed:
                self.copy = None


class Exchanges:
    """Requests and answers of one connection. `on_opaque` is told when it is one stream of bytes from there on."""

    def __init__(self, on_opaque: Callable[[], None]) -> None:
        self.opaque = False
        """It can't be told any more where messages end."""
        self._reads_requests = True
        """They can still be told apart. After an answer that can't be read, that only serves to find keys."""
        self.last = False
        """The client sends no more requests."""
        self.over = False
        """The client has got its last answer."""
        self.awaited: deque[Request] = deque()
        """Requests that have begun and are not answered."""
        self.later = b""
        """What came behind a request with a key, or with one that is not the first: such a request is alone."""
        self._held = b""
        """The start of a head. The rest may have a key, and some services execute half a head when it is cut off."""
        self._asked_again = 0
        """So often since the last answer. The first try of a request with a key counts too."""
        self._on_opaque = on_opaque
        self._requests = Messages(self._on_request, self._on_request_bytes, HELD_BYTES_MAX)
        self._answers = Messages(self._on_answer, self._on_answer_bytes, limits.RESPONSE_HEAD_BYTES_MAX)
        self._interim = False
        """The answer that has begun is followed by another one to the same request."""
        self._closes = False
        """The service takes no request after the answer that has begun."""
        self._heads: list[int] = []
        """How many bytes have come after each head of the answers that were taken last."""

    @property
    def idle(self) -> bool:
        """Whether all requests are answered."""
        return not (self.awaited or self.asking or self.opaque or self.later)

    @property
    def keyed(self) -> Request | None:
        """The request with a key that is under way."""
        return self.awaited[0] if self.awaited and self.awaited[0].keyed and not self.opaque else None

    @property
    def uncertain(self) -> bool:
        """Whether a write is to be sent again that may have been executed."""
        return self.keyed is not None and self._asked_again > 1

    @property
    def asking(self) -> bool:
        """Whether a request has come in part, and more than what is held back."""
        return self._requests.within and not self._held

    @property
    def answering(self) -> bool:
        """Whether an answer has come in part."""
        return self._answers.within

    def ask_again(self) -> bytes | None:
        """Return what is not answered, for the next service; None if it may not be sent again."""
        self._asked_again += 1
        copies = [bytes(request.copy) for request in self.awaited if request.copy is not None]
        if self.asking or len(copies) < len(self.awaited) or self._asked_again > limits.ASKED_AGAIN_MAX:
            return None
        return b"".join(copies)

    def ask(self, data: bytes) -> bytes:
        """Take what the client sends; return what is to be sent on now: a request with a key only once it is whole."""
        if self.later or (self.keyed and self.keyed.whole):
            self.later += data
            return b""
        held, self._held = self._held, b""
        try:
            self._follow(self._requests, data)
        except Wait:
            self.later = self._requests.take_rest()
        except Opaque:
            assert self.keyed is not None, "others pass as they are"
            self.keyed.add(self._requests.take_rest(), ended=True)  # the gate refuses it, and says why
        if self.keyed:
            return bytes(self.keyed.copy or b"") if self.keyed.whole else b""
        if self._reads_requests:
            self._held = self._requests.partial_head
        data = held + data
        return data[: max(0, len(data) - len(self.later) - len(self._held))]

    def take_later(self) -> bytes:
        """Return what had to wait."""
        later, self.later = self.later, b""
        return later

    def answer(self, data: bytes, index: Index = 0) -> bytes:
        """Take what the service sends; return what the client gets: each head says how far the log was."""
        self._heads.clear()
        self._follow(self._answers, data)
        for behind in self._heads:
            blank_line = len(data) - behind - len(b"\r\n")
            if index and blank_line >= 0:  # else half of that has left already
                data = b"%bOutlive-Index: %d\r\n%b" % (data[:blank_line], index, data[blank_line:])
        return data

    def _follow(self, messages: Messages, data: bytes) -> None:
        if self._reads_requests if messages is self._requests else not self.opaque:
            try:
                messages.feed(data)
            except Opaque:
                if messages is self._requests and self.keyed:
                    raise
                if messages is self._requests and len(messages.partial_head) > HELD_BYTES_MAX:
                    self.later = messages.take_rest()
                self._reads_requests &= messages is self._answers
                self._turn_opaque()

    def _turn_opaque(self) -> None:
        self.opaque = True
        self._on_opaque()

    def _on_request(self, head: Head) -> int:
        if head.keyed and (self.awaited or self.opaque):
            raise Wait
        if not self.opaque and len(self.awaited) == limits.PIPELINED_REQUESTS_MAX:
            self._turn_opaque()  # too many to keep; keys are still looked for
        if self.opaque:
            return head.length or 0
        self.awaited.append(Request(head))
        # A kept answer has no `Connection: keep-alive`, so a client of HTTP/1.0 waits for the end.
        self.last |= head.closes or (head.keyed and b"HTTP/1.0" in head.words)
        return head.length or 0

    def _on_request_bytes(self, data: bytes, ended: bool) -> None:
        if self.awaited:  # or it was answered before it has ended
            self.awaited[-1].add(data, ended)
        if ended and self.keyed:
            raise Wait

    def _on_answer(self, head: Head) -> int:
        status = head.words[1]
        self._interim = status.startswith(b"1")
        if self._interim and status != SWITCHING:
            return 0
        self._heads.append(head.behind)
        self._closes = head.closes
        if status in BODILESS or (self.awaited and self.awaited[0].head_only):
            return 0
        self._reads_requests &= status != SWITCHING
        if status == SWITCHING or (length := head.length) is None:
            raise Opaque("it goes on until the connection ends")
        return length

    def _on_answer_bytes(self, data: bytes, ended: bool) -> None:
        if self._interim or not ended:
            return
        if self.awaited:
            self.awaited.popleft()
        self._asked_again = 0
        self.over |= self._closes or (self.last and self.idle)
