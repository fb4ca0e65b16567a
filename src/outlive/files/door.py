"""Where clients come in, at any replica: they are brought to whoever executes the service, once somebody does."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import cast

from outlive import limits
from outlive.files.gate import Client, expect_more
from outlive.tasks import start_watched

Connect = Callable[[asyncio.Transport], Awaitable[Client | None]]
"""Connects a new client to the service; returns None while that can't be done."""


class Door(asyncio.Protocol):
    """One client's connection. Who waits for longer than `patience` seconds is cut; None stands for the usual time."""

    def __init__(self, connect: Connect, patience: float | None = None, welcome: bytes = b"") -> None:
        self._connect = connect
        self._patience = limits.LEADERLESS_SECONDS_MAX if patience is None else patience
        self._welcome = welcome
        """Sent to the client before anything else, once there is somebody to serve it."""
        self._service: Client | None = None
        """This client's connection to whoever executes the service."""
        self._early: list[bytes] = []
        """What came before there was anybody to take it; no more is read than the kernel had given us."""
        self._ended = False
        self.on_gone: Callable[[Door], None] = lambda door: None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Find who executes the service."""
        self._transport = cast("asyncio.Transport", transport)
        self._transport.pause_reading()
        expect_more(self._transport)
        self._finding = start_watched(self._find())

    async def _find(self) -> None:
        loop = asyncio.get_running_loop()
        until = loop.time() + self._patience
        while (client := await self._connect(self._transport)) is None:
            if loop.time() >= until:
                self._transport.abort()
                return
            await asyncio.sleep(limits.TICK_SECONDS)
        if self._transport.is_closing():
            client.lose()
            return
        self._transport.write(self._welcome)
        for data in self._early:
            client.send(data)
        self._early.clear()
        self._service = client
        self._transport.resume_reading()
        if self._ended:
            client.end()

    def data_received(self, data: bytes) -> None:
        """Pass on what the client sent."""
        if self._service is None:
            self._early.append(data)
        else:
            self._service.send(data)

    def eof_received(self) -> bool:
        """Keep the connection for what is still to come."""
        self._ended = True
        if self._service is not None:
            self._service.end()
        return True

    def pause_writing(self) -> None:
        """The client does not read."""
        if self._service is not None:
            self._service.pause(unread=True)

    def resume_writing(self) -> None:
        """It does again."""
        if self._service is not None:
            self._service.pause(unread=False)

    def connection_lost(self, error: Exception | None) -> None:
        """The client is gone."""
        self.on_gone(self)
        if self._service is not None and self._ended:
            self._service.lose()
        elif self._service is not None:
            self._service.break_off()

    def abort(self) -> None:
        """Cut the connection."""
        self._transport.abort()

    def stop_waiting(self) -> None:
        """Cut the connection if it leads to the service: no answer can come."""
        if self._service is not None:
            self.abort()

    def retire(self) -> None:
        """Cut the connection: nobody can tell whether the client still waits for something."""
        self.abort()
