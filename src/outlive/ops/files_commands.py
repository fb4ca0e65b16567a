"""What an operator does with the files of a running service: `outlive files export`, `files import`, and `exec`."""

import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

import typer

from outlive import limits
from outlive.errors import Misuse
from outlive.ops.hatch import Done, Errand, Execute, Export, Import, Spot, hand_in
from outlive.ops.hosts import seat
from outlive.ops.options import DataDir, ask, run_directory
from outlive.paths import exists

app = typer.Typer(no_args_is_help=True, help="Move the files of a running service out and in.")

PAUSE_SECONDS = 0.2
NOT_LEADER = Misuse("this host does not execute the service by its files", "go to the leader: see `outlive status`")


@app.command("export")
def take_out(
    directory: Annotated[Path, typer.Argument(help="A new directory, or an empty one.", show_default=False)],
    data_dir: DataDir = None,
) -> None:
    """Copy the service's files to a directory, as they are at one moment: a service can start on them."""
    _do(data_dir, Export(Spot.of(directory)))
    print(f"the service's files are in {directory}", file=sys.stderr)


@app.command("import")
def replace(
    directory: Annotated[Path, typer.Argument(help="It holds the new files, and is only read.", show_default=False)],
    before: Annotated[
        Path | None,
        typer.Option("--before", help="Where those go that the service has.", show_default="DIRECTORY.before"),
    ] = None,
    data_dir: DataDir = None,
) -> None:
    """Have other files take the place of the service's, at all replicas. The service starts anew with them."""
    aside = before or directory.with_name(f"{directory.name}.before")
    _do(data_dir, Import(Spot.of(directory), Spot.of(aside)))
    print(f"the service has the files of {directory}; those before are in {aside}", file=sys.stderr)


def execute(
    command: Annotated[list[str], typer.Argument(help="The command, after --; {port} and {files} are the service's.")],
    data_dir: DataDir = None,
) -> int:
    """Run a command on the files of a running service: a migration, say, or a shell of its database.

    It runs where the service does, and as that would. Once it has ended, the other replicas have what it changed.
    """
    code = _do(data_dir, Execute(command))
    return 128 - code if code < 0 else code


def _do(data_dir: Path | None, errand: Errand) -> int:
    """Have the replica do it that can. Raises Misuse."""
    until = time.monotonic() + limits.LEADERLESS_SECONDS_MAX
    while True:
        answers = []
        for replica in _replicas(data_dir):
            answer = hand_in(replica, errand)
            if isinstance(answer, Done):
                return answer.value
            if not answer.elsewhere:
                raise Misuse(answer.what, answer.hint)
            answers.append(answer)
        if time.monotonic() > until:
            takes_leader = _is_host(data_dir) and not isinstance(errand, Export)
            raise NOT_LEADER if takes_leader else Misuse(answers[-1].what, answers[-1].hint)
        time.sleep(PAUSE_SECONDS)


def _is_host(data_dir: Path | None) -> bool:
    return exists(run_directory(data_dir).path / "data" / seat.FILE)


def _replicas(data_dir: Path | None) -> Iterator[Path]:
    """Yield the data directories of the replicas, those first that do not execute the service: they have time."""
    directory = run_directory(data_dir)
    if _is_host(data_dir):
        yield directory.path / "data"
        return
    rows = ask(directory.living(), "/status")["replicas"]
    if not any(row.get("state_mode") == "files" for row in rows):
        raise Misuse("this run has no files to speak of", "it takes `outlive run --files`")
    for row in sorted(rows, key=lambda row: (row["state"] != "ready", row.get("executes", False))):
        yield directory.replica(row["name"]) / "data"
