"""A file that is opened is heard of, before anything is written to it."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from outlive.files.opens import ANY, Opens


@pytest.fixture
def opens(tmp_path: Path) -> Iterator[Opens]:
    for name in ("a", "b"):
        (tmp_path / name).touch()
    opens = Opens()
    opens.add(os.fsencode(tmp_path), b"folder")
    yield opens
    opens.close()


def test_files_are_named_once_and_directories_are_not(opens: Opens, tmp_path: Path) -> None:
    with (tmp_path / "a").open("r+b"):
        assert len(os.listdir(tmp_path)) == 2
        assert opens.read() == {b"folder/a"}
    assert not opens.read()


def test_any_file_may_be_open_when_the_kernel_has_dropped_events(opens: Opens, tmp_path: Path) -> None:
    for _ in range(int(Path("/proc/sys/fs/inotify/max_queued_events").read_text()) // 2 + 1):
        for name in ("a", "b"):  # events in a row that are the same are one
            (tmp_path / name).read_bytes()
    assert ANY in opens.read()
