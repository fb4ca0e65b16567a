"""Trimming: behind the older of two snapshots, and behind those of members that are heard."""

from collections.abc import Mapping
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from tests.replica.parts import MemoryOrdering, batch_of, command
from tests.storage.made import CLUSTER, made

from outlive import limits
from outlive.replica.trimming import Trimmer, trim_point
from outlive.storage.snapshots import SnapshotStore
from outlive.types import ReplicaId, Slot


@pytest.mark.parametrize(
    ("own", "live", "point"),
    [
        ((), (), 0),
        ((50,), (), 0),
        ((50, 40), (), 40),
        ((50, 40), (45, 60), 40),
        ((50, 40), (45, 30), 0),
        ((50, 40, 20), (45, 30), 20),
        ((50, 40), (45, 0), 0),
    ],
)
def test_the_point_is_behind_the_older_snapshot_and_everybodys(
    own: tuple[Slot, ...], live: tuple[Slot, ...], point: Slot
) -> None:
    assert trim_point(own, live, own) == point


@pytest.fixture
def ordering() -> MemoryOrdering:
    return MemoryOrdering([batch_of(command(2 * n), command(2 * n + 1)) for n in range(100)])


def trimmer(ordering: MemoryOrdering, directory: Path, live: Mapping[ReplicaId, Slot], point: Slot = 100) -> Trimmer:
    store = SnapshotStore(directory, CLUSTER)
    for slot in (40, 50):
        made(store, slot, index=2 * slot)
    return Trimmer(ordering, store, lambda: point, lambda: live)


def test_the_log_is_trimmed_once(ordering: MemoryOrdering, tmp_path: Path) -> None:
    live = {ReplicaId(2): 45, ReplicaId(3): 30}
    one = trimmer(ordering, tmp_path, live)
    one.look()
    assert ordering.base.slot == 0, "no snapshot here would stand for the log up to 30"
    one.look()
    live[ReplicaId(3)] = 60
    one.look()
    assert (ordering.base.slot, ordering.base.index) == (40, 80)
    assert one._store.log_start() == 40  # type: ignore[union-attr]


@pytest.mark.parametrize("removed", [0, 1])
def test_no_log_is_cut_if_a_snapshot_was_removed(ordering: MemoryOrdering, tmp_path: Path, removed: int) -> None:
    one = trimmer(ordering, tmp_path, {})
    sorted(tmp_path.iterdir())[removed].unlink()
    one.look()
    assert ordering.base.slot == 0


def test_no_log_is_cut_once_snapshots_are_known_to_lack_state(ordering: MemoryOrdering, tmp_path: Path) -> None:
    """A drill may have proven one by luck, before a read showed it."""
    one = trimmer(ordering, tmp_path, {})
    one.doubts_snapshots = lambda: True
    one.look()
    assert ordering.base.slot == 0


@pytest.mark.parametrize(("has_room", "start"), [(True, 0), (False, 40)])
def test_no_log_is_cut_in_the_grace_period_while_the_disk_has_room(
    ordering: MemoryOrdering, tmp_path: Path, has_room: bool, start: Slot
) -> None:
    one = trimmer(ordering, tmp_path, {})
    one.is_in_grace, ordering.writable = lambda: True, has_room
    one.look()
    assert ordering.base.slot == start


def test_who_is_no_member_holds_nothing_back(ordering: MemoryOrdering, tmp_path: Path) -> None:
    trimmer(ordering, tmp_path, {ReplicaId(4): 10}).look()
    assert ordering.base.slot == 40


def test_a_fetched_snapshot_that_is_not_applied_yet_does_not_count(ordering: MemoryOrdering, tmp_path: Path) -> None:
    trimmer(ordering, tmp_path, {}, point=45).look()
    assert ordering.base.slot == 0


def test_no_snapshot_stands_for_the_log_that_was_never_restored(ordering: MemoryOrdering, tmp_path: Path) -> None:
    one = trimmer(ordering, tmp_path, {})
    assert one._store is not None
    one._store.proven_slot = 0
    for peers in (39, 45):
        one._store.prove(peers)
        one.look()
        assert ordering.base.slot == 0
    one._store.prove(45, made(one._store, 45, index=90).hash)
    one.look()
    assert ordering.base.slot == 45


async def test_a_log_that_nothing_trims_is_warned_of_as_it_grows(
    ordering: MemoryOrdering, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "LOG_ENTRIES_WARN", 150)
    one = Trimmer(ordering, None, lambda: 0, dict)
    with capture_logs() as logs:
        for length in (100, 100, 199, 200, 200, 10, 100):  # as short as after a trim, and long again
            ordering.log = [batch_of(command(2 * n), command(2 * n + 1)) for n in range(length)]
            one.look()
    assert [line["entries"] for line in logs] == [200, 400, 200]
    assert ordering.base.slot == 0


def test_a_long_log_without_snapshots_is_not_blamed_on_checkpoints(
    ordering: MemoryOrdering, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "LOG_ENTRIES_WARN", 1)
    with capture_logs() as logs:
        Trimmer(ordering, None, lambda: 0, dict).look()
        Trimmer(ordering, SnapshotStore(tmp_path, CLUSTER), lambda: 0, dict).look()
    without, with_snapshots = (line["hint"] for line in logs)
    assert "--snapshot" in without
    assert "checkpoints" in with_snapshots
