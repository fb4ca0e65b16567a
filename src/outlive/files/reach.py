"""Whether a client who comes to this replica would reach the service.

The log says who is to execute it, but not that it has come up there. A release that starts nowhere would look ready.
"""

import asyncio
import contextlib
import math
from collections.abc import Callable

from outlive import limits
from outlive.addresses import split_address
from outlive.files.reigns import Reign
from outlive.replica.heartbeat import cut

LOOK_SECONDS = 0.2


class Reach:
    """Knocks at the gate of each new reign, until it is welcomed."""

    def __init__(self, reign: Callable[[], Reign], welcome: bytes) -> None:
        self._reign = reign
        self._welcome = welcome
        self._good_until = -math.inf

    @property
    def served(self) -> bool:
        """Whether the service has come up in this reign, or still may: during a fail-over, clients had best wait."""
        return asyncio.get_running_loop().time() < self._good_until

    async def run(self) -> None:
        """Watch for ever; ends by being cancelled."""
        welcomed = None
        while True:
            reign = self._reign()
            if reign.began == welcomed or (reign.gate and await _welcomes(reign.gate, self._welcome)):
                welcomed = reign.began
                self._good_until = asyncio.get_running_loop().time() + limits.LEADERLESS_SECONDS_MAX
            await asyncio.sleep(LOOK_SECONDS)


async def _welcomes(gate: str, welcome: bytes) -> bool:
    with contextlib.suppress(OSError, asyncio.IncompleteReadError):
        async with asyncio.timeout(limits.SERVICE_CONNECT_SECONDS_MAX):
            reader, writer = await asyncio.open_connection(*split_address(gate))
            try:
                return await reader.readexactly(len(welcome)) == welcome
            finally:
                await cut(writer)
    return False
