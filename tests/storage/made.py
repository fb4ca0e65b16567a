"""Snapshots made by hand, for the tests of all rooms that deal in them."""

from collections.abc import Iterable
from pathlib import Path

from outlive.storage.manifest import Facts, Manifest
from outlive.storage.snapshot_file import Snapshot
from outlive.storage.snapshots import SnapshotStore
from outlive.types import Ballot, Base, Index, Membership, ReplicaId, Slot, founding

CLUSTER = "test"
MEMBERS = founding({ReplicaId(number): f"127.0.0.1:{number}" for number in (1, 2, 3)})


def facts(slot: Slot, index: Index | None = None, membership: Membership = MEMBERS) -> Facts:
    base = Base(slot, slot if index is None else index, Ballot(1, ReplicaId(1)))
    return Facts(base, membership, 1_000 + slot, b"d" * 16, True, 10 * slot)


def made(
    store: SnapshotStore,
    slot: Slot,
    state: bytes = b"state",
    slices: Iterable[bytes] = (),
    *,
    index: Index | None = None,
    cluster: str = CLUSTER,
    driver: str = "http",
    membership: Membership = MEMBERS,
    version: str = "",
) -> Snapshot:
    """Write a snapshot the way a checkpoint does."""
    writer = store.writer()
    writer.write(state)
    service = writer.end_part()
    writer.pace()
    for one in slices:
        writer.write(one)
        writer.end_chunk()
    return writer.commit(Manifest(cluster, driver, facts(slot, index, membership), service, writer.end_part(), version))


def damage(path: Path, place: int = 0) -> None:
    data = bytearray(path.read_bytes())
    data[place] ^= 1
    path.write_bytes(data)
