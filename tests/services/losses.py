"""Whoever executes a service is lost again and again, while clients write: a service by its files, as its users run it.

A loss takes the service alone, its sidecar, or the machine: service and sidecar are killed, all that the replica had
on its disk is deleted, and a new member takes its place. What was killed stays away until another replica has answered
a write. In the end the service is started by itself on what each replica has: all must tell the same, and know each
write that was answered.
"""

import itertools
import json
import os
import random
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.e2e.harness import Client, Cluster, Replica, eventually, kill
from tests.free_ports import free_port
from tests.services.harness import Services

SECONDS = float(os.environ.get("LOSSES_SECONDS", "15"))
"""For how long clients write to a service. `make torture` gives each a minute."""
WRITES_PER_MINUTE = 1000
FAILOVERS_PER_MINUTE = 8
"""With fewer, nothing is shown. A slow machine gets more time for them."""
PAUSE_SECONDS = (3, 6)
"""From one loss to the next, if all are back by then."""
LOSSES = ("sidecar", "service", "machine", "sidecar", "sidecar", "machine")
PROGRESS_SECONDS_MAX = 30.0
FILES = "data"
"""The directory of the project that is replicated."""
KEPT = ("sidecar.toml", "log")
"""Of a replica's directory: they are the supervisor's, which stands in for whoever starts machines."""

Tell = Callable[[str], None]
"""Takes the name of a write that was answered."""


class Told(NamedTuple):
    """What a service tells when it is asked for all it has."""

    names: list[str]
    """Of writes."""
    everything: object


class Subject(NamedTuple):
    """A service, and clients of it."""

    prepare: Callable[[Path], Sequence[str]]
    """Makes the project, and returns how the service is started there."""
    live: Callable[[str, int, Tell, threading.Event], None]
    """Is a client of "host:port" until the event is set. A write that was not answered is not sent again."""
    ask: Callable[[str, Path], Told]
    """Asks a service at "host:port" for all it has, and has its files pass their own check."""
    options: Sequence[str] = ()
    clients: int = 8


class Seen(NamedTuple):
    """What a service went through."""

    losses: list[str]
    failovers: int
    answered: dict[str, float]
    """Names of writes, and when each was answered."""
    seconds: float

    @property
    def longest_gap(self) -> float:
        """Return the longest time without an answer."""
        times = sorted(self.answered.values())
        return max((later - earlier for earlier, later in itertools.pairwise(times)), default=0.0)


def outlast(subject: Subject, services: Services, seconds: float = SECONDS, seed: int = 1) -> Seen:
    """Have a service lose whoever executes it for at least so long, and judge what is left."""
    project = services.project()
    command = subject.prepare(project)
    cluster = services.start(command, "--files", FILES, *subject.options, project=project)
    seen = lose_leaders(cluster, subject, seconds, random.Random(seed))
    replicas = eventually(lambda: alike(cluster), PROGRESS_SECONDS_MAX, "all have the same")
    assert cluster.stop() == 0
    images = [cluster.data_dir / one.name / "data/files/image" for one in replicas]
    told = [ask_alone(subject, command, project, image) for image in images]
    assert len({*told[0].names}) == len(told[0].names), "a write was done twice"
    missing = seen.answered.keys() - {*told[0].names}
    assert not missing, f"{len(missing)} of {len(seen.answered)} answered writes are lost: {sorted(missing)[:9]}"
    assert len(told) == 3
    assert told[0] == told[1] == told[2]
    return seen


def alike(cluster: Cluster) -> list[Replica] | None:
    """Return the replicas once all have applied the same."""
    replicas = cluster.status().replicas
    return replicas if len({one.applied for one in replicas}) == 1 else None


# --- clients ---------------------------------------------------------------------------------------------------------


