"""The data directory of a run: who holds it, which cluster it belongs to, and where each replica keeps its things.

    lock            held (flock) by the living supervisor, with its pid inside
    before-N/       a data directory of an earlier version of the service, as it was left; only the user deletes it
    project/        the project as it was when the run began: the files of the service (see `project`)
    cluster.json    the cluster's id, what must not change under its log, and what the last run has to tell the next
    run.json        how to reach the living run; stale when nobody holds the lock
    rI/             one replica: sidecar.toml, log (and log.1 before it), data/ of the sidecar, and of the service
                    place/, where it runs, and app/, its own directory

A directory made for another number of replicas is refused, and so is a durable one for a run in memory: a log is only
worth what its quorum remembers. Replicas come and go while it runs, and that is on record too. A run in memory leaves
nothing that may vote again, so what comes after it in the same directory is a new cluster.
"""

import contextlib
import fcntl
import os
import shutil
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Literal

import msgspec
import psutil

from outlive import limits
from outlive.durable import fsync_path, remove_tree, replace_file, walk
from outlive.errors import Broken, EarlierRun, IdentityRefused, Misuse, NetworkRefused, NoRun, StorageBroken
from outlive.ops.version import (
    Stopped,
    Version,
    mark_for_rebuild,
    unused,
)
from outlive.paths import exists, matching
from outlive.storage import Identity
from outlive.storage.identity import LOCK_NAME as DATA_LOCK_NAME
from outlive.storage.identity import MARKER_NAME, claimed_epoch, is_in_use
from outlive.storage.room import drop_ballast
from outlive.types import ReplicaId

LOCK_NAME = "lock"
Trust = Literal["log", "snapshot"]
"""Which of the two a run goes by where they differ."""
CLUSTER_NAME = "cluster.json"
KILL_SECONDS_MAX = 2.0
STARTING = "the run is only starting, and may be checking its last snapshot against the log"
STARTING_HINT = "try again once it has printed its addresses"


class RunInfo(msgspec.Struct, frozen=True):
    """How to reach a living run."""

    pid: int
    cluster: str
    url: str
    admin_url: str


