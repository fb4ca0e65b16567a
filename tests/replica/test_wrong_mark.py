"""That a copy differs is remembered across restarts, whatever the disk does."""

from pathlib import Path

import pytest
from tests.replica.alone import Copy
from tests.replica.parts import no_room, until
from tests.replica.test_starter import saves_its_index

from outlive import limits
from outlive.durable import replace_file
from outlive.replica import wrong_mark
from outlive.replica.majority import Trouble
from outlive.replica.wrong_mark import HALF_BUILT, WrongMark, mark_stopped


def test_the_first_wrong_answer_counts(tmp_path: Path) -> None:
    """A service that got no further than between two of them holds something else all the same."""
    mark = WrongMark(tmp_path)
    mark.set(2)
    mark.set(5)
    mark_stopped(tmp_path, 4)
    assert mark.at == WrongMark(tmp_path).at == 2


def test_a_mark_that_was_cleared_does_not_come_back(tmp_path: Path) -> None:
    mark_stopped(tmp_path, 4)
    WrongMark(tmp_path).clear()
    assert WrongMark(tmp_path).at == 0


def test_a_flipped_bit_does_not_move_the_mark_on(tmp_path: Path) -> None:
    mark_stopped(tmp_path, 4)
    file = tmp_path / "wrong"
    file.write_bytes(b"5" + file.read_bytes()[1:])
    assert WrongMark(tmp_path).at == HALF_BUILT


async def test_it_is_kept_as_soon_as_the_disk_takes_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "REPROPOSE_SECONDS", 0.01)
    monkeypatch.setattr(wrong_mark, "replace_file", no_room)
    WrongMark(tmp_path).set(2)
    monkeypatch.setattr(wrong_mark, "replace_file", replace_file)
    await until(lambda: (tmp_path / "wrong").read_bytes())
    assert WrongMark(tmp_path).at == 2


async def test_a_full_disk_does_not_make_a_copy_forget_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The same disk ends the sidecar before there is room again."""
    monkeypatch.setattr(wrong_mark, "replace_file", no_room)
    WrongMark(tmp_path).set(2)
    assert WrongMark(tmp_path).at == HALF_BUILT


def test_the_file_is_there_before_a_mark_is_needed(tmp_path: Path) -> None:
    """A `contract` copy clears it before it serves. Later the disk may have no inode left."""
    WrongMark(tmp_path).clear()
    assert (tmp_path / "wrong").exists()
    assert WrongMark(tmp_path).at == 0


@pytest.mark.parametrize(
    ("status", "serves", "can_be_emptied", "is_emptied"),
    [
        (200, True, True, True),
        (404, True, True, True),
        (503, True, True, False),
        (200, False, True, False),
        (200, True, False, False),
    ],
)
async def test_a_second_wrong_answer_that_stored_no_index_counts_against_what_was_stored_before(
    status: int, serves: bool, can_be_emptied: bool, is_emptied: bool
) -> None:
    """The service has stored command 1, and is outvoted at 2."""
    copy = Copy("contract")
    copy.tiny.answer, copy.recovery.starter.can_be_emptied = saves_its_index(copy), lambda: can_be_emptied
    copy.run()
    copy.deliver(1)
    trouble = Trouble(2, "the body", blame="copy", status=status)
    await copy.ready(1)
    copy.applier.holds = 1  # so the next start stays in its replay
    copy.deliver(2)
    copy.majority.on_rebuild(trouble if serves else Trouble(2, "any other reason"))
    first_mark = copy.majority.wrong.at
    await until(lambda: copy.recovery.state == "replaying")
    copy.majority.on_rebuild(trouble)
    second_mark, copy.recovery.why_rebuilt = copy.majority.wrong.at, ""
    await until(lambda: copy.recovery.why_rebuilt)
    await copy.close()
    assert (first_mark, second_mark) == (2, 1 if is_emptied else 2)
    assert copy.majority.rebuilds_failed == (serves and not is_emptied)


async def test_damage_may_show_at_an_earlier_refusal_after_the_restart() -> None:
    """Command 2 was refused and stored no index, so it is sent again before 3."""
    copy = Copy("contract")
    copy.tiny.answer, copy.recovery.starter.can_be_emptied = saves_its_index(copy), lambda: True
    copy.run()
    copy.deliver(1)
    await copy.ready(1)
    copy.applier.holds = 1
    copy.deliver(2)
    copy.majority.on_rebuild(Trouble(3, "the status", blame="copy", status=404))
    await until(lambda: copy.recovery.state == "replaying")
    copy.majority.on_rebuild(Trouble(2, "the status", blame="copy", status=404))
    mark = copy.majority.wrong.at
    await copy.close()
    assert mark == 1


async def test_one_timer_tries_again_however_often_the_disk_has_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(wrong_mark, "replace_file", no_room)
    mark = WrongMark(tmp_path)
    mark.set(2)
    first = mark._retry
    mark.set(3)
    assert first is not None
    assert first.cancelled()
