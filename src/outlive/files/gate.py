"""The gate: what clients send goes to the service at once, and what it answers waits until nothing can take it back.

Bytes pass, not requests, so any protocol does. The end of a connection is held back like an answer.

A `Passage` is the same without the wait: it leads from one replica to the gate of another. What comes back by it is in
frames, which tell how far the log was when it left.
"""

import asyncio
import contextlib
import hashlib
import os
import re
import socket
import struct
from collections.abc import Callable
from typing import cast

from outlive import limits
from outlive.files.changes import Keyed
from outlive.types import Index, Slot

KEYED = b"\0"
"""Goes before a request with an `Idempotency-Key`, which has a connection to the gate of its own. No HTTP begins so."""
BODY_SECONDS_MAX = 0.002
BUSY_CLIENTS = 16
BUSY_SECONDS = 0.005
"""While so many clients queue at the service, a round waits so long for more answers: each costs all replicas time."""
BUSY_READING_SECONDS = 0.001
"""The same after a round that found no change. That costs less, and quick reads would leave the service idle."""
_HEAD_OF_A_BODY = re.compile(rb"HTTP/1\.1 .*\ncontent-length: [1-9]", re.IGNORECASE | re.DOTALL)
_UPGRADED = b"HTTP/1.1 101 "
_FRAME = struct.Struct(">QI")
"""How far the log was, and how many bytes follow."""

MakeClient = Callable[["Passage", asyncio.Transport], "Client"]
Barrier = asyncio.Future[Slot]
"""A read barrier that was asked for."""


class Passage:
    """Clients of whoever listens at `address`; `kind` makes a Guest if that is the gate of another replica."""

    def __init__(self, address: tuple[str, int], kind: MakeClient | None = None) -> None:
        self._address = address
        self._kind = kind or Client
        self._clients: dict[Client, None] = {}
        """In the order in which they came."""
        self.unanswered: set[Client] = set()
        """Who has sent something since their last answer."""
        self._connecting: dict[Client, asyncio.Timeout] = {}
        self._closed = False
        self.is_dying: Callable[[], bool] = lambda: False
        """Says whether the service has died. Then the end of a connection is no sign that all has come, and a new one
        may lead to another program, whose files nobody replicates."""

    async def take(self, transport: asyncio.Transport, *, guest: bool = False) -> Client | None:
        """Connect one more client; None if nobody takes it, so that nothing was sent.

        A `guest` was brought by another replica.
        """
        client, connection = self._kind(self, transport), None
        client.framed = guest
        self.on_input()
        if self.is_dying():  # a stranger on its port may stop listening as soon as it has accepted us
            return None
        try:
            async with asyncio.timeout(limits.SERVICE_CONNECT_SECONDS_MAX) as self._connecting[client]:
                connection, _ = await asyncio.get_running_loop().create_connection(lambda: client, *self._address)
                if await client.taken() and not (self._closed or self.is_dying()):
                    self._clients[client] = None
        except OSError:  # TimeoutError is one of them
            return None
        finally:
            del self._connecting[client]
            if connection is not None and client not in self._clients:
                connection.abort()
        return client if client in self._clients else None

    def forget(self, client: Client) -> None:
        """A client is gone."""
        self._clients.pop(client, None)
        self.unanswered.discard(client)

    def on_input(self) -> None:
        """The service gets something that it may answer: a connection, bytes, or their end."""

    def on_answer(self, client: Client, data: bytes) -> None:
        """Take an answer for a client; none at all is the end of its connection."""
        client.answer(data)

    def close(self) -> None:
        """Cut all connections, and take no more: who is just being connected would never get an answer."""
        self._closed = True
        for patience in self._connecting.values():
            if not patience.expired():
                patience.reschedule(0)  # a dead machine would keep them waiting, though another has taken over
        for client in tuple(self._clients):
            client.cut()


