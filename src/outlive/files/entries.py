"""What replication by files puts into the log. An entry travels as the body of a command that no client can send."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec

from outlive.errors import Broken
from outlive.files.changes import Change, Path, pieces
from outlive.types import Batch, Command, Index, ReplicaId
from outlive.wire import decode_batch, encode_batch, encode_command


class Name(NamedTuple):
    """Of an update."""

    began: Index
    """Of the `Lead` by which its reign began."""
    number: int
    """Greater for a later one."""


NOTHING = Name(0, 0)
"""Before the first image."""


class Source(NamedTuple):
    """A directory of the user's that the first image can be made from."""

    replica: ReplicaId = ReplicaId(0)
    path: str = ""
    digest: bytes = b""
    """Empty if the directory is."""


class Lead(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """A replica wants to execute the service."""

    replica: ReplicaId
    life: bytes
    """Of the sidecar, drawn at its start: what an earlier one asked for is not for this one."""
    after: Index
    """Where the newest reign began that it knew of."""
    gate: str = ""
    """Where the others bring its clients, "host:port"."""
    source: Source = Source()
    """What it will make the first image from, if there is none yet."""


class Update(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Changes of the files. It is proposed again as it is until it has counted, or its reign is over."""

    name: Name
    parent: Name
    changes: bytes
    parts: int = 0
    """So many entries with the first of its changes went ahead."""


class Part(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Changes of an update that is too large for one entry."""

    name: Name
    number: int
    """From 1."""
    changes: bytes


class Compare(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """All replicas are to compare a slice of their images, as they are here. It begins at this place of a file."""

    path: Path
    at: int
    whole: bool = False
    """All of the image instead."""


class Sums(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """What a replica found in its image."""

    replica: ReplicaId
    index: Index
    """Of the `Compare`."""
    sums: tuple[int, ...]
    """Of each file or directory in the slice."""


Entry = Lead | Update | Part
Comparing = Compare | Sums
"""These change nothing."""
_encode = msgspec.msgpack.Encoder().encode
_decoder: msgspec.msgpack.Decoder[Entry | Comparing] = msgspec.msgpack.Decoder(Entry | Comparing)


def entries_for(name: Name, parent: Name, changes: Iterable[Change]) -> Iterator[Part | Update]:
    """Yield the entries that bring changes into the log: the update comes last, after its parts if it has any."""
    packed = pieces(changes)
    last, parts = next(packed), 0
    for following in packed:
        parts += 1
        yield Part(name, parts, last)
        last = following
    yield Update(name, parent, last, parts)


def batch_of(entry: Entry | Comparing) -> Batch:
    """Return what to propose."""
    return encode_batch([encode_command(Command(b"", 0, 0, 0, b"", b"", b"", _encode(entry)))])


def entries_of(batch: Batch) -> list[Entry | Comparing]:
    """Return what a batch holds. Raises Broken on nonsense: a quorum has chosen it."""
    try:
        return [_decoder.decode(command.body) for command in decode_batch(batch)]
    except msgspec.MsgspecError as error:
        raise Broken(f"the log holds something else than files: {error}", "see which service it belongs to") from error
