"""Clients that come just before a replica leaves an address are served, on either event loop."""

import asyncio
import contextlib
import socket

import pytest
from tests.intercept.doors import open_door
from tests.transport.host import free_address

from outlive.addresses import split_address
from outlive.files.front import FilesFront
from outlive.files.http_door import HttpDoor


@pytest.mark.parametrize("turns", range(4))
async def test_who_has_connected_gets_an_answer(turns: int) -> None:
    """After a stall they all wait in the kernel's queue, and the replica leaves the shared port at once."""
    door, loop = await open_door(), asyncio.get_running_loop()
    address = await door.server.listen("127.0.0.1:0")
    with contextlib.closing(door.server), contextlib.ExitStack() as stack:
        clients = [stack.enter_context(socket.create_connection(split_address(address))) for _ in range(8)]
        for client in clients:
            client.sendall(b"GET / HTTP/1.0\r\n\r\n")
            client.setblocking(False)
        for _ in range(turns):
            await asyncio.sleep(0)
        door.server.leave(address)
        async with asyncio.timeout(10):
            assert [await loop.sock_recv(client, 12) for client in clients] == [b"HTTP/1.1 200"] * 8


@pytest.mark.parametrize("turns", range(4))
async def test_a_drain_copes_with_a_client_that_is_half_accepted(turns: int) -> None:
    front = FilesFront(lambda: HttpDoor(lambda transport: asyncio.sleep(0)))
    with socket.create_connection(split_address(await front.listen(free_address())), 10) as client:
        for _ in range(turns):
            await asyncio.sleep(0)
        await front.drain(10)
        assert client.recv(1) == b""
