"""Restoring a snapshot that another version took."""

from pathlib import Path

import pytest
from tests.replica.parts import MemoryOrdering, batch_of, command
from tests.storage.made import CLUSTER, made

from outlive.replica.directory_driver import DirectoryDriver
from outlive.replica.restore import Doubt, PassedOver, RestoreFailed, Restorer
from outlive.replica.stand_in import _nobody
from outlive.storage.snapshot_file import Snapshot
from outlive.storage.snapshots import SnapshotStore


async def test_a_migration_by_chance_gets_no_second_try(tmp_path: Path) -> None:
    """With few possible values, two starts would soon be equal by luck."""
    store, ordering = SnapshotStore(tmp_path, CLUSTER), MemoryOrdering([batch_of(command(n)) for n in range(10)])
    old = made(store, 10, version="old")
    ordering.trim(ordering.base_at(10))
    doubts = [Doubt("two starts differ", certain=True, by_chance=True), Doubt("it adds /colour", certain=False)]

    async def read_back(snapshot: Snapshot) -> Doubt:
        return doubts.pop(0)

    restorer = Restorer(store, DirectoryDriver(tmp_path), ordering, _nobody, read_back)
    for _ in range(2):
        assert await restorer.newest() is old
        with pytest.raises(RestoreFailed, match=r"^two starts differ$"):
            await restorer.confirm(old)


async def test_a_version_that_is_rolled_back_need_not_take_a_later_snapshot(tmp_path: Path) -> None:
    """It counted as a failed restore, and the next deploy was refused."""
    store, ordering = SnapshotStore(tmp_path, CLUSTER), MemoryOrdering([batch_of(command(n)) for n in range(10)])
    own, later = made(store, 5, version="old"), made(store, 10, b"no archive", version="new")
    driver = DirectoryDriver(tmp_path / "app")
    driver.name = later.manifest.driver
    restorer = Restorer(store, driver, ordering, _nobody)
    restorer.version = "old"
    with pytest.raises(RestoreFailed, match="tried once more"):
        await restorer.restore(later)
    with pytest.raises(PassedOver, match="no tar archive"):
        await restorer.restore(later)
    assert (restorer.failure, restorer.rolled_back, await restorer.newest()) == ("", True, own)
