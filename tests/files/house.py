"""A service on a real socket, and a way to it through a door."""

import asyncio
import contextlib
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import Self

from outlive.files.door import Connect, Door
from outlive.files.gate import Client, Gate, Guest, Passage, welcome_of
from outlive.files.http_door import HttpDoor

WELCOME = welcome_of("ours")
GUEST = partial(Guest, WELCOME)


class Service:
    """Answers each line with itself, and what it is told to say."""

    async def start(self) -> None:
        self.server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.address: tuple[str, int] = self.server.sockets[0].getsockname()
        self.writers: list[asyncio.StreamWriter] = []

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writers.append(writer)
        with contextlib.suppress(ConnectionResetError):  # its client was cut off
            while line := await reader.readline():
                writer.write(line)
        writer.close()


class House:
    """A door, and behind it a gate or a passage, once there is one."""

    def __init__(self, door: Callable[[Connect], Door | HttpDoor] = Door) -> None:
        self._door = door
        self.behind: Passage | None = None
        self.guests = False
        """Who comes in was brought by another house."""
        self.stack = AsyncExitStack()
        """Of what is to be closed with the house."""
        self.asked = 0
        self.doors: set[Door | HttpDoor] = set()

    async def __aenter__(self) -> Self:
        server = await asyncio.get_running_loop().create_server(self._open_door, "127.0.0.1", 0)
        self.address: tuple[str, int] = server.sockets[0].getsockname()
        self.server = server
        return self

    async def __aexit__(self, *error: object) -> None:
        self.server.close()
        if self.behind is not None:
            self.behind.close()
        await self.stack.aclose()
        while self.doors:
            await asyncio.sleep(0)

    def _open_door(self) -> Door | HttpDoor:
        door = self._door(self._connect)
        self.doors.add(door)
        door.on_gone = self.doors.discard
        return door

    async def _connect(self, client: asyncio.Transport) -> Client | None:
        self.asked += 1
        return None if self.behind is None else await self.behind.take(client, guest=self.guests)


async def all_held(gate: Gate) -> list[tuple[Client, bytes]]:
    """Return what a service answers until it ends the connection."""
    noted: list[tuple[Client, bytes]] = []
    while not noted or noted[-1][1]:
        await gate.held.wait()
        noted += gate.take_answers()
    return noted


async def rest(reader: asyncio.StreamReader) -> bytes:
    """Return what still comes, until the connection ends in whichever way."""
    with contextlib.suppress(ConnectionResetError):
        return await reader.read()
    return b""
