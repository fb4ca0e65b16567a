"""Answers by majority: what leaves, who has to leave, and that an answer which left never changes."""

import errno
from collections.abc import Iterator
from functools import partial

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from structlog.testing import capture_logs
from tests.replica.crowd import RIGHT, Copy, Crowd, Network, answer

from outlive import limits
from outlive.errors import LogsDiffer, StorageBroken
from outlive.replica import kept_ledger
from outlive.replica.answers import NOT_EXECUTED, SAID_503, UNKNOWN, WrongAnswer, to_request
from outlive.replica.notes import FOR_EVER, Electorate
from outlive.replica.peers import CODEC, Answers
from outlive.types import ReplicaId

ONE, TWO, THREE = map(ReplicaId, (1, 2, 3))


@pytest.fixture
def crowd() -> Iterator[Crowd]:
    with Crowd() as crowd:
        yield crowd


def three(crowd: Crowd, commands: int = 5) -> tuple[Copy, Copy, Copy]:
    """Return the copies, once so many commands are ordered."""
    crowd.order(commands)
    return crowd.copies[ONE], crowd.copies[TWO], crowd.copies[THREE]


# --- what leaves -----------------------------------------------------------------------------------------------------


def test_an_answer_leaves_once_a_majority_gave_it(crowd: Crowd) -> None:
    one, two, three_ = three(crowd)
    one.execute()
    crowd.pass_time()
    assert (one.agreement.executed, one.agreement.confirmed) == (5, 0)
    two.execute(3)
    crowd.pass_time()
    assert one.agreement.confirmed == two.agreement.confirmed == 3
    assert three_.agreement.agreed == 3, "it knows what it will have to answer"
    assert three_.agreement.confirmed == 0, "but it did not"


def test_one_who_is_not_to_wait_compares_all_the_same(crowd: Crowd) -> None:
    one, two, _ = three(crowd, 1)
    one.agreement._wait = False
    one.loop.happen(lambda: one.agreement.record(1, answer(1, 1), more=False))
    assert (one.agreement.may_leave, one.agreement.confirmed) == (1, 0)
    crowd.execute()
    assert two.agreement.confirmed == 1
    assert one.troubles == [WrongAnswer(1, answer(1, 1), answer(1))]
    assert one.agreement.may_leave == 0, "what is known to be void, as the 503 of a service that loads, stays here"


def test_those_decide_who_vote_now() -> None:
    with Crowd(4) as crowd:
        crowd.order(2)
        one, two, _, four = crowd.copies.values()
        crowd.let_vote(1, 2, 3)
        crowd.order(1)
        one.execute()
        four.execute()
        crowd.pass_time()
        assert one.agreement.agreed == 0, "the fourth has no vote any more"
        two.execute(2)
        crowd.pass_time()
        assert [copy.agreement.agreed for copy in crowd.copies.values()] == [2] * 4


def test_who_was_removed_is_not_waited_for() -> None:
    with Crowd(2) as crowd:
        crowd.order(1)
        one = crowd.copies[ONE]
        one.execute()
        crowd.pass_time()
        assert one.agreement.agreed == 0
        crowd.away = {TWO}
        crowd.let_vote(1)
        crowd.order(1)
        one.execute()
        crowd.pass_time()
        assert one.agreement.confirmed == 2


@pytest.mark.parametrize("witness", ["is heard", "is away", "was removed"])
def test_a_newcomer_does_not_outvote_an_answer_that_may_have_left(witness: str) -> None:
    """Replica 1 may have agreed with 2, told its client, and died. If 2 was removed too, its report is in the log."""
    with Crowd(4) as crowd:
        crowd.voters[0] = 1, Electorate((ONE, TWO, THREE))
        crowd.order(1)
        crowd.away = {ONE} if witness == "is heard" else {ONE, TWO}
        crowd.let_vote(*((3, 4) if witness == "was removed" else (2, 3, 4)))
        _, two, *rest = crowd.copies.values()
        two.give(said := bytes([1]) * 16)
        crowd.pass_time()
        for copy in rest:
            if witness == "was removed":
                copy.agreement.reported = lambda index: {TWO: said}
            copy.execute()
        crowd.pass_time(2 * limits.PEER_AWAY_SECONDS)
        assert [(copy.agreement.agreed, copy.splits[:1]) for copy in rest] == [(0, [1])] * 2


