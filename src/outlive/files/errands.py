"""Errands: what an operator asks of one replica about the service's files.

- **Taken out** they are as at one place of the log, which holds all that was answered before. Any replica can do so.
- **Replaced** they are while nothing of the service runs. The replica that executes it begins its reign anew, and with
  the new files: they are an update like any other, which counts whole or not at all.
- **A command** runs beside the service, as one of its processes. Its end is told once all that it wrote has counted.
"""

import asyncio
import contextlib
import os
from collections.abc import Sequence
from pathlib import Path

from outlive import limits
from outlive.errors import Misuse
from outlive.files.entries import NOTHING
from outlive.files.executor import Executor
from outlive.files.gate import Gate
from outlive.files.mirror import Mirror, in_thread
from outlive.files.outside import NOT_HERE, Elsewhere, Replacement, copy_out, refuse_partial, refuse_taken
from outlive.replica.service import ChildService
from outlive.types import Index

LOST = Misuse(
    "another replica has come to execute the service before the command's changes had counted",
    "see what there is of them before you run it again: maybe all, maybe a part, as after a crash",
)


class Errands:
    """Those of one replica."""

    def __init__(self, mirror: Mirror, executor: Executor) -> None:
        self._mirror = mirror
        self._executor = executor

    async def take_out(self, to: Path) -> Index:
        """Copy the files to `to`; return the place in the log. Raises Misuse."""
        refuse_taken(to)
        while True:
            image = self._mirror.image
            await self._catch_up()
            async with self._mirror.changing:
                if self._mirror.reign.last == NOTHING:
                    raise Misuse("there are no files yet", "try again when the service has started")
                if self._mirror.image is image:  # a peer's may be newer in one file than in another
                    await in_thread(copy_out, image.files, to)
                    return self._mirror.index

    async def _catch_up(self) -> None:
        try:
            async with asyncio.timeout(limits.LEADERLESS_SECONDS_MAX):
                await self._executor.barrier()
        except TimeoutError:
            what = "nothing shows that this replica has all that was answered: no majority answers, or it is far behind"
            raise Elsewhere(what, "see `outlive status`; nothing was copied") from None

    async def replace(self, source: Path, before: Path) -> Index:
        """Have the files in `source` take the place of the service's, which go to `before`; return where that counted.

        Raises Misuse, and Elsewhere.
        """
        await in_thread(refuse_partial, source)
        refuse_taken(before, "the present files would go there: move it away, or name another place with --before")
        if not self._executor.reigns:
            raise NOT_HERE
        if self._executor.replacement is not None:
            raise Misuse("others are taking their place already", "wait for the end of that import")
        wanted = Replacement(source, before, asyncio.get_running_loop().create_future())
        self._executor.begin_with(wanted)
        await asyncio.wait([wanted.done])
        outcome = wanted.done.result()
        if isinstance(outcome, Misuse):
            raise outcome
        return outcome

    async def start(self, command: Sequence[str], streams: Sequence[int]) -> Command:
        """Start a command, which gets these descriptors as its standard streams. Raises Misuse, and Elsewhere."""
        gate = self._executor.gate
        if gate is None:
            raise NOT_HERE
        service = self._executor.service
        assert isinstance(service, ChildService), "the simulator runs no commands"
        return Command(await service.start_beside(command, streams), gate)


class Command:
    """A command that runs beside the service."""

    def __init__(self, process: asyncio.subprocess.Process, gate: Gate) -> None:
        self._process = process
        self._gate = gate

    def send_signal(self, number: int) -> None:
        """Signal the command, and what it has started in its session."""
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, number)

    async def wait(self) -> int:
        """Return the exit code once all that it wrote has counted. Raises Misuse if that may never be."""
        code = await self._process.wait()
        counted = self._gate.settled(exit_code=True)
        await asyncio.wait([counted])
        if not counted.result():
            raise LOST
        return code
