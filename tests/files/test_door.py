"""Clients wait at the door until somebody executes the service."""

import asyncio
from typing import cast

import pytest
from tests.files.house import House, Service, rest
from tests.ordering.cluster import until

from outlive import limits
from outlive.files.gate import Passage, reset


async def test_who_comes_early_waits_for_somebody_to_execute(service: Service, house: House) -> None:
    reader, writer = await asyncio.open_connection(*house.address)
    writer.write(b"one\n")
    writer.write_eof()
    await until(lambda: house.asked > 1)
    house.behind = Passage(service.address)
    assert await reader.read() == b"one\n"
    writer.close()


async def test_nobody_waits_for_ever(house: House, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LEADERLESS_SECONDS_MAX", 0.1)
    reader, writer = await asyncio.open_connection(*house.address)
    assert await rest(reader) == b""
    writer.close()


async def test_a_replica_that_dies_ends_no_answer(service: Service, house: House) -> None:
    """The kernel ends its connections, as abort does."""
    house.behind = Passage(service.address)
    reader, writer = await asyncio.open_connection(*house.address)
    writer.write(b"one\n")
    assert await reader.readline() == b"one\n"
    for door in house.doors:
        door.abort()
    with pytest.raises(ConnectionResetError):
        await reader.read()
    writer.close()


@pytest.mark.parametrize("whole", [False, True])
async def test_the_service_sees_whether_a_client_was_cut_off(house: House, whole: bool) -> None:
    begun, seen = asyncio.Event(), asyncio.get_running_loop().create_future()

    async def store(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readline()
        begun.set()
        try:
            await reader.read()
            seen.set_result(True)
        except ConnectionResetError:
            seen.set_result(False)
        writer.close()

    async with await asyncio.start_server(store, "127.0.0.1", 0) as server:
        house.behind = Passage(server.sockets[0].getsockname())
        _, writer = await asyncio.open_connection(*house.address)
        writer.write(b"upload\n")
        await begun.wait()
        if whole:
            writer.close()
        else:
            reset(cast("asyncio.Transport", writer.transport))
        assert await seen == whole
