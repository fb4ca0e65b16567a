"""`outlive files` and `outlive exec`, as an operator types them beside a run."""

import itertools
import os
import pty
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import psutil
import pytest
from tests.e2e.harness import Client, Cluster, Clusters, eventually
from tests.e2e.test_files import COMMAND, executing, read, write
from tests.free_ports import free_port

ADD = (
    "import sqlite3; sqlite3.connect('data/notes.db', isolation_level=None).execute('INSERT INTO notes VALUES (1,2,3)')"
)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    project = tmp_path_factory.mktemp("project")
    (project / "data").mkdir()
    started = Clusters(project.parent / "run")
    yield started.start(COMMAND, "--files", "data", project=project)
    started.stop()


def words(cluster: Cluster, *command: str) -> list[str]:
    at = command.index("--") if "--" in command else len(command)
    data_dir = ("--data-dir", str(cluster.data_dir))
    return [sys.executable, "-m", "outlive", *command[:at], *data_dir, *command[at:]]


def outlive(cluster: Cluster, *command: str, text: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(words(cluster, *command), capture_output=True, text=True, input=text, timeout=60)


@contextmanager
def ending(process: subprocess.Popen[bytes]) -> Iterator[None]:
    """See that a failure ends the process, for which everybody waits."""
    try:
        yield
    finally:
        process.kill()


def test_a_command_runs_as_the_service_does(cluster: Cluster) -> None:
    assert write(cluster, "one")
    script = "cat; ls {files}; echo $PORT; exit 3"
    done = outlive(cluster, "exec", "--", "sh", "-c", script, text="hello\n")
    replica = cluster.replica(executing(cluster))
    assert done.stdout.split() == ["hello", "notes.db", "notes.db-shm", "notes.db-wal", replica.app_url.split(":")[-1]]
    assert (done.returncode, done.stderr) == (3, "")
    assert outlive(cluster, "exec", "--", sys.executable, "-c", ADD).returncode == 0
    cluster.kill(replica.name, "app", "sidecar")
    assert eventually(lambda: read(cluster), 30, "the service is back") == ["one", "2"]


def test_a_command_has_the_terminal_of_its_caller(cluster: Cluster) -> None:
    """Ctrl-C reaches it, too."""
    ask = "import getpass, time; print(getpass.getpass('secret? ')[::-1], flush=True); time.sleep(100)"
    terminal, its_end = pty.openpty()
    command = ["setsid", "--ctty", *words(cluster, "exec", "--", sys.executable, "-c", ask)]
    caller = subprocess.Popen(command, stdin=its_end, stdout=its_end, stderr=its_end)
    os.close(its_end)
    shown = b""
    for expected, typed in ((b"secret? ", b"drowssap\n"), (b"password", b"\x03")):
        while expected not in shown:
            shown += os.read(terminal, 1000)
        os.write(terminal, typed)
    assert b"drowssap" not in shown
    assert caller.wait() == 128 + signal.SIGINT
    os.close(terminal)


def test_a_command_ends_with_its_caller(cluster: Cluster) -> None:
    with subprocess.Popen(
        words(cluster, "exec", "--", "sh", "-c", "echo $$; sleep 100"), stdout=subprocess.PIPE
    ) as caller:
        assert caller.stdout is not None
        pid = int(caller.stdout.readline())
        caller.kill()
    eventually(lambda: not Path(f"/proc/{pid}").exists(), 10, "it has ended")


def write_unseen(file: Path, data: bytes, sidecar: psutil.Process) -> None:
    """Write by a link that nobody watches, and set the time back before the sidecar can look at it."""
    link, before = file.parent.with_name("link"), file.stat()
    sidecar.suspend()
    try:
        eventually(lambda: sidecar.status() == psutil.STATUS_STOPPED, 10, "the sidecar stands still")
        link.hardlink_to(file)
        link.write_bytes(data)
        os.utime(link, ns=(before.st_atime_ns, before.st_mtime_ns))
        link.unlink()
    finally:
        sidecar.resume()


def test_a_replica_that_ends_leaves_nothing_behind(cluster: Cluster) -> None:
    """Not even a write that nothing has told of."""
    cluster.wait_ready()
    assert write(cluster, "before")
    assert outlive(cluster, "exec", "--", "sh", "-c", "printf soon >data/mapped").returncode == 0
    lost = cluster.replica(executing(cluster))
    files = [cluster.data_dir / name / "data" / "files" / "image" / "mapped" for name in ("r1", "r2", "r3")]
    eventually(lambda: all(file.exists() and file.read_bytes() == b"soon" for file in files), 30, "all have it")
    program = words(cluster, "exec", "--", "sh", "-c", "echo; sleep 100")
    with subprocess.Popen(program, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as caller, ending(caller):
        assert caller.stdout is not None
        caller.stdout.readline()
        write_unseen(cluster.data_dir / lost.name / "work" / "mapped", b"late", psutil.Process(lost.sidecar_pid))
        assert write(cluster, "after")
        assert not any(b"late" in file.read_bytes() for file in files)
        assert lost.sidecar_pid is not None
        os.kill(lost.sidecar_pid, signal.SIGTERM)
        assert caller.wait(20) == 2
        eventually(lambda: all(b"late" in file.read_bytes() for file in files), 20, "all have it")


def test_files_come_out_and_go_in(cluster: Cluster, tmp_path: Path) -> None:
    cluster.wait_ready()
    assert write(cluster, "old")
    out = tmp_path / "out"
    assert outlive(cluster, "files", "export", str(out)).returncode == 0
    again = outlive(cluster, "files", "export", str(out))
    assert (again.returncode, again.stdout) == (2, "")
    assert again.stderr == f"error: something is there already - {out} - name a new directory, or move it away\n"
    with closing(sqlite3.connect(out / "notes.db")) as database, database:
        assert ("old",) in database.execute("SELECT text FROM notes").fetchall()
        database.execute("DELETE FROM notes")
        database.execute("INSERT INTO notes VALUES (1, 'new', 0)")
    with Client(cluster.urls()[0]) as client:
        client.ask("GET", "/")
        done = outlive(cluster, "files", "import", str(out))
        assert done.returncode == 0, done.stderr
        assert done.stderr == f"the service has the files of {out}; those before are in {out}.before\n"
        assert client.ask("GET", "/").body == b'["new"]'
    assert write(cluster, "newer")
    with closing(sqlite3.connect(f"{out}.before/notes.db")) as database:
        assert ("old",) in database.execute("SELECT text FROM notes").fetchall()


def test_a_file_that_is_left_beside_the_replicated_ones_is_named(cluster: Cluster) -> None:
    assert outlive(cluster, "exec", "--", "touch", "app.log", "data/kept", "upload").returncode == 0
    eventually(lambda: "place/upload" in cluster.log(), 30, "it is named")
    assert not any(name in cluster.log() for name in ("app.log", "data/kept"))


def test_nothing_is_answered_once_the_link_to_the_files_was_replaced(cluster: Cluster) -> None:
    assert write(cluster, "kept")
    assert outlive(cluster, "exec", "--", "sh", "-c", "rm data; mkdir data; echo lost >data/note").returncode == 2
    eventually(lambda: "the service has replaced data" in cluster.log(), 10, "it is named")
    assert "kept" in eventually(lambda: read(cluster), 30, "the service is back")


@pytest.mark.slow
def test_a_service_that_outlived_its_run_is_ended_by_the_next(tmp_path: Path) -> None:
    (tmp_path / "project" / "data").mkdir(parents=True)
    started, wrapped = Clusters(tmp_path), ("sh", "-c", '"$@"; true', "sh", *COMMAND)
    options = ("--files", "data", "--replicas", "1", "--app-port", str(free_port() - 1))
    try:
        first = started.start(wrapped, *options, project=tmp_path / "project")
        assert write(first, "one")
        pids = (first.process.pid, first.replica("r1").sidecar_pid)
        for number, pid in itertools.product((signal.SIGSTOP, signal.SIGKILL), filter(None, pids)):
            os.kill(pid, number)
        first.process.wait()
        second = started.start(wrapped, *options, project=tmp_path / "project")
        assert outlive(second, "kill", "leader", "--app").stderr == "r1: kill app\n"
        assert eventually(lambda: read(second), 30, "the service is back") == ["one"]
    finally:
        started.stop()
