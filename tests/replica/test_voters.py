"""An agreed answer outlasts changes of the voters."""

import errno

import pytest
from tests.replica.crowd import Crowd

from outlive import limits
from outlive.replica.answers import UNKNOWN
from outlive.replica.notes import Electorate
from outlive.types import ReplicaId

ONE, TWO, THREE, FOUR = map(ReplicaId, (1, 2, 3, 4))
OTHER = bytes([1]) * 16


def agree_without(crowd: Crowd, *away: ReplicaId) -> None:
    crowd.away = {*away}
    crowd.order(3)
    for me, copy in crowd.copies.items():
        if me not in away:
            copy.execute()
    crowd.pass_time()
    assert len(crowd.left) == 3


def test_the_last_who_knows_an_answer_stays_until_the_others_have_it_on_disk() -> None:
    with Crowd() as crowd:
        agree_without(crowd, THREE)
        crowd.pass_time(limits.ANSWERS_SYNC_SECONDS - 0.4)
        leader = crowd.copies[ONE]
        assert leader.spare_voters() == [ONE, TWO, THREE]
        crowd.let_vote(1, 3)
        assert leader.spare_voters() == [THREE]
        crowd.away = {TWO}
        crowd.pass_time(0.3)
        assert crowd.agrees
        assert leader.spare_voters() == [THREE], "a power cut would take what 3 has heard"
        crowd.pass_time(2 * limits.ANSWERS_SYNC_SECONDS)
        assert leader.spare_voters() == [ONE, THREE]


def test_a_sole_voter_stays_until_its_successor_has_its_answers() -> None:
    with Crowd(2) as crowd:
        crowd.voters[0] = 1, Electorate((ONE,))
        agree_without(crowd, TWO)
        crowd.let_vote(1, 2)
        assert [copy.spare_voters() for copy in crowd.copies.values()] == [[TWO], []]
        crowd.away = set()
        crowd.pass_time(2 * limits.ANSWERS_SYNC_SECONDS)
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


def test_no_second_voter_goes_while_an_open_command_would_rest_on_one_that_is_away() -> None:
    """1, 4 and 5 may have agreed on it. If 1 never comes back, 2 and 3 could agree on nothing."""
    with Crowd(5) as crowd:
        crowd.away = {ONE}
        crowd.pass_time(limits.PEER_AWAY_SECONDS + 1)
        crowd.order(1)
        leader = crowd.copies[TWO]
        leader.execute()
        crowd.let_vote(1, 2, 3, 4)
        assert leader.spare_voters() == [ONE]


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


def test_old_votes_agree_on_nothing_once_most_voters_of_their_time_are_gone() -> None:
    with Crowd(5) as crowd:
        crowd.voters[0] = 1, Electorate((ONE, TWO, THREE))
        crowd.order(1)
        one, two, three, four, _ = crowd.copies.values()
        for copy in (three, four):
            copy.give(OTHER)
        crowd.pass_time()
        crowd.away = {THREE}
        for copy in (one, two):
            copy.execute()
        crowd.pass_time()
        assert crowd.left[1] != OTHER
        crowd.let_vote(3, 4, 5)
        crowd.pass_time()
        assert three.agreement.agreed == 0
        crowd.away = {ONE, TWO}
        crowd.pass_time()
        assert (three.agreement.agreed, len(three.troubles)) == (1, 1)


def test_an_earlier_voter_who_has_forgotten_its_answer_is_waited_for() -> None:
    """It may have gone with the answer of the one who was replaced."""
    with Crowd(4) as crowd:
        crowd.voters[0] = 1, Electorate((ONE, TWO, THREE))
        crowd.order(1)
        _, two, *rest = crowd.copies.values()
        two.give(UNKNOWN)
        crowd.pass_time()
        crowd.away = {ONE, TWO}
        crowd.let_vote(2, 3, 4)
        for copy in rest:
            copy.execute()
        crowd.pass_time()
        assert not crowd.left


def test_a_rescued_replica_and_its_newcomers_answer_anew() -> None:
    with Crowd(4) as crowd:
        crowd.voters[0], crowd.away = (1, Electorate((ONE, TWO, THREE))), {TWO, THREE}
        crowd.order(1)
        crowd.let_vote(1)
        crowd.let_vote(1, 4)
        for me in (ONE, FOUR):
            crowd.copies[me].execute()
        crowd.pass_time()
        assert len(crowd.left) == 1


def test_an_earlier_voter_whose_answer_is_not_written_is_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    """After a restart it could give another, and agree on that with a replica that still counts the earlier voters."""

    def refuse(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    with Crowd(4) as crowd:
        crowd.voters[0], crowd.away = (1, Electorate((ONE, TWO, THREE))), {ONE}
        crowd.order(1)
        crowd.let_vote(2, 3, 4)
        _, two, *rest = crowd.copies.values()
        for copy in rest:
            copy.execute()
        crowd.pass_time()
        for name in ("_extend", "_replace"):
            monkeypatch.setattr(two.agreement._ledger, name, refuse)
        two.execute()
        crowd.pass_time()
        assert not crowd.left
