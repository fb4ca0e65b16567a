"""What the verbs of the command line share: options, and the way to the run they speak of."""

import ssl
import sys
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple

import typer

from outlive import config, limits
from outlive.addresses import is_unspecified, join_address
from outlive.errors import Misuse, NetworkRefused
from outlive.ops import client
from outlive.ops.rundir import RunDirectory, RunInfo
from outlive.strict_toml import defaults
from outlive.transport.tls import Credentials, TlsFiles, tool_context

_DEFAULTS = defaults(config.RunConfig())


def setting(key: str, text: str, panel: str, *names: str) -> Any:
    """An option that is also a setting, and called as that unless `names` are given: its help names the variable and
    the default."""
    value = _DEFAULTS[key].value
    shown = "by project" if key == "data_dir" else " ".join(value) if isinstance(value, list) else value or "no"
    return typer.Option(
        *(names or ["--" + key.replace("_", "-")]),
        help=f"{text} (env {config.variable(key)}, default {shown})",
        rich_help_panel=panel,
        show_default=False,
    )


def replica_names(incomplete: str) -> list[str]:
    """Names of the replicas of this project's run, for completion in the shell."""
    names = run_directory(None).replica_names()
    return [name for name in names if name.startswith(incomplete)]


DataDir = Annotated[Path | None, setting("data_dir", "Where the run keeps its log.", "Storage")]
ProjectFile = Annotated[Path | None, typer.Option("-f", "--file", help="Project file.", show_default="outlive.toml")]
Admin = Annotated[
    str | None, typer.Option("--admin", help="Admin URL of a sidecar, where no `outlive run` keeps the cluster.")
]
Tls = Annotated[Path | None, typer.Option("--tls", help="Directory with admin.pem, admin.key and ca.pem.")]
Color = Annotated[Literal["auto", "always", "never"], typer.Option(help="Colours; NO_COLOR is honoured by auto.")]
Replica = Annotated[str, typer.Argument(help="A replica, as in r1.", autocompletion=replica_names)]
Replicas = Annotated[list[str], typer.Argument(help="Replicas, as in r1.", autocompletion=replica_names)]
Format = Annotated[Literal["table", "json"], typer.Option("-o", "--output", help="How to print.")]


def settings(flags: dict[str, Any], file: Path | None) -> config.Settings:
    """Merge all layers, and print what they warn of. Raises ConfigRefused."""
    merged = config.load_run(flags, file)
    for warning in merged.warnings:
        print(f"warning: {warning}", file=sys.stderr)
    return merged


def run_directory(data_dir: Path | None, file: Path | None = None) -> RunDirectory:
    """The directory of the run that is meant: as given, or this project's.

    A mistake that was made in the settings since its start must not keep anybody from looking at it, or stopping it.
    """
    if data_dir is not None:
        return RunDirectory(data_dir.absolute())
    found = RunDirectory(config.data_directory(config.load_run({}, file, strict=False).run))
    try:
        config.load_run({}, file)
    except config.ConfigRefused as error:
        if file is not None or not found.is_held():
            raise
        for problem in error.problems:
            print(f"warning: the next run would be refused: {problem}", file=sys.stderr)
    return found


class Listener(NamedTuple):
    """An admin listener."""

    url: str
    tls: ssl.SSLContext | None = None


def listener(data_dir: Path | None, admin: str | None, tls: Path | None, file: Path | None = None) -> Listener:
    """The admin listener that is meant: as given, this host's, or that of this project's run."""
    return sidecar_listener(data_dir, admin, tls, file) or Listener(run_directory(data_dir, file).living().admin_url)


def sidecar_listener(
    data_dir: Path | None, admin: str | None, tls: Path | None, file: Path | None = None
) -> Listener | None:
    """The same, but None for a run."""
    if admin is not None:
        return Listener(admin.rstrip("/"), tool_context(TlsFiles.of(tls, "admin")) if tls else None)
    if tls is not None:
        raise Misuse("--tls goes with --admin - command line", "leave it out, or give --admin URL")
    if data_dir is not None or not (run := config.load_run({}, file, strict=file is not None).run).host.name:
        return None
    address = join_address("localhost" if is_unspecified(run.host.listen) else run.host.listen, run.admin_port)
    if not run.host.admin_has_tls:
        return Listener(f"http://{address}")
    return Listener(f"https://{address}", Credentials(run.host.certificates).client)


def ask(
    info: RunInfo, path: str, method: str = "GET", seconds: float = 2 * limits.STATUS_SECONDS_MAX + 1
) -> dict[str, Any]:
    """Ask the supervisor of a living run. Raises as `client.ask` does."""
    return client.ask(info.admin_url + path, method, seconds)


def known_name(directory: RunDirectory, name: str) -> str:
    """A replica's name, checked. Raises Misuse."""
    names = directory.replica_names()
    if name in names:
        return name
    raise Misuse(f"no replica {name} - {directory.path}", f"known are {', '.join(names) or 'none yet'}")


def leader(directory: RunDirectory) -> str:
    """The name of the replica that leads. Raises NetworkRefused if none does."""
    for row in ask(directory.living(), "/status")["replicas"]:
        if row["role"] == "leader":
            return str(row["name"])
    raise NetworkRefused(f"no replica leads just now - {directory.path}", "name one as `outlive status` does")


def act(data_dir: Path | None, replicas: list[str], verb: str) -> None:
    """Have the supervisor act on each replica, and print what it did. If a name is wrong, it acts on none."""
    directory = run_directory(data_dir)
    info = directory.living()
    for name in dict.fromkeys(leader(directory) if one == "leader" else known_name(directory, one) for one in replicas):
        answer = ask(info, f"/replicas/{name}/{verb}", "POST")
        print(f"{answer['name']}: {answer['done']}", file=sys.stderr)
