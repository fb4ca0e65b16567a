"""Signs of life: what a living service gives, a stopped one does not, and nobody is asked for twice."""

import asyncio
import contextlib
import errno
import os
import signal
import socket
import sys
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

import pytest
from tests.replica.parts import Request, TinyService, free_address, hang, http, raw, until

from outlive import limits
from outlive.addresses import split_address
from outlive.replica.heartbeat import NO_ANSWER, Heartbeat, cut, gives_sign, lack, listens, missing_sign

APP = """
async def asgi(scope, receive, send):
    await send({"type": "http.response.start", "status": 204})
    await send({"type": "http.response.body"})
def wsgi(environment, start):
    start("204 No Content", [])
    return []
"""
SERVERS = {
    "http.server": ["http.server", "{port}", "--bind", "127.0.0.1"],
    "uvicorn": ["uvicorn", "app:asgi", "--lifespan", "off", "--port", "{port}"],
    "gunicorn": ["gunicorn", "app:wsgi", "--bind", "127.0.0.1:{port}"],
}


@pytest.fixture(autouse=True)
def hasty(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SERVICE_BEAT_SECONDS", 0.01)


@contextlib.asynccontextmanager
async def running(module: Sequence[str], directory: Path) -> AsyncIterator[tuple[int, asyncio.subprocess.Process]]:
    """Run a server until the block ends; its output goes to the file `log`."""
    port = int(free_address().rpartition(":")[2])
    command = (sys.executable, "-m", *(word.replace("{port}", str(port)) for word in module))
    with (directory / "log").open("wb") as log:
        process = await asyncio.create_subprocess_exec(
            *command, cwd=directory, stdout=log, stderr=log, start_new_session=True
        )
    try:
        async with asyncio.timeout(20):
            while not await listens("127.0.0.1", port):
                await asyncio.sleep(0.02)
        yield port, process
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        await process.wait()


@pytest.mark.parametrize("name", SERVERS)
async def test_a_stopped_server_still_listens_and_gives_no_sign(name: str, tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(APP)
    async with running(SERVERS[name], tmp_path) as (port, process):
        assert await missing_sign("127.0.0.1", port, "/") == ""
        before = (tmp_path / "log").read_bytes()
        assert await missing_sign("127.0.0.1", port, "") == ""
        assert (tmp_path / "log").read_bytes() == before, "that is no request"
        new = Heartbeat(f"127.0.0.1:{port}", "", lambda: False, never)
        assert not await new.is_silent_now()
        os.killpg(process.pid, signal.SIGSTOP)
        assert await listens("127.0.0.1", port)
        assert await missing_sign("127.0.0.1", port, "") == "it does nothing with a new connection"
        assert await missing_sign("127.0.0.1", port, "/") == "GET / gets no answer within 1 s"
        assert await new.is_silent_now(), "though it was never beating"


async def test_early_hints_are_not_the_answer(service: TinyService) -> None:
    service.answer = raw(b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n" + http(b""))
    assert await missing_sign(*split_address(service.address), "/") == ""


def never() -> float:
    """It has answered no call."""
    return float("-inf")


@contextlib.asynccontextmanager
async def beating(heartbeat: Heartbeat) -> AsyncIterator[Heartbeat]:
    """Let it beat until the block ends."""
    task = asyncio.create_task(heartbeat.run())
    yield heartbeat
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await task


async def test_a_service_is_silent_while_it_answers_nothing(
    service: TinyService, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One that says that it is not ready lives."""
    monkeypatch.setattr(limits, "SERVICE_SIGN_SECONDS_MAX", 0.05)

    async def busy(_: Request, writer: asyncio.StreamWriter) -> None:
        writer.write(http(b"", 503))
        writer.close()

    service.answer = busy
    heard = never()
    async with beating(Heartbeat(service.address, "/ready", lambda: True, lambda: heard)) as heartbeat:
        await until(lambda: len(service.got) >= 3)
        assert not heartbeat.silent
        service.answer = hang
        await until(lambda: heartbeat.hung)
        heard = asyncio.get_running_loop().time()
        assert not heartbeat.silent, "it answers calls"
        heard = never()
        assert heartbeat.silent
        service.answer = busy
        await until(lambda: not heartbeat.silent)
    assert service.got[0].line == "GET /ready HTTP/1.1"
    assert service.got[0].fields["host"] == service.address


async def test_a_service_that_answered_a_call_after_a_missed_sign_can_still_hang(
    service: TinyService, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SERVICE_SIGN_SECONDS_MAX", 0.05)
    service.answer = hang
    heard = never()
    async with beating(Heartbeat(service.address, "/ready", lambda: True, lambda: heard)) as heartbeat:
        await until(lambda: heartbeat.silent)
        heard = asyncio.get_running_loop().time()
        assert not heartbeat.silent
        await until(lambda: heartbeat.hung)


async def test_a_connection_that_is_reset_at_once_is_a_sign(
    service: TinyService, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The service has died between our connect and our hang-up. Its process tells of that."""

    def not_connected(_: asyncio.StreamWriter) -> None:
        raise OSError(errno.ENOTCONN, "not connected")

    monkeypatch.setattr(asyncio.StreamWriter, "write_eof", not_connected)
    assert await gives_sign(*split_address(service.address), "")


async def test_who_has_a_call_under_way_need_not_answer(service: TinyService, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SERVICE_SIGN_SECONDS_MAX", 0.05)
    service.answer = hang
    idle, looks = True, 0

    def is_idle() -> bool:
        nonlocal looks
        looks += 1
        return idle

    async with beating(Heartbeat(service.address, "/ready", is_idle, never)) as heartbeat:
        await until(lambda: service.got)
        idle, looks = False, 0
        await until(lambda: looks > 5)
        assert (heartbeat.silent, len(service.got)) == (False, 1)
        idle = True
        await until(lambda: heartbeat.silent)


async def test_a_service_that_was_never_idle_can_hang_too(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reads have kept it busy since its start, so no sign was ever due."""
    monkeypatch.setattr(limits, "SERVICE_BEAT_SECONDS", 0.01)
    monkeypatch.setattr(limits, "SERVICE_SIGN_SECONDS_MAX", 0.2)
    hangs, taken = False, list[asyncio.StreamWriter]()

    def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        taken.append(writer)
        if not hangs:
            writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with beating(Heartbeat(address, "", lambda: hangs, never)) as heartbeat:
            came_up = heartbeat.alive_at
            await until(lambda: heartbeat.alive_at > came_up)  # on a busy machine, the first sign may come too late
            hangs = True
            await until(lambda: heartbeat.silent)
        for writer in taken:
            await cut(writer)
        server.abort_clients()  # or it would wait for one that came just now


async def test_a_new_service_is_asked_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its first read may hang it before the next beat, and it would pass for one that is silent by nature."""
    monkeypatch.setattr(limits, "SERVICE_BEAT_SECONDS", 60)
    asked = asyncio.Event()

    def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        asked.set()
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with beating(Heartbeat(address, "", lambda: False, never)) as heartbeat:
            for _ in range(2):
                heartbeat.reset()
                await until(asked.is_set)
                asked.clear()


async def test_only_who_ever_gave_a_sign_is_missed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Some servers never close a connection on which nothing more will come."""
    monkeypatch.setattr(limits, "SERVICE_SIGN_SECONDS_MAX", 0.05)
    beats, connections, served, reacts = 0, 0, 0, False

    async def serve(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal connections, served
        connections += 1
        while not reacts and not writer.is_closing():
            await asyncio.sleep(0.01)
        writer.close()
        with contextlib.suppress(ConnectionError):
            await writer.wait_closed()
        served += 1

    address = free_address()

    def is_due() -> bool:
        nonlocal beats
        beats += 1
        return True

    async with beating(Heartbeat(address, "", is_due, never)) as heartbeat:
        await until(lambda: beats > 2)  # that it can't be asked is no sign
        server = await asyncio.start_server(serve, "127.0.0.1", int(address.rpartition(":")[2]))
        await until(lambda: connections > 3)
        assert not heartbeat.silent
        reacts = True
        before = connections
        await until(lambda: connections > before + 1)
        reacts = False
        await until(lambda: heartbeat.silent)
        heartbeat.reset()  # another service, which never gives one
        before = connections
        await until(lambda: connections > before + 3)
        assert not heartbeat.silent
        server.close()
        reacts = True
        await until(lambda: served == connections)


async def test_a_server_that_only_listens_is_not_up(tmp_path: Path) -> None:
    """So it is with a master that has not forked its workers yet."""
    async with running(SERVERS["http.server"], tmp_path) as (port, process):
        process.send_signal(signal.SIGSTOP)
        assert await lack("127.0.0.1", port, "", must_react=True)
        process.send_signal(signal.SIGCONT)
        assert not await lack("127.0.0.1", port, "", must_react=True)


COUNTING = {
    "node": (
        ("node", "-e"),
        """let n = 0
require("http").createServer((q, r) => r.end(`${n++}`)).listen(process.argv[1], "127.0.0.1")""",
    ),
    "wsgiref": (
        (sys.executable, "-c"),
        """import itertools, sys, wsgiref.simple_server
n = itertools.count()
def app(environment, start):
    start("200 OK", [])
    return [b"%d" % next(n)]
wsgiref.simple_server.make_server("127.0.0.1", int(sys.argv[1]), app).serve_forever()""",
    ),
}


@pytest.mark.parametrize("name", COUNTING)
async def test_a_server_that_was_slow_to_hang_up_is_asked_without_its_handler(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A handler may take any request for a write. Only this copy would hold that."""

    async def too_late(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
        return False

    port, (interpreter, program) = split_address(free_address())[1], COUNTING[name]
    server = await asyncio.create_subprocess_exec(*interpreter, program, str(port))
    try:
        async with asyncio.timeout(30):
            while await lack("127.0.0.1", port, ""):
                continue
        monkeypatch.setattr("outlive.replica.heartbeat._hangs_up", too_late)
        assert not await lack("127.0.0.1", port, "", must_react=True)
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET / HTTP/1.0\r\n\r\n")
        assert (await reader.read()).endswith(b"\r\n0")
        await cut(writer)
    finally:
        server.kill()
        await server.wait()


@pytest.mark.parametrize("closes", [True, False])
async def test_no_write_waits_for_a_sign_of_a_service_that_gives_none(
    monkeypatch: pytest.MonkeyPatch, closes: bool
) -> None:
    """It refuses a malformed request, and keeps a half-closed connection, as hypercorn does."""
    monkeypatch.setattr(limits, "SERVICE_SIGN_SECONDS_MAX", 60 if closes else 0.5)
    kept = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        kept.append(writer)
        if await reader.read(1024):
            writer.write(http(b"", 400))
            if not closes:
                await reader.read()
            writer.close()

    address = free_address()
    async with await asyncio.start_server(serve, *split_address(address)), asyncio.timeout(20):
        assert not await Heartbeat(address, "", lambda: False, never).is_silent_now()
        await kept[0].wait_closed()


async def test_a_full_queue_holds_no_question_up() -> None:
    host, port = split_address(free_address())
    with socket.create_server((host, port), backlog=0), socket.create_connection((host, port)):
        async with asyncio.timeout(20):
            assert await lack(host, port, "", must_react=True) == "it takes no new connection"


async def test_a_refused_connection_is_a_missed_sign() -> None:
    """A service can shut its socket down and keep it. Right after a dropped call, it is more likely to be ending."""
    async with beating(Heartbeat(free_address(), "/ready", lambda: True, never)) as heartbeat:
        await until(lambda: heartbeat.hung)
        assert not await heartbeat.is_silent_now()


async def test_early_hints_are_no_answer(service: TinyService, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SERVICE_SIGN_SECONDS_MAX", 0.1)
    service.answer = raw(b"HTTP/1.1 103 Early Hints\r\n\r\n")
    assert (await missing_sign(*split_address(service.address), "/ready")).endswith(NO_ANSWER)
