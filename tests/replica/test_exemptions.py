"""Each exception to the rule that a copy executes every command and gives the agreed answer."""

from __future__ import annotations

import pytest
from tests.replica.three import digest_of

from outlive.replica.answers import DIGEST_BYTES, matching_count
from outlive.replica.exemptions import LEFT_OUT_SINGLY, Exemptions
from outlive.types import Outcome


def answer(status: int, body: bytes = b"") -> bytes:
    return digest_of(Outcome(status, b"", body))


def test_only_the_status_counts_where_commands_are_excused() -> None:
    exemptions = Exemptions()
    exemptions.excuse(4, 5, lost=False)
    binding = exemptions.binding(3, 4 * answer(200, b"monday"))
    each = [binding[at : at + DIGEST_BYTES] for at in range(0, len(binding), DIGEST_BYTES)]
    assert [matching_count(answer(200, b"tuesday"), one) for one in each] == [0, 1, 1, 0]
    assert not any(matching_count(answer(404), one) for one in each)
    assert exemptions.excused_until == 5


def test_a_success_is_left_out_where_most_copies_failed() -> None:
    exemptions = Exemptions()
    assert exemptions.decide_to_leave_out(1, answer(200), answer(500))
    assert exemptions.left_out(1, answer(500)) == answer(500)
    assert not exemptions.left_out(1, answer(200))  # the failure turned out to be this copy's own
    assert not exemptions.decide_to_leave_out(2, answer(500), answer(200))


def test_a_refusal_is_tried_once_more_before_it_is_left_out() -> None:
    exemptions = Exemptions()
    assert [exemptions.decide_to_leave_out(1, answer(400), answer(500)) for _ in range(2)] == [False, True]


@pytest.mark.parametrize("status", [500, 501, 502, 504])
def test_a_failure_where_most_copies_were_unavailable_is_tried_once_more_and_then_left_out(status: int) -> None:
    """During an outage the service never came as far as the error. The other way round, this copy may be loading."""
    exemptions = Exemptions()
    assert [exemptions.decide_to_leave_out(1, answer(status), answer(503)) for _ in range(2)] == [False, True]
    assert not any(exemptions.decide_to_leave_out(2, answer(503), answer(500)) for _ in range(2))


def test_two_accidents_do_not_add_up_if_the_503_was_given_again_in_between() -> None:
    exemptions = Exemptions()
    for _ in range(2):
        exemptions.note_no_answer(1)
        assert not exemptions.left_out(1, answer(503))
        exemptions.note_same_answer(1)


def test_the_first_failures_have_a_replay_each_and_the_rest_share_one() -> None:
    """Or a database that was locked for hundreds of requests would cost as many rebuilds."""
    exemptions, failed, counts = Exemptions(), range(1, 100), list[int]()
    while len(counts) <= LEFT_OUT_SINGLY:
        exemptions.restart(0)
        executed = [index for index in failed if not exemptions.left_out(index, answer(500))]
        counts.append(sum(exemptions.decide_to_leave_out(index, answer(200), answer(500)) for index in executed))
    assert counts == [*LEFT_OUT_SINGLY * [1], len(failed) - LEFT_OUT_SINGLY]
    exemptions.restart(100)
    assert [exemptions.decide_to_leave_out(index, answer(200), answer(500)) for index in (101, 102)] == [True, False]


def test_a_copy_is_asked_again_once_unless_the_command_is_excused() -> None:
    exemptions = Exemptions()
    exemptions.excuse(2, 2, lost=False)
    assert [exemptions.decide_to_ask_again(index) for index in (1, 1, 2)] == [True, False, False]
