"""Whole worlds of a service that is replicated by its files."""

import os
import subprocess
import sys

import pytest
from tests.cases import gate_runs
from tests.sim.worlds import PEACE

from outlive.sim.files.world import FilesWorld
from outlive.sim.kits import KITS
from outlive.sim.scenario import Scenario, run


@pytest.mark.parametrize("core", KITS)
def test_in_peace_one_replica_executes_for_ever(core: str) -> None:
    report = FilesWorld(PEACE, KITS[core]).run()
    assert not report.failure
    assert report.elections == 1
    assert min(report.commands, report.slots, report.reads) > 0


def test_the_same_seed_gives_the_same_run_in_any_process() -> None:
    program = "from outlive.sim.scenario import *; print(run(Scenario('paxos', 5, files=True)).digest)"
    environment = os.environ | {"PYTHONHASHSEED": "random"}
    output = subprocess.run(
        [sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=True
    )
    assert output.stdout.strip() == run(Scenario("paxos", 5, files=True)).digest


@pytest.mark.parametrize("seed", gate_runs(1, of=range(1, 5)))
def test_what_ships_keeps_its_promises_through_faults(seed: int) -> None:
    report = run(Scenario("paxos", seed, files=True))
    assert report.failure == ""
    assert min(report.commands, report.reads, report.elections) > 0
