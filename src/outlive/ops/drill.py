"""Where restore drills take place: in a process of their own, beside the living copy and behind it.

The stand-in is the same service as the living copy, by the same settings, but for its address and its directories:
wherever the settings name those of the living copy, it gets its own.
"""

import asyncio
import contextlib
import errno
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Literal

import msgspec

from outlive import limits
from outlive.addresses import join_address, split_address
from outlive.config import SidecarConfig, child_environment
from outlive.ops import ports
from outlive.ops.layout import place_of
from outlive.ops.mounts import HOME
from outlive.ops.procs import die_with_parent, give_way
from outlive.paths import exists
from outlive.replica.answers_directory import DIRECTORY_NAME, SINGLE_USE
from outlive.replica.drill import Stage
from outlive.replica.drill_verdict import DrillReport
from outlive.replica.drivers import restore_seconds
from outlive.replica.processes import signal_name
from outlive.strict_toml import dump

Job = Literal["drill", "read-back", "cross-check"]
"""What a stand-in is started for. Each job has a directory of that name beside the replica's log."""
SETTINGS, REPORT = "stand-in.toml", "report.json"
STARTS = "starts"
"""In a cross-check, this file grows by a byte at each start of the service. The run tells its user how far it is."""
NEXT_ROUTES = "next-routes.json"
"""In a cross-check, those of the coming run. A probe has to be a read by them, too."""
_IN_A_HOOK = r"(?<![\w./-])|(?<![\w/])-[A-Za-z]+|:-|/dev/tcp/[^/\s]+/"
"""A missed port would put an old state into the living copy. So only one in a name, a number or a path stays."""
_BEFORE_A_PORT = "|".join(
    (
        r"(?:localhost|127\.\d+\.\d+\.\d+|0\.0\.0\.0|\[::1?\]|HOST\}?|(?<![\w.\]-])(?<!\w\")):",  # this machine
        r"(?:(?<![A-Za-z])port|Port|(?<![A-Z])(?:PG)?PORT|(?i:listen)|(?<![\w-])-[lpP])[=: \0]?",  # by its name
    )
)
"""What shows that a number is the service's port, in words joined by NUL. In `--max-items=3000` it is none."""
_BEFORE_AN_ARGUMENT = r"(?:^|[ \0])(?!-)[^ \0]+[ \0]"
"""A word that is no option, as in `http.server 3000`. In a variable that shows nothing: `RETRY_MS=1000 3000`."""
_BEFORE_A_PATH = re.compile(r"(?<![\w.])(?:-\w+|//localhost)?\Z")
"""A path starts after this: anything but a name, or else a short option."""


def why_not(config: SidecarConfig) -> str:
    """Say why there are no drills; empty if there are."""
    if not config.snapshot.drill:
        return "snapshot.drill is false"
    return "" if config.app.place else "without app.place, a second copy would write where the living one does"


def stage(config: SidecarConfig, job: Job) -> Stage | None:
    """Where this replica's stand-ins for that job run, if it can have any.

    They are named after the job: a service that finds its state by the replica's name must not find a living copy's.
    """
    home = Path(config.data_dir).absolute() / job
    return None if why_not(config) else Stage(home, lambda: perform(config, home, job), lambda: _obstacle(config))


def _obstacle(config: SidecarConfig) -> str:
    """A `contract` service may keep its state anywhere. A second copy must not start on the living one's files."""
    if config.state != "contract" or place_of(config).uses_state_dir():
        return ""
    return "a service in state contract that keeps nothing in $OUTLIVE_STATE_DIR may share its state with a second copy"


async def perform(config: SidecarConfig, home: Path, job: Job) -> DrillReport:
    """Have a process carry out the job in `home`. Raises ChildProcessError if that is killed.

    It gives way to other processes, such as the service that it checks. A cross-check runs before any of those.
    """
    try:
        (home / SETTINGS).write_bytes(dump(stand_in_config(config, home)).encode())
    except UnicodeEncodeError:  # the settings were read as UTF-8, so it is a variable that was added to them
        return DrillReport("failed", "a variable that names this copy's port or directory is not UTF-8")
    output = home.with_suffix(".log")
    parent = os.getpid()

    def before_exec() -> None:
        die_with_parent(signal.SIGTERM, parent)
        if job != "cross-check":
            give_way()

    # -P: the directory we happen to be in may hold modules with the names of ours.
    command = (sys.executable, "-P", "-m", "outlive.ops.stand_in", job, str(home), config.app.address, config.client)
    with output.open("wb") as file:
        child = await asyncio.create_subprocess_exec(
            *command,
            *_directories(config),
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=file,
            preexec_fn=before_exec,
            start_new_session=True,
        )
    try:
        code = await child.wait()
    finally:
        if child.returncode is None:
            await _end(child)
    if code < 0:
        name = signal_name(-code)
        raise ChildProcessError(f"its process was ended by {name}, as by `outlive kill`, or where memory runs out")
    if code == errno.ENOSPC:
        return DrillReport("failed", os.strerror(code))
    if code:
        return DrillReport("failed", f"the process of the drill ended with exit code {code}")
    return msgspec.json.decode((home / REPORT).read_bytes(), type=DrillReport)


