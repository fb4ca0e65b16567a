"""A copy that differs is rebuilt, gets time to load, and is given up when neither helps."""

from itertools import pairwise, product
from pathlib import Path

import pytest
from tests.replica.parts import command, until
from tests.replica.three import ONE, THREE, TWO, Three, answer

from outlive import limits
from outlive.replica.halts import Ruling
from outlive.replica.letters import AFTER_A_RESTORE, AFTER_AN_OMISSION
from outlive.replica.majority import Trouble
from outlive.replica.rebuilds import DIFFERENCES_MAX, LOADING, Rebuilds
from outlive.types import Outcome

REQUEST = b"POST /orders?token=secret HTTP/1.1"
LENGTH = 9


@pytest.fixture
async def three(tmp_path: Path) -> Three:
    return Three(tmp_path, LENGTH)


@pytest.fixture
def rebuilds(three: Three) -> Rebuilds:
    return Rebuilds(three.views[THREE])


def differs(at: int, **parts: bytes) -> Trouble:
    return Trouble(at, "the body", blame="copy", request=REQUEST, parts=parts)


def is_given_up(three: Three) -> bool:
    """Say whether the log has got a note."""
    return len(three.log) > LENGTH


async def test_twice_at_one_command_is_too_often_and_what_moves_is_named(three: Three, rebuilds: Rebuilds) -> None:
    assert rebuilds.judge(differs(4, body=b"a", etag=b"1"), 0) == "command 4 (POST /orders): the body"
    assert (is_given_up(three), rebuilds.pause) == (False, 0)
    assert rebuilds.judge(differs(4, body=b"a", etag=b"2"), 1) == "command 4 (POST /orders): etag"
    assert is_given_up(three)


@pytest.mark.parametrize("order", [1, -1])
async def test_a_field_that_comes_and_goes_is_named_and_no_snapshot_is_blamed(rebuilds: Rebuilds, order: int) -> None:
    rebuilds.go_back = lambda answer: True
    first, second = [differs(4, body=b"a"), differs(4, body=b"a", etag=b"1")][::order]
    rebuilds.judge(first, 0)
    assert rebuilds.judge(second, 1) == "command 4 (POST /orders): etag"


async def test_chance_is_named_also_if_the_first_answer_was_not_kept(rebuilds: Rebuilds) -> None:
    """That is so for a copy that was far ahead of the majority."""
    rebuilds.go_back = lambda answer: True
    rebuilds.judge(differs(4), 0)
    assert rebuilds.judge(differs(4, status=b"200", etag=b"1"), 1).endswith(": the body")
    assert rebuilds.judge(differs(4, status=b"200", etag=b"2"), 2).endswith(": etag")


async def test_made_up_field_names_are_not_all_named(rebuilds: Rebuilds) -> None:
    """They made /status longer than `outlive status` reads."""
    for now in (0, 1):
        why = rebuilds.judge(differs(4, **{f"x-{now}-{number:0600}": b"1" for number in range(90)}), now)
    assert len(why) < 300


@pytest.mark.parametrize(
    ("restored", "second", "blamed"), [(True, b"a", True), (True, b"b", False), (False, b"a", False)]
)
async def test_one_wrong_answer_after_each_restore_is_put_down_to_the_snapshot(
    rebuilds: Rebuilds, restored: bool, second: bytes, blamed: bool
) -> None:
    rebuilds.was_restored = lambda: restored
    rebuilds.judge(differs(4, body=b"a"), 0)
    assert rebuilds.judge(differs(4, body=second), 1).endswith(AFTER_A_RESTORE) is blamed


async def test_an_earlier_snapshot_that_gives_another_wrong_answer_is_blamed_too(rebuilds: Rebuilds) -> None:
    """A forgotten total is lower by another amount."""
    rebuilds.was_restored, rebuilds.go_back = lambda: True, lambda answer: True
    for now in (0, 1):
        rebuilds.judge(differs(4, body=b"30"), now)
    assert rebuilds.judge(differs(4, body=b"90"), 2).endswith(AFTER_A_RESTORE)


@pytest.mark.parametrize("at", [(9, 6, 3), (4, 8, 12)])
async def test_earlier_snapshots_that_go_wrong_elsewhere_are_blamed_too(
    rebuilds: Rebuilds, at: tuple[int, ...]
) -> None:
    """The oldest gets only one try, since the copy has differed so often by then."""
    rebuilds.was_restored, rebuilds.go_back = lambda: True, lambda answer: answer.command != at[2]
    for now, index in enumerate((at[0], at[0], at[1], at[1])):
        rebuilds.judge(differs(index, body=b"30"), now)
    assert rebuilds.judge(differs(at[2], body=b"30"), 4).endswith(AFTER_A_RESTORE)


async def test_chance_at_a_later_command_is_not_put_down_to_the_snapshot(rebuilds: Rebuilds) -> None:
    rebuilds.was_restored = lambda: True
    for now in (0, 1):
        rebuilds.judge(differs(4, body=b"30"), now)
    rebuilds.judge(differs(8, etag=b"1"), 2)
    assert rebuilds.judge(differs(8, etag=b"2"), 3).endswith(": etag")


async def test_clients_wait_again_for_a_copy_that_has_healed(three: Three, rebuilds: Rebuilds) -> None:
    """Its letter stays until an operator drops it."""
    for now in (0, 1):
        rebuilds.judge(differs(4), now)
    assert three.views[THREE].rebuilds_failed
    rebuilds.reset()
    assert not three.views[THREE].rebuilds_failed


