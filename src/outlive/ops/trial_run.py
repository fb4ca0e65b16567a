"""A run of its own for whoever shows or tries something: on free ports, with data that nobody needs afterwards."""

import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from outlive import limits
from outlive.errors import Misuse, NetworkRefused, OutliveError
from outlive.ops import client
from outlive.ops.rundir import RunDirectory

Rows = list[dict[str, Any]]
_FREE_PORTS = ("--port", "0", "--admin-port", "0", "--app-port", "0")
_POLL_SECONDS = 0.05
_NOTICE_SECONDS_MAX = 30.0


class TrialRun:
    """`outlive run` with these options, started in `project`; `home` is for its data and its log."""

    def __init__(self, home: Path, project: Path, options: Sequence[str], command: Sequence[str]) -> None:
        self.directory = RunDirectory(home)
        self._log = home / "run.log"
        self._admin = ""
        words = ["run", *_FREE_PORTS, *options, "--data-dir", str(home), "--", *command]
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", "outlive", *words],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=project,
            )

    @property
    def url(self) -> str:
        """Where clients come to any replica."""
        return self.directory.living().url

    def rows(self) -> Rows:
        """Return what is known of each replica. Raises OutliveError."""
        self._admin = self._admin or self.directory.living().admin_url
        rows: Rows = client.ask(f"{self._admin}/status", seconds=2 * limits.STATUS_SECONDS_MAX + 1)["replicas"]
        return rows

    def wait(self, what: str, seconds: float, condition: Callable[[Rows], bool]) -> None:
        """Return once `condition` holds of the replicas.

        Raises NetworkRefused if it doesn't in time, and Misuse if the run has ended.
        """
        late = time.monotonic() + seconds
        while True:
            try:
                if condition(self.rows()):
                    return
            except OutliveError:
                if self._admin and time.monotonic() > late:
                    raise
            if self._process.poll() is not None:
                raise Misuse(self._log.read_text(errors="replace").strip().rpartition("\n")[2].removeprefix("error: "))
            if time.monotonic() > late:
                raise NetworkRefused(f"no {what} within {seconds:.0f} s", f"read {self._log}")
            time.sleep(_POLL_SECONDS)

    def kill(self, name: str, what: str) -> None:
        """Kill a replica's `app`, `sidecar` or `both`, and return once the status shows it.

        For a moment the status still calls the replica ready. Whoever waits for its return would not wait at all.
        """
        living = {row["app_pid"] for row in self.rows() if row["name"] == name} - {None}
        client.ask(f"{self._admin}/replicas/{name}/kill?what={what}", "POST")
        self.wait(f"end of {name}", _NOTICE_SECONDS_MAX, lambda rows: living.isdisjoint(row["app_pid"] for row in rows))

    def end(self) -> int:
        """Drain it, and return its exit code."""
        self._process.send_signal(signal.SIGTERM)
        try:
            return self._process.wait(limits.DRAIN_SECONDS_MAX + 5)
        except subprocess.TimeoutExpired:
            self._process.kill()
            return self._process.wait()
