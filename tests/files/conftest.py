import asyncio
import os
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
import uvloop
from tests.files.house import House, Service
from tests.files.pair import Make, Pair
from tests.files.trio import Trio

from outlive.files.changes import Rights
from outlive.files.http_door import HttpDoor

ASYNCIO: Mapping[str, Callable[[], asyncio.AbstractEventLoop]] = {"asyncio": asyncio.new_event_loop}


def pytest_asyncio_loop_factories(
    config: pytest.Config, item: pytest.Item
) -> Mapping[str, Callable[[], asyncio.AbstractEventLoop]]:
    """The ways of clients are tested on both loops: those differ in what is allowed once a connection has ended."""
    both = item.path.name in ("test_door.py", "test_gate.py", "test_http_door.py", "test_keyed_gate.py")
    return {**ASYNCIO, "uvloop": uvloop.new_event_loop} if both else ASYNCIO


@pytest.fixture(autouse=True)
async def nothing_unhandled() -> AsyncIterator[None]:
    """Fail a test in which a callback raised: the loop would only log it."""
    raised: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda loop, context: raised.append(context))
    yield
    assert not raised


@pytest.fixture
def make(tmp_path: Path) -> Iterator[Make]:
    made: list[Pair] = []

    def make(prepare: Callable[[Path], object] = lambda root: None) -> Pair:
        made.append(Pair(tmp_path / str(len(made)), prepare))
        return made[-1]

    (tmp_path / "0").mkdir()
    yield make
    for pair in made:
        pair.capture.close()


@pytest.fixture
def nobody(monkeypatch: pytest.MonkeyPatch) -> Iterator[Rights]:
    """Be a user who may not do everything, in a directory of their own; return the rights of a file of theirs."""
    before, user = os.geteuid(), os.geteuid() or 65534
    with TemporaryDirectory() as home:  # pytest's own can be reached by its user alone
        monkeypatch.chdir(home)
        os.chown(home, user, -1)
        os.seteuid(user)
        yield Rights(0o600, user, os.getegid())
        os.seteuid(before)
        monkeypatch.undo()


@pytest.fixture
async def service() -> AsyncIterator[Service]:
    service = Service()
    await service.start()
    yield service
    service.server.close()


@pytest.fixture
async def house() -> AsyncIterator[House]:
    async with House() as house:
        yield house


@pytest.fixture
async def http_house() -> AsyncIterator[House]:
    async with House(HttpDoor) as house:
        yield house


@pytest.fixture
async def trio(tmp_path: Path) -> AsyncIterator[Trio]:
    trio = Trio(tmp_path)
    (trio.own / "readme").write_text("mine")
    yield trio
    await trio.stop()
