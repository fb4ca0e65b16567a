"""Ties a data directory to one replica of one cluster, and to one process at a time.

A replica that lost its votes and votes again can make two values chosen in one slot ("Paxos Made Simple" §2.4 has an
acceptor remember across failures). A store can't tell that it was emptied, for an emptied LMDB file opens as a fresh
one. So the directory bears a marker beside the store:

    no marker, no store           fresh: the marker is written, not yet initialised, before the store is created
    marker, not initialised       a first start was cut short before anything was vouched for: goes on as fresh
    marker, initialised, store    the normal start
    marker, initialised, no store the disk lost its contents: refused
    no marker, store              the marker is lost, whose votes these are is unknown: refused
    marker of another replica, cluster, protocol or storage mode, or of an earlier epoch: refused

The marker also names the store, by a random id, and counts its starts, so that peers can tell one that was replaced by
an older copy of itself. A later epoch than asked for is the work of a rescue (see `rescue`), and holds.

In mode `async`, commits may be in the kernel's memory alone. While that may be so the marker bears the id of the page
cache. A start under another one is refused: the machine or its file system went down in between.

A memory-mode directory is initialised at its first claim and refuses every later one: what voted in it is forgotten.
That a whole cluster may be started anew is for its operator to say, with a new directory.

The lock is an advisory `flock` on a file of its own, since the marker is replaced by renaming. It ends with the process
however that dies. Network file systems, where it may not hold, are not supported.
"""

import enum
import fcntl
import hashlib
import os
from pathlib import Path
from typing import Annotated, Any

import msgspec

from outlive.durable import fsync_path, replace_file
from outlive.errors import IdentityRefused, StorageBroken
from outlive.paths import exists
from outlive.storage import Identity
from outlive.storage.environment import DATA_NAME
from outlive.storage.page_cache import cache_id
from outlive.types import ReplicaId

MARKER_NAME = "identity.json"
LOCK_NAME = "identity.lock"
STORE_NAME = "log"
_MARKER_FORMAT = 2
_REJOIN = (
    "this replica must rejoin as a new member (`outlive members replace`);"
    " never start it with an older copy of its data"
)


class Mode(enum.StrEnum):
    """What a commit is good for once it returned."""

    SYNC = "sync"
    """It survives a power cut."""
    ASYNC = "async"
    """It survives the end of the process, and a power cut within ASYNC_SYNC_SECONDS."""
    MEMORY = "memory"
    """It survives nothing."""


