"""Addresses where clients come in, whatever protocol they speak."""

import asyncio
import contextlib
import socket
from collections.abc import Callable

import structlog

from outlive import limits
from outlive.addresses import split_address
from outlive.errors import NetworkRefused
from outlive.files.door import Door
from outlive.files.http_door import HttpDoor
from outlive.replica.relay import keep_alive
from outlive.transport.listening import finish_accepting, leave_address

log = structlog.get_logger(room="files")


class _TurnedAway(asyncio.Protocol):
    """One client too many: the log and the image need descriptors, too."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()


class FilesFront:
    """Listens on any number of addresses; `open_door` makes a door for each client, up to `clients_max`."""

    def __init__(self, open_door: Callable[[], Door | HttpDoor], clients_max: int = limits.CONNECTIONS_MAX) -> None:
        self.closed = asyncio.Event()
        self._clients_max = clients_max
        self._warned = False
        self._open_door = open_door
        self._doors: set[Door | HttpDoor] = set()
        self._listeners: dict[str, list[asyncio.Server]] = {}

    def __len__(self) -> int:
        """Return how many clients there are."""
        return len(self._doors)

    async def listen(self, address: str, *, reuse_port: bool = False, queue: socket.socket | None = None) -> str:
        """Listen on "host:port"; return that. Raises NetworkRefused if it can't be bound.

        Clients are also taken from `queue`, a socket at the same address that others listen on too.
        """
        host, port = split_address(address)
        own = None if queue is None else queue.dup()  # at once, for its owner may close it meanwhile
        loop = asyncio.get_running_loop()
        try:
            self._listeners[address] = [await loop.create_server(self._admit, host, port, reuse_port=reuse_port)]
        except OSError as error:
            raise NetworkRefused(f"can't listen on {address}: {error.strerror}", "choose a free address") from error
        if own is not None:
            waiting = await loop.create_server(self._admit, sock=own, backlog=limits.WAITING_CLIENTS_MAX)
            self._listeners[address].append(waiting)
        for listener in self._listeners[address]:
            for each in listener.sockets:
                keep_alive(each)  # the service can't find a dead client by itself: it is connected to us
        return address

    def leave(self, address: str) -> None:
        """Take no more clients there; those who came live on."""
        leave_address(self._listeners.pop(address), self._admit)

    async def drain(self, seconds: float) -> None:
        """Take no more clients, and give those who wait for an answer so long to get it."""
        for address in tuple(self._listeners):
            self.leave(address)
        await finish_accepting()
        for door in tuple(self._doors):
            door.retire()
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    while self._doors:
                        await asyncio.sleep(limits.SWEEP_SECONDS)
        finally:  # the caller's own time may be up a moment sooner
            if self._doors:
                log.warning("the drain ends before all clients have their answers", clients=len(self._doors))
            self.close()

    def stop_waiting(self) -> None:
        """Have no client wait for an answer that is under way."""
        for door in tuple(self._doors):
            door.stop_waiting()

    def close(self) -> None:
        """Take no more clients, and cut those who are there."""
        self.closed.set()
        while self._listeners:
            for listener in self._listeners.popitem()[1]:
                listener.close()
        for door in tuple(self._doors):
            door.abort()

    def _make_room(self) -> bool:
        """Cut a client that only holds its place; say whether there was one."""
        if not self._warned:
            self._warned = True
            log.warning("too many clients", most=self._clients_max, hint="raise http.connections_max, or `ulimit -n`")
        spare = next((door for door in self._doors if isinstance(door, HttpDoor) and door.is_spare), None)
        if spare is not None:
            self._doors.discard(spare)
            spare.abort()
        return spare is not None

    def _admit(self) -> asyncio.Protocol:
        if len(self._doors) >= self._clients_max and not self._make_room():
            return _TurnedAway()
        door = self._open_door()
        self._doors.add(door)
        door.on_gone = self._doors.discard
        return door
