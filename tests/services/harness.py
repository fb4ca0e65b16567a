"""Real services as their users have them: a project directory, a command line, clients that write all the while."""

import fcntl
import json
import re
import shutil
import socket
import subprocess
import sys
import threading
import time
import urllib.parse
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

from tests.e2e.harness import (
    LOST,
    Answer,
    Client,
    Cluster,
    Clusters,
    NotSent,
    PersistentClient,
    Replica,
    eventually,
    kill,
)

import outlive

ROOT = Path(__file__).parents[2]
APPS = Path(__file__).parent / "apps"
UVICORN = (sys.executable, "-m", "uvicorn", "--port", "{port}")
WRITES_PER_SECOND = 200
CLIENTS = 20
GAP_SECONDS_MIN = 1.0
"""Shorter pauses between answers are what a busy machine does."""
LATE_ANSWERS_MAX = 3
"""A write that was ordered just before a gap may be answered in the middle of it, by the first copy that is back."""
REBUILD_SECONDS_MAX = 30.0


class Services(Clusters):
    """Clusters of services that may print tracebacks of their own, each started in a project directory."""

    unwanted = f'File "{Path(outlive.__file__).parent}'

    def project(self, *files: str) -> Path:
        """Return the project directory, with these files or directories of `apps` in it."""
        directory = self.directory / "project"
        directory.mkdir(exist_ok=True)
        for name in files:
            source = APPS / name
            copy = shutil.copytree if source.is_dir() else shutil.copy
            copy(source, directory / source.name)
        return directory

    def uvicorn(self, name: str, *options: str) -> Cluster:
        """Start the ASGI application of that name."""
        return self.start((*UVICORN, f"{name}:app"), *options, project=self.project(f"{name}.py"))


# --- what copies hold ------------------------------------------------------------------------------------------------


def states(cluster: Cluster, path: str) -> list[object]:
    """Ask every copy for all that it holds, past its sidecar; None for one that is down."""
    return [state(replica, path) for replica in cluster.status().replicas]


def state(replica: Replica, path: str) -> object:
    with suppress(NotSent, *LOST), Client(replica.app_url) as app:
        return json.loads(app.ask("GET", path).body)
    return None


def kill_in_turn(cluster: Cluster, holds: Callable[[], object]) -> None:
    """Kill every replica, service and sidecar, one after another; `holds` is asserted each time that all are back."""
    for name in ("r1", "r2", "r3"):
        cluster.kill(name, "app", "sidecar")
        cluster.wait_ready()
        assert holds(), f"after the death of {name}"


def refused(answer: Answer, method: str, path: str, field: str) -> bool:
    """Say whether a write was refused since copies differ; the refusal must name the request and what differs."""
    if answer.code != "not_deterministic":
        return False
    problem = json.loads(answer.body)
    told = f"{problem['title']} {problem['hint']}"
    assert answer.status == 503
    assert re.search(rf"\b{method} {re.escape(path)}(?![\w/-])", told), told
    assert field.lower() in told.lower(), told
    return True


# --- load and its gaps -----------------------------------------------------------------------------------------------


class Gap(NamedTuple):
    """A time in which no write was answered."""

    begin: float
    end: float

    @property
    def seconds(self) -> float:
        return self.end - self.begin


