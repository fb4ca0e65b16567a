"""The verbs for replicas on hosts of their own: `serve`, `machines`, `redirect` and `install`."""

import getpass
import ipaddress
import itertools
import os
import re
import socket
import subprocess
import sys
from pathlib import Path
from typing import Annotated, Literal

import msgspec
import psutil
import typer

from outlive import config
from outlive.addresses import join_address
from outlive.durable import program
from outlive.errors import Misuse, OutliveError
from outlive.ops import layout
from outlive.ops.health_commands import tell_failures
from outlive.ops.hosts import redirect as rule
from outlive.ops.options import ProjectFile, setting, settings
from outlive.ops.project import WORK, Project
from outlive.paths import exists
lazy from outlive.ops import tls
lazy from outlive.ops.hosts import archives
lazy from outlive.ops.hosts.serve import serve as be_host

machines = typer.Typer(no_args_is_help=True, help="Set plain servers up, one replica on each.")

BUNDLE = Path("/outlive")
Name = Annotated[str, typer.Option(help="Name of the cluster.", show_default="that of this directory")]
Directory = Annotated[
    Path | None, typer.Option("--dir", help="For archives and keys.", show_default="~/.config/outlive/NAME")
]
_HOST = re.compile(r"(?!ca=|admin=)([\w-]+)=([\w.:-]+)", re.ASCII)


def serve(
    command: Annotated[list[str] | None, typer.Argument(help="The service, after --, as for `outlive run`.")] = None,
    file: ProjectFile = None,
) -> int:
    """Be the one replica on this server, or in this container; the settings name the other hosts."""
    run = settings({"command": command or None}, file).run
    try:
        return be_host(run)
    except OutliveError as error:
        tell_failures(run, known=error.what)
        raise


@machines.command(epilog="Example: outlive machines init --files data r1=10.0.0.1 r2=10.0.0.2 r3=10.0.0.3 -- ./app")
def init(
    words: Annotated[list[str], typer.Argument(metavar="LABEL=HOST... -- COMMAND", help="Servers, and the service.")],
    files: Annotated[str | None, setting("files", "Replicate this directory, not requests.", "Service")] = None,
    protocol: Annotated[Literal["http", "tcp"] | None, setting("protocol", "What clients speak.", "Service")] = None,
    port: Annotated[int | None, setting("port", "Port for clients, on every server.", "Service")] = None,
    app_port: Annotated[int | None, setting("app_port", "Port that the service listens on.", "Service")] = None,
    address: Annotated[str, typer.Option(help="A free IP address in the servers' network, to follow the leader.")] = "",
    interface: Annotated[str, typer.Option(help="Network interface for it.", show_default="as here")] = "",
    redirect: Annotated[bool, typer.Option("--redirect", help="Let clients dial the service's own port.")] = False,
    user: Annotated[str, typer.Option(help="Who runs the service.", show_default="you")] = "",
    name: Name = "",
    directory: Directory = None,
    file: ProjectFile = None,
) -> None:
    """Write one archive for each server. They need Outlive and this directory at the same paths as here.

    Run it again to change the command, the settings or the servers: the new archives fit the running cluster.
    """
    hosts, name = _hosts([*itertools.takewhile(lambda word: "=" in word, words)]), _name(name)
    flags = {"files": files, "protocol": protocol, "port": port, "app_port": app_port, "replicas": len(hosts)}
    run = settings(flags | {"command": words[len(hosts) :] or None}, file).run
    layout.refuse_missing_program(run.command)
    layout.refuse_unreached_files(run, Project(Path.cwd(), large=run.copy, files=layout.files_directory(run)))
    plan = archives.Plan(
        name=name,
        hosts=hosts,
        run=run,
        user=user or getpass.getuser(),
        workdir=str(Path.cwd()),
        path=os.pathsep.join(os.get_exec_path()),
        address=address,
        interface=address and _interface(address, interface),
        redirect=redirect,
    )
    directory = _directory(directory, name)
    if exists(directory / archives.PLAN):
        archives.refuse_misfit(plan, directory)
    else:
        tls.init(directory, name, ())
    print(*archives.write(plan, directory, hosts), sep="\n")
    units = f"outlive-{name}" + f" outlive-{name}-address" * bool(address)
    url = f"https://{join_address(next(iter(hosts.values())), run.admin_port)}"
    print(f"on each server, as root:  tar -C / -xf ITS-ARCHIVE && systemctl enable --now {units}", file=sys.stderr)
    print(f"then, from here:          outlive wait --admin {url} --tls {directory}", file=sys.stderr)


