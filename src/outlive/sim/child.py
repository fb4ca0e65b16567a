"""The service's process as its sidecar keeps it: started fresh, watched, ended, its state taken out and put back.

Stands where `replica.service.ChildService` and a `StateDriver` stand, which deal with kernels and files.
"""

import asyncio
import contextlib
import random
from collections.abc import Callable, Iterator

import msgspec

from outlive import limits
from outlive.errors import Misbehaviour
from outlive.replica.drivers import Sink
from outlive.replica.service import Prepare
from outlive.sim.service import Program, State
from outlive.sim.swarm import Fault, Faults

START_SECONDS_MAX = 0.5

_state_decoder = msgspec.msgpack.Decoder(State)

Launch = Callable[[State, Callable[[], None]], Program]
"""Starts the service in a state, with whom to tell of its death."""


class Child:
    """A child of the sidecar: it dies with it."""

    def __init__(self, launch: Launch, rng: random.Random) -> None:
        self.pid: int | None = None
        self.restarts = 0
        self.why_not_up = ""
        self.is_proxied = False
        self.program: Program | None = None
        self.kept = State()
        """What it starts with: what was put into its directory while it did not run."""
        self._launch = launch
        self._rng = rng
        self._ended = asyncio.Event()

    async def start_fresh(self, prepare: Prepare | None = None, *, anew: bool = False) -> None:
        """Start it anew, with nothing but what `prepare` leaves it."""
        await self.end()
        self.kept = State()
        if prepare is not None:
            await prepare()
        await asyncio.sleep(self._rng.uniform(0, START_SECONDS_MAX))
        self._ended = ended = asyncio.Event()
        self.program = self._launch(self.kept, ended.set)

    def reset_backoff(self) -> None:
        """Do nothing: the pause before a start is drawn by chance."""

    async def wait_listening(self) -> None:
        """Start it if it does not run."""
        if self.program is None or not self.program.alive:
            await self.start_fresh()

    async def has_ended(self) -> bool:
        """Say whether it has died, waiting a moment for a death in progress to show."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(limits.SERVICE_EXIT_GRACE_SECONDS):
                await self._ended.wait()
        return self._ended.is_set()

    def is_dying(self) -> bool:
        """Say whether it has died."""
        return self.program is None or not self.program.alive

    async def wait_ended(self) -> None:
        """Return once it has died."""
        await self._ended.wait()

    def send_kill(self) -> None:
        """Kill it: that takes no time here."""
        if self.program is not None:
            self.program.kill()
            self.program = None

    async def end(self) -> None:
        """Kill it."""
        self.send_kill()

    async def close(self) -> None:
        """Kill it."""
        await self.end()


class Driver:
    """Takes and restores the state of a child, while it does not run if that is `offline`."""

    name = "simulated"

    def __init__(self, child: Child, faults: Faults, *, offline: bool) -> None:
        self.offline = offline
        self._child = child
        self._faults = faults

    def capture(self, sink: Sink) -> None:
        """Write the present state."""
        sink.write(msgspec.msgpack.encode(self._running().state))

    def restore(self, size: int, pieces: Iterator[bytes]) -> None:
        """Replace the state."""
        state = _state_decoder.decode(b"".join(pieces))
        if self.offline:
            self._child.kept = state
        else:
            self._running().state = state

    def _running(self) -> Program:
        program = self._child.program
        if program is None or not program.alive or self._faults.strikes(Fault.DRIVER_FAILS):
            raise Misbehaviour("the service does not give or take its state")
        return program
