"""Clients that speak HTTP keep their connection when another replica comes to execute the service."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, nullcontext, suppress
from typing import cast

import pytest
from tests.files.house import GUEST, WELCOME, House, all_held, rest
from tests.free_ports import free_port
from tests.ordering.cluster import until

from outlive import limits
from outlive.files.door import Door
from outlive.files.front import FilesFront
from outlive.files.gate import Client as Connected
from outlive.files.gate import Gate, Passage, reset
from outlive.files.http_door import CONTINUE, HttpDoor

GET = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
POST = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\n1"
SEARCH = b"SEARCH / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n"
ANSWER = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
LAST = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok"


class Script:
    """A service that answers each request with what comes next; b"" ends the connection, and nothing hangs."""

    def __init__(self, *answers: bytes) -> None:
        self.answers = [*answers]
        self.heard = b""
        self.transports: list[asyncio.Transport] = []

    async def start(self, stack: AsyncExitStack) -> None:
        server = await asyncio.get_running_loop().create_server(lambda: Conversation(self), "127.0.0.1", 0)
        self.address: tuple[str, int] = server.sockets[0].getsockname()
        stack.push_async_callback(self._stop)
        stack.callback(server.close)

    async def _stop(self) -> None:
        for transport in self.transports:
            transport.abort()
        while self.transports:
            await asyncio.sleep(0)


class Conversation(asyncio.Protocol):
    def __init__(self, script: Script) -> None:
        self.script = script

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self.script.transports.append(self.transport)

    def connection_lost(self, error: Exception | None) -> None:
        self.script.transports.remove(self.transport)

    def data_received(self, data: bytes) -> None:
        self.script.heard += data
        if not self.script.answers:
            return
        if answer := self.script.answers.pop(0):
            self.transport.write(answer)
        else:
            self.transport.close()


Client = tuple[asyncio.StreamReader, asyncio.StreamWriter]


@pytest.fixture
async def client(http_house: House) -> AsyncIterator[Client]:
    reader, writer = await asyncio.open_connection(*http_house.address)
    yield reader, writer
    writer.close()
    with suppress(ConnectionError):
        await writer.wait_closed()


async def served_by(house: House, *answers: bytes) -> Script:
    """Have another service behind the door, whose predecessor is lost."""
    script = Script(*answers)
    await script.start(house.stack)
    before, house.behind = house.behind, Passage(script.address)
    if before is not None:
        before.close()
    return script


async def ask(client: Client, request: bytes, length: int = len(ANSWER)) -> bytes:
    client[1].write(request)
    return await client[0].readexactly(length)


async def test_an_idle_client_does_not_notice(http_house: House, client: Client) -> None:
    for _ in range(3):
        await served_by(http_house, ANSWER, ANSWER)
        assert await ask(client, POST) == ANSWER
        assert await ask(client, GET) == ANSWER


async def test_a_read_is_sent_to_the_next(http_house: House, client: Client) -> None:
    first = await served_by(http_house)
    client[1].write(GET)
    await until(lambda: first.heard)
    second = await served_by(http_house, ANSWER)
    assert await client[0].readexactly(len(ANSWER)) == ANSWER
    assert second.heard == GET


async def test_a_write_waits_while_a_replica_does_not_say_whether_it_takes_it(
    http_house: House, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing was sent there, so there is no doubt about it."""
    monkeypatch.setattr(limits, "SERVICE_CONNECT_SECONDS_MAX", 0.05)
    silent = await served_by(http_house)
    http_house.behind = Passage(silent.address, GUEST)
    client[1].write(POST)
    await until(lambda: http_house.asked > 2)
    await served_by(http_house, ANSWER)
    assert await client[0].readexactly(len(ANSWER)) == ANSWER
    assert silent.heard == b""


async def test_a_write_is_refused_before_the_service_gets_it_where_it_could_not_be_kept(full_house: House) -> None:
    script = await served_by(full_house, ANSWER)
    client = await asyncio.open_connection(*full_house.address)
    assert await ask(client, GET) == ANSWER
    client[1].write(POST)
    assert (await client[0].read()).startswith(b"HTTP/1.1 507 ")
    assert script.heard == GET
    client[1].close()


