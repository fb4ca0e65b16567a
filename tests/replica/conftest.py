import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from pathlib import Path
from typing import Any

import pytest
import uvloop
from tests.replica.drilled import Drilled
from tests.replica.parts import TinyService
from tests.replica.three import Three

from outlive import limits
from outlive.protocols.fields import HttpLimits
from outlive.replica import calls, majority
from outlive.replica.suspects import Suspects
from outlive.replica.upstream import Upstream

ASYNCIO: Mapping[str, Callable[[], asyncio.AbstractEventLoop]] = {"asyncio": asyncio.new_event_loop}


def pytest_asyncio_loop_factories(
    config: pytest.Config, item: pytest.Item
) -> Mapping[str, Callable[[], asyncio.AbstractEventLoop]]:
    """Tunnels and resets are tested on both loops: those differ in what a transport allows once it is closing."""
    both = item.path.name in ("test_relay.py", "test_tunnels.py", "test_calls.py")
    return {**ASYNCIO, "uvloop": uvloop.new_event_loop} if both else ASYNCIO


@pytest.fixture(autouse=True)
async def nothing_unhandled() -> AsyncIterator[None]:
    """Fail a test in which a callback raised: the loop would only log it."""
    raised: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: raised.append(context))
    yield
    assert raised == []


@pytest.fixture(autouse=True)
async def suspects_closed(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[None]:
    """Stop each sweep before the loop shuts down. A save that it begins then never runs, and fails some later test."""
    made: list[Suspects] = []

    def noted(*args: Any) -> Suspects:
        made.append(Suspects(*args))
        return made[-1]

    monkeypatch.setattr(majority, "Suspects", noted)
    yield
    for suspects in made:
        suspects.close()


@pytest.fixture
async def service() -> AsyncIterator[TinyService]:
    """A service that listens."""
    tiny = TinyService()
    await tiny.start()
    yield tiny
    await tiny.stop()


@pytest.fixture
async def connect() -> AsyncIterator[Callable[..., Upstream]]:
    """Makes ways to a service, and closes them after the test."""
    opened: list[Upstream] = []

    def connect(
        service: TinyService | str, connections_max: int = 1, *, depth: int = 1, retry_lost: bool = False
    ) -> Upstream:
        address = service if isinstance(service, str) else service.address
        http_limits = HttpLimits(response_body_bytes_max=1000)
        opened.append(Upstream(address, http_limits, connections_max, depth=depth, retry_lost=retry_lost))
        return opened[-1]

    yield connect
    for one in opened:
        await one.close()


@pytest.fixture
def drilled(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Drilled:
    """A service and a log for stand-ins, which hardly pause."""
    for name in ("SWEEP_SECONDS", "TICK_SECONDS", "BACKOFF_SECONDS_MIN", "CLOCK_STEP_SECONDS"):
        monkeypatch.setattr(limits, name, 0.005)
    return Drilled(tmp_path)


@pytest.fixture(autouse=True)
def no_late_hang_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """A stall of a busy machine would turn a prompt hang-up into the server's timeout."""
    monkeypatch.setattr(calls, "SERVER_TIMEOUT_SECONDS_MIN", 60)


@pytest.fixture
async def three(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Three]:
    """Three copies and three commands, with short waits."""
    monkeypatch.setattr(limits, "SWEEP_SECONDS", 0.005)
    monkeypatch.setattr(limits, "UNDECIDED_SECONDS", 0.05)
    monkeypatch.setattr(limits, "REPROPOSE_SECONDS", 0.05)
    monkeypatch.setattr(limits, "REST_SECONDS", 0.0)
    three = Three(tmp_path, 3)
    yield three
    for view in three.views.values():
        view.close()