def test_who_forgot_an_answer_goes_with_any(crowd: Crowd) -> None:
    one, two, _ = three(crowd, 1)
    one.give(UNKNOWN)
    two.execute()
    crowd.pass_time()
    assert two.agreement.confirmed == one.agreement.confirmed == 1
    assert not one.troubles


def test_who_forgot_its_answer_to_what_is_set_aside_holds_it_all_the_same(crowd: Crowd) -> None:
    one, two, three_ = three(crowd, 1)
    one.give(UNKNOWN)
    for copy in (two, three_):
        copy.give(NOT_EXECUTED)
    one.agreement.next_set_aside = lambda first: 1 if first == 1 else FOR_EVER
    crowd.pass_time()
    assert one.troubles == [WrongAnswer(1, UNKNOWN, NOT_EXECUTED)]


def test_who_forgot_an_answer_votes_once(crowd: Crowd) -> None:
    """Two copies that differ could else both find a majority with it."""
    one, two, three_ = three(crowd, 1)
    two.give(UNKNOWN)
    one.give(answer(1, 5))
    three_.give(answer(1, 7))
    crowd.pass_time()
    agreed = {copy.agreement._ledger.get(1) for copy in (one, two, three_)}
    assert len(agreed) == 1
    assert len(one.troubles + three_.troubles) == 1


def test_copies_that_leave_out_other_fields_compare_the_rest(crowd: Crowd) -> None:
    """The setting is changed at one after the other."""
    one, two, _ = three(crowd, 2)
    crowd.leaves = lambda index, digest: None  # type: ignore[method-assign]  # it judges by whole digests
    one.kind = b"l" * 16
    one.restart()
    fields = b"\1" * 6
    one.give(answer(1)[:2] + fields + answer(1)[8:])
    two.give(answer(1))
    crowd.pass_time()
    assert one.agreement.confirmed == two.agreement.confirmed == 1
    one.give(answer(2, 1))
    two.give(answer(2))
    crowd.pass_time()
    assert one.agreement.confirmed == 1, "the body differs"


# --- who has to leave ------------------------------------------------------------------------------------------------


def test_who_differs_is_told_and_lets_nothing_out_until_it_is_rebuilt(crowd: Crowd) -> None:
    one, _, _ = three(crowd)
    one.execute(3)
    one.mood = 1
    crowd.execute()
    assert one.troubles == [WrongAnswer(4, answer(4, 1), answer(4))]
    assert one.agreement.confirmed == 3
    crowd.order(5)
    crowd.execute()
    assert one.agreement.confirmed == 3
    one.rebuild(2)
    crowd.execute()
    assert one.agreement.confirmed == 10
    assert not one.troubles


def test_who_is_rebuilt_is_held_to_what_was_agreed_before(crowd: Crowd) -> None:
    one, _, _ = three(crowd)
    crowd.execute()
    one.rebuild()
    one.execute(3)
    assert one.agreement.confirmed == 3, "there is nobody to wait for"
    one.mood = 1
    one.execute(1)
    assert one.troubles == [WrongAnswer(4, answer(4, 1), answer(4))]


def test_a_copy_stands_by_its_answer_before_others_gave_it(crowd: Crowd) -> None:
    """Somebody may have counted it, and let the answer go."""
    one, two, three_ = three(crowd, 1)
    one.execute()
    crowd.away = {TWO}
    crowd.pass_time()
    assert one.agreement.given(1) == answer(1)
    one.rebuild()
    one.mood = three_.mood = 1
    one.execute()
    assert one.troubles == [WrongAnswer(1, answer(1, 1), answer(1))]
    three_.execute()
    crowd.pass_time()
    assert one.agreement.agreed == three_.agreement.agreed == 0, "one has not answered twice"
    crowd.away = set()
    two.execute()
    crowd.pass_time()
    assert two.agreement.confirmed == 1


def test_what_rests_on_a_wrong_answer_does_not_count(crowd: Crowd) -> None:
    """The third command is answered by all alike, whatever state they are in."""
    one, two, three_ = three(crowd, 3)
    one.mood = 1
    one.execute()
    two.execute(2)
    three_.execute(2)
    crowd.pass_time()
    assert two.agreement.agreed == 2
    crowd.away = {THREE}
    two.execute()
    crowd.pass_time()
    assert two.agreement.agreed == 2
    one.rebuild()
    one.execute()
    crowd.pass_time()
    assert two.agreement.agreed == 3