class Load:
    """Clients that write at a steady pace at all replicas, each write under a name of its own, until it is answered."""

    def __init__(
        self, urls: Sequence[str], path: str, body: Callable[[str], object], per_second: float = WRITES_PER_SECOND
    ) -> None:
        self.answered: dict[str, float] = {}
        """The name of each write that the service answered with 201, and when."""
        self.urls = urls
        self.path = path
        self.body = body
        self.pace = CLIENTS / per_second
        self.stopping = threading.Event()
        self.pool = ThreadPoolExecutor(CLIENTS)

    def __enter__(self) -> Load:
        self.writing = [self.pool.submit(self.write, number) for number in range(CLIENTS)]
        return self

    def __exit__(self, *exception: object) -> None:
        """Have every client finish its write. Raises what one of them met."""
        self.stopping.set()
        self.pool.shutdown()
        for client in self.writing:
            client.result()

    def write(self, number: int) -> None:
        with PersistentClient(self.urls, first=number % len(self.urls), pause_seconds=0.1) as client:
            due = time.monotonic()
            count = 0
            while not self.stopping.wait(due - time.monotonic()):
                count += 1
                name = f"{number}-{count}"
                answer = client.write(self.path, self.body(name), REBUILD_SECONDS_MAX)
                assert answer.status == 201, answer
                now = self.answered[name] = time.monotonic()
                due = max(due + self.pace, now)

    def go_on(self, writes: int) -> None:
        """Return once so many more writes were answered."""
        wanted = len(self.answered) + writes
        eventually(lambda: len(self.answered) >= wanted, REBUILD_SECONDS_MAX, f"{writes} more writes are answered")

    def gaps(self) -> list[Gap]:
        """Return the gaps so far, longer than what a busy machine does. A few late answers don't end one."""
        times = sorted(self.answered.copy().values())
        gaps: list[Gap] = []
        for answers, (begin, end) in enumerate(pairwise(times)):
            if end - begin > GAP_SECONDS_MIN:
                goes_on = gaps and answers - times.index(gaps[-1].end) < LATE_ANSWERS_MAX
                gaps.append(Gap(gaps.pop().begin if goes_on else begin, end))
        return gaps


class Comeback(NamedTuple):
    """When a replica started a new service, when that listened, and how far it was at each look since."""

    started: float
    listening: float
    applied: dict[float, int]

    def reached(self, index: int) -> float:
        """A service may get there and die between two looks."""
        return min((at for at, applied in self.applied.items() if applied >= index), default=max(self.applied))


def comeback(replica: Replica) -> Comeback:
    """Watch a replica until it has started a new service, and its replay to that one has ended."""
    with Client(replica.admin_url) as admin:
        applied: dict[float, int] = {}

        def look() -> dict[str, Any]:
            status: dict[str, Any] = json.loads(admin.ask("GET", "/status").body)
            applied[time.monotonic()] = status["applied"]
            return status

        started = when(lambda: look()["app_pid"] not in (None, replica.app_pid), "a service is started")
        listening = when(lambda: listens(replica.app_url), "it listens")
        applied.clear()
        when(lambda: look()["state"] != "down", "the replay begins")
        when(lambda: look()["state"] != "replaying", "the replay ends")
    return Comeback(started, listening, applied)


def rebuild(cluster: Cluster) -> None:
    """Kill the services of all replicas at one moment; return once all are ready again."""
    replicas = cluster.status().replicas
    for replica in replicas:
        kill(replica.app_pid)
    with ThreadPoolExecutor() as pool:
        list(pool.map(comeback, replicas))
    for replica in replicas:
        eventually(lambda: is_ready(replica), REBUILD_SECONDS_MAX, "the replica is ready")  # noqa: B023


def when(holds: Callable[[], bool], what: str) -> float:
    eventually(holds, REBUILD_SECONDS_MAX, what, pause_seconds=0.1)
    return time.monotonic()


def listens(url: str) -> bool:
    address = urllib.parse.urlsplit(url)
    with socket.socket() as probe:
        return probe.connect_ex((address.hostname, address.port)) == 0


def is_ready(replica: Replica) -> bool:
    """Ask the replica itself, as a load balancer does."""
    with Client(replica.admin_url) as admin:
        return admin.ask("GET", "/readyz").status == 200


# --- tools that are in no Python package -----------------------------------------------------------------------------


def ensure(*tools: str) -> None:
    """See that the machine has these, as make does."""
    subprocess.run([ROOT / ".ci" / "ensure", *tools], check=True)


def node_modules() -> Path:
    """Return the packages of apps/node, installed anew when their lock file has changed."""
    ensure("node")
    installed = APPS / "node" / "node_modules"
    record, lock = installed / ".package-lock.json", APPS / "node" / "package-lock.json"
    with lock.open() as held:
        fcntl.flock(held, fcntl.LOCK_EX)  # two installs at once leave a broken directory
        if not record.exists() or record.stat().st_mtime < lock.stat().st_mtime:
            subprocess.run(["npm", "ci", "--no-audit", "--no-fund", "--silent"], cwd=lock.parent, check=True)
    return installed
