"""All that runs of the service on one machine, also what an earlier sidecar has left."""

import asyncio
import contextlib

from outlive.sim.service import Program


class Processes:
    """Stands where `replica.processes.Processes` stands, which deals with the kernel."""

    name = "simulated"

    def __init__(self, programs: list[Program]) -> None:
        self.still = asyncio.Lock()
        self._programs = programs

    def enter(self) -> None:
        """Do nothing: a program is among them as soon as it runs."""

    def pids(self) -> list[int]:
        """Return nobody: no file is written elsewhere."""
        return []

    started = pids

    def reap_orphans(self) -> None:
        """Do nothing: programs have no children."""

    def kill(self) -> None:
        """End all."""
        for program in self._programs:
            program.kill()
        self._programs.clear()

    def stopped(self) -> contextlib.AbstractContextManager[None]:
        """Do nothing: what a thread does takes no time here."""
        return contextlib.nullcontext()
