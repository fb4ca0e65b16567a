"""How long calls have waited, and what else kept the service busy meanwhile."""

import asyncio
import contextlib
import socket
import time

import pytest
from tests.replica import test_reads
from tests.replica.alone import Copy
from tests.replica.parts import Held, Request, TinyService, hang, hang_up, http, raw, until
from tests.replica.test_upstream import GET, POST, Connect, ask

from outlive import limits
from outlive.replica import calls
from outlive.replica.calls import CallFailed
from outlive.replica.heartbeat import Heartbeat
from outlive.types import Outcome


async def test_a_call_that_begins_after_a_stall_gets_no_time_for_it(
    service: TinyService, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "STALL_SECONDS_MAX", 0.1)
    monkeypatch.setattr(limits, "SERVICE_WATCH_SECONDS", 0.02)
    monkeypatch.setattr(limits, "SERVICE_IDLE_SECONDS_MAX", 60)
    one = connect(service)
    await ask(one)
    service.answer = hang
    for _ in range(5):
        time.sleep(0.1)  # noqa: ASYNC251 - the event loop stands still
    one.call(GET, b"GET", lambda answer: None)
    await until(lambda: len(service.got) == 2)
    assert one.waiting_seconds >= 0


async def test_a_connection_that_is_lost_in_a_stall_says_nothing_of_the_service(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Node's keep-alive timer fires as it wakes. Each call would get a connection of its own, for good."""
    monkeypatch.setattr(limits, "STALL_SECONDS_MAX", 0.2)
    monkeypatch.setattr(limits, "SERVICE_WATCH_SECONDS", 0.02)
    copy = Copy()
    copy.run()
    copy.deliver(1)
    await copy.ready(1)

    async def stall_and_close(request: Request, writer: asyncio.StreamWriter) -> None:
        copy.tiny.answer = copy.tiny.count
        for _ in range(4):
            time.sleep(0.1)  # noqa: ASYNC251 - the event loop stands still
        writer.close()
        await asyncio.sleep(0)

    copy.tiny.answer = stall_and_close
    copy.deliver(2)
    await copy.ready(2)
    assert (copy.process.restarts, copy.lane.single_use) == (1, False)
    await copy.close()


async def test_a_command_that_waited_behind_a_read_that_is_over_is_not_set_aside(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "SERVICE_WATCH_SECONDS", 0.05)
    copy, held = Copy(call_seconds=1.0), Held()
    copy.tiny.answer = held.keep
    copy.run()
    await copy.ready()
    reading = asyncio.create_task(ask(copy.pool))
    await until(lambda: copy.pool.busy and copy.tiny.got)
    copy.tiny.answer = hang
    copy.deliver(1)
    await until(lambda: copy.lane.waiting_seconds > 0.3)
    held.answer_all()
    await reading
    copy.tiny.answer = copy.tiny.count
    await copy.ready(1)
    assert copy.tiny.bodies() == [b"1"]
    await copy.close()


async def test_a_call_waits_for_room_in_the_listen_queue(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SERVICE_CONNECT_SECONDS_MAX", 0.05)
    with socket.create_server(("127.0.0.1", 0), backlog=0) as busy, socket.create_connection(busy.getsockname()):
        one = connect(f"127.0.0.1:{busy.getsockname()[1]}")
        one.call(GET, b"GET", lambda answer: None, wanted=lambda: False)
        asked = asyncio.create_task(ask(one))
        await until(lambda: one.waiting_seconds > 0.3)
        assert one.gave_up_at > one.heard_at
        busy.accept()[0].close()
        await until(lambda: one.busy)
        with busy.accept()[0] as served:
            served.sendall(http(b"late"))
            assert isinstance(await asked, Outcome)


async def test_a_trial_waits_for_a_read_that_has_no_connection_yet() -> None:
    with socket.create_server(("127.0.0.1", 0), backlog=0) as busy, socket.create_connection(busy.getsockname()):
        copy = test_reads.Copy(f"127.0.0.1:{busy.getsockname()[1]}")
        copy.pool.call(GET, b"GET", lambda answer: None)
        await until(lambda: copy.pool.waiting_seconds)
        is_reading = copy.majority.suspects.is_reading()
        await copy.close()
    assert is_reading


async def test_steady_reads_keep_no_write_from_a_service_that_serves_one_connection_at_a_time(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SERVICE_WATCH_SECONDS", 0.02)
    turn = asyncio.Lock()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async with turn:
            with contextlib.closing(writer), contextlib.suppress(ConnectionError):
                while await reader.read(1024):
                    writer.write(http(b""))

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server, asyncio.timeout(10):
        lane, pool = (connect(f"127.0.0.1:{server.sockets[0].getsockname()[1]}") for _ in range(2))
        pool.gives_way = lambda: lane.waiting_seconds > limits.SERVICE_WATCH_SECONDS
        await ask(pool)
        write = asyncio.create_task(ask(lane, POST))
        while not write.done():
            assert isinstance(await ask(pool), Outcome)
        assert isinstance(write.result(), Outcome)
        await until(lambda: not turn.locked())


async def test_the_wait_for_a_service_to_be_quiet_is_no_stall(service: TinyService, connect: Connect) -> None:
    """All copies but the first would leave the shared front at each answer that is too large."""

    async def too_large(_: Request, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 99999999\r\n\r\n")

    service.answer, lane = too_large, connect(service)
    lane.lets_finish = True
    asked = asyncio.create_task(ask(lane, POST))
    await asyncio.wait([asked], timeout=0.8)
    assert lane.waiting_seconds < 0.5
    assert isinstance(await asked, CallFailed)


async def test_an_answer_that_is_too_large_is_a_sign_of_life(service: TinyService, connect: Connect) -> None:
    service.answer = raw(b"HTTP/1.1 200 OK\r\nContent-Length: 999999999999\r\n\r\n")
    one, before = connect(service.address), asyncio.get_running_loop().time()
    assert isinstance(await ask(one), CallFailed)
    assert one.heard_at >= before


async def test_a_service_that_drops_a_slow_read_is_asked_once_more(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in (("SERVICE_WATCH_SECONDS", 0.02), ("SERVICE_SIGN_SECONDS_MAX", 0.3), ("SIGNS_MISSED_HUNG", 2)):
        monkeypatch.setattr(limits, name, value)
    copy = Copy()
    copy.tiny.answer = hang
    heartbeat = copy.recovery.failures.heartbeat = Heartbeat(
        copy.tiny.address, "/ready", lambda: copy.pool.busy, lambda: 0.0
    )
    beating = asyncio.create_task(heartbeat.run())
    copy.run()
    await copy.ready()
    copy.pool.call(GET, b"GET", lambda answer: None)
    await until(lambda: heartbeat.hung)
    copy.tiny.answer = raw(http(b""))
    copy.pool.reset()
    await until(lambda: not heartbeat.hung and copy.recovery.ready)
    assert not copy.process.restarts
    beating.cancel()
    await copy.close()


async def test_a_close_after_a_stall_is_not_taken_for_a_close_at_once(
    service: TinyService, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server's timeout has run on meanwhile, and its handler may still be at work."""
    monkeypatch.setattr(limits, "STALL_SECONDS_MAX", 0.1)
    monkeypatch.setattr(limits, "SERVICE_WATCH_SECONDS", 0.02)
    monkeypatch.setattr(calls, "SERVER_TIMEOUT_SECONDS_MIN", 0.4)
    monkeypatch.setattr(limits, "SERVICE_IDLE_SECONDS_MAX", 60)
    one = connect(service)
    await ask(one)

    async def stall_and_close(request: Request, writer: asyncio.StreamWriter) -> None:
        for _ in range(5):
            time.sleep(0.1)  # noqa: ASYNC251 - the event loop stands still
        await until(lambda: one.waiting_seconds < 0.2)
        writer.close()

    service.answer = stall_and_close
    answer = await ask(one)
    assert isinstance(answer, CallFailed)
    assert answer.may_still_run


@pytest.mark.parametrize("is_late", [False, True])
async def test_a_call_that_the_servers_timeout_cuts_off_may_have_left_work(
    service: TinyService, connect: Connect, monkeypatch: pytest.MonkeyPatch, is_late: bool
) -> None:
    """Its handler may hold a lock, so a write that hangs later needs a trial. One that has raised holds none."""
    monkeypatch.setattr(calls, "SERVER_TIMEOUT_SECONDS_MIN", 0 if is_late else 60)
    service.answer = hang_up
    one = connect(service.address)
    assert isinstance(await ask(one), CallFailed)
    assert (one.gave_up_at > 0) == is_late
