"""The process that runs a stand-in: `python -m outlive.ops.stand_in JOB HOME ADDRESS ADDRESS DIRECTORY...`.

The addresses are those that the living copy was told: its own, and that of its sidecar.
The directories are that copy's, too.
It finds the stand-in's settings in HOME, and leaves a report there. What is in `HOME/workspace` depends on the job:

    drill         two snapshots, and the log from the first on
    read-back     a snapshot, and what the service gave back after it was restored from that
    cross-check   all snapshots of a replica that does not run; it reads that replica's own log

For a drill at r1, HOME is `r1/data/drill`, so its parent holds the replica's log. Two processes take part:

    the sidecar   `replica.drill` decides when, and lays out the work; `ops.drill` writes the settings, and starts:
    this one      puts a `replica.stand_in.StandIn` together, and has `replica.drill_verdict` judge it
"""

import asyncio
import errno
import itertools
import math
import os
import re
import signal
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path

import msgspec

from outlive import limits
from outlive.addresses import split_address
from outlive.config import RouteConfig, SidecarConfig, load_sidecar
from outlive.errors import IdentityRefused, OutliveError, StorageBroken
from outlive.ops import compose
from outlive.ops.drill import NEXT_ROUTES, REPORT, SETTINGS, STARTS, Job, comeback_seconds, step_seconds
from outlive.ops.layout import REPLICA_NAME
from outlive.ops.mounts import show_home
from outlive.ops.rundir import CLUSTER_NAME
from outlive.ops.version import Stopped
from outlive.paths import exists
from outlive.replica.cross_check import check_successor, cross_check
from outlive.replica.difference import gravest_differences
from outlive.replica.drill import WORKSPACE, copied_errors, copied_log
from outlive.replica.drill_verdict import DrillReport, carry_out, not_taken_back, what_happens
from outlive.replica.processes import kill_leftovers
from outlive.replica.read_back import GIVEN_BACK, check_migration
from outlive.replica.stand_in import StandIn
from outlive.storage.snapshot_file import Snapshot
from outlive.storage.snapshots import SnapshotStore
from outlive.types import Slot

CHECKED_COMMANDS = 1000
"""A cross-check goes this far back if it can. The snapshot before may be just one write old, which shows little."""
LEADS_TO_LIVING = (
    "the state or a request names %s, so a second copy would write into the living one's files: have the service keep"
    " relative paths, or set snapshot.drill = false"
)
STEP_LIMITS = (
    "SERVICE_CALL_SECONDS_MAX",
    "CAPTURE_SECONDS_MAX",
    "STATE_SILENCE_SECONDS_MAX",
    "DRILL_SILENCE_SECONDS_MAX",
)
"""A stand-in has `step_seconds` for each of these, and for a start: it may get little of the processor.
A restore has only the time of a living copy: see `drivers.RESTORE_SECONDS`."""


def main(job: Job, home: Path, *living: str) -> None:
    """Carry out the job in `home`."""
    if job != "cross-check":  # which opens a replica's own log
        os.fsync = lambda fd: None  # nothing here has to survive, and the log of the living copy needs the disk
    config = load_sidecar(home / SETTINGS)
    if config.app.home is not None:
        show_home(Path(config.app.home))
    try:
        report = asyncio.run(_carried_out(job, config, home / WORKSPACE, living))
        (home / REPORT).write_bytes(msgspec.json.encode(report))
    except asyncio.CancelledError:  # the service is ended by now; an exit code would count as a failed drill
        kill_leftovers(home)  # this removes its control group, as only an exit in good order would
        signal.raise_signal(signal.SIGTERM)
        raise
    except OSError as error:
        if error.errno != errno.ENOSPC:
            raise
        kill_leftovers(home)
        os._exit(errno.ENOSPC)  # only the exit code can tell it, and a failed flush of the output would change that


