"""Restoring a snapshot that another version took."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.replica.parts import MemoryOrdering, batch_of, command
from tests.storage.made import CLUSTER, made

from outlive import limits
from outlive.replica.drivers import DirectoryDriver
from outlive.replica.restore import Doubt, RestoreFailed, Restorer
from outlive.replica.stand_in import _nobody
from outlive.storage.snapshots import Snapshot, SnapshotStore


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


@pytest.mark.parametrize("version", ["mended", "next"])
async def test_a_lacking_snapshot_is_no_way_out_when_the_mended_one_fails(
    tmp_path: Path, version: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The copy served without what clients had been told of."""
    store, ordering = SnapshotStore(tmp_path, CLUSTER), MemoryOrdering([batch_of(command(n)) for n in range(20)])
    lacking, mended = made(store, 10, version="forgetful"), made(store, 20, driver="directory", version="mended")
    ordering.trim(ordering.base_at(10))

    async def read_back(snapshot: Snapshot) -> Doubt:
        return Doubt("it differs", certain=snapshot is mended, lacking=snapshot is lacking)

    restorer = Restorer(store, DirectoryDriver(tmp_path), ordering, _nobody, read_back)
    restorer.version = version
    monkeypatch.setattr(limits, "RESTORES_MAX", 0)
    for fail in (restorer.confirm, restorer.restore):
        assert await restorer.newest() is mended
        with pytest.raises(RestoreFailed):
            await fail(mended)
        assert await restorer.newest() is lacking
        with pytest.raises(RestoreFailed):
            await restorer.confirm(lacking)


async def test_of_two_lacking_snapshots_the_newer_serves(tmp_path: Path) -> None:
    store, ordering = SnapshotStore(tmp_path, CLUSTER), MemoryOrdering([batch_of(command(n)) for n in range(20)])
    older, newer = made(store, 10, version="one"), made(store, 20, version="two")
    ordering.trim(ordering.base_at(10))

    async def read_back(snapshot: Snapshot) -> Doubt:
        return Doubt("a read differs", certain=False, lacking=True)

    restorer = Restorer(store, DirectoryDriver(tmp_path), ordering, _nobody, read_back)
    restorer.version = "three"
    for snapshot in (newer, older):
        assert await restorer.newest() is snapshot
        with pytest.raises(RestoreFailed):
            await restorer.confirm(snapshot)
    assert await restorer.newest() is newer
    await restorer.confirm(newer)
    assert restorer.unconfirmed == "a read differs"
