"""One `outlive run` in a process of its own, as the tests of this room see it from outside."""

import contextlib
import functools
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import psutil

from outlive.errors import OutliveError
from outlive.ops.client import ask
from outlive.ops.procs import die_with_parent
from outlive.ops.rundir import RunDirectory

SERVICE = (sys.executable, "-m", "http.server", "--bind", "127.0.0.1", "{port}")
START_SECONDS_MAX = 30.0
Rows = dict[str, dict[str, Any]]


class Running:
    """One `outlive run` in a process of its own."""

    def __init__(self, path: Path, *options: str, command: Sequence[str] = SERVICE) -> None:
        self.directory = RunDirectory(path / "d")
        self.log = path / "run.log"
        free = ["--port", "0", "--admin-port", "0", "--app-port", "0", "--data-dir", str(self.directory.path)]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "outlive", "run", *free, *options, "--", *command],
                stdout=log,
                stderr=log,
                cwd=path,
                preexec_fn=functools.partial(die_with_parent, signal.SIGTERM, os.getpid()),
            )

    def rows(self) -> Rows:
        return {row["name"]: row for row in self.ask("/status")["replicas"]}

    def ask(self, path: str, method: str = "GET") -> dict[str, Any]:
        return ask(self.directory.living().admin_url + path, method, seconds=5)

    def wait(self, condition: Callable[[Rows], object], seconds_max: float = START_SECONDS_MAX) -> Rows:
        """Poll until `condition` holds of the replicas; fails with the run's log."""
        deadline = time.monotonic() + seconds_max
        while time.monotonic() < deadline and self.process.poll() is None:
            try:
                rows = self.rows()
            except OutliveError:
                rows = {}
            if rows and condition(rows):
                return rows
            time.sleep(0.05)
        raise AssertionError(self.log.read_text())

    def kill(self) -> None:
        """End it and all that it started: what is paused would not notice by itself."""
        with contextlib.suppress(psutil.NoSuchProcess):
            family = psutil.Process(self.process.pid).children(recursive=True)
            self.process.kill()
            for process in family:
                with contextlib.suppress(psutil.NoSuchProcess):
                    process.kill()
        self.process.wait()


def all_in(state: str) -> Callable[[Rows], bool]:
    return lambda rows: all(row["state"] == state for row in rows.values())
