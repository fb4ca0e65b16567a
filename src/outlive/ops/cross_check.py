"""Before a run goes on from the snapshots of the last one, the version that took them is cross-checked.

This is the last moment at which that version can be run: its settings and its copy of the project are still there. What
is found is left for the sidecars as a wrong sample read. Then they start further back, and a deploy is refused.

A version that takes over the log by `--keep-log` is checked too, before it is put on record.
"""

import asyncio
import contextlib
import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import msgspec

from outlive.config import RouteConfig, RunConfig, SidecarConfig, load_sidecar
from outlive.durable import remove_tree
from outlive.errors import Broken, IdentityRefused, Misuse, OutliveError, StorageBroken
from outlive.ops import drill
from outlive.ops.version import Stopped, are_worth_comparing, leaves_state_out, most_alike, newest_holders
from outlive.paths import exists
from outlive.replica.drill import WORKSPACE
from outlive.replica.drill_verdict import DrillReport
from outlive.replica.misread import Misread
from outlive.replica.stand_in import NOT_UP

JOB: drill.Job = "cross-check"
SECONDS_MAX = 30.0
"""So long a restart waits for the check if the log starts at a tried snapshot. Then it goes on with a warning."""
UNTRIED_SECONDS_MAX = 300.0
"""The same for a deploy, or if it does not. A service that starts slowly would otherwise never be checked."""
PROGRESS_SECONDS = 10.0
PROGRESS = "the check goes on: start {} of the service; most checks need 3 to 7, and some twice as many"
STILL_CHECKING = (
    "still checking, for up to {:g} s in all: what the export forgets would be lost"
    " - to go on without the check, press Ctrl-C and set snapshot.drill = false for one run"
)
NOT_CHECKED = "the last snapshot could not be checked, and a deploy keeps nothing else"
CRASHED_HINT = "check the disk and try again; to deploy without the check, set snapshot.drill = false for one run"
RUN_ONCE_HINT = "first run the last version here once; or, to deploy unchecked, set snapshot.drill = false for one run"
KEEP_LOG_HINT = (
    "to keep all old writes as they are, deploy it (docs/new-version.md); --trust snapshot keeps only those up to the"
    " last snapshot, which after a crash is not all; only if this version mends the export or the restore,"
    " add --trust log, which executes them by its rules"
)


class _NoSettings(Misuse):
    """The last version has left none with which a stand-in could be started. One more run of it would."""


def check_snapshots(
    replicas: Sequence[Stopped], version: str, run: RunConfig, note: Callable[[str], None], *, drops_log: bool = False
) -> DrillReport | None:
    """Cross-check the `version` that ran last, before the `run` that comes next, and tell the user what is wrong.

    Return None if there is nothing to check: it has taken no snapshot, or is known to leave state out.
    The same goes if its settings allow no cross-check (`_last_config`).
    Raises IdentityRefused if it fails or lacks settings before a run that `drops_log`: there is no later check.
    """
    ignored = run.snapshot.ignore
    takers = [one for one in replicas if (newest := one.snapshot()) and newest.manifest.version == version]
    if not takers or leaves_state_out(replicas, version, ignored):
        return None
    replica = max(takers, key=lambda one: one.held()[0].slot)
    try:
        replica = _to_check(replica, takers, ignored, drops_log=drops_log)
        if (config := _last_config(replica, version, run)) is None:
            return None
        note("checking the last snapshot against the log")
        seconds = SECONDS_MAX if not drops_log and _has_passed_drill(replica, version) else UNTRIED_SECONDS_MAX
        snapshot = msgspec.structs.replace(config.snapshot, ignore=ignored, drill=True)  # what the user says now
        config = msgspec.structs.replace(config, snapshot=snapshot)
        report = asyncio.run(_perform(replica, config, run.routes, seconds, note))
    except (Broken, OSError) as error:  # its process was killed, or the disk has failed
        report = DrillReport("failed", str(error))
    except OutliveError as error:
        if drops_log and isinstance(error, _NoSettings):
            raise IdentityRefused(f"{NOT_CHECKED}: {error}", RUN_ONCE_HINT) from error
        report = DrillReport("unclear", str(error))
    if report.difference is not None:
        note(f"warning: of the version that ran last, the snapshots leave state out: {report.why}")
        _keep(replicas, Misread(version, report.difference), ignored)
    elif report.result == "not_restored":
        note(f"warning: the version that ran last can't take its snapshots back: {report.why}")
    elif report.result == "unlike_log":
        note(f"warning: {replica.name}'s last snapshot is not what the log leads to, in {report.why}")
    elif report.result == "failed" and drops_log:
        raise IdentityRefused(f"{NOT_CHECKED}: {report.why} - {replica.directory / JOB}.log", CRASHED_HINT)
    elif warning := unchecked(report):
        note(f"warning: {warning}")
    return report


def _keep(replicas: Sequence[Stopped], found: Misread, ignored: Sequence[str]) -> None:
    """Raises StorageBroken if no disk takes it. The copies would start from those snapshots, or a deploy would."""
    memories = [one.misread(found.version, ignored) for one in replicas]
    for memory in memories:
        memory.learn(found)
    if memories[0].found and not leaves_state_out(replicas, found.version, ignored):
        what = f"what the check has found can't be written - {replicas[0].directory}"
        raise StorageBroken(what, "check the disk or make room, and start again")


