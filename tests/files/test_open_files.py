import mmap
import os
from pathlib import Path

from outlive.files.open_files import descriptors, mapped_pages, mappings, only_append

NOBODY = 1 << 30


def test_a_file_is_only_appended_to_while_all_its_writers_append(tmp_path: Path) -> None:
    (file := tmp_path / "log").touch()
    pids, inode = [os.getpid(), NOBODY], file.stat().st_ino
    assert not only_append(pids, inode), "whoever wrote to it is not among them"
    with file.open("ab"), file.open("rb"):
        assert only_append(pids, inode)
        with file.open("r+b"):
            assert not only_append(pids, inode)


def test_only_shared_and_writable_mappings_count(tmp_path: Path) -> None:
    (path := tmp_path / "two words\non two lines").write_text("x")
    for access in (mmap.ACCESS_READ, mmap.ACCESS_COPY, mmap.ACCESS_WRITE):
        with path.open("r+b") as file, mmap.mmap(file.fileno(), 0, access=access):
            assert ((bytes(path), True) in mappings(os.getpid())) == (access == mmap.ACCESS_WRITE)


def test_a_process_that_has_ended_has_nothing() -> None:
    assert ([*descriptors([NOBODY])], mappings(NOBODY), mapped_pages(NOBODY)) == ([], set(), 0)


def test_a_mapping_may_stand_for_a_writer_that_was_closed(tmp_path: Path) -> None:
    (path := tmp_path / "log").write_text("x")
    with path.open("ab"), path.open("rb") as reader:
        assert only_append([os.getpid()], path.stat().st_ino)
        with mmap.mmap(reader.fileno(), 0, access=mmap.ACCESS_READ):
            assert not only_append([os.getpid()], path.stat().st_ino)
