"""What replicas say to each other about snapshots: offers, and the questions and answers of a download."""

import msgspec

from outlive.replica.misread import Misread
from outlive.types import Index, Slot
from outlive.wire import MessageCodec

NO_SNAPSHOT = (0, 0, 0, b"")
"""Slot, index, size and hash in an offer, where there is none."""


class Offer(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """How far a replica has applied, and two of its snapshots: the newest, and the `trusted` one.

    `slot`, `index`, `size` and `snapshot` describe the newest; `snapshot` is its manifest's hash, empty for none.
    `storage.snapshots` has a table of what "proven" and "trusted" mean.
    """

    applied: Index
    slot: Slot
    index: Index
    size: int
    snapshot: bytes
    proven_slot: Slot
    """Of the last snapshot that has passed a drill, as far as the replica knows. It need not hold that snapshot."""
    full: bool = False
    """Its disk has no room for commands of clients."""
    reads: tuple[bytes, ...] = ()
    """Some that its clients have sent since the last offer, see `samples`."""
    misread: Misread | None = None
    trusted: tuple[Slot, Index, int, bytes] = NO_SNAPSHOT
    """Slot, index, size and hash of its newest snapshot that is proven, or where its log starts."""
    version: str = ""
    """Of its service."""
    proven_hash: bytes = b""
    """The hash of `trusted` if that is proven. It is empty if `trusted` is merely where the log starts."""
    keeps_log: bool = False
    """It is finding out whether snapshots lack state, so nobody may cut the log: see `recheck`."""

    def of_trusted(self) -> Offer:
        """Return the offer of that one."""
        return Offer(self.applied, *self.trusted, self.proven_slot, version=self.version)


class AskManifest(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Asks for the sealed manifest with that hash, from a byte on."""

    snapshot: bytes
    offset: int


class ManifestPart(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A part of a sealed manifest of `total` bytes."""

    snapshot: bytes
    offset: int
    total: int
    data: bytes


class AskChunk(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Asks for a chunk, whichever snapshot it is in; `snapshot` is the one it is for."""

    snapshot: bytes
    hash: bytes


class ChunkData(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """A chunk; its hash says which."""

    data: bytes


class Missing(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """The manifest or chunk with that hash is not here."""

    hash: bytes


Ask = AskManifest | AskChunk
Answer = ManifestPart | ChunkData | Missing
CODEC = MessageCodec(Offer | Ask | Answer)