@machines.command()
def update(
    hosts: Annotated[
        list[str] | None, typer.Argument(metavar="[LABEL=HOST]...", help="More, or other, servers.")
    ] = None,
    name: Name = "",
    directory: Directory = None,
) -> None:
    """Write the archives again: with more servers, another one for a label, or after `outlive tls renew`."""
    directory = _directory(directory, _name(name))
    plan = archives.load(directory)
    new = _hosts(hosts) if hosts else {}
    named = _hosts([f"{label}={host}" for label, host in (plan.hosts | new).items()])
    print(*archives.write(msgspec.structs.replace(plan, hosts=named), directory, new), sep="\n")
    for label, host in new.items():
        before = plan.hosts.get(label)
        print(f"{label}: {host} " + (f"takes the place of {before}" if before else "is one more"), file=sys.stderr)
    if new:
        print("every server needs its new archive: unpack it, and restart one at a time", file=sys.stderr)


def redirect(
    port: Annotated[int, typer.Argument(min=1, max=65_535, help="The service's own port.")],
    front: Annotated[int, typer.Argument(min=1, max=65_535, help="Where Outlive takes clients.")],
    undo: Annotated[bool, typer.Option("--undo", help="Remove the rule.")] = False,
) -> None:
    """Lead clients who dial the service's own port to Outlive. It takes nftables and NET_ADMIN."""
    if undo:
        rule.remove(port)
    else:
        rule.add(port, front)


def install(
    volume: Annotated[Path, typer.Argument(help="The service's container mounts it at /outlive.")],
    data_dir: Annotated[Path | None, typer.Option(help="Make its working copy too, so that it can be mounted.")] = None,
) -> None:
    """Copy Outlive from its image to a volume, from which it runs in any other image."""
    if not Path(sys.executable).is_relative_to(BUNDLE):
        raise Misuse(f"this Outlive does not run from {BUNDLE}", "run this command in its image")
    try:
        _copy_bundle(volume)
        if data_dir is not None:
            (data_dir / WORK).mkdir(exist_ok=True)
    except (OSError, subprocess.CalledProcessError) as error:
        why = error if isinstance(error, OSError) else error.stderr.partition("\n")[0]
        raise Misuse(f"can't be installed: {why}", "give this user volumes that it may write to") from error


def _copy_bundle(volume: Path) -> None:
    """Unless this very build is there: Compose installs again while replicas run from the volume."""
    build, installed = (BUNDLE / "build").read_text(), volume / "installed"
    if not exists(installed) or installed.read_text() != build:
        copy = [program("cp"), "--recursive", "--remove-destination", f"{BUNDLE}/.", str(volume)]
        subprocess.run(copy, capture_output=True, text=True, check=True)
        if os.geteuid():  # then it is the service's user
            (volume / "empty").chmod(0o700)  # a first image has its rights, and PostgreSQL refuses wider ones
        installed.write_text(build)


def _hosts(words: list[str]) -> dict[str, str]:
    hosts = {found[1]: found[2] for found in map(_HOST.fullmatch, words) if found and found[2].count(":") != 1}
    if not hosts or len({*hosts.values()}) < len(words):
        what = f"no list of servers: {' '.join(words) or 'none is named'} - command line"
        raise Misuse(what, "name each once and without a port, as in r1=10.0.0.1 r2=10.0.0.2 r3=10.0.0.3")
    return hosts


def _name(name: str) -> str:
    name = name or config.working_directory().name
    if not re.fullmatch(r"\w[\w.-]{0,40}", name, re.ASCII):
        raise Misuse(f"{name!r} can't be part of a unit's name - --name", "give one of letters, digits and dashes")
    return name


def _directory(given: Path | None, name: str) -> Path:
    """Not the project by default: the authority's key would be copied to every server with it."""
    return given or config.user_file().with_name(name)


def _interface(address: str, given: str) -> str:
    try:
        wanted = ipaddress.IPv4Address(address)
    except ValueError as error:
        raise Misuse(f"{address} is no IPv4 address - --address", "give it as in 10.0.0.100") from error
    own = (
        (name, one) for name, found in psutil.net_if_addrs().items() for one in found if one.family == socket.AF_INET
    )
    near = [name for name, one in own if wanted in ipaddress.ip_interface(f"{one.address}/{one.netmask}").network]
    if not (given or near):
        raise Misuse(f"{address} is in no network of this machine - --address", "name the servers' --interface")
    return given or near[0]
