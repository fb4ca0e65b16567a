"""A disk keeps its seat, and never gets a new one beside an old log."""

from pathlib import Path

import pytest

from outlive.errors import StorageBroken
from outlive.ops.hosts.seat import FILE, load
from outlive.storage.identity import MARKER_NAME


def test_a_founder_has_the_number_of_its_token(tmp_path: Path) -> None:
    empty = load(tmp_path, "bank")
    assert load(tmp_path, "bank") == empty
    empty.as_founder("bank-1", {"z": "a:1", empty.token: "b:1"}).save(tmp_path)
    seat = load(tmp_path, "bank")
    assert (seat.replica, seat.peers) == (2, {"1": "a:1", "2": "b:1"})


@pytest.mark.parametrize("file", [FILE, MARKER_NAME])
def test_a_damaged_seat_is_refused_and_so_is_a_log_without_one(tmp_path: Path, file: str) -> None:
    (tmp_path / file).write_text("{")
    with pytest.raises(StorageBroken, match="missing or damaged"):
        load(tmp_path, "bank")
