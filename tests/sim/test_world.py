"""Whole worlds: the same seed gives the same bytes, and both cores keep every invariant."""

import functools
import os
import subprocess
import sys

import pytest
from tests.cases import gate_runs
from tests.sim.worlds import PEACE, Cluster

from outlive.sim.kits import KITS
from outlive.sim.planted.table import run_planted
from outlive.sim.scenario import Scenario, run
from outlive.sim.swarm import Fault
from outlive.sim.world import Report, World

# --- determinism -----------------------------------------------------------------------------------------------------


@functools.cache
def first_run(core: str, seed: int) -> Report:
    """Run a seed once for all tests that look at it: that takes seconds."""
    return run(Scenario(core, seed))


@pytest.mark.parametrize("core", KITS)
def test_the_same_seed_gives_the_same_run(core: str) -> None:
    assert first_run(core, 5) == run(Scenario(core, 5))
    assert first_run(core, 5).digest != first_run(core, 6).digest


@pytest.mark.parametrize("core", KITS)
@pytest.mark.parametrize("hash_seed", gate_runs("random", of=("0", "random")))
def test_the_hash_seed_of_the_interpreter_changes_nothing(core: str, hash_seed: str) -> None:
    program = f"from outlive.sim.scenario import *; print(run(Scenario({core!r}, 5)).digest)"
    environment = os.environ | {"PYTHONHASHSEED": hash_seed}
    output = subprocess.run(
        [sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=True
    )
    assert output.stdout.strip() == first_run(core, 5).digest


def test_a_failing_seed_fails_the_same_way_again() -> None:
    first = run_planted("ack before fsync", 1)
    assert first.failure
    assert first == run_planted("ack before fsync", 1)


# --- the two phases --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("core", KITS)
def test_in_peace_one_leader_serves_for_ever(core: str) -> None:
    report = World(PEACE, KITS[core]).run()
    assert not report.failure
    assert report.elections == 1
    assert report.hits == {}
    assert min(report.commands, report.slots, report.reads, report.snapshots) > 0


def test_who_comes_as_an_empty_replica_is_let_in_and_catches_up() -> None:
    cluster = Cluster()
    cluster.admin.begin()
    cluster.write(cluster.leader, 3)
    cluster.admin.add()
    cluster.ticks(100)
    assert cluster.admin.idle()
    assert cluster.judge.membership.voters == (1, 2, 3, 4)
    sidecar = cluster[4].sidecar
    assert sidecar is not None
    assert sidecar.copy.applier.point == len(cluster.judge.chosen)


def test_a_cluster_that_can_make_no_progress_is_a_failure() -> None:
    world = World(PEACE._replace(rates={Fault.LOSS: 1.0}), KITS["paxos"])
    world.nemesis.end = lambda: None  # type: ignore[method-assign]
    assert world.run().failure.startswith("the healed make progress")


# --- the real cores --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("core", KITS)
@pytest.mark.parametrize("seed", [5, 6])
def test_the_real_cores_keep_every_invariant(core: str, seed: int) -> None:
    """`make sim` runs many more seeds."""
    report = first_run(core, seed)
    assert report.failure == ""
    assert min(report.commands, report.slots, report.elections) > 0
