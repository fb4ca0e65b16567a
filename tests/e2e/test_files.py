"""`outlive run --files`: a service with ids and times of its own loses replicas, and nothing that it answered."""

import json
import os
import select
import shutil
import signal
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from tests.e2e.harness import LOST, Client, Cluster, Clusters, NotSent, eventually

from outlive.files.mirror import MIRROR_NAME, stored_position
from outlive.ops import hatch
from outlive.replica.service import SHARED_PORT

NOTES = Path(__file__).parents[1] / "files" / "apps" / "notes.py"
COMMAND = ["env", "--chdir=data", sys.executable, str(NOTES)]


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (tmp_path / "project" / "data").mkdir(parents=True)
    (tmp_path / "project" / "data" / "readme").write_text("mine")
    return tmp_path / "project"


def executing(cluster: Cluster) -> str:
    """Return the replica whose service answers."""

    def found() -> str | None:
        for replica in cluster.status().replicas:
            with suppress(NotSent, *LOST), Client(replica.app_url, 2) as service:
                service.ask("GET", "/")
                return replica.name
        return None

    return eventually(found, 20, "somebody executes the service")


def write(cluster: Cluster, text: str) -> bool:
    """Write a note, once, at as many replicas as it takes; say whether that was answered."""
    for url in cluster.urls():
        with suppress(NotSent, *LOST), Client(url) as client:
            return client.ask("POST", "/", text.encode(), Idempotency_Key=text).status == 201
    return False


@pytest.mark.timeout(180)
def test_what_was_answered_outlives_whoever_executes(clusters: Clusters, project: Path) -> None:
    cluster = clusters.start(COMMAND, "--files", "data", project=project)
    told = []
    for turn in range(4):
        told += [text for text in (f"{turn}-{number}" for number in range(20)) if write(cluster, text)]
        cluster.kill(executing(cluster), *(("app", "sidecar") if turn % 2 else ("app",)))
    assert len(told) > 70
    notes = eventually(lambda: read(cluster), 30, "the service is back")
    assert {*told} <= {*notes}
    assert len(notes) == len({*notes}), "nothing is done twice"
    assert [path.name for path in (project / "data").iterdir()] == ["readme"], "nothing of the user's is written to"


@pytest.mark.long(short_form="test_a_copy_by_files_goes_on_from_what_is_further")
def test_a_replica_is_rescued_that_had_just_taken_an_image(clusters: Clusters, project: Path, tmp_path: Path) -> None:
    """Its log ends before that, and before a change of members that the image knows of."""
    cluster = clusters.start(COMMAND, "--files", "data", project=project)
    data, members = cluster.data_dir / "r1" / "data", (sys.executable, "-m", "outlive", "members")
    assert write(cluster, "one")
    assert cluster.stop() == 0
    shutil.copytree(data, tmp_path / "earlier", ignore=shutil.ignore_patterns(MIRROR_NAME, hatch.NAME))
    cluster = clusters.start(COMMAND, "--files", "data", project=project)
    subprocess.run([*members, "remove", "r3", "--data-dir", cluster.data_dir], check=True)
    later = [f"note-{number}" for number in range(30)]
    assert all(write(cluster, text) for text in later)
    applied = cluster.leader().applied or 0
    eventually(lambda: (stored := stored_position(data)) and stored.base.index >= applied, 30, "the image is stored")
    assert cluster.stop() == 0
    shutil.copytree(tmp_path / "earlier", data, dirs_exist_ok=True)
    subprocess.run([*members, "rescue", "r1", "--majority-is-lost", "--data-dir", cluster.data_dir], check=True)
    cluster = clusters.start(COMMAND, "--files", "data", project=project)
    assert write(cluster, "last")
    assert read(cluster) == ["one", *later, "last"]


@pytest.mark.slow
def test_no_client_comes_to_a_stranger_on_the_port_of_the_service(clusters: Clusters, project: Path) -> None:
    """Nobody would replicate what it writes. Another replica executes the service instead."""
    cluster = clusters.start(["env", "SHARES_PORT=yes", *COMMAND], "--files", "data", project=project)
    assert write(cluster, "before")
    port = int(cluster.replica(executing(cluster)).app_url.rpartition(":")[2])
    with socket.create_server(("127.0.0.1", port), reuse_port=True) as stranger:
        eventually(lambda: write(cluster, "after") and SHARED_PORT in cluster.log(), 30, "the stranger is named")
        assert read(cluster) == ["before", "after"]
        while select.select([stranger], [], [], 0)[0]:
            with stranger.accept()[0] as connection, suppress(ConnectionResetError):
                assert connection.recv(1) == b""


