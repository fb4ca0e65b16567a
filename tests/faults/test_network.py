"""Partitions of each kind, loss, slow links and a leader that sleeps: nothing is lost, and writes go on (I1 to I8)."""

from contextlib import closing
from pathlib import Path

import msgspec
import pytest
from tests.e2e.harness import Client, PersistentClient, add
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

    def break_service(self, number: int) -> None:
        (self.home(number) / "broken").touch()
        assert self.kill_app(number)


@pytest.mark.parametrize("consensus", ["paxos", "raft"])
def test_a_leader_without_a_service_keeps_no_two_others_from_writing(consensus: Consensus, tmp_path: Path) -> None:
    """It has a majority for the log with one of them. The other is cut off, and then reaches only that one."""
    with closing(BreakableLab(tmp_path, consensus=consensus)) as lab, lab.up():
        leader = lab.leader()
        cut_off, bridge = lab.others(leader)
        lab.break_service(leader)
        lab.network.impose(Fault.DROP, between([leader, bridge], [cut_off]))
        with Client(lab.url(bridge)) as client:
            assert client.ask("POST", "/integer", add(1)).code == "outcome_unknown"
        lab.network.heal()
        lab.network.impose(Fault.DROP, between([leader], [cut_off]))
        with PersistentClient([lab.url(bridge)]) as client:
            assert client.write("/integer", add(1), seconds_max=15).value == 2


def test_the_lead_goes_to_a_replica_whose_service_works(tmp_path: Path) -> None:
    """The two without one are next in turn for each other."""
    with closing(BreakableLab(tmp_path, replicas=5)) as lab, lab.up():
        leader = lab.leader()
        second, third, fourth, fifth = ((leader + step) % 5 + 1 for step in range(4))
        lab.break_service(leader)
        lab.break_service(third)
        lab.network.impose(Fault.DROP, between([leader], [second]) + between([third], [fourth, fifth]))
        with PersistentClient([lab.url(fourth)]) as client:
            assert [client.write("/integer", add(1), seconds_max=20).value for _ in range(3)] == [1, 2, 3]
        assert lab.leader() not in (leader, third)