@pytest.fixture
async def full_house() -> AsyncIterator[House]:
    async with House(lambda connect: HttpDoor(connect, no_room=lambda: True)) as house:
        yield house


async def test_a_write_is_never_sent_twice(http_house: House, client: Client) -> None:
    first = await served_by(http_house)
    client[1].write(POST)
    await until(lambda: first.heard)
    second = await served_by(http_house, ANSWER)
    answer = await client[0].read()
    assert answer.startswith(b"HTTP/1.1 504 ")
    assert b"outcome_unknown" in answer
    assert not second.heard


async def test_a_client_who_is_just_gone_can_be_told_nothing(http_house: House) -> None:
    """The kernel refuses to end a connection that its client has left, and nobody else may suffer for that."""
    with socket.create_connection(http_house.address) as client:
        script = await served_by(http_house)
        client.sendall(POST)
        await until(lambda: script.heard)
    assert http_house.behind is not None
    http_house.behind.close()


async def test_each_write_without_an_answer_is_told(http_house: House, client: Client) -> None:
    """Behind a last answer, nothing counts as executed."""
    first = await served_by(http_house)
    client[1].write(POST + GET + POST)
    await until(lambda: first.heard)
    second = await served_by(http_house, ANSWER)
    answers = (await client[0].read()).split(b"HTTP/1.1 504 ")[1:]
    assert [b"Connection: close" in answer for answer in answers] == [False, False, True]
    assert not second.heard


async def test_a_read_that_ends_its_service_is_not_sent_for_ever(http_house: House, client: Client) -> None:
    script = await served_by(http_house, *[b""] * 100)
    answer = await ask(client, GET, 13)
    assert answer == b"HTTP/1.1 504 "
    assert script.heard == GET * 4


async def test_of_several_only_those_without_an_answer_are_sent_again(http_house: House, client: Client) -> None:
    first = await served_by(http_house, ANSWER * 2)
    client[1].write(POST + GET + SEARCH + GET)
    await client[0].readexactly(2 * len(ANSWER))
    await until(lambda: first.heard.endswith(SEARCH + GET))
    other = ANSWER.replace(b"ok", b"no")
    second = await served_by(http_house, other * 2)
    assert await client[0].readexactly(2 * len(other)) == other * 2
    assert second.heard == SEARCH + GET


async def test_a_write_that_nobody_got_waits(http_house: House, client: Client) -> None:
    client[1].write(POST)
    await until(lambda: http_house.asked > 1)
    await served_by(http_house, ANSWER)
    assert await client[0].readexactly(len(ANSWER)) == ANSWER


