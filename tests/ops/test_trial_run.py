"""A run that is tried and thrown away: it serves, loses what it is told to, and ends; or says why it did not start."""

import sys
from pathlib import Path

import pytest
from tests.ops.running import SERVICE, START_SECONDS_MAX

from outlive.errors import Misuse
from outlive.ops.client import ask
from outlive.ops.trial_run import Rows, TrialRun


def all_ready(rows: Rows) -> bool:
    return all(row["state"] == "ready" for row in rows)


def test_it_serves_loses_a_copy_and_ends(tmp_path: Path) -> None:
    (tmp_path / "home").mkdir()
    run = TrialRun(tmp_path / "home", tmp_path, ["--replicas", "1"], SERVICE)
    try:
        run.wait("replica that serves", START_SECONDS_MAX, all_ready)
        (before,) = run.rows()
        run.kill("r1", "app")
        run.wait(
            "new copy", START_SECONDS_MAX, lambda rows: all_ready(rows) and rows[0]["app_pid"] != before["app_pid"]
        )
        assert ask(run.directory.living().admin_url + "/status")["replicas"]
    finally:
        assert run.end() == 0


def test_a_copy_that_is_slow_to_die_is_not_taken_for_one_that_is_back(tmp_path: Path) -> None:
    (tmp_path / "home").mkdir()
    # The kernel frees a process's memory before it closes its sockets or tells its parent.
    large = "import runpy; held = b'x' * 2**29; runpy.run_module('http.server', run_name='__main__')"
    command = [sys.executable, "-c", large, "--bind", "127.0.0.1", "{port}"]
    run = TrialRun(tmp_path / "home", tmp_path, ["--replicas", "1"], command)
    try:
        run.wait("replica that serves", START_SECONDS_MAX, all_ready)
        (before,) = run.rows()
        run.kill("r1", "app")
        assert run.rows()[0]["app_pid"] != before["app_pid"]
    finally:
        run.end()


def test_one_that_has_refused_to_start_says_why(tmp_path: Path) -> None:
    (tmp_path / "home").mkdir()
    run = TrialRun(tmp_path / "home", tmp_path, ["--replicas", "0"], [sys.executable])
    with pytest.raises(Misuse, match="replicas"):
        run.wait("replica that serves", START_SECONDS_MAX, all_ready)
    run.end()
