"""Answers wait at the gate until they are let go."""

import asyncio
from typing import cast

import pytest
from tests.files.house import GUEST, WELCOME, House, Service, all_held, rest
from tests.ordering.cluster import until

from outlive import limits
from outlive.files.door import Door
from outlive.files.gate import Client, Gate, Passage, reset, welcome_of


async def test_an_answer_leaves_when_it_is_let_go(service: Service, house: House) -> None:
    house.behind = gate = Gate(service.address)
    reader, writer = await asyncio.open_connection(*house.address)
    writer.write(b"one\n")
    await gate.held.wait()
    noted = gate.take_answers()
    writer.write(b"two\n")
    await gate.held.wait()
    assert gate.take_answers() != noted
    gate.release(noted)
    assert await reader.readline() == b"one\n"
    writer.close()


async def test_a_lone_request_has_its_barrier_asked_for_at_once(service: Service, house: House) -> None:
    house.behind = gate = Gate(service.address)
    gate.ask_barrier = asyncio.get_running_loop().create_future
    _, writer = await asyncio.open_connection(*house.address)
    writer.write(b"one\n")
    await gate.held.wait()
    gate.take_answers()
    assert gate.barrier_taken is not None
    gate.take_answers()
    assert gate.barrier_taken is None, "what the service sends unasked needs a new one"
    writer.close()


@pytest.mark.parametrize("later", ["request", "end", "client", "exit code"])
async def test_a_barrier_is_no_good_for_what_came_after_it(service: Service, house: House, later: str) -> None:
    house.behind = gate = Gate(service.address)
    gate.ask_barrier = asyncio.get_running_loop().create_future
    _, writer = await asyncio.open_connection(*house.address)
    writer.write(b"one\n")
    await gate.held.wait()
    (client,) = gate._clients
    if later == "request":
        client.send(b"two\n")
    elif later == "end":
        client.end()
    elif later == "client":
        (await asyncio.open_connection(*house.address))[1].close()
        await until(lambda: len(gate._clients) == 2)
    else:
        gate.settled(exit_code=True)
    gate.take_answers()
    assert gate.barrier_taken is None
    writer.close()


async def test_the_end_of_a_connection_is_an_answer_too(service: Service, house: House) -> None:
    house.behind = gate = Gate(service.address)
    reader, writer = await asyncio.open_connection(*house.address)
    writer.write(b"one\n")
    writer.write_eof()
    noted = await all_held(gate)
    assert not reader.at_eof()
    gate.release(noted)
    assert await reader.read() == b"one\n"
    writer.close()


async def test_a_closed_gate_drops_what_it_holds(service: Service, house: House) -> None:
    house.behind = gate = Gate(service.address)
    reader, writer = await asyncio.open_connection(*house.address)
    writer.write(b"one\n")
    await gate.held.wait()
    noted = gate.take_answers()
    gate.close()
    gate.release(noted)
    assert await rest(reader) == b""
    writer.close()


async def test_a_service_waits_while_too_much_is_held(
    service: Service, house: House, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "GATE_BYTES_MAX", 100_000)
    house.behind = gate = Gate(service.address)
    reader, writer = await asyncio.open_connection(*house.address)
    writer.write(b"\n")
    await until(lambda: service.writers)
    service.writers[0].write(b"x" * 20_000_000)
    held: list[tuple[Client, bytes]] = []
    while sum(len(data) for _, data in held) <= limits.GATE_BYTES_MAX:
        await gate.held.wait()
        held += gate.take_answers()
    assert service.writers[0].transport.get_write_buffer_size() > 10_000_000
    gate.release(held)
    taken = 0
    while taken < 20_000_001:
        gate.release(gate.take_answers())
        taken += len(await reader.read(1_000_000))
    writer.close()


