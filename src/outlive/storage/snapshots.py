"""Snapshots: what stands for the log up to a point, kept as files of checked chunks.

Each is one file (see `snapshot_file`):

    DIRECTORY/<slot>-<hash>.snapshot    whole
    DIRECTORY/<slot>-<hash>.partial     being fetched: of full length, manifest and trailer in place, chunks filled in
    DIRECTORY/<n>.new                   being written or removed; removed when found at start
    DIRECTORY/<slot>-<hash>.damaged     found damaged, or banned: put aside, never read again

Rules:

- A snapshot comes to be by fsync, rename and fsync of the directory: after a power cut it is there whole or not at all.
- No byte is handed out that was not verified. Damage makes this one snapshot unusable (`StorageBroken`), nothing else.
- Which chunks of a partial one are there is never written down: it is told by their hashes.
  A start removes one that a whole snapshot has overtaken.
- The newest two are kept, and for a while those that a peer is fetching. So is the one where the log starts, the
  newest that is proven, the one that a drill is trying, and the one that the copy is starting from.
- One that the service did not take back is used again only when there is nothing else.

Everything here blocks on the disk and may be called from any thread; a reader keeps no file open between two calls.

What is known of a snapshot:

    it is     if                                            goes by   after a restart   it may be
    proven    a drill has passed with it (`is_proven`)      hash      forgotten         where the log is cut
    trusted   it is the newest proven one, or else the      slot      the one where     fetched first by a peer
              only one where the log starts                           the log starts    that is behind
    doubted   a start from it went wrong (see `restore`)    hash      forgotten         used only as a last resort
    unread    an I/O error or a lack of rights struck it    file      the start is      read again when there
                                                                      refused           is nothing else
    banned    what it holds was undone, or differs          index     it is gone        neither used nor fetched

Without drills all count as proven: `proven_slot` is ALL_PROVEN then.
"""

import contextlib
import errno
import itertools
import os
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import structlog

from outlive import limits
from outlive.durable import fsync_path, remove_tree
from outlive.errors import IdentityRefused, Misbehaviour, StorageBroken
from outlive.paths import exists, matching
from outlive.storage.manifest import Chunk, Manifest, chunk_hash, seal
from outlive.storage.snapshot_file import DAMAGED, NEW, PARTIAL, WHOLE, Partial, Snapshot, leave_room, sealed_in
from outlive.types import Index, Slot

log = structlog.get_logger(room="storage")

ALL_PROVEN: Slot = limits.COUNTER_MAX
"""What counts as proven where there are no drills."""
DIRECTORY_NAME = "snapshots"
_NO_DAMAGE = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
"""With one of these it is this process that lacks something, so no other snapshot would do better."""
_UNREAD_HINT = "check its owner, its rights and the disk"
_START_AGAIN_HINT = f"{_UNREAD_HINT}, then start again; if it is lost, remove it"
_PROOFS_KEPT = 8
"""A proven snapshot may take so long to fetch that later ones are proven meanwhile."""


