"""The grace period: it begins once for each version, and ends by commands or by bytes."""

from __future__ import annotations

from pathlib import Path

from outlive import limits
from outlive.replica.apply import Mark
from outlive.replica.grace import Grace

BEGAN = Mark(1000, 1 << 30)


def begun(file: Path, version: str = "one", at: Mark = BEGAN) -> Grace:
    grace = Grace(file, version, 10)
    grace.begin(at)
    return grace


def after(commands: int, log_bytes: int = 0) -> Mark:
    return Mark(BEGAN.commands + commands, BEGAN.log_bytes + log_bytes)


def test_the_replay_of_an_old_log_does_not_count(tmp_path: Path) -> None:
    grace = Grace(tmp_path / "file", "one", 10)
    assert not grace.is_over(BEGAN)
    grace.begin(BEGAN)
    assert [grace.is_over(after(commands)) for commands in (-500, 9, 10)] == [False, False, True]


def test_large_commands_end_it_sooner(tmp_path: Path) -> None:
    assert begun(tmp_path / "file").is_over(after(1, limits.CHECKPOINT_BYTES))


def test_it_begins_anew_for_another_version_only(tmp_path: Path) -> None:
    begun(tmp_path / "file")
    assert begun(tmp_path / "file", "one", after(5)).is_over(after(10))
    assert not begun(tmp_path / "file", "two", after(5)).is_over(after(10))


def test_it_begins_anew_if_its_file_is_damaged(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("{")
    assert begun(tmp_path / "file").is_over(after(10))


def test_it_ends_though_it_can_not_be_kept(tmp_path: Path) -> None:
    assert begun(tmp_path / "missing" / "file").is_over(after(10))
