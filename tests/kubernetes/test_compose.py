"""deploy/compose.yaml under podman, in a network namespace that stands for the host."""

from __future__ import annotations

import json
import os
from contextlib import ExitStack

import pytest
from tests.e2e.writer import Writer, read
from tests.faults import network
from tests.kubernetes.images import ROOT, SETTINGS, podman
from tests.machines.servers import SWITCH, make_switch

PROJECT = f"outlive{os.getpid()}"


def compose(*words: str) -> None:
    network.run("env", *SETTINGS, "podman-compose", "-p", PROJECT, "-f", str(ROOT / "deploy" / "compose.yaml"), *words)


@pytest.mark.timeout(900)
@pytest.mark.usefixtures("images")
def test_the_counter_outlives_its_container() -> None:
    with ExitStack() as stack:
        stack.callback(network.remove, SWITCH)
        make_switch()
        stack.enter_context(network.inside(SWITCH))
        stack.callback(podman, "network", "rm", "--force", f"{PROJECT}_default")
        stack.callback(compose, "down", "--volumes", "--timeout", "0")
        compose("run", "--rm", "install")  # podman-compose 1.0 does not wait for it by itself
        compose("up", "--detach")
        outlive = ("exec", f"{PROJECT}_r1_1", "/outlive/bin/outlive")
        podman(*outlive, "wait")
        leader = json.loads(podman(*outlive, "status", "-o", "json"))["replicas"][0]["leader"]
        with Writer(f"http://127.0.0.1:800{int(leader[1]) % 3 + 1}") as writer:
            writer.goes_on()
            podman("kill", f"{PROJECT}_{leader}_1")
            writer.goes_on()
        writer.assert_counted(read(writer.url).value)
