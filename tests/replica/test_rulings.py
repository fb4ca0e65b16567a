"""Commands that can't be executed are set aside by all copies, and none that may have been answered ever is."""

import asyncio

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from structlog.testing import capture_logs
from tests.replica.court import Court
from tests.replica.crowd import Network
from tests.replica.parts import batch_of, command, until
from tests.replica.three import ONE, THREE, TWO, Three, causes

from outlive import limits
from outlive.errors import LogsDiffer
from outlive.replica.answers import AnswerDigest
from outlive.replica.letters import letter
from outlive.replica.notes import Report, Resume, SetAside, Unrepeatable, note_command, note_of
from outlive.replica.sessions import SessionTable
from outlive.types import Index, Outcome
from outlive.wire import decode_batch


async def test_a_command_that_ends_every_service_is_tried_once_more_and_set_aside_by_all(three: Three) -> None:
    for view in three.views.values():
        view.suspects.failed(1, "ended")
    assert [view.suspects.let_in(1) for view in three.views.values()] == [True, False, False], "the leader tries it"
    three.views[ONE].suspects.failed(1, "ended")
    await until(lambda: causes(three) == ["ended"] * 3)
    assert causes(three, 2) == [None] * 3


async def test_a_replica_ends_if_reports_set_aside_what_it_knows_to_be_answered(three: Three) -> None:
    """A disk was set back, and its replica says that it never answered. This copy may be the last with the write."""
    for me in (ONE, TWO):
        three.answer(me, 1)
    await until(lambda: three.views[ONE].agreement.agreed == 1)
    for me in (TWO, THREE):
        three.log.append(batch_of(note_command(Report(1, me, b"", "ended", {}), b"%16d" % me, 0, 0)))
    with pytest.raises(LogsDiffer, match="have set command 1 aside, though a majority had answered it"):
        three.views[ONE].ahead.look()
    assert (three.troubles[ONE], len([*three.home.glob("r1/*outvoted")])) == ([], 1)


async def test_what_was_set_aside_is_no_news_at_the_next_start(three: Three) -> None:
    with capture_logs() as logs:
        three.views[ONE].rulings.tell(SetAside(1))
        await until(lambda: all(view.agreement.agreed == 1 for view in three.views.values()))
        told = [line for line in logs if line["event"] == "command is set aside"]
        three.start(ONE, first_life=False)
        await until(lambda: causes(three) == ["operator"] * 3)
    assert len(told) == 3
    assert [line for line in logs if line["event"] == "command is set aside"] == told


@pytest.mark.parametrize(("before", "is_undone"), [("alone", True), ("dropped", True), ("operator", False)])
async def test_a_snapshot_with_another_letter_of_a_command_is_dropped_when_that_is_set_aside(
    three: Three, before: str, *, is_undone: bool
) -> None:
    """Only one that was taken after the command was set aside is without its effect."""
    sessions, dropped = SessionTable(), list[Index]()
    sessions.keep(letter(1, command(1), "operator" if before == "operator" else "alone"))
    if before == "dropped":
        sessions.drop(1, for_good=True)
    view = three.start(ONE, 3, sessions)
    view.rulings.on_snapshots_invalid = lambda first, last: dropped.append(first)
    three.views[TWO].rulings.tell(SetAside(1, has_retrial=True))
    await until(lambda: view.ahead.known == 4)
    assert dropped == ([1] if is_undone else [])


async def test_a_command_that_hangs_a_majority_is_set_aside_at_once(three: Three) -> None:
    three.answer(THREE, 1)
    for me in (ONE, TWO):
        three.views[me].suspects.failed(1, "silent")
    await until(lambda: causes(three) == ["silent"] * 3)
    assert [trouble.at for trouble in three.troubles[THREE]] == [1], "it has executed what is set aside"


async def test_a_copy_that_hangs_in_what_is_set_aside_waits_for_it_no_longer(three: Three) -> None:
    """A peer had answered it, so it would have got ten times as long."""
    three.views[THREE].last_sent = lambda: 1
    for me in (ONE, TWO):
        three.views[me].suspects.failed(1, "silent")
    await until(lambda: causes(three) == ["silent"] * 3)
    assert [[trouble.at for trouble in three.troubles[me]] for me in (ONE, TWO, THREE)] == [[], [], [1]]