@pytest.mark.parametrize("ruling", [Ruling(2, "differs", "body"), Ruling(2, "ended")])
async def test_a_copy_that_is_given_up_keeps_no_later_command_open(
    three: Three, rebuilds: Rebuilds, monkeypatch: pytest.MonkeyPatch, ruling: Ruling
) -> None:
    monkeypatch.setattr(limits, "PEER_AWAY_SECONDS", 0.1)
    for me, body in ((ONE, b"same"), (TWO, b"same"), (THREE, b"other")):
        three.answer(me, 1, body)
    three.answer(ONE, 2, b"one")
    if ruling.cause == "differs":
        three.answer(TWO, 2, b"two")
    else:
        three.views[TWO].suspects.failed(2, "ended", tried=True)
    await until(lambda: three.troubles[THREE] and TWO in three.views[THREE].rulings.reported(2))
    rebuilds.judge(differs(1), 0)
    assert three.views[THREE].suspects.let_in(2), "after one difference, its answer may still make the majority"
    rebuilds.judge(differs(1), 1)
    await until(lambda: three.views[ONE].rulings.of(2) == ruling)


async def test_a_copy_that_differs_elsewhere_each_time_is_given_up_too(three: Three, rebuilds: Rebuilds) -> None:
    for at in range(1, DIFFERENCES_MAX):
        rebuilds.judge(differs(at), at)
    assert not is_given_up(three)
    rebuilds.judge(differs(DIFFERENCES_MAX), DIFFERENCES_MAX)
    assert is_given_up(three)


async def test_a_copy_that_was_ready_in_between_starts_afresh(three: Three, rebuilds: Rebuilds) -> None:
    for now in range(2 * DIFFERENCES_MAX):
        rebuilds.judge(differs(4), now)
        rebuilds.reset()
    assert not is_given_up(three)


async def test_what_is_no_fault_of_the_copy_never_counts(three: Three, rebuilds: Rebuilds) -> None:
    for now in range(2 * DIFFERENCES_MAX):
        rebuilds.judge(Trouble(4, "set aside"), now)
    rebuilds.judge(differs(4), 10)
    assert not is_given_up(three)


async def test_a_service_that_may_be_loading_gets_ever_more_time_but_not_for_ever(
    three: Three, rebuilds: Rebuilds
) -> None:
    failure, now, pauses = differs(4)._replace(transient=True), 100.0, []
    while rebuilds.judge(failure, now).endswith(LOADING):
        assert not is_given_up(three)
        pauses.append(rebuilds.pause)
        now += rebuilds.pause + 1  # the start itself takes a second
    assert (pauses[0], pauses[-1]) == (limits.BACKOFF_SECONDS_MIN, limits.LOADING_SECONDS_MAX)
    assert all(later > 2 * earlier for earlier, later in pairwise(pauses[:-1]))
    assert is_given_up(three)


async def test_a_start_that_was_only_too_early_does_not_use_up_the_one_rebuild(
    three: Three, rebuilds: Rebuilds
) -> None:
    rebuilds.judge(differs(4)._replace(transient=True), 0)
    rebuilds.judge(differs(4), 1)
    assert not is_given_up(three)
    rebuilds.judge(differs(4), 2)
    assert is_given_up(three)


@pytest.mark.parametrize("was_ready", [False, True])
async def test_a_503_is_believed_after_the_longest_pause_but_not_at_later_starts(
    three: Three, rebuilds: Rebuilds, was_ready: bool
) -> None:
    now, view, loading = 0.0, three.views[THREE], Outcome(503, b"", b"")
    while rebuilds.judge(Trouble(1, "503 soon after the start", transient=True), now).endswith(LOADING):
        now += rebuilds.pause
    if was_ready:
        rebuilds.reset()
    view.record(1, command(1), loading, view.digest_of(loading), more=False)
    assert bool(three.troubles[THREE]) == was_ready


@pytest.mark.parametrize(
    ("left_out", "status", "named"), [(3, 500, True), (3, 503, True), (5, 500, False), (2, 500, False)]
)
async def test_a_failed_request_that_this_replay_left_out_is_named(
    three: Three, rebuilds: Rebuilds, left_out: int, status: int, named: bool
) -> None:
    for me, index in product((ONE, TWO), range(1, 6)):
        three.answer(me, index, status=status if index == left_out else 200)
    await until(lambda: three.views[THREE].agreement.agreed == 5)
    omissions = three.views[THREE].agreement.omissions
    omissions.note_answer(left_out, answer(200), answer(status), excused=False)
    omissions.restart(2)
    rebuilds.judge(differs(4), 0)
    assert (AFTER_AN_OMISSION in rebuilds.judge(differs(4), 1)) is named


@pytest.mark.parametrize(("agreed", "named"), [(429, True), (409, False)])
async def test_a_passing_refusal_of_most_copies_is_named_first(
    three: Three, rebuilds: Rebuilds, agreed: int, named: bool
) -> None:
    for me, status in ((ONE, agreed), (TWO, agreed), (THREE, 200)):
        three.answer(me, 1, status=status)
    await until(lambda: three.troubles[THREE])
    (trouble,) = three.troubles[THREE]
    rebuilds.judge(trouble, 0)
    assert ("a limit or a lock" in rebuilds.judge(trouble, 1)) is named
