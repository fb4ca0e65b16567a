"""Admission: a command that would be executed only after its client has gone is better refused at the door.

Else overload never ends. The service is then occupied with commands that nobody waits for any more, and their clients
come again with new ones.
"""

from collections.abc import Callable

ADMISSION_SHARE = 0.8
"""A command is refused that would wait for more than this share of its deadline: others come in elsewhere at the same
time, and the estimate is of what was."""
ADMISSION_SECONDS = 1.0
"""Of work: what took longer ago than that counts half, and so on."""
ADMISSION_COMMANDS = 100
"""Commands that are said to have taken no time at first, so that one slow one does not refuse everybody."""
ADMISSION_STALL_SECONDS = 5.0
"""A command counts as at most this much slower than the average. Its copy may have been frozen, or have waited for a
ruling: ten minutes of that would have an idle service's clients refused afterwards."""


class Admission:
    """Estimates how long a command would wait, by how long those before it took. `clock` counts seconds."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._busy_since: float | None = None
        self._seconds = 0.0
        self._commands = float(ADMISSION_COMMANDS)
        """How many commands took those seconds of late; the first few are said to have taken no time."""

    def applied(self, *, more: bool) -> None:
        """Take note that a command was applied, and whether there is more to apply at once."""
        now = self._clock()
        if self._busy_since is not None:
            self._seconds += min(now - self._busy_since, self._average + ADMISSION_STALL_SECONDS)
            self._commands += 1
            if self._seconds > ADMISSION_SECONDS:
                self._seconds /= 2
                self._commands /= 2
        self._busy_since = now if more else None

    def interrupt(self) -> None:
        """Let the time until the next command not count: the service was started anew meanwhile."""
        self._busy_since = None

    def too_late(self, ahead: int, seconds: float) -> bool:
        """Say whether a command behind `ahead` others should be refused, if its client waits for `seconds`.

        One command may always queue. Times are measured only while one does, or a high estimate would never fall.
        """
        return ahead > 1 and ahead * self._average > seconds * ADMISSION_SHARE

    @property
    def _average(self) -> float:
        return self._seconds / self._commands