async def _carried_out(job: Job, config: SidecarConfig, work: Path, living: Sequence[str]) -> DrillReport:
    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    # A long comparison keeps the loop from seeing that signal. The alarm ends this process then.
    signal.signal(signal.SIGTERM, lambda *_: signal.alarm(math.ceil(limits.SERVICE_PORT_SECONDS_MAX)))
    driver = compose.driver(config)
    assert driver is not None
    # Directories that need not last are not flushed to the disk.
    service = compose.service(msgspec.structs.replace(_allow_more_time(config, job), state="volatile"))
    options = compose.copy_options(config, first_life=True)
    addresses, directories = living[:2], living[2:]
    own = homes(work, [config.app.address, config.client, *addresses])
    next_routes = work.with_name(NEXT_ROUTES).read_bytes() if job == "cross-check" else b"[]"
    samples = compose.samples(config, msgspec.json.decode(next_routes, type=list[RouteConfig]))
    compose.guard_against_strangers(service, driver, samples)
    stand_in = StandIn(work, service, driver, samples, options, config.snapshot.ignore, own)
    given = SnapshotStore(work, config.cluster).held
    if job == "read-back":
        return await _read_back(stand_in, given[0], config, work, directories)
    if job == "cross-check":
        stand_in.on_start = lambda: _count_start(work.with_name(STARTS))
        replica = Stopped(_data_dir(work), compose.identity(config))
        return await _cross_checked(stand_in, given, replica, config)
    end, start = given  # newest first
    entries = copied_log(work)
    data = itertools.chain(start.service(), end.service(), (entry.batch.payload for entry in entries))
    if config.app.home is None and (path := living_path(_data_dir(work).parent, data, directories)):
        return DrillReport("failed", LEADS_TO_LIVING % path)
    return await carry_out(stand_in, start, end, entries, copied_errors(work))


def _data_dir(work: Path) -> Path:
    """Return that of the living replica."""
    return work.parents[1]


def _allow_more_time(config: SidecarConfig, job: Job) -> SidecarConfig:
    seconds = step_seconds(config, job)
    for name in STEP_LIMITS:
        setattr(limits, name, seconds)
    return msgspec.structs.replace(config, app=msgspec.structs.replace(config.app, start_seconds=seconds))


def _count_start(tally: Path) -> None:
    with tally.open("ab") as file:
        file.write(b"|")


async def _read_back(
    stand_in: StandIn, given: Snapshot, config: SidecarConfig, work: Path, directories: Sequence[str]
) -> DrillReport:
    back = SnapshotStore(work / GIVEN_BACK, config.cluster).held[0]
    lost = gravest_differences(given, back, stand_in.room(), config.snapshot.ignore)
    if not lost:
        return DrillReport("passed")
    if given.manifest.version == config.version:
        return not_taken_back(lost[0], more=lost[1:])
    report = DrillReport("failed", f"a start from a snapshot {what_happens(lost)}", lost[0])  # it may be a migration
    if config.state == "contract" or (
        config.app.home is None and living_path(_data_dir(work).parent, given.service(), directories)
    ):
        return report  # a second copy might write into the living one's files
    return await check_migration(stand_in, given, back, report, comeback_seconds(config))


def living_path(living: Path, data: Iterable[bytes], directories: Sequence[str]) -> str:
    """Return one of the `directories` of the living copy that `data` names, if one is. A stand-in would write there.

    That matters on hosts, where all copies have the same path. In a run each has its own, so none may store one.
    Any mention counts, also inside a longer word: binary formats put nothing between two values. A false alarm keeps
    the log, but a path that is missed would have the stand-in change the living copy's files.
    """
    if exists(living.parent / CLUSTER_NAME):
        return ""
    spellings = (path for one in directories for path in (one, os.path.abspath(one), os.path.realpath(one)))
    paths = {os.fsencode(path).replace(b"/", slash) for path in spellings for slash in (b"/", rb"\/")}  # JSON has both
    before = b""
    for piece in data:
        before = before[-max(map(len, paths), default=0) :] + piece
        if found := next((path for path in paths if path in before), None):
            return os.fsdecode(found)
    return ""


