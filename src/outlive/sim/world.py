"""One world: a cluster, its network and disks, its clients and its nemesis, all drawn from one seed.

A run has two phases, as TigerBeetle's simulator has. In the first, faults strike and only safety is asked for. Then the
world heals, and the cluster has a minute to answer every call, to order a new write and to serve a read at every
replica, and to bring all logs to the same end. Where replays go otherwise, it has five.
"""

import contextlib
import itertools
import random
import tempfile
import traceback
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from outlive import limits
from outlive.limits import TICK_SECONDS
from outlive.replica import kept_ledger
from outlive.sim.admin import Admin
from outlive.sim.altered import altered
from outlive.sim.clients import Client
from outlive.sim.clients import Surroundings as Callers
from outlive.sim.clock import TICK, Clock, Transcript
from outlive.sim.developer import Developer
from outlive.sim.disk import Disk
from outlive.sim.invariants import Invariants
from outlive.sim.machine import Kit, Machine, Surroundings
from outlive.sim.nemesis import Nemesis
from outlive.sim.network import Network
from outlive.sim.rot import Rot
from outlive.sim.service import Code, Program
from outlive.sim.service import Surroundings as ProgramSurroundings
from outlive.sim.sidecar import Sidecar
from outlive.sim.swarm import UNREPEATABLE, Fault, Faults, Swarm
from outlive.sim.violation import Violation, require
from outlive.types import ReplicaId, founding

IN_MEMORY = "/dev/shm"  # noqa: S108 - a directory of its own is made there
"""Where the files of snapshots are kept while a world lasts."""

HEALED_TICKS_MAX = round(60 / TICK_SECONDS)
"""A minute: a snapshot that nobody sent whole is asked for again after 5 to 10 s, and a replica may need several."""
REPLAYED_TICKS_MAX = round(300 / TICK_SECONDS)
"""The same where replays go otherwise. A copy gives up only after many starts, and each letter is dropped in turn."""


class Report(NamedTuple):
    """What a run saw."""

    seed: int
    replicas: int
    ticks: int
    healing_ticks: int
    """How long the healed cluster took to come to rest."""
    commands: int
    """Writes that at least one copy of the service has executed."""
    slots: int
    reads: int
    retries: int
    """Calls tried again."""
    elections: int
    """Ballots that had a leader."""
    changes: int
    """Memberships chosen after the first."""
    snapshots: int
    """Taken, at whatever replica."""
    installs: int
    """Snapshots of a peer that took the place of a log."""
    messages: int
    hits: dict[Fault, int]
    """Hits of every fault that the seed brought."""
    digest: str
    """Hash over all that happened."""
    failure: str = ""
    """The invariant that broke and how, or empty."""
    last: tuple[str, ...] = ()
    """The last that happened before a failure."""