class _Marker(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    format: int
    cluster: str
    replica: int
    epoch: int
    consensus: str
    mode: Mode
    store: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{32}$")]
    """The store's id, in hexadecimal."""
    life: int
    """How often the directory was claimed."""
    initialised: bool
    boot: str
    """The `cache_id` while commits may not have reached the disk, else empty."""


class _Format(msgspec.Struct):
    format: int


def identity_tag(identity: Identity) -> int:
    """Return 64 bits that tell this replica's records from those of any other.

    The epoch is left out: a change of members does not make old votes foreign.
    """
    name = f"{identity.cluster}\0{identity.replica}".encode()
    return int.from_bytes(hashlib.blake2b(name, digest_size=8).digest(), "big")


class Claim:
    """A held directory: made by `claim`, given up by `close` or by the death of the process.

    What it writes into the marker is durable on return. Raises `StorageBroken` when the disk refuses.
    """

    def __init__(self, directory: Path, marker: _Marker, lock_fd: int) -> None:
        self.directory = directory
        self._marker = marker
        self._lock_fd = lock_fd
        self.nonce = os.urandom(16)
        """Names this claim among all of this directory, even if the marker was copied."""
        self._update(life=marker.life + 1)

    @property
    def identity(self) -> Identity:
        """Whose directory it is, in which epoch."""
        return _owner(self._marker)

    @property
    def fresh(self) -> bool:
        """Nothing was ever vouched for in this directory."""
        return not self._marker.initialised

    @property
    def store_id(self) -> bytes:
        """16 random bytes, drawn when the directory was first claimed."""
        return bytes.fromhex(self._marker.store)

    @property
    def life(self) -> int:
        """How often the directory was claimed, this time included."""
        return self._marker.life

    def confirm(self) -> None:
        """Record that the store exists: from now on an empty one is a loss. Commits may follow."""
        boot = cache_id(self.directory) if self._marker.mode is Mode.ASYNC else ""
        if self.fresh or boot:
            self._update(initialised=True, boot=boot)

    def settle(self) -> None:
        """Record that all commits have reached the disk, and that none will follow."""
        self._update(boot="")

    def raise_epoch(self) -> None:
        """Begin a new epoch, in which peers of the old one are refused."""
        self._update(epoch=self._marker.epoch + 1)

    def close(self) -> None:
        """Let another process claim the directory."""
        if self._lock_fd >= 0:
            os.close(self._lock_fd)
            self._lock_fd = -1

    def _update(self, **changes: Any) -> None:
        marker = msgspec.structs.replace(self._marker, **changes)
        _write_marker(self.directory, marker)
        self._marker = marker


def claim(directory: Path, identity: Identity, mode: Mode) -> Claim:
    """Lock `directory`, creating it if need be, check that it is this replica's, and count the start.

    Unless in memory mode, the caller creates the store under `STORE_NAME` and then calls `confirm` before it vouches
    for anything. Raises `IdentityRefused`, and `StorageBroken` when the disk refuses.
    """
    lock_fd = _lock(directory)
    try:
        marker = _read_marker(directory)
        has_store = _has_store(directory)
        if marker is None:
            if has_store:
                raise IdentityRefused(f"{directory}: log present, identity marker missing", _REJOIN)
            marker = _Marker(_MARKER_FORMAT, *identity, mode, os.urandom(16).hex(), 0, mode is Mode.MEMORY, "")
        else:
            _check_marker(directory, marker, identity, mode, has_store)
        return Claim(directory, marker, lock_fd)
    except BaseException:
        os.close(lock_fd)
        raise


def claimed_epoch(directory: Path) -> int:
    """Return the epoch of a directory. Raises as `claimed_mode`."""
    return _claimed(directory).epoch


def claimed_mode(directory: Path) -> Mode:
    """Return the storage mode in which a directory is used. Raises `IdentityRefused` if it was never claimed."""
    return _claimed(directory).mode


def is_in_use(directory: Path) -> bool:
    """Say whether a process has claimed a directory. Writes nothing, so that it works on a full disk."""
    try:
        with (directory / LOCK_NAME).open("rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)  # whoever claims it is told of any other
    return False


def _claimed(directory: Path) -> _Marker:
    marker = _read_marker(directory)
    if marker is None:
        raise IdentityRefused(f"{directory}: holds no replica's data", "give the data directory of a replica")
    return marker


def _lock(directory: Path) -> int:
    try:
        directory.mkdir(parents=True, exist_ok=True)
        lock_fd = os.open(directory / LOCK_NAME, os.O_RDWR | os.O_CREAT, 0o600)
    except OSError as error:
        raise IdentityRefused(f"{directory}: {error.strerror}", "give a directory this process may write") from error
    try:
        fcntl.flock(lock_fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        os.ftruncate(lock_fd, 0)
        os.pwrite(lock_fd, b"%d\n" % os.getpid(), 0)
    except BlockingIOError:
        holder = os.pread(lock_fd, 32, 0).decode("ascii", "replace").strip() or "unknown"
        os.close(lock_fd)
        raise IdentityRefused(f"{directory}: in use by process {holder}", "stop it, or give another") from None
    except OSError as error:
        os.close(lock_fd)
        raise StorageBroken(f"{directory}: {error.strerror}", "check the disk") from error
    return lock_fd


def _has_store(directory: Path) -> bool:
    data = directory / STORE_NAME / DATA_NAME
    return exists(data) and data.stat().st_size > 0


def _check_marker(directory: Path, marker: _Marker, identity: Identity, mode: Mode, has_store: bool) -> None:
    owner = _owner(marker)
    if owner[:2] != identity[:2] or owner.epoch < identity.epoch:
        raise IdentityRefused(f"{directory}: belongs to {_name(owner)}, not to {_name(identity)}", "check the settings")
    if owner.consensus != identity.consensus:
        what = f"{directory}: its log was ordered by {owner.consensus}, not by {identity.consensus}"
        raise IdentityRefused(what, f'set consensus = "{owner.consensus}": a cluster keeps the one it was made with')
    if marker.mode is not mode:
        hint = f'set storage = "{marker.mode}": a cluster keeps the one it was made with'
        raise IdentityRefused(f"{directory}: was used with storage {marker.mode}, not {mode}", hint)
    if mode is Mode.MEMORY:
        raise IdentityRefused(f"{directory}: memory-mode replica voted here and forgot its votes", _REJOIN)
    if marker.initialised and not has_store:
        raise IdentityRefused(f"{directory}: identity marker present, store empty", _REJOIN)
    if marker.boot and marker.boot != cache_id(directory):
        what = f"{directory}: the machine or its file system went down before all votes were on disk (async)"
        raise IdentityRefused(what, _REJOIN)


def _owner(marker: _Marker) -> Identity:
    return Identity(marker.cluster, ReplicaId(marker.replica), marker.epoch, marker.consensus)


def _name(identity: Identity) -> str:
    return f"replica {identity.replica} of cluster {identity.cluster!r}, epoch {identity.epoch}"


def _read_marker(directory: Path) -> _Marker | None:
    path = directory / MARKER_NAME
    try:
        data = path.read_bytes()
    except FileNotFoundError, NotADirectoryError:
        return None
    try:
        format_ = msgspec.json.decode(data, type=_Format).format
        if format_ != _MARKER_FORMAT:
            what = f"{path}: format {format_}, this release reads {_MARKER_FORMAT}"
            raise IdentityRefused(what, "use the release that wrote it")
        return msgspec.json.decode(data, type=_Marker)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise IdentityRefused(f"{path}: damaged ({error})", _REJOIN) from error


def _write_marker(directory: Path, marker: _Marker) -> None:
    try:
        replace_file(directory / MARKER_NAME, msgspec.json.format(msgspec.json.encode(marker)) + b"\n")
        fsync_path(directory.parent)
    except OSError as error:
        raise StorageBroken(f"{directory}: marker can't be written: {error.strerror}", "check the disk") from error
