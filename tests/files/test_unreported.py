"""Writes that inotify does not report are found by the next look all the same."""

import mmap
import os
from pathlib import Path

import lmdb
import pytest
from structlog.testing import capture_logs
from tests.files.pair import Make, Pair
from tests.files.test_image import tree

from outlive.files.capture import MISSED
from outlive.files.unreported import OPENED_MAX


def old_note(root: Path) -> None:
    (root / "note").write_text("one")
    os.utime(root / "note", (0, 0))


def assert_found(pair: Pair) -> None:
    assert not pair.capture.idle
    assert pair.look()
    assert tree(pair.image.files) == tree(pair.root)


def test_each_write_to_a_mapping_is_found_and_the_last_one_too(make: Make) -> None:
    pair = make(old_note)
    with (pair.root / "note").open("r+b") as file:
        assert pair.capture.idle
        with mmap.mmap(file.fileno(), 0) as memory:
            for text in (b"two", b"six"):
                memory[:] = text
                assert_found(pair)
            memory[:] = b"ten"
        assert_found(pair)
        assert pair.capture.idle


def test_a_mapping_that_comes_and_goes_between_two_looks_is_found(make: Make) -> None:
    pair = make(old_note)
    with (pair.root / "note").open("r+b") as file:
        pair.capture.unreported.find_open()
        with mmap.mmap(file.fileno(), 0) as memory:
            memory[:] = b"two"
        assert_found(pair)
    pair.look()
    pair.capture.unreported.find_open()
    assert not pair.capture.unreported.open


def test_a_write_that_is_under_way_is_found(make: Make) -> None:
    """Another thread can answer with its first bytes, long before the kernel tells of it."""
    pair = make(old_note)
    with (pair.root / "note").open("r+b") as file, capture_logs() as said:
        with mmap.mmap(file.fileno(), 0) as memory:  # as silent as a write that has not ended
            memory[:] = b"two"
        assert_found(pair)
    assert not said, "it was found in time"
    pair.look()
    assert pair.capture.idle


def test_the_service_is_stopped_while_too_many_files_were_opened_to_poll_them(make: Make) -> None:
    """A stop lets a write end that is under way, and then the kernel tells of it."""
    pair = make(lambda root: [(root / f"{number}").touch() for number in range(OPENED_MAX + 1)])
    assert pair.capture.idle
    for file in pair.root.iterdir():
        file.read_bytes()
    assert not pair.capture.idle
    with capture_logs() as said:
        assert not pair.look()
    assert not said
    assert not pair.capture.idle
    pair.capture.unreported.find_open()
    assert pair.capture.idle


def test_another_name_of_a_file_that_was_written_was_not_missed(make: Make) -> None:
    pair = make(old_note)
    (pair.root / "other").hardlink_to(pair.root / "note")
    pair.look()
    assert not pair.capture.seems_different(b"other")
    (pair.root / "note").write_text("two")
    with capture_logs() as said:
        assert_found(pair)
    assert not said


def test_a_change_that_shows_only_because_somebody_read_the_file_was_missed(make: Make, tmp_path: Path) -> None:
    pair = make(old_note)
    (tmp_path / "outside").hardlink_to(pair.root / "note")
    pair.capture.suspects.add(b"note")
    pair.look()
    (tmp_path / "outside").write_text("two")
    assert pair.capture.seems_different(b"note")
    with capture_logs() as said:
        assert_found(pair)
    assert [line["event"] for line in said] == [MISSED]


def test_a_mapping_may_replace_one_of_the_same_size_whose_file_was_deleted(make: Make) -> None:
    """So segments are rotated. Only the first write to a page moves the time of its file."""
    pair = make(old_note)
    (pair.root / "old").write_text("one")
    with (pair.root / "note").open("r+b") as new:
        with (pair.root / "old").open("r+b") as old, mmap.mmap(old.fileno(), 0):
            pair.look()
            (pair.root / "old").unlink()
            for _ in range(2):
                pair.look()
        with mmap.mmap(new.fileno(), 0) as memory:
            for text in (b"two", b"six"):
                memory[:] = text
                assert_found(pair)


def test_lmdb_may_write_through_its_mapping(make: Make) -> None:
    pair = make()
    with lmdb.open(str(pair.root / "database"), writemap=True, map_size=1 << 20) as database:
        for key in (b"one", b"two", b"three"):
            with database.begin(write=True) as transaction:
                transaction.put(key, b"value")
            assert_found(pair)


def test_a_writable_mapping_may_replace_a_read_only_one(make: Make) -> None:
    pair = make(old_note)
    with (pair.root / "note").open("r+b") as file:
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ):
            assert pair.capture.idle
        with mmap.mmap(file.fileno(), 0) as memory:
            memory[:] = b"two"
            assert_found(pair)


@pytest.mark.parametrize("closed", [False, True])
def test_a_file_may_be_mapped_first_and_moved_in_later(make: Make, tmp_path: Path, closed: bool) -> None:
    pair = make()
    old_note(tmp_path)
    with (tmp_path / "note").open("r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        memory[:] = b"two"
        assert pair.capture.idle
        (tmp_path / "note").rename(pair.root / "note")
        if closed:  # by another descriptor, so that it looks like a new file that is done with
            (pair.root / "note").open("r+b").close()
        assert_found(pair)
        memory[:] = b"six"
        assert_found(pair)
