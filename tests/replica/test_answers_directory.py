"""What a rescue keeps of a stopped replica's answers."""

import shutil
from pathlib import Path

import pytest
from tests.replica.parts import until
from tests.replica.three import ONE, THREE, Three, failed_at_most

from outlive.errors import StorageBroken
from outlive.replica import answers_directory
from outlive.replica.kept_ledger import Held


async def test_a_rescue_right_after_a_kill_keeps_the_answers_that_have_left(tmp_path: Path) -> None:
    """Without them the request that failed is executed, and takes the id of the next one."""
    three = failed_at_most(tmp_path)
    await until(lambda: three.views[ONE].agreement.may_leave == 2)
    left = shutil.copytree(tmp_path / "r1", tmp_path / "killed" / "r1")
    answers_directory.forget_lost_answers(Held(2), left, ())
    assert Three(left.parent, 2).views[ONE].agreement.is_agreed_error(1)


def test_a_replica_whose_answers_are_gone_may_start_once_it_is_rescued(tmp_path: Path) -> None:
    with pytest.raises(StorageBroken, match="is gone"):
        answers_directory.refuse_without_answers(tmp_path / "answers")
    answers_directory.forget_lost_answers(Held(2), tmp_path / "answers", ())
    answers_directory.refuse_without_answers(tmp_path / "answers")


@pytest.mark.parametrize(("status", "wrong_at"), [(500, 2), (429, 2), (200, 0)])
async def test_a_copy_whose_lone_failure_is_dropped_counts_as_wrong(tmp_path: Path, status: int, wrong_at: int) -> None:
    """A rescue drops what is not agreed. A `contract` service would be believed."""
    three = Three(tmp_path, 3)
    for index in (1, 2, 3):
        three.answer(THREE, index, status=status if index == 2 else 200)
    three.views[THREE].close()
    answers_directory.forget_lost_answers(Held(3), tmp_path / "r3", ())
    assert three.start(THREE).wrong.at == wrong_at
