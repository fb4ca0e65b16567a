"""The verbs that ask how a cluster is, here or elsewhere: `status`, `wait` and `doctor`."""

import asyncio
import json
import re
import sys
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec
import typer

from outlive.config import RunConfig
from outlive.errors import EarlierRun, Misuse, NetworkRefused, NoRun
from outlive.ops import checks, client, view
from outlive.ops.checks import Finding, finding
from outlive.ops.hosts.others import Others
from outlive.ops.options import Admin, Color, DataDir, Format, Listener, ProjectFile, Tls, listener, settings
from outlive.replica.letters import LACKS_STATE_HINT
lazy from outlive.ops.doctor import Commands, Doctor

PAUSE_SECONDS = 0.5
FIGURES_SECONDS = 10.0
GATHER_SECONDS_MAX = 15.0
"""A host asks all others before it answers."""
_FIGURE = re.compile(r"\b[0-9][0-9.,]*")


def status(
    data_dir: DataDir = None,
    admin: Admin = None,
    tls: Tls = None,
    output_format: Format = "table",
    color: Color = "auto",
) -> None:
    """Show the cluster: role, applied index, lag, digest and state of every replica."""
    answer = _cluster(listener(data_dir, admin, tls))
    if output_format == "json":
        print(json.dumps(answer, indent=2))
        return
    console = view.console(color, talk=False)
    console.print(view.table(answer["replicas"]))
    rows = answer["replicas"]
    for lines in (view.last_drill, view.restarts, view.progress, view.troubles, view.doubts):
        for line in lines(rows):
            console.print(line, markup=False, soft_wrap=True)
    if view.snapshots_may_lack_state(rows):
        console.print(LACKS_STATE_HINT, markup=False, soft_wrap=True)


def wait(
    condition: Annotated[Literal["ready"], typer.Option("--for", help="What every replica has to be.")] = "ready",
    timeout: Annotated[float, typer.Option(min=0, help="Give up after so many seconds.")] = 120,
    data_dir: DataDir = None,
    admin: Admin = None,
    tls: Tls = None,
) -> None:
    """Wait until every replica is ready, and say meanwhile what is missing."""
    deadline, said, said_at = time.monotonic() + timeout, "", 0.0
    while missing := _missing(condition, data_dir, admin, tls, said):
        if time.monotonic() > deadline:
            raise NetworkRefused(f"not {condition} after {timeout:g} s: {missing}", "see `outlive doctor`")
        if _is_news(missing, said, time.monotonic() - said_at):
            print(f"waiting: {missing}", file=sys.stderr)
            said, said_at = missing, time.monotonic()
        time.sleep(PAUSE_SECONDS)


def doctor(
    command: Annotated[list[str] | None, typer.Argument(help="A service to try, after --.")] = None,
    write: Annotated[str, typer.Option(help="Shell command that writes {word} to it at {port}, or fails.")] = "",
    read: Annotated[str, typer.Option(help="Shell command that prints what was written: all, or {word}.")] = "",
    files: Annotated[str, typer.Option(help="Directory that the service writes.", show_default="found out")] = "",
    protocol: Annotated[Literal["http", "tcp"], typer.Option(help="Protocol that clients speak.")] = "http",
    pre: Annotated[bool, typer.Option("--pre", help="Check this machine before a start.")] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print the findings as JSON.")] = False,
    file: ProjectFile = None,
    data_dir: DataDir = None,
    admin: Admin = None,
    tls: Tls = None,
    color: Color = "auto",
) -> int:
    """Check a living cluster, or a machine before a start. Given a service, find out which way fits it."""
    if command and not pre:
        if not (write and read):
            raise Misuse("a service is tried by --write and --read - command line", "see `outlive doctor --help`")
        options = ["--protocol", protocol] if protocol != "http" else []
        return Doctor(view.console(color, talk=False), command, Commands(write, read), files, options).run()
    flags = {"command": command or None, "files": files or None, "data_dir": data_dir and str(data_dir)}
    run = settings(flags, file).run
    found = _before_start(run) if pre else _living(run, listener(data_dir, admin, tls, file))
    print(msgspec.json.format(msgspec.json.encode(found).decode()) if as_json else "\n".join(map(str, found)))
    return int(any(one.level == "failure" for one in found))


def tell_failures(run: RunConfig, known: str = "") -> None:
    """After a start has failed, print what else is wrong with this machine."""
    for one in checks.of_machine(run):
        if one.level == "failure" and one.what != known:
            print(one, file=sys.stderr)