class World:
    """A cluster built of the parts of `kit`, in the circumstances that `swarm` describes."""

    def __init__(self, swarm: Swarm, kit: Kit) -> None:
        self._swarm = swarm
        self._rng = random.Random(f"world {swarm.seed}")
        self.clock = Clock()
        self.transcript = Transcript(self.clock)
        self._faults = Faults(swarm.seed, swarm.rates)
        self._network = Network(self.clock, self._rng, self._faults, swarm.latency)
        self._founding = founding({ReplicaId(number): f"host{number}:7000" for number in range(1, swarm.replicas + 1)})
        self.judge = Invariants(self._founding, kit.rules)
        self.machines: dict[ReplicaId, Machine] = {}
        programs = ProgramSurroundings(self.clock, self._rng, self._faults, self.judge, self.transcript, Code())
        self.developer = Developer(programs, random.Random(f"developer {swarm.seed}"), self._programs)
        self._surroundings = Surroundings(
            *(kit, self._network, self.judge, self.transcript, self.clock, self._faults, swarm),
            *(programs, self.developer, self.machines),
        )
        self._lasting = contextlib.ExitStack()
        """What ends with the world."""
        directory = tempfile.TemporaryDirectory(prefix="outlive-sim-", dir=IN_MEMORY)
        self._directory = Path(self._lasting.enter_context(directory))
        circumstances = (self.clock, self._rng, self._faults, self.judge)
        self.admin = Admin(self.machines, self._new_machine, *circumstances)
        self.rot = Rot(self.machines, self.admin, *circumstances)
        changes = {
            Fault.ADDED: self.admin.add,
            Fault.REMOVED: self.admin.remove,
            Fault.UNLAWFUL: self.admin.ask_unlawful,
        }
        strikes = self.rot.strikes | changes | self.developer.strikes
        self.nemesis = Nemesis(self.machines, self._network, self.clock, self._rng, self._faults, strikes)
        self._healed = False
        self._begun = 0
        """Writes that clients have begun."""
        self._callers = Callers(
            *(self.clock, self._rng, self._faults, self.judge, itertools.count(1)),
            *(swarm.patience_ticks, swarm.wave_ticks),
        )
        self._clients = [
            self._new_client(name, self._calls(), self.machines, swarm.think_ticks) for name in range(swarm.clients)
        ]

    def _new_client(
        self, name: int, calls: Iterator[bool], machines: dict[ReplicaId, Machine], think_ticks: int
    ) -> Client:
        return Client(name, calls, machines, think_ticks, self._callers)

    def _new_machine(self, me: ReplicaId) -> Machine:
        disk = Disk(me, self.clock, self._rng, self._faults, self._swarm.commit)
        known = self._founding if me in self._founding.voters else founding({})
        directory = self._directory / str(me)
        self.machines[me] = machine = self._surroundings.kit.machine(me, known, disk, directory, self._surroundings)
        self.nemesis.watch(machine)
        return machine

    def __enter__(self) -> World:
        """Begin: bounds are this world's, and so is what is logged."""
        self._lasting.enter_context(altered(limits, self._swarm.limits))
        power = self.nemesis.power
        kernel = {name: getattr(power, name) for name in ("cache_id", "fsync_path", "replace_file")}
        self._lasting.enter_context(altered(kept_ledger, kernel))
        self._lasting.enter_context(self.transcript.overhearing())
        return self

    def __exit__(self, *_: object) -> None:
        """End, and leave nothing behind."""
        with self._lasting:
            for machine in self.machines.values():
                machine.bury()

    def run(self) -> Report:
        """Run both phases. A broken invariant, or whatever the shipped code raises, ends the run and is reported."""
        with self:
            try:
                self._run_faults()
                self._run_healed()
                self._judge_end()
            except Violation as violation:
                return self._report(str(violation), tuple(self.transcript.last()))
            except Exception as error:  # nothing that ships may raise, so every exception is a finding
                where = traceback.extract_tb(error.__traceback__)[-1]
                what = f"no exceptions: {error!r} in {where.name}, line {where.lineno} of {where.filename}"
                return self._report(what, tuple(self.transcript.last()))
            return self._report()

    def _run_faults(self) -> None:
        for me in self._founding.voters:
            self._new_machine(me).boot()
        self.nemesis.begin()
        self.rot.begin()
        self.admin.begin()
        for client in self._clients:
            client.call()
        self.clock.run_until(self._swarm.safety_ticks * TICK)

    def _run_healed(self) -> None:
        self._healed = True
        self.transcript.note(0, "heals")
        self.nemesis.end()
        self.admin.end()
        for client in self._clients:
            client.hurry()
        self._clients += [self._probe(machine) for machine in self._members()]
        needs_replays = any(map(self._faults.hits.get, UNREPEATABLE))
        deadline = self.clock.now + (REPLAYED_TICKS_MAX if needs_replays else HEALED_TICKS_MAX) * TICK
        while not self._at_rest():
            if self.clock.now >= deadline:
                raise Violation("the healed make progress", self._unrest())
            self.clock.run_until(self.clock.now + TICK)

    def _judge_end(self) -> None:
        """Judge what is left when all is done."""
        self.judge.on_end({machine.me: machine.disk.image for machine in self._members()})
        states = {machine.me: machine.program.state for machine in self._members() if machine.program is not None}
        timers = {me: state.timers for me, state in states.items()}
        require(len({*timers.values()}) == 1, "copies end equal", "timers", timers)
        self.judge.on_histories({me: state.executed for me, state in states.items()})

    def _probe(self, machine: Machine) -> Client:
        """Let one more client write and read at one replica."""
        probe = self._new_client(len(self._clients) + machine.me, iter((True, False)), {machine.me: machine}, 0)
        probe.call()
        return probe

    def _calls(self) -> Iterator[bool]:
        """Yield whether the next call is a write, until all writes are begun."""
        while self._begun < self._swarm.commands:
            write = self._rng.random() >= self._swarm.read_share
            self._begun += write
            yield write

    def _members(self) -> list[Machine]:
        machines = (self.machines[member] for member in self.judge.membership.members)
        return [machine for machine in machines if not machine.gone]

    def _programs(self) -> list[Program]:
        return [machine.program for machine in self.machines.values() if machine.program is not None]

    def _sidecars(self) -> list[Sidecar]:
        return [machine.sidecar for machine in self._members() if machine.sidecar is not None]

    def _at_rest(self) -> bool:
        end, sidecars = len(self.judge.chosen), self._sidecars()
        return (
            self.admin.idle()
            and not any(client.waits for client in self._clients)
            and self._begun >= self._swarm.commands
            and len(sidecars) == len(self._members())
            and all(each.point == each.ordering.status().point == end and each.ready for each in sidecars)
            and all(machine.disk.idle() for machine in self._members())
        )

    def _unrest(self) -> str:
        waiting = sum(client.waits for client in self._clients)
        states = [
            (machine.me, sidecar and (sidecar.serves, sidecar.ready, sidecar.point))
            for machine in self._members()
            for sidecar in (machine.sidecar,)
        ]
        return f"{waiting} calls wait, {len(self.judge.chosen)} slots are chosen; replicas: {states}"

    def _report(self, failure: str = "", last: tuple[str, ...] = ()) -> Report:
        return Report(
            seed=self._swarm.seed,
            replicas=self._swarm.replicas,
            ticks=self.clock.now // TICK,
            healing_ticks=max(0, self.clock.now // TICK - self._swarm.safety_ticks),
            commands=len(self.judge.executed),
            slots=len(self.judge.chosen),
            reads=sum(client.reads_done for client in self._clients),
            retries=sum(client.retries for client in self._clients),
            elections=self.judge.elections,
            changes=len(self.judge.memberships) - 1,
            snapshots=self.judge.snapshots,
            installs=self.judge.installs,
            messages=self._network.sent,
            hits=self._faults.hits,
            digest=self.transcript.digest(),
            failure=failure,
            last=last,
        )
