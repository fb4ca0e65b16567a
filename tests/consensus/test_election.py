"""Election: silence counted in ticks."""

import random

from tests.consensus.conversation import ONE, TWO

from outlive import limits
from outlive.consensus.election import Election


def election(seed: int = 1) -> Election:
    return Election(random.Random(seed))


def ticks_to_canvass(one: Election) -> int:
    ticks = 1
    while not one.tick():
        ticks += 1
    return ticks


def test_a_fresh_cluster_canvasses_early() -> None:
    waits = {ticks_to_canvass(election(seed)) for seed in range(200)}
    assert min(waits) == 1
    assert max(waits) == limits.ELECTION_TICKS_MIN


def test_later_waits_are_drawn_between_the_bounds() -> None:
    waits = set()
    for seed in range(300):
        one = election(seed)
        one.reset()
        waits.add(ticks_to_canvass(one))
    assert waits == set(range(limits.ELECTION_TICKS_MIN, limits.ELECTION_TICKS_MAX + 1))


def test_a_candidate_waits_longer_each_time_until_somebody_leads() -> None:
    """With slow disks, none would ever have its votes in the time that is usual."""
    one, waits = election(), []
    for _ in range(6):
        one.campaign()
        waits.append(ticks_to_canvass(one) // limits.ELECTION_TICKS_MIN)
    assert waits == sorted(waits)
    assert waits[0] == 1
    assert limits.PATIENCE_MAX <= waits[-1] < 2 * limits.PATIENCE_MAX
    one.heard(TWO)
    one.campaign()
    assert ticks_to_canvass(one) <= limits.ELECTION_TICKS_MAX


def test_whoever_stood_in_vain_gives_the_next_candidate_more_time() -> None:
    one = election()
    one.campaign()
    one.reset()
    assert ticks_to_canvass(one) >= 2 * limits.ELECTION_TICKS_MIN


def test_the_end_of_a_leader_is_noticed_as_soon_after_a_long_election() -> None:
    one = election()
    for _ in range(6):
        one.campaign()
    one.heard(TWO)
    assert ticks_to_canvass(one) <= limits.ELECTION_TICKS_MAX


def test_a_candidate_that_gets_on_is_not_stuck() -> None:
    one = election()
    one.campaign()
    for _ in range(5 * limits.ELECTION_TICKS_MAX):
        assert not one.tick()
        one.made_progress()


def test_a_sign_of_life_starts_the_silence_anew() -> None:
    one = election()
    one.reset()
    for _ in range(5 * limits.ELECTION_TICKS_MAX):
        one.heard(TWO)
        assert not one.tick()
    assert one.leader == TWO


def test_a_leader_is_heard_for_the_shortest_timeout() -> None:
    one = election()
    assert not one.hears_leader()
    one.heard(TWO)
    for _ in range(limits.ELECTION_TICKS_MIN):
        assert one.hears_leader()
        one.tick()
    assert not one.hears_leader()
    assert one.leader == TWO


def test_who_canvasses_believes_in_nobody_and_supports_itself() -> None:
    one = election()
    one.heard(TWO)
    one.canvass(ONE)
    assert (one.leader, one.supporters) == (None, {ONE})


def test_a_leader_ends_a_canvass() -> None:
    one = election()
    one.canvass(ONE)
    one.heard(TWO)
    assert one.supporters is None
