"""Partitions of each kind, loss, slow links and a leader that sleeps: nothing is lost, and writes go on (I1 to I8)."""

from contextlib import closing
from pathlib import Path

import msgspec
import pytest
from tests.e2e.harness import PersistentClient, add
from tests.faults.judge import judge_disks
from tests.faults.lab import Lab, running
from tests.faults.nemesis import SCENARIOS, fight
from tests.faults.network import Fault, between

from outlive.config import Consensus, SidecarConfig

pytestmark = pytest.mark.slow

SECONDS = 3.0
"""Long enough for a new leader to be elected and to lead."""


OF_RAFT = ("leader cut off", "bridge", "leader stopped")
"""Here Raft, too, is seen at work; `make torture` has it go through all of them."""
RUNS: list[tuple[Consensus, str]] = [("paxos", name) for name in SCENARIOS] + [("raft", name) for name in OF_RAFT]


@pytest.mark.parametrize(("consensus", "name"), RUNS)
def test_nothing_is_lost_when(consensus: Consensus, name: str, tmp_path: Path) -> None:
    scenario = SCENARIOS[name]
    with running(tmp_path, shaped=scenario.shaped, consensus=consensus) as lab:
        fight(lab, scenario, SECONDS, seed=1)
        judge_disks(lab)


class BreakableLab(Lab):
    """A replica's service does not start while there is a file `broken` in its home."""

    def config(self, number: int) -> SidecarConfig:
        config = super().config(number)
        command = ["sh", "-c", 'test ! -e "$0" && exec "$@"', str(self.home(number) / "broken"), *config.app.command]
        return msgspec.structs.replace(config, app=msgspec.structs.replace(config.app, command=command))


@pytest.mark.parametrize("consensus", ["paxos", "raft"])
def test_a_leader_without_a_service_keeps_no_two_others_from_writing(consensus: Consensus, tmp_path: Path) -> None:
    """It has a majority for the log with one of them, and its link to the other is cut."""
    with closing(BreakableLab(tmp_path, consensus=consensus)) as lab, lab.up():
        leader = lab.leader()
        cut_off, bridge = lab.others(leader)
        (lab.home(leader) / "broken").touch()
        assert lab.kill_app(leader)
        lab.network.impose(Fault.DROP, between([leader], [cut_off]))
        with PersistentClient([lab.url(bridge)]) as client:
            assert client.write("/integer", add(1), seconds_max=20).value == 1
