"""Sample reads that end or hang the service a while after it has answered them, as a rejected promise does.

Such a read looks sound, so it gets into a snapshot. Each restore would send it again, and one client's GET would keep
all copies down for good. So a read is held back once the service has failed soon after it DEATHS_MAX times in a row.

The reads that were sent beside it are held back too, and so are all if somebody keeps killing the service. That costs
little: a read is let through again as soon as a client sends it, though one more failure is enough then.
"""

import threading
import time
from collections.abc import Callable

import structlog

from outlive import limits
from outlive.replica.letters import request_line

log = structlog.get_logger(room="replica")

SOON_SECONDS = 60.0
SUSPECTS_MAX = 8 * limits.SAMPLES_MAX
HELD_BACK = "the service keeps failing soon after these sample reads, so snapshots are no longer checked with them"
HINT = "one of them may be the cause, or a write: see `outlive status`; each is used again once a client sends it"


class FatalReads:
    """Which sample reads of one copy are held back. They go by their request lines, and are sent from threads."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._sent_at: dict[bytes, float] = {}
        self._failures: dict[bytes, int] = {}
        """How many times in a row the service has failed soon after each."""
        self._held_back: set[bytes] = set()

    def is_held_back(self, line: bytes) -> bool:
        """Say whether a read must not be sent."""
        return line in self._held_back

    def let_through(self, line: bytes) -> None:
        """Learn that a client has sent this read, and got 200."""
        self._held_back.discard(line)

    def sending(self, line: bytes) -> None:
        """Learn that the service is about to get this read as a sample."""
        with self._lock:
            self._clear_outlived()
            self._sent_at.setdefault(line, self._clock())  # or frequent checkpoints would keep it from being cleared

    def service_failed(self) -> None:
        """Learn that the service hangs, or has ended by itself while it had no new command."""
        with self._lock:
            self._clear_outlived()
            lately, self._sent_at = self._sent_at, {}
            for line in lately:
                self._failures[line] = self._failures.pop(line, 0) + 1
            self._failures = dict([*self._failures.items()][-SUSPECTS_MAX:])
            fatal = {line for line in lately if self._failures.get(line, 0) >= limits.DEATHS_MAX}
            self._held_back = (self._held_back | fatal) & self._failures.keys()
        if fatal:
            log.warning(HELD_BACK, reads=", ".join(sorted({*map(request_line, fatal)})), hint=HINT)

    def _clear_outlived(self) -> None:
        for line in [line for line, at in self._sent_at.items() if self._clock() - at > SOON_SECONDS]:
            del self._sent_at[line]
            self._failures.pop(line, None)
