"""What a peer told: refused if it makes no sense, and of no use once it is agreed or found wrong."""

import pytest
from structlog.testing import capture_logs
from tests.replica.crowd import Crowd, answer

from outlive import limits
from outlive.errors import Misbehaviour
from outlive.replica.answers import DIGEST_BYTES, NOT_EXECUTED, SAID_503, UNKNOWN, Ledger
from outlive.replica.peers import CODEC, Answers, Peer, Peers, decoded
from outlive.types import ReplicaId

KIND = b"k" * 16
ONE, TWO, THREE = (bytes([number]) * DIGEST_BYTES for number in (1, 2, 3))


@pytest.mark.parametrize(
    "payload",
    [
        b"nonsense",
        CODEC.encode(Answers(1, b"x" * (DIGEST_BYTES + 1), 0, 1, 0, KIND)),
        CODEC.encode(Answers(7, ONE, 5, 1, 0, KIND)),
    ],
)
def test_messages_that_make_no_sense_are_refused(payload: bytes) -> None:
    with pytest.raises(Misbehaviour):
        decoded(payload)


@pytest.mark.parametrize(("agreed", "left"), [(ONE + TWO, THREE), (ONE + THREE, b"")])
def test_who_answered_otherwise_than_agreed_is_not_counted_behind_that(agreed: bytes, left: bytes) -> None:
    peer = Peer(Answers(1, ONE + TWO + THREE, 0, 1, 0, KIND), 0.0, same_kind=True)
    peer.hold_to(Ledger(1, agreed), 2)
    assert peer.digests(3, 3) == left


@pytest.mark.parametrize(("retries", "left"), [(False, THREE), (True, b"")])
def test_nor_is_who_will_try_a_failure_again_that_most_have_forgotten(retries: bool, left: bytes) -> None:
    """Or it would be counted with two answers."""
    peer = Peer(Answers(1, ONE + SAID_503 + THREE, 0, 1, 0, KIND), 0.0, same_kind=True)
    peer.hold_to(Ledger(1, ONE + UNKNOWN), 2, retries=retries)
    assert peer.digests(3, 3) == left


@pytest.mark.parametrize(("agreed_there", "left"), [(0, b""), (1, TWO)])
def test_nor_is_who_has_lost_its_answer_to_what_is_set_aside(agreed_there: int, left: bytes) -> None:
    """It is rebuilt without that command. An agreed UNKNOWN is another matter: an operator has excused it."""
    peer = Peer(Answers(1, UNKNOWN + TWO, agreed_there, 1, 0, KIND), 0.0, same_kind=True)
    peer.hold_to(Ledger(1, NOT_EXECUTED), 1)
    assert peer.digests(2, 2) == left


def test_an_answer_is_awaited_only_if_somebody_may_have_it() -> None:
    peers = Peers(ReplicaId(1), lambda: 0.0)
    assert [peers.may_tell(1, voters) for voters in (1, 3)] == [False, True]
    peers[ReplicaId(2)] = Peer(Answers(2, TWO, 2, 2, 0, KIND), 0.0, same_kind=True)
    assert [peers.may_tell(index, 3) for index in (1, 2, 3)] == [False, True, False]


def test_fields_are_compared_again_once_the_peer_that_ignores_others_is_gone() -> None:
    with Crowd() as crowd, capture_logs() as logs:
        one, two, odd = crowd.copies.values()
        odd.kind = b"l" * 16
        odd.restart()
        crowd.pass_time(1)
        assert sorted(line["peer"] for line in logs) == [1, 2, 3, 3], "each says it once of each"
        crowd.away = {odd.me}
        crowd.pass_time(limits.PEER_AWAY_SECONDS + 1)
        crowd.order(1)
        for copy, fields in ((one, b"\1" * 6), (two, b"\2" * 6)):
            copy.give(answer(1)[:2] + fields + answer(1)[8:])
        crowd.pass_time()
        assert (one.agreement.agreed, two.agreement.agreed) == (0, 0)


def test_a_vote_does_not_count_if_it_rests_on_answers_that_cannot_be_checked_here() -> None:
    """The first copy takes it back once it hears that it was wrong, and then makes another majority."""
    with Crowd(5) as crowd:
        wrong, newcomer, third, *others = crowd.copies.values()
        crowd.order(2)
        crowd.away = {wrong.me, newcomer.me}
        wrong.give(answer(1, mood=1), answer(2, mood=1))
        for copy in (third, *others):
            copy.give(answer(1))
        crowd.pass_time()
        crowd.away = {copy.me for copy in (wrong, *others)}
        newcomer.rebuild(1)
        for copy in (newcomer, third):
            copy.give(answer(2, mood=1))
        crowd.pass_time()
        newcomer.hear(wrong.me, CODEC.encode(Answers(1, answer(1, mood=1) + answer(2, mood=1), 0, 1, 0, KIND)))
        assert newcomer.agreement.agreed == 1
        assert crowd.calm_down(away=set())


@pytest.mark.parametrize("count", [3, 5])
def test_a_fast_clock_that_is_cut_off_is_still_outvoted(count: int) -> None:
    """Its write may be ordered once it is back, and the agreed time never goes back."""
    with Crowd(count) as crowd:
        fast, other, *_ = crowd.copies.values()
        fast.agreement._now_ms = lambda: other._now_ms() + 10**12
        crowd.pass_time()
        crowd.away = {fast.me}
        crowd.pass_time(2 * limits.PEER_AWAY_SECONDS)
        assert abs(fast.agreement.median_ms - other._now_ms()) < 10


@pytest.mark.parametrize(("count", "needed"), [(1, 0), (2, 1), (3, 1), (5, 2)])
def test_a_clock_is_outvoted_only_once_most_were_heard(count: int, needed: int) -> None:
    with Crowd(count) as crowd:
        one, *others = crowd.copies.values()
        for other in others[:needed]:
            assert not one.agreement.voters.most_were_heard
            one.hear(other.me, CODEC.encode(Answers(1, b"", 0, 1, 0, KIND)))
        assert one.agreement.voters.most_were_heard
