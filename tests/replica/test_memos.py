"""What a sidecar tells the next one: it arrives, and no fault of the disk ends either of them."""

from pathlib import Path

import pytest
from structlog.testing import capture_logs

from outlive.replica.majority import Trouble
from outlive.replica.memos import read_memo, remove_memo, write_memo


@pytest.mark.parametrize("fsync", [True, False])
def test_it_is_read_as_it_was_written_until_it_is_removed(tmp_path: Path, fsync: bool) -> None:
    file, trouble = tmp_path / "memo", Trouble(7, "why", body=b"\xff\0", parts={"body": b"\x80"})
    with capture_logs() as logs:
        write_memo(file, trouble, fsync=fsync)
        assert read_memo(file, Trouble) == trouble
        remove_memo(file)
        remove_memo(file)
        assert read_memo(file, Trouble) is None
    assert not logs


@pytest.mark.parametrize("contents", [b"", b"7", b'"\xff"'])
def test_a_damaged_one_is_named(tmp_path: Path, contents: bytes) -> None:
    (file := tmp_path / "memo").write_bytes(contents)
    with capture_logs() as logs:
        assert read_memo(file, str) is None
    assert [(entry["event"], entry["file"]) for entry in logs] == [("can't be read", str(file))]


def test_each_refusal_of_the_disk_is_a_warning(tmp_path: Path) -> None:
    (file := tmp_path / "memo").mkdir()
    with capture_logs() as logs:
        write_memo(file, 7)
        assert read_memo(file, int) is None
        remove_memo(file)
    assert [entry["event"] for entry in logs] == ["can't be kept", "can't be read", "can't be removed"]
