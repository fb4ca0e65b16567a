"""One life of a replica whose service is replicated by its files, and the machine it runs on."""

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from pathlib import Path
from typing import Any

from outlive.files.copy import FilesCopy, FilesOptions
from outlive.files.executor import Places
from outlive.sim.child import Child
from outlive.sim.disk import Disk
from outlive.sim.files.gates import JudgedGate
from outlive.sim.files.images import Images, JudgedImage
from outlive.sim.files.notebook import Notebook
from outlive.sim.files.platter import Platter, die
from outlive.sim.files.processes import Processes
from outlive.sim.files.streams import Line, Stream, connect
from outlive.sim.loop import Loop
from outlive.sim.machine import Machine, Surroundings
from outlive.sim.network import Link
from outlive.sim.service import Program, State
from outlive.sim.sidecar import CLUSTER, Sidecar
from outlive.sim.swarm import Fault
from outlive.types import Batch, Membership, ReplicaId, Slot

LATE_UNITS_MAX = 100
"""What a thread has found in the service's files may be 5 ms old when it is used."""

SERVICE = "service"
GATE = "gate"
"""Begins the name under which the others reach a replica's gate."""


class FilesSidecar(Sidecar):
    """A process of ours, and its service where that is executed."""

    _machine: FilesMachine

    def _compose_copy(self) -> None:
        machine, me = self._machine, self.me
        self.loop.late_units_max = LATE_UNITS_MAX
        self.streams: list[Stream] = []
        """Connections of this process."""
        self.child = Child(self._launch, self._rng)
        places = Places(machine.own, machine.work, (SERVICE, 80), f"{GATE}{me}:80")
        options = FilesOptions(CLUSTER, me, machine.directory, places)
        processes = Processes(machine.programs)
        self.files = FilesCopy(self.ordering, self.mesh, self.child, processes, options, self._rng)
        JudgedImage(me, self.files.mirror, machine.images)
        self.ordering.propose = self._propose  # type: ignore[method-assign]
        self.files.executor.on_open = self._judge_gate

    def _judge_gate(self) -> None:
        if (gate := self.files.executor.gate) is not None:
            JudgedGate(gate, self.files.mirror, self._machine.work, self._machine.images)

    def _propose(self, batch: Batch, *, while_low: bool = False) -> bool:
        """Sometimes have it ordered again later. An ordering may do that, but ours seldom does to its own leader."""
        propose = partial(type(self.ordering).propose, self.ordering, batch, while_low=while_low)
        if self._machine.world.faults.strikes(Fault.DUPLICATE):
            self.loop.call_later(self._rng.random(), propose)
        return propose()

    def _duties(self) -> list[Coroutine[Any, Any, None]]:
        return [self.files.run()]

    @property
    def ready(self) -> bool:
        """Whether clients are brought to the service."""
        return self.files.leads_somewhere

    @property
    def point(self) -> Slot:
        """How far the order is applied."""
        return self.files.mirror.point

    def see_to_letters(self) -> None:
        """Do nothing: there are none."""

    def kill(self) -> None:
        """End the process as SIGKILL does. What it has started may live on."""
        if not self.loop.alive:
            return
        self.loop.kill()
        die(self.files.mirror.image)
        self.files.executor._end_capture()
        for stream in self.streams:
            stream.reset()
        self.streams.clear()
        program = self.child.program
        if program is not None and self._rng.random() < 0.5:
            program.kill()

    def bury(self) -> None:
        """Leave nothing behind, once the world has ended."""
        self.kill()
        self.loop.bury()

    # --- its surroundings --------------------------------------------------------------------------------------------

    def _launch(self, state: State, on_end: Callable[[], None]) -> Program:
        program = Notebook(self.me, self._machine.work, self._machine.world.program_surroundings, on_end)
        self._machine.programs.append(program)
        return program

    def _connect(
        self, loop: Loop, factory: Callable[[], asyncio.BaseProtocol], host: str
    ) -> tuple[asyncio.Transport, asyncio.BaseProtocol]:
        if host == SERVICE:
            return super()._connect(loop, factory, host)
        peer = ReplicaId(int(host.removeprefix(GATE)))
        machine, protocol = self._machine.world.machines[peer], factory()
        sidecar = machine.sidecar
        if sidecar is None or not sidecar.serves:
            raise ConnectionRefusedError("nobody listens")
        assert isinstance(sidecar, FilesSidecar)
        there, back = self._line((self.me, peer)), self._line((peer, self.me))
        near, far = connect(loop, protocol, there, sidecar.loop, sidecar.files.peer_door(), back)
        self.streams.append(near)
        sidecar.streams.append(far)
        return near, protocol

    def _line(self, link: Link) -> Line:
        world = self._machine.world
        return Line(world.clock, self._rng, world.swarm.latency, partial(world.network.is_cut, link))


class FilesMachine(Machine):
    """Keeps the service's files, and what an earlier sidecar has left running."""

    def __init__(self, me: ReplicaId, founding: Membership, disk: Disk, directory: Path, world: Surroundings) -> None:
        super().__init__(me, founding, disk, directory, world)
        self.own, self.work = Path("empty" if me == 1 else "own"), directory / "work"
        self.programs: list[Program] = []
        """All that run."""
        self.images: Images
        self.platter: Platter

    def lose_power(self) -> None:
        """Lose what the image's disk was not told to keep, unless it still runs."""
        if not self.up:
            self.platter.cut(self.directory / "files")

    def list_in_image(self) -> tuple[bytes, ...]:
        """Return the service's list as this replica has it, whoever executes the service."""
        return tuple((self.directory / "files/image/list").read_bytes().split())

    def begin_life(self, life: int) -> FilesSidecar:
        """Start a replica."""
        return FilesSidecar(self, life)
