"""The verbs of `outlive members`: who takes part in a run, and how that is changed while it goes on."""

import json
import sys
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from outlive.config import SidecarConfig, load_sidecar
from outlive.consensus.core import NO_LEADER
from outlive.errors import Misuse, NetworkRefused, StorageBroken
from outlive.ops import view
from outlive.ops.changes import names
from outlive.ops.compose import founders, identity
from outlive.ops.members import NO_LEADER_HINT
from outlive.ops.memberships import PAUSE_SECONDS, Cluster, Supervised, Unsupervised, voters
from outlive.ops.options import Admin, Color, DataDir, Format, Replica, Tls, known_name, run_directory, sidecar_listener
from outlive.ops.version import Stopped
from outlive.paths import exists
from outlive.replica.answers_directory import DIRECTORY_NAME, forget_lost_answers
from outlive.replica.kept_ledger import Held
from outlive.replica.reached import check_at_rescue
from outlive.replica.stand_in import commands_of
from outlive.storage.rescue import Rescued, Start
from outlive.storage.rescue import rescue as rescue_directory
from outlive.types import NO_BASE
lazy from outlive.files.mirror import stored_position

app = typer.Typer(no_args_is_help=True, help="Show and change who takes part in the running cluster.")

PROGRESS_SECONDS = 10.0
VOTE_SECONDS_MAX = 120.0
"""A newcomer that does not vote within this time is left to catch up by itself."""
MAY_LACK_WRITES = "warning: acknowledged writes that only the lost replicas had are gone - check the latest ones"
REPLAYS_OWN_LOG = "it will replay its own log, since later snapshots may be from the other side; they are in %s"

Address = Annotated[str | None, typer.Option("--address", help="With --admin: where the newcomer listens for peers.")]


@app.command("list")
def list_members(
    data_dir: DataDir = None,
    admin: Admin = None,
    tls: Tls = None,
    output_format: Format = "table",
    color: Color = "auto",
) -> None:
    """Show the voters, and the learner that is about to be one."""
    members = _cluster(data_dir, admin, tls).members()
    if output_format == "json":
        print(json.dumps(members, indent=2))
    else:
        view.console(color, talk=False).print(view.member_table(members["members"]))


@app.command()
def add(
    wait: Annotated[bool | None, typer.Option("--wait/--no-wait", help="Return once the newcomer votes.")] = None,
    data_dir: DataDir = None,
    admin: Admin = None,
    tls: Tls = None,
    address: Address = None,
) -> None:
    """Add a replica, and print its name. With --admin, it is for you to start it afterwards."""
    cluster = _cluster_to_add_to(data_dir, admin, tls, address)
    newcomer = cluster.add()
    if wait or (wait is None and admin is None):
        _wait_vote(cluster, newcomer)
    print(newcomer)


@app.command()
def remove(replica: Replica, data_dir: DataDir = None, admin: Admin = None, tls: Tls = None) -> None:
    """Remove a replica for good; its directory stays. `leader` names the one that leads."""
    cluster = _cluster(data_dir, admin, tls)
    _remove(cluster, _named(cluster, replica))


@app.command()
def replace(
    replica: Replica, data_dir: DataDir = None, admin: Admin = None, tls: Tls = None, address: Address = None
) -> None:
    """Add a replica, and once it takes clients remove another; print the name of the new one."""
    cluster = _cluster_to_add_to(data_dir, admin, tls, address)
    replica = _named(cluster, replica)
    if replica not in names(cluster.members()):
        raise Misuse(f"no replica {replica}", f"members are {', '.join(names(cluster.members()))}")
    if not (votes := replica in voters(cluster.members())):
        _remove(cluster, replica)  # there is only one learner at a time
    newcomer = cluster.add()
    print(newcomer)
    _wait_vote(cluster, newcomer, f"; once it votes, run `outlive members remove {replica}`" if votes else "")
    if votes:
        _remove(cluster, replica)


