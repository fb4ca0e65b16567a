"""The marker that keeps a replica with another log away."""

from pathlib import Path

import pytest
from structlog.testing import capture_logs

from outlive.errors import LogsDiffer
from outlive.replica.other_log import outvoted, refuse_if_outvoted


def test_a_start_is_refused_until_the_marker_is_deleted(tmp_path: Path) -> None:
    marker = tmp_path / "outvoted"
    assert outvoted(marker, "another log").what == "another log"
    with pytest.raises(LogsDiffer, match=f"another log .delete {marker} to have that checked"):
        refuse_if_outvoted(marker)
    marker.unlink()
    refuse_if_outvoted(marker)


def test_a_disk_that_refuses_the_marker_does_not_hide_why_the_replica_ends(tmp_path: Path) -> None:
    with capture_logs() as logs:
        assert outvoted(tmp_path / "gone" / "outvoted", "another log").what == "another log"
    assert [entry["event"] for entry in logs] == ["the next start can't be prevented"]
