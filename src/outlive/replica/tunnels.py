"""Upgrades: calls that ask the service to go on in WebSocket, or for events, each on a connection of its own.

The service decides. Its 101, or the head of a stream of events, makes the connection one end of a tunnel, which whoever
asked joins with the client's; through a stream the client is not heard, for the service would take requests there. Any
other answer is one like all others, and the last on its connection. There are only so many tunnels, those still being
opened included. Nothing in them is saved or sent again: a client that loses its tunnel asks for another.
"""

import asyncio
from collections.abc import Callable
from typing import cast

from outlive.addresses import split_address
from outlive.protocols.fields import HttpLimits
from outlive.protocols.responses import BadResponse, ResponseParser
from outlive.protocols.upgrades import events_bytes, upgrade_bytes
from outlive.replica.broken_off import BAD_UPSTREAM
from outlive.replica.calls import CallFailed, connect
from outlive.replica.reads import READ_TIMEOUT, SERVICE_DOWN
from outlive.replica.relay import Tunnel
from outlive.tasks import WatchedTasks
from outlive.types import Call, Outcome


class Upgrade(asyncio.Protocol):
    """A connection to the service on which one call asks for an upgrade; if its answer goes on, it is joined or closed.

    `accept` is the Sec-WebSocket-Accept without which a 101 is none; None stands for a call that asks for events.
    `on_gone` is called with it once nothing is left of it, nor of its tunnel.
    """

    _transport: asyncio.Transport

    def __init__(
        self,
        http: HttpLimits,
        call: Call,
        accept: bytes | None,
        on_gone: Callable[[Upgrade], None],
        is_dying: Callable[[], bool],
    ) -> None:
        self.lost = False
        self._is_dying = is_dying
        self._one_way = accept is None
        self._data = events_bytes(call) if accept is None else upgrade_bytes(call)
        self._parser = ResponseParser(http, accept, events=accept is None)
        self._on_gone = on_gone
        self._answered: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()

    @property
    def goes_on(self) -> bool:
        """Whether what follows the answer belongs to it."""
        return self._parser.goes_on

    async def ask(self) -> Outcome:
        """Send the call, and return its answer; if nobody waits any more, the connection is cut. Raises BadResponse."""
        if not self._transport.is_closing():
            self._transport.write(self._data)
        try:
            return await self._answered
        except asyncio.CancelledError:
            self._transport.abort()
            raise

    def join(
        self, client: asyncio.Transport, answer: bytes, held: bytes, on_gone: Callable[[], None], *, client_ended: bool
    ) -> Tunnel:
        """Answer the client and be its tunnel from now on, until `on_gone` is called.

        `held` is what the client has sent behind its request, and `client_ended` that it will send no more.
        """

        def gone() -> None:
            self._on_gone(self)
            on_gone()

        tunnel = Tunnel(client, self._transport, gone, one_way=self._one_way)
        tunnel.begin(answer + self._parser.take_rest(), held, client_ended=client_ended)
        return tunnel

    def close(self) -> None:
        """End the connection."""
        self._answered.cancel()  # if it was never asked, nobody would take the error of its end
        self._transport.close()

    # --- what the event loop tells ---

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the transport."""
        self._transport = cast("asyncio.Transport", transport)  # uvloop's transports are of no asyncio class
        self._parser.expect(b"GET")

    def data_received(self, data: bytes) -> None:
        """Take bytes of the answer; what follows it is left unread."""
        self._advance(lambda: self._parser.feed(data))

    def connection_lost(self, exc: Exception | None) -> None:
        """Learn what the end of the connection means for the answer."""
        self.lost = True
        self._advance(self._parser.eof, was_reset=exc is not None)
        self._on_gone(self)

    def _advance(self, parse: Callable[[], Outcome | None], *, was_reset: bool = False) -> None:
        if self._answered.done():
            return
        try:
            outcome = parse()
            if outcome is not None and (was_reset or self._is_dying()):
                raise BadResponse("the answer may be cut off, or a stranger's")
        except BadResponse as error:
            self._answered.set_exception(error)
            return
        if outcome is not None:
            if not self.lost:
                self._transport.pause_reading()
            self._answered.set_result(outcome)


class Tunnels:
    """Upgrades of the service at `address` ("host:port"), and the tunnels they became; at most `tunnels_max`."""

    def __init__(self, address: str, http: HttpLimits, tunnels_max: int) -> None:
        self.is_dying: Callable[[], bool] = lambda: False
        """Whether the service has died, is about to, or shares its port with a stranger: `Service.is_dying`."""
        self._address = split_address(address)
        self._http = http
        self._tunnels_max = tunnels_max
        self._upgrades: set[Upgrade] = set()
        """Those that are opening, and those that are tunnels by now."""
        self._opening = WatchedTasks()
        self._last_gone_at = float("-inf")

    def __len__(self) -> int:
        return len(self._upgrades)

    @property
    def connected(self) -> bool:
        """Whether the service has one to look after."""
        return bool(self._upgrades)

    def was_busy_since(self, time: float) -> bool:
        """Say whether the service has one, or had one since then."""
        return self.connected or self._last_gone_at > time

    @property
    def room(self) -> bool:
        """Say whether there may be one more."""
        return len(self._upgrades) < self._tunnels_max

    def open(
        self, call: Call, accept: bytes | None, deadline: float, done: Callable[[Outcome, Upgrade | None], None]
    ) -> None:
        """Ask the service for an upgrade, or for events if `accept` is None (see `Upgrade`).

        `done` is called once: with an answer that goes on and what to join, or another answer alone. `deadline` is in
        the event loop's time.
        """
        upgrade = Upgrade(self._http, call, accept, self._on_gone, self.is_dying)
        self._upgrades.add(upgrade)
        self._opening.start(self._open(upgrade, deadline, done))

    async def close(self) -> None:
        """Drop those that are opening; tunnels are their clients' to close."""
        for task in tuple(self._opening):
            task.cancel()
        await asyncio.gather(*self._opening, return_exceptions=True)

    def _on_gone(self, upgrade: Upgrade) -> None:
        self._upgrades.discard(upgrade)
        self._last_gone_at = asyncio.get_running_loop().time()

    async def _open(self, upgrade: Upgrade, deadline: float, done: Callable[[Outcome, Upgrade | None], None]) -> None:
        if not await self._connect(upgrade):
            self._upgrades.discard(upgrade)
            done(SERVICE_DOWN, None)
            return
        try:
            async with asyncio.timeout_at(deadline):
                outcome = await upgrade.ask()
        except TimeoutError:
            upgrade.close()  # even if its head came in the same turn of the loop
            done(READ_TIMEOUT, None)
            return
        except BadResponse:
            outcome = BAD_UPSTREAM
        if upgrade.goes_on and not upgrade.lost and outcome is not BAD_UPSTREAM:
            done(outcome, upgrade)
        else:
            upgrade.close()
            done(BAD_UPSTREAM if upgrade.goes_on else outcome, None)

    async def _connect(self, upgrade: Upgrade) -> bool:
        """Say whether it has reached the service. A stranger on its port may stop listening once it has accepted us."""
        if self.is_dying() or isinstance(await connect(self._address, lambda: upgrade), CallFailed):
            return False
        if self.is_dying():
            upgrade.close()
            return False
        return True
