"""Other programs that listen on the port of a service."""

import asyncio
import contextlib
import signal
import socket
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import psutil
import pytest
from structlog.testing import capture_logs
from tests.replica.parts import free_address, http, until
from tests.replica.test_service import nothing

from outlive import limits
from outlive.addresses import split_address
from outlive.files.gate import Gate
from outlive.protocols.fields import HttpLimits
from outlive.replica.calls import Answer, CallFailed, Fate
from outlive.replica.listeners import sockets_at
from outlive.replica.place import Place
from outlive.replica.processes import processes_of
from outlive.replica.service import SHARED_PORT, ChildService
from outlive.replica.upstream import Upstream

SHARING = """
import os, signal, socket, sys
listen = lambda: socket.create_server((sys.argv[1], int(os.environ["PORT"])), reuse_port=True)
server, more = listen(), []
signal.signal(signal.SIGUSR1, lambda *_: more.append(listen()))
while True:
    server.accept()[0].close()
"""


@contextlib.asynccontextmanager
async def sharing(directory: Path, host: str) -> AsyncIterator[tuple[ChildService, str]]:
    """Run a service that lets others listen on its port; yield it with its address."""
    address, command = free_address(), [sys.executable, "-c", SHARING, host]
    variables = {"PORT": address.rpartition(":")[2]}
    service = ChildService(command, variables, address, nothing, Place(), processes_of(directory), by_requests=True)
    try:
        await service.start_fresh()
        yield service, address
    finally:
        await service.close()


@pytest.mark.parametrize(
    ("own", "other", "is_rival"),
    [("127.0.0.1", "127.0.0.1", True), ("0.0.0.0", "127.0.0.1", True), ("127.0.0.1", "127.0.0.2", False)],
)
async def test_a_stranger_on_its_port_ends_a_service(tmp_path: Path, own: str, other: str, is_rival: bool) -> None:
    """The kernel would give the stranger some of the writes."""
    async with sharing(tmp_path, own) as (service, address):
        port = split_address(address)[1]
        psutil.Process(service.pid).send_signal(signal.SIGUSR1)
        await until(lambda: len(sockets_at(port, [service.pid or 0])) == 2)
        assert not service.is_dying(), "both sockets are its own"
        with socket.create_server((other, port), reuse_port=True), capture_logs() as logs:
            assert service.is_dying() == is_rival
        assert [(line["event"], line["port"]) for line in logs] == [(SHARED_PORT, port)] * is_rival
        assert service.is_dying() == is_rival, "what it has missed stays lost"


async def test_a_copy_that_has_served_waits_for_its_port(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A sidecar that exits takes its vote along."""
    monkeypatch.setattr(limits, "SERVICE_PORT_SECONDS_MAX", 0.1)
    async with sharing(tmp_path, "127.0.0.1") as (service, address):
        with socket.create_server(split_address(address), reuse_port=True):
            starting = asyncio.create_task(service.start_fresh())
            await until(lambda: "somebody else listens" in service.why_not_up)
        await starting
        assert not service.why_not_up


@pytest.fixture
async def overheard(tmp_path: Path) -> AsyncIterator[tuple[ChildService, str]]:
    """A service whose next client goes to a stranger. That one stops listening at once, and says that all is well."""
    loop = asyncio.get_running_loop()
    async with sharing(tmp_path, "0.0.0.0") as (service, address):
        with contextlib.ExitStack() as sockets:
            listener = sockets.enter_context(socket.create_server(split_address(address), reuse_port=True))

            def serve_one() -> None:
                client = sockets.enter_context(listener.accept()[0])
                loop.remove_reader(listener)
                listener.close()
                loop.add_reader(client, answer, client)
                sockets.callback(loop.remove_reader, client)

            def answer(client: socket.socket) -> None:
                loop.remove_reader(client)
                if client.recv(1024):
                    client.send(http(b"ok"))

            loop.add_reader(listener, serve_one)
            yield service, address


async def test_no_command_goes_to_a_stranger_that_leaves_at_once(overheard: tuple[ChildService, str]) -> None:
    service, address = overheard
    lane, answer = Upstream(address, HttpLimits(), 1), asyncio.Future[Answer]()
    lane.watch(service)
    lane.call(b"POST / HTTP/1.1\r\nHost: app\r\nContent-Length: 0\r\n\r\n", b"POST", answer.set_result)
    failed = await answer
    await lane.close()
    assert isinstance(failed, CallFailed)
    assert failed.fate is Fate.NOT_SENT


async def test_no_client_is_brought_to_a_stranger_that_leaves_at_once(overheard: tuple[ChildService, str]) -> None:
    service, address = overheard
    gate = Gate(split_address(address))
    gate.is_dying = service.is_dying
    assert await gate.take(asyncio.Transport()) is None
