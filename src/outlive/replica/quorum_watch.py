"""Whether a majority still answers this replica: without one it can do nothing for clients but read old state.

A read barrier is asked for now and then, for that is what every linearizable read needs, and a write hardly less. Short
silences are elections, and change nothing.
"""

import asyncio
from collections.abc import Callable

import structlog

from outlive import limits
from outlive.ordering import Ordering

log = structlog.get_logger(room="replica")


class QuorumWatch:
    """What is known of the majority; `on_turn` is told whenever `there` has changed."""

    def __init__(self, ordering: Ordering, on_turn: Callable[[], None]) -> None:
        self._ordering = ordering
        self._on_turn = on_turn
        self.there: bool | None = None
        """None until the first answer, or the first silence."""

    async def run(self) -> None:
        """Ask for ever; ends by being cancelled."""
        while True:
            answered = self._ask()
            try:
                async with asyncio.timeout(limits.MAJORITY_SECONDS_MAX):
                    await answered.wait()
            except TimeoutError:
                self._turn(there=False)
                await answered.wait()
            if not self.there:
                self._turn(there=True)
            await asyncio.sleep(limits.MAJORITY_WATCH_SECONDS)

    def _ask(self) -> asyncio.Event:
        answered = asyncio.Event()
        self._ordering.read_barrier(lambda _: answered.set())
        return answered

    def _turn(self, *, there: bool) -> None:
        if self.there is not None or not there:
            log.warning("a majority answers again" if there else "no majority answers")
        self.there = there
        self._on_turn()
