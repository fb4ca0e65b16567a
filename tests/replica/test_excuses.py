"""What copies are still held to where commands are excused."""

from pathlib import Path

import pytest
from tests.replica.crowd import Crowd
from tests.replica.parts import until
from tests.replica.three import ONE, THREE, TWO, Three, answer

from outlive.replica.answers import DIGEST_BYTES, NOT_EXECUTED, matching_count
from outlive.replica.excuses import Excuses
from outlive.replica.notes import FOR_EVER, Resume


def test_only_the_status_counts_where_commands_are_excused() -> None:
    excuses = Excuses()
    excuses.add(4, 5, lost=False)
    binding = excuses.binding(3, 4 * answer(200, b"monday"))
    each = [binding[at : at + DIGEST_BYTES] for at in range(0, len(binding), DIGEST_BYTES)]
    assert [matching_count(answer(200, b"tuesday"), one) for one in each] == [0, 1, 1, 0]
    assert not any(matching_count(answer(404), one) for one in each)
    assert [index for index in range(9) if index in excuses] == [4, excuses.last] == [4, 5]


def test_a_copy_that_hears_of_a_drop_before_it_reads_the_note_keeps_its_answer_back() -> None:
    with Crowd() as crowd:
        crowd.order(1)
        crowd.away = {THREE}
        for me, copy in crowd.copies.items():
            copy.give(answer(200, b"another" if me == THREE else b"agreed"))
        crowd.pass_time()
        for agreement in (crowd.copies[ONE].agreement, crowd.copies[TWO].agreement):
            agreement.next_set_aside = lambda first: 1 if first == 1 else FOR_EVER
            agreement.excuse(1, 1, lost=True)
        crowd.away = set()
        crowd.pass_time()
        late = crowd.copies[THREE]
        assert late.agreement.may_leave == 0
        assert [trouble.on_record for trouble in late.troubles] == [NOT_EXECUTED]


def test_a_copy_that_passes_an_agreed_command_by_is_wrong() -> None:
    with Crowd() as crowd:
        crowd.order(1)
        crowd.execute()
        crowd.pass_time()
        for copy in crowd.copies.values():
            copy.agreement.restart(0)
            copy.give(NOT_EXECUTED)
        crowd.pass_time()
        assert [(copy.agreement.has_answer(1), len(copy.troubles)) for copy in crowd.copies.values()] == [(True, 1)] * 3


@pytest.mark.parametrize("is_lost", [False, True])
async def test_an_answer_may_have_changed_if_peers_know_of_its_excuse(tmp_path: Path, is_lost: bool) -> None:
    three = Three(tmp_path, 1)
    behind = three.views.pop(THREE)
    for me in (ONE, TWO):
        three.answer(me, 1, b"id 7")
    await until(lambda: three.views[ONE].agreement.agreed == 1)
    three.orderings[THREE].heard = 1
    for me in (ONE, TWO):
        three.views[me].disown(1, b"POST / HTTP/1.1", "the body", undone=is_lost)
    if is_lost:
        three.views[ONE].rulings.tell(Resume(1))
    await until(lambda: all(1 in view.agreement.excuses for view in three.views.values()))
    three.views[THREE] = behind
    three.answer(THREE, 1, b"id 8")
    await until(lambda: behind.may_answer(1))
    assert behind.may_have_changed(1)
    assert not behind.rulings.halting
    three.orderings[THREE].heard = 99
    three.views[ONE].rulings.tell(Resume(1))
    await until(lambda: not behind.may_have_changed(1))