def check_new_version(
    replicas: Sequence[Stopped], configs: Mapping[int, SidecarConfig], note: Callable[[str], None]
) -> str:
    """Raise IdentityRefused if a service with these `configs` executes the log otherwise than the snapshot's taker.

    The copies start from that snapshot, so only a new member would find out. By then the log has writes by both rules,
    and neither version can execute it. Returns why the check came to no result; nothing if it passed.
    """
    replica = newest_holders(replicas)[0]
    note("checking this version against the log")
    try:
        replica = _to_check(replica, replicas, configs[replica.identity.replica].snapshot.ignore, drops_log=False)
        report = asyncio.run(_perform(replica, configs[replica.identity.replica], [], SECONDS_MAX, note))
    except (OutliveError, OSError) as error:
        report = DrillReport("unclear", str(error))
    if report.result == "unlike_log":
        raise IdentityRefused(f"this version executes the log otherwise: {report.why} - --keep-log", KEEP_LOG_HINT)
    return report.why


def unchecked(report: DrillReport | None) -> str:
    """Say what is at stake if the check came to no result; nothing if it came to a whole one."""
    if report is not None and report.result == "passed" and report.why:
        what = f"the check of the last snapshot got no answer, or another one than the copies, to {report.why}"
        return f"{what} - if the export forgets what only those requests store or show, that is lost"
    if report is None or report.difference is not None or report.result in ("passed", "unlike_log"):
        return ""
    return (
        f"the version that ran last could not be checked against the log: {report.why}"
        " - a copy that starts from its snapshot lacks what the export forgets, so check the data, and its id counters,"
        " before you write; --trust log executes the log instead, after a deploy only in its before-N"
    )


def _to_check(newest: Stopped, takers: Sequence[Stopped], ignored: Sequence[str], *, drops_log: bool) -> Stopped:
    """Return one that has the last snapshot as most have it, and if possible the longest log that leads up to it."""
    alike = newest_holders(takers)
    if drops_log or are_worth_comparing(alike):
        newest, parted = most_alike(alike, ignored)
        alike = [one for one in alike if one not in parted]
    fit = (one for one in dict.fromkeys((newest, *alike)) if _can_be_checked(one, drops_log=drops_log))
    return min(fit, key=Stopped.log_start, default=newest)


def _can_be_checked(replica: Stopped, *, drops_log: bool) -> bool:
    try:
        return replica.can_be_checked()
    except StorageBroken:
        if drops_log:
            raise  # it may have the only log that is long enough, and there is no later check
        return False  # its sidecar names the damage


def _has_passed_drill(replica: Stopped, version: str) -> bool:
    """A log starts at a snapshot that a drill or this check has tried, or at the old version's after a deploy."""
    start = replica.log_start()
    return any(one.slot == start and one.manifest.version == version for one in replica.held())


def _last_config(replica: Stopped, version: str, run: RunConfig) -> SidecarConfig | None:
    """Return the settings that the replica last ran with; None if they allow no cross-check. Raises Misuse.

    A `contract` service goes on from its own state. A `before-N` has no settings until it is run.
    """
    file = replica.directory.with_name("sidecar.toml")
    if not exists(file) and (run.state == "contract" or file.match("before-*/*/*")):
        return None
    try:
        config = load_sidecar(file)
    except Misuse as error:  # its hints are for a file that the user wrote
        raise _NoSettings(f"the settings of the last run can't be read - {file}") from error
    if config.state == run.state == "contract" or not config.app.place:
        return None
    if config.state == "contract":
        raise Misuse("it ran in state contract, and this run goes on from its export")
    if config.version != version:
        raise _NoSettings(f"it never ran here, and the settings are those of another version - {file}")
    if Path(config.data_dir).resolve() != replica.directory.resolve():
        raise _NoSettings(f"the last run was in another directory, and a check would start the service there - {file}")
    return config


async def _perform(
    replica: Stopped, config: SidecarConfig, next_routes: list[RouteConfig], seconds: float, note: Callable[[str], None]
) -> DrillReport:
    home = replica.directory / JOB
    if seconds > SECONDS_MAX:
        asyncio.get_running_loop().call_later(SECONDS_MAX, note, STILL_CHECKING.format(seconds))
    telling = asyncio.create_task(_tell_progress(home / drill.STARTS, note))
    try:
        remove_tree(home)
        (home / WORKSPACE).mkdir(parents=True)
        (home / drill.NEXT_ROUTES).write_bytes(msgspec.json.encode(next_routes))
        for held in replica.held():
            os.link(held.path, home / WORKSPACE / held.path.name)
        async with asyncio.timeout(seconds):
            report = await drill.perform(config, home, JOB)
        if NOT_UP in report.why:
            return msgspec.structs.replace(report, why=f"{report.why} - what it printed is in {home}.log")
        return report
    except TimeoutError:
        return DrillReport("unclear", f"that takes more than {seconds:g} s")
    finally:
        telling.cancel()
        remove_tree(home)


async def _tell_progress(tally: Path, note: Callable[[str], None]) -> None:
    """Nobody is served meanwhile, and a silent check looks like one that hangs."""
    while True:
        await asyncio.sleep(PROGRESS_SECONDS)
        with contextlib.suppress(FileNotFoundError):  # the first start is still to come
            note(PROGRESS.format((await asyncio.to_thread(tally.stat)).st_size))
