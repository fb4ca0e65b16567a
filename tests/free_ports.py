"""Ports for what tests listen on.

`outlive run` and the kernel pick higher ones, and each worker has its own: so nobody takes a port between its choice
and its use.
"""

import itertools
import os
import random
import socket
from collections.abc import Iterator
from contextlib import suppress

FIRST, END = 2_000, 10_000


def own_ports() -> Iterator[int]:
    """Yield this worker's share again and again, from a random one on, since others may be testing on this machine."""
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    own = range(FIRST + worker, END, int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1")))
    start = random.randrange(len(own))
    return itertools.cycle([*own[start:], *own[:start]])


OWN_PORTS = own_ports()


def free_port() -> int:
    """Return a port of this worker's that nobody holds."""
    for port in OWN_PORTS:
        with suppress(OSError), socket.socket() as probe:
            probe.bind(("127.0.0.1", port))
            return port
    raise AssertionError("unreachable")
