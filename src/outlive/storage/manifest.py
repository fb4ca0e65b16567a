"""A snapshot's manifest: what it holds, and the length and hash of each chunk. Its own hash names the snapshot."""

from hashlib import blake2b
from typing import NamedTuple

import msgspec

from outlive import limits
from outlive.errors import StorageBroken
from outlive.types import Base, Membership

HASH_BYTES = 32
FORMAT = 1
_MAGIC = b"outlive snapshot\0"


class Chunk(NamedTuple):
    """A piece of a snapshot; `hash` is its BLAKE2b-256."""

    length: int
    hash: bytes


class Facts(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """What all replicas agree on at a point of the log, beside the service's state and the session table."""

    base: Base
    membership: Membership
    """In force for the slot after `base`."""
    time_ms: int
    digest: bytes
    digest_complete: bool
    log_bytes: int
    """Payload of all batches up to `base`; checkpoints are scheduled by it."""
    log_digest: bytes = b""
    """Chains all those batches. Empty if it goes back to a snapshot of an earlier release, which had none."""


class Sample(NamedTuple):
    """A read, and the digest of what the service answered when the snapshot was taken."""

    head: bytes
    digest: bytes


class Manifest(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """What a snapshot holds. Encoded by `seal`, which adds the format's version."""

    cluster: str
    driver: str
    """How the service's state was taken: only the same way can put it back."""
    facts: Facts
    service: tuple[Chunk, ...]
    sessions: tuple[Chunk, ...]
    version: str = ""
    """Of the service that gave the state out."""
    samples: tuple[Sample, ...] = ()

    @property
    def chunks(self) -> tuple[Chunk, ...]:
        """All chunks, in the order in which they are stored."""
        return self.service + self.sessions


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Manifest)


def chunk_hash(data: bytes | memoryview) -> bytes:
    """Return the BLAKE2b-256 of `data`."""
    return blake2b(data, digest_size=HASH_BYTES).digest()


def seal(manifest: Manifest) -> bytes:
    """Return the manifest as bytes; their hash names the snapshot."""
    return _MAGIC + bytes((FORMAT,)) + _encoder.encode(manifest)


def unseal(data: bytes) -> Manifest:
    """Return the manifest in `data`. Raises `StorageBroken` on another format, on nonsense and on sizes past bounds."""
    start = len(_MAGIC) + 1
    if data[: len(_MAGIC)] != _MAGIC or not start <= len(data) <= limits.MANIFEST_BYTES_MAX:
        raise StorageBroken("this is no manifest of a snapshot")
    if data[start - 1] != FORMAT:
        raise StorageBroken(f"manifest has format {data[start - 1]}, this release reads {FORMAT}")
    try:
        manifest = _decoder.decode(memoryview(data)[start:])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise StorageBroken(f"manifest does not decode: {error}") from error
    chunks = manifest.chunks
    if not all(0 < size <= limits.SNAPSHOT_CHUNK_BYTES and len(hash_) == HASH_BYTES for size, hash_ in chunks):
        raise StorageBroken("manifest names a chunk of an impossible length")
    if sum(chunk.length for chunk in chunks) > limits.SNAPSHOT_BYTES_MAX:
        raise StorageBroken(f"snapshot is larger than {limits.SNAPSHOT_BYTES_MAX} bytes")
    return manifest
