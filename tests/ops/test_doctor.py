"""`outlive doctor` says which way fits a service: these are real ones, which it loses again and again."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from outlive.ops.doctor import has_lasting_trouble

ROOT = Path(__file__).parents[2]
ORDER = """curl -fs localhost:{port}/orders -H Content-Type:application/json -d '{"item": "{word}"}'"""
ORDERS = "curl -fs localhost:{port}/orders"
NOTE, NOTES = "curl -fsd {word} localhost:{port}", "curl -fs localhost:{port}"


def examine(project: Path, write: str, read: str, *command: str) -> subprocess.CompletedProcess[str]:
    words = ["doctor", "--write", write, "--read", read, "--", sys.executable, *command]
    return subprocess.run(
        [sys.executable, "-P", "-m", "outlive", *words], cwd=project, capture_output=True, text=True, timeout=300
    )


def test_a_fail_over_by_files_is_waited_for() -> None:
    """Or the next kill would hit a replica that only starts, and the last read would find nobody."""
    rows = [{"name": f"r{number}", "state": "ready", "executes": False} for number in (1, 2, 3)]
    assert not has_lasting_trouble(rows)
    assert has_lasting_trouble([rows[0] | {"parted": True}, *rows[1:]])


@pytest.mark.slow
@pytest.mark.timeout(320)
def test_a_service_with_ids_and_a_database_is_to_be_replicated_by_its_files(tmp_path: Path) -> None:
    shutil.copy(ROOT / "tests/services/apps/orders.py", tmp_path)
    (tmp_path / "data").mkdir()
    done = examine(tmp_path, ORDER, ORDERS, "-m", "uvicorn", "orders:app")
    assert done.returncode == 0, done
    assert "differ after POST /orders" in done.stdout
    assert "answered writes: all are there" in done.stdout
    assert "outlive run --files data -- " in done.stdout
    assert not [*(tmp_path / "data").iterdir()], "the user's own files are never written"


@pytest.mark.slow
@pytest.mark.timeout(320)
def test_chance_is_found_that_no_answer_to_a_write_shows(tmp_path: Path) -> None:
    shutil.copy(ROOT / "tests/e2e/apps/notes.py", tmp_path)
    done = examine(tmp_path, NOTE, NOTES, "notes.py", "--ids")
    assert done.returncode == 1, done
    assert "the copies answer the same read differently" in done.stdout
    assert "Not by files" in done.stdout
    assert "Neither way fits" in done.stdout


@pytest.mark.slow
@pytest.mark.timeout(320)
def test_a_read_that_fails_only_after_the_losses_speaks_against_the_way(tmp_path: Path) -> None:
    shutil.copy(ROOT / "tests/e2e/apps/notes.py", tmp_path)
    done = examine(tmp_path, NOTE, f"mkdir {tmp_path / 'only-once'} && {NOTES}", "notes.py")
    assert done.returncode == 1, done
    assert "✗ after the losses, the command that reads ended with exit code 1" in done.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    ("write", "read", "why"),
    [
        ("curl -fsd {word} localhost:1", NOTES, "exit code 7"),
        (NOTE, "echo nothing", "does not show what was written"),
        (NOTE, "curl -fs localhost:1", "the command that reads ended with exit code 7"),
    ],
)
def test_commands_that_do_not_reach_the_service_are_told_apart_from_its_faults(
    tmp_path: Path, write: str, read: str, why: str
) -> None:
    shutil.copy(ROOT / "tests/e2e/apps/notes.py", tmp_path)
    done = examine(tmp_path, write, read, "notes.py")
    assert done.returncode == 2
    assert done.stderr.startswith("error: ")
    assert why in done.stderr
