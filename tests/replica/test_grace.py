"""The grace period: it begins once for each version, and ends by commands or by bytes."""

from pathlib import Path

from outlive import limits
from outlive.replica.apply import Mark
from outlive.replica.grace import Grace

BEGAN = Mark(1000, 1 << 30)


def is_over(file: Path, *marks: Mark, export: str = "one") -> bool:
    """Start a sidecar whose copy is ready at each of these marks in turn."""
    grace = Grace(file, export, 10)
    for mark in marks:
        grace.advance(mark, is_ready=True)
    return not grace.lasts()


def after(commands: int, log_bytes: int = 0) -> Mark:
    return Mark(BEGAN.commands + commands, BEGAN.log_bytes + log_bytes)


def test_the_replay_of_an_old_log_does_not_count(tmp_path: Path) -> None:
    grace, lasts = Grace(tmp_path / "file", "one", 10), []
    for mark, is_ready in ((Mark(0, 0), False), (BEGAN, True), (after(9), True), (after(10), False)):
        grace.advance(mark, is_ready=is_ready)
        lasts.append(grace.lasts())
    assert lasts == [True, True, True, False]


def test_large_commands_end_it_sooner(tmp_path: Path) -> None:
    assert is_over(tmp_path / "file", BEGAN, after(1, limits.CHECKPOINT_BYTES))


def test_it_begins_anew_for_another_version_only(tmp_path: Path) -> None:
    assert not is_over(tmp_path / "file", BEGAN)
    assert is_over(tmp_path / "file", after(5), after(10))
    assert not is_over(tmp_path / "file", after(5), after(10), export="two")


def test_it_does_not_come_back_with_a_rebuild_or_a_restart(tmp_path: Path) -> None:
    assert is_over(tmp_path / "file", BEGAN, after(10), Mark(0, 0))
    assert is_over(tmp_path / "file")


def test_it_begins_anew_if_its_file_is_damaged(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("{")
    assert is_over(tmp_path / "file", BEGAN, after(10))


def test_it_ends_though_it_can_not_be_kept(tmp_path: Path) -> None:
    assert is_over(tmp_path / "missing" / "file", BEGAN, after(10))
