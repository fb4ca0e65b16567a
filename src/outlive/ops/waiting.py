"""Clients of a run who come while no replica is ready.

They wait in the queue of one listening socket. All sidecars have it from the supervisor, and take clients out of it
while they are ready, so nobody has to hand them over. When that takes too long, they are refused here.
"""

import asyncio
import socket

from outlive import limits
from outlive.files.door import Door
from outlive.files.front import FilesFront
from outlive.intercept.connection import Respond
from outlive.intercept.server import HttpServer
from outlive.protocols.problems import problem
from outlive.protocols.requests import Request

NONE_READY = problem(
    503,
    "not_ready",
    "No replica is ready",
    "`outlive status` and `outlive logs` tell more; this attempt was not executed",
    retryable=True,
    retry_after=1,
)


class Waiting:
    """Who waits at `address` in `queue`; they speak HTTP, or else are cut without a word."""

    def __init__(self, address: str, queue: socket.socket, *, http: bool) -> None:
        self._address = address
        self._queue = queue
        # Connections inherit this. Without it those that have ended keep the next run from the port for a minute.
        queue.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self._front = HttpServer(Refusal()) if http else FilesFront(lambda: Door(_nobody, patience=0))
        self._refuses = False
        self._loop = asyncio.get_running_loop()
        self._served_at = self._loop.time()

    async def look(self, *, ready: bool) -> None:
        """Take note whether any replica is ready, and refuse clients while none was for too long."""
        now = self._loop.time()
        self._served_at = now if ready else self._served_at
        late = now - self._served_at > limits.LEADERLESS_SECONDS_MAX
        if late and not self._refuses:
            await self._front.listen(self._address, reuse_port=True, queue=self._queue)
        elif self._refuses and not late:
            self._front.leave(self._address)
        self._refuses = late

    def close(self) -> None:
        """Take no more clients."""
        self._front.close()
        self._queue.close()


class Refusal:
    """See `intercept.server.Handler`."""

    def handle(self, request: Request, respond: Respond) -> None:
        """Refuse, and have the client connect anew."""
        respond(NONE_READY, b"", True)


async def _nobody(_: asyncio.Transport) -> None:
    return None