async def test_nobody_waits_for_ever(http_house: House, client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LEADERLESS_SECONDS_MAX", 0.1)
    client[1].write(POST)
    answer = await client[0].read()
    assert answer.startswith(b"HTTP/1.1 503 ")
    assert b'"retryable":true' in answer


async def test_half_an_answer_does_not_pass_for_a_whole_one(http_house: House, client: Client) -> None:
    await served_by(http_house, ANSWER[:-1])
    assert await ask(client, GET, len(ANSWER) - 1) == ANSWER[:-1]
    await served_by(http_house, ANSWER)
    with pytest.raises(ConnectionResetError):
        await client[0].read()


async def test_an_early_answer_is_the_only_one(http_house: House, client: Client) -> None:
    """The rest of the request is nobody's."""
    script = await served_by(http_house, ANSWER)
    assert await ask(client, POST[:-1]) == ANSWER
    script.transports[0].close()
    assert await client[0].read() == b""


async def test_a_head_that_is_refused_is_refused_once(http_house: House, client: Client) -> None:
    script = await served_by(http_house, ANSWER, ANSWER)
    assert await ask(client, GET[:-2].lower()) == ANSWER, "only what looks like a head is held back"
    script.transports[0].close()
    assert await client[0].read() == b""


@pytest.mark.parametrize("request_bytes", [POST.replace(b"\r", b""), GET.replace(b"\r", b"") + POST])
async def test_a_write_that_only_the_service_understands_is_not_sent_twice(
    http_house: House, client: Client, request_bytes: bytes
) -> None:
    """Many services take a bare LF for the end of a line."""
    first = await served_by(http_house)
    client[1].write(request_bytes)
    await until(lambda: first.heard)
    second = await served_by(http_house, ANSWER)
    await rest(client[0])
    assert not second.heard


async def test_after_the_last_answer_nothing_is_executed(http_house: House, client: Client) -> None:
    """Its client takes what it sent behind that for not executed."""
    first = await served_by(http_house, LAST)
    assert await ask(client, GET + GET, len(LAST)) == LAST
    second = await served_by(http_house, ANSWER, ANSWER)
    client[1].write(POST)
    assert await client[0].read() == b""
    assert POST not in first.heard + second.heard


async def test_an_unfinished_request_ends_with_its_client(http_house: House, client: Client) -> None:
    script = await served_by(http_house)
    client[1].write(POST[:-1])
    await until(lambda: script.heard)
    client[1].write_eof()
    await until(lambda: not script.transports)


@pytest.mark.parametrize(
    "answer",
    [
        LAST,
        b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nok",
    ],
)
async def test_the_last_answer_ends_the_connection(http_house: House, client: Client, answer: bytes) -> None:
    await served_by(http_house, answer)
    client[1].write(GET)
    assert await client[0].read() == answer


async def test_after_an_upgrade_all_bytes_pass(http_house: House, client: Client) -> None:
    switching = b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\r\n"
    script = await served_by(http_house, switching, b"\0pong")
    assert await ask(client, GET, len(switching)) == switching
    assert await ask(client, b"\0ping", 5) == b"\0pong"
    script.transports[0].close()
    assert await rest(client[0]) == b""


async def test_no_key_passes_unnoticed_after_an_answer_that_only_the_client_understands(
    http_house: House, client: Client
) -> None:
    """Its repeat would be executed again. Other requests go on."""
    odd = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Length: 2\r\n\r\nok"
    script = await served_by(http_house, odd, ANSWER, ANSWER)
    assert await ask(client, GET, len(odd)) == odd
    assert await ask(client, POST) == ANSWER
    client[1].write(POST.replace(b"Host", b'Idempotency-Key: "k"\r\nHost'))
    with pytest.raises(ConnectionResetError):
        await client[0].read(1)
    assert script.heard == GET + POST


async def test_a_client_that_leaves_keeps_no_place_at_the_gate(http_house: House, client: Client) -> None:
    """Some services never close a connection on which nothing more will come."""
    with socket.create_server(("127.0.0.1", 0)) as deaf:
        async with House(lambda connect: Door(connect, patience=0, welcome=WELCOME)) as elsewhere:
            elsewhere.behind = Passage(deaf.getsockname())
            http_house.behind = Passage(elsewhere.address, GUEST)
            client[1].write(GET)
            await until(lambda: elsewhere.behind is not None and bool(elsewhere.behind.unanswered))
            reset(cast("asyncio.Transport", client[1].transport))
            await until(lambda: not elsewhere.doors)


async def test_a_replica_that_dies_ends_no_answer(http_house: House, client: Client) -> None:
    """The kernel ends its connections, as abort does. This answer ends with its connection."""
    half = b"HTTP/1.1 200 OK\r\n\r\nhalf"
    await served_by(http_house, half)
    assert await ask(client, GET, len(half)) == half
    for door in http_house.doors:
        door.abort()
    with pytest.raises(ConnectionResetError):
        await client[0].read()


async def test_a_client_that_sends_no_more_still_gets_its_answer(http_house: House, client: Client) -> None:
    script = await served_by(http_house)
    client[1].write(GET)
    client[1].write_eof()
    await until(lambda: script.heard)
    script.transports[0].write(ANSWER)
    assert await client[0].read() == ANSWER


async def test_a_door_that_retires_waits_for_answers_alone(http_house: House, client: Client) -> None:
    script = await served_by(http_house, ANSWER)
    client[1].write(GET)
    assert await client[0].readexactly(len(ANSWER)) == ANSWER
    client[1].write(GET)
    await until(lambda: script.heard == GET * 2)
    (door,) = http_house.doors
    door.retire()
    script.transports[0].write(ANSWER)
    assert await client[0].read() == ANSWER


@pytest.mark.parametrize(
    ("answer", "error"), [(ANSWER, None), (b"HTTP/1.1 200 OK\r\n\r\nso far", ConnectionResetError)]
)
async def test_a_door_that_retires_ends_who_waits_for_nothing_and_streams(
    http_house: House, client: Client, answer: bytes, error: type[Exception] | None
) -> None:
    await served_by(http_house, answer)
    client[1].write(GET)
    assert await client[0].readexactly(len(answer)) == answer
    (door,) = http_house.doors
    door.retire()
    with pytest.raises(error) if error else nullcontext():
        assert await client[0].read() == b""


async def test_a_deposed_gate_drops_what_it_holds_and_the_next_is_asked(http_house: House, client: Client) -> None:
    script = Script(ANSWER)
    await script.start(http_house.stack)
    http_house.behind = gate = Gate(script.address)
    client[1].write(GET)
    await gate.held.wait()
    noted = gate.take_answers()
    other = ANSWER.replace(b"ok", b"no")
    await served_by(http_house, other)
    gate.release(noted)
    assert await client[0].readexactly(len(other)) == other


async def test_what_is_answered_after_the_last_answer_is_dropped(http_house: House, client: Client) -> None:
    script = Script(LAST)
    await script.start(http_house.stack)
    http_house.behind = gate = Gate(script.address)
    client[1].write(GET + GET)
    for _ in range(2):
        await gate.held.wait()
        gate.release(gate.take_answers())
        script.transports[0].write(ANSWER)
    assert await client[0].read() == LAST


async def test_a_slow_client_gets_all_of_the_last_answer(
    http_house: House, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "GATE_BYTES_MAX", 100_000_000)
    monkeypatch.setattr(limits, "LINGER_SECONDS", 0)
    last = LAST.replace(b"2\r\n", b"20000000\r\n").replace(b"ok", bytes(20_000_000))
    script = Script(last)
    await script.start(http_house.stack)
    http_house.behind = gate = Gate(script.address)
    client[1].write(GET + GET)
    await until(lambda: script.heard)
    script.transports[0].close()
    gate.release(await all_held(gate))
    assert await client[0].read() == last


async def test_the_next_service_waits_for_a_client_that_does_not_read(http_house: House, client: Client) -> None:
    await served_by(http_house, ANSWER)
    assert await ask(client, GET) == ANSWER
    (door,) = http_house.doors
    door.pause_writing()
    second = await served_by(http_house, ANSWER)
    client[1].write(GET)
    await until(lambda: second.heard)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.1):
            await client[0].read(1)
    door.resume_writing()
    assert await client[0].readexactly(len(ANSWER)) == ANSWER


