"""`outlive serve` as real processes, each host on an address of loopback."""

import json
import os
import random
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from tests.e2e.harness import Client, eventually
from tests.e2e.writer import INCREMENT, Writer, read
from tests.free_ports import free_port
from tests.ops.conftest import Outlive

from outlive.config import HostConfig, RunConfig
from outlive.errors import IdentityRefused
from outlive.ops import client
from outlive.ops.hosts.serve import Host
from outlive.storage import Identity
from outlive.storage.lmdb import LmdbStore
from outlive.types import ReplicaId

COUNTER = Path(__file__).parents[3] / "apps" / "counter"


class Hosts:
    """Hosts 1 to 3 of the counter."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.net = f"127.{random.randrange(1, 255)}.{random.randrange(255)}"
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        shutil.copy(COUNTER / "app.js", ".")

    def start(self, *numbers: int, **changed: str) -> None:
        for number in numbers:
            host = {"CLUSTER": "bank", "HOSTS": " ".join(f"{self.net}.{n}" for n in (1, 2, 3)), "PEER_PORT": "1910"}
            host |= dict.fromkeys(("NAME", "LISTEN"), f"{self.net}.{number}") | changed
            run = {"PORT": 1900, "ADMIN_PORT": 1901, "APP_PORT": free_port(), "DATA_DIR": self.home / str(number)}
            run |= {f"HOST_{key}": value for key, value in host.items()}
            variables = {**os.environ, **{f"OUTLIVE_{key}": str(value) for key, value in run.items()}}
            with (self.home / f"{number}.log").open("w") as log:
                command = [sys.executable, "-m", "outlive", "serve", "--", "node", "app.js"]
                self.processes[number] = subprocess.Popen(command, env=variables, stderr=log)

    def kill(self, *numbers: int, disk: bool = False) -> None:
        for number in numbers:
            with self.processes.pop(number) as process:
                process.kill()
            if disk:
                shutil.rmtree(self.home / str(number))

    def url(self, number: int, port: int = 1900) -> str:
        return f"http://{self.net}.{number}:{port}"

    def says(self, number: int, text: str) -> None:
        eventually(lambda: text in (self.home / f"{number}.log").read_text(), 30, f"host {number} says {text!r}")


@pytest.fixture
def new_hosts(home: Path) -> Iterator[Hosts]:
    """None is started yet."""
    hosts = Hosts(home)
    yield hosts
    hosts.kill(*hosts.processes)
    print(*(log.read_text() for log in sorted(home.glob("*.log"))), sep="\n")


@pytest.fixture
def hosts(new_hosts: Hosts, outlive: Outlive) -> Hosts:
    """Three that are ready, and have counted to 1."""
    new_hosts.start(1, 2, 3)
    assert outlive("wait", "--admin", new_hosts.url(1, 1901), "--timeout", "60").code == 0
    with Client(new_hosts.url(2)) as front:
        assert front.ask("POST", "/integer", INCREMENT).value == 1
    return new_hosts


def names(hosts: Hosts, outlive: Outlive) -> list[str]:
    rows = json.loads(outlive("status", "--admin", hosts.url(2, 1901), "-o", "json").out)["replicas"]
    return [row["name"] for row in rows if row["state"] == "ready"]


def test_a_host_that_lost_its_disk_gets_a_new_number_and_the_state(hosts: Hosts, outlive: Outlive) -> None:
    hosts.kill(1, disk=True)
    done = outlive("doctor", "--admin", hosts.url(2, 1901))
    assert done.code == 1
    assert "‼ r1 checks: not made" in done.out
    assert f"r2 does not reach r1 at {hosts.net}.1:1910" in done.out
    (hosts.home / "1" / "app" / "of-another-history").mkdir(parents=True)
    (hosts.home / "1" / "sidecar.toml").touch()
    hosts.start(1)
    eventually((hosts.home / "1" / "removed" / "app").exists, 30, "what its service had is put aside")
    assert read(hosts.url(1)).value == 1
    eventually(lambda: names(hosts, outlive) == ["r2", "r3", "r4"], 30, "r4 has taken its place")
    eventually(lambda: outlive("doctor", "--admin", hosts.url(2, 1901)).code == 0, 30, "all is well")
    with Client(hosts.url(2, 1902)) as probes:
        assert [probes.ask("GET", path).status for path in ("/readyz", "/status", "/members")] == [200, 404, 404]
        assert b"state: ready" in probes.ask("GET", "/readyz?verbose").body


@pytest.mark.slow
def test_a_newcomer_that_died_keeps_nobody_out_for_ever(hosts: Hosts, outlive: Outlive) -> None:
    wish = {"add": {"replica": 4, "address": f"{hosts.net}.4:1910"}}
    client.ask(hosts.url(2, 1901) + "/members", method="POST", body=wish, fields={"If-Match": '"0"'})
    hosts.kill(1, disk=True)
    hosts.start(1, LOST_AFTER="2")
    hosts.says(1, "r4 began to join before this host, and gives no answer")
    eventually(lambda: names(hosts, outlive) == ["r2", "r3", "r5"], 30, "r5 has taken the place of both")
    assert read(hosts.url(1)).value == 1


@pytest.mark.slow
def test_two_empty_disks_found_no_second_cluster_and_join_the_rescued_one(hosts: Hosts, outlive: Outlive) -> None:
    assert read(hosts.url(3)).value == 1
    hosts.kill(3)
    hosts.kill(1, 2, disk=True)
    hosts.start(1, 2)
    hosts.says(1, f"no answer from {hosts.net}.3")
    hosts.start(3)
    hosts.says(1, "the cluster has no leader")
    for number in (1, 3):
        with Client(hosts.url(number, 1902)) as probes:
            assert probes.ask("GET", "/readyz").status == 503
    hosts.kill(3)
    assert outlive("members", "rescue", "--config", str(hosts.home / "3/sidecar.toml"), "--majority-is-lost").code == 0
    hosts.start(3)
    assert [read(hosts.url(number)).value for number in (1, 2, 3)] == [1, 1, 1]


@pytest.mark.slow
def test_who_is_refused_is_told_why(hosts: Hosts, outlive: Outlive, monkeypatch: pytest.MonkeyPatch) -> None:
    assert read(hosts.url(3)).value == 1
    hosts.start(4, NAME=f"{hosts.net}.3")
    hosts.says(4, "does not lead to this host")
    hosts.kill(4, 3)
    hosts.start(3, CLUSTER="shop")
    hosts.says(3, "error: belongs to cluster bank, not to shop")
    hosts.kill(3)
    hosts.start(3, VERSION="2")
    hosts.says(3, "error: host.version changed")
    hosts.kill(3)
    (name,) = re.findall(r"KEEP_LOG=(\w+)", (hosts.home / "3.log").read_text())
    hosts.start(3, VERSION="2", KEEP_LOG=name)
    assert read(hosts.url(3)).value == 1
    hosts.kill(3)
    eventually(lambda: outlive("members", "remove", "r3", "--admin", hosts.url(1, 1901)).code == 0, 30, "it is removed")
    hosts.start(3, VERSION="3")
    hosts.says(3, "was removed from the cluster")
    assert hosts.processes[3].wait(30) == 3
    assert names(hosts, outlive) == ["r1", "r2"]
    hosts.kill(3, disk=True)
    hosts.start(3, VERSION="2")
    hosts.says(3, "the cluster runs another version")
    hosts.kill(3)
    monkeypatch.setenv("OUTLIVE_STORAGE", "async")
    hosts.start(3)
    hosts.says(3, "the cluster's storage is sync")
    hosts.kill(3)
    monkeypatch.setenv("OUTLIVE_CONSENSUS", "raft")
    hosts.start(3)
    hosts.says(3, "the cluster orders by paxos")


@pytest.mark.slow
def test_a_founder_that_missed_all_requests_takes_no_other_version_and_names_a_new_address(new_hosts: Hosts) -> None:
    hosts = new_hosts
    hosts.start(1, 2, 3)
    assert read(hosts.url(3)).value == 0
    hosts.kill(3)
    with Writer(hosts.url(1)) as writer:
        writer.goes_on()
    hosts.start(3, VERSION="2")
    hosts.says(3, "may have been asked something")
    hosts.kill(3)
    hosts.start(3, NAME=f"{hosts.net}.4", HOSTS=f"{hosts.net}.4")
    hosts.says(3, "the others know this disk by another address")
    hosts.kill(3)
    hosts.start(3, NAME=f"{hosts.net}.2")
    hosts.says(3, f"error: these are the settings of {hosts.net}.2, which is another host")
    assert hosts.processes[3].wait(30) == 2
    hosts.kill(3)
    hosts.start(3)
    writer.assert_counted(read(hosts.url(3)).value)


@pytest.mark.slow
def test_a_version_that_one_host_got_before_the_first_request_is_named_and_does_not_spread(new_hosts: Hosts) -> None:
    hosts = new_hosts
    hosts.start(1, 2, 3)
    assert read(hosts.url(3)).value == 0
    hosts.kill(3)
    hosts.start(3, VERSION="2")
    hosts.says(3, "another version than here")
    with Writer(hosts.url(1)) as writer:
        writer.goes_on()
    hosts.kill(2, disk=True)
    hosts.start(2, VERSION="2")
    hosts.says(2, "the hosts run different versions")


@pytest.mark.slow
def test_nobody_joins_a_lone_host_that_does_not_know_of_it(new_hosts: Hosts) -> None:
    hosts = new_hosts
    hosts.start(1, HOSTS=f"{hosts.net}.1", VERSION="a typo, which may be mended while the log is empty")
    assert read(hosts.url(1)).value == 0
    hosts.kill(1)
    hosts.start(1, HOSTS=f"{hosts.net}.1")
    hosts.start(2)
    hosts.says(2, "would found a second cluster")
    hosts.kill(1)
    hosts.start(1)
    assert read(hosts.url(2)).value == 0


def test_a_second_host_on_the_same_data_is_refused_before_it_replaces_anything(tmp_path: Path) -> None:
    """With another version, it would delete the directories of the service that is running."""
    run = RunConfig(command=["true"], data_dir=str(tmp_path), host=HostConfig(cluster="bank", name="one"))
    living = LmdbStore(tmp_path / "data", Identity("bank", ReplicaId(4), 1, "paxos"))
    with closing(living), pytest.raises(IdentityRefused, match="in use by another sidecar"):
        Host(run)