class Gate(Passage):
    """The service here, and its clients."""

    def __init__(self, address: tuple[str, int], kind: MakeClient | None = None) -> None:
        super().__init__(address, kind)
        self.key_notes: list[Keyed] = []
        """Of requests with a key, in the order in which they were begun or answered."""
        self.log_index: Callable[[], Index] = lambda: 0
        """Tells how far the log is."""
        self.updates = 0
        """How many looks have found changed files."""
        self.ask_barrier: Callable[[], Barrier] | None = None
        """Set while the next request is likely to change nothing."""
        self._barrier: Barrier | None = None
        """Asked for since the service last got anything from a client."""
        self.barrier_taken: Barrier | None = None
        """Goes with the answers taken last, if it was asked for after all their requests."""
        self.held = asyncio.Event()
        """Set while answers wait."""
        self._answers: list[tuple[Client, bytes]] = []
        self._awaited: set[Client] = set()
        """Whose answers `answered` waits for."""
        self._last_round = 0
        """How many answers were taken last."""
        self._updates_before = 0
        """What `updates` was then."""
        self._body_timer: asyncio.TimerHandle | None = None
        self._marks: list[asyncio.Future[bool]] = []
        self._marks_taken: list[asyncio.Future[bool]] = []
        """Marks that go with the answers taken last."""
        self._exit_code_waits = self.exit_code_taken = False
        """One of those marks holds back an exit code, which needs a read barrier as any answer does."""

    def on_input(self) -> None:
        """Have the barrier of a lone request under way while the service works on it.

        An older barrier is no good any more: this client may have seen a write that was answered elsewhere since.
        """
        self._barrier = None
        if self.ask_barrier and len(self.unanswered) == 1 and not self._answers:
            self._barrier, self.ask_barrier = self.ask_barrier(), None  # once, or each piece of an upload would ask

    def on_answer(self, client: Client, data: bytes) -> None:
        """Hold an answer back."""
        client.hold(data)
        self.unanswered.discard(client)
        self._awaited.discard(client)
        if data and self._answers and self._answers[-1][0] is client:
            data = self._answers.pop()[1] + data  # one system call for head and body
        self._answers.append((client, data))
        if self.held.is_set():
            return
        if data.endswith(b"\r\n\r\n") and _HEAD_OF_A_BODY.match(data):
            # Many servers send the body a moment later. It would have to wait for a second round.
            self._body_timer = asyncio.get_running_loop().call_later(BODY_SECONDS_MAX, self.held.set)
        else:
            self.held.set()

    async def gather(self) -> None:
        """Wait until it is time for a round: answers have come, or changes have waited long enough."""
        if not self.held.is_set():
            timer = asyncio.get_running_loop().call_later(limits.SHIP_SECONDS, self.held.set)
            await self.held.wait()
            timer.cancel()
        if self._body_timer is not None:
            self._body_timer.cancel()
        if self._last_round > 1 and len(self.unanswered) >= BUSY_CLIENTS:
            await asyncio.sleep(BUSY_SECONDS if self.updates > self._updates_before else BUSY_READING_SECONDS)

    def take_answers(self) -> list[tuple[Client, bytes]]:
        """Return the answers that have arrived. What they tell of is in the service's files by now."""
        answers, self._answers = self._answers, []
        self._marks_taken, self._marks = self._marks, []
        self.exit_code_taken, self._exit_code_waits = self._exit_code_waits, False
        self.barrier_taken, self._barrier = self._barrier, None
        if self.exit_code_taken:  # its command did not come by this gate
            self.barrier_taken = None
        self._last_round, self._updates_before = len(answers), self.updates
        self.held.clear()
        return answers

    def release(self, answers: list[tuple[Client, bytes]]) -> None:
        """Let answers go."""
        for client, data in answers:
            client.index = self.log_index()
            client.answer(data)
        self._settle(self._marks_taken, counted=True)

    def settled(self, *, exit_code: bool = False) -> asyncio.Future[bool]:
        """Return what tells whether all has counted that is in the service's files by now: no if the gate is closed."""
        mark: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._marks.append(mark)
        self._exit_code_waits |= exit_code
        self.held.set()
        if self._closed:
            self._settle(self._marks, counted=False)
        return mark

    async def answered(self) -> None:
        """Return once all who wait now have got an answer, or its beginning. Only HTTP tells that one is due."""
        self._awaited = {client for client in self.unanswered if client.speaks_http is not False}
        while self._awaited & self.unanswered:
            await asyncio.sleep(limits.TICK_SECONDS)
        await asyncio.wait([self.settled()])

    def close(self) -> None:
        """Cut all connections; what is held back never leaves."""
        super().close()
        self._settle(self._marks_taken + self._marks, counted=False)

    def _settle(self, marks: list[asyncio.Future[bool]], *, counted: bool) -> None:
        for mark in marks:
            if not mark.done():
                mark.set_result(counted)


