"""A service that keeps its state in the directory it was started in, as most do: each copy has one of its own."""

import json
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path

import pytest
from tests.apps.service import COMMANDS
from tests.e2e.harness import Client, Cluster, Clusters, add, eventually

APP = Path(__file__).parent / "apps" / "todo.py"
WISHES = [f"thing {number}" for number in range(8)]


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """The directory of a user who tried the service before."""
    project = tmp_path / "project"
    project.mkdir()
    shutil.copy(APP, project / "app.py")
    (project / "todo.db").touch()
    return project


def contents(directory: Path) -> Mapping[str, bytes]:
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def kept(cluster: Cluster) -> list[object]:
    """Ask every copy itself, past its sidecar."""
    found = []
    for replica in cluster.status().replicas:
        with Client(replica.app_url) as app:
            found.append(json.loads(app.ask("GET", "/").body))
    return found


@pytest.mark.parametrize("how", ["relative", "absolute"])
def test_copies_share_no_file_and_touch_none_of_the_users(clusters: Clusters, project: Path, how: str) -> None:
    before = contents(project)
    script = "app.py" if how == "relative" else str(project / "app.py")
    cluster = clusters.start([sys.executable, script], project=project)
    with Client(cluster.urls()[0]) as client:
        for wish in WISHES:
            assert client.ask("POST", "/", wish.encode()).status == 200
    eventually(lambda: kept(cluster) == [WISHES] * 3, 10, "every copy holds each row once")
    cluster.kill("r1", "app")
    cluster.kill("r2", "app", "sidecar")
    cluster.wait_ready()
    eventually(lambda: kept(cluster) == [WISHES] * 3, 10, "rebuilt copies do too")
    assert cluster.stop() == 0
    (project / ".next").mkdir()
    (project / ".next" / "app.js").touch()
    again = clusters.start([sys.executable, script], project=project)
    assert "warning: .next/app.js changed, but" in again.log()
    shutil.rmtree(project / ".next")
    assert kept(again) == [WISHES] * 3
    assert contents(project) == before


@pytest.mark.slow  # it takes root, as other slow tests do
def test_a_path_leads_to_the_same_file_at_every_copy(clusters: Clusters) -> None:
    """As an answer names one, and a client sends it back."""
    cluster = clusters.start([sys.executable, str(APP.with_name("paths.py"))])
    with Client(cluster.urls()[0]) as client:
        _, path = client.ask("POST", "/").body.split()
    with Client(cluster.urls()[1]) as client:
        assert [client.ask("POST", "/", path).body.split()[0] for _ in range(3)] == [b"2", b"3", b"4"]


@pytest.mark.slow  # it takes root, too
def test_a_service_that_gives_up_root_may_write_where_it_did_in_the_project(clusters: Clusters, project: Path) -> None:
    for path in (project, project / "todo.db"):
        shutil.chown(path, "nobody")
    app = project / "app.py"
    gives_up = f"import encodings.idna; os.setuid({project.stat().st_uid})"  # Python itself may lie in root's home
    app.write_text(app.read_text().replace("database = ", f"{gives_up}\ndatabase = "))
    cluster = clusters.start([sys.executable, "app.py"], project=project)
    with Client(cluster.urls()[0]) as client:
        assert client.ask("POST", "/", b"one").status == 200
    eventually(lambda: kept(cluster) == [["one"]] * 3, 10, "every copy holds the row")


@pytest.mark.slow  # it takes root, too
def test_no_path_lets_a_copy_or_a_hook_write_to_the_users_project(clusters: Clusters, project: Path) -> None:
    """The path stands in a file, as in one with settings, where nothing can change it."""
    (project / ".venv").mkdir()
    (project / "write.sh").write_text(f"echo copy >>{project}/todo.db; echo copy >.venv/file\n")
    (project / "outlive.toml").write_text(
        '[snapshot]\ndriver = "command"\ncapture = ["sh", "-c", "sh write.sh; cat todo.db"]\n'
        'restore = ["sh", "-c", "cat >todo.db"]\n'
    )
    before = contents(project)
    cluster = clusters.start(["sh", "-c", f"sh write.sh; exec {sys.executable} app.py"], project=project)
    with Client(cluster.urls()[0]) as client:
        assert client.ask("POST", "/", b"one").status == 200
    assert cluster.stop() == 0
    assert any(cluster.data_dir.glob("r*/data/snapshots/*")), "the hook has run"
    assert contents(project) == before
    assert "Read-only file system" in cluster.log()


@pytest.mark.slow
def test_another_version_does_not_execute_what_the_old_one_answered(clusters: Clusters, project: Path) -> None:
    command = (sys.executable, "app.py")
    cluster = clusters.start(command, project=project)
    with Client(cluster.urls()[0]) as client:
        assert client.ask("POST", "/", b"one").status == 200
    assert cluster.stop() == 0

    old = (project / "app.py").read_text()
    (project / "app.py").write_text(old.replace("VALUES (?)", "VALUES (upper(?))"))
    refused = Cluster(command, cluster.directory, project=project)
    assert refused.process.wait(30) == 3
    (line,) = [line for line in refused.log().splitlines() if line.startswith("error:")]
    assert line == (
        "error: app.py changed since the log here was last used, and what was asked since (commands: 1) would be"
        f" executed again by other rules: answered writes could vanish - {cluster.data_dir} - if it answers and"
        " stores them alike, failed ones too, add --keep-log; else have the old version take a last snapshot"
        " (docs/new-version.md); --fresh drops them"
    )
    anew = clusters.start(command, "--fresh", project=project)
    assert kept(anew) == [[]] * 3
    assert anew.stop() == 0

    (project / "app.py").write_text(old)
    assert kept(clusters.start(command, project=project)) == [[]] * 3, "nothing was asked of the other version"


@pytest.mark.slow
def test_another_version_goes_on_from_the_snapshots_of_a_clean_stop(clusters: Clusters, tmp_path: Path) -> None:
    project = tmp_path / "counter"
    shutil.copytree(Path(COMMANDS["counter-python"][1]).parent, project)
    command = (sys.executable, "app.py")
    cluster = clusters.start(command, "--snapshot", "http", project=project)
    for number, url in enumerate(cluster.urls(), 1):
        with Client(url) as client:
            assert client.ask("POST", "/integer", add(1)).value == number
    assert cluster.stop() == 0
    code = (project / "app.py").read_text()
    (project / "app.py").write_text(code.replace("self.value + step", "self.value + 10 * step"))
    newer = clusters.start(command, "--snapshot", "http", project=project)
    assert newer.app_values() == [3] * 3
    with Client(newer.urls()[0]) as client:
        assert client.ask("POST", "/integer", add(1)).value == 13
    newer.settled()
    newer.kill_everything()
    (project / "app.py").write_text(code)
    refused = Cluster(command, cluster.directory, "--snapshot", "http", project=project)
    assert refused.process.wait(30) == 3, "nobody took a snapshot of the last one"
