import errno
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from inotify_simple import INotify
from structlog.testing import capture_logs

from outlive.files.watch import Watch


@pytest.fixture
def watch(tmp_path: Path) -> Iterator[Watch]:
    (tmp_path / "old").mkdir()
    watch = Watch(os.fsencode(tmp_path))
    yield watch
    watch.close()


def test_changes_are_told_by_name_and_once(watch: Watch, tmp_path: Path) -> None:
    assert watch.idle
    (tmp_path / "old" / "a").write_text("x")
    assert not watch.idle
    changed, lost = watch.read()
    assert changed == {b"old/a": True}
    assert not lost
    assert watch.idle
    assert watch.read() == ({}, False)


def test_a_new_directory_is_watched_with_all_that_is_in_it_already(watch: Watch, tmp_path: Path) -> None:
    (tmp_path / "new" / "inner").mkdir(parents=True)
    (tmp_path / "new" / "inner" / "early").touch()
    assert watch.read()[0].keys() == {b"new", b"new/inner", b"new/inner/early"}
    (tmp_path / "new" / "inner" / "late").touch()
    assert [*watch.read()[0]] == [b"new/inner/late"]


def test_what_moved_is_told_by_its_new_name(watch: Watch, tmp_path: Path) -> None:
    (tmp_path / "old" / "a").touch()
    watch.read()
    (tmp_path / "old").rename(tmp_path / "moved")
    assert watch.read()[0].keys() == {b"old", b"moved", b"moved/a"}
    (tmp_path / "moved" / "a").write_text("x")
    assert [*watch.read()[0]] == [b"moved/a"]


def test_a_write_gives_no_name_to_anything_else(watch: Watch, tmp_path: Path) -> None:
    (tmp_path / "old" / "a").touch()
    watch.read()
    (tmp_path / "old" / "a").write_text("x")
    assert watch.read()[0] == {b"old/a": False}


def test_a_directory_keeps_its_name_when_a_link_leads_there(watch: Watch, tmp_path: Path) -> None:
    (tmp_path / "old" / "inner").mkdir()
    (tmp_path / "a" / "inner").mkdir(parents=True)
    shutil.rmtree(tmp_path / "a")
    (tmp_path / "a").symlink_to("old")
    watch.read()
    (tmp_path / "old" / "inner" / "file").touch()
    assert [*watch.read()[0]] == [b"old/inner/file"]


def test_it_is_told_when_the_kernel_has_dropped_events(watch: Watch, tmp_path: Path) -> None:
    most = int(Path("/proc/sys/fs/inotify/max_queued_events").read_text())
    one, other = tmp_path / "a", tmp_path / "b"
    for _ in range(most // 2 + 1):
        one.touch()  # events in a row that are the same are one
        other.touch()
    assert watch.read()[1]


def test_what_is_not_watched_may_have_changed(watch: Watch, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each look tries again whether the kernel has a watch left."""
    with monkeypatch.context() as kernel, capture_logs() as logs:
        kernel.setattr(INotify, "add_watch", no_more)
        (tmp_path / "new" / "inner").mkdir(parents=True)
        for _ in range(2):
            assert watch.read()[0].keys() == {b"new", b"new/inner"}
            assert not watch.idle
    (told,) = logs
    assert "fs.inotify.max_user_watches" in told["hint"]
    watch.read()
    assert watch.idle
    (tmp_path / "new" / "inner" / "file").touch()
    assert [*watch.read()[0]] == [b"new/inner/file"]


def no_more(*what: object) -> None:
    raise OSError(errno.ENOSPC, "No space left on device")
