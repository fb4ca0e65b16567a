"""A write with an `Idempotency-Key` comes to the service once, and its answer leaves like any other."""

import asyncio
import contextlib
import re
from pathlib import Path
from typing import cast

import pytest
from tests.files.house import House
from tests.ordering.cluster import until

from outlive import limits
from outlive.files.gate import KEYED, reset
from outlive.files.keyed_gate import KeyedGate
from outlive.files.keys import Keys

READ = b"GET /a HTTP/1.1\r\nHost: a\r\n\r\n"
WRITE = b"POST /b HTTP/1.1\r\nHost: a\r\nIdempotency-Key: k\r\nContent-Length: 3\r\n\r\none"
CHUNKED = WRITE.replace(b"Content-Length: 3", b"Transfer-Encoding: chunked")


class Echo:
    """A service that answers each request with its path, behind a door and a gate; nothing leaves but by `leave`."""

    def __init__(self, house: House, home: Path) -> None:
        self.house = house
        self.keys = Keys(home / "keys")
        self.heard: list[bytes] = []

    async def start(self) -> None:
        server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.house.stack.callback(self.keys.close)
        self.house.stack.callback(server.close)
        self.house.behind = self.gate = KeyedGate(server.sockets[0].getsockname(), self.keys.answer, ())

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(asyncio.IncompleteReadError):
            while True:
                head = await reader.readuntil(b"\r\n\r\n")
                if b"chunked" in head:
                    await reader.readuntil(b"0\r\n\r\n")
                elif b" /no " not in head:
                    await reader.readexactly(3 * head.startswith(b"POST"))
                self.heard.append(head.split()[1])
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(self.heard[-1]), self.heard[-1]))
                if b" /no " in head:
                    break
        writer.close()

    def leave(self) -> None:
        """Have everything count that has been answered, and let it go."""
        answers = self.gate.take_answers()
        self.keys.note(self.gate.key_notes)
        self.gate.key_notes.clear()
        self.gate.release(answers)

    async def ask(self, *parts: bytes, count: int = 1) -> list[bytes]:
        """Send the parts of one or more requests, and return statuses and bodies of so many answers."""
        reader, writer = await asyncio.open_connection(*self.house.address)
        leaving = asyncio.create_task(self._let_go())
        async with asyncio.timeout(5):
            for part in parts:
                writer.write(part)
                await asyncio.sleep(0.001)
            answers = [await _answer(reader) for _ in range(count)]
        leaving.cancel()
        writer.close()
        return answers

    async def _let_go(self) -> None:
        while True:
            await self.gate.held.wait()
            self.leave()


async def _answer(reader: asyncio.StreamReader) -> bytes:
    head = await reader.readuntil(b"\r\n\r\n")
    length = re.search(rb"Content-Length: (\d+)", head)
    return head.split()[1] + b" " + await reader.readexactly(int(length[1]) if length else 0)


@pytest.fixture
async def echo(http_house: House, tmp_path: Path) -> Echo:
    echo = Echo(http_house, tmp_path)
    await echo.start()
    return echo


async def test_a_repeat_gets_no_answer_that_has_not_counted(echo: Echo) -> None:
    first, again = [await asyncio.open_connection(*echo.house.address) for _ in range(2)]
    first[1].write(WRITE)
    await echo.gate.held.wait()
    again[1].write(WRITE)
    assert (await _answer(again[0])).startswith(b"409 ")
    echo.leave()
    assert await _answer(first[0]) == b"200 /b"
    again[1].write(WRITE)
    assert await _answer(again[0]) == b"200 /b"
    assert echo.heard == [b"/b"]
    first[1].close()
    again[1].close()


async def test_requests_of_one_client_are_answered_in_turn(echo: Echo) -> None:
    """However they come: one with a key has a connection of its own, and the others wait."""
    requests = READ + CHUNKED.replace(b"one", b"3\r\none\r\n0\r\n\r\n") + READ
    for cut in range(0, len(requests), 7):
        answers = await echo.ask(requests[:cut], requests[cut:], count=3)
        assert answers == [b"200 /a", b"200 /b", b"200 /a"]
    assert echo.heard.count(b"/b") == 1


