"""A door for clients that speak HTTP: they keep their connection when another replica comes to execute the service.

A request goes to the next one if nobody has got any of it, or if it changes nothing, or if it has a key by which a
repeat is told. Else its client is told that the outcome is not known. All bytes pass as they are: bodies of any size,
streams of events, and after an upgrade whatever follows. Only a write with an `Idempotency-Key` is collected first, and
goes to the gate by itself (see `keyed_gate`).

When the connection to the service ends (`HttpDoor.lose_service`):

    nothing is asked                                      nothing happens; the next request finds a service
    a write with a key is still being collected           the same: nobody has got any of it
    all that is unanswered is whole, and safe or keyed    it is sent again, ASKED_AGAIN_MAX times at most
    anything else is, or a read is too long to be kept    504, and the connection ends
    an answer has begun                                   the client is reset
    it is a stream of bytes by now                        it ends as the service's connection did
"""

import asyncio
import contextlib
import math
from collections.abc import Callable
from typing import cast

from outlive import limits
from outlive.files.door import Connect
from outlive.files.exchanges import Exchanges, Request
from outlive.files.gate import Client, end, expect_more, reset
from outlive.files.keys import UNKNOWN
from outlive.protocols.problems import problem
from outlive.protocols.requests import BadRequest
from outlive.protocols.responses import response_bytes
from outlive.tasks import start_watched
from outlive.types import Outcome

NOBODY = problem(
    503,
    "not_proposed",
    "No replica executes the service now",
    "the request was not executed; send it again",
    retryable=True,
    retry_after=1,
)
DISKS_FULL = problem(
    507,
    "disk_full",
    "The disks of most replicas are all but full",
    "make room there, then send it again; this attempt was not executed",
    retryable=True,
    retry_after=5,
)
TOO_LARGE = BadRequest("content_too_large", "With an Idempotency-Key, 1 MiB is the most.").outcome
CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"


