"""Virtual time: things that are to happen, and a transcript of those that did.

Time is counted in thousandths of a tick, as integers, so that no rounding differs between machines. Things due at the
same moment happen in the order in which they were scheduled. Nothing here waits.
"""

import asyncio
import contextlib
import hashlib
import heapq
from collections import deque
from collections.abc import Callable, Iterator
from typing import NamedTuple, NoReturn

import structlog

from outlive import limits
from outlive.types import ReplicaId

TICK = 1000
"""One tick of a core (`limits.TICK_SECONDS`) in units of virtual time."""

UNITS_PER_SECOND = round(TICK / limits.TICK_SECONDS)

NOTES_KEPT = 60
"""Notes shown when a run fails: about the last second of a small cluster."""


class Clock:
    """A clock that jumps to the next thing that is due."""

    def __init__(self) -> None:
        self.now = 0
        self._scheduled = 0
        self._later: list[tuple[int, int, Callable[[], object]]] = []
        self._at_once: deque[Callable[[], object]] = deque()
        """What is due now, behind whatever else was scheduled for this moment before it came."""

    def after(self, delay: int, action: Callable[[], object]) -> None:
        """Do `action` when `delay` units have passed."""
        assert delay >= 0, "the past can't be changed"
        if delay:
            self._scheduled += 1
            heapq.heappush(self._later, (self.now + delay, self._scheduled, action))
        else:
            self._at_once.append(action)

    def run_until(self, time: int) -> None:
        """Let everything happen that is due up to and including `time`."""
        later, at_once = self._later, self._at_once
        while True:
            if later and later[0][0] == self.now:
                heapq.heappop(later)[2]()
            elif at_once:
                at_once.popleft()()
            elif later and later[0][0] <= time:
                self.now = later[0][0]
            else:
                break
        self.now = time


class Note(NamedTuple):
    """Something that happened to a replica; 0 stands for the world itself."""

    time: int
    replica: int
    what: str
    detail: object

    def __str__(self) -> str:
        who = f"r{self.replica}" if self.replica else "world"
        return f"{self.time / TICK:10.3f} {who:<5} {self.what:<10} {str(self.detail)[:160]}".rstrip()


class Transcript:
    """All that happened, as a running hash, and the last of it in plain words."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._hash = hashlib.blake2b(digest_size=16)
        self._last: deque[Note] = deque(maxlen=NOTES_KEPT)

    def note(self, replica: ReplicaId | int, what: str, detail: object = "", data: bytes = b"") -> None:
        """Take down that `what` happened; `data` is what the hash covers beyond time, place and kind."""
        self.mark(replica, what, data)
        self.tell(replica, what, detail)

    def tell(self, replica: ReplicaId | int, what: str, detail: object) -> None:
        """Keep for the eye what the hash covers already."""
        self._last.append(Note(self._clock.now, replica, what, detail))

    def mark(self, replica: ReplicaId | int, what: str, data: bytes = b"") -> None:
        """Let the hash cover what is too frequent and too dull to be read."""
        self._hash.update(b"%d %d %s %d:" % (self._clock.now, replica, what.encode(), len(data)) + data)

    @contextlib.contextmanager
    def overhearing(self) -> Iterator[None]:
        """Take down what the replicas log, in place of its being printed."""
        before = structlog.get_config()
        structlog.configure(processors=[self._overhear], wrapper_class=structlog.BoundLogger)
        try:
            yield
        finally:
            structlog.configure(**before)

    def _overhear(self, logger: object, level: str, event: structlog.typing.EventDict) -> NoReturn:
        process = asyncio._get_running_loop()
        self.note(getattr(process, "me", 0), "logs", event)
        raise structlog.DropEvent

    def digest(self) -> str:
        """Return the hash so far: equal for equal runs."""
        return self._hash.hexdigest()

    def last(self) -> list[str]:
        """Return the latest notes, oldest first, one line each."""
        return [str(note) for note in self._last]