class Client(asyncio.Protocol):
    """One client's way to the service: the protocol of the connection that was opened for it.

    Answers go to `transport`, which is the client's own connection, or stands for that.
    """

    def __init__(self, passage: Passage, transport: asyncio.Transport) -> None:
        self._passage = passage
        self._client = transport
        self.framed = False
        self.index: Index = 0
        """How far the log was when the last answer left the gate."""
        self.speaks_http: bool | None = None
        """By the first answer, and until an upgrade; None before that answer."""
        self._held_bytes = 0
        self._unread = False
        """The client does not read what it gets."""
        self._broken = False
        """The connection to the service did not end as it should: something may be missing."""

    async def taken(self) -> bool:
        """Say whether there is somebody to serve it."""
        return True

    # --- from the client ---------------------------------------------------------------------------------------------

    def send(self, data: bytes) -> None:
        """Pass on what the client sent."""
        if not self._service.is_closing():  # its end may be held back
            self._service.write(data)
            self._passage.unanswered.add(self)
            self._passage.on_input()

    def end(self) -> None:
        """The client sends no more, and waits for what is still to come."""
        if not self._service.is_closing():
            self._service.write_eof()
            self._passage.on_input()

    def lose(self) -> None:
        """The client is gone."""
        self._passage.forget(self)
        self._service.close()

    def break_off(self) -> None:
        """The client is gone in the middle of what it sent. An orderly end would tell the service that it has all."""
        if not self._service.is_closing():
            reset(self._service)
        self.lose()

    def pause(self, *, unread: bool) -> None:
        """The client does not read what it gets, or does again."""
        self._unread = unread
        self._regulate()

    # --- from the service --------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the way to the service."""
        self._service = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        """Take an answer."""
        self._passage.on_answer(self, data)

    def connection_lost(self, error: Exception | None) -> None:
        """Take the end of the connection as the last answer."""
        self._broken = error is not None or self._passage.is_dying()
        if error is not None and (data := self._not_taken()):
            self.data_received(data)
        self._passage.on_answer(self, b"")

    def _not_taken(self) -> bytes:
        """Return what came before the connection broke: a service may refuse a body that we are still sending."""
        with contextlib.suppress(OSError):
            return os.read(self._service.get_extra_info("socket").fileno(), limits.GATE_BYTES_MAX)
        return b""

    def pause_writing(self) -> None:
        """The service does not read: nor do we."""
        self._client.pause_reading()

    def resume_writing(self) -> None:
        """It does again."""
        self._client.resume_reading()

    def hold(self, data: bytes) -> None:
        """Count what is held back."""
        if self.speaks_http is None or data.startswith(_UPGRADED):
            self.speaks_http = data.startswith(b"HTTP/1.") and not data.startswith(_UPGRADED)
        self._held_bytes += len(data)
        self._regulate()

    def answer(self, data: bytes) -> None:
        """Let an answer go."""
        if self._client.is_closing():
            return
        if not data:
            if self._broken:
                reset(self._client)
            else:
                end(self._client)
            return
        self._held_bytes = max(0, self._held_bytes - len(data))
        self._client.write(_FRAME.pack(self.index, len(data)) + data if self.framed else data)
        self._regulate()

    def cut(self) -> None:
        """End both connections at once: what came of the last request is not known."""
        reset(self._client)
        self.lose()

    def _regulate(self) -> None:
        """Let the service wait while too much is on its way to the client."""
        if self._unread or self._held_bytes > limits.GATE_BYTES_MAX:
            self._service.pause_reading()
        else:
            self._service.resume_reading()


def welcome_of(cluster: str) -> bytes:
    """Return what a gate says first. It names the cluster: a dead executor's address may go to a pod of another one."""
    return hashlib.blake2b(cluster.encode(), digest_size=8).digest()


class Guest(Client):
    """A client at the gate of another replica, which says `welcome` once it has brought it to the service."""

    def __init__(self, welcome: bytes, passage: Passage, transport: asyncio.Transport) -> None:
        super().__init__(passage, transport)
        self._expected = welcome
        self._welcomed: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._frames = bytearray()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Have the gate see it if this replica dies."""
        super().connection_made(transport)
        expect_more(self._service)

    async def taken(self) -> bool:
        """Wait for the welcome."""
        return await asyncio.shield(self._welcomed)  # who waits no longer must not take it for one

    def lose(self) -> None:
        """The client is gone. The gate would take an orderly end for a client that still waits, and keep its place."""
        if not self._service.is_closing():
            reset(self._service)
        super().lose()

    def data_received(self, data: bytes) -> None:
        """Take the welcome, and then answers."""
        self._frames += data
        if not self._welcomed.done() and len(self._frames) >= len(self._expected):
            self._welcomed.set_result(self._frames.startswith(self._expected))
            del self._frames[: len(self._expected)]
        while self._is_welcome and len(self._frames) >= _FRAME.size:
            self.index, length = _FRAME.unpack_from(self._frames)
            end_of_frame = _FRAME.size + length
            if len(self._frames) < end_of_frame:
                return
            answer = bytes(self._frames[_FRAME.size : end_of_frame])
            del self._frames[:end_of_frame]
            super().data_received(answer)

    def connection_lost(self, error: Exception | None) -> None:
        """Take the end of the connection as the last answer, or as a refusal."""
        if self._is_welcome:
            super().connection_lost(error)
        elif not self._welcomed.done():
            self._welcomed.set_result(False)

    @property
    def _is_welcome(self) -> bool:
        return self._welcomed.done() and self._welcomed.result()


def expect_more(client: asyncio.Transport, *, more: bool = True) -> None:
    """Have the connection end by a reset while more is to come: many answers end like their connection.

    The kernel does so even if this process is killed.
    """
    connection = client.get_extra_info("socket")
    if connection is not None:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", more, 0))


def reset(client: asyncio.Transport) -> None:
    """Cut the connection, and have the client see that something is missing."""
    expect_more(client)
    client.abort()


def end(client: asyncio.Transport) -> None:
    """End the connection once everything has left: a replica that dies before ends it by a reset."""
    if client.is_closing():
        return
    if client.get_write_buffer_size():
        asyncio.get_running_loop().call_later(limits.TICK_SECONDS, end, client)
        return
    expect_more(client, more=False)
    client.close()
