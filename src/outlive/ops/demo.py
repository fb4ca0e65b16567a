"""`outlive demo`: a service loses its machine to kill -9, and nothing else. First by its files, then by requests.

It needs no answers, no network and no configuration: free ports, a temporary directory, real processes, and the same
`outlive run` that everybody uses. Everything it claims it has checked; a claim that fails makes the exit code 1, and
the replicas' logs are kept.
"""

import http.client
import json
import shutil
import signal
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from importlib import resources, util
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from rich.console import Console
from rich.text import Text

from outlive import limits
from outlive.errors import Broken, Misuse, NetworkRefused, OutliveError
from outlive.ops import client
from outlive.ops.rundir import RunDirectory
from outlive.ops.view import table
from outlive.ops.writers import Writers
from outlive.paths import exists

START_SECONDS_MAX = 20.0
RECOVERY_SECONDS_MAX = 20.0
WARM_UP_SECONDS = 2.0
WRITES_AFTER_A_KILL = 100
UNKNOWN_SECONDS_MAX = 5.0
"""By files, what became of a write may stay unknown: its client is told so each time, and goes on after this."""
OUTAGE_SECONDS_MAX = 2.0
"""P5: the loss of a leader costs at most this."""
_POLL_SECONDS = 0.05


class Demo:
    """The story, from start to verdict."""

    def __init__(self, console: Console) -> None:
        self._console = console
        self._home = Path(tempfile.mkdtemp(prefix="outlive-demo-"))
        self._data = self._home
        """Of the present run."""
        self._admin = ""
        self._lost: dict[str, Any] = {}
        """The replica that was killed last, as it was."""
        self._failures: list[str] = []

    def run(self) -> int:
        """Tell the story; returns 0 when every claim held."""
        started = time.monotonic()
        counter = counter_command()
        try:
            self._tell_of_files()
            self._tell_of_requests(counter)
        except OutliveError as error:
            self._check(False, str(error))
        self._say("")
        if self._failures:
            self._say(f"Failed: {len(self._failures)} of the claims above. Logs are in {self._home}", "bold red")
            return 1
        shutil.rmtree(self._home)
        self._say(f"All of it held, in {time.monotonic() - started:.0f} s. Try it:", "bold green")
        self._say("  outlive run --files DIRECTORY -- YOUR SERVICE", "bold green")
        return 0

    # --- by files ----------------------------------------------------------------------------------------------------

    def _tell_of_files(self) -> None:
        self._say("An ordinary service: a SQLite database, with ids and times of its own. It knows nothing of Outlive.")
        self._say("  outlive run --files data -- python ledger.py", "bold")
        (self._home / "project" / "data").mkdir(parents=True)
        shutil.copy(_app("counter/ledger.py"), self._home / "project")
        with self._running("files", ["--files", "data"], [sys.executable, "ledger.py"]):
            self._wait("replica that executes it", START_SECONDS_MAX, lambda rows: any(row["executes"] for row in rows))
            writers = Writers([row["client_url"] for row in self._rows()], UNKNOWN_SECONDS_MAX)
            self._say("Three clients write through all three replicas: +1, +1, +1 ... each under an Idempotency-Key.")
            with self._writing(writers):
                self._show(
                    f"{writers.acknowledged} writes so far. One replica executes the service, all have its files:"
                )
                name, pid = next((row["name"], row["app_pid"]) for row in self._rows() if row["executes"])
                gap = self._lose(writers, name, "which executes the service, and the service with it")
                successors = (row["name"] for row in self._rows() if row["executes"] and row["app_pid"] != pid)
                now = next(successors, "nobody")
                who = f"{now}, restarted and elected again," if now == name else now
                self._check(now != "nobody", f"{who} went on with its own copy of the files after {gap:.2f} s")
                self._wait_back(name)
            self._wait("equal replicas", RECOVERY_SECONDS_MAX, lambda rows: _agree(rows, "applied"))
        self._judge_files(writers)

    def _judge_files(self, writers: Writers) -> None:
        """Look into the database that each replica has on its own disk."""
        found = [changes_in(self._data / name / "data/files/image/ledger.db") for name in ("r1", "r2", "r3")]
        self._check(len(set(found)) == 1, f"changes in the database of each replica: {', '.join(map(str, found))}")
        told = f", of {writers.abandoned} clients were told that it is not known" if writers.abandoned else ""
        self._check(
            writers.acknowledged <= found[0] <= writers.acknowledged + writers.abandoned,
            f"{writers.acknowledged} writes were acknowledged{told}: none was lost, none done twice",
        )

    # --- by requests -------------------------------------------------------------------------------------------------

    def _tell_of_requests(self, command: list[str]) -> None:
        self._say("")
        self._say("Another keeps its state in memory. There all copies execute the same requests in the same order.")
        self._say(f"  outlive run -- {Path(command[0]).name} {Path(command[-1]).name}", "bold")
        (self._home / "empty").mkdir()
        with self._running("requests", [], command):
            writers = Writers([row["client_url"] for row in self._rows()])
            with self._writing(writers):
                name = next(row["name"] for row in self._rows() if row["role"] == "leader")
                gap = self._lose(writers, name, "which leads, and its copy of the service")
                self._check(gap <= OUTAGE_SECONDS_MAX, f"the others went on after {gap:.2f} s")
                self._wait_back(name)
            self._judge_requests(writers)

    def _judge_requests(self, writers: Writers) -> None:
        self._wait(
            "equal replicas", RECOVERY_SECONDS_MAX, lambda rows: _agree(rows, "applied") and _agree(rows, "digest")
        )
        self._show("Every copy on its own:")
        values = [counter_value(row["client_url"]) for row in self._rows()]
        self._check(len(set(values)) == 1, f"the three values are equal: {', '.join(map(str, values))}")
        self._check(writers.abandoned == 0, "every write was acknowledged in the end")
        self._check(
            set(values) == {writers.acknowledged},
            f"the value is the number of acknowledged writes, {writers.acknowledged}: none was lost, none done twice",
        )

    # --- either ------------------------------------------------------------------------------------------------------

    @contextmanager
    def _running(self, name: str, options: list[str], command: list[str]) -> Iterator[None]:
        """Run three replicas for the length of the block."""
        self._data, self._admin = self._home / name, ""
        ports = ["--replicas", "3", "--port", "0", "--admin-port", "0", "--app-port", "0", "--storage", "sync"]
        run = [sys.executable, "-P", "-m", "outlive", "run", *ports, *options, "--data-dir", str(self._data)]
        with (self._home / f"{name}.log").open("wb") as log:
            process = subprocess.Popen(
                [*run, "--", *command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self._home / ("project" if options else "empty"),
            )
        try:
            self._wait(
                "three replicas ready", START_SECONDS_MAX, lambda rows: all(row["state"] == "ready" for row in rows)
            )
            yield
        finally:
            self._check(_end(process) == 0, "the whole cluster drained and ended with exit code 0")

    @contextmanager
    def _writing(self, writers: Writers) -> Iterator[None]:
        """Have clients write for the length of the block."""
        writers.start()
        try:
            time.sleep(WARM_UP_SECONDS)
            yield
        finally:
            writers.stop()

    def _lose(self, writers: Writers, name: str, what: str) -> float:
        """Kill a replica, and watch the clients go on; return for how long no write was acknowledged."""
        self._lost = self._row(name)
        writers.longest_gap()
        count = writers.acknowledged
        self._say(f"kill -9: {name}, {what} ...", "bold yellow")
        client.ask(f"{self._admin}/replicas/{name}/kill?what=both", "POST")
        self._wait("writes", RECOVERY_SECONDS_MAX, lambda _: writers.acknowledged - count >= WRITES_AFTER_A_KILL)
        return writers.longest_gap()

    def _wait_back(self, name: str) -> None:
        """Wait until a replica that was killed is whole again."""

        def is_back(rows: list[dict[str, Any]]) -> bool:
            row = next(row for row in rows if row["name"] == name)
            return row["state"] == "ready" and row["sidecar_pid"] not in (None, self._lost["sidecar_pid"])

        self._wait(f"{name} back in service", RECOVERY_SECONDS_MAX, is_back)
        self._check(True, f"{name} came back by itself")

    def _wait(self, what: str, seconds: float, condition: Callable[[list[dict[str, Any]]], bool]) -> None:
        """Return once `condition` holds of the replicas; raises NetworkRefused when it does not in time."""
        deadline = time.monotonic() + seconds
        while True:
            try:
                if condition(self._rows()):
                    return
            except OutliveError:
                if self._admin and time.monotonic() > deadline:
                    raise
            if time.monotonic() > deadline:
                raise NetworkRefused(f"no {what} within {seconds:.0f} s", "read the logs")
            time.sleep(_POLL_SECONDS)

    def _rows(self) -> list[dict[str, Any]]:
        self._admin = self._admin or RunDirectory(self._data).living().admin_url
        rows: list[dict[str, Any]] = client.ask(f"{self._admin}/status", seconds=2 * limits.STATUS_SECONDS_MAX + 1)[
            "replicas"
        ]
        return rows

    def _row(self, name: str) -> dict[str, Any]:
        return next(row for row in self._rows() if row["name"] == name)

    def _say(self, text: str, style: str = "") -> None:
        self._console.print(Text(text, style), soft_wrap=True)

    def _show(self, text: str) -> None:
        self._say(text)
        self._console.print(table(self._rows()))

    def _check(self, held: bool, claim: str) -> None:
        self._console.print(Text.assemble(("  ✓ ", "green") if held else ("  ✗ ", "bold red"), claim), soft_wrap=True)
        if not held:
            self._failures.append(claim)


def counter_command() -> list[str]:
    """How to start the counter: in Python where uvicorn is installed, else in Node; raises Misuse without either."""
    if util.find_spec("uvicorn") is not None:
        return [sys.executable, str(_app("counter/app.py"))]
    if node := shutil.which("node"):
        return [node, str(_app("counter/app.js"))]
    raise Misuse("the demo's counter needs uvicorn - this Python has none", "install it: pip install uvicorn")


def counter_value(url: str) -> int:
    """The counter as one replica's front tells it; raises Broken when it does not."""
    connection = http.client.HTTPConnection(urlsplit(url).netloc, timeout=5)
    try:
        connection.request("GET", "/integer")
        return int(json.loads(connection.getresponse().read())["value"])
    except (OSError, http.client.HTTPException, ValueError, KeyError) as error:
        raise Broken(f"no counter value from {url}: {error!r}", "read the logs") from error
    finally:
        connection.close()


def changes_in(database: Path) -> int:
    """How many changes a ledger holds; raises Broken when it is damaged."""
    try:
        with closing(sqlite3.connect(database)) as ledger:
            (sound,) = ledger.execute("PRAGMA integrity_check").fetchone()
            (count,) = ledger.execute("SELECT COUNT(*) FROM changes").fetchone()
    except sqlite3.Error as error:
        raise Broken(f"{database}: {error}", "read the logs") from error
    if sound != "ok":
        raise Broken(f"{database}: {sound}", "read the logs")
    return int(count)


def _app(name: str) -> Path:
    """An example service: inside the installed package, or beside its sources."""
    packaged = Path(str(resources.files("outlive"))) / "_apps" / name
    return packaged if exists(packaged) else Path(__file__).parents[3] / "apps" / name


def _agree(rows: list[dict[str, Any]], key: str) -> bool:
    return rows[0][key] is not None and len({row[key] for row in rows}) == 1


def _end(process: subprocess.Popen[bytes]) -> int:
    process.send_signal(signal.SIGTERM)
    try:
        return process.wait(limits.DRAIN_SECONDS_MAX + 5)
    except subprocess.TimeoutExpired:
        process.kill()
        return process.wait()
