"""Which event loops the contracts are held on."""

import asyncio
from collections.abc import Callable, Mapping

import pytest
import uvloop

LOOPS: Mapping[str, Callable[[], asyncio.AbstractEventLoop]] = {
    "asyncio": asyncio.new_event_loop,
    "uvloop": uvloop.new_event_loop,
}


def pytest_asyncio_loop_factories(
    config: pytest.Config, item: pytest.Item
) -> Mapping[str, Callable[[], asyncio.AbstractEventLoop]]:
    """Transports meet either loop, since these differ in how a connection ends, above all under TLS."""
    return LOOPS if item.path.name == "test_transports.py" else {"asyncio": asyncio.new_event_loop}