async def _cross_checked(
    stand_in: StandIn, given: Sequence[Snapshot], replica: Stopped, config: SidecarConfig
) -> DrillReport:
    """The log is read here and not by the run, since a damaged one may kill whoever reads it."""
    end = given[0]
    is_successor = end.manifest.version != config.version
    try:
        if not end.index or replica.log_start() >= end.slot:
            return DrillReport("passed")  # no write is left to check it by, as after a deploy
        start = (_start_of_newcomer if is_successor else _start_for)(end, given, replica.log_start())
        log = replica.entries(start.slot if start else 0)
        ledger = replica.answers(config.ignored_fields)
    except (StorageBroken, IdentityRefused) as error:  # the run has just read this log
        return DrillReport("failed", error.what)
    except OSError as error:
        return DrillReport("failed", str(error))
    except OutliveError as error:
        return DrillReport("unclear", error.what)
    if not log or log[-1].point < end.slot:
        return DrillReport("unclear", "the log here ends before it")
    errors = ledger.server_errors(ledger.first, min(end.index, ledger.last)) if ledger else {}
    if is_successor:
        return await check_successor(stand_in, start, end, log, errors)
    later = next((one for one in given if log[0].point <= one.slot and one.index < end.index), None)
    return await cross_check(stand_in, start, end, log, errors, later)


def _start_for(
    end: Snapshot, given: Sequence[Snapshot], log_start: Slot, untried_reach: int = limits.CHECKPOINT_ENTRIES
) -> Snapshot | None:
    """Return the snapshot from which `end` is checked; None for the beginning of the log.

    It is the earliest start of the same version within CHECKED_COMMANDS, or else the snapshot before. The snapshot that
    it was deployed on is such a start. Any later one of another version may lack state, which both stand-ins would then
    lack too. If the one before is such, they start as far back as the log reaches, as the living copy may have.

    Until the log is cut at a snapshot of this version, its export is untried, and any of its snapshots may lack state.
    So the check then starts with the log, if that is within `untried_reach`.
    """
    earlier = [snapshot for snapshot in given if log_start <= snapshot.slot and snapshot.index < end.index]
    own = [*itertools.takewhile(lambda one: one.manifest.version == end.manifest.version, earlier)]
    first = earlier[-1] if earlier and log_start else None
    is_own_log = all(one in own or (log_start and one.slot == log_start) for one in earlier)
    reach = CHECKED_COMMANDS if first in own else untried_reach
    if not own or (is_own_log and end.index - (first.index if first else 0) <= reach):
        return first
    return next((one for one in reversed(own) if end.index - one.index <= CHECKED_COMMANDS), own[0])


def _start_of_newcomer(end: Snapshot, given: Sequence[Snapshot], log_start: Slot) -> Snapshot | None:
    """As `_start_for`, but the start of the log if that is within CHECKED_COMMANDS, whichever version ran there.

    It goes no further for an untried export: it is not about that, and has less time.
    """
    first = next((one for one in given if log_start and one.slot == log_start), None)
    is_near = end.index - (first.index if first else 0) <= CHECKED_COMMANDS
    return first if is_near and (first or not log_start) else _start_for(end, given, log_start, CHECKED_COMMANDS)


def homes(work: Path, addresses: Sequence[str]) -> re.Pattern[bytes]:
    """Return what matches the directory of this stand-in, and of a living copy here or in the same run.

    It matches `addresses` too, also as those of localhost. It matches no other port: that may be the service's data.
    """
    own, replica = work.parent, _data_dir(work).parent
    own_path, replica_path, run = (re.escape(os.fsencode(path)) for path in (own, replica, replica.parent))
    named = {"localhost", "127.0.0.1", *(address.rpartition(":")[0] for address in addresses)}
    hosts = b"|".join(re.escape(host.encode()) for host in named)
    ports = b"|".join(b"%d" % split_address(address)[1] for address in addresses)
    return re.compile(rb"%b|%b/%b|%b|(?:%b):(?:%b)(?!\d)" % (own_path, run, REPLICA_NAME, replica_path, hosts, ports))


if __name__ == "__main__":
    main(msgspec.convert(sys.argv[1], Job), Path(sys.argv[2]), *sys.argv[3:])
