"""A replica that no majority answers can release nothing. Its clients must hear that, and not wait for ever."""

import asyncio
from collections.abc import Callable

from outlive import limits


class Isolation:
    """Calls `give_up` again and again, once `has_majority` has been false for as long as clients may wait."""

    def __init__(self, has_majority: Callable[[], bool], give_up: Callable[[], None]) -> None:
        self._has_majority = has_majority
        self._give_up = give_up
        self._seconds = 0.0
        """Counted in looks rather than by the clock: a process that was paused has not waited for anybody."""

    @property
    def lasts(self) -> bool:
        """Whether no new request may go to the service: it could only end as an unknown outcome."""
        waited = limits.MAJORITY_SECONDS_MAX + self._seconds  # so long it takes until a majority is missed
        return not self._has_majority() and waited >= limits.LEADERLESS_SECONDS_MAX

    async def run(self) -> None:
        """Watch for ever; ends by being cancelled."""
        while True:
            await asyncio.sleep(limits.SWEEP_SECONDS)
            self._seconds = 0.0 if self._has_majority() else self._seconds + limits.SWEEP_SECONDS
            if self.lasts:
                self._give_up()
