"""Clients that speak HTTP to the door of any replica, some of them with an `Idempotency-Key`.

Who has a key sends a write again until it is answered. Who has none sends it once, and again only when told that it was
not executed: so the outcome of some writes stays unknown.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, cast

from outlive.protocols.fields import HttpLimits
from outlive.protocols.responses import ResponseParser
from outlive.sim.checker import UNSEEN, Append, Operation, ReadEntries
from outlive.sim.clients import Client
from outlive.sim.files.sidecar import FilesSidecar
from outlive.sim.files.streams import Line, Stream, connect
from outlive.sim.machine import Machine
from outlive.types import Outcome

LATENCY = (1, 20)
KEYED_OF_TEN = 7
"""So many of ten writes have a key."""
UNKNOWN = b'"outcome_unknown"'
EXPIRED = b'"dedup_window_expired"'


class FilesClient(Client):
    """Remembers what it was told in `history`."""

    history: list[Operation]
    _sent = 0
    """The number of a write that a service may have got."""

    @property
    def _keyed(self) -> bool:
        return self._number % 10 < KEYED_OF_TEN

    def _reach(self, machine: Machine) -> bool:
        sidecar = cast(FilesSidecar | None, machine.sidecar)
        if sidecar is None or not sidecar.serves:
            return False
        self._sent = self._number
        conversation = Conversation(self._request(), partial(self._hear, self._number, self._attempt))
        there, back = (Line(self._clock, self._rng, LATENCY) for _ in range(2))
        _, door = connect(self, conversation, there, sidecar.loop, sidecar.files.client_door(), back)
        sidecar.streams.append(door)
        return True

    def _request(self) -> bytes:
        if not self._write:
            return b"GET / HTTP/1.1\r\nHost: service\r\n\r\n"
        key = b'Idempotency-Key: "%d"\r\n' % self._number if self._keyed else b""
        body = b"%d" % self._number
        return b"POST / HTTP/1.1\r\nHost: service\r\n%bContent-Length: %d\r\n\r\n%b" % (key, len(body), body)

    def _hear(self, number: int, attempt: int, outcome: Outcome | None) -> None:
        if number != self._number or not self.waits:
            return  # of a call that was answered to another attempt
        if outcome is None:
            if attempt == self._attempt:
                self._pause()
        elif outcome.status == 200:
            self._remember(int(outcome.body) if self._write else tuple(outcome.body.split()))
        elif UNKNOWN in outcome.body and self._write:
            self._remember(UNSEEN, known=False)
        elif EXPIRED in outcome.body:
            self._remember(UNSEEN)
        elif attempt == self._attempt:
            self._sent = 0
            self._pause()

    def _try_again(self, attempt: int) -> None:
        if self.waits and attempt == self._attempt and self._write and self._sent and not self._keyed:
            self._remember(UNSEEN, known=False)
        else:
            super()._try_again(attempt)

    def _remember(self, answer: Any, *, known: bool = True) -> None:
        action = Append(b"%d" % self._number) if self._write else ReadEntries()
        returned = self._clock.now if known else None
        self.history.append(Operation(self._name, "list", action, answer, self._called, returned))
        self.reads_done += not self._write
        self._go_on()

    # --- as a process ------------------------------------------------------------------------------------------------

    def happen(self, action: Callable[[], object]) -> None:
        """Let something happen."""
        action()

    def call_soon(self, callback: Callable[..., object], *args: Any) -> None:
        """Call something at once, but not within what happens now."""
        self._clock.after(0, lambda: callback(*args))


class Conversation:
    """One request on a connection of its own; `done` gets its outcome, or None when the connection ends without."""

    def __init__(self, request: bytes, done: Callable[[Outcome | None], None]) -> None:
        self._request = request
        self._done = done
        self._answers = ResponseParser(HttpLimits())

    def connection_made(self, stream: Stream) -> None:
        """Ask."""
        self._stream = stream
        self._answers.expect(self._request[:4].strip())
        stream.write(self._request)

    def data_received(self, data: bytes) -> None:
        """Take more of the answer."""
        outcome = self._answers.feed(data)
        if outcome is not None:
            self._tell(outcome)
            self._stream.close()

    def eof_received(self) -> bool:
        """Send no more either."""
        return False

    def connection_lost(self, error: Exception | None) -> None:
        """Give up."""
        self._tell(None)

    def _tell(self, outcome: Outcome | None) -> None:
        done, self._done = self._done, lambda _outcome: None
        done(outcome)