class SnapshotWriter:
    """One snapshot being written, in order: the parts with `write` and `end_part`, then `commit` or `abandon`."""

    def __init__(self, store: SnapshotStore, path: Path) -> None:
        self._store = store
        self._path = path
        self._file = path.open("wb")
        self._buffer = bytearray()
        self._chunks: list[Chunk] = []
        self._size = 0
        self._unsynced: int | None = None
        self.committed = False

    @property
    def written(self) -> int:
        """Bytes so far; 0 once it has ended."""
        return 0 if self._file.closed else self._size

    def write(self, data: bytes) -> None:
        """Take more of the present part. Raises `Misbehaviour` when there is too much of it."""
        self._size += len(data)
        if self._size > limits.SNAPSHOT_BYTES_MAX:
            raise Misbehaviour(f"the state is larger than {limits.SNAPSHOT_BYTES_MAX} bytes")
        self._buffer += data
        full = len(self._buffer) - len(self._buffer) % limits.SNAPSHOT_CHUNK_BYTES
        self._cut(full)

    def end_chunk(self) -> None:
        """Let the next byte begin a new chunk: what follows may be the same in other snapshots."""
        self._cut(len(self._buffer))

    def end_part(self) -> tuple[Chunk, ...]:
        """Return the chunks of the part that ends here."""
        self.end_chunk()
        chunks, self._chunks = tuple(self._chunks), []
        return chunks

    def pace(self) -> None:
        """From here on bring the data to the disk a little at a time, so that the log's fsyncs never wait for much."""
        self._unsynced = 0

    def commit(self, manifest: Manifest) -> Snapshot:
        """Make the snapshot durable and known to the store."""
        snapshot = Snapshot(self._path, seal(manifest))
        with self._file:
            self._file.write(snapshot.tail)
            self._file.flush()
            os.fsync(self._file.fileno())
        self._store.adopt(snapshot)
        self.committed = True
        return snapshot

    def abandon(self) -> None:
        """Remove what was written."""
        with contextlib.suppress(OSError):  # a full disk refuses the rest of it
            self._file.close()
        self._path.unlink(missing_ok=True)

    def _cut(self, end: int) -> None:
        """Write the first `end` bytes of the buffer as chunks."""
        for start in range(0, end, limits.SNAPSHOT_CHUNK_BYTES):
            leave_room(self._path.parent)
            data = bytes(self._buffer[start : min(start + limits.SNAPSHOT_CHUNK_BYTES, end)])
            self._file.write(data)
            self._chunks.append(Chunk(len(data), chunk_hash(data)))
        del self._buffer[:end]
        if self._unsynced is not None:
            self._unsynced += end
            if self._unsynced >= limits.SNAPSHOT_SYNC_BYTES:
                self._unsynced = 0
                self._file.flush()
                os.fdatasync(self._file.fileno())


