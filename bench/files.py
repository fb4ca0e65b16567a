"""Measures what it costs to replicate a service by its files: each runs bare, and by files, in turns, in one run.

    python -m bench.files [fastapi] [pocketbase] [postgresql]

A request is one of HTTP, or a transaction of pgbench. Clients come to all replicas alike, so two in three are brought
to the one that executes; a single one comes there itself. As in `bench.run`, only ratios taken in one run count. The
bars are for FastAPI. Results go to bench/results as JSON. It refuses to start without what the services need.
"""

import argparse
import os
import shutil
import sqlite3
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from itertools import accumulate
from pathlib import Path
from statistics import median
from typing import NamedTuple

import psutil
from bench import report
from bench.load import Kind, Load, Target, put_load
from bench.machine import calibration_ms, machine, require, software, steadiness
from bench.report import Bar, at_least, at_most, say
from bench.sides import Outlive, Side, cluster, free_port, process, wait_until
from tests.services.losses import FILES, listens
from tests.services.subjects import ask_postgresql, prepare_pocketbase, prepare_postgresql, wait_postgresql

from outlive.errors import OutliveError
from outlive.records import record_count
from outlive.storage.environment import MEMBERSHIP_KEY, META_KEY, open_environment

KINDS: tuple[Kind, ...] = ("write", "read")
BUSIEST = 64
WARM_UP_SECONDS = 1


class Subject(NamedTuple):
    """A service, and what is asked of it."""

    prepare: Callable[[Path], Sequence[str]]
    """Makes the project, and returns how the service is started there."""
    load: Callable[[Sequence[Target], Kind, int], Load]
    """Puts load on it for so many seconds."""
    options: tuple[str, ...] = ()
    rounds: int = 1


class Sample(NamedTuple):
    """One short run of one side."""

    kind: Kind
    connections: int
    load: Load
    cpu: dict[str, float]
    """Seconds, by kind of process."""
    indexes: tuple[int, int]
    """Of the log, before and after."""
    calibration_ms: float

    @property
    def rate(self) -> float:
        return self.load.requests / self.load.seconds

    def cpu_us(self, *kinds: str) -> float:
        """Return the processor time of a request."""
        return sum(self.cpu[kind] for kind in kinds) * 1e6 / self.load.requests


class Row(NamedTuple):
    """Medians over the rounds. `of_bare` is taken within each."""

    service: str
    kind: str
    clients: int
    bare_per_s: float
    files_per_s: float
    of_bare: float
    bare_p50_ms: float
    files_p50_ms: float
    files_p99_ms: float
    bare_cpu_us: float
    """Of one request."""
    service_cpu_us: float
    sidecars_cpu_us: float
    log_bytes: float
    errors: int


# --- services --------------------------------------------------------------------------------------------------------


def prepare_ledger(project: Path) -> Sequence[str]:
    shutil.copy(Path(__file__).with_name("ledger.py"), project)
    (project / FILES).mkdir()
    return sys.executable, "-m", "uvicorn", "--port", "{port}", "--no-access-log", "ledger:app"


def prepare_tasks(project: Path) -> Sequence[str]:
    """Let anybody add tasks."""
    command = prepare_pocketbase(project)
    with closing(sqlite3.connect(project / FILES / "data.db")) as database, database:
        database.execute("UPDATE _collections SET createRule = '' WHERE name = 'tasks'")
    return command


TASKS: Mapping[Kind, tuple[str, ...]] = {
    "write": ("/api/collections/tasks/records", '{"title":"measure"}'),
    "read": ("/api/collections/tasks/records?perPage=1&skipTotal=1",),
}


def pgbench(targets: Sequence[Target], kind: Kind, seconds: int) -> Load:
    """Have pgbench change a row and add one, or read one."""
    script = {"write": "simple-update", "read": "select-only"}[kind]
    with tempfile.TemporaryDirectory() as place:

        def run(target: Target) -> None:
            address = target.url.removeprefix("http://")
            log = f"--log-prefix={place}/{address}"
            size = ("-c", str(target.connections), "-T", str(seconds))
            wait_postgresql(address)
            ask_postgresql("pgbench", address, "-n", "-b", script, *size, "-l", log)

        with ThreadPoolExecutor() as pool:
            list(pool.map(run, targets))
        lines = [line for log in Path(place).iterdir() for line in log.read_text().splitlines()]
    return Load(len(lines), seconds, 0, 0, Counter(int(line.split()[2]) for line in lines))


