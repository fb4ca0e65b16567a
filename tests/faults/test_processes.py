"""Replicas that are killed again and again, or run out of file descriptors, under load."""

import random
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from tests.cases import gate_runs
from tests.e2e.harness import Client
from tests.faults.judge import PROGRESS_SECONDS_MAX, judge, judge_disks
from tests.faults.kills import ALL, CLIENTS, storm
from tests.faults.lab import Lab, running
from tests.faults.load import Load
from tests.faults.network import host

from outlive.config import Consensus
from outlive.replica.processes import MARK, processes_of

pytestmark = pytest.mark.slow

SEED = 1
KILLS = 25
CALM_SECONDS = 1.0
"""Clients pause for up to so long after the storm. A copy gains on them only if it replays faster."""
VICTIM = 1
DESCRIPTORS = 64


@pytest.mark.timeout(300)
@pytest.mark.parametrize("consensus", gate_runs("raft", of=("paxos", "raft")))  # for Paxos, see tests/e2e/test_chaos.py
def test_kills_at_random_lose_nothing(consensus: Consensus, tmp_path: Path) -> None:
    with running(tmp_path, consensus=consensus) as lab:
        storm_and_judge(lab)


def storm_and_judge(lab: Lab) -> None:
    with Load(lab.urls(), CLIENTS, SEED) as load:
        kills = storm(lab, load, KILLS, random.Random(SEED))
        load.think_seconds = CALM_SECONDS
        lab.ready()
        load.wait_progress(PROGRESS_SECONDS_MAX)
    judge(lab, load)
    judge_disks(lab)
    assert kills.total() >= KILLS
    assert kills[ALL], "what all may lose together was not tried"


def test_a_replica_out_of_file_descriptors_goes_on(lab: Lab) -> None:
    """Strangers take what is left; the connections to its peers are not among it."""
    lab.kill(VICTIM)
    lab.start(VICTIM, under=["prlimit", f"--nofile={DESCRIPTORS}"])
    lab.ready(VICTIM)
    crowd = [socket.create_connection((host(VICTIM), 8000)) for _ in range(2 * DESCRIPTORS)]
    with Load(lab.urls(), 6, SEED, 0.02) as load:
        load.wait_progress(PROGRESS_SECONDS_MAX, writes=100)
        for one in crowd:
            one.close()
        load.wait_progress(PROGRESS_SECONDS_MAX)
    assert VICTIM in lab.running()
    with Client(lab.url(VICTIM)) as client:
        assert client.ask("GET", "/integer").status == 200
    judge(lab, load)


def test_a_sidecar_ends_what_its_service_has_left_in_another_control_group(lab: Lab) -> None:
    lab.kill(VICTIM)
    mark = {MARK: processes_of(lab.data(VICTIM)).name}
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, env=mark) as left:
        lab.start(VICTIM)
        lab.ready(VICTIM)
        assert left.poll() == -signal.SIGKILL


def test_a_service_in_a_container_is_no_leftover_though_its_data_has_the_same_path(tmp_path: Path) -> None:
    program = f"from outlive.replica.processes import processes_of; print(processes_of('{tmp_path}').name, end='')"
    command, name = [sys.executable, "-c", program], processes_of(tmp_path).name
    assert subprocess.check_output(command, text=True) == name
    assert subprocess.check_output(["unshare", "--pid", "--fork", *command], text=True) != name
