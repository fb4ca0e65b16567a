"""One life of a replica: the parts that ship, composed as `ops` composes them, on what a simulated machine has."""

import asyncio
import random
from collections.abc import Callable, Coroutine
from functools import partial
from typing import TYPE_CHECKING, Any

from outlive.consensus.quorum import is_quorum
from outlive.errors import Broken, StorageBroken
from outlive.ordering.embedded import EmbeddedOrdering
from outlive.protocols.fields import HttpLimits
from outlive.replica.checkpoints import Schedule
from outlive.replica.desk import World
from outlive.replica.majority import MajorityOptions
from outlive.replica.options import CopyOptions
from outlive.replica.wiring import Copy, Saving
from outlive.sim.child import Child, Driver
from outlive.sim.judged import JudgedCodec, JudgedCore, JudgedSnapshots, judge_differences
from outlive.sim.loop import Loop
from outlive.sim.mesh import Mesh
from outlive.sim.service import Program, State
from outlive.types import Slot

if TYPE_CHECKING:
    from outlive.sim.machine import Machine

CLUSTER = "simulated"


class Sidecar:
    """A process of ours, and its service."""

    def __init__(self, machine: Machine, life: int) -> None:
        self.me = machine.me
        self._machine = machine
        self._life = life
        self.serves = False
        """Clients can connect."""
        world = machine.world
        self._rng = random.Random(f"replica {world.swarm.seed} {machine.me} {life}")
        surroundings = (world.clock, self._rng, machine.drift, self._connect, self._fail)
        self.loop = Loop(machine.me, *surroundings)  # type: ignore[abstract]  # less than a whole loop will do
        self.loop.happen(self._compose)

    def _compose(self) -> None:
        machine, world, rng = self._machine, self._machine.world, self._rng
        me, disk, judge = machine.me, machine.disk, world.judge
        recovered = disk.recover()
        core = world.kit.core(me, machine.founding, rng, recovered)
        self.mesh = Mesh(me, recovered.membership or machine.founding, world.machines, world.network, rng, world.faults)
        codec = JudgedCodec(world.kit.messages, me, judge, world.transcript)
        self.core = JudgedCore(core, me, self._life, judge, world.transcript)
        self.ordering = EmbeddedOrdering(me, self.core, codec, disk, self.mesh, recovered, self._end, disk.attach)
        self._compose_copy()
        self.loop.create_task(self._live())

    def _compose_copy(self) -> None:
        machine, world, rng = self._machine, self._machine.world, self._rng
        me, judge, swarm = machine.me, world.judge, world.swarm
        options = CopyOptions(
            cluster=CLUSTER,
            me=me,
            address="service:80",
            answers=machine.answers,
            http=HttpLimits(),
            pipeline=swarm.pipeline,
            majority=MajorityOptions(first_life=self.ordering.first_life),
        )
        self.child = Child(self._launch, rng)
        self._snapshots = JudgedSnapshots(machine.snapshots, CLUSTER, me, judge, machine.on_fetch)
        driver = Driver(self.child, world.faults, offline=swarm.offline)
        saving = Saving(self._snapshots, driver, Schedule(me, swarm.checkpoint_commands))
        self.copy = Copy(
            self.ordering, self.mesh, self.child, options, saving, World(machine.wall_ms, rng), lambda _seconds: None
        )
        judge_differences(self.copy.majority.agreement, me, world.faults)

    async def _live(self) -> None:
        await self.ordering.start()
        self.serves = True
        await asyncio.gather(*self._duties())

    def _duties(self) -> list[Coroutine[Any, Any, None]]:
        return self.copy.duties()

    @property
    def ready(self) -> bool:
        """Whether this copy holds all that was answered before it came."""
        return self.copy.recovery.ready

    @property
    def point(self) -> Slot:
        """How far the order is applied."""
        return self.copy.applier.point

    def see_to_letters(self) -> None:
        """Have the developer look at this replica."""
        self._machine.world.developer.see_to_letters(self.copy)

    def kill(self) -> None:
        """End the process as SIGKILL does, and its child with it."""
        self.loop.kill()
        if self.child.program is not None:
            self.child.program.kill()

    def bury(self) -> None:
        """Leave nothing behind, once the world has ended."""
        self.kill()
        self.loop.bury()
        self._snapshots.bury()

    # --- its surroundings --------------------------------------------------------------------------------------------

    def _launch(self, state: State, on_end: Callable[[], None]) -> Program:
        return Program(self.me, state, self._machine.world.program_surroundings, on_end, self._borne)

    def _borne(self) -> bool:
        """Say whether a majority of the others is up and sound."""
        machines, voters = self._machine.world.machines, self.ordering.membership.voters
        sound = [voter for voter in voters if voter != self.me and machines[voter].ready and machines[voter].intact]
        return is_quorum(sound, voters)

    def _connect(
        self, loop: Loop, factory: Callable[[], asyncio.BaseProtocol], host: str
    ) -> tuple[asyncio.Transport, asyncio.BaseProtocol]:
        program = self.child.program
        if program is None or not program.alive:
            raise ConnectionRefusedError("the service does not listen")
        protocol = factory()
        return program.accept(loop, protocol), protocol

    def _fail(self, error: BaseException) -> None:
        """Take an exception that nobody caught: a log beyond repair ends the replica, all else is a finding."""
        if self.serves or not isinstance(error, StorageBroken):
            raise error
        self._end(error)

    def _end(self, error: Broken) -> None:
        self._machine.world.clock.after(0, partial(self._machine.on_end, self, error))