def test_it_is_told_when_no_answer_can_have_a_majority(crowd: Crowd) -> None:
    one, two, three_ = three(crowd, 1)
    for mood, copy in enumerate((one, two)):
        copy.mood = mood
        copy.execute()
    crowd.pass_time()
    assert not one.splits, "the third may agree with one of them"
    three_.mood = 2
    crowd.execute()
    assert {*one.splits, *two.splits, *three_.splits} == {1}
    assert not crowd.left


def test_it_is_told_too_when_only_one_who_is_away_could_help(crowd: Crowd) -> None:
    one, two, _ = three(crowd, 1)
    crowd.away = {THREE}
    two.mood = 1
    one.execute()
    two.execute()
    crowd.pass_time(limits.PEER_AWAY_SECONDS + 1)
    assert {*one.splits} == {*two.splits} == {1}


def test_what_the_log_decides_holds_against_what_was_answered_before(crowd: Crowd) -> None:
    one, two, three_ = three(crowd, 2)
    one.execute()
    crowd.pass_time()
    for copy in (one, two, three_):
        copy.rebuild()
        copy.loop.happen(partial(copy.agreement.record, 1, NOT_EXECUTED, more=False))
        copy.answers[1] = NOT_EXECUTED
        crowd.given[1][copy.me].add(NOT_EXECUTED)
    crowd.execute()
    assert one.agreement.confirmed == two.agreement.confirmed == 2
    assert not one.troubles


# --- whoever was away ------------------------------------------------------------------------------------------------


def test_what_was_excused_does_not_undo_what_was_agreed_later(crowd: Crowd) -> None:
    """Among what nobody is held to any more, there may be commands that were not executed."""
    copies = three(crowd, 4)
    answers = [answer(1), NOT_EXECUTED, answer(3), answer(4)]
    for copy in copies:
        copy.give(*answers)
    crowd.pass_time()
    for copy in copies:
        copy.loop.happen(partial(copy.agreement.excuse, 1, 2, lost=False))
        copy.loop.happen(partial(copy.agreement.restart, 0))
        copy.give(*answers[:3], answer(4, 9))
    crowd.pass_time()
    assert [copy.agreement.agreed for copy in copies] == [4] * 3
    assert [copy.troubles for copy in copies] == [[WrongAnswer(4, answer(4, 9), answer(4))]] * 3


def test_what_is_set_aside_stays_so_whoever_votes_later(crowd: Crowd) -> None:
    """A learner may have answered it before it read the reports, and be a voter next."""
    one, two, three_ = three(crowd, 2)
    for copy in (two, three_):
        copy.agreement.next_set_aside = lambda first: 1 if first == 1 else FOR_EVER
        copy.known = 2
    one.give(answer(1))
    three_.give(answer(1))
    two.give(NOT_EXECUTED, answer(2))
    crowd.pass_time()
    assert three_.troubles == [WrongAnswer(1, answer(1), NOT_EXECUTED)]
    assert (two.agreement.confirmed, three_.agreement.confirmed) == (1, 0)


