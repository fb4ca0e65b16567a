"""What a replica remembers of the log that its `contract` service got."""

import subprocess
import sys
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from outlive.errors import LogsDiffer
from outlive.replica.reached import FILE_NAME, UNCHECKED, Reached, check_at_rescue
from outlive.replica.wrong_mark import FROM_THE_START, WrongMark


def restarted(directory: Path) -> Reached:
    return Reached(directory, directory / "outvoted")


def test_a_replay_that_is_cut_short_does_not_forget_how_far_the_service_got(tmp_path: Path) -> None:
    restarted(tmp_path).note(7, b"abcd")
    restarted(tmp_path).note(6, b"less")
    restarted(tmp_path).note(7, b"abcd")
    with pytest.raises(LogsDiffer, match="up to slot 7"):
        restarted(tmp_path).note(7, b"else")
    assert (tmp_path / "outvoted").exists()
    assert not WrongMark(tmp_path).at, "a start without the marker must not delete what only this service has"
    check_at_rescue(tmp_path, {7: b"else"}.__getitem__)
    assert WrongMark(tmp_path).at == FROM_THE_START


def test_a_service_that_was_rebuilt_or_rescued_is_not_held_to_the_old_log(tmp_path: Path) -> None:
    reached = restarted(tmp_path)
    reached.note(7, b"abcd")
    reached.reset()
    restarted(tmp_path).note(7, b"else")
    check_at_rescue(tmp_path, {7: b"else"}.__getitem__)
    restarted(tmp_path).note(7, b"more")
    assert not WrongMark(tmp_path).at


def test_neither_an_unknown_digest_nor_a_damaged_file_ends_a_replica(tmp_path: Path) -> None:
    restarted(tmp_path).note(7, b"abcd")
    restarted(tmp_path).note(7, b"")
    check_at_rescue(tmp_path, lambda slot: b"")
    assert not WrongMark(tmp_path).at
    restarted(tmp_path).note(7, b"abcd")
    file = tmp_path / FILE_NAME
    file.write_bytes(file.read_bytes().replace(b"abcd", b"abXd"))
    with capture_logs() as logs:
        restarted(tmp_path).note(7, b"abcd")
    assert [entry["event"] for entry in logs] == [UNCHECKED]
    assert not (tmp_path / "outvoted").exists()


def test_a_log_that_gets_its_last_slots_back_leaves_nothing_against_the_service(tmp_path: Path) -> None:
    restarted(tmp_path).note(7, b"abcd")
    with pytest.raises(LogsDiffer, match="up to slot 7"):
        restarted(tmp_path).note_end(6)
    restarted(tmp_path).note_end(7)
    restarted(tmp_path).note(7, b"abcd")
    check_at_rescue(tmp_path, {7: b"abcd"}.__getitem__)
    assert not WrongMark(tmp_path).at
    assert not (tmp_path / "outvoted").exists()


POWER_CUT = """
truncate -s 16M image; mkfs.ext4 -q image; mkdir disk; mount -o loop image disk
"$0" -c "$1"
umount disk; mount -o loop image disk; cp disk/reached .; umount disk
"""
NOTE_AND_CUT = """
import fcntl, os, pathlib, struct, outlive.replica.reached as reached
reached.Reached(pathlib.Path("disk"), pathlib.Path("outvoted")).note(7, b"abcd")
os.fsync(os.open("disk", os.O_RDONLY))  # as the ledger does, which lies beside it
fcntl.ioctl(os.open("disk", os.O_RDONLY), 0x8004587D, struct.pack("I", 2))  # EXT4_IOC_SHUTDOWN, and flush nothing
"""


@pytest.mark.slow
def test_a_power_cut_does_not_leave_the_file_empty(tmp_path: Path) -> None:
    command = ("unshare", "--mount", "sh", "-ec", POWER_CUT, sys.executable, NOTE_AND_CUT)
    subprocess.run(command, cwd=tmp_path, check=True, timeout=60)
    with pytest.raises(LogsDiffer, match="up to slot 7"):
        restarted(tmp_path).note(7, b"else")
