"""Worlds for tests: a cluster in peace, and what to do to it."""

from functools import partial
from typing import ClassVar

from outlive.sim.clock import TICK
from outlive.sim.kits import PAXOS
from outlive.sim.machine import Kit, Machine
from outlive.sim.service import Handler, write_call
from outlive.sim.sidecar import Sidecar
from outlive.sim.swarm import Fault, Swarm, draw
from outlive.sim.world import World
from outlive.types import ReplicaId, Reply

PEACE = draw(1)._replace(
    replicas=3,
    clients=4,
    commands=100,
    safety_ticks=300,
    think_ticks=8,
    wave_ticks=1,
    read_share=0.2,
    latency=(10, 100),
    commit=(10, 100),
    checkpoint_commands=10,
    pipeline=1,
    offline=False,
    limits={"SNAPSHOT_CHUNK_BYTES": 256},
    rates={},
)


def swarm(**rates: float) -> Swarm:
    """Return peace, but for faults at these rates."""
    return PEACE._replace(rates={Fault[name]: rate for name, rate in rates.items()})


class Cluster(World):
    """A cluster that a test drives by hand; its clients are the test. `conftest` ends it."""

    made: ClassVar[list[Cluster]] = []

    def __init__(self, circumstances: Swarm = PEACE, kit: Kit = PAXOS) -> None:
        super().__init__(circumstances, kit)
        self.made.append(self)
        self.__enter__()
        self._written = 0
        for me in self._founding.voters:
            self._new_machine(me).boot()
        self.ticks(60)

    def __getitem__(self, me: int) -> Machine:
        return self.machines[ReplicaId(me)]

    @property
    def leader(self) -> Machine:
        """The one that leads."""
        (leader,) = (machine for machine in self.machines.values() if machine.leads())
        return leader

    @property
    def follower(self) -> Machine:
        """One that does not, and lives."""
        return next(machine for machine in self.machines.values() if machine.up and not machine.leads())

    def ticks(self, count: int) -> None:
        """Let time pass."""
        self.clock.run_until(self.clock.now + count * TICK)

    def write(self, machine: Machine, count: int = 1) -> list[tuple[int, int]]:
        """Submit writes, two ticks apart; the list returned fills with the status and index of the answers."""
        answers: list[tuple[int, int]] = []
        for _ in range(count):
            self._written += 1
            self.submit(machine, self._written, answers)
            self.ticks(2)
        return answers

    def submit(self, machine: Machine, number: int, answers: list[tuple[int, int]]) -> None:
        """Submit one write."""
        self.judge.on_submitted(number)
        if not machine.reach(partial(_submit, number, answers)):
            answers.append((0, 0))


def _submit(number: int, answers: list[tuple[int, int]], sidecar: Sidecar) -> None:
    def done(reply: Reply) -> None:
        answers.append((reply.outcome.status, reply.index))

    key = b"%d" % number
    call = write_call(number, Handler.WRITES)
    sidecar.copy.desk.submit(call, key, key.rjust(16), sidecar.loop.time() + 5, done)
