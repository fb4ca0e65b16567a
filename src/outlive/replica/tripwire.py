"""Has the kernel kill a service's process group when its sidecar dies, before it closes the connections to them.

The parent-death signal comes too late for that, and reaches only the child. A worker would see its client hang up in
the middle of a call. Django then takes half the body for the whole, and FastAPI answers 400. A `contract` service
stores that with the index, and the next sidecar believes it.

We hold both ends of a pipe. When one is written to or closed, the other sends a signal of our choice: see F_SETOWN and
F_SETSIG in fcntl(2). Linux lets go of a dead process's descriptors from the highest down, so the writing end is put
above all sockets.
"""

import contextlib
import fcntl
import os
import resource
import signal
import weakref

ABOVE_SOCKETS = 16_384
"""More descriptors than a sidecar opens with the default limits. A much higher one would slow each fork down."""


class Tripwire:
    """Kills the group that it is aimed at, at the latest when this process ends."""

    def __init__(self) -> None:
        allowed, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        self._reading, writing = os.pipe()
        self._writing = fcntl.fcntl(writing, fcntl.F_DUPFD_CLOEXEC, min(ABOVE_SOCKETS, allowed * 9 // 10))
        os.close(writing)
        fcntl.fcntl(self._reading, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(self._reading, fcntl.F_SETFL, os.O_ASYNC)
        for end in (self._reading, self._writing):
            weakref.finalize(self, os.close, end)

    def aim(self, group: int) -> None:
        """Name the group. The kernel remembers which one that is, so no later one with that number is hit."""
        with contextlib.suppress(ProcessLookupError):  # it has ended already
            fcntl.fcntl(self._reading, fcntl.F_SETOWN, -group)

    def trip(self) -> None:
        """Kill the group now, if it is still there."""
        os.write(self._writing, b"!")
        os.read(self._reading, 1)
