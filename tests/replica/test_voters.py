"""An agreed answer outlasts changes of the voters."""

from __future__ import annotations

from tests.replica.crowd import Crowd

from outlive.replica.notes import Electorate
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


def test_newcomers_wait_for_the_answer_of_an_earlier_voter_though_it_is_heard() -> None:
    """What 1 and 2 answer later may be agreed by a replica that has not read of the newcomers."""
    with Crowd(5) as crowd:
        crowd.voters[0] = 1, Electorate((ONE, TWO, THREE))
        crowd.order(1)
        crowd.let_vote(1, 2, 3, 4, 5)
        one, _, *rest = crowd.copies.values()
        crowd.pass_time()
        for copy in rest:
            copy.execute()
        crowd.pass_time()
        assert not crowd.left
        one.execute()
        crowd.pass_time()
        assert crowd.agrees
