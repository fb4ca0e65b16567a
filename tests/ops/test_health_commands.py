"""`wait` and `doctor` on one machine. With hosts, they are in hosts/test_serve.py."""

import json
import socket
from pathlib import Path

import pytest
from tests.e2e.harness import Clusters
from tests.free_ports import free_port
from tests.ops.conftest import Outlive

from outlive.ops import health_commands
from outlive.ops.rundir import RunDirectory


def test_before_a_start_each_problem_has_a_hint(outlive: Outlive) -> None:
    with socket.create_server(("127.0.0.1", port := free_port())):
        Path("outlive.toml").write_text(f'port = {port}\nadmin_port = 0\napp_port = 0\nhost.tls = "none"')
        done = outlive("doctor", "--pre", "--json", "--files", ".", "--data-dir", "/proc/state", "--", "no-such")
    found = json.loads(done.out)
    assert done.code == 1
    assert {one["check"] for one in found if one["level"] == "failure"} >= {"ports", "command", "certificate", "fsync"}
    assert {one["check"] for one in found} >= {"clock", "disk", "open files", "inotify watches"}
    assert all(bool(one["hint"]) == (one["level"] != "ok") for one in found)


def test_a_run_is_awaited_and_checked(outlive: Outlive, home: Path) -> None:
    assert outlive("wait", "--for", "ready", "--timeout", "0").code == 5
    clusters = Clusters(home)
    try:
        cluster = clusters.start("counter-node", "--replicas", "1")
        at = ("--data-dir", str(cluster.data_dir))
        assert outlive("wait", *at).code == 0
        assert outlive("doctor", *at).out.startswith("√ r1: ready\n")
        assert "● ready" in outlive("status", "--admin", cluster.replica("r1").admin_url).out
        outlive("pause", "r1", *at)
        assert outlive("doctor", *at).code == 1
        assert "r1 is paused" in outlive("wait", "--timeout", "0", *at).err
        outlive("resume", "r1", *at)
    finally:
        clusters.stop()


def test_nobody_waits_for_a_run_that_has_ended(
    outlive: Outlive, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory = RunDirectory(tmp_path / "data")
    between_looks = [lambda: None, directory.claim, directory.release]
    monkeypatch.setattr("outlive.ops.health_commands.time.sleep", lambda _: between_looks.pop(0)())
    assert "error: the run has ended" in outlive("wait", "--data-dir", str(directory.path)).err
    assert not between_looks


def test_nobody_waits_while_an_earlier_version_runs_in_its_place(outlive: Outlive, tmp_path: Path) -> None:
    earlier = RunDirectory(tmp_path / "data" / "before-1")
    earlier.claim()
    done = outlive("wait", "--data-dir", str(tmp_path / "data"), "--timeout", "5")
    earlier.release()
    assert done.err.startswith("error: no run is going on")
    assert done.err.endswith(f"add --data-dir {earlier.path}\n")


def test_who_waits_is_told_why_a_service_does_not_come_up() -> None:
    row = {"name": "r2", "state": "starting", "why_not_up": "it has ended with exit code 1 - see why"}
    assert health_commands._why_late(row) == "does not come up: it has ended with exit code 1"


def test_who_waits_is_told_of_a_restore_that_failed() -> None:
    row = {"name": "r2", "state": "starting", "log_kept_why": "PUT /snapshot is answered with 500"}
    assert health_commands._why_late(row).endswith("has failed: PUT /snapshot is answered with 500")


def test_who_waits_is_told_each_reason_once() -> None:
    rows = [{"name": name, "state": state} for name, state in (("r1", "down"), ("r2", "paused"), ("r3", "down"))]
    assert health_commands._by_reason(rows) == "each of r1, r3 is down; r2 is paused"


@pytest.mark.parametrize(
    ("now", "seconds", "is_told"),
    [("r1 is at 7", 60, False), ("r1 is at 1,200", 1, False), ("r1 is at 1,200", 10, True), ("r2 is at 7", 1, True)],
)
def test_who_waits_is_told_new_figures_only_now_and_then(now: str, seconds: int, is_told: bool) -> None:
    assert health_commands._is_news(now, "r1 is at 7", seconds) == is_told


def test_the_doctor_says_why_a_replica_is_rebuilt() -> None:
    row = {"name": "r2", "state": "down", "why_rebuilt": "command 2 (POST /items): body"}
    assert health_commands._state_of(row).hint == row["why_rebuilt"]


def test_nobody_is_told_to_stop_copies_that_hold_what_snapshots_lack() -> None:
    trouble = "writes are refused: the body"
    assert "don't stop them" in health_commands._way_out(trouble, [{}, {"snapshots_suspected": True}])
    assert "don't stop them" not in health_commands._way_out(trouble, [{"snapshots_suspected": False}])