def _cluster(at: Listener) -> dict[str, Any]:
    """Return the status of all replicas that a listener knows. A bare sidecar knows only its own."""
    answer = client.ask(f"{at.url}/status", seconds=GATHER_SECONDS_MAX, tls=at.tls)
    if "seat" in answer:
        return client.ask(f"{at.url}/cluster/status", seconds=GATHER_SECONDS_MAX, tls=at.tls)
    return answer if "replicas" in answer else {"replicas": [answer]}


def _missing(state: str, data_dir: Path | None, admin: str | None, tls: Path | None, before: str) -> str:
    """Say what keeps the replicas from `state`. Raises NetworkRefused if no waiting helps, given what did `before`."""
    try:
        rows = _cluster(listener(data_dir, admin, tls))["replicas"]
    except EarlierRun:
        raise
    except NetworkRefused as error:
        if not isinstance(error, NoRun):
            return error.what
        if before not in ("", str(error)):
            raise NetworkRefused("the run has ended", "its own output says why") from error
        return str(error)  # with its hint: the run may have another --data-dir
    late = [row for row in rows if row["state"] != state]
    if gone := [row for row in late if row.get("refused_to_start") or row.get("lost_directory")]:
        raise NetworkRefused(f"{gone[0]['name']} has stopped for good", "see `outlive status`")
    return _by_reason(late)


def _by_reason(late: Iterable[view.Row]) -> str:
    """Give each reason once: it may be the last words of a service that comes up nowhere."""
    names: dict[str, list[str]] = {}
    for row in late:
        names.setdefault(_why_late(row), []).append(row["name"])
    told = ((("each of " if len(alike) > 1 else "") + ", ".join(alike), why) for why, alike in names.items())
    return "; ".join(f"{who} {why}" for who, why in told)


def _is_news(missing: str, said: str, seconds_since: float) -> bool:
    """A replay has other figures at each look, so those alone are told only now and then."""
    return missing != said and (seconds_since >= FIGURES_SECONDS or _FIGURE.split(missing) != _FIGURE.split(said))


def _why_late(row: view.Row) -> str:
    if why := row.get("why_not_up"):
        return f"does not come up: {why.partition(' - ')[0]}"  # `status` has the hint
    if row["state"] == "starting" and not row.get("progress") and (why := row.get("log_kept_why")):
        return f"is starting after a restore or a drill has failed: {why}"
    return row.get("progress") or f"is {row['state']}"


def _before_start(run: RunConfig) -> list[Finding]:
    found = [*checks.before_start(run)]
    others = [host for host in run.host.hosts if host != run.host.name]
    if others and not any(one.check == "certificate" and one.level == "failure" for one in found):
        found += asyncio.run(Others(run).check(others, away="warning"))  # they may not have started either
    return found


def _state_of(row: view.Row) -> Finding:
    hint = "its directory is gone" if row.get("lost_directory") else row.get("why_rebuilt") or "its log says why"
    if row["state"] == "paused":
        hint = f"`outlive resume {row['name']}`"
    return finding(row["name"], row["state"], hint, ok=row["state"] == "ready", otherwise="failure")


def _way_out(trouble: str, rows: list[view.Row]) -> str:
    is_halt = trouble.startswith("writes are refused")
    if (is_halt or trouble.startswith("a restore or its drill failed")) and view.snapshots_may_lack_state(rows):
        return LACKS_STATE_HINT
    return "mend the service, then drop the letter that `outlive deadletter list` has" if is_halt else "see the log"


def _living(run: RunConfig, at: Listener) -> list[Finding]:
    rows = _cluster(at)["replicas"]
    found = [*map(_state_of, rows)]
    # A trouble that names a command has its own way out, and so has a doubt with a hint.
    found += [
        Finding("cluster", "failure", one, "" if "`outlive " in one else _way_out(one, rows))
        for one in view.troubles(rows)
    ]
    found += [Finding("cluster", "warning", one, "" if " - " in one else "look into it") for one in view.doubts(rows)]
    if not any("seat" in row for row in rows):
        return [*found, *checks.of_machine(run)]
    for row in client.ask(f"{at.url}/cluster/checks", seconds=GATHER_SECONDS_MAX, tls=at.tls)["replicas"]:
        if "findings" not in row:
            found.append(Finding("checks", "warning", f"not made: {row['why']}", "ask again", row["name"]))
        found += [Finding(**one | {"host": row["name"]}) for one in row.get("findings", ())]
    return found
