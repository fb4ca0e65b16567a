"""Other programs that listen on the port of a service."""

from __future__ import annotations

import asyncio
import signal
import socket
import sys
from pathlib import Path

import psutil
import pytest
from structlog.testing import capture_logs
from tests.replica.parts import free_address, until
from tests.replica.test_service import nothing

from outlive import limits
from outlive.replica.listeners import sockets_at
from outlive.replica.place import Place
from outlive.replica.processes import processes_of
from outlive.replica.service import SHARED_PORT, ChildService

SHARING = """
import os, signal, socket, sys
listen = lambda: socket.create_server((sys.argv[1], int(os.environ["PORT"])), reuse_port=True)
server, more = listen(), []
signal.signal(signal.SIGUSR1, lambda *_: more.append(listen()))
while True:
    server.accept()[0].close()
"""


@pytest.mark.parametrize(
    ("own", "other", "is_rival"),
    [("127.0.0.1", "127.0.0.1", True), ("0.0.0.0", "127.0.0.1", True), ("127.0.0.1", "127.0.0.2", False)],
)
async def test_a_stranger_on_its_port_ends_a_service(tmp_path: Path, own: str, other: str, is_rival: bool) -> None:
    """The kernel would give the stranger some of the writes."""
    address, command = free_address(), [sys.executable, "-c", SHARING, own]
    port = int(address.rpartition(":")[2])
    variables = {"PORT": str(port)}
    service = ChildService(command, variables, address, nothing, Place(), processes_of(tmp_path), by_requests=True)
    try:
        await service.start_fresh()
        psutil.Process(service.pid).send_signal(signal.SIGUSR1)
        await until(lambda: len(sockets_at(port, [service.pid or 0])) == 2)
        assert not service.is_dying(), "both sockets are its own"
        with socket.create_server((other, port), reuse_port=True), capture_logs() as logs:
            assert service.is_dying() == is_rival
        assert [(line["event"], line["port"]) for line in logs] == [(SHARED_PORT, port)] * is_rival
        assert service.is_dying() == is_rival, "what it has missed stays lost"
    finally:
        await service.close()


async def test_a_copy_that_has_served_waits_for_its_port(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A sidecar that exits takes its vote along."""
    monkeypatch.setattr(limits, "SERVICE_PORT_SECONDS_MAX", 0.1)
    address, command = free_address(), [sys.executable, "-c", SHARING, "127.0.0.1"]
    port = int(address.rpartition(":")[2])
    variables = {"PORT": str(port)}
    service = ChildService(command, variables, address, nothing, Place(), processes_of(tmp_path), by_requests=True)
    try:
        await service.start_fresh()
        with socket.create_server(("127.0.0.1", port), reuse_port=True):
            starting = asyncio.create_task(service.start_fresh())
            await until(lambda: "somebody else listens" in service.why_not_up)
        await starting
        assert not service.why_not_up
    finally:
        await service.close()