async def test_a_replica_that_dies_before_all_has_left_ends_no_answer(
    service: Service, house: House, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The service has ended the connection, but its client is slow."""
    monkeypatch.setattr(limits, "GATE_BYTES_MAX", 100_000_000)
    house.behind = gate = Gate(service.address)
    reader, writer = await asyncio.open_connection(*house.address)
    await until(lambda: service.writers)
    service.writers[0].write(b"x" * 20_000_000)
    service.writers[0].close()
    gate.release(await all_held(gate))
    for door in house.doors:
        door.abort()
    with pytest.raises(ConnectionResetError):
        await reader.read()
    writer.close()


async def test_a_guest_gets_what_the_service_says_and_nothing_else(service: Service, house: House) -> None:
    """The welcome may come before anybody waits for it."""
    async with House(lambda connect: Door(connect, patience=0, welcome=WELCOME)) as elsewhere:
        elsewhere.guests = True
        elsewhere.behind = Passage(service.address)
        house.behind = Passage(elsewhere.address, GUEST)
        for _ in range(20):
            reader, writer = await asyncio.open_connection(*house.address)
            writer.write(b"one\n")
            writer.write_eof()
            assert await reader.read() == b"one\n"
            writer.close()


async def test_a_guest_that_nobody_takes_has_sent_nothing(service: Service) -> None:
    async with House(lambda connect: Door(connect, patience=0, welcome=WELCOME)) as elsewhere:
        client, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, *service.address)
        assert await Passage(elsewhere.address, GUEST).take(client) is None
        client.close()


async def test_nothing_goes_to_the_gate_of_another_cluster(service: Service, house: House) -> None:
    """That one would answer a write, which our cluster has never seen. The client waits for our own gate."""
    async with House(lambda connect: Door(connect, patience=0, welcome=welcome_of("theirs"))) as theirs:
        theirs.guests = True
        theirs.behind = gate = Gate(service.address)
        house.behind = Passage(theirs.address, GUEST)
        reader, writer = await asyncio.open_connection(*house.address)
        writer.write(b"one\n")
        await until(lambda: house.asked > 1 or gate.held.is_set())
        assert not any(data for _, data in gate.take_answers())
        house.behind = Passage(service.address)
        assert await reader.readline() == b"one\n"
        writer.close()


async def test_a_gate_that_closes_takes_nobody_who_is_just_coming(service: Service) -> None:
    """The answer would be held for ever."""
    loop, gate = asyncio.get_running_loop(), Gate(service.address)
    client, _ = await loop.create_connection(asyncio.Protocol, *service.address)
    coming = loop.create_task(gate.take(client))
    loop.call_soon(gate.close)
    assert await coming is None
    client.close()


@pytest.mark.parametrize("broken", [False, True])
async def test_what_comes_for_a_client_that_has_gone_is_dropped(service: Service, house: House, broken: bool) -> None:
    house.behind = gate = Gate(service.address)
    _, writer = await asyncio.open_connection(*house.address)
    writer.write(b"one\n")
    await gate.held.wait()
    noted = gate.take_answers()
    if broken:
        abort(service.writers[0])
        await gate.held.wait()
    abort(writer)
    await until(lambda: not house.doors)
    await gate.held.wait()
    gate.release(noted + gate.take_answers())


async def test_a_service_may_answer_before_it_has_read_all(service: Service, house: House) -> None:
    """To write to it then breaks the connection before its answer is read."""
    house.behind = gate = Gate(service.address)
    _, writer = await asyncio.open_connection(*house.address)
    writer.write(b"one\n")
    await gate.held.wait()
    ((client, _),) = gate.take_answers()
    client.pause(unread=True)
    (answers,) = service.writers
    answers.write(b"too much\n")
    await until(lambda: not answers.transport.get_write_buffer_size())
    abort(answers)
    await answers.wait_closed()
    writer.write(b"two\n")
    assert [data for _, data in await all_held(gate)] == [b"too much\n", b""]
    writer.close()


async def test_what_comes_for_a_service_that_has_gone_is_dropped(service: Service, house: House) -> None:
    house.behind = gate = Gate(service.address)
    reader, writer = await asyncio.open_connection(*house.address)
    await until(lambda: service.writers)
    abort(service.writers[0])
    await gate.held.wait()
    noted = gate.take_answers()
    ((client, _),) = noted
    client.send(b"one\n")
    client.end()
    gate.release(noted)
    assert await rest(reader) == b""
    writer.close()


def abort(writer: asyncio.StreamWriter) -> None:
    """End a connection by a reset."""
    reset(cast("asyncio.Transport", writer.transport))


async def test_nobody_waits_for_the_welcome_of_a_replica_that_was_replaced(service: Service) -> None:
    passage = Passage(service.address, GUEST)
    taking = asyncio.create_task(passage.take(asyncio.Transport()))
    await until(lambda: service.writers)
    passage.close()
    async with asyncio.timeout(limits.SERVICE_CONNECT_SECONDS_MAX / 2):
        assert await taking is None
    await until(service.writers[0].is_closing)


@pytest.mark.parametrize(
    ("first", "waits"), [(b"HTTP/1.1 200 OK\n", True), (b"HTTP/1.1 101 Go on\n", False), (b"+PONG\n", False)]
)
async def test_only_an_http_client_is_known_to_wait(service: Service, house: House, first: bytes, waits: bool) -> None:
    """A pong, or an acknowledgement, gets no answer. Each drain would take as long as it may."""
    house.behind = gate = Gate(service.address)
    _, writer = await asyncio.open_connection(*house.address)
    writer.write(first)
    await gate.held.wait()
    gate.release(gate.take_answers())
    writer.write(b"no whole line")
    await until(lambda: gate.unanswered)
    answered = asyncio.create_task(gate.answered())
    await asyncio.sleep(0)
    assert gate.held.is_set() != waits
    writer.close()
    gate.close()
    await answered