SUBJECTS = {
    "fastapi": Subject(prepare_ledger, put_load, rounds=3),
    "pocketbase": Subject(prepare_tasks, partial(put_load, requests=TASKS)),
    "postgresql": Subject(prepare_postgresql, pgbench, ("--protocol", "tcp")),
}


# --- both sides ------------------------------------------------------------------------------------------------------


@contextmanager
def both_sides(subject: Subject, directory: Path) -> Iterator[tuple[list[Side], Outlive]]:
    """Run a service bare and by files for the length of the block."""
    project, place = directory / "project", directory / "bare"
    project.mkdir()
    with (directory / "prepare.log").open("wb") as log, printing_to(log.fileno()):
        command = subject.prepare(project)
    subprocess.run(["cp", "-a", project, place], check=True)
    port = free_port()
    words = [word.replace("{port}", str(port)).replace("{files}", str(place / FILES)) for word in command]
    with (
        (directory / "bare.log").open("wb") as log,
        process(words, log.fileno(), place) as bare,
        cluster(command, ("--files", FILES, *subject.options), directory, project) as outlive,
    ):
        wait_until(lambda: listens(port), "the bare service listens")
        wait_until(lambda: any(row["executes"] for row in outlive.replicas()), "a replica executes the service")
        rows = sorted(outlive.replicas(), key=lambda row: not row["executes"])
        processes = {
            "service": family(rows[0]["app_pid"]),
            "sidecars": tuple(psutil.Process(row["sidecar_pid"]) for row in rows),
        }
        yield (
            [
                Side("bare", (f"http://127.0.0.1:{port}",), True, {"service": family(bare.pid)}),
                Side("files", tuple(row["client_url"] for row in rows), True, processes),
            ],
            outlive,
        )


@contextmanager
def printing_to(log: int) -> Iterator[None]:
    """Have all that is printed go to a file, also by other programs."""
    own = [(number, os.dup(number)) for number in (1, 2)]
    try:
        for number, _ in own:
            os.dup2(log, number)
        yield
    finally:
        for number, copy in own:
            os.dup2(copy, number)
            os.close(copy)


def family(pid: int) -> tuple[psutil.Process, ...]:
    process = psutil.Process(pid)
    return process, *process.children(recursive=True)


def log_sizes(replica: Path) -> list[int]:
    """Return how many bytes the log of a replica that has ended takes up to each index."""
    sizes = [0]
    with open_environment(replica / "data" / "log", readonly=True) as log, log.begin(buffers=True) as records:
        for key, record in records.cursor():
            if key not in (META_KEY, MEMBERSHIP_KEY) and (count := record_count(record)):
                sizes += [len(record), *[0] * (count - 1)]
    return [*accumulate(sizes)]


# --- measuring -------------------------------------------------------------------------------------------------------


def measure_service(name: str, seconds: int, directory: Path) -> tuple[list[Row], list[float]]:
    """Return the rows of a service, and how steady the machine was."""
    subject = SUBJECTS[name]
    samples: dict[str, list[Sample]] = {"bare": [], "files": []}
    with both_sides(subject, directory) as (sides, outlive):
        for side in sides:
            for kind in KINDS:
                subject.load(side.targets(BUSIEST), kind, WARM_UP_SECONDS)
        for number in range(subject.rounds):
            for kind in KINDS:
                for connections in (1, BUSIEST):
                    for side in sides:
                        sample = measure(side, subject, kind, connections, seconds, outlive)
                        samples[side.name].append(sample)
                        say(f"{name}, round {number + 1}, {kind} at {connections}, {side.name}: {sample.rate:.0f}/s")
    sizes = log_sizes(directory / "data" / "r1")
    places = dict.fromkeys((sample.kind, sample.connections) for sample in samples["bare"])
    rows = [row(name, of(samples["bare"], place), of(samples["files"], place), sizes) for place in places]
    return rows, [sample.calibration_ms for side in samples.values() for sample in side]


def measure(side: Side, subject: Subject, kind: Kind, connections: int, seconds: int, outlive: Outlive) -> Sample:
    """Put one load on one side, and wait until the slowest replica has caught up with it."""
    calibration = calibration_ms()
    before, index_before = side.cpu_seconds(), outlive.replicas()[0]["applied"]
    load = subject.load(side.targets(connections), kind, seconds)
    wait_until(lambda: outlive.backlog() == 0, "the slowest replica has caught up")
    after, index = side.cpu_seconds(), outlive.replicas()[0]["applied"]
    cpu = {name: after[name] - before[name] for name in after}
    return Sample(kind, connections, load, cpu, (index_before, index), calibration)