@pytest.mark.slow  # it takes root
@pytest.mark.parametrize("name", ["project/data", "elsewhere"])
def test_an_absolute_path_leads_to_the_replicated_files(clusters: Clusters, project: Path, name: str) -> None:
    """The path stands in a file, as in one with settings, where nothing can change it."""
    data = project.parent / name
    data.mkdir(exist_ok=True)
    (project / "start.sh").write_text(f"cd {data}; exec {sys.executable} {NOTES}\n")
    before = [*data.iterdir()]
    cluster = clusters.start(["sh", "start.sh"], "--files", str(data), project=project)
    assert write(cluster, "one")
    first = executing(cluster)
    cluster.command(first, "pause")
    others = [replica.client_url for replica in cluster.status().replicas if replica.name != first]
    with Client(others[0], 30) as client:
        assert json.loads(client.ask("GET", "/").body) == ["one"]
    cluster.command(first, "resume")
    assert [*data.iterdir()] == before


@pytest.mark.slow
def test_a_write_that_no_majority_takes_is_said_to_be_unknown(clusters: Clusters, project: Path) -> None:
    cluster = clusters.start(COMMAND, "--files", "data", project=project)
    assert write(cluster, "before")
    alone = cluster.replica(executing(cluster))
    with ExitStack() as paused, Client(alone.client_url, 30) as client:
        for other in cluster.status().replicas:
            if other.name != alone.name:
                cluster.command(other.name, "pause")
                paused.callback(cluster.command, other.name, "resume")
        assert client.ask("POST", "/", b"alone").code == "outcome_unknown"


def read(cluster: Cluster) -> list[str] | None:
    with suppress(NotSent, *LOST), Client(cluster.urls()[0]) as client:
        answer = client.ask("GET", "/")
        return [*json.loads(answer.body)] if answer.status == 200 else None
    return None


def test_clients_that_wait_for_nothing_do_not_hold_up_the_end(clusters: Clusters, project: Path) -> None:
    cluster = clusters.start(COMMAND, "--files", "data", project=project)
    with ExitStack() as stack:
        for url in cluster.urls():
            assert stack.enter_context(Client(url)).ask("POST", "/", b"kept alive").status == 201
        assert cluster.stop() == 0


@pytest.mark.parametrize(("files", "why"), [("nowhere", "no such directory: nowhere"), ("..", ".. holds the project")])
def test_what_can_not_be_replicated_is_refused(project: Path, tmp_path: Path, files: str, why: str) -> None:
    command = [sys.executable, "-m", "outlive", "run", "--data-dir", str(tmp_path / "run"), "--files", files, "--"]
    refused = subprocess.run([*command, *COMMAND], cwd=project, capture_output=True, text=True, timeout=30)
    assert refused.returncode == 2
    assert refused.stderr.startswith(f"error: {why} - --files")


@pytest.mark.slow
def test_a_whole_project_runs_where_it_is(clusters: Clusters, project: Path) -> None:
    """Its database lies beside its code, and the user goes on working there."""
    shutil.copy(NOTES, project)
    (project / ".git").mkdir()
    (project / ".venv").mkdir()
    cluster = clusters.start([sys.executable, "notes.py"], "--files", ".", project=project)
    assert write(cluster, "one")
    cluster.kill(executing(cluster), "app", "sidecar")
    assert write(cluster, "two")
    assert eventually(lambda: read(cluster), 30, "the service is back") == ["one", "two"]
    assert {path.name for path in project.iterdir()} == {"notes.py", "data", ".git", ".venv"}
    image = cluster.data_dir / "r1" / "data" / "files" / "image"
    assert {path.name for path in image.iterdir()} >= {"notes.py", "notes.db", "data", ".venv"}
    assert not (image / ".git").exists()
    assert (image / ".venv").is_symlink()
    assert cluster.stop() == 0
    (project / "notes.py").write_text("")
    again = clusters.start([sys.executable, "notes.py"], "--files", ".", project=project)
    assert eventually(lambda: read(again), 30, "the service is back") == ["one", "two"]
    assert (
        "notes.py changed since the log here was last used: the replicas go on with the files they have" in again.log()
    )