def _directories(config: SidecarConfig) -> list[str]:
    return [str(Path(one).absolute()) for one in (config.app.place, config.app.state_dir) if one]


async def _end(child: asyncio.subprocess.Process) -> None:
    """Have it end its service first, if it can."""
    child.terminate()
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(limits.SERVICE_PORT_SECONDS_MAX):
            await child.wait()
    if child.returncode is None:
        child.kill()
        await child.wait()


def comeback_seconds(config: SidecarConfig) -> float:
    """Return the sum of a living copy's limits for a start and for a restore."""
    return config.app.start_seconds + restore_seconds(config.app.start_seconds)


def step_seconds(config: SidecarConfig, job: Job) -> float:
    """Return the time for each step of a stand-in: at least what a living copy has to come back, or for a write.

    A cross-check gets no more than that, since a run waits for it.
    """
    living = max(comeback_seconds(config), config.call_seconds)
    return living if job == "cross-check" else max(living, limits.DRILL_SILENCE_SECONDS_MAX)


def stand_in_config(config: SidecarConfig, home: Path) -> SidecarConfig:
    """The settings of a stand-in for the service of `config`, with its places in `home`. Raises NetworkRefused."""
    free, app, snapshot = ports.pick(), config.app, config.snapshot
    assert app.place is not None
    seen = HOME if app.home else home
    inside = place_of(config).state_in_directory  # it stays there: the service may find it by a relative path
    state_name = "app" if inside is None else str("place" / inside)
    named = ((app.place, "place"), (app.state_dir, state_name))
    new_paths = {spelled: str(seen / name) for old, name in named if old for spelled in _spellings(old)}
    host, port = split_address(app.address)
    in_variables = _moving(f"{re.escape(host)}:|{_BEFORE_A_PORT}", port, new_paths)
    in_command = _moving(f"{re.escape(host)}:|{_BEFORE_A_PORT}|{_BEFORE_AN_ARGUMENT}", port, new_paths)
    hook = _moving(_IN_A_HOOK, port, new_paths)
    inherited = map("=".join, child_environment({}).items())
    leading_here = [variable for variable in inherited if in_variables([variable]) != [variable]]
    variables = in_variables([*leading_here, *map("=".join, app.env.items())])
    return msgspec.structs.replace(
        config,
        data_dir=str(home),
        client=f"{ports.HOST}:{free.client}",  # where nobody listens: what it asks for in passing must not be ordered
        # The cluster's own ports are free while it is stopped, so they may have been picked, and would be given twice.
        admin=f"{ports.HOST}:{free.admin}",
        shared=None,
        peers={str(config.replica): f"{ports.HOST}:{free.peer}"},
        founders=None,
        app=msgspec.structs.replace(
            app,
            address=join_address(host, free.app),  # its command may name that host
            command=in_command(app.command),
            env=dict(variable.split("=", 1) for variable in variables) | {"OUTLIVE_REPLICA": home.name},
            # If the living copy has given up its pipeline, each replay of a stand-in would learn why by a rebuild.
            pipeline=1 if exists(Path(config.data_dir, DIRECTORY_NAME, SINGLE_USE)) else app.pipeline,
            state_dir=None if app.state_dir is None else str(seen / state_name),
            place=str(seen / "place"),
            home=None if app.home is None else str(home),
        ),
        snapshot=msgspec.structs.replace(snapshot, capture=hook(snapshot.capture), restore=hook(snapshot.restore)),
    )


def _spellings(directory: str) -> tuple[str, str]:
    """Return it as written, and tidied. Both are absolute: a relative path leads a stand-in into its own place."""
    return os.path.join(os.getcwd(), directory.rstrip("/")), os.path.abspath(directory)


def _moving(before: str, port: int, new_paths: dict[str, str]) -> Callable[[Sequence[str]], list[str]]:
    """Return a function that points words at a stand-in: it replaces paths, and a `port` that follows `before`."""
    own_port = re.compile(rf"({before}){port}(?![\w.-])")
    own_path = re.compile("|".join(map(re.escape, sorted(new_paths, key=len, reverse=True))))  # /a/b-data before /a/b

    def moved(words: Sequence[str]) -> list[str]:
        text = own_path.sub(
            lambda found: found[0] if _is_in_other_path(found) else new_paths[found[0]], "\0".join(words)
        )
        return own_port.sub(r"\1{port}", text).split("\0") if words else []

    return moved


def _is_in_other_path(found: re.Match[str]) -> bool:
    """Say whether a directory was found by accident, as `/data/app` in `/srv/data/app.py` or `./data/app.py`.

    Only so short a one can be, and none of a run is. Any other find counts, even `{dir}.db`, which no rebuild resets:
    a stand-in must not write into the living copy's files.
    """
    return found[0].count("/") <= 2 and not _BEFORE_A_PATH.search(found.string, 0, found.start())
