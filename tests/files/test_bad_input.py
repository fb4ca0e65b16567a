"""`outlive run --files` with what it can't replicate, or could stumble over: the rest is in `tests/faults`, as root."""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from tests.e2e.conftest import clusters, pytest_runtest_makereport  # noqa: F401 - found by their names
from tests.e2e.harness import Client, Cluster, Clusters, eventually
from tests.files.test_image import tree

from outlive.files.own import claim

NOTES = (sys.executable, str(Path(__file__).parent / "apps" / "notes.py"))
NO_TEXT = os.fsdecode(b"caf\xe9")


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (tmp_path / "project" / "data").mkdir(parents=True)
    return tmp_path / "project"


def refusal(project: Path, files: str) -> str:
    """Return what a user is told who has this directory replicated."""
    command = [sys.executable, "-m", "outlive", "run", "--data-dir", str(project / "run"), "--files", files]
    refused = subprocess.run([*command, "--", "true"], cwd=project, capture_output=True, text=True, timeout=60)
    assert refused.returncode in (2, 3)
    return refused.stderr


def test_a_directory_whose_name_is_no_text_is_refused(project: Path) -> None:
    (project / NO_TEXT).mkdir()
    assert refusal(project, NO_TEXT).startswith("error: its name is not UTF-8: ")


def test_a_second_cluster_on_the_same_directory_is_refused(project: Path) -> None:
    first = claim(project / "data")
    assert refusal(project, "data").startswith("error: another run replicates the same directory - ")
    os.close(first)


def test_odd_files_are_copied_or_left_out_and_never_written(
    clusters: Clusters,  # noqa: F811
    project: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The service leads a session of its own, and lets everybody in."""
    data, elsewhere = project / "data", tmp_path / "elsewhere"
    elsewhere.write_text("elsewhere")
    (data / NO_TEXT).write_text("coffee")
    (data / "out").symlink_to(elsewhere)
    (data / "in").symlink_to(data / NO_TEXT)
    os.mkfifo(data / "pipe")
    with socket.socket(socket.AF_UNIX) as server:
        monkeypatch.chdir(data)  # a socket's path has to be short
        server.bind("socket")
    before = tree(data)
    cluster = clusters.start(
        ["env", "--chdir=data", "setsid", "--fork", "--wait", *NOTES, "0.0.0.0"], "--files", "data", project=project
    )
    for text in (b"one", b"two"):
        with Client(cluster.status().url) as client:
            assert client.ask("POST", "/", text).status == 201
        eventually(lambda: "clients may come to the service past this replica" in cluster.log(), 20, "that is told")
        cluster.kill(next(one.name for one in cluster.status().replicas if one.executes), "sidecar")
    for name in ("r1", "r2", "r3"):
        image = cluster.data_dir / name / "data" / "files" / "image"
        assert {path.name for path in image.iterdir()} >= {NO_TEXT, "in", "notes.db"}
        assert not {path.name for path in image.iterdir()} & {"pipe", "socket"}
        assert (image / "out").read_text() == "elsewhere"
        assert os.readlink(image / "in") == NO_TEXT
    assert ends_alone(cluster)
    assert tree(data) == before
    assert elsewhere.read_text() == "elsewhere"


def test_a_service_that_goes_into_the_background_is_told_not_to(clusters: Clusters, project: Path) -> None:  # noqa: F811
    command = ["env", "--chdir=data", "setsid", "--fork", *NOTES]
    cluster = Cluster(command, project / "run", "--replicas", "1", "--files", "data", project=project)
    clusters.started.append(cluster)
    eventually(lambda: "it ended with exit code 0 - keep it in the foreground" in cluster.log(), 30, "that is told")
    assert ends_alone(cluster)


def ends_alone(cluster: Cluster) -> bool:
    """Have a run end, and say whether nothing of it is left."""
    cluster.process.terminate()
    cluster.process.wait(30)
    return not cluster.marked()


def test_status_names_a_file_that_is_not_replicated(clusters: Clusters, project: Path) -> None:  # noqa: F811
    command = ["sh", "-c", r'exec 5>>$(printf "caf\351.db") && cd data && exec "$@"', "sh", *NOTES]
    cluster = clusters.start(command, "--files", "data", project=project)
    eventually(lambda: r"caf\xe9.db" in cluster.cli("status").stdout, 30, "it is named")
