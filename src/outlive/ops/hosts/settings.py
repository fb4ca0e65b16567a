"""From a host's settings to those of its sidecar, with all that is refused before the host joins anything.

DATA_DIR/data       the seat, the log, snapshots and the image
         project    a copy of the user's directory; place: the copy of that in which the service runs
         app, work  the service's {dir} and {files}
         removed    what a former member has left, until the new one votes
"""

import glob
import os
from hashlib import blake2b
from pathlib import Path

import msgspec
import structlog

from outlive.addresses import is_loopback, join_address
from outlive.config import RunConfig, SidecarConfig, TlsConfig, data_directory
from outlive.durable import replace_file
from outlive.errors import IdentityRefused, Misuse
from outlive.ops import layout
from outlive.ops.hosts.seat import FILE, Seat
from outlive.ops.layout import Layout
from outlive.ops.mounts import OWN, may_mount
from outlive.ops.project import WORK, Project
from outlive.ops.version import HIDDEN_CHANGED, Stopped, Version, drop_place, replace_project, start_anew
from outlive.paths import exists, is_dir
from outlive.storage import Identity
from outlive.storage.identity import MARKER_NAME
from outlive.types import ReplicaId

log = structlog.get_logger(room="hosts")

REMOVED = "removed"
DIRECTORIES = ("data", "project", "place", "app", WORK, REMOVED)
VERSION = "version.json"
BY_FILES = "files at "


class Served(msgspec.Struct, frozen=True):
    """What has written the log here."""

    files: str
    """Where the service finds the replicated files; empty by requests."""
    version: Version
    contract: bool = False
    """The service keeps its own state."""
    key_scope: tuple[str, ...] = ("authorization",)
    """The fields that tell whose an Idempotency-Key is."""

    @property
    def service(self) -> str:
        """Equal at two hosts if they make the same of the log."""
        if self.files:
            return BY_FILES + self.files
        return f"{self.version.digest} in state contract" if self.contract else self.version.digest

    @property
    def rules(self) -> str:
        """Equal at two hosts if they also take the same requests for retries."""
        return f"{self.service}, keys by {' '.join(self.key_scope)}"


def name_of(rules: str) -> str:
    """Return what `host.keep_log` has to say for these rules to be accepted."""
    return "v" + blake2b(os.fsencode(rules), digest_size=4).hexdigest()


def accepts(run: RunConfig, rules: str) -> bool:
    """Say whether the operator has vouched for these rules at this host."""
    return run.host.keep_log == name_of(rules)


def how_to_accept(rules: str) -> str:
    """Return the end of a hint."""
    return f"set OUTLIVE_HOST_KEEP_LOG={name_of(rules)}"


def refuse_wrong(run: RunConfig) -> None:
    """Raise Misuse unless these are the settings of a host, and it can start."""
    host = run.host
    if not (host.cluster and host.name and (host.stateful_set or host.name in host.hosts)):
        what = "host.cluster is missing, or host.name is not among host.hosts - settings"
        raise Misuse(what, "`outlive machines init` writes them; on one machine, use `outlive run`")
    if not (host.tls or host.insecure or is_loopback(host.listen)):
        raise Misuse("hosts would talk in the clear - host.tls", "set it, or host.insecure if the network is yours")
    numbers = [0, run.port, run.app_port, run.admin_port, run.admin_port + 1, host.peer_port, host.gate_port]
    if len({*numbers}) < len(numbers):
        raise Misuse("a port is 0, or is given twice - settings", "a host also uses admin_port + 1 and peer_port + 1")
    if run.storage == "memory":
        raise Misuse("a host could never start a second time - storage", 'use "sync" or "async"')
    layout.refuse_missing_program(run.command)
    _refuse_shared_directory(run)
    if _runs_in_place(run) and not run.files:
        _refuse_unless_sealed(run)


def _runs_in_place(run: RunConfig) -> bool:
    return bool(run.host.mounted) or Path.cwd() == Path("/")


def _refuse_unless_sealed(run: RunConfig) -> None:
    """`/` can't be copied. So what the service writes there would meet the replay, and new code would go unnoticed."""
    if not (run.host.version and os.statvfs(".").f_flag & os.ST_RDONLY):
        what = f"the service would run in {Path.cwd()} itself, where its files outlast a start - working directory"
        hint = "start in the service's own directory (WORKDIR); or make the root read-only, and set host.version"
        raise Misuse(what, hint)


def _refuse_shared_directory(run: RunConfig) -> None:
    """What is in the data directory gets replaced and deleted, so nothing of the user's may be there."""
    home, hint = data_directory(run).resolve(), "give an empty data_dir elsewhere"
    for own in filter(None, (None if _runs_in_place(run) else Path.cwd(), layout.files_directory(run))):
        if home.is_relative_to(own.resolve()) or own.resolve().is_relative_to(home):
            raise Misuse(f"the data directory overlaps with {own} - {home}", hint)
    is_ours = os.path.exists(home / "sidecar.toml") or glob.glob(f"data/{FILE}*", root_dir=home)
    if not is_ours and any(glob.glob(f"{name}/*", root_dir=home, include_hidden=True) for name in DIRECTORIES):
        raise Misuse(f"the data directory holds somebody else's files - {home}", hint)


