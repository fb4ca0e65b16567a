"""An agreed answer outlasts changes of the voters."""

from __future__ import annotations

import pytest
from tests.replica.crowd import KIND, Crowd

from outlive import limits
from outlive.replica.notes import Electorate
from outlive.replica.peers import CODEC, Answers
from outlive.types import ReplicaId

ONE, TWO, THREE, FOUR = map(ReplicaId, (1, 2, 3, 4))


def agree_without(crowd: Crowd, *away: ReplicaId) -> None:
    crowd.away = {*away}
    crowd.order(3)
    for me, copy in crowd.copies.items():
        if me not in away:
            copy.execute()
    crowd.pass_time()
    assert len(crowd.left) == 3


def test_the_last_who_knows_an_answer_stays_until_the_others_have_heard_it() -> None:
    with Crowd() as crowd:
        agree_without(crowd, THREE)
        leader = crowd.copies[ONE]
        assert leader.spare_voters() == [ONE, TWO, THREE]
        crowd.let_vote(1, 3)
        assert leader.spare_voters() == [THREE]
        crowd.away = {TWO}
        crowd.pass_time()
        assert leader.spare_voters() == [ONE, THREE]


def test_a_sole_voter_stays_until_its_successor_has_its_answers() -> None:
    with Crowd(2) as crowd:
        crowd.voters[0] = 1, Electorate((ONE,))
        agree_without(crowd, TWO)
        crowd.let_vote(1, 2)
        assert [copy.spare_voters() for copy in crowd.copies.values()] == [[TWO], []]
        crowd.away = set()
        crowd.pass_time()
        assert [copy.spare_voters() for copy in crowd.copies.values()] == [[ONE, TWO]] * 2


def test_one_of_three_can_be_replaced_while_a_command_has_no_majority() -> None:
    """Its removal may be what lets the others agree."""
    with Crowd(4) as crowd:
        crowd.voters[0], crowd.away = (1, Electorate((ONE, TWO, THREE))), {ONE}
        crowd.order(1)
        leader = crowd.copies[TWO]
        leader.execute()
        crowd.let_vote(1, 2, 3, 4)
        assert ONE in leader.spare_voters()
        crowd.let_vote(2, 3, 4)
        assert leader.spare_voters() == [FOUR]


def test_a_leader_that_has_not_read_the_last_change_lets_go_only_of_who_is_surely_spare() -> None:
    with Crowd() as crowd:
        crowd.order(2)
        leader = crowd.copies[THREE]
        leader.execute(1)
        crowd.let_vote(1, 3)
        assert leader.spare_voters() == []


@pytest.mark.parametrize(
    ("last_word", "agreed"),
    [
        pytest.param(Answers(2, b"", 1, 1, 0, KIND, version=1), 0, id="past the command"),
        pytest.param(Answers(1, b"", 0, 1, 0, KIND, version=0), 0, id="from before the change"),
        pytest.param(Answers(1, b"", 0, 1, 0, KIND, version=1), 1, id="no answer, after the change"),
    ],
)
def test_newcomers_wait_for_earlier_voters_who_may_have_agreed(last_word: Answers, agreed: int) -> None:
    with Crowd(5) as crowd:
        crowd.voters[0], crowd.away = (1, Electorate((ONE, TWO, THREE))), {ONE, TWO}
        crowd.order(1)
        crowd.let_vote(1, 2, 3, 4, 5)
        rest = [*crowd.copies.values()][2:]
        for copy in rest:
            for sender in (ONE, TWO):
                copy.hear(sender, CODEC.encode(last_word))
            copy.execute()
        crowd.pass_time(limits.PEER_AWAY_SECONDS / 2)
        assert [copy.agreement.agreed for copy in rest] == [agreed] * 3
