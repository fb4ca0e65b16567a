"""Measures this checkout against another commit, and against itself with `--answers first` and with no comparison.

    python -m bench.versions COMMIT [--seconds 2] [--rounds 5]

All four clusters run all the time, and take turns at each load. The machine's speed drifts within a minute, so two
whole runs of `bench.run` can't be compared. A single client goes to the leader.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from typing import NamedTuple

from bench import report
from bench.load import Kind, Target, put_load
from bench.machine import require
from bench.sides import COMMANDS, ROOT, Outlive, cluster, wait_until

from outlive.errors import Broken, Misuse, OutliveError

LOADS: tuple[tuple[Kind, int], ...] = (("write", 1), ("write", 64), ("read", 1), ("read", 64))
PIPELINE = ("--pipeline", "64")
MISSING_NAME = "import socket\nsocket.TCP_NOTSENT_LOWAT = 25\n"
"""Old commits take it from `socket`, and conda's Python lacks it there."""


class Sample(NamedTuple):
    """One short run."""

    rate: float
    p50: float
    cpu_us: float


class Row(NamedTuple):
    """Medians over the rounds. `of_commit` is taken within each."""

    kind: str
    clients: int
    side: str
    per_s: float
    of_commit: float
    p50_ms: float
    sidecars_cpu_us: float


def source_of(commit: str, directory: Path) -> Path:
    """Unpack the package as that commit has it."""
    packed = subprocess.run(["git", "-C", ROOT, "archive", commit, "src"], capture_output=True, check=False)
    if packed.returncode:
        raise Misuse(f"git knows no commit {commit}", "name one that `git log` shows")
    subprocess.run(["tar", "-C", directory, "-x"], input=packed.stdout, check=True)
    append(directory / "src/outlive/__init__.py", MISSING_NAME)
    return directory / "src"


def without_comparison(directory: Path) -> Path:
    """Copy the package, and have its sidecars load `bench.uncompared`."""
    package = shutil.copytree(ROOT / "src/outlive", directory / "uncompared/outlive")
    shutil.copy(ROOT / "bench/uncompared.py", package)
    append(package / "replica/wiring.py", "import outlive.uncompared\n")
    return package.parent


def append(module: Path, code: str) -> None:
    module.write_text(module.read_text() + code)


@contextmanager
def clusters(commit: str, directory: Path) -> Iterator[dict[str, Outlive]]:
    sides = {
        commit: (source_of(commit, directory), PIPELINE),
        "uncompared": (without_comparison(directory), PIPELINE),
        "first": (ROOT / "src", (*PIPELINE, "--answers", "first")),
        "majority": (ROOT / "src", PIPELINE),
    }
    with ExitStack() as stack:
        running = {}
        for number, (name, (source, options)) in enumerate(sides.items()):
            (home := directory / str(number)).mkdir()
            running[name] = stack.enter_context(cluster(COMMANDS["python"], options, home, PYTHONPATH=str(source)))
        yield running


def measure(outlive: Outlive, kind: Kind, clients: int, seconds: int) -> Sample:
    side = outlive.side()
    targets = side.targets(clients) if clients > 1 else [Target(outlive.row(outlive.leader())["client_url"], 1)]
    before = side.cpu_seconds()["sidecars"]
    load = put_load(targets, kind, seconds)
    wait_until(lambda: outlive.is_ready() and outlive.backlog() == 0, "the slowest replica has caught up")
    if load.refused or load.failed:
        raise Broken("some requests were not answered with 2xx", "such figures would count for nothing")
    spent = side.cpu_seconds()["sidecars"] - before
    return Sample(load.requests / load.seconds, load.percentile(0.5), spent * 1e6 / load.requests)


def rows(kind: Kind, clients: int, samples: Mapping[str, Sequence[Sample]]) -> Iterator[Row]:
    first = next(iter(samples.values()))
    for name, own in samples.items():
        rate, p50, cpu_us = map(median, zip(*own, strict=True))
        ratio = median(mine.rate / theirs.rate for mine, theirs in zip(own, first, strict=True))
        yield Row(kind, clients, name, rate, ratio, p50, cpu_us)


def measure_all(commit: str, seconds: int, rounds: int) -> list[Row]:
    samples: dict[tuple[Kind, int], dict[str, list[Sample]]] = {load: defaultdict(list) for load in LOADS}
    with tempfile.TemporaryDirectory(prefix="outlive-bench-") as home, clusters(commit, Path(home)) as sides:
        for outlive in sides.values():
            measure(outlive, "write", 64, 1)  # to warm up
        for number in range(rounds):
            report.say(f"round {number + 1} of {rounds}")
            for load in LOADS:
                for name, outlive in sides.items():
                    samples[load][name].append(measure(outlive, *load, seconds))
    return [row for load in LOADS for row in rows(*load, samples[load])]


def main() -> int:
    """Measure and report; returns the exit code."""
    parser = argparse.ArgumentParser(prog="bench.versions", description=(__doc__ or "").split("\n")[0])
    parser.add_argument("commit")
    parser.add_argument("--seconds", type=int, default=2, help="length of one run")
    parser.add_argument("--rounds", type=int, default=5, help="runs of which the median is taken")
    options = parser.parse_args()
    try:
        require("wrk", "git")
        print(report.columns(measure_all(options.commit, options.seconds, options.rounds)))
    except OutliveError as error:
        print(f"error: {error}", file=sys.stderr)
        return error.exit_code
    return 0


if __name__ == "__main__":
    sys.exit(main())