class Writers:
    """Clients at work."""

    def __init__(self, subject: Subject, address: str) -> None:
        self.answered: dict[str, float] = {}
        self._subject = subject
        self._address = address

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Have them write. Raises what one of them met."""
        stopping = threading.Event()
        with ThreadPoolExecutor(self._subject.clients) as pool:
            lives = [
                pool.submit(self._subject.live, self._address, number, self._tell, stopping)
                for number in range(self._subject.clients)
            ]
            try:
                yield
            finally:
                stopping.set()
        for life in lives:
            life.result()

    def go_on(self) -> None:
        """Return once one more write is answered."""
        before = len(self.answered)
        eventually(lambda: len(self.answered) > before, PROGRESS_SECONDS_MAX, "another write is answered")

    def _tell(self, name: str) -> None:
        self.answered[name] = time.monotonic()


# --- losses ----------------------------------------------------------------------------------------------------------


def lose_leaders(cluster: Cluster, subject: Subject, seconds: float, draw: random.Random) -> Seen:
    """Have clients write while whoever executes the service is lost."""
    writers = Writers(subject, cluster.status().url.removeprefix("http://"))
    losses: list[str] = []
    failovers = 0
    with writers.writing():
        writers.go_on()
        began = lost_at = time.monotonic()
        for loss in itertools.cycle(LOSSES):
            time.sleep(max(0.0, lost_at + draw.uniform(*PAUSE_SECONDS) - time.monotonic()))
            if (
                time.monotonic() > began + seconds
                and len(writers.answered) >= WRITES_PER_MINUTE * seconds / 60
                and failovers >= int(FAILOVERS_PER_MINUTE * seconds / 60)
            ):
                break
            lost_at = time.monotonic()
            lost = executing(cluster)
            lose(cluster, lost, loss, writers)
            losses.append(loss)
            failovers += executing(cluster).name != lost.name
    return Seen(losses, failovers, writers.answered, time.monotonic() - began)


def executing(cluster: Cluster, *, without: Replica | None = None) -> Replica:
    """Wait until a replica executes the service, by another process than `without` says, and return it."""

    def found() -> Replica | None:
        before = without and without.app_pid
        return next((one for one in cluster.status().replicas if one.executes and one.app_pid != before), None)

    return eventually(found, PROGRESS_SECONDS_MAX, "a replica executes the service")


def lose(cluster: Cluster, lost: Replica, what: str, writers: Writers) -> None:
    """Kill that of a replica, and bring it back, or another in its place, once a write was answered without it."""
    if what == "machine":
        cluster.command(lost.name, "kill")
    else:  # what a service or a sidecar has started lives on
        kill(lost.app_pid if what == "service" else lost.sidecar_pid)
    if what != "service":
        keep_away(cluster, lost)
    if what == "machine":
        empty_disk(cluster.data_dir / lost.name)
    executing(cluster, without=lost)
    writers.go_on()
    if what != "service":
        cluster.command(lost.name, "resume")
    if what == "machine":
        replace(cluster, lost.name)
    eventually(
        lambda: all(one.state == "ready" for one in cluster.status().replicas), PROGRESS_SECONDS_MAX, "all are ready"
    )


def keep_away(cluster: Cluster, lost: Replica) -> None:
    """Stop the sidecar that the supervisor starts at once in the place of a dead one, before it does anything."""

    def stopped() -> bool:
        with Client(cluster.admin_url) as admin:
            answer = admin.ask("POST", f"/replicas/{lost.name}/pause")
        return answer.status == 200 and json.loads(answer.body)["sidecar_pid"] != lost.sidecar_pid

    eventually(stopped, PROGRESS_SECONDS_MAX, "the next sidecar is stopped")


def empty_disk(home: Path) -> None:
    """Delete all that a replica had."""
    for path in home.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        elif path.name not in KEPT:
            path.unlink()


def replace(cluster: Cluster, name: str) -> None:
    """Have a new member take the place of one that is lost, as docs/membership.md says."""
    command = [sys.executable, "-m", "outlive", "members", "replace", name, "--data-dir", str(cluster.data_dir)]
    subprocess.run(command, check=True, capture_output=True, timeout=60)


# --- what is left ----------------------------------------------------------------------------------------------------


def ask_alone(subject: Subject, command: Sequence[str], project: Path, image: Path) -> Told:
    """Start the service on a copy of an image, without Outlive, and ask it for all it has."""
    with open_directory() as place:
        shutil.copytree(project, place, dirs_exist_ok=True, ignore=shutil.ignore_patterns(FILES))
        subprocess.run(["cp", "-a", image, place / FILES], check=True)
        with started(command, place) as address:
            return subject.ask(address, place / FILES)


@contextmanager
def open_directory() -> Iterator[Path]:
    """Make a directory that other users may enter, for servers that refuse to run as root."""
    with tempfile.TemporaryDirectory(prefix="outlive-") as name:
        Path(name).chmod(0o755)
        yield Path(name)


@contextmanager
def started(command: Sequence[str], place: Path) -> Iterator[str]:
    """Run a service in a directory, and yield where it listens."""
    port = free_port()
    words = [word.replace("{port}", str(port)).replace("{files}", str(place / FILES)) for word in command]
    service = subprocess.Popen(words, cwd=place)
    try:
        eventually(lambda: listens(port), PROGRESS_SECONDS_MAX, "the service listens")
        yield f"127.0.0.1:{port}"
    finally:
        service.terminate()
        service.wait()


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