async def test_a_client_is_told_to_go_on(echo: Echo) -> None:
    head, body = WRITE.replace(b"Host", b"Expect: 100-continue\r\nHost")[:-3], WRITE[-3:]
    assert await echo.ask(head) == [b"100 "]
    assert await echo.ask(head, body, count=2) == [b"100 ", b"200 /b"]


async def test_what_is_too_long_is_refused(echo: Echo) -> None:
    (answer,) = await echo.ask(WRITE.replace(b"3", b"9999999"), bytes(limits.BODY_BYTES_MAX), bytes(1_000_000))
    assert answer.startswith(b"413 ")
    assert not echo.heard


@pytest.mark.parametrize(
    ("request_bytes", "status"),
    [
        (WRITE.replace(b"Host", b"Content-Length: 4\r\nHost"), b"400 "),
        (CHUNKED.replace(b"chunked", b"gzip, chunked"), b"501 "),
        (CHUNKED.replace(b"one", b"3\r\none\r\n?\r\n"), b"400 "),
    ],
)
async def test_what_can_be_understood_in_two_ways_is_refused(echo: Echo, request_bytes: bytes, status: bytes) -> None:
    """Without its key, a repeat would be executed again."""
    (answer,) = await echo.ask(request_bytes + READ)
    assert answer.startswith(status)
    assert not echo.heard


async def test_a_service_may_refuse_what_it_has_not_read(echo: Echo) -> None:
    body = bytes(limits.BODY_BYTES_MAX)
    request = WRITE[:-3].replace(b"/b", b"/no").replace(b"3", b"%d" % len(body)) + body
    assert await echo.ask(request) == [b"200 /no"]


async def test_a_connection_ends_with_its_answer(house: House, tmp_path: Path) -> None:
    """Another replica ends its own side, and that alone ends nothing."""
    echo = Echo(house, tmp_path)
    await echo.start()
    for _ in range(2):
        reader, writer = await asyncio.open_connection(*house.address)
        writer.write(KEYED + WRITE)
        writer.write_eof()
        if not echo.heard:
            await echo.gate.held.wait()
            echo.leave()
        async with asyncio.timeout(5):
            assert (await reader.read()).endswith(b"/b")
            await until(lambda: not house.doors)
        writer.close()


async def test_a_gate_closes_though_a_client_has_gone(house: House, tmp_path: Path) -> None:
    """Here the client is another replica, with a socket."""
    echo = Echo(house, tmp_path)
    await echo.start()
    _, writer = await asyncio.open_connection(*house.address)
    writer.write(KEYED + WRITE)
    await until(lambda: echo.heard)
    reset(cast(asyncio.Transport, writer.transport))
    await until(lambda: not house.doors)
    echo.gate.close()


@pytest.mark.parametrize("before", [b"", READ])
async def test_half_a_request_ends_with_its_client(echo: Echo, before: bytes) -> None:
    reader, writer = await asyncio.open_connection(*echo.house.address)
    writer.write(before + WRITE[:-1])
    writer.write_eof()
    async with asyncio.timeout(5):
        if before:
            await echo.gate.held.wait()
            echo.leave()
            assert await _answer(reader) == b"200 /a"
        assert await reader.read() == b""
    writer.close()
    assert b"/b" not in echo.heard


async def test_a_drain_waits_for_a_write_with_a_key(echo: Echo, monkeypatch: pytest.MonkeyPatch) -> None:
    """This body is shorter than the service waits for."""
    monkeypatch.setattr(limits, "LEADERLESS_SECONDS_MAX", 1)  # afterwards the door looks this long for another gate
    _, writer = await asyncio.open_connection(*echo.house.address)
    writer.write(WRITE.replace(b"3\r\n\r\none", b"1\r\n\r\no"))
    await until(lambda: echo.gate.under_way)
    answered = asyncio.create_task(echo.gate.answered())
    await asyncio.sleep(0)
    assert not echo.gate.held.is_set(), "it has asked for its last round"
    writer.close()
    echo.gate.close()
    await answered


async def test_a_client_of_http_10_sees_the_end_after_a_write_with_a_key(echo: Echo) -> None:
    reader, writer = await asyncio.open_connection(*echo.house.address)
    writer.write(WRITE.replace(b"HTTP/1.1", b"HTTP/1.0\r\nConnection: keep-alive"))
    await echo.gate.held.wait()
    echo.leave()
    async with asyncio.timeout(5):
        assert (await reader.read()).endswith(b"/b")
    writer.close()