def lay_out(run: RunConfig, seat: Seat) -> tuple[Layout, Served]:
    """Copy the project, as `outlive run` does. Raises Misuse, IdentityRefused, StorageBroken and OSError."""
    home, here, mounted = data_directory(run), Path.cwd(), run.host.mounted
    files = layout.files_directory(run)
    if mounted and not (os.path.isdir(mounted) and is_dir(home / WORK) and (home / WORK).samefile(mounted)):
        raise Misuse(f"{home / WORK} is not mounted at {mounted} - host.mounted", "nothing there would be replicated")
    linked = OWN if files == here and may_mount() else None
    project = None if _runs_in_place(run) else Project(here, large=run.copy, files=files, linked=linked)
    layout.refuse_unreached_files(run, project)
    digests = project.copy(home / "project.new", run.command) if project else {}
    known_as = mounted or (project and ("." if project.whole else project.link_to_files)) or "{files}"
    version = Version(run.command, digests | {"host.version": run.host.version})
    key_scope = tuple(name.lower() for name in run.http.key_scope)
    served = Served(known_as if files else "", version, run.state == "contract", key_scope)
    _admit(run, seat, served, home / "data")
    if project is not None:
        hidden = replace_project(home / "project", home / "project.new", [home])
        if hidden and not files and _recorded(home / "data") == served:
            log.warning("hidden files changed", why=HIDDEN_CHANGED % hidden)
    return Layout(home, home, project, home / "project", may_mount=project is not None and may_mount()), served


def _admit(run: RunConfig, seat: Seat, now: Served, data: Path) -> None:
    """Raise IdentityRefused if what is served would make something else of the log here."""
    before = _recorded(data) or now
    replica = Stopped(data, Identity(seat.cluster, ReplicaId(seat.replica), seat.epoch, run.consensus))
    if before.rules != now.rules and seat.token in seat.founders and replica.is_unused():  # as after a first typo
        for why in () if before.files else start_anew([replica], contract=now.contract):
            log.warning("state moved aside", why=why)
    elif before.rules != now.rules:
        if bool(before.files) != bool(now.files):
            raise IdentityRefused(f"the log here is of the other way to replicate - {data}", "set files as before")
        if not accepts(run, now.rules):
            raise _changed(before, now, data)
    is_replaced = before.service != now.service or before.version != now.version
    if is_replaced and (why := drop_place(data.parent, data.with_name("project"), contract=now.contract)):
        log.warning("state moved aside", why=why)


def _recorded(data: Path) -> Served | None:
    known = exists(data / MARKER_NAME) and exists(data / VERSION)
    return msgspec.json.decode((data / VERSION).read_bytes(), type=Served) if known else None


def has_changed(served: Served, data: Path) -> bool:
    """Say whether this host has taken part under other rules."""
    return (_recorded(data) or served).rules != served.rules


def record(served: Served, data: Path) -> None:
    """Have the disk know what is served from now on."""
    replace_file(data / VERSION, msgspec.json.encode(served))


def _changed(before: Served, now: Served, data: Path) -> IdentityRefused:
    accept = how_to_accept(now.rules)
    if before.service == now.service:
        what = f"http.key_scope was {[*before.key_scope]}: a retry of an earlier request is executed again - {data}"
        return IdentityRefused(what, f"set it as before; once no client retries such a request, {accept}")
    if now.files:
        what = f"the replicas have the files of {before.files}, not of {now.files} - {data}"
        return IdentityRefused(what, f"undo the change; if they are to move there as they are, {accept}")
    if before.contract and not now.contract:
        what = f"the service kept its own state until now: if it still does, it gets every write again - {data}"
        return IdentityRefused(what, f'set state = "contract", as before; if it starts empty without that, {accept}')
    if before.version == now.version:
        what = f"the service did not keep its own state until now - {data}"
        return IdentityRefused(what, f"set state as before; if it keeps the contract, and starts empty, {accept}")
    what = f"{before.version.change_to(now.version)}: answered writes could vanish in a replay - {data}"
    return IdentityRefused(what, f"undo the change; if it answers and stores old requests alike, {accept}")


def sidecar_config(run: RunConfig, directories: Layout, seat: Seat, served: Served) -> SidecarConfig:
    """Return the settings of this host's sidecar."""
    host, founded = run.host, seat.token in seat.founders
    # Pods share an image. And a whole project can't be left empty on a server that comes later.
    own_is_shared = bool(host.stateful_set) or (directories.whole and not founded)
    return layout.sidecar_config(
        run,
        directories._replace(own_is_shared=own_is_shared),
        run.app_port,
        join_address(host.ip or host.name, host.gate_port),
        cluster=seat.cluster,
        replica=seat.replica,
        epoch=seat.epoch,
        version=served.version.digest,
        peers=seat.peers,
        founders=[int(number) for number in seat.peers] if founded else [],
        listen=host.listen,
        ip=host.ip,
        client=join_address(host.listen, run.port),
        admin=join_address(host.listen, run.admin_port),
        tls=TlsConfig(*map(str, host.certificates)) if host.tls else None,
        insecure=host.insecure,
    )
