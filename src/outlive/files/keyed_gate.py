"""The gate of a service that speaks HTTP: a request with an `Idempotency-Key` comes to the service once.

It has a connection of its own, and is whole before the service gets any of it. From then on its key is noted as begun,
and later with the answer. The notes leave with the changes of the files (see `Executor`). A repeat gets the answer once
that has counted. It goes on when its client is gone, since that one may come again.
"""

import asyncio
import hashlib
from collections.abc import Callable, Sequence
from typing import cast

import msgspec
import structlog

from outlive import limits
from outlive.files.changes import Keyed
from outlive.files.gate import KEYED, Client, Gate, Passage, end
from outlive.files.keys import UNKNOWN
from outlive.protocols.fields import HttpLimits
from outlive.protocols.keys import MEANT, fingerprint_of, is_key, scoped_key
from outlive.protocols.problems import problem
from outlive.protocols.requests import BadRequest, Expect, Request, RequestParser
from outlive.protocols.responses import BadResponse, ResponseParser, response_bytes
from outlive.replica.desk import KEY_IN_FLIGHT, OVERLOADED
from outlive.replica.sessions import KEY_REUSED, WINDOW_EXPIRED
from outlive.types import Outcome

log = structlog.get_logger(room="files")

IN_MEMORY = "most answered writes change no file: what the service keeps in memory is lost with its machine"
OTHER_WAY = "leave out --files to replicate its requests; `outlive doctor` tells which way fits"
WRITES_JUDGED = 20
"""Fewer say little: a login or a search can be a POST that stores nothing."""
_WRITES = (b"POST /", b"PUT /", b"PATCH /", b"DELETE /", KEYED)
_SUCCESS = (b"HTTP/1.1 2", b"HTTP/1.0 2")
NO_KEY = problem(400, "bad_request", "A field makes no sense", MEANT)
REFUSALS = (KEY_IN_FLIGHT, KEY_REUSED, OVERLOADED, UNKNOWN, WINDOW_EXPIRED)
_encode = msgspec.msgpack.Encoder().encode


class KeyedGate(Gate):
    """`find` returns what has counted as the answer to a request, by its id and fingerprint.

    The fields in `scope` tell whose a key is.
    """

    def __init__(
        self, address: tuple[str, int], find: Callable[[bytes, bytes], Outcome | None], scope: Sequence[bytes]
    ) -> None:
        super().__init__(address, Caller)
        self.scope = scope
        self.under_way: set[bytes] = set()
        """Ids of requests whose answers have not left."""
        self._find = find
        self._writes = self._unstored = 0
        self._warned = False

    def count_write(self, *, stored: bool) -> None:
        """Count a successful write, and warn once if most of them change no file."""
        self._writes += 1
        self._unstored += not stored
        if self._writes >= WRITES_JUDGED and 2 * self._unstored > self._writes and not self._warned:
            self._warned = True
            log.warning(IN_MEMORY, hint=OTHER_WAY)

    def begin(self, note: Keyed) -> None:
        """The service is about to get a request."""
        self.under_way.add(note.id)
        self.key_notes.append(note)
        self.on_input()

    def end(self, note: Keyed, outcome: Outcome) -> None:
        """The service has answered it, or never will."""
        packed = _encode(outcome)
        data = packed if len(packed) <= limits.PIECE_BYTES else b""
        self.key_notes.append(Keyed(note.id, note.fingerprint, data))

    def known(self, note: Keyed) -> Outcome | None:
        """Return what a request is answered that the service is not to get."""
        if note.id in self.under_way:
            return KEY_IN_FLIGHT
        found = self._find(note.id, note.fingerprint)
        return OVERLOADED if found is None and len(self.under_way) >= limits.IN_FLIGHT_MAX else found