class ClusterInfo(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What a data directory was made for, and who belongs to it by now."""

    cluster: str
    storage: str
    consensus: str
    founders: list[int]
    """Numbers of the replicas it was made with."""
    members: list[int]
    """Numbers of the replicas that are kept here now, ascending."""
    epoch: int = 1
    founded: bool = False
    """All founders had their data once: who has none now has lost it."""
    joined: list[int] = []
    """The later members of which the same is true."""
    versions: list[Version] = []
    """The version of the service that ran last; empty before the first run."""
    files: str = ""
    """Which directory the replicas have the files of, as seen from the project, if they are replicated."""
    snapshots_doubted: bool = False
    """A restore, or a drill, failed in the last run."""
    may_have_migrated: bool = False
    """The version that ran last may have served another state than the newest snapshot's: it gave out another, went
    back to an older snapshot of its own, or could not be checked."""
    left_at: int | None = None
    """In a `before-N`: the index of the last request when another version took over."""
    contract: bool = False
    """The service kept its own state when it last served."""
    key_scope: list[str] | None = None
    """The fields that told whose an Idempotency-Key was then; None before that."""
    restore_settings: list[str] = []
    """Those that said when and how it was given a snapshot then."""
    file_times: dict[str, int] = {}
    """By digest and name, the times that the copies saw on the project's files."""

    def has_run(self, number: int) -> bool:
        """Say whether a member is known to have had data."""
        return self.founded if number in self.founders else number in self.joined


class RunDirectory:
    """One data directory, seen by its supervisor or by a command that asks about it."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._lock: IO[bytes] | None = None

    @property
    def project(self) -> Path:
        """The copy of the project that the replicas' own are made of."""
        return self.path / "project"

    def replica(self, name: str) -> Path:
        """The directory of one replica."""
        return self.path / name

    def replica_names(self) -> list[str]:
        """Names of the replicas of the cluster here, in order; empty before the first run."""
        known = self.known_cluster()
        return [f"r{number}" for number in known.members] if known else []

    def claim(self) -> None:
        """Become the one supervisor of this directory; raises IdentityRefused naming the pid of a living one."""
        try:
            self.path.mkdir(parents=True, exist_ok=True, mode=0o700)
            for data in () if self.is_held() else matching(self.path, "r*/data"):
                drop_ballast(data)  # a full disk must have room for what is written here, too
            lock = (self.path / LOCK_NAME).open("a+b")
        except OSError as error:
            raise StorageBroken(f"{error.strerror} - {self.path}", "give a writable --data-dir") from error
        try:
            self._take(lock)
        except BlockingIOError as error:
            lock.seek(0)
            holder = lock.read(32).decode(errors="replace").strip()
            lock.close()
            raise IdentityRefused(
                f"a run is going on there, pid {holder or 'unknown'} - {self.path}",
                "end it with `outlive stop` first, with the same --data-dir if you give one",
            ) from error
        lock.truncate(0)
        lock.write(str(os.getpid()).encode())
        lock.flush()
        self._lock = lock
        (self.path / "run.json").unlink(missing_ok=True)

    def _take(self, lock: IO[bytes]) -> None:
        """Raises BlockingIOError if a supervisor has it. A command that only asks for one has it for a moment."""
        while True:
            try:
                return fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                if self.is_held():
                    raise
            time.sleep(limits.SWEEP_SECONDS)

    def cluster(self, replicas: int, storage: str, consensus: str, *, fresh: bool = False) -> ClusterInfo:
        """The cluster, made at its first run; raises IdentityRefused when the directory was made for another.

        With `fresh` an earlier one is forgotten.
        """
        known = self.known_cluster()
        has_data = any(matching(self.path, f"r[0-9]*/data/{MARKER_NAME}"))
        if known is None and has_data:
            hint = "put that file back; to start empty, give another --data-dir: --fresh deletes nothing without it"
            raise IdentityRefused(f"replicas have data here, but {CLUSTER_NAME} is gone - {self.path}", hint)
        if known is None or known.storage == "memory" or fresh:
            if known:
                self._forget("data", "app", "place", "work", "own")
            numbers = list(range(1, replicas + 1))
            known = ClusterInfo(f"o-{uuid.uuid4().hex[:12]}", storage, consensus, numbers, numbers)
            self.remember(known)
        anew = "" if known.founded or has_data else "; or add --fresh, since no replica has data here yet"
        if replicas not in (len(known.founders), len(known.members)):
            count = len(known.members)
            hint = f"use --replicas {count}, and change its members with `outlive members` while it runs"
            raise IdentityRefused(f"made for {count} replicas, not {replicas} - {self.path}", hint + anew)
        for name, old, new in (("storage", known.storage, storage), ("consensus", known.consensus, consensus)):
            if old != new:
                hint = f"use --{name} {old}, or give another --data-dir"
                raise IdentityRefused(f"made for {name} {old}, not {new} - {self.path}", hint + anew)
        return known

    def refuse_other_driver(self, cluster: ClusterInfo, driver: str, *, drops_log: bool = False) -> None:
        """Raise Misuse if the state here was taken by another driver, and only that can put it back.

        A deploy `drops_log`, so that the log can't stand in for the snapshots.
        """
        for replica in self.stopped(cluster):
            if taken := replica.needs_other_driver(driver, drops_log=drops_log):
                way = {"directory": "--state directory", "files": "--files DIRECTORY"}.get(taken, f"--snapshot {taken}")
                what = f"the state here was taken by driver {taken} - {self.path}"
                raise Misuse(what, f"add {way}, as before; --fresh drops the state")

    def wait_for_last_sidecars(self) -> None:
        """Let the sidecars of a killed run drain: a new run deletes files that they use. Raises IdentityRefused.

        One that was paused would never end, so it is killed.
        """
        until = time.monotonic() + limits.DRAIN_SECONDS_MAX
        while left := [name for name in self.replica_names() if is_in_use(self.replica(name) / "data")]:
            if time.monotonic() > until:
                raise IdentityRefused(f"{left[0]} of the last run has not ended yet - {self.path}", "try again")
            for name in left:
                _kill_if_paused(self.replica(name) / "data")
            time.sleep(limits.SWEEP_SECONDS)

    def refuse_if_half_rescued(self, cluster: ClusterInfo) -> None:
        """Raise IdentityRefused if a replica is a cluster of its own by now: both would serve at the shared front."""
        for data, identity in self.stopped(cluster):
            if len(cluster.members) > 1 and _epoch(data) > identity.epoch:
                name = data.parent.name
                raise IdentityRefused(
                    f"{name} was rescued, and the others are still on record - {self.path}",
                    f"go on with it alone by `outlive members rescue {name} --majority-is-lost`; or remove {data},"
                    " start the others, and replace it",
                )

    def refuse_if_left_behind(self, cluster: ClusterInfo) -> None:
        """Raise IdentityRefused if a deploy was undone, and the old version may have answered writes since."""
        for before in map(RunDirectory, _earlier_runs(self.path)):
            if why := before._went_on(cluster.cluster):
                raise IdentityRefused(
                    f"{before.path.relative_to(self.path)} {why}: writes there are missing here - {self.path}",
                    f"go on with --data-dir {before.path}, which lacks what was written here since the deploy;"
                    " or move that elsewhere, to go on without its writes"
                    + ("; then first empty what the service keeps outside its directories" if cluster.contract else ""),
                )

    def _went_on(self, cluster: str) -> str:
        """Say why this `before-N` may hold more than when it was left; nothing if it does not."""
        try:
            known = self.known_cluster()
            if known is None or known.cluster != cluster or known.left_at is None:
                return ""
            if self.is_held():
                return "is running"
            more = max(replica.last_request() for replica in self.stopped(known)) > known.left_at
        except (Broken, OSError) as error:
            return f"was run since the deploy, and can't be read ({getattr(error, 'what', error)})"
        return "has taken writes since the deploy" if more else ""

    def keep_to_files(self, cluster: ClusterInfo, files: str) -> ClusterInfo:
        """The cluster, which replicates this directory, or requests if none. Raises Misuse if it did otherwise."""
        if files and cluster.versions and not cluster.files:
            what = f"the log here holds requests, not files - {self.path}"
            raise Misuse(what, "leave out --files as before, or give another --data-dir; --fresh drops the log")
        if cluster.files not in ("", files):
            wanted = f"of {files}" if files else "a log of requests"
            what = f"the replicas have the files of {cluster.files}, not {wanted} - {self.path}"
            raise Misuse(what, f"add --files {cluster.files}, as before; --fresh drops what they have")
        return msgspec.structs.replace(cluster, files=files)

    def judge_settings(self, cluster: ClusterInfo, key_scope: list[str], *, contract: bool, keep_log: bool) -> str:
        """Say why a changed setting could have answered writes executed again. Raises Misuse without `keep_log`."""
        if cluster.contract and not contract:
            risk = "the service kept its own state in the last run: if it still does, it gets every write again"
            cure = "add --state contract, as before; if it starts empty without that"
        elif cluster.key_scope is not None and [*map(str.lower, cluster.key_scope)] != [*map(str.lower, key_scope)]:
            risk = f"http.key_scope was {cluster.key_scope}: a retry of an earlier request is executed again"
            cure = "set it as before; once no client retries such a request"
        else:
            return ""
        if not keep_log:
            raise Misuse(f"{risk} - {self.path}", f"{cure}, add --keep-log in a run that is no deploy")
        return risk

    def stopped(self, cluster: ClusterInfo) -> list[Stopped]:
        """The logs and snapshots of the members, while none of them runs."""
        return [
            Stopped(
                self.replica(f"r{number}") / "data",
                Identity(cluster.cluster, ReplicaId(number), cluster.epoch, cluster.consensus),
            )
            for number in cluster.members
        ]

    def copy_logs(self, cluster: ClusterInfo, replicas: list[Stopped]) -> Path:
        """Return a new data directory with the same logs."""
        left_at = max(replica.known()[0] for replica in replicas)  # new writes may take the place of mere votes
        to = unused(self.path, "before")  # only now, or a damaged log would leave half of one at each start
        try:
            for replica in (replica for replica in replicas if exists(replica.directory)):
                shutil.copytree(replica.directory, to / replica.directory.relative_to(self.path))
            RunDirectory(to).remember(msgspec.structs.replace(cluster, left_at=left_at))
            for path in (*walk(to), to, self.path):  # the originals are about to go
                fsync_path(path)
        except OSError as error:
            remove_tree(to)
            what = f"the logs of the version before can't be kept: {error} - {to}"
            raise StorageBroken(what, "make room, and start again") from error
        return to

    def vacate(self, name: str) -> None:
        """Move aside what an earlier replica of a newcomer's name has left. Raises StorageBroken.

        A rescue, or a backup that is put back, may forget that the name was given. Its state is of another log.
        """
        home = self.replica(name)
        if any(exists(home / part) for part in ("data", "app", "place")):
            try:
                home.rename(unused(self.path, f"former-{name}"))
            except OSError as error:
                raise StorageBroken(f"can't be moved aside: {error.strerror} - {home}", "empty it") from error
            mark_for_rebuild(home)

    def remember(self, cluster: ClusterInfo) -> None:
        """Record who belongs to the cluster."""
        replace_file(self.path / CLUSTER_NAME, msgspec.json.encode(cluster))

    def publish(self, info: RunInfo) -> None:
        """Let other commands find this run."""
        replace_file(self.path / "run.json", msgspec.json.encode(info))

    def release(self) -> None:
        """Take the run off the record."""
        (self.path / "run.json").unlink(missing_ok=True)
        if self._lock is not None:
            self._lock.close()

    def living(self) -> RunInfo:
        """The run that holds this directory; raises NetworkRefused when there is none."""
        if self.is_held():
            try:
                return msgspec.json.decode((self.path / "run.json").read_bytes(), type=RunInfo)
            except FileNotFoundError as error:
                raise NetworkRefused(f"{STARTING} - {self.path}", STARTING_HINT) from error
        if exists(self.path / "sidecar.toml"):
            raise Misuse(
                f"this verb is for `outlive run` - {self.path}", "on a host, use systemctl or kubectl for that"
            )
        what = f"no run is going on - {self.path}"
        if held := next((path for path in matching(self.path, "before-*") if RunDirectory(path).is_held()), None):
            raise EarlierRun(what, f"an earlier version runs: add --data-dir {held}")
        raise NoRun(what, "start one with `outlive run`, or name its --data-dir; on a server, go to /etc/outlive/NAME")

    def is_starting(self) -> bool:
        """Whether a supervisor lives here that can't be asked anything yet."""
        return self.is_held() and not exists(self.path / "run.json")

    def is_held(self) -> bool:
        """Whether a supervisor lives here. The probe is a shared lock, let go at once."""
        try:
            with (self.path / LOCK_NAME).open("rb") as lock:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        except OSError:
            return False
        return False

    def known_cluster(self) -> ClusterInfo | None:
        """What is on record; None before the first run. Raises StorageBroken."""
        file = self.path / CLUSTER_NAME
        try:
            return msgspec.json.decode(file.read_bytes(), type=ClusterInfo)
        except FileNotFoundError:
            return None
        except msgspec.DecodeError as error:
            raise StorageBroken(f"damaged: {error} - {file}", "restore it or give another --data-dir") from error

    def _forget(self, *names: str) -> None:
        """Remove these directories of every replica there ever was."""
        for name in names:
            for left in matching(self.path, f"r[0-9]*/{name}"):
                remove_tree(left)


def _kill_if_paused(data: Path) -> None:
    """Kill the sidecar that has claimed a replica's directory if it is stopped, and give it a moment to let go."""
    lock = os.path.realpath(data / DATA_LOCK_NAME)
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):  # it is gone, or somebody else's
            is_paused = process.status() == psutil.STATUS_STOPPED and "sidecar" in process.cmdline()
            if is_paused and any(file.path == lock for file in process.open_files()):
                process.kill()
                process.wait(KILL_SECONDS_MAX)


def _epoch(data: Path) -> int:
    try:
        return claimed_epoch(data)
    except Broken:
        return 0  # it has never run; or its own sidecar says what is wrong with it, and the others go on


def _earlier_runs(directory: Path) -> Iterator[Path]:
    """Yield each `before-N` that was run again, and those that deploys have left in there."""
    for before in filter(is_run_directory, matching(directory, "before-*")):
        yield before
        yield from _earlier_runs(before)


def is_run_directory(path: Path) -> bool:
    """Whether a run keeps its data there."""
    return exists(path / LOCK_NAME) and exists(path / CLUSTER_NAME)
