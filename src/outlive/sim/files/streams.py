"""Connections as TCP has them: each end gets what the other one sent, whole and in order, or learns that it ended.

A link that is cut carries nothing, and what was sent waits until it is mended. An end whose process dies is reset.
"""

import asyncio
import random
from collections import deque
from collections.abc import Callable
from typing import Any, Protocol

from outlive.sim.clock import TICK, Clock

Action = Callable[[], object]
RETRY_UNITS = TICK
"""After so long a lost segment is sent again."""


class Line:
    """Carries what happens at one end to the other, in order, unless `is_cut`."""

    def __init__(
        self, clock: Clock, rng: random.Random, latency: tuple[int, int], is_cut: Callable[[], bool] = lambda: False
    ) -> None:
        self._clock = clock
        self._rng = rng
        self._latency = latency
        self._is_cut = is_cut
        self._under_way: deque[Action] = deque()

    def carry(self, action: Action) -> None:
        """Let something happen at the other end."""
        self._under_way.append(action)
        if len(self._under_way) == 1:
            self._next()

    def _next(self) -> None:
        self._clock.after(self._rng.randint(*self._latency), self._arrive)

    def _arrive(self) -> None:
        if self._is_cut():
            self._clock.after(RETRY_UNITS, self._arrive)
            return
        self._under_way.popleft()()
        if self._under_way:
            self._next()


class Socket:
    """What a transport says of its socket: nothing can be read past it."""

    def setsockopt(self, *_: object) -> None:
        """Take any option: an end whose process dies is reset in any case."""

    def fileno(self) -> int:
        """Return what is no descriptor."""
        return -1


class Process(Protocol):
    """Who has one end of a connection: a `Loop`, or a client."""

    def happen(self, action: Action) -> None:
        """Let something happen to it."""

    def call_soon(self, callback: Callable[..., object], *args: Any) -> object:
        """Call something as soon as what came before it is done."""


class Stream(asyncio.Transport):
    """One end of a connection, which `process` has; `line` leads to the other."""

    peer: Stream

    def __init__(self, process: Process, line: Line, protocol: Any) -> None:
        super().__init__({"socket": Socket()})
        self._process = process
        self._line = line
        self._protocol = protocol
        self._closing = False
        self._paused = False
        self._unread: deque[Action] = deque()

    def reset(self) -> None:
        """Let the other end learn that this one is gone: its process was killed, or nobody listens."""
        if not self._closing:
            self._closing = True
            self._line.carry(self.peer.lose)

    # --- what the process does ---------------------------------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send."""
        if not self._closing:
            self._line.carry(lambda: self.peer.receive(bytes(data)))

    def write_eof(self) -> None:
        """Say that nothing more will come."""
        if not self._closing:
            self._line.carry(self.peer.receive_end)

    def can_write_eof(self) -> bool:
        """Say that this can be said."""
        return True

    def get_write_buffer_size(self) -> int:
        """Say that the kernel has taken all."""
        return 0

    def is_closing(self) -> bool:
        """Say whether this end is closed."""
        return self._closing

    def close(self) -> None:
        """Close this end; nothing is received any more."""
        if not self._closing:
            self._line.carry(self.peer.receive_end)
            self._end(None)

    def abort(self) -> None:
        """Cut the connection."""
        if not self._closing:
            self._line.carry(self.peer.lose)
            self._end(None)

    def pause_reading(self) -> None:
        """Leave with the kernel what comes."""
        self._paused = True

    def resume_reading(self) -> None:
        """Take what has come, and what comes."""
        self._paused = False
        self._process.call_soon(self._read)

    # --- what the other end does -------------------------------------------------------------------------------------

    def receive(self, data: bytes) -> None:
        """Take what was sent. Who has closed answers by a reset."""
        if self._closing:
            self._line.carry(self.peer.lose)
        else:
            self._take(lambda: self._protocol.data_received(data))

    def receive_end(self) -> None:
        """Take that no more will come."""
        self._take(self._end_received)

    def lose(self) -> None:
        """Take a reset: what was not read is lost."""
        self._process.happen(lambda: self._end(ConnectionResetError("the other end is gone")))

    def _take(self, action: Action) -> None:
        self._unread.append(action)
        self._process.happen(self._read)

    def _read(self) -> None:
        while self._unread and not (self._paused or self._closing):
            self._unread.popleft()()

    def _end_received(self) -> None:
        if not self._protocol.eof_received():
            self.close()

    def _end(self, error: Exception | None) -> None:
        if not self._closing:
            self._closing = True
            self._unread.clear()
            self._process.call_soon(self._protocol.connection_lost, error)


def connect(near: Process, protocol: Any, there: Line, far: Process, door: Any, back: Line) -> tuple[Stream, Stream]:
    """Connect two processes; return both ends. The far one learns of it once that has come `there`."""
    ends = Stream(near, there, protocol), Stream(far, back, door)
    ends[0].peer, ends[1].peer = reversed(ends)
    there.carry(lambda: far.happen(lambda: door.connection_made(ends[1])))
    protocol.connection_made(ends[0])
    return ends
