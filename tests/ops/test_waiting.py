"""Clients who come while no replica is ready: they are taken by the first that is, or refused in the end."""

import asyncio
import socket
from collections.abc import AsyncIterator, Callable

import pytest
from tests.free_ports import free_port

from outlive import limits
from outlive.intercept.server import HttpServer
from outlive.ops import ports
from outlive.ops.waiting import Waiting
from outlive.protocols.requests import Request
from outlive.types import Outcome


class Ready:
    """A replica that answers."""

    def handle(self, request: Request, respond: Callable[[Outcome, bytes, bool], None]) -> None:
        respond(Outcome(200, b"", b"served"), b"", True)


class Run:
    """The shared front of a run without replicas."""

    def __init__(self, *, http: bool) -> None:
        port = free_port()
        self.address = f"{ports.HOST}:{port}"
        self.queue = ports.reserve(port)
        self.queue.listen()
        self.waiting = Waiting(self.address, self.queue, http=http)

    async def ask(self) -> bytes:
        reader, writer = await asyncio.open_connection(*self.address.split(":"))
        writer.write(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        try:
            return await reader.read()
        finally:
            writer.close()


@pytest.fixture
async def run(request: pytest.FixtureRequest) -> AsyncIterator[Run]:
    run = Run(http=getattr(request, "param", True))
    yield run
    run.waiting.close()


async def test_the_first_ready_replica_takes_all_who_wait(run: Run) -> None:
    asked = [asyncio.create_task(run.ask()) for _ in range(20)]
    await run.waiting.look(ready=False)
    await asyncio.wait(asked, timeout=0.1)
    assert not any(task.done() for task in asked)
    replica = HttpServer(Ready())
    await replica.listen(run.address, reuse_port=True, queue=run.queue)
    assert all(answer.endswith(b"served") for answer in await asyncio.gather(*asked))
    assert (await run.ask()).endswith(b"served")
    replica.leave(run.address)
    later = asyncio.create_task(run.ask())
    await asyncio.wait([later], timeout=0.1)
    assert not later.done()
    await replica.listen(run.address, reuse_port=True, queue=run.queue)
    assert (await later).endswith(b"served")
    replica.close()


@pytest.mark.parametrize(("run", "answer"), [(True, b"HTTP/1.1 503 "), (False, b"")], indirect=["run"])
async def test_nobody_waits_for_ever(run: Run, answer: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    asked = asyncio.create_task(run.ask())
    monkeypatch.setattr(limits, "LEADERLESS_SECONDS_MAX", 0)
    await run.waiting.look(ready=False)
    try:
        assert (await asked)[:13] == answer
    except ConnectionResetError:
        assert not answer
    await run.waiting.look(ready=True)
    later = asyncio.create_task(run.ask())
    await asyncio.wait([later], timeout=0.1)
    assert not later.done(), "it waits again"
    later.cancel()


async def test_the_next_run_can_have_the_port_at_once(run: Run) -> None:
    port = run.queue.getsockname()[1]
    with socket.create_connection((ports.HOST, port)):
        run.queue.accept()[0].close()  # whoever closes first lingers
    run.waiting.close()
    assert ports._is_free(port)
    ports.reserve(port).close()