async def test_when_one_gave_up_and_the_others_differ_the_command_is_set_aside(three: Three) -> None:
    """Who will never answer is not waited for."""
    three.views[ONE].suspects.failed(1, "silent")
    await until(lambda: len(three.log) == 4 and three.views[TWO].ahead.known == three.views[THREE].ahead.known == 4)
    three.answer(TWO, 1, b"one")
    three.answer(THREE, 1, b"another")
    await until(lambda: causes(three) == ["differs"] * 3)


@pytest.mark.parametrize(("ignored", "cause"), [((), "differs"), (("X-Took",), None)])
async def test_reports_are_compared_as_answers_are_while_replicas_ignore_other_fields(
    three: Three, ignored: tuple[str, ...], cause: str | None
) -> None:
    """Or a client would get an answer to a command that is then set aside."""
    digests = AnswerDigest(), AnswerDigest(), AnswerDigest(ignored)
    for me, digest_of, body in zip((ONE, TWO, THREE), digests, (b"same", b"other", b"same"), strict=True):
        answer = digest_of(Outcome(200, b"X-Took: %d\r\n" % me, body))
        three.views[me].rulings.tell(Report(1, me, answer, "differs", kind=digest_of.kind))
    await until(lambda: all(view.ahead.known == 6 for view in three.views.values()))
    assert causes(three) == [cause] * 3


async def test_one_copys_report_sets_nothing_aside(three: Three) -> None:
    three.views[THREE].suspects.failed(1, "silent")
    await until(lambda: len(three.log) == 4)
    three.answer(ONE, 1)
    assert not three.views[THREE].suspects.let_in(1)
    three.answer(TWO, 1)
    await until(lambda: three.views[THREE].suspects.let_in(1))
    assert causes(three) == [None] * 3


async def test_an_operators_word_about_what_a_snapshot_holds_changes_nothing(three: Three) -> None:
    """The copy that took it had passed the command over: rebuilt because of it, it would begin with the same again."""
    sessions = SessionTable()
    sessions.keep(letter(1, command(1), "operator"))
    three.start(THREE, 2, sessions)
    three.views[ONE].rulings.tell(SetAside(1, has_retrial=True))
    await until(lambda: causes(three) == ["operator", "operator", None])
    assert not three.troubles[THREE]


async def test_a_copy_that_began_with_an_answered_command_undoes_it_as_the_others_do(three: Three) -> None:
    """Its snapshot is from after the command: without that, it would keep what the others have undone."""
    for me in (ONE, TWO, THREE):
        three.answer(me, 1)
    three.start(THREE, 1)
    dropped: list[tuple[Index, Index]] = []
    three.views[THREE].rulings.on_snapshots_invalid = lambda first, last: dropped.append((first, last))
    three.views[ONE].rulings.tell(SetAside(1, has_retrial=True))
    await until(lambda: all(three.troubles.values()))
    assert dropped == [(1, len(three.log) - 1)], "a snapshot at the note itself is taken after the rebuild"


async def test_a_snapshot_at_the_note_that_has_writes_go_on_is_kept(three: Three) -> None:
    """It is the last one of a run that is stopped right after a drop, and each start reads that note again."""
    dropped: list[Index] = []
    three.views[ONE].on_drop_unproven = lambda first, last: dropped.append(last)
    three.views[TWO].disown(1, b"POST /", "body")
    await until(lambda: three.views[ONE].rulings.halting)
    three.views[ONE].rulings.tell(Resume(1))
    await until(lambda: dropped)
    assert dropped == [len(three.log) - 1]


async def test_one_sick_copy_stops_no_writes_and_a_second_one_does(three: Three) -> None:
    """Wherever the log is read from: a copy that knew only of the second would execute what the others refuse."""
    three.views[THREE].disown(1, b"POST /", "status 500, not 200", undone=True)
    await until(lambda: all(view.ahead.known >= 4 for view in three.views.values()))
    assert not any(view.rulings.halting for view in three.views.values())
    sessions = SessionTable()
    sessions.undone[THREE] = 1
    three.start(ONE, 4, SessionTable.load(sessions.dump()))
    three.views[TWO].disown(2, b"POST /", "status 500, not 200", undone=True)
    await until(lambda: all(view.rulings.halting for view in three.views.values()))


