"""A service that somebody else starts, such as a container beside ours. It can only be watched.

`restart_wanted` is shown at the admin listener, where a liveness probe of the neighbour's container finds it. The
neighbour counts as fresh once it was seen not to listen, and then to listen again. On loopback the kernel also says
which sockets listen. That shows a restart however fast it is, and another program that shares the port.
"""

from __future__ import annotations

import asyncio
import contextlib
import math

import structlog

from outlive import limits
from outlive.addresses import split_address
from outlive.errors import Misuse
from outlive.replica.heartbeat import lack, listens
from outlive.replica.service import NOT_UP, OWN_PORTS, SHARED_PORT, Prepare
from outlive.replica.strangers import sockets_for

log = structlog.get_logger(room="replica")

NEW_SOCKET = "the service listens on a new socket, so it may have lost its state"
STILL_AT_WORK = "waiting for the service to finish any write that the last sidecar sent"


class NeighbourService:
    """The service at `address`; `presumed_fresh` when there is no past it could know of.

    `ready` is a path, if any, that answers 2xx once the service is; it is told of if that takes longer than
    `start_seconds`. One that `keeps_state` need not restart with its sidecar, and may take `call_seconds` for a write.
    """

    def __init__(
        self,
        address: str,
        ready: str = "",
        start_seconds: float = limits.SERVICE_START_SECONDS_MAX,
        *,
        presumed_fresh: bool,
        keeps_state: bool = False,
        call_seconds: float = limits.CALL_SECONDS,
    ) -> None:
        self.pid: int | None = None
        self.restarts = 0
        self.restart_wanted = False
        self.is_proxied = False
        self._host, self._port = split_address(address)
        self._ready = ready
        self._start_seconds = start_seconds
        self._keeps_state = keeps_state
        self._call_seconds = call_seconds
        self._fresh = presumed_fresh
        """It has ended since we last worked with it: whoever listens now has been started since."""
        self._spoiled = False
        """It may lack some of its state, and yet is not known to be fresh."""
        self._sockets: set[str] = set()
        """All that were seen to listen since it came up."""
        self._watcher: asyncio.Task[None] | None = None

    async def start_fresh(self, prepare: Prepare | None = None, *, anew: bool = False) -> None:
        """Return once a neighbour listens that knows nothing of the past; its restart is asked for if need be.

        Whether it starts `anew` is for whoever starts it to see to.
        """
        if prepare is not None:
            what = "the directory of a service that somebody else starts can't be exchanged while it does not run"
            raise Misuse(what, "let the sidecar start the service, or take another snapshot driver")
        await self.end()
        await self.wait_listening()

    async def wait_listening(self) -> None:
        """Return once a neighbour is up, and watch it from then on: it may restart before it gets its first command."""
        if self._watcher is None and not await self._look():
            await self._let_finish()
        await self.close()
        self._sockets = await self._comes_up()
        self._fresh = self._spoiled = False
        self._watcher = asyncio.create_task(self.wait_ended())

    async def _comes_up(self) -> set[str]:
        """Return its sockets once it is up and has stopped opening them: some servers have one for each thread."""
        loop = asyncio.get_running_loop()
        late = loop.time() + self._start_seconds
        while True:
            sockets = sockets_for(self._host, self._port)
            await asyncio.sleep(limits.NEIGHBOUR_WATCH_SECONDS)
            lacking = await lack(self._host, self._port, self._ready)
            if not lacking and sockets == sockets_for(self._host, self._port):
                return sockets
            if lacking and loop.time() > late:
                late = math.inf
                log.error(NOT_UP, port=self._port, why=lacking, hint="see whether it runs, and where it listens")

    async def _let_finish(self) -> None:
        """Wait out a write of the last sidecar. The service would tell the index before it, and get it again."""
        log.info(STILL_AT_WORK, seconds=self._call_seconds)
        await self._ends_within(self._call_seconds)

    async def has_ended(self) -> bool:
        """Say whether the neighbour has ended, waiting a moment for an end in progress to show."""
        return await self._ends_within(limits.SERVICE_EXIT_GRACE_SECONDS)

    async def _ends_within(self, seconds: float) -> bool:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self.wait_ended()
        return await self._look()

    async def _look(self) -> bool:
        """Say whether it has stopped listening, or other sockets listen by now."""
        if not self.is_dying() and await listens(self._host, self._port) is False:
            self._fresh = True
        return self._fresh or self._spoiled

    def is_dying(self) -> bool:
        """Say whether it is known to have ended, or other sockets listen by now."""
        if self._sockets and not self._fresh:
            self._compare(sockets_for(self._host, self._port))
        return self._fresh or self._spoiled

    def _compare(self, sockets: set[str]) -> None:
        """Judge by the sockets that listen now. A new one alone proves no restart: a server may reopen its port.

        One that keeps its state may add a worker, which shares that state.
        """
        replaced = self._sockets.isdisjoint(sockets)
        if replaced and (self.restart_wanted or self._keeps_state or not sockets):
            self._fresh = True
        elif replaced:
            self._spoil(NEW_SOCKET, "restart it once more")
        elif sockets - self._sockets and not (self._keeps_state or self.restart_wanted):
            self._spoil(SHARED_PORT, OWN_PORTS)
        self._sockets |= sockets

    def _spoil(self, event: str, hint: str) -> None:
        log.error(event, port=self._port, hint=hint)
        self._spoiled = True

    async def wait_ended(self) -> None:
        """Return once the neighbour has stopped listening, or other sockets listen."""
        while not await self._look():
            await asyncio.sleep(limits.NEIGHBOUR_WATCH_SECONDS)

    async def end(self) -> None:
        """Ask for the neighbour's restart unless it has ended, and return once it has."""
        self.is_dying()  # or a socket that came before we asked would be taken for the restart
        self._sockets |= sockets_for(self._host, self._port)
        self.restart_wanted, self._spoiled = not self._fresh, False
        await self.wait_ended()
        self.restarts += self.restart_wanted
        self.restart_wanted = False

    async def close(self) -> None:
        """Stop watching, and leave the neighbour alone."""
        if self._watcher is not None:
            self._watcher.cancel()
            await asyncio.gather(self._watcher, return_exceptions=True)
