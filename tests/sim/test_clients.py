"""What a client does with answers, refusals and silence."""

import itertools
import random
from collections.abc import Callable, Iterator
from typing import cast

from outlive.sim.clients import REFUSED_TICKS_MAX, Client, Surroundings
from outlive.sim.clock import TICK, Clock
from outlive.sim.invariants import DONE, Invariants
from outlive.sim.machine import Machine
from outlive.sim.rules_paxos import PaxosRules
from outlive.sim.service import Handler
from outlive.sim.sidecar import Sidecar
from outlive.sim.swarm import Fault, Faults
from outlive.types import Call, Outcome, ReadMode, ReplicaId, Reply, founding

PATIENCE_TICKS = 10

Done = Callable[[Reply], None]


class Counter:
    """Stands where a machine stands, and its replica; takes down the calls that reach it, and answers none."""

    def __init__(self) -> None:
        self.alive = True
        self.leader = False
        self.gone = ""
        self.copy = self.desk = self.loop = self
        self.submitted: list[tuple[int, Done]] = []
        self.heads: list[bytes] = []
        self.reads: list[Done] = []

    def reach(self, happening: Callable[[Sidecar], None]) -> bool:
        if self.alive:
            happening(cast(Sidecar, self))
        return self.alive

    def leads(self) -> bool:
        return self.leader

    def time(self) -> float:
        return 0.0

    def submit(self, call: Call, key: bytes, fingerprint: bytes, deadline: float, done: Done) -> None:
        assert call.body == key
        self.submitted.append((int(key), done))
        self.heads.append(call.head)

    def read(self, call: Call, mode: ReadMode, at_least: int, deadline: float, done: Done) -> None:
        self.reads.append(done)


REFUSED = Reply(Outcome(503, b"", b""), 0)


def wrote(index: int, status: int = DONE) -> Reply:
    return Reply(Outcome(status, b"", b"1"), index)


def read(index: int) -> Reply:
    return Reply(Outcome(DONE, b"", b"%d ab" % index), index)


class Bench:
    def __init__(self, *calls: bool, **rates: float) -> None:
        self.clock = Clock()
        self.judge = Invariants(founding({}), PaxosRules)
        self.machine = Counter()
        numbers: Iterator[int] = itertools.count(1)
        faults = Faults(1, {Fault[name]: rate for name, rate in rates.items()})
        self.surroundings = Surroundings(self.clock, random.Random(1), faults, self.judge, numbers, PATIENCE_TICKS, 1)
        machines = {ReplicaId(1): cast(Machine, self.machine)}
        self.client = Client(1, iter(calls), machines, 0, self.surroundings)
        self.client.call()

    def ticks(self, count: int) -> None:
        self.clock.run_until(self.clock.now + count * TICK)

    def answer(self, call: int, index: int, status: int = DONE) -> None:
        """Let the service execute a write, and the client hear of it."""
        number, done = self.machine.submitted[call]
        assert number
        done(wrote(index, status))

    @property
    def commands(self) -> list[int]:
        return [command for command, _ in self.machine.submitted]


def test_calls_follow_one_another_until_there_are_none() -> None:
    bench = Bench(True, False, True)
    bench.answer(0, index=4)
    bench.ticks(1)
    bench.machine.reads[0](read(index=5))
    bench.ticks(1)
    bench.answer(1, index=6)
    bench.ticks(1)
    assert bench.commands == [1, 3]
    assert not bench.client.waits
    assert bench.client.reads_done == 1
    assert bench.judge.observed == 6


def test_silence_is_answered_by_the_same_command_again() -> None:
    bench = Bench(True)
    bench.ticks(PATIENCE_TICKS + 1)
    assert bench.commands == [1, 1]
    assert bench.client.waits
    bench.answer(0, index=3)
    assert not bench.client.waits
    bench.ticks(3 * PATIENCE_TICKS)
    assert bench.commands == [1, 1]


def test_a_refusal_is_tried_again_soon_and_only_once() -> None:
    bench = Bench(True)
    bench.machine.submitted[0][1](REFUSED)
    bench.ticks(REFUSED_TICKS_MAX)
    assert bench.commands == [1, 1]
    bench.ticks(PATIENCE_TICKS - REFUSED_TICKS_MAX)
    assert bench.commands == [1, 1]


def test_a_dead_replica_counts_as_a_refusal() -> None:
    bench = Bench(False)
    bench.machine.alive = False
    bench.machine.reads[0](REFUSED)
    bench.ticks(REFUSED_TICKS_MAX)
    bench.machine.alive = True
    bench.ticks(REFUSED_TICKS_MAX)
    assert len(bench.machine.reads) == 2


def test_a_late_answer_to_an_earlier_call_is_nobodys() -> None:
    bench = Bench(False, True)
    first = bench.machine.reads[0]
    first(read(index=1))
    bench.ticks(1)
    first(read(index=9))
    assert bench.client.waits
    assert bench.judge.observed == 1


def test_half_of_all_calls_seek_a_leader() -> None:
    bench = Bench()
    machines = [Counter() for _ in range(10)]
    machines[3].leader = True
    by_id = {ReplicaId(number): cast(Machine, machine) for number, machine in enumerate(machines)}
    client = Client(2, itertools.repeat(False), by_id, 0, bench.surroundings)
    client.call()
    bench.ticks(200 * (PATIENCE_TICKS + 1))
    asked = [len(machine.reads) for machine in machines]
    assert 80 < asked[3] < 140
    assert sum(asked) == 201
    assert all(asked)


def test_those_that_are_gone_are_not_asked_and_when_all_are_the_client_gives_up() -> None:
    bench = Bench(False)
    bench.machine.gone = "removed"
    bench.ticks(PATIENCE_TICKS + 1)
    assert not bench.client.waits
    assert len(bench.machine.reads) == 1


def test_a_write_whose_key_is_forgotten_has_an_unknown_outcome() -> None:
    bench = Bench(True)
    bench.machine.submitted[0][1](wrote(4, status=409))
    assert not bench.client.waits
    assert bench.judge.observed == 0


def test_a_write_may_be_one_that_the_service_fails_at() -> None:
    bench = Bench(True, RAISES=1.0)
    assert b"?%b " % Handler.RAISES.encode() in bench.machine.heads[0]
    bench.answer(0, index=4, status=500)
    assert not bench.client.waits
    assert bench.judge.observed == 4