async def test_a_late_word_about_what_an_operator_dealt_with_means_the_same_wherever_the_log_is_read_from(
    three: Three,
) -> None:
    three.orderings[THREE].propose = lambda batch, *, while_low=False: False  # type: ignore[method-assign]  # it finds no leader
    for me in (TWO, THREE):
        three.views[me].disown(1, b"POST /", "body")
    await until(lambda: three.views[ONE].rulings.halting)
    three.views[ONE].rulings.tell(Resume(1))
    await until(lambda: not any(view.rulings.halting for view in three.views.values()))
    sessions = SessionTable()
    sessions.drop(1)
    length = len(three.log)
    three.start(ONE, length, sessions)
    three.orderings[THREE].propose = three.order  # type: ignore[method-assign]
    for _ in range(20):
        await asyncio.sleep(0.01)
        assert len(three.log) == length, "it says no more about that"
    three.views[THREE].rulings.tell(Unrepeatable(THREE, 1, b"POST /", "body"))  # it was on its way before
    await until(lambda: all(view.ahead.known == length + 1 for view in three.views.values()))
    assert not any(view.rulings.halting for view in three.views.values())


async def test_a_letter_keeps_its_time_when_a_second_copy_fails_at_the_command(three: Three) -> None:
    rulings, sessions = three.views[ONE].rulings, SessionTable()
    rulings.remember(2, Unrepeatable(TWO, 1, b"POST /", "body"), sessions, 1000)
    rulings.remember(3, Unrepeatable(THREE, 1, b"POST /", "body"), sessions, 9000)
    assert sessions.letters[1].time_ms == 1000


async def test_a_letter_has_the_time_of_its_request(three: Three) -> None:
    """Not that of the replay which found the difference."""
    sessions = SessionTable()
    three.views[ONE].rulings.remember(2, Unrepeatable(TWO, 1, b"POST /", "body", time_ms=500), sessions, 1000)
    assert sessions.letters[1].time_ms == 500


async def test_when_the_only_one_who_could_decide_is_away_an_operator_may(three: Three) -> None:
    three.views[TWO].suspects.failed(1, "silent")
    three.answer(ONE, 1)
    await until(lambda: three.views[TWO].suspects.undecided == 1)
    three.answer(THREE, 1)
    await until(lambda: three.views[TWO].suspects.undecided == 0)


@pytest.mark.parametrize("away", ["sidecar", "service"])
async def test_when_two_differ_and_the_third_is_away_the_command_is_shown_to_the_operator(
    three: Three, monkeypatch: pytest.MonkeyPatch, away: str
) -> None:
    monkeypatch.setattr(limits, "PEER_AWAY_SECONDS", 0.5)
    if away == "sidecar":
        three.views[THREE].close()
    three.answer(ONE, 1, b"one")
    three.answer(TWO, 1, b"two")
    await until(lambda: three.views[ONE].suspects.undecided == three.views[TWO].suspects.undecided == 1)
    answered = three.views[ONE].answered(1)
    assert answered is not None
    assert answered.command.body == b"1"
    three.views[ONE].rulings.tell(SetAside(1, has_retrial=True))
    await until(lambda: three.troubles[ONE] and three.troubles[TWO])
    assert causes(three)[:2] == ["operator"] * 2


@pytest.mark.parametrize(("status", "part"), [(200, "the body"), (500, "status")])
async def test_a_halt_names_what_differs_though_the_answers_were_not_kept(
    three: Three, monkeypatch: pytest.MonkeyPatch, status: int, part: str
) -> None:
    monkeypatch.setattr(limits, "ANSWERS_OPEN_MAX", 0)
    for me in (ONE, TWO, THREE):
        three.answer(me, 1, b"%d" % me, status if me == THREE else 200)
    await until(lambda: causes(three) == ["differs"] * 3)
    assert [ruling.differing for view in three.views.values() if (ruling := view.rulings.of(1))] == [part] * 3


async def test_when_all_answers_differ_all_that_follows_is_set_aside_until_an_operator_resumes(
    three: Three,
) -> None:
    for me in (ONE, TWO, THREE):
        three.answer(me, 1, b"%d" % me)
    await until(lambda: causes(three) == ["differs"] * 3)
    ruling = three.views[ONE].rulings.of(2)
    assert ruling is not None
    assert (ruling.blamed, ruling.differing) == (1, "body")
    reports = [note_of(command) for batch in three.log[3:] for command in decode_batch(batch)]
    assert {report.kind for report in reports if isinstance(report, Report)} == {AnswerDigest().kind}
    three.views[ONE].rulings.tell(Resume(1))
    end = len(three.log)
    await until(lambda: causes(three, end + 1) == [None] * 3)
    assert causes(three, end - 1) == ["differs"] * 3