def test_a_typo_or_a_taken_port_beside_fresh_drops_nothing(clusters: Clusters, project: Path) -> None:
    cluster = clusters.start(COMMAND, "--files", "data", project=project)
    cluster.stop()
    mistyped = Cluster(COMMAND, cluster.directory, "--fresh", "--files", "dat", project=project)
    assert mistyped.process.wait(30) == 2
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = str(taken.getsockname()[1])
        refused = Cluster(COMMAND, cluster.directory, "--fresh", "--files", "data", "--port", port, project=project)
        assert refused.process.wait(30) == 5
    assert len([*cluster.data_dir.glob("r?/data/log")]) == 3


@pytest.mark.parametrize(("ended", "asked"), [("all", "executor"), ("all", "another"), ("executor", "another")])
def test_a_drain_answers_what_is_under_way(clusters: Clusters, project: Path, ended: str, asked: str) -> None:
    cluster = clusters.start(COMMAND, "--files", "data", project=project)
    executor = cluster.replica(executing(cluster))
    url = executor.client_url if asked == "executor" else min({*cluster.urls()} - {executor.client_url})
    with ThreadPoolExecutor() as pool, Client(url) as client, Client(executor.app_url) as service:
        answer = pool.submit(client.ask, "POST", "/slow", b"note")
        eventually(lambda: b"note" in service.ask("GET", "/").body, 10, "the service has the request")
        assert executor.sidecar_pid is not None
        os.kill(cluster.process.pid if ended == "all" else executor.sidecar_pid, signal.SIGTERM)
        assert answer.result().status == 201
    if ended == "all":
        assert cluster.process.wait(15) == 0


@pytest.mark.slow  # it takes root
@pytest.mark.parametrize("is_link", [False, True])
def test_the_service_starts_again_once_the_users_directory_was_replaced(
    clusters: Clusters, project: Path, is_link: bool
) -> None:
    """A mount ends with the directory that it covers, and an absolute path would lead to the new one."""
    (data := project.parent / "elsewhere").mkdir()
    if is_link:
        data.symlink_to(data.rename(project.parent / "v1"))
    (project / "start.sh").write_text(f"cd {data}; exec {sys.executable} {NOTES}\n")
    cluster = clusters.start(["sh", "start.sh"], "--files", str(data), project=project)
    assert write(cluster, "one")
    (data.unlink if is_link else data.rmdir)()
    data.mkdir()
    eventually(lambda: "was deleted or replaced" in cluster.log(), 10, "it is named")
    assert eventually(lambda: read(cluster), 30, "the service is back") == ["one"]


@pytest.mark.slow  # it takes root
@pytest.mark.parametrize("files", ["current", "current/data"])
def test_a_changed_link_to_the_project_leads_to_the_same_files(clusters: Clusters, project: Path, files: str) -> None:
    (current := project.parent / "current").symlink_to(project)
    (project / "start.sh").write_text(f"cd {current}/data; exec {sys.executable} {NOTES}\n")
    cluster = clusters.start(["sh", "start.sh"], "--files", str(project.parent / files), project=project)
    assert write(cluster, "one")
    before = read(cluster)
    (project.parent / "v2" / "data").mkdir(parents=True)
    current.unlink()
    current.symlink_to("v2")
    eventually(lambda: "was deleted or replaced" in cluster.log(), 10, "it is named")
    assert eventually(lambda: read(cluster), 30, "the service is back") == before
    assert write(cluster, "two")
    assert not [*(current / "data").iterdir()]


def test_no_write_fails_while_the_executor_is_drained(clusters: Clusters, project: Path) -> None:
    cluster = clusters.start(COMMAND, "--files", "data", project=project)
    executor, over = cluster.replica(executing(cluster)), threading.Event()

    def write_on(url: str) -> list[int]:
        with Client(url, 20) as client:
            return [client.ask("POST", "/", b"note").status for _ in iter(over.is_set, True)]

    with ThreadPoolExecutor(8) as pool, ExitStack() as ending:
        ending.callback(over.set)
        writers = [pool.submit(write_on, url) for url in [*{*cluster.urls()} - {executor.client_url}] * 4]
        eventually(lambda: read(cluster), 10, "they write")
        assert executor.sidecar_pid is not None
        os.kill(executor.sidecar_pid, signal.SIGTERM)
        eventually(lambda: executing(cluster) != executor.name, 20, "another has taken over")
    statuses = [status for writer in writers for status in writer.result()]
    assert {*statuses} == {201}
    assert len(eventually(lambda: read(cluster), 30, "the service is back")) == len(statuses)