async def test_a_service_that_did_not_read_holds_up_no_client_of_the_next(http_house: House, client: Client) -> None:
    await served_by(http_house, ANSWER)
    assert await ask(client, GET) == ANSWER
    (door,) = http_house.doors
    assert isinstance(door, HttpDoor)
    door.regulate(reads=False)
    await served_by(http_house, ANSWER)
    async with asyncio.timeout(2):
        assert await ask(client, GET) == ANSWER


async def test_a_slow_write_with_a_key_outlasts_the_idle_connection(http_house: House, client: Client) -> None:
    await served_by(http_house, ANSWER)
    assert await ask(client, GET) == ANSWER
    head = b"POST / HTTP/1.1\r\nHost: a\r\nIdempotency-Key: k\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n"
    assert await ask(client, head, len(CONTINUE)) == CONTINUE
    await served_by(http_house, ANSWER)
    assert await ask(client, b"1") == ANSWER


async def test_a_connection_that_ends_before_it_is_used_costs_nothing() -> None:
    async with AsyncExitStack() as stack:
        script = Script(ANSWER)
        ended: list[Connected] = []
        await script.start(stack)

        async def connect(transport: asyncio.Transport) -> Connected | None:
            service = await Passage(script.address).take(transport)
            if service is not None and not ended:
                ended.append(service)
                service.cut()
            return service

        front = FilesFront(lambda: HttpDoor(connect))
        stack.push_async_callback(front.drain, 5)
        reader, writer = await asyncio.open_connection(*(await front.listen(f"127.0.0.1:{free_port()}")).split(":"))
        stack.callback(writer.close)
        writer.write(POST)
        assert await reader.readexactly(len(ANSWER)) == ANSWER
        assert script.heard == POST
