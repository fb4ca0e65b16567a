"""Clients come in at any of several addresses."""

import asyncio
import socket

import pytest
from tests.files.house import Service
from tests.free_ports import free_port
from tests.ordering.cluster import until

from outlive import limits
from outlive.addresses import split_address
from outlive.errors import NetworkRefused
from outlive.files.door import Door
from outlive.files.front import FilesFront
from outlive.files.gate import Passage
from outlive.files.http_door import HttpDoor


async def test_an_address_is_left_and_its_clients_stay(service: Service) -> None:
    front = FilesFront(lambda: Door(Passage(service.address).take))
    one, other = [await front.listen(f"127.0.0.1:{free_port()}") for _ in range(2)]
    reader, writer = await asyncio.open_connection(*one.split(":"))
    front.leave(one)
    with pytest.raises(ConnectionRefusedError):
        await asyncio.open_connection(*one.split(":"))
    writer.write(b"still\n")
    assert await reader.readline() == b"still\n"
    assert len(front) == 1
    writer.write_eof()
    await front.drain(5)
    assert len(front) == 0
    with pytest.raises(ConnectionRefusedError):
        await asyncio.open_connection(*other.split(":"))
    writer.close()


async def test_the_kernel_asks_whether_a_silent_client_is_still_there(service: Service) -> None:
    """A machine that dies closes nothing. The service would keep its session, and its locks, for ever."""
    kept_alive = asyncio.get_running_loop().create_future()

    async def connect(client: asyncio.Transport) -> None:
        kept_alive.set_result(client.get_extra_info("socket").getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE))

    front = FilesFront(lambda: Door(connect, patience=0))
    with socket.create_connection(split_address(await front.listen(f"127.0.0.1:{free_port()}"))):
        assert await kept_alive
    await front.drain(5)


async def test_an_address_that_is_taken_is_named(service: Service) -> None:
    host, port = service.address
    with pytest.raises(NetworkRefused, match=f"{host}:{port}"):
        await FilesFront(lambda: Door(Passage(service.address).take)).listen(f"{host}:{port}")


async def test_one_client_too_many_takes_the_place_of_a_silent_one_or_is_cut(
    service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    front = FilesFront(lambda: HttpDoor(Passage(service.address).take), clients_max=1)
    address = (await front.listen(f"127.0.0.1:{free_port()}")).split(":")
    silent, refused = await asyncio.open_connection(*address), await asyncio.open_connection(*address)
    assert (await refused[0].read(), silent[0].at_eof()) == (b"", False)
    monkeypatch.setattr(limits, "HEAD_SECONDS_MAX", -1)
    taken = await asyncio.open_connection(*address)
    assert (await silent[0].read(), len(front)) == (b"", 1)
    for _, writer in (silent, refused, taken):
        writer.close()
    await front.drain(5)


@pytest.mark.parametrize(("executes", "status"), [(True, 504), (False, 503)])
async def test_a_request_that_outlasts_the_drain_is_told_so(executes: bool, status: int) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        passage, tried = Passage(silent.getsockname() if executes else ("127.0.0.1", free_port())), asyncio.Event()
        passage.on_input = tried.set  # type: ignore[method-assign]
        front = FilesFront(lambda: HttpDoor(passage.take))
        reader, writer = await asyncio.open_connection(*(await front.listen(f"127.0.0.1:{free_port()}")).split(":"))
        writer.write(b"POST / HTTP/1.1\r\nHost: app\r\nContent-Length: 0\r\n\r\n")
        await until(lambda: passage.unanswered if executes else tried.is_set())
        await front.drain(0.1)
        assert (await reader.read()).startswith(b"HTTP/1.1 %d " % status)
        writer.close()
