"""Services that somebody else starts, as they come and go."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Awaitable, Callable

import pytest
from structlog.testing import capture_logs
from tests.replica.parts import TinyService, free_address, until
from tests.replica.test_service import no_descriptors_left

from outlive import limits
from outlive.addresses import split_address
from outlive.errors import Misuse
from outlive.replica.neighbour import NEW_SOCKET, NeighbourService
from outlive.replica.service import SHARED_PORT


@contextlib.asynccontextmanager
async def waiting(for_: Callable[[], Awaitable[None]]) -> AsyncIterator[asyncio.Task[None]]:
    """Await something in the background, which must be done when the block ends."""

    async def wait() -> None:
        await for_()

    task = asyncio.create_task(wait())
    await asyncio.sleep(0)
    yield task
    async with asyncio.timeout(10):
        await task


async def test_a_neighbour_without_a_past_is_fresh_once_it_listens() -> None:
    tiny = TinyService()
    neighbour = NeighbourService(tiny.address, presumed_fresh=True)
    async with waiting(neighbour.start_fresh):
        await tiny.start()
    assert neighbour.restarts == 0
    assert not await neighbour.has_ended()
    await tiny.stop()
    assert await neighbour.has_ended()


async def test_a_neighbour_with_a_past_has_to_restart_first(service: TinyService) -> None:
    neighbour = NeighbourService(service.address, presumed_fresh=False)
    async with waiting(neighbour.start_fresh) as starting:
        await until(lambda: neighbour.restart_wanted)
        assert not starting.done()
        await service.stop()
        await until(lambda: not neighbour.restart_wanted)
        assert not starting.done()
        await service.start()
    assert neighbour.restarts == 1


async def test_a_neighbour_that_ended_by_itself_need_not_be_asked(service: TinyService) -> None:
    neighbour = NeighbourService(service.address, presumed_fresh=True)
    await neighbour.start_fresh()
    async with waiting(neighbour.wait_ended):
        await service.stop()
    async with waiting(neighbour.start_fresh):
        await service.start()
    assert (neighbour.restarts, neighbour.restart_wanted) == (0, False)


async def test_a_neighbour_gets_a_moment_to_end_after_it_dropped_a_call(monkeypatch: pytest.MonkeyPatch) -> None:
    """Or the request that ends it would count as answered, and end it again in every replay."""
    monkeypatch.setattr(limits, "SERVICE_EXIT_GRACE_SECONDS", 10)
    address = free_address()
    with listen(address) as server:
        async with watched(address) as neighbour:
            asyncio.get_running_loop().call_later(0.1, server.close)
            assert await neighbour.has_ended()


async def test_a_neighbour_of_which_nothing_can_be_told_has_not_ended(service: TinyService) -> None:
    neighbour = NeighbourService(service.address, presumed_fresh=True)
    await neighbour.start_fresh()
    with no_descriptors_left():
        assert not await neighbour.has_ended()
    assert not await neighbour.has_ended()
    await service.stop()
    assert await neighbour.has_ended()


async def test_a_neighbour_is_left_alone_at_the_end(service: TinyService) -> None:
    neighbour = NeighbourService(service.address, presumed_fresh=True)
    await neighbour.start_fresh()
    await neighbour.close()
    assert not await neighbour.has_ended()


async def test_a_neighbours_directory_can_not_be_prepared(service: TinyService) -> None:
    async def prepare() -> None:
        raise AssertionError

    with pytest.raises(Misuse, match="somebody else starts"):
        await NeighbourService(service.address, presumed_fresh=True).start_fresh(prepare)


def listen(address: str) -> socket.socket:
    return socket.create_server(split_address(address), reuse_port=True)


@contextlib.asynccontextmanager
async def watched(address: str, *, keeps_state: bool = False) -> AsyncIterator[NeighbourService]:
    neighbour = NeighbourService(address, presumed_fresh=True, keeps_state=keeps_state)
    await neighbour.start_fresh()
    yield neighbour
    await neighbour.close()


async def test_a_neighbour_elsewhere_is_watched_while_nobody_waits_for_its_end(monkeypatch: pytest.MonkeyPatch) -> None:
    """It may restart between its restore and the replay, and would get the log without the snapshot."""
    monkeypatch.setattr("outlive.replica.neighbour.sockets_for", lambda host, port: set())
    address = free_address()
    with listen(address) as server:
        async with watched(address) as neighbour:
            server.close()
            await until(neighbour.is_dying)
            with listen(address):
                assert await neighbour.has_ended()


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
async def test_a_restart_between_two_looks_is_noticed_and_asked_for_again(host: str) -> None:
    """The same process may have reopened its port, with all of its state."""
    address = free_address()
    with listen(address) as first:
        async with watched(address.replace("127.0.0.1", host)) as neighbour:
            first.close()
            with listen(address) as second, capture_logs() as logs:
                assert neighbour.is_dying()
                async with waiting(neighbour.end):
                    assert neighbour.restart_wanted
                    second.close()
                    third = listen(address)
            third.close()
    assert [line["event"] for line in logs] == [NEW_SOCKET]


async def test_a_neighbour_that_keeps_its_state_need_not_restart_twice() -> None:
    address = free_address()
    with listen(address) as first:
        async with watched(address, keeps_state=True) as neighbour:
            first.close()
            with listen(address):
                assert neighbour.is_dying()
                await neighbour.end()
    assert neighbour.restarts == 0


async def test_a_stranger_on_its_port_has_to_go_with_the_neighbour() -> None:
    """Each has got some of the writes, so neither is fresh."""
    address = free_address()
    with listen(address) as own:
        async with watched(address) as neighbour:
            with listen(address.replace("127.0.0.1", "127.0.0.2")):
                assert not neighbour.is_dying()
            with listen(address) as stranger, capture_logs() as logs:
                async with waiting(neighbour.end):
                    own.close()
                    assert not await neighbour.has_ended()
                    stranger.close()
    assert [line["event"] for line in logs] == [SHARED_PORT]


async def test_a_neighbour_may_open_more_sockets_as_it_starts() -> None:
    address = free_address()
    neighbour = NeighbourService(address, presumed_fresh=True)
    with contextlib.ExitStack() as sockets:
        sockets.enter_context(listen(address))
        async with waiting(neighbour.start_fresh):
            sockets.enter_context(listen(address))
        assert not neighbour.is_dying()
    await neighbour.close()


async def test_a_neighbour_that_keeps_its_state_may_add_a_worker() -> None:
    address = free_address()
    with listen(address):
        async with watched(address, keeps_state=True) as neighbour:
            with listen(address):
                assert not neighbour.is_dying()


async def test_a_neighbour_that_outlived_its_sidecar_gets_time_for_its_last_write(service: TinyService) -> None:
    neighbour = NeighbourService(service.address, presumed_fresh=False, keeps_state=True, call_seconds=0.5)
    began = asyncio.get_running_loop().time()
    await neighbour.wait_listening()
    assert asyncio.get_running_loop().time() - began > 0.5
    await neighbour.close()


async def test_a_neighbour_that_starts_after_its_sidecar_has_no_write_to_finish() -> None:
    tiny = TinyService()
    neighbour = NeighbourService(tiny.address, presumed_fresh=False, keeps_state=True, call_seconds=60)
    async with waiting(neighbour.wait_listening):
        await until(neighbour.is_dying)
        await tiny.start()
    await neighbour.close()
    await tiny.stop()
