"""Changes to a directory, as they travel in the log.

Paths are relative to the directory, and are bytes: Linux has names that are no text. Each change says what is to be
there afterwards, never how that differs from what was there, so a row of changes may be applied again from any place
on (see `image`). The two that take their bytes from another file of the directory, `Moved` and `Folded`, take that file
away.
"""

import struct
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import ClassVar, NamedTuple

import msgspec

from outlive import limits
from outlive.errors import Misbehaviour

Path = bytes
"""Relative, with "/" between its parts."""


class Rights(NamedTuple):
    """Who may do what with a file: some services refuse files that others could read."""

    mode: int
    owner: int
    group: int


class Folder(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """A directory has this name."""

    path: Path
    rights: Rights


class File(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A new, empty file has this name; whatever had it before is gone."""

    path: Path
    rights: Rights


class Link(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A symbolic link has this name."""

    path: Path
    target: bytes


class Permit(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """The file or directory has other rights."""

    path: Path
    rights: Rights


class Size(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """The file is so long: it is cut there, or zeros follow what it has."""

    path: Path
    size: int


class Write(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """These bytes are at this place of the file."""

    path: Path
    at: int
    data: bytes


class Gone(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Nothing has this name any more."""

    path: Path


class Moved(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """The file that was called `source` has this name now."""

    path: Path
    source: Path


class Folded(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """SQLite has put what is committed in this write-ahead log into its database, and begins the log anew."""

    path: Path


class Keyed(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """The service was given a request with an `Idempotency-Key`: this is beside its files, and changes none."""

    path: ClassVar[Path] = b""
    id: bytes
    fingerprint: bytes
    data: bytes | None = None
    """What it was answered, if it was; empty if that is too long to be kept."""


class Unread(NamedTuple):
    """Stands for a `Write` whose bytes are still in the file. It is read before it goes into the log."""

    path: Path
    at: int
    length: int


FileChange = Folder | File | Link | Permit | Size | Write | Gone | Moved | Folded
Change = FileChange | Keyed

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(list[Change])
_LENGTH = struct.Struct(">I")
_FIXED_BYTES = 64
"""What a change may take beside its path and data."""
_SMALL_BYTES = 64 * 1024
_LEVEL = 1
"""Of zlib's compression: more costs the leader more than the log saves."""


def pack(changes: Sequence[Change]) -> bytes:
    """Return changes as compressed bytes."""
    return zlib.compress(_encoder.encode(changes), _LEVEL)


def weight(change: Change | Unread) -> int:
    """Return about how many bytes a change takes before it is compressed."""
    if isinstance(change, Unread):
        return change.length
    data = change.data if isinstance(change, Write | Keyed) else None
    return _FIXED_BYTES + len(change.path) + len(data or b"")


def is_small(changes: Iterable[Change | Unread]) -> bool:
    """Say whether these are packed within a millisecond: sooner than a thread would begin to."""
    return sum(map(weight, changes)) < _SMALL_BYTES


def pieces(changes: Iterable[Change]) -> Iterator[bytes]:
    """Yield changes packed, in pieces that fit an entry of the log; at least one."""
    gathered: list[Change] = []
    size = 0
    for change in _split(changes):
        gathered.append(change)
        size += weight(change)
        if size >= limits.PIECE_BYTES:
            yield pack(gathered)
            gathered, size = [], 0
    yield pack(gathered)


def _split(changes: Iterable[Change]) -> Iterator[Change]:
    for change in changes:
        if isinstance(change, Write) and len(change.data) > limits.PIECE_BYTES:
            for at in range(0, len(change.data), limits.PIECE_BYTES):
                yield Write(change.path, change.at + at, change.data[at : at + limits.PIECE_BYTES])
        else:
            yield change


def unpack(data: bytes) -> list[Change]:
    """Return the changes in `data`. Raises Misbehaviour if there are none."""
    try:
        return _decoder.decode(zlib.decompress(data))
    except (zlib.error, msgspec.MsgspecError) as error:
        raise Misbehaviour(f"{len(data)} bytes are no changes of files: {error}") from error


def frame(packed: bytes) -> bytes:
    """Return packed changes as one of a row in a file."""
    return _LENGTH.pack(len(packed)) + packed


def read_frames(read: Callable[[int], bytes]) -> Iterator[list[Change]]:
    """Yield the changes in a row of frames. Raises Misbehaviour if they are none."""
    while head := read(_LENGTH.size):
        yield unpack(read(_LENGTH.unpack(head)[0]))
