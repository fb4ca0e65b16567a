"""Which of the snapshots that peers offer counts as proven, and which one is fetched."""

import random
from pathlib import Path

import pytest
from tests.replica.parts import MemoryOrdering, batch_of, command, until
from tests.storage.made import CLUSTER, facts

from outlive import limits
from outlive.replica.transfer import Transfer
from outlive.storage.manifest import Manifest
from outlive.storage.snapshot_file import Snapshot
from outlive.storage.snapshots import SnapshotStore
from outlive.types import ReplicaId, Slot


class Replica:
    """A store and its transfer. It has a way to replicas 1 and 2, but only `hear` brings it an offer."""

    def __init__(self, home: Path, number: int, log_start: Slot = 0) -> None:
        self.me = ReplicaId(number)
        self.store = SnapshotStore(home / str(number), CLUSTER)
        self.store.proven_slot, self.store.log_start = 0, lambda: log_start
        self.ordering = MemoryOrdering()
        self.transfer = Transfer(self, self.store, self.ordering, lambda: 0, random.Random(0))
        self.said = b""

    def peers(self) -> tuple[ReplicaId, ...]:
        return ReplicaId(1), ReplicaId(2)

    def send(self, to: tuple[ReplicaId, ...], payload: bytes) -> None:
        self.said = payload

    def take(self, slot: Slot, state: bytes = b"state") -> Snapshot:
        writer = self.store.writer()
        writer.write(state)
        return writer.commit(Manifest(CLUSTER, "http", facts(slot), writer.end_part(), ()))

    def hear(self, *peers: Replica) -> Slot:
        """Take their offers, and return the slot of the snapshot that would be fetched; 0 for none."""
        for peer in peers:
            peer.transfer.announce()
            self.transfer.on_message(peer.me, peer.said)
        choice = self.transfer._choice()
        return 0 if choice is None else choice[1].slot


@pytest.mark.parametrize("is_needed", [True, False])
async def test_one_that_a_peer_took_as_a_last_resort_comes_after_a_proven_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, is_needed: bool
) -> None:
    monkeypatch.setattr(limits, "SNAPSHOT_LEAD_ENTRIES", 0)
    one, two, late = Replica(tmp_path, 1, 50), Replica(tmp_path, 2, 60), Replica(tmp_path, 3)
    one.store.prove(50, one.take(50).hash)
    two.take(60)
    late.transfer.want(50 if is_needed else 0)
    assert late.hear(one, two) == 50
    late.take(50)
    assert late.hear(one, two) == 0


async def test_another_snapshot_of_the_proven_slot_is_not_proven(tmp_path: Path) -> None:
    one, late = Replica(tmp_path, 1, 50), Replica(tmp_path, 3)
    tried, own = one.take(50), one.take(50, b"another state")
    one.store.prove(50, tried.hash)
    one.store.quarantine(tried, "damaged")
    late.hear(one)
    assert not late.store.is_proven(own.hash)


async def test_after_a_partition_a_proven_offer_is_waited_for_but_not_for_ever(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Replica 1 may be about to speak, or be paused."""
    monkeypatch.setattr(limits, "PEER_AWAY_SECONDS", 0.3)
    one, two, late = (Replica(tmp_path, number) for number in (1, 2, 3))
    two.take(70)
    late.hear(one, two)
    await until(lambda: not late.transfer.live())
    late.transfer.need(50)
    assert late.hear(two) == 0
    await until(lambda: late.hear(two) == 70)


@pytest.mark.parametrize("newest", [55, 70])
async def test_a_log_that_starts_earlier_at_another_peer_is_enough(tmp_path: Path, newest: Slot) -> None:
    """Replica 1 has said that its log starts at 60, and has died. Replica 2 takes no checkpoint before 3 is back."""
    two, late = Replica(tmp_path, 2, 50), Replica(tmp_path, 3)
    two.store.prove(50, two.take(50).hash)
    two.take(newest)
    late.transfer.want(60)
    assert late.hear(Replica(tmp_path, 1), two) == 50


@pytest.mark.parametrize("log_comes", [True, False])
async def test_after_that_an_untried_one_is_taken_only_if_no_log_comes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, log_comes: bool
) -> None:
    monkeypatch.setattr(limits, "PEER_AWAY_SECONDS", 0.3)
    one, two, late = Replica(tmp_path, 1), Replica(tmp_path, 2, 50), Replica(tmp_path, 3)
    two.store.prove(50, two.take(50).hash)
    two.take(70)
    late.take(50)
    late.hear(one, two)
    await until(lambda: not late.transfer.live())
    late.transfer.want(60)
    assert late.hear(one, two) == 0
    if log_comes:
        late.ordering.log += [batch_of(command(number)) for number in range(65)]
    assert late.hear(one, two) == 0
    await until(lambda: not late.transfer.live())
    assert late.hear(one, two) == (0 if log_comes else 70)


async def test_a_peer_says_only_once_where_its_log_starts(tmp_path: Path) -> None:
    """Replica 3 has fetched from 2, which has died before it sent its log."""
    one, two, late = Replica(tmp_path, 1, 60), Replica(tmp_path, 2), Replica(tmp_path, 3)
    one.store.prove(60, one.take(60).hash)
    late.transfer.want(60)
    fetched = two.take(50)
    partial = late.store.begin(fetched.data)
    for chunk in fetched.manifest.chunks:
        partial.put(fetched.chunk(chunk.hash) or b"")
    await late.transfer._keep(partial, late.store.bans)
    assert late.hear(one) == 60


@pytest.mark.parametrize(("offered", "fetched"), [(43, 43), (60, 0), (61, 61)])
async def test_not_even_a_copy_without_a_snapshot_takes_one_that_holds_what_was_undone(
    tmp_path: Path, offered: Slot, fetched: Slot
) -> None:
    """Its peer has not read the operator's note yet. This replica has, and won't read it again."""
    one, two, late = Replica(tmp_path, 1, offered), Replica(tmp_path, 2), Replica(tmp_path, 3)
    one.take(offered)
    late.store.ban(50, 60)
    late.transfer.need(43)
    assert late.hear(one, two) == fetched
