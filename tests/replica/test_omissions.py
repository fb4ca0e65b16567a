"""Which commands a replay leaves out."""

import pytest
from tests.replica.three import answer

from outlive.replica.answers import NOT_EXECUTED, UNKNOWN, to_request
from outlive.replica.omissions import ONE_BY_ONE_MAX, Omissions, choose
from outlive.types import Index


def replay(omissions: Omissions, statuses: dict[Index, tuple[int, int]], *, excused: bool = False) -> list[Index]:
    """Note each command's agreed status and this copy's; return what the next replay leaves out."""
    for index, (agreed, ours) in statuses.items():
        if not omissions.failure_for(index, answer(agreed)):
            omissions.note_answer(index, answer(ours), answer(agreed), excused=excused)
    omissions.restart(min(statuses) - 1)
    return [index for index, (agreed, _) in statuses.items() if omissions.failure_for(index, answer(agreed))]


def test_the_trace_in_the_docstring() -> None:
    omissions = Omissions()
    assert replay(omissions, {7: (500, 201), 8: (500, 200), 9: (503, 200)}) == [7, 9]
    assert replay(omissions, {7: (500, 201), 8: (500, 500), 9: (503, 200)}) == [7, 9]


def test_a_failure_after_a_503_waits_for_the_next_replay() -> None:
    assert choose({1: 503, 2: 500, 3: 503}, []) == {1, 3}
    assert choose({1: 500, 2: 500, 3: 503, 4: 500}, ONE_BY_ONE_MAX * [500]) == {1, 2, 3}


def test_a_success_is_left_out_where_most_copies_failed() -> None:
    omissions = Omissions()
    assert replay(omissions, {1: (200, 500), 2: (404, 200), 3: (502, 200), 4: (500, 200)}) == [3]
    assert replay(omissions, {4: (500, 200)}) == [4]
    assert omissions.failure_for(4, answer(500)) == answer(500)
    assert not omissions.failure_for(4, answer(200))  # the failure turned out to be this copy's own


@pytest.mark.parametrize(("agreed", "ours"), [(500, 400), (503, 500), (503, 501), (503, 502), (503, 504)])
def test_what_fails_in_another_way_is_tried_once_more(agreed: int, ours: int) -> None:
    """During an outage the service never came as far as the error."""
    omissions = Omissions()
    assert [replay(omissions, {1: (agreed, ours)}) for _ in range(2)] == [[], [1]]


def test_a_retrial_gives_what_was_left_out_one_more_try() -> None:
    omissions = Omissions()
    assert replay(omissions, {7: (500, 200), 8: (503, 200)}) == [7, 8]
    omissions.doubt(20)
    omissions.restart(6)
    assert replay(omissions, {7: (500, 500), 8: (503, 200)}) == [8]
    omissions.doubt(20)  # the log is read again
    assert replay(omissions, {7: (500, 500), 8: (503, 200)}) == [8]


def test_a_503_here_is_never_a_reason() -> None:
    """This copy may be loading."""
    omissions = Omissions()
    assert [replay(omissions, {1: (500, 503)}) for _ in range(2)] == [[], []]


@pytest.mark.parametrize("ours", [UNKNOWN, NOT_EXECUTED])
def test_no_answer_of_the_service_is_no_success(ours: bytes) -> None:
    """A `contract` copy forgets its answers at a restart. It would lack what the request changed before it failed."""
    omissions = Omissions()
    omissions.note_answer(1, ours, answer(500), excused=True)
    omissions.restart(0)
    assert not omissions.failure_for(1, answer(500))


def test_a_refusal_is_left_out_only_if_it_is_excused() -> None:
    assert [replay(Omissions(), {1: (409, 200)}, excused=excused) for excused in (False, True)] == [[], [1]]


def test_an_excused_refusal_is_not_left_out_for_one_other_failure() -> None:
    """The refusal may have used up an id, which this copy alone would give again."""
    omissions = Omissions()
    assert [replay(omissions, {1: (409, 500)}, excused=True) for _ in range(2)] == [[], [1]]


def test_an_accident_is_forgotten_though_only_the_status_is_on_record() -> None:
    omissions, on_record = Omissions(), answer(409)
    for ours in (answer(500), to_request(b"id", on_record), answer(500)):
        omissions.note_answer(1, ours, on_record, excused=True)
        omissions.restart(0)
    assert not omissions.failure_for(1, on_record)


def test_two_accidents_do_not_add_up_if_the_503_was_given_again_in_between() -> None:
    omissions = Omissions()
    for _ in range(2):
        omissions.note_no_answer(1, 503)
        omissions.restart(0)
        assert replay(omissions, {1: (503, 503)}) == []


def test_the_first_failures_have_a_replay_each_and_the_rest_share_one() -> None:
    """Or a database that was locked for hundreds of requests would cost as many rebuilds."""
    omissions, failed = Omissions(), dict.fromkeys(range(1, 100), (500, 200))
    counts = [len(replay(omissions, failed)) for _ in range(ONE_BY_ONE_MAX + 1)]
    assert counts == [*range(1, ONE_BY_ONE_MAX + 1), len(failed)]
    assert replay(omissions, {101: (500, 200), 102: (500, 200)}) == [101], "a snapshot begins the count anew"


@pytest.mark.parametrize("status", [500, 503])
def test_what_is_left_out_is_named_whatever_its_status(status: int) -> None:
    omissions = Omissions()
    assert (replay(omissions, {2: (status, 200)}), omissions.in_this_replay) == ([2], [2])
