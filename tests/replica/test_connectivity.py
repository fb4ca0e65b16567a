"""The lead goes to whoever reaches the most: real replicas, with links that are cut."""

import subprocess
from contextlib import closing
from pathlib import Path

import msgspec
import pytest
from tests.e2e.harness import Client, PersistentClient, add
from tests.faults.lab import Lab, running
from tests.faults.load import Load
from tests.faults.network import Fault, between, host

from outlive.config import Consensus, SidecarConfig
from outlive.replica.connectivity import BEAT_SECONDS

pytestmark = pytest.mark.slow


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


def test_a_leader_stays_if_nobody_reaches_more(tmp_path: Path) -> None:
    with closing(BreakableLab(tmp_path)) as lab, lab.up():
        with Load(lab.urls(), 1, seed=1, think_seconds=0.1) as load:
            load.go_on(4 * BEAT_SECONDS)  # else the dead one's last word may be that it has not heard the leader yet
        leader = lab.leader()
        dead, broken = lab.others(leader)
        lab.kill(dead)
        lab.break_service(broken)
        with Client(lab.url(leader)) as client:
            assert client.ask("POST", "/integer", add(1)).code == "outcome_unknown"
        assert "hands over" not in lab.log(leader)


@pytest.mark.parametrize("one_way", [False, True])
def test_clients_of_a_replica_that_is_cut_off_from_the_leader_are_served_again(tmp_path: Path, one_way: bool) -> None:
    with running(tmp_path) as lab:
        leader = lab.leader()
        cut_off, bridge = lab.others(leader)
        if one_way:  # only the connection that the leader dials
            rule = f"ip saddr {host(leader)} tcp dport 7100 drop"
            table = f"table ip dials {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}"
            subprocess.run(lab.network.command(cut_off, "nft", "-f", "-"), input=table.encode(), check=True)
        else:
            lab.network.impose(Fault.DROP, between([leader], [cut_off]))
        with PersistentClient([lab.url(cut_off)]) as client:
            assert client.write("/integer", add(1), seconds_max=20).value == 1
        assert lab.leader() == bridge