class HttpDoor(asyncio.Protocol):
    """One client's connection."""

    def __init__(
        self, connect: Connect, no_room: Callable[[], bool] = lambda: False, holds: Callable[[], bool] = lambda: False
    ) -> None:
        self.on_gone: Callable[[HttpDoor], None] = lambda door: None
        self._connect = connect
        self._no_room = no_room
        """Says whether nothing new can be written: then a request that may change something is refused."""
        self._holds = holds
        """Says whether a new request is to wait for the next executor."""
        self._service: Client | None = None
        """This client's connection to whoever executes the service."""
        self.proxy: ClientProxy | None = None
        """What that connection takes for the client."""
        self._finding: asyncio.Task[None] | None = None
        self._unread = False
        """The client does not read what it gets."""
        self._unsent = b""
        """What came while there was nobody to take it."""
        self._exchanges = Exchanges(lambda: expect_more(self._client))
        self._moved_at = math.inf
        """When something came from the client or from the service."""
        self._ended = False
        """The client sends no more."""
        self._finished = False
        """The client has got its last answer; what still comes from either side is thrown away."""

    # --- from the client ---------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the connection."""
        self._client = cast("asyncio.Transport", transport)
        self._moved_at = asyncio.get_running_loop().time()

    def data_received(self, data: bytes) -> None:
        """Pass on what the client sent, once there is somebody to take it."""
        if self._finished:
            return
        moved_before, self._moved_at = self._moved_at, asyncio.get_running_loop().time()
        rested = self._moved_at - moved_before > limits.SERVICE_IDLE_SECONDS_MAX
        if self._service is not None and self._exchanges.idle and (rested or self._holds()):
            self.lose_service(orderly=True)  # it may be about to close this connection, and would not take the request
        first = self._exchanges.idle  # else some of it is at the service already
        data = self._exchanges.ask(data)
        if first and not all(request.safe for request in self._exchanges.awaited) and self._no_room():
            self._refuse(DISKS_FULL)
        elif self._exchanges.opaque and self._exchanges.later:
            reset(self._client)  # a head is too long, or a write with a key waits for an end that can't be told
        elif self._exchanges.keyed is not None:
            self._on_keyed(self._exchanges.keyed, data)
        elif self._service is not None:
            self._service.send(data)
        elif data:
            self._unsent += data
            self._look_for_service()
        if self._exchanges.later:
            self._client.pause_reading()

    def _on_keyed(self, request: Request, data: bytes) -> None:
        """Collect a request with a key, and then send it by a connection of its own."""
        if request.copy is None:
            self._refuse(TOO_LARGE)
        elif data:
            self._drop_connection()
            self._send_awaited()
        elif request.expects:
            request.expects = False
            self._client.write(CONTINUE)

    def _drop_half(self) -> None:
        """Leave a client who has sent half a request with a key: nobody has got any of it."""
        request = self._exchanges.keyed
        if self._ended and request is not None and not request.whole:
            self._client.close()

    def _look_for_service(self) -> None:
        self._client.pause_reading()
        if self._finding is None:
            self._finding = start_watched(self._find())

    async def _find(self) -> None:
        try:
            async with asyncio.timeout(limits.LEADERLESS_SECONDS_MAX):
                while (service := await self._try_to_connect()) is None:
                    await asyncio.sleep(limits.TICK_SECONDS)
        except TimeoutError:
            self._refuse(UNKNOWN if self._exchanges.uncertain else NOBODY)
            return
        finally:
            self._finding = None
        if self._client.is_closing() or self._finished:
            self.proxy = None
            service.lose()
            return
        self._service, unsent, self._unsent = service, self._unsent, b""
        self._client.resume_reading()  # before the service may say that it does not read
        service.pause(unread=self._unread)
        service.send(unsent)

    async def _try_to_connect(self) -> Client | None:
        self.proxy = proxy = ClientProxy(self)
        service = await self._connect(cast("asyncio.Transport", proxy))
        if service is None or self.proxy is proxy:
            return service
        service.lose()  # it has ended before we heard of it
        return None

    def eof_received(self) -> bool:
        """Keep the connection for what is still to come. Many services would drop that if they saw this end.

        They do see it where it may mean something: in the middle of a request, and in what is no HTTP.
        """
        self._ended = self._exchanges.last = True
        self._drop_half()
        if self._service is not None and (self._exchanges.opaque or self._exchanges.asking):
            self._service.end()
        return not (self._exchanges.idle or self._finished)

    def pause_writing(self) -> None:
        """The client does not read."""
        self._unread = True
        if self._service is not None:
            self._service.pause(unread=True)

    def resume_writing(self) -> None:
        """It does again."""
        self._unread = False
        if self._service is not None:
            self._service.pause(unread=False)

    def connection_lost(self, error: Exception | None) -> None:
        """The client is gone."""
        self.on_gone(self)
        self.proxy = None
        if self._finding is not None:
            self._finding.cancel()
        if self._service is not None:
            self._service.lose()

    @property
    def is_spare(self) -> bool:
        """Whether the client has been silent for a while, and the service can't time it out."""
        silent = asyncio.get_running_loop().time() - self._moved_at > limits.HEAD_SECONDS_MAX
        return silent and self._service is None and self._finding is None and not self._client.get_write_buffer_size()

    def abort(self) -> None:
        """Cut the connection. Who still waits for an answer is told whether the request may have had an effect."""
        exchanges = self._exchanges
        if not exchanges.awaited or exchanges.answering or self._finished or self._client.is_closing():
            self._client.abort()
        else:
            self._refuse(NOBODY if self._finding is not None and not exchanges.uncertain else UNKNOWN)
            self._client.close()

    def stop_waiting(self) -> None:
        """Go on as if the service were gone: no answer can come."""
        if self._service is not None and not self._finished:
            self.lose_service(orderly=False)

    def retire(self) -> None:
        """Take no more requests, and end once all are answered. What may go on for ever is cut."""
        self._exchanges.last = True
        if self._exchanges.opaque:
            reset(self._client)
        elif self._exchanges.idle:
            end(self._client)

    # --- from the service --------------------------------------------------------------------------------------------

    def answer(self, data: bytes) -> None:
        """Take more of an answer."""
        self._moved_at = asyncio.get_running_loop().time()
        exchanges = self._exchanges
        alone = exchanges.keyed is not None
        # First: the connection may have to end by a reset if this replica dies.
        self._client.write(exchanges.answer(data, self._service.index if self._service else 0))
        if exchanges.over:
            self._finish()
        elif (alone or exchanges.later) and not exchanges.awaited:
            self.lose_service(orderly=True)
            if later := exchanges.take_later():
                self.data_received(later)
                self._drop_half()

    def lose_service(self, *, orderly: bool) -> None:
        """The connection to the service has ended; `orderly` if it may have been the service that ended it."""
        if self._finding is not None:
            self.proxy = None  # nothing was sent by it, and the search goes on
            return
        self._drop_connection()
        exchanges = self._exchanges
        if exchanges.opaque and orderly:
            end(self._client)
        elif exchanges.opaque or exchanges.answering:
            reset(self._client)  # or it would pass for a whole answer
        elif exchanges.keyed is not None and not exchanges.keyed.whole:
            return  # it is still being collected, and nobody has got any of it
        elif exchanges.awaited:
            self._send_awaited()
        elif exchanges.asking:
            self._finish()  # the rest of it is nobody's

    def _drop_connection(self) -> None:
        service, self._service, self.proxy = self._service, None, None
        if service is not None:
            service.lose()
        self._client.resume_reading()  # that service may not have read

    def _send_awaited(self) -> None:
        unanswered = self._exchanges.ask_again()
        if unanswered is None:
            self._refuse(UNKNOWN)
        else:
            self._unsent = unanswered
            self._look_for_service()

    def regulate(self, *, reads: bool) -> None:
        """Have the client wait while the service does not read."""
        if reads:
            self._client.resume_reading()
        else:
            self._client.pause_reading()

    def _refuse(self, outcome: Outcome) -> None:
        if self._exchanges.opaque:
            self._client.abort()
            return
        *others, last = [request.head_only for request in self._exchanges.awaited] or [False]
        for head_only in others:  # no answer at all would say that they were not executed
            self._client.write(response_bytes(outcome, b"", head_only=head_only, close=False))
        self._client.write(response_bytes(outcome, b"", head_only=last, close=True))
        self._finish()

    def _finish(self) -> None:
        """End the connection, but give the client time to read: what it still sends could destroy the last answer."""
        if self._exchanges.idle:
            self._client.close()
            return
        self._finished, self.proxy = True, None
        with contextlib.suppress(OSError):  # the client has just gone
            self._client.write_eof()
        self._client.resume_reading()
        asyncio.get_running_loop().call_later(limits.LINGER_SECONDS, end, self._client)


class ClientProxy:
    """Takes the place of the client's transport for one connection to the service, which may end before its own."""

    def __init__(self, door: HttpDoor) -> None:
        self._door = door

    @property
    def _in_use(self) -> bool:
        return self._door.proxy is self

    def is_closing(self) -> bool:
        """Say whether the client is gone, or has another connection to the service."""
        return not self._in_use

    def write(self, data: bytes) -> None:
        """Pass on an answer."""
        self._door.answer(data)

    def close(self) -> None:
        """The service has ended its connection."""
        self._door.lose_service(orderly=True)

    def abort(self) -> None:
        """Nobody executes the service there any more."""
        if self._in_use:
            self._door.lose_service(orderly=False)

    def get_write_buffer_size(self) -> int:
        """Say that nothing waits here: the door knows what its client has not read."""
        return 0

    def get_extra_info(self, name: str) -> None:
        """Say nothing of the client's socket: what an end means for it is for the door to say."""

    def pause_reading(self) -> None:
        """The service does not read."""
        if self._in_use:
            self._door.regulate(reads=False)

    def resume_reading(self) -> None:
        """It does again."""
        if self._in_use:
            self._door.regulate(reads=True)