# --- whatever happens ------------------------------------------------------------------------------------------------

KINDS = ("order", "poison", "hang", "accident", "kill", "restart", "pass_time", "go_away", "snapshot")
STEPS = st.lists(st.tuples(st.sampled_from(KINDS), st.integers(0, 2), st.integers(1, 9)), max_size=40)
NETWORKS = st.builds(Network, st.sampled_from([0, 10, 40]), st.sampled_from([0, 30]), st.sampled_from([0.001, 0.1]))


@settings(deadline=None, max_examples=60)
@given(NETWORKS, STEPS)
def test_a_command_is_answered_or_set_aside_and_never_both(network: Network, steps: list[tuple[str, int, int]]) -> None:
    """Services and sidecars end at any time, some requests end every service, and reports get lost or come late."""
    with capture_logs(), Court(network=network) as court:
        for kind, who, how in steps:
            happen(court, kind, who, how)
        assert court.comes_to_rest()
        one, two, three = (member.held for member in court.members)
        assert one == two == three
        assert not {*one} & {*court.poison}


def happen(court: Court, kind: str, who: int, how: int) -> None:
    member = court.members[who]
    if kind == "order":
        court.order(how)
    elif kind == "poison":
        court.order(1, "ended")
    elif kind == "hang":
        court.order(1, "silent")
    elif kind == "accident":
        member.lane.accident = True
    elif kind == "kill":
        member.loop.happen(member.kill)
    elif kind == "restart":
        member.restart()
    elif kind == "pass_time":
        court.pass_time(how * (0.001, 0.1, 1)[who])
    elif kind == "go_away":
        court.away = {member.me} if how > 4 else set()
    else:
        member.take_snapshot()


async def test_a_command_that_fails_after_its_other_body_was_accepted_gets_a_new_letter(three: Three) -> None:
    """Its answer had the date in it. Later its session expires, too."""
    views, sessions = [*three.views.values()], SessionTable()
    for view in views:
        view.disown(1, b"POST /", "the body")
    views[0].rulings.tell(Resume(1))
    await until(lambda: all(view.ahead.known >= 7 for view in views))  # a note may be told twice
    for view in views:
        view.disown(1, b"POST /", "status 401, not 200", undone=True)
    await until(lambda: all(view.rulings.halting for view in views))
    for at, batch in enumerate(three.log, 1):
        views[0].rulings.remember(at, note_of(*decode_batch(batch)), sessions, 0)
    assert (sessions.letters[1].differing, sessions.dealt_with) == ("status 401, not 200", {})


async def test_others_may_still_fail_at_a_command_after_the_letter_of_one_copy_was_dropped(three: Three) -> None:
    """If they were ignored, they would be rebuilt for ever, with no letter left to drop."""
    three.views[THREE].disown(1, b"POST /", "status 500, not 200", undone=True)
    three.views[ONE].rulings.tell(Resume(1, for_good=False))
    await until(lambda: all(view.ahead.known >= 5 for view in three.views.values()))
    for me in (ONE, TWO):
        three.views[me].disown(1, b"POST /", "status 500, not 200", undone=True)
    await until(lambda: all(view.rulings.halting for view in three.views.values()))


@pytest.mark.parametrize("drop", [Resume(1, for_good=False), Resume(1, force=False)])
@pytest.mark.parametrize("other", [1, 2])
async def test_a_drop_gives_up_no_write_that_the_operator_knew_nothing_of(
    three: Three, drop: Resume, other: int
) -> None:
    """The second copy has failed just before it, at the same command or another. The last good one would be rebuilt."""
    views, sessions = [*three.views.values()], SessionTable()
    for me, index in ((THREE, other), (TWO, 1)):
        three.views[me].disown(index, b"POST /", "status 500, not 200", undone=True)
    await until(lambda: all(view.rulings.halting for view in views))
    views[0].rulings.tell(drop)
    await until(lambda: drop in (note_of(*decode_batch(batch)) for batch in three.log))
    await until(lambda: all(view.ahead.known == len(three.log) for view in views))
    assert all(view.rulings.halting and view.rulings.ignores(drop) and not view.rulings.retrials for view in views)
    for at, batch in enumerate(three.log, 1):
        views[0].rulings.remember(at, note_of(*decode_batch(batch)), sessions, 0)
    assert sessions.letters[1].halts
