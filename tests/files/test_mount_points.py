"""A path that leads to another directory than before."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from outlive.errors import StorageBroken
from outlive.files.mount_points import MountPoints


@pytest.fixture
def points(tmp_path: Path) -> Iterator[MountPoints]:
    (tmp_path / "v1" / "data").mkdir(parents=True)
    (tmp_path / "current").symlink_to("v1")
    points = MountPoints([f"{tmp_path}/current/data"])
    points.hold()
    yield points
    points.release()


@pytest.mark.parametrize("was_missing_at_the_start", [False, True])
def test_a_directory_that_is_made_anew(points: MountPoints, tmp_path: Path, was_missing_at_the_start: bool) -> None:
    (tmp_path / "v1" / "data").rmdir()
    if was_missing_at_the_start:
        points.hold()
    points.check()
    (tmp_path / "v1" / "data").mkdir()
    with pytest.raises(StorageBroken, match="current/data was deleted or replaced"):
        points.check()


def test_a_changed_link_counts_until_the_next_start(points: MountPoints, tmp_path: Path) -> None:
    (tmp_path / "v2" / "data").mkdir(parents=True)
    (tmp_path / "current").unlink()
    (tmp_path / "current").symlink_to("v2")
    with pytest.raises(StorageBroken):
        points.check()
    points.hold()
    points.check()
