"""What runs scripts, one for all tests of a module: a worker takes most of a second to start."""

from collections.abc import AsyncIterator

import pytest_asyncio

from chat.deployments import Parts
from chat.scripts.running import Running
from tests.conftest import settings


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def running() -> AsyncIterator[Running]:
    """Each run has a process of its own, so a test leaves nothing in it; who uses it runs in the module's loop."""
    running = Parts(settings()).running
    async with running.alive():
        yield running
