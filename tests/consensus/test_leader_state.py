"""The state of a leader: what waits shares a value, what bars the way, who was heard, who leads next."""

from tests.consensus.conversation import FIVE, FOUR, ONE, THREE, TWO, members, value

from outlive import limits
from outlive.consensus.leader_state import Asked, LeaderState
from outlive.types import Batch, ReplicaId

VOTERS = (ONE, TWO, THREE)


def entered(*electors: ReplicaId) -> LeaderState:
    """Return the state of replica 1, which leads the group of three."""
    state = LeaderState()
    state.enter((TWO, THREE), electors)
    return state


# --- commands --------------------------------------------------------------------------------------------------------


def test_what_waits_shares_one_value() -> None:
    state = entered()
    for name in "abc":
        assert state.enqueue(value(name))
    assert state.next_batch(chosen=0, next_slot=1) == Batch(3, b"abc")
    assert state.next_batch(chosen=0, next_slot=2) is None


def test_a_value_ends_before_the_batch_that_would_make_it_too_large() -> None:
    state = entered()
    half = b"x" * (limits.BATCH_BYTES_MAX // 2)
    for payload in (half, half, b"y"):
        state.enqueue(Batch(1, payload))
    assert state.next_batch(chosen=0, next_slot=1) == Batch(2, half + half)
    assert state.next_batch(chosen=0, next_slot=2) == Batch(1, b"y")


def test_a_batch_larger_than_the_bound_travels_alone() -> None:
    state = entered()
    large = Batch(1, b"x" * (limits.BATCH_BYTES_MAX + 1))
    for batch in (large, value("a")):
        state.enqueue(batch)
    assert state.next_batch(chosen=0, next_slot=1) == large
    assert state.next_batch(chosen=0, next_slot=2) == value("a")


def test_the_slots_in_flight_are_bounded() -> None:
    state = entered()
    state.enqueue(value("a"))
    assert state.next_batch(chosen=7, next_slot=8 + limits.AHEAD_SLOTS) is None
    assert state.next_batch(chosen=7, next_slot=7 + limits.AHEAD_SLOTS) == value("a")


def test_commands_past_the_bound_are_declined_until_there_is_room() -> None:
    state = entered()
    assert state.enqueue(Batch(1, b"x" * limits.PENDING_BYTES_MAX))
    assert not state.enqueue(value("a"))
    state.next_batch(chosen=0, next_slot=1)
    assert state.enqueue(value("a"))


def test_nothing_goes_behind_a_change_that_is_not_chosen() -> None:
    state = entered()
    state.changing = 5
    state.enqueue(value("a"))
    assert state.next_batch(chosen=4, next_slot=6) is None
    assert state.next_batch(chosen=5, next_slot=6) == value("a")


def test_commands_without_a_slot_are_given_back_in_order_and_make_room() -> None:
    state = entered()
    large = Batch(1, b"x" * limits.PENDING_BYTES_MAX)
    state.enqueue(large)
    assert state.clear() == [large]
    assert state.clear() == []
    assert state.enqueue(value("a"))
    assert state.enqueue(value("b"))
    assert state.clear() == [value("a"), value("b")]


def test_who_leaves_owes_nobody_an_answer() -> None:
    """Another change may be chosen in the slot of the one that was asked for."""
    state = entered()
    state.wanted = members(1, 2, version=1)
    state.asked = Asked(TWO, 7, state.wanted)
    state.clear()
    assert [state.wanted, state.asked] == [None, None]


def test_nothing_goes_before_a_change_that_waits_for_what_is_in_flight() -> None:
    state = entered()
    state.wanted = members(1, 2, version=1)
    state.enqueue(value("a"))
    assert state.next_batch(chosen=4, next_slot=6) is None


# --- heartbeats ------------------------------------------------------------------------------------------------------


def test_the_electors_have_just_been_heard_and_others_not_yet() -> None:
    state = entered(ONE, TWO)
    assert state.heard() == {TWO}
    state.on_ack(THREE)
    assert state.heard() == {TWO, THREE}


def test_a_peer_counts_as_heard_for_an_election_timeout() -> None:
    state = entered(TWO, THREE)
    for _ in range(limits.ELECTION_TICKS_MAX):
        assert state.tick(ONE, VOTERS)
    state.on_ack(THREE)
    assert state.tick(ONE, VOTERS)
    assert state.heard() == {THREE}


def test_a_quorum_that_falls_silent_is_noticed() -> None:
    state = entered(TWO, THREE)
    assert [state.tick(ONE, VOTERS) for _ in range(limits.ELECTION_TICKS_MAX + 1)][-1] is False


def test_learners_keep_nobody_leading() -> None:
    state = LeaderState()
    state.enter((TWO, THREE, FOUR, FIVE), (TWO, THREE))
    for _ in range(limits.ELECTION_TICKS_MAX):
        state.on_ack(FOUR)
        state.on_ack(FIVE)
        assert state.tick(ONE, VOTERS)
    assert not state.tick(ONE, VOTERS)


def test_a_new_peer_has_yet_to_be_heard_and_who_went_is_forgotten() -> None:
    state = entered(TWO, THREE)
    state.keep((THREE, FOUR))
    assert state.heard() == {THREE}
    state.on_ack(TWO)
    state.on_ack(FOUR)
    assert state.heard() == {THREE, FOUR}


def test_a_heartbeat_is_due_every_few_ticks() -> None:
    state = entered(TWO)
    beats = []
    for _ in range(3 * limits.HEARTBEAT_TICKS):
        state.tick(ONE, VOTERS)
        beats.append(state.heartbeat_due())
        if state.heartbeat_due():
            state.heartbeat_sent()
    assert beats == ([False] * (limits.HEARTBEAT_TICKS - 1) + [True]) * 3


# --- handing over ----------------------------------------------------------------------------------------------------


def test_the_successor_is_the_voter_heard_of_that_reaches_furthest() -> None:
    state = LeaderState()
    state.enter((TWO, THREE, FOUR, FIVE), (TWO, THREE, FIVE))
    state.hand_over(ONE, {TWO: 3, THREE: 5, FOUR: 9, FIVE: 9}, (ONE, TWO, THREE, FOUR))
    assert state.successor == THREE, "4 is silent, and 5 does not vote"


def test_of_voters_who_reach_as_far_the_next_in_turn_succeeds() -> None:
    state = LeaderState()
    state.enter((ONE, THREE, FOUR), (ONE, THREE, FOUR))
    state.hand_over(TWO, {}, (ONE, TWO, THREE, FOUR))
    assert state.successor == THREE


def test_without_a_voter_to_hand_over_to_there_is_no_successor() -> None:
    state = entered()
    state.hand_over(ONE, {TWO: 3}, VOTERS)
    assert state.successor is None


def test_while_leadership_is_handed_over_nothing_is_proposed() -> None:
    state = entered(TWO)
    state.enqueue(value("a"))
    state.hand_over(ONE, {}, VOTERS)
    assert state.next_batch(chosen=0, next_slot=1) is None


def test_a_successor_that_does_not_come_is_given_up() -> None:
    state = entered(TWO, THREE)
    state.hand_over(ONE, {}, VOTERS)
    for _ in range(limits.ELECTION_TICKS_MIN):
        state.tick(ONE, VOTERS)
        assert state.successor == TWO
    state.tick(ONE, VOTERS)
    assert state.successor is None


def test_asking_again_prolongs_nothing() -> None:
    state = entered(TWO, THREE)
    for _ in range(limits.ELECTION_TICKS_MIN + 1):
        state.hand_over(ONE, {THREE: 1}, VOTERS)
        assert state.successor == THREE
        state.tick(ONE, VOTERS)
    assert state.successor is None


def test_a_new_leadership_starts_without_what_barred_the_last() -> None:
    state = entered(TWO)
    state.changing, state.wanted = 9, members(1, 2, version=1)
    state.asked = Asked(TWO, 1, state.wanted)
    state.hand_over(ONE, {}, VOTERS)
    state.enter((TWO, THREE), (TWO,))
    assert [state.changing, state.wanted, state.asked, state.successor] == [0, None, None, None]
