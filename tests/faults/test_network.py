"""Partitions of each kind, loss, slow links and a leader that sleeps: nothing is lost, and writes go on (I1 to I8)."""

from pathlib import Path

import pytest
from tests.cases import gate_runs
from tests.faults.judge import judge_disks
from tests.faults.lab import running
from tests.faults.nemesis import SCENARIOS, Scenario, fight

from outlive.config import Consensus

pytestmark = pytest.mark.slow

SECONDS = 3.0
"""Long enough for a new leader to be elected and to lead."""

KINDS = ("leader cut off", "leader deaf", "bridge", "all parted", "leader flapping", "all lossy", "leader half-open")
"""What the gate has time for. Slow, narrow and refused links are among the long cases."""


@pytest.mark.parametrize("name", gate_runs(*KINDS, of=SCENARIOS))
def test_paxos_loses_nothing_when(name: str, tmp_path: Path) -> None:
    survive("paxos", SCENARIOS[name], tmp_path)


@pytest.mark.parametrize("name", gate_runs("bridge", "leader stopped", of=SCENARIOS))
def test_raft_loses_nothing_when(name: str, tmp_path: Path) -> None:
    survive("raft", SCENARIOS[name], tmp_path)


def survive(consensus: Consensus, scenario: Scenario, directory: Path) -> None:
    with running(directory, shaped=scenario.shaped, consensus=consensus) as lab:
        fight(lab, scenario, SECONDS, seed=1)
        judge_disks(lab)