@app.command()
def rescue(
    replica: Annotated[str | None, typer.Argument(help="The survivor, as in r1, of this project's run.")] = None,
    config_file: Annotated[Path | None, typer.Option("--config", help="Or its sidecar's settings.")] = None,
    majority_is_lost: Annotated[
        bool, typer.Option("--majority-is-lost", help="Say that the others will not come back.")
    ] = False,
    data_dir: DataDir = None,
) -> None:
    """Make one stopped replica the whole cluster, after a majority was lost for good.

    What the lost majority acknowledged, and this replica never heard of, is lost with it.
    """
    if not majority_is_lost:
        raise Misuse(
            "a rescue gives up whatever only the lost replicas know - command line",
            "bring a majority back if you can; else choose the survivor that is furthest and add --majority-is-lost",
        )
    if (replica is None) == (config_file is None):
        raise Misuse("which replica survives? - command line", "name one of this run, or give --config, not both")
    if config_file is not None:
        done = _rescue(load_sidecar(config_file))
        edit = f"unless `outlive serve` runs it, first set epoch = {done.epoch} in {config_file}"
        print(f"{MAY_LACK_WRITES}\nrescued, so start it; {edit}", file=sys.stderr)
        return
    directory = run_directory(data_dir)
    directory.claim()
    name, cluster = known_name(directory, str(replica)), directory.known_cluster()
    assert cluster is not None, "a name is known"
    if not exists(file := directory.replica(name) / "sidecar.toml"):
        raise Misuse(f"the data of {name} is gone - {file.parent}", "name the replica that has survived")
    config = load_sidecar(file)
    # In a backup, that file still names the original's directory.
    done = _rescue(msgspec.structs.replace(config, data_dir=str(directory.replica(name) / "data")))
    directory.remember(msgspec.structs.replace(cluster, members=[done.replica], epoch=done.epoch))
    directory.release()
    print(MAY_LACK_WRITES, file=sys.stderr)
    print(f"rescued; `outlive run` starts {name} alone, and `outlive members add` gives it company", file=sys.stderr)


def _rescue(config: SidecarConfig) -> Rescued:
    directory = Path(config.data_dir)
    image = None if config.files is None else _image(config)
    if (stopped := Stopped(directory, identity(config))).is_outvoted:
        _go_by_own_log(stopped)
    done = rescue_directory(directory, identity(config), founders(config), datetime.now(UTC), image)
    if image is not None:
        return done
    replica = Stopped(directory, identity(config)._replace(epoch=done.epoch))
    in_doubt = commands_of(replica.entries(replica.log_start())) if replica.is_outvoted else ()
    held = Held(*replica.known(), ((index, command.request_id) for index, command in in_doubt))
    try:
        check_at_rescue(directory / DIRECTORY_NAME, replica.log_digest)
        forget_lost_answers(held, directory / DIRECTORY_NAME, config.ignored_fields)
    except OSError as error:
        raise StorageBroken(f"{error.strerror} - {error.filename}", "mend that, and rescue it again") from error
    return done


def _go_by_own_log(replica: Stopped) -> None:
    """Put aside snapshots that its log can stand in for. One from the other side would hide this side's writes."""
    cut = replica.log_start()
    start = replica.snapshot_at(cut) if cut else None
    if (cut and start is None) or not replica.snapshots_after(start, None):
        return
    try:
        replica.go_back_to(start, None)
    except OSError as error:
        raise StorageBroken(f"{error.strerror} - {error.filename}", "mend that, and rescue it again") from error
    print(REPLAYS_OWN_LOG % (replica.directory / "snapshots.unused"), file=sys.stderr)


def _image(config: SidecarConfig) -> Start:
    stored = stored_position(Path(config.data_dir))
    return Start(stored.base, stored.membership) if stored else Start(NO_BASE, founders(config))


def _cluster(data_dir: Path | None, admin: str | None, tls: Path | None, address: str | None = None) -> Cluster:
    if admin is None and (tls or address):
        raise Misuse("--tls and --address go with --admin - command line", "leave them out, or give --admin URL")
    at = sidecar_listener(data_dir, admin, tls)
    return Supervised(run_directory(data_dir).living()) if at is None else Unsupervised(at.url, address, at.tls)


def _cluster_to_add_to(data_dir: Path | None, admin: str | None, tls: Path | None, address: str | None) -> Cluster:
    cluster = _cluster(data_dir, admin, tls, address)
    if isinstance(cluster, Unsupervised) and address is None:
        raise Misuse("where does the newcomer listen for its peers? - command line", "add --address HOST:PORT")
    return cluster


def _named(cluster: Cluster, replica: str) -> str:
    if replica != "leader":
        return replica
    if (leader := cluster.members()["leader"]) is None:
        raise Misuse(NO_LEADER, NO_LEADER_HINT)
    return str(leader)


def _wait_vote(cluster: Cluster, newcomer: str, next_step: str = "") -> None:
    said_at = time.monotonic()
    deadline = said_at + VOTE_SECONDS_MAX
    while (why := cluster.why_not_serving(newcomer)) or newcomer not in voters(cluster.members()):
        missing = f"{newcomer} takes no clients yet: {why or 'it is still catching up'}"
        if time.monotonic() > deadline:
            hint = f"see how it does with `outlive status` and `outlive members list`{next_step}"
            raise NetworkRefused(missing, hint)
        if time.monotonic() - said_at >= PROGRESS_SECONDS:
            print(f"waiting: {missing}", file=sys.stderr)
            said_at = time.monotonic()
        time.sleep(PAUSE_SECONDS)


def _remove(cluster: Cluster, name: str) -> None:
    left = cluster.remove(name)
    print(f"{name} removed; left are {', '.join(names(left))}", file=sys.stderr)