class Caller(Client):
    """A client who may have come for a single request, which has a key."""

    def __init__(self, gate: Passage, transport: asyncio.Transport) -> None:
        super().__init__(gate, transport)
        self._gate = cast(KeyedGate, gate)
        self._new = True
        self._request: bytearray | None = None
        """What has come of that request."""
        self._parser = RequestParser(HttpLimits())
        self._note: Keyed | None = None
        """Of the request that the service was given."""
        self._answers = ResponseParser(HttpLimits())
        self._answered = False
        self._left = False
        """The answer has left the gate, or never will."""
        self._updates_before: int | None = None
        """The gate's `updates` when a write came that is not answered yet."""

    # --- from the client ---------------------------------------------------------------------------------------------

    def send(self, data: bytes) -> None:
        """Pass on what the client sent, or collect it."""
        if data.startswith(_WRITES):
            self._updates_before = self._gate.updates
        if self._new and data.startswith(KEYED):
            self._request, data = bytearray(), data.removeprefix(KEYED)
        self._new = False
        if self._request is None:
            super().send(data)
        elif not (self._answered or self._note):
            self._request += data
            self._collect(data)

    def _collect(self, data: bytes) -> None:
        self._parser.feed(data)
        try:
            event = self._parser.next_event()
            if isinstance(event, Expect):
                event = self._parser.next_event()
        except BadRequest as fault:
            self._tell(fault.outcome, close=True)  # nobody knows where it ends
            return
        if isinstance(event, Request):
            self._on_request(event)

    def _on_request(self, request: Request) -> None:
        if not is_key(request):
            self._tell(NO_KEY)
            return
        request_id = hashlib.blake2b(scoped_key(request, self._gate.scope), digest_size=16).digest()
        note = Keyed(request_id, fingerprint_of(request))
        if (known := self._gate.known(note)) is not None:
            self._tell(known, b"" if known in REFUSALS else b"Idempotency-Replayed: true\r\n")
        elif self._service.is_closing():
            self.cut()  # nobody got it, so another service may
        else:
            self._note = note
            self._gate.unanswered.add(self)
            self._gate.begin(note)  # first: the service may be looked at as soon as it has the request
            self._answers.expect(request.method)
            self._service.write(bytes(self._request or b""))

    def _tell(self, outcome: Outcome, extra: bytes = b"", *, close: bool = False) -> None:
        """Answer at once: this rests on nothing that has yet to count."""
        self._answered = True
        self.index = self._gate.log_index()
        super().answer(response_bytes(outcome, extra, head_only=False, close=close))
        end(self._client)

    def end(self) -> None:
        """The client sends no more. Some services would stop their work if they saw that."""
        if self._request is None:
            super().end()

    def lose(self) -> None:
        """The client is gone. Its request is not: it may ask for the answer by another connection."""
        if self._note is None or self._left:
            super().lose()

    def break_off(self) -> None:
        """The client is gone. HTTP tells by itself whether a request is whole, and servers complain of a reset."""
        self.lose()

    def cut(self) -> None:
        """End both connections at once, if the client is still there."""
        self._left = True
        if self._client.is_closing():
            super().lose()
        else:
            super().cut()

    # --- from the service --------------------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        """Take more of an answer."""
        if self._request is None:
            super().data_received(data)
        elif self._note and not self._answered:
            self._take(lambda: self._answers.feed(data))

    def connection_lost(self, error: Exception | None) -> None:
        """Take the end of the connection as the last answer, or as the end of one."""
        if self._request is None:
            super().connection_lost(error)
        elif self._note and not self._answered:
            if error is not None and (data := self._not_taken()):
                self.data_received(data)
            broken = error is not None or self._gate.is_dying()
            if not self._answered:
                self._take((lambda: UNKNOWN) if broken else self._answers.eof)

    def _take(self, more: Callable[[], Outcome | None]) -> None:
        try:
            outcome = more()
        except BadResponse:
            outcome = UNKNOWN
        if outcome is not None and self._note:
            self._answered = True
            self._service.close()
            self._gate.end(self._note, outcome)
            self._gate.on_answer(self, response_bytes(outcome, b"", head_only=False, close=False))

    def answer(self, data: bytes) -> None:
        """Let an answer go. What it tells has counted, so a repeat is answered from there."""
        if self._updates_before is not None and data.startswith(_SUCCESS):
            self._gate.count_write(stored=self._gate.updates > self._updates_before)
        self._updates_before = None
        super().answer(data)
        if self._note and not self._left:
            self._left = True
            self._gate.under_way.discard(self._note.id)
            end(self._client)
            super().lose()