class SnapshotStore:
    """The snapshots of one replica of `cluster`, in a directory of their own."""

    def __init__(self, directory: Path, cluster: str, clock: Callable[[], float] = time.monotonic) -> None:
        self._directory = directory
        self._cluster = cluster
        self._clock = clock
        self._lock = threading.Lock()
        self._held: tuple[Snapshot, ...] = ()
        """Newest first; replaced as a whole, so that it may be read without the lock."""
        self._unread: tuple[Snapshot, ...] = ()
        """Those that are not held since the disk failed to read them. That may pass."""
        self._aside_is_stale = False
        """A snapshot has come since the last one was put aside. Until then the files put aside may be all there is."""
        self.proven_slot = ALL_PROVEN
        """The slot of the last *proven* snapshot: a drill has started from it, and has come to a peer's state.

        It tells whose turn the next drill is, and how far copies were equal. It is ALL_PROVEN until
        `require_proofs`. Where the log may be cut is told by `is_proven` alone."""
        self._proofs: tuple[bytes, ...] = ()
        """The manifest hashes of the last such snapshots. Only these are proven: any other may not be restorable."""
        self.in_drill: Slot = 0
        """The slot of the snapshot that the last drill here began with."""
        self.in_restore: Snapshot | None = None
        """What the copy is starting from. A slow start would otherwise lose it to newer ones, again and again."""
        self.log_start: Callable[[], Slot] = lambda: 0
        """Returns the slot up to which the log is cut. Unlike `proven_slot`, that is still known after a restart."""
        self.doubted: frozenset[bytes] = frozenset()
        """Manifest hashes of those that the service did not take back, never came to serve with, or failed after."""
        self.bans = 0
        """How often some were banned. One that was being written meanwhile has escaped that."""
        self._banned: frozenset[tuple[Index, Index]] = frozenset()
        """The first and last index of each ban."""
        self._pins: dict[bytes, float] = {}
        """Manifest hash -> when a peer last asked for it."""
        self._numbers = itertools.count()
        self._writer: SnapshotWriter | None = None
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)  # it holds all of the state
        for draft in matching(directory, f"*{NEW}"):
            draft.unlink()
        self._held = tuple(sorted(self._found(), key=lambda one: (one.slot, one.path.stat().st_mtime_ns), reverse=True))
        for path in matching(directory, f"*{PARTIAL}"):
            if self._held and path.name < self._held[0].path.name:  # or it stays until the next fetch, if one comes
                path.unlink()

    # --- what there is -----------------------------------------------------------------------------------------------

    @property
    def held(self) -> tuple[Snapshot, ...]:
        """The snapshots to be used, newest first; their manifests were verified, their chunks may not have been."""
        return tuple(snapshot for snapshot in self._held if snapshot.hash not in self.doubted)

    @property
    def newest_index(self) -> Index:
        """Of the newest snapshot that is to be used; 0 if there is none."""
        return next((snapshot.index for snapshot in self.held), 0)

    @property
    def last_index(self) -> Index | None:
        """Of the newest snapshot, even if it is doubted: another version of the service may take it."""
        return self._held[0].index if self._held else None

    @property
    def proven_index(self) -> Index:
        """Of the newest snapshot here that is known to be proven; 0 if there is none, as after a restart."""
        return next((snapshot.index for snapshot in self.held if self.is_proven(snapshot.hash)), 0)

    @property
    def trusted(self) -> Snapshot | None:
        """The best to start from: the newest that is proven, or else the only one where the log starts.

        That one was proven as a rule, before a restart forgot it. But it may have been taken as a last resort.
        """
        held, start = self.held, self.log_start()
        at_start = [one for one in held if one.slot == start]
        sole = at_start[0] if len(at_start) == 1 else None  # of two, nothing tells which was tried
        return next((one for one in held if self.is_proven(one.hash) or one is sole), None)

    def is_proven(self, hash_: bytes) -> bool:
        """Say whether a drill has started a service from the snapshot with that hash, or there are no drills."""
        return self.proven_slot == ALL_PROVEN or hash_ in self._proofs

    def newest_sound(self, until: Slot | None = None) -> Snapshot | None:
        """Return the newest snapshot, up to a slot, after all of it was verified; damaged ones are put aside."""
        return next((one for one in self.held if (until is None or one.slot <= until) and self.is_sound(one)), None)

    def newest_at_rest(self, until: Slot | None = None, *, or_older: bool = True) -> Snapshot | None:
        """As `newest_sound`, for a replica that does not run. Raises StorageBroken if one can't be read just now.

        A deploy asks several times, and drops the log by the answers. So a passing error must not change them.
        Without `or_older`, it also raises for one that is damaged.
        """
        for one in (one for one in self.held if until is None or one.slot <= until):
            if self.is_sound(one):
                return one
            if exists(one.path) or not or_older:
                raise StorageBroken(f"a snapshot can't be read - {one.path}", _START_AGAIN_HINT)
        return None

    def is_sound(self, snapshot: Snapshot) -> bool:
        """Verify all of a snapshot, and put it aside if it is damaged."""
        try:
            snapshot.verify()
        except (StorageBroken, OSError) as error:
            self._on_unreadable(snapshot, error)
            return False
        return True

    def sealed(self, hash_: bytes) -> bytes | None:
        """Return the sealed manifest with that hash, and keep its snapshot for a while: it is being fetched."""
        for snapshot in self._held:
            if snapshot.hash == hash_:
                self.pin(hash_)
                return snapshot.data
        return None

    def chunk(self, hash_: bytes) -> bytes | None:
        """Return the chunk with that hash from whichever snapshot has it."""
        for snapshot in self._held:
            try:
                data = snapshot.chunk(hash_)
            except (StorageBroken, OSError) as error:
                self._on_unreadable(snapshot, error)
            else:
                if data is not None:
                    return data
        return None

    def _on_unreadable(self, snapshot: Snapshot, error: Exception) -> None:
        """Put a snapshot aside that can't be read, unless it is we who lack something."""
        if isinstance(error, OSError) and error.errno in _NO_DAMAGE:
            log.warning("snapshot can't be read now", name=snapshot.path.name, why=error.strerror)
        elif isinstance(error, OSError) and not isinstance(error, FileNotFoundError):
            log.error("snapshot can't be read", file=str(snapshot.path), why=error.strerror, hint=_UNREAD_HINT)
            with self._lock:
                self._held = tuple(other for other in self._held if other is not snapshot)
                self._unread = (snapshot, *(other for other in self._unread if other is not snapshot))
        else:
            self.quarantine(snapshot, str(error))

    @property
    def has_unread(self) -> bool:
        """Whether `read_again` has anything to try."""
        return bool(self._unread)

    def read_again(self) -> bool:
        """Hold those again that the disk failed to read, if it reads them now. Say whether it does any."""
        sound = [one for one in self._unread if _reads_well(one)]
        with self._lock:
            sound = [one for one in sound if one in self._unread]  # a ban may have come meanwhile
            self._unread = tuple(one for one in self._unread if one not in sound)
            self._held = tuple(sorted((*self._held, *sound), key=lambda one: one.slot, reverse=True))
        return bool(sound)

    def has_failed(self, snapshot: Snapshot) -> bool:
        """Say whether a snapshot was put aside, or the disk failed to read it."""
        return snapshot in self._unread or exists(snapshot.path.with_suffix(DAMAGED))

    def pin(self, hash_: bytes) -> None:
        """Keep the snapshot with that manifest hash, if it is here, for SNAPSHOT_PIN_SECONDS from now."""
        with self._lock:
            if any(snapshot.hash == hash_ for snapshot in self._held):
                self._pins[hash_] = self._clock()

    # --- what is known of them ---------------------------------------------------------------------------------------

    def require_proofs(self) -> None:
        """From now on count only those as proven that a drill has passed with. The log is cut nowhere else."""
        self.proven_slot = 0

    def prove(self, slot: Slot, hash_: bytes = b"") -> None:
        """Learn that a drill has started a service from a snapshot of a slot; from which one, if the teller has it."""
        with self._lock:
            self.proven_slot = max(self.proven_slot, slot)
            if hash_ and hash_ not in self._proofs:
                self._proofs = (hash_, *self._proofs)[:_PROOFS_KEPT]

    def doubt(self, snapshot: Snapshot) -> None:
        """Use this one no more, as long as there is another way to the present state."""
        with self._lock:
            self.doubted |= {snapshot.hash}

    def acquit(self, snapshot: Snapshot) -> None:
        """Use this one again."""
        with self._lock:
            self.doubted -= {snapshot.hash}

    def reconsider(self) -> bool:
        """Use them all again; False if none was in doubt."""
        with self._lock:
            doubted, self.doubted = self.doubted, frozenset()
        return bool(doubted)

    # --- what comes and goes -----------------------------------------------------------------------------------------

    def writer(self) -> SnapshotWriter:
        """Begin a snapshot."""
        self._remake_directory()
        self._writer = writer = SnapshotWriter(self, self._directory / f"{next(self._numbers)}{NEW}")
        return writer

    @property
    def written(self) -> int:
        """Bytes of the snapshot that is being written."""
        return self._writer.written if self._writer else 0

    def begin(self, data: bytes) -> Partial:
        """Begin, or go on with, fetching the snapshot of a sealed manifest; what is here already is not missing.

        Raises `StorageBroken` if it is no manifest that this release reads, or another cluster's.
        """
        self._remake_directory()
        draft = Partial(self._directory / NEW, data)
        if draft.manifest.cluster != self._cluster:
            raise StorageBroken(f"snapshot is of cluster {draft.manifest.cluster!r}, not of {self._cluster!r}")
        draft.path = self._directory / draft.name(PARTIAL)
        draft.look()
        others = [other for other in self._partials() if other.path != draft.path]
        for hash_ in tuple(draft.missing):
            found = (other.chunk(hash_) for other in others)
            known = self.chunk(hash_) or next((one for one in found if one is not None), None)
            if known is not None:
                draft.put(known)
        for other in others:
            other.path.unlink(missing_ok=True)
        return draft

    def finish(self, partial: Partial) -> Snapshot:
        """Turn a partial snapshot that lacks nothing into a whole one."""
        assert not partial.missing
        snapshot = Snapshot(partial.path, partial.data)
        with snapshot.path.open("rb") as file:
            os.fsync(file.fileno())
        with self._lock:
            self._pins[snapshot.hash] = self._clock()  # somebody here waits for it, whatever came meanwhile
        self.adopt(snapshot)
        return snapshot

    def keep_apart(self, partial: Partial) -> Snapshot:
        """As `finish`, but the snapshot does not become one of the store's, and the next start removes it."""
        return Snapshot(partial.path.rename(self._directory / f"borrowed{NEW}"), partial.data)

    def adopt(self, snapshot: Snapshot) -> None:
        """Give a durable file its place among the whole ones, and remove those no longer needed."""
        place = self._directory / snapshot.name(WHOLE)
        if any(other.slot == snapshot.slot for other in self._held):
            # After a restart, only the files' times tell which came later. The kernel's own clock is too coarse.
            os.utime(snapshot.path, ns=(time.time_ns(),) * 2)
        snapshot.path = snapshot.path.rename(place)
        fsync_path(self._directory)
        with self._lock:
            others = (other for other in self._held if other.hash != snapshot.hash)
            self._held = tuple(sorted((snapshot, *others), key=lambda one: one.slot, reverse=True))
            self._unread = tuple(other for other in self._unread if other.hash != snapshot.hash)
            self._aside_is_stale = True
            needless = self._prune()
        for path in needless:  # without the lock: a large file takes long, and the event loop may want the lock
            path.unlink(missing_ok=True)

    def release(self) -> bool:
        """Remove all snapshots that no peer is fetching; return whether none is left."""
        with self._lock:
            oldest = self._clock() - limits.SNAPSHOT_PIN_SECONDS
            pinned = {one for one, at in self._pins.items() if at > oldest}
            for one in self._held:
                if one.hash not in pinned:
                    one.path.unlink(missing_ok=True)
            self._held = tuple(one for one in self._held if one.hash in pinned)
        return not self._held

    def quarantine(self, snapshot: Snapshot, why: str) -> None:
        """Never use this one again. The file stays until a new snapshot has come, and then another is put aside."""
        aside = self._directory / snapshot.name(DAMAGED)
        log.error("snapshot put aside", file=str(aside), why=why)
        with self._lock:
            self._held = tuple(other for other in self._held if other is not snapshot)
            self._unread = tuple(other for other in self._unread if other is not snapshot)
            stale = {*matching(self._directory, f"*{DAMAGED}")} if self._aside_is_stale else set()
            self._aside_is_stale = False
        for older in stale - {aside}:
            older.unlink(missing_ok=True)
        with contextlib.suppress(FileNotFoundError):  # it was taken away, or another thread has put it aside
            snapshot.path.rename(aside)

    def ban(self, first: Index, last: Index) -> None:
        """Never use the snapshots from `first` to `last` again: what they hold was undone, or differs among copies."""
        self.bans += 1
        self._banned |= {(first, last)}
        for snapshot in (*self._held, *self._unread):
            if first <= snapshot.index <= last:
                self.quarantine(snapshot, "it is from a time when copies may have differed, or that was undone")

    def is_banned(self, index: Index) -> bool:
        """Say whether a ban has named an index. A peer that has not read its note may still offer such a snapshot."""
        return any(first <= index <= last for first, last in self._banned)

    def _remake_directory(self) -> None:
        """Somebody may have removed it to make room. Without a new snapshot, the state would end with the service."""
        if not exists(self._directory):
            log.error("the snapshots were removed from the disk", directory=str(self._directory))
            with self._lock:
                self._held = ()
            self._directory.mkdir(mode=0o700, exist_ok=True)
            fsync_path(self._directory.parent)

    def _prune(self) -> list[Path]:
        """Let go of those that are no longer needed. Return their files, renamed: the same one may come again."""
        now = self._clock()
        self._pins = {one: at for one, at in self._pins.items() if now - at < limits.SNAPSHOT_PIN_SECONDS}
        older = self._held[limits.SNAPSHOTS_KEPT :]
        pinned = [one for one in older if one.hash in self._pins][: limits.SNAPSHOTS_PINNED_MAX]
        proven = [one for one in self.held if self.is_proven(one.hash)][:1]
        start = self.log_start()
        drill_is_open = self.in_drill > max(self.proven_slot, start)
        in_drill = [one for one in self.held if drill_is_open and one.slot == self.in_drill]
        first_slot = min((one.slot for one in self._held if one.slot >= start > 0), default=None)
        first = [one for one in self._held if one.slot == first_slot]  # an own one may share it with the proven one
        kept = {one.hash for one in (*pinned, *proven, *in_drill, *first, self.in_restore) if one is not None}
        needless = [one for one in older if one.hash not in kept]
        needless += [one for one in self._unread if start != one.slot < self._held[0].slot]
        self._held = tuple(one for one in self._held if one not in needless)
        self._unread = tuple(one for one in self._unread if one not in needless)
        self.doubted &= {one.hash for one in (*self._held, *self._unread)}
        return [self._as_draft(one.path) for one in needless]

    def _as_draft(self, path: Path) -> Path:
        draft = self._directory / f"{next(self._numbers)}{NEW}"
        with contextlib.suppress(FileNotFoundError):  # it was taken away
            path.rename(draft)
        return draft

    # --- what is found at start --------------------------------------------------------------------------------------

    def _found(self) -> Iterator[Snapshot]:
        for path in matching(self._directory, f"*{WHOLE}"):
            try:
                snapshot = Snapshot(path, sealed_in(path))
            except OSError as error:  # it may be sound, and the only one from which the log leads on
                what = f"a snapshot can't be read: {error.strerror} - {path}"
                raise StorageBroken(what, _START_AGAIN_HINT) from error
            except StorageBroken as error:
                log.error("snapshot not usable", name=path.name, why=str(error))
                path.rename(path.with_suffix(DAMAGED))
                continue
            if snapshot.manifest.cluster != self._cluster:
                what = f"{path}: a snapshot of cluster {snapshot.manifest.cluster!r}, not of {self._cluster!r}"
                raise IdentityRefused(what, "check the settings")
            yield snapshot

    def _partials(self) -> Iterator[Partial]:
        for path in matching(self._directory, f"*{PARTIAL}"):
            try:
                yield Partial(path, sealed_in(path))
            except StorageBroken as error:
                log.warning("partial snapshot dropped", name=path.name, why=error.what)
                path.unlink()


def _reads_well(snapshot: Snapshot) -> bool:
    try:
        snapshot.verify()
    except StorageBroken, OSError:
        return False
    return True


def retire(files: Sequence[Path]) -> None:
    """Put aside snapshots of one directory, in place of any that were before. The log is executed instead of them."""
    if files:
        aside = files[0].parent.with_suffix(".unused")
        remove_tree(aside)
        aside.mkdir(mode=0o700)
        for file in files:
            file.rename(aside / file.name)
        for directory in (aside, aside.parent, files[0].parent):
            fsync_path(directory)
