"""The file of one snapshot, whole or being fetched.

A snapshot is one file: the chunks of the service's state, those of the session table, the manifest, and a trailer with
the manifest's length and BLAKE2b. The manifest names the length and BLAKE2b of every chunk, so that the hash of the
manifest vouches for the whole, and names it among replicas.
"""

import errno
import os
import struct
from collections.abc import Iterable, Iterator
from pathlib import Path

from outlive import limits
from outlive.errors import StorageBroken
from outlive.paths import exists
from outlive.storage.manifest import Chunk, chunk_hash, unseal
from outlive.storage.room import Room, room_at
from outlive.types import Index, Slot

_TRAILER = struct.Struct(">Q32s")
WHOLE, PARTIAL, NEW, DAMAGED = ".snapshot", ".partial", ".new", ".damaged"


class _Stored:
    """A file with a manifest, and where its chunks lie in it."""

    def __init__(self, path: Path, data: bytes) -> None:
        self.path = path
        self.data = data
        """The sealed manifest."""
        self.manifest = unseal(data)
        self.hash = chunk_hash(data)
        self.places: dict[bytes, list[int]] = {}
        """Where the chunk with a hash begins: in several places if several are alike."""
        self.lengths = {chunk.hash: chunk.length for chunk in self.manifest.chunks}
        self.size = 0
        for chunk in self.manifest.chunks:
            self.places.setdefault(chunk.hash, []).append(self.size)
            self.size += chunk.length

    @property
    def slot(self) -> Slot:
        """The last slot it stands for."""
        return self.manifest.facts.base.slot

    @property
    def index(self) -> Index:
        """The last index it stands for."""
        return self.manifest.facts.base.index

    def name(self, suffix: str) -> str:
        """Return its file name with that suffix; names sort by slot."""
        return f"{self.slot:020d}-{self.hash[:8].hex()}{suffix}"

    @property
    def tail(self) -> bytes:
        """What follows the chunks."""
        return self.data + _TRAILER.pack(len(self.data), self.hash)


class Snapshot(_Stored):
    """A whole snapshot. Reading raises `StorageBroken` where it is damaged, and OSError where it is gone."""

    def service(self) -> Iterator[bytes]:
        """Yield the service's state in pieces."""
        return self._read(self.manifest.service, 0)

    def sessions(self) -> Iterator[bytes]:
        """Yield the session table in pieces."""
        return self._read(self.manifest.sessions, self.service_size)

    @property
    def service_size(self) -> int:
        """Bytes of the service's state."""
        return sum(chunk.length for chunk in self.manifest.service)

    def verify(self) -> None:
        """Read all of it."""
        for _ in self._read((*self.manifest.chunks, Chunk(len(self.tail), chunk_hash(self.tail))), 0):
            continue

    def chunk(self, hash_: bytes) -> bytes | None:
        """Return the chunk with that hash; None if there is none."""
        if hash_ not in self.places:
            return None
        return next(self._read((Chunk(self.lengths[hash_], hash_),), self.places[hash_][0]))

    def _read(self, chunks: Iterable[Chunk], start: int) -> Iterator[bytes]:
        with self.path.open("rb") as file:
            file.seek(start)
            for chunk in chunks:
                data = file.read(chunk.length)
                if chunk_hash(data) != chunk.hash:
                    place = file.tell() - len(data)
                    raise StorageBroken(f"snapshot {self.path.name} is damaged after byte {place}")
                yield data


class Partial(_Stored):
    """A snapshot being fetched. For one caller at a time."""

    def __init__(self, path: Path, data: bytes) -> None:
        super().__init__(path, data)
        self.missing = set(self.places)
        """Hashes of the chunks that are not there."""

    def look(self) -> None:
        """Find out which chunks are there, making the file if there is none."""
        with self.path.open("r+b" if exists(self.path) else "w+b") as file:
            file.truncate(self.size + len(self.tail))
            file.seek(self.size)
            file.write(self.tail)
            os.fsync(file.fileno())
            file.seek(0)
            chunks = self.manifest.chunks  # one may be in several places, and only in some of them yet
            self.missing = {chunk.hash for chunk in chunks if chunk_hash(file.read(chunk.length)) != chunk.hash}

    def put(self, data: bytes) -> bytes:
        """Write a chunk wherever it is missing, if it is; return its hash."""
        hash_ = chunk_hash(data)
        if hash_ in self.missing:
            try:
                leave_room(self.path.parent)
            except OSError:
                self.path.unlink()  # or it would keep the log without room
                raise
            with self.path.open("r+b") as file:
                for place in self.places[hash_]:
                    file.seek(place)
                    file.write(data)
            self.missing.discard(hash_)
        return hash_

    def chunk(self, hash_: bytes) -> bytes | None:
        """Return the chunk with that hash if it is there."""
        if hash_ not in self.places:
            return None
        with self.path.open("rb") as file:
            file.seek(self.places[hash_][0])
            data = file.read(self.lengths[hash_])
        return data if chunk_hash(data) == hash_ else None


def leave_room(directory: Path) -> None:
    """Raise OSError if a snapshot would take the room that the log needs: a commit that fails ends the process."""
    if room_at(directory) is Room.FULL:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def sealed_in(path: Path) -> bytes:
    """Return the sealed manifest at the end of a file; raises `StorageBroken` if the file is not what it says."""
    with path.open("rb") as file:
        size = file.seek(0, os.SEEK_END)
        file.seek(max(0, size - _TRAILER.size))
        trailer = file.read()
        length, hash_ = _TRAILER.unpack(trailer) if len(trailer) == _TRAILER.size else (0, b"")
        start = size - _TRAILER.size - length
        if not 0 < length <= limits.MANIFEST_BYTES_MAX or start < 0:
            raise StorageBroken(f"snapshot {path.name} is cut short or damaged at its end")
        file.seek(start)
        data = file.read(length)
    if chunk_hash(data) != hash_:
        raise StorageBroken(f"manifest of snapshot {path.name} is damaged")
    if sum(chunk.length for chunk in unseal(data).chunks) != start:
        raise StorageBroken(f"snapshot {path.name} has not the length its manifest says")
    return data