def of(samples: Sequence[Sample], place: tuple[Kind, int]) -> list[Sample]:
    return [sample for sample in samples if (sample.kind, sample.connections) == place]


def row(service: str, bare: Sequence[Sample], files: Sequence[Sample], sizes: Sequence[int]) -> Row:
    return Row(
        service=service,
        kind=bare[0].kind,
        clients=bare[0].connections,
        bare_per_s=median(sample.rate for sample in bare),
        files_per_s=median(sample.rate for sample in files),
        of_bare=median(mine.rate / theirs.rate for mine, theirs in zip(files, bare, strict=True)),
        bare_p50_ms=median(sample.load.percentile(0.5) for sample in bare),
        files_p50_ms=median(sample.load.percentile(0.5) for sample in files),
        files_p99_ms=median(sample.load.percentile(0.99) for sample in files),
        bare_cpu_us=median(sample.cpu_us("service") for sample in bare),
        service_cpu_us=median(sample.cpu_us("service") for sample in files),
        sidecars_cpu_us=median(sample.cpu_us("sidecars") for sample in files),
        log_bytes=median((sizes[s.indexes[1]] - sizes[s.indexes[0]]) / s.load.requests for s in files),
        errors=sum(sample.load.refused + sample.load.failed for sample in [*bare, *files]),
    )


def bars(rows: Sequence[Row]) -> list[Bar]:
    at = {(row.kind, row.clients): row for row in rows if row.service == "fastapi"}
    if not at:
        return []
    write, read = at["write", 1], at["read", 1]
    return [
        at_least(f"writes at {BUSIEST} connections, of bare", 0.6, at["write", BUSIEST].of_bare),
        at_least(f"reads at {BUSIEST} connections, of bare", 0.9, at["read", BUSIEST].of_bare),
        at_most("latency added to a lone write, p50, ms", 2.5, write.files_p50_ms - write.bare_p50_ms),
        at_most("latency added to a lone read, p50, ms", 0.5, read.files_p50_ms - read.bare_p50_ms),
        at_most("log for a lone write of a small row, bytes", 6 * 1024, write.log_bytes),
        at_most("errors", 0, sum(row.errors for row in rows)),
    ]


def main() -> int:
    """Measure and report; returns the exit code."""
    parser = argparse.ArgumentParser(prog="bench.files", description=(__doc__ or "").split("\n")[0])
    parser.add_argument(
        "subjects", nargs="*", metavar="service", help=f"of {', '.join(SUBJECTS)}; all if none is given"
    )
    parser.add_argument("--seconds", type=int, default=3, help="length of one run")
    parser.add_argument("--dir", type=Path, help="where the log is written meanwhile, on the disk to be measured")
    parser.add_argument("--out", type=Path, default=report.RESULTS)
    options = parser.parse_args()
    if unknown := set(options.subjects) - set(SUBJECTS):
        parser.error(f"no such service: {', '.join(sorted(unknown))}")
    try:
        require("wrk")
        measure_and_report(options)
    except OutliveError as error:
        print(f"error: {error}", file=sys.stderr)
        return error.exit_code
    return 0


def measure_and_report(options: argparse.Namespace) -> None:
    rows: list[Row] = []
    calibrations: list[float] = []
    for name in options.subjects or SUBJECTS:
        with tempfile.TemporaryDirectory(prefix="outlive-bench-", dir=options.dir) as directory:
            Path(directory).chmod(0o755)  # PostgreSQL runs as another user
            about = {"machine": machine(Path(directory)), "settings": software("auto") | {"storage": "sync"}}
            found = measure_service(name, options.seconds, Path(directory))
        rows += found[0]
        calibrations += found[1]
    about["beside"] = {"calibration loop": steadiness(calibrations)}
    print(*(f"{name}: {value}" for part in about.values() for name, value in part.items()), sep="\n")
    print("", report.columns(rows), "", report.verdicts(bars(rows)), sep="\n")
    options.out.mkdir(parents=True, exist_ok=True)
    report.write_json(options.out / "files.json", about, rows, bars(rows))
    print(f"\nwritten: {options.out}/files.json")


if __name__ == "__main__":
    sys.exit(main())
