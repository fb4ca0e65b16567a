"""The Compose file and the chat's image under podman, in a network namespace that stands for the host."""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from tests.e2e.harness import Client
from tests.e2e.writer import Writer, read
from tests.faults import network
from tests.kubernetes.images import OUTLIVE, ROOT, SETTINGS, build, podman
from tests.machines.servers import SWITCH, make_switch
from tests.services.subjects import CACHE

pytestmark = pytest.mark.timeout(900, func_only=True)  # the images may have to be built first

PROJECT = f"outlive{os.getpid()}"


def compose(*words: str) -> None:
    network.run("env", *SETTINGS, "podman-compose", "-p", PROJECT, "-f", str(ROOT / "deploy" / "compose.yaml"), *words)


@pytest.fixture
def stack(images: None) -> Iterator[ExitStack]:
    with ExitStack() as stack:
        stack.callback(network.remove, SWITCH)
        make_switch()
        yield stack


def show_log(container: str) -> None:
    subprocess.run(["env", *SETTINGS, "podman", "logs", container], check=False)


def test_the_counter_outlives_its_container(stack: ExitStack) -> None:
    stack.enter_context(network.inside(SWITCH))
    stack.callback(podman, "network", "rm", "--force", f"{PROJECT}_default")
    stack.callback(compose, "down", "--volumes", "--timeout", "0")
    stack.callback(show_log, f"{PROJECT}_r1_1")
    compose("run", "--rm", "install")  # podman-compose 1.0 does not wait for it by itself
    compose("up", "--detach")
    outlive = ("exec", f"{PROJECT}_r1_1", "/outlive/bin/outlive")
    podman(*outlive, "wait")
    leader = json.loads(podman(*outlive, "status", "-o", "json"))["replicas"][0]["leader"]
    with Writer(f"http://127.0.0.1:800{int(leader[1]) % 3 + 1}") as writer:
        writer.goes_on()
        podman("stop", "--time", "0", f"{PROJECT}_{leader}_1")
        writer.goes_on()
    writer.assert_counted(read(writer.url).value)


def test_the_chat_runs_from_its_image(stack: ExitStack, tmp_path: Path) -> None:
    chat, image = ROOT / "apps" / "chat", "localhost/chat:1"
    network.run("make", "-C", str(chat), "build")
    build(image, chat / "Containerfile", chat)
    shutil.copytree(CACHE / "chat-interpreters", tmp_path / ".cache" / "chat-interpreters")  # that saves a minute
    stack.enter_context(network.inside(SWITCH))
    stack.callback(podman, "volume", "rm", "--force", PROJECT)
    stack.callback(podman, "rm", "--force", "--volumes", "--time=0", "--ignore", PROJECT)
    stack.callback(show_log, PROJECT)
    podman("run", "--rm", "--network=none", "--user=0", f"--volume={PROJECT}:/volume", OUTLIVE, "install", "/volume")
    variables = [f"OUTLIVE_HOST_{key}=127.0.0.1" for key in ("CLUSTER", "NAME", "HOSTS", "LISTEN")]
    variables += ["OUTLIVE_DATA_DIR=/var/lib/outlive"]
    variables += [f"CHAT_TOKEN_SECRET={'a' * 64}", f"CHAT_SERVICE_KEY={'b' * 64}"]
    podman(
        *("run", "--detach", "--read-only", "--network=host", f"--name={PROJECT}"),
        *(
            f"--volume={PROJECT}:/outlive:ro",
            f"--volume={tmp_path}:/var/lib/outlive:U",
            *(f"--env={one}" for one in variables),
        ),
        *(image, "/outlive/bin/outlive", "serve", "--file", "/app/replicated.toml", "--", "/app/replica"),
    )
    podman("exec", PROJECT, "/outlive/bin/outlive", "wait")
    with Client("http://127.0.0.1:8000") as client:
        user = {"username": "ada", "password": "correct horse battery"}
        assert [client.ask("POST", path, user).status for path in ("/register", "/login")] == [201, 200]
        assert b"<html" in client.ask("GET", "/").body
