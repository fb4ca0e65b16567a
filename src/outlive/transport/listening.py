"""How to stop listening without losing those who have just connected.

The kernel resets connections that wait at a socket which is closed. And asyncio's own loop forgets one that it has
accepted in the turn before: its client would hang until the garbage collector comes by.
"""

import asyncio
import contextlib
import os
import socket
from collections.abc import Callable, Sequence

from outlive import limits
from outlive.tasks import WatchedTasks

ACCEPT_TURNS = 5
"""Of the loop, until the protocol of a connection that it has accepted is told so."""
_connecting = WatchedTasks()


def close_soon(server: asyncio.Server) -> None:
    """Accept no more, and close by the next turn of the loop."""
    loop = server.get_loop()
    if isinstance(loop, asyncio.SelectorEventLoop):
        for listener in server.sockets:
            loop.remove_reader(listener)
        loop.call_soon(server.close)
    else:
        server.close()


def leave_address(servers: Sequence[asyncio.Server], protocol: Callable[[], asyncio.Protocol]) -> None:
    """Close the servers of one address. The first is our own; who waits at a later one is left to other processes."""
    _accept_last(servers[0], protocol)
    for server in servers:
        close_soon(server)


def _accept_last(server: asyncio.Server, protocol: Callable[[], asyncio.Protocol]) -> None:
    """Take all who wait at a server without TLS, and refuse whoever comes later. No other process may accept there."""
    for listener in server.sockets:
        # Without descriptors, the rest is reset.
        with contextlib.suppress(OSError), socket.socket(fileno=os.dup(listener.fileno())) as own:
            with contextlib.suppress(BlockingIOError):
                for _ in range(limits.WAITING_CLIENTS_MAX):  # or a flood would keep us here
                    _connecting.start(_connect(own.accept()[0], protocol))
            own.shutdown(socket.SHUT_RD)


async def finish_accepting() -> None:
    """Return once all connections that were accepted are made, so that they can be closed."""
    for _ in range(ACCEPT_TURNS):
        await asyncio.sleep(0)


async def _connect(client: socket.socket, protocol: Callable[[], asyncio.Protocol]) -> None:
    try:
        await asyncio.get_running_loop().connect_accepted_socket(protocol, client)
    except OSError:  # it has gone already
        client.close()