def test_a_copy_is_held_to_all_that_it_may_execute_again(crowd: Crowd, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without snapshots, that is the whole log."""
    monkeypatch.setattr(limits, "ANSWERS_KEPT", 10)
    one, *others = three(crowd, 0)
    for copy in (one, *others):
        copy.trimmed = 0
    for _ in range(8):
        crowd.order(5)
        crowd.execute()
    one.loop.happen(partial(one.agreement.restart, 0))
    one.give(answer(1, 5))
    assert one.troubles == [WrongAnswer(1, answer(1, 5), answer(1))]


def test_who_was_away_for_long_asks_for_what_it_missed(crowd: Crowd, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ANSWERS_TOLD_MAX", 200)
    monkeypatch.setattr(limits, "ANSWERS_REPEATED_MAX", 10)
    one, two, three_ = three(crowd, 1000)
    crowd.away = {ONE}
    two.execute()
    three_.execute()
    crowd.pass_time()
    crowd.away = set()
    crowd.pass_time(5)
    assert one.agreement.agreed == 1000
    one.mood = 1
    one.execute(1)
    assert one.troubles == [WrongAnswer(1, answer(1, 1), answer(1))]


def test_nothing_leaves_unchecked_if_nobody_can_tell_the_answers(crowd: Crowd, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ANSWERS_KEPT", 100)
    monkeypatch.setattr(limits, "ANSWERS_REPEATED_MAX", 10)
    one, two, three_ = three(crowd, 400)
    crowd.away = {ONE}
    two.execute()
    three_.execute()
    crowd.pass_time()
    two.forget()
    two.restart(350)
    crowd.away = {ONE, THREE}
    crowd.pass_time()
    crowd.away = set()
    one.execute(20)
    crowd.pass_time(2)
    assert one.agreement.gap_end() == 300, "one peer knows more than the other"
    assert (one.agreement.agreed, one.agreement.confirmed) == (0, 0)
    one.rebuild(300)
    crowd.execute()
    assert (one.agreement.gap_end(), one.agreement.confirmed) == (0, 400)
    with capture_logs() as logs:
        one.loop.happen(partial(one.agreement.restart, 0))
    assert [(line["first"], line["last"]) for line in logs] == [(1, 300)], "only a last resort, and not in silence"


def test_those_who_know_as_little_can_not_help(monkeypatch: pytest.MonkeyPatch) -> None:
    """They hold their own answers from the beginning on, but not what was agreed there."""
    monkeypatch.setattr(limits, "ANSWERS_KEPT", 100)
    with Crowd(5) as crowd:
        crowd.order(400)
        crowd.execute()
        crowd.away = set(crowd.copies) - {ONE, TWO}
        crowd.pass_time()
        for copy in (crowd.copies[ONE], crowd.copies[TWO]):
            copy.forget()
            copy.restart()
            copy.execute()
        crowd.pass_time()
        crowd.away = set()
        crowd.pass_time(5)
        assert [copy.agreement.gap_end() for copy in crowd.copies.values()] == [300, 300, 0, 0, 0]
        crowd.close_gaps()
        crowd.execute()
        assert crowd.agrees


def give_two_logs(crowd: Crowd) -> None:
    """Have a disk be set back while nobody is there who knows of it, so that the log goes on with other commands."""
    one, two, three_ = three(crowd)
    for copy in (one, two):
        copy.give(*answers_to(b"one", 5))
    crowd.away = {THREE}
    crowd.pass_time()
    crowd.away = {ONE}
    two.forget()
    two.restart()
    crowd.left.clear()
    for copy in (two, three_):
        copy.give(*answers_to(b"two", 7))
    crowd.pass_time()
    assert (one.agreement.agreed, two.agreement.agreed, three_.agreement.agreed) == (5, 7, 7)


def test_a_failure_of_this_copy_alone_has_no_refusal_of_the_majority_left_out(crowd: Crowd) -> None:
    """They may have changed something before they refused, as for a failed login."""
    one, two, three_ = three(crowd, 1)
    failed, refused = (status.to_bytes(2, "big").ljust(len(UNKNOWN), b"\0") for status in (500, 403))
    one.give(failed)
    one.rebuild()
    for copy in (one, two, three_):
        copy.give(refused)
    crowd.pass_time()
    assert (one.agreement.agreed, one.agreement.failure_if_left_out(1)) == (1, b"")


@pytest.mark.parametrize("digest", [SAID_503, answer(1)], ids=["failure", "success"])
def test_no_answer_counts_before_it_is_written(crowd: Crowd, monkeypatch: pytest.MonkeyPatch, digest: bytes) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    copies = three(crowd, 1)
    crowd.pass_time()
    with monkeypatch.context() as full:
        for name in ("_append", "replace_file"):
            full.setattr(kept_ledger, name, refuse)
        for copy in copies:
            copy.give(digest)
        copies[0].hear(TWO, CODEC.encode(Answers(1, digest, 0, 1, 0, copies[0].kind)))  # before its first try to write
        crowd.pass_time()
        assert [copy.agreement.agreed for copy in copies] == [0, 0, 0]
    crowd.pass_time()
    assert crowd.agrees


def test_a_start_from_a_snapshot_forgets_no_answers_before_it(crowd: Crowd) -> None:
    """Should that snapshot be damaged later, the copy executes them again, and has to be held to them."""
    one, *_ = three(crowd)
    crowd.execute()
    one.agreement.write_and_sync()
    one.restart(5)
    assert one.agreement._ledger.get(1) == answer(1)


def test_the_last_answer_of_an_idle_cluster_is_kept_when_other_fields_are_ignored(crowd: Crowd) -> None:
    """It is kept if the file says that it is agreed, and no later answer comes to bring that along."""
    one, *_ = three(crowd, 1)
    crowd.execute()
    crowd.pass_time(2 * limits.ANSWERS_SYNC_SECONDS)
    one.kind = b"another kind ..."
    one.restart()
    assert one.agreement._ledger.last == 1


def answers_to(request_id: bytes, count: int) -> list[bytes]:
    return [to_request(request_id, answer(index)) for index in range(1, 1 + count)]


def test_a_replica_ends_if_the_majority_has_another_log(crowd: Crowd) -> None:
    give_two_logs(crowd)
    crowd.away = set()
    with pytest.raises(StorageBroken, match="most replicas have another log than this one, up to command 5"):
        crowd.pass_time()
    crowd.copies[ONE].loop.kill()
    crowd.pass_time(2 * limits.PEER_AWAY_SECONDS)


def test_the_last_answer_before_a_crash_shows_another_log_too_and_its_replica_stays_away(crowd: Crowd) -> None:
    """That it was agreed is only written along with the next one."""
    one, two, three_ = three(crowd)
    crowd.away = {ONE}
    one.give(*answers_to(b"one", 1))
    for copy in (two, three_):
        copy.give(*answers_to(b"two", 7))
    crowd.pass_time()
    crowd.away = set()
    with pytest.raises(StorageBroken, match="most replicas have another log than this one, up to command 1"):
        crowd.pass_time(1)
    with pytest.raises(StorageBroken, match=r"another log .* \(delete .*outvoted to have that checked again"):
        one.restart()


def test_a_replica_ends_if_its_log_lacks_a_request_that_a_peer_says_was_answered(crowd: Crowd) -> None:
    """It heard of that answer before another request took the place, so the two ledgers are equal."""
    one, two, three_ = three(crowd)
    for copy in (one, two):
        copy.give(*answers_to(b"one", 1))
    crowd.pass_time()
    with pytest.raises(LogsDiffer, match="lacks the request that a majority has answered as command 1"):
        three_.give(*answers_to(b"two", 1))
    with pytest.raises(LogsDiffer, match="to have that checked again"):
        three_.restart()


def test_nothing_is_taken_on_the_word_of_a_peer_with_another_log(crowd: Crowd) -> None:
    one, two, _ = three(crowd)
    for copy in (one, two):
        copy.give(*answers_to(b"one", 1))
    crowd.away = {THREE}
    crowd.pass_time()
    kind = one.agreement.kind
    one.hear(THREE, CODEC.encode(Answers(1, b"".join(answers_to(b"two", 3)), 3, 1, 0, kind, b"")))
    assert not one.agreement.is_peer_past(2)
    one.hear(THREE, CODEC.encode(Answers(501, b"", 500, 400, 0, kind, b"")))
    assert one.agreement.agreed == 1


def test_two_replicas_with_different_logs_do_not_go_on_without_the_third(crowd: Crowd) -> None:
    give_two_logs(crowd)
    crowd.away = {THREE}
    with pytest.raises(StorageBroken, match="another log"):
        crowd.pass_time(2 * limits.PEER_AWAY_SECONDS)
    assert not [*crowd.directory.glob("*.outvoted")], "either may have the same as the third"


def test_messages_that_make_no_sense_are_refused(crowd: Crowd) -> None:
    one, _, _ = three(crowd)
    with capture_logs() as logs:
        one.hear(TWO, b"nonsense")
    assert [entry["event"] for entry in logs] == ["message refused"]


def test_the_agreed_clock_is_that_of_most(crowd: Crowd) -> None:
    one, two, three_ = three(crowd)
    two.agreement._now_ms = lambda: one._now_ms() + 10**12
    crowd.pass_time()
    for copy in (one, three_):
        assert abs(copy.agreement.median_ms - copy._now_ms()) < 10
    assert abs(two.agreement.median_ms - one._now_ms()) < 10


def test_a_clock_that_steps_is_not_followed(crowd: Crowd) -> None:
    """Not for a moment: agreed time never goes back."""
    one, *_ = three(crowd)
    crowd.pass_time()
    before, now_ms = one.agreement.median_ms, one._now_ms
    one.agreement._now_ms = lambda: now_ms() + 10**12
    assert one.agreement.median_ms - before < 1000


# --- whatever happens ------------------------------------------------------------------------------------------------

KINDS = ("order", "execute", "pass_time", "go_astray", "snapshot", "rebuild", "restart", "go_away", "change_voters")
STEPS = st.lists(st.tuples(st.sampled_from(KINDS), st.integers(0, 4), st.integers(1, 12)), max_size=60)
NETWORKS = st.builds(Network, st.sampled_from([0, 10, 50]), st.sampled_from([0, 30]), st.sampled_from([0.001, 0.3]))


def walk(crowd: Crowd, steps: list[tuple[str, int, int]], *, astray: bool) -> None:
    """Let things happen to copies; `astray` says whether services may answer by chance."""
    for kind, who, how in steps:
        copy = [*crowd.copies.values()][who % len(crowd.copies)]
        if copy.troubles:
            copy.rebuild(crowd.rng.choice(crowd.snapshots))
        if kind == "order":
            crowd.order(how)
        elif kind == "execute":
            copy.execute(how)
        elif kind == "pass_time":
            crowd.pass_time(how / 1000)
        elif kind == "go_astray" and astray:
            copy.mood = 1 + how % 2
        elif kind == "snapshot":
            crowd.snapshots.append(copy.agreement.confirmed)
        elif kind == "rebuild":
            crowd.pass_time(limits.ANSWERS_DELAY_SECONDS)  # no service starts before its last answers are on file
            copy.rebuild(crowd.rng.choice(crowd.snapshots))
        elif kind == "restart":
            copy.restart(crowd.rng.choice(crowd.snapshots))
        elif kind == "go_away":
            crowd.away = {copy.me} if how > 4 else set()
        elif kind == "change_voters":
            voters, leader = {*crowd.voters[-1][1].voters}, crowd.rng.choice([*crowd.copies.values()])
            if how > 8:
                crowd.pass_time(limits.ANSWERS_SYNC_SECONDS)  # only answers on disk make a voter spare
            if copy.me not in voters or copy.me in leader.spare_voters():
                crowd.let_vote(*sorted(voters ^ {copy.me} or {copy.me}))


@settings(deadline=None, max_examples=150)
@given(st.sampled_from([3, 5]), NETWORKS, STEPS, st.integers(0, 5))
@example(5, Network(0, 0, 0.001), [("order", 0, 1), ("change_voters", 0, 1), ("change_voters", 1, 1)], 0)
def test_a_majority_agrees_on_everything_in_the_end(
    count: int, network: Network, steps: list[tuple[str, int, int]], away: int
) -> None:
    with Crowd(count, network) as crowd:
        walk(crowd, steps, astray=False)
        voters = crowd.voters[-1][1]
        # One that was the only voter may have given answers out by itself, so the others have to wait for it.
        was_alone = any(electorate.voters == (away,) for _, electorate in crowd.voters)
        assert crowd.calm_down({ReplicaId(away)} if len(voters.voters) > voters.majority and not was_alone else set())
        assert not any(copy.troubles or copy.splits for copy in crowd.copies.values())


@settings(deadline=None, max_examples=150)
@given(st.sampled_from([3, 5]), NETWORKS, STEPS)
def test_no_answer_that_left_changes_though_services_go_astray(
    count: int, network: Network, steps: list[tuple[str, int, int]]
) -> None:
    with Crowd(count, network) as crowd:
        walk(crowd, steps, astray=True)
        moods = [copy.mood for copy in crowd.copies.values()]
        crowd.network, crowd.away = Network(), set()
        crowd.execute()
        crowd.pass_time(5)
        crowd.close_gaps()
        crowd.execute()
        for copy, mood in zip(crowd.copies.values(), moods, strict=True):
            wrong = [index for index, digest in copy.answers.items() if crowd.left.get(index, digest) != digest]
            assert copy.troubles or not wrong, f"copy {copy.me} goes on with wrong answers to {wrong}, in mood {mood}"
        if set(moods) == {RIGHT} and not any(copy.splits or copy.troubles for copy in crowd.copies.values()):
            assert len(crowd.left) == crowd.length
