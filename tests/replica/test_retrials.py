"""After an operator had writes go on, copies that execute the log anew have to agree on what they answer now."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from tests.replica.alone import Copy
from tests.replica.court import Court
from tests.replica.parts import Request, command, http, until
from tests.replica.scripted import Scripted
from tests.replica.three import ONE, THREE, TWO, Three

from outlive import limits
from outlive.replica.answers import (
    DIGEST_BYTES,
    NOT_EXECUTED,
    SAID_503,
    UNKNOWN,
    AnswerDigest,
    excused,
    is_undone,
    matches,
    to_retrial,
    without_fields,
)
from outlive.replica.majority import RETRIED
from outlive.replica.notes import FOR_EVER, NEVER, Resume, SetAside, note_command
from outlive.replica.retrials import IN_A_REPLAY, Retrial
from outlive.replica.sessions import SessionTable
from outlive.types import Outcome, ReplicaId

ANSWERS = [bytes([number]) * DIGEST_BYTES for number in range(1, 10)]


def tried(answers: list[bytes], index: int = 0) -> Outcome | None:
    """Return what comes of a retrial from command 3 up to 8, by a copy that begins behind `index`."""
    retrial = Retrial(3, 8, 0)
    retrial.take(3, command(3), b"an earlier service's")
    retrial.restart(index)
    for place, answer in enumerate(answers[index:], index + 1):
        retrial.take(place, command(place), answer)
    return retrial.outcome


def test_it_tells_all_answers_wherever_a_copy_began_before_them() -> None:
    outcome = tried(ANSWERS)
    assert outcome is not None
    assert tried(ANSWERS, 2) == tried([UNKNOWN] * 2 + ANSWERS[2:7]) == outcome
    assert tried([*ANSWERS[:6], ANSWERS[0]]) != outcome


def test_who_does_not_know_all_answers_tells_nothing() -> None:
    assert tried(ANSWERS, 3) is None
    assert tried([*ANSWERS[:4], UNKNOWN]) is None


def test_copies_that_leave_out_other_fields_compare_the_rest() -> None:
    one, other = tried(ANSWERS), tried([without_fields(answer) for answer in ANSWERS])
    assert one is not None
    assert other is not None
    assert one.body == other.body
    assert one.head != other.head


def test_the_note_of_an_earlier_retrial_is_not_named_as_a_request() -> None:
    retrial, commands = Retrial(1, 3, 0), [note_command(Resume(1), b"n" * 16, 0, 0), command(2)]
    for answer in ANSWERS[:2]:
        retrial.agree()
        retrial.restart(0)
        for place, one in enumerate(commands, 1):
            retrial.take(place, one, answer)
    assert retrial.changed is not None
    assert retrial.changed.command == commands[1]


def test_the_first_command_that_is_answered_otherwise_than_agreed_is_named() -> None:
    retrial = Retrial(3, 8, 0)
    for answers in (ANSWERS, ANSWERS, [*ANSWERS[:4], *ANSWERS]):
        assert retrial.changed is None
        retrial.agree()
        retrial.restart(2)
        for place, answer in enumerate(answers[2:], 3):
            retrial.take(place, command(place), answer)
    assert retrial.changed is not None
    assert retrial.changed.command.body == b"5"


def note_digest(statuses: list[int], body: bytes) -> bytes:
    """Return the digest of the note after a retrial with these answers."""
    digest_of, retrial = AnswerDigest(()), Retrial(1, len(statuses) + 1, 0)
    for index, status in enumerate(statuses, 1):
        retrial.take(index, command(index), digest_of(Outcome(status, b"", body)))
    assert retrial.outcome is not None
    return to_retrial(retrial.statuses, digest_of(retrial.outcome))


@pytest.mark.parametrize(
    ("then", "now"), [([200] * 89, [422] * 89), ([201] * 3, [401, 403, 422]), ([200, 409], [409, 200])]
)
def test_an_excused_note_still_binds_each_status(then: list[int], now: list[int]) -> None:
    """The sum of the statuses, or its remainder, would not tell these apart."""
    agreed, reworded, refused = note_digest(then, b"old"), note_digest(then, b"new"), note_digest(now, b"old")
    on_record = excused(agreed, lost=False)
    assert not matches(reworded, agreed)
    assert not is_undone(agreed, reworded, ())
    assert matches(reworded, on_record)
    assert not matches(refused, on_record)
    assert is_undone(on_record, refused, ())
    assert matches(refused, excused(on_record, lost=True))


# --- together --------------------------------------------------------------------------------------------------------


@pytest.fixture
async def resumed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Three:
    """Return copies that agreed on two commands, until one could not repeat the second, and an operator had them go on.

    The note that said so is the fourth in the log.
    """
    monkeypatch.setattr(limits, "SWEEP_SECONDS", 0.005)
    monkeypatch.setattr(limits, "REPROPOSE_SECONDS", 60.0)
    three = Three(tmp_path, 2)
    for me in (ONE, TWO, THREE):
        three.answer(me, 1)
        three.answer(me, 2, b"then")
    await until(lambda: all(view.agreement.confirmed == 2 for view in three.views.values()))
    three.views[THREE].disown(2, b"POST / HTTP/1.1", "the body")
    await until(lambda: all(view.rulings.halting for view in three.views.values()))
    three.views[ONE].rulings.tell(Resume(2))
    await until(lambda: all(three.troubles.values()))
    assert [trouble.why for troubles in three.troubles.values() for trouble in troubles] == [RETRIED] * 3
    return three


def execute_anew(three: Three, me: ReplicaId, body: bytes) -> None:
    """Have a copy that was rebuilt execute the log, with that answer to the second command."""
    view = three.views[me]
    three.troubles[me].clear()
    view.restart(0, 0, three.orderings[me].membership, SessionTable())
    three.answer(me, 1)
    three.answer(me, 2, body)
    for index in (3, 4):
        verdict = view.heed(index)
        assert verdict.outcome is not None
        note = msgspec.structs.replace(command(index), method=b"")
        view.record(index, note, verdict.outcome, verdict.digest, more=False)


async def test_copies_that_agree_go_on_and_who_differs_is_rebuilt(resumed: Three) -> None:
    for me, body in ((ONE, b"now"), (TWO, b"now"), (THREE, b"another time")):
        execute_anew(resumed, me, body)
    await until(lambda: resumed.troubles[THREE])
    (trouble,) = resumed.troubles[THREE]
    assert (trouble.at, trouble.blame, trouble.request) == (4, "copy", b"")
    assert resumed.views[ONE].agreement.confirmed == resumed.views[TWO].agreement.confirmed == 4
    resumed.views[THREE].disown(4, b"", trouble.why)
    await until(lambda: all(view.rulings.halting for view in resumed.views.values()))
    halting = resumed.views[ONE].rulings.halting
    assert halting is not None
    assert (halting.blamed, halting.since) == (4, 2), "the next word of an operator has all begin there again"


async def test_a_drop_has_a_copy_try_again_what_it_has_left_out(resumed: Three) -> None:
    """Its one success there may have been an accident, and the reason why it differed."""
    omissions = resumed.views[ONE].agreement.omissions
    omissions._chosen.add(1)
    omissions.leave_out(1, 503)
    execute_anew(resumed, ONE, b"now")
    assert not omissions.failure_for(1, SAID_503)


async def test_copies_that_still_differ_refuse_writes_because_of_the_same_command(resumed: Three) -> None:
    for me in (ONE, TWO, THREE):
        execute_anew(resumed, me, b"%d" % me)
    await until(lambda: all(view.rulings.halting for view in resumed.views.values()))
    halting = resumed.views[ONE].rulings.halting
    assert halting is not None
    assert (halting.blamed, halting.differing, halting.since) == (2, "the body", 2)
    for me in (ONE, TWO, THREE):
        execute_anew(resumed, me, b"%d" % me)
    await until(lambda: all(view.agreement.confirmed >= 4 for view in resumed.views.values()))
    assert not any(resumed.troubles.values()), "reads go on"


async def test_a_retrial_that_fails_is_set_aside_though_writes_are_refused_already(resumed: Three) -> None:
    """The command has failed in the first replay. No answer to the operator's note could ever be agreed."""
    views = resumed.views.values()
    for me in (ONE, TWO):
        resumed.views[me].disown(2, b"POST /", "status 500, not 200", undone=True)
    await until(lambda: all(view.rulings.halting for view in views))
    for me in (ONE, TWO, THREE):
        execute_anew(resumed, me, b"%d" % me)
    await until(lambda: all(view.rulings.of(4) and view.agreement.agreed == len(resumed.log) for view in views))


async def test_a_retrial_is_made_up_for_if_a_halt_has_covered_its_note(tmp_path: Path) -> None:
    """The third command was ordered before writes stopped, and its answers are split only in the replay."""
    three = Three(tmp_path, 3)
    views = three.views.values()
    for me in (ONE, TWO, THREE):
        three.answer(me, 1)
        three.answer(me, 2, b"then")
    await until(lambda: all(view.agreement.confirmed == 2 for view in views))
    three.views[THREE].disown(2, b"POST / HTTP/1.1", "the body")
    three.views[ONE].rulings.tell(Resume(2))
    await until(lambda: all(three.troubles.values()))
    for me, view in three.views.items():
        view.restart(0, 0, three.orderings[me].membership, SessionTable())
        for index, body in ((1, b"same"), (2, b"%d" % me), (3, b"%d" % me)):
            three.answer(me, index, body)
    await until(lambda: all(view.rulings.of(3) for view in views))
    rulings = three.views[ONE].rulings
    assert rulings.halts.copies_differ
    rulings.tell(Resume(3))
    await until(lambda: rulings.halting is None)
    assert [retrial.first for at, retrial in rulings.retrials.items() if rulings.of(at) is None] == [2]


async def test_a_retrial_is_made_up_for_if_an_operator_drops_its_note(resumed: Three) -> None:
    """It is undecided if two copies differ while the third is away."""
    for me in (ONE, TWO):
        execute_anew(resumed, me, b"%d" % me)
    resumed.views[THREE].restart(0, 0, resumed.orderings[THREE].membership, SessionTable())
    resumed.troubles[THREE].clear()
    for index in (1, 2):
        resumed.answer(THREE, index)
    resumed.views[ONE].rulings.tell(SetAside(4, has_retrial=True))
    await until(lambda: all(view.rulings.of(4) for view in resumed.views.values()))
    rulings = resumed.views[ONE].rulings
    assert [retrial.first for at, retrial in rulings.retrials.items() if rulings.of(at) is None] == [2]
    assert all(resumed.troubles.values()), "also a copy that had not come to the note has to answer anew"


@pytest.fixture
async def undone(tmp_path: Path) -> Three:
    """Return copies that agreed on two commands, of which an operator has undone the first, by the third in the log."""
    three = Three(tmp_path, 2)
    for me in (ONE, TWO, THREE):
        three.answer(me, 1)
        three.answer(me, 2, b"then")
    await until(lambda: all(view.agreement.confirmed == 2 for view in three.views.values()))
    three.views[ONE].rulings.tell(SetAside(1, has_retrial=True))
    await until(lambda: all(three.troubles.values()))
    return three


def execute_without_the_first(three: Three, me: ReplicaId, status: int) -> None:
    view = three.views[me]
    three.troubles[me].clear()
    view.restart(0, 0, three.orderings[me].membership, SessionTable())
    view.record(1, command(1), Outcome(502, b"", b""), NOT_EXECUTED, more=False)
    three.answer(me, 2, b"now", status)
    verdict = view.heed(3)
    assert verdict.outcome is not None
    view.record(3, msgspec.structs.replace(command(3), method=b""), verdict.outcome, verdict.digest, more=False)


async def test_copies_are_held_to_what_they_answer_after_a_command_was_undone(undone: Three) -> None:
    for me in (ONE, TWO, THREE):
        execute_without_the_first(undone, me, 201)
    await until(lambda: all(view.agreement.confirmed == 3 for view in undone.views.values()))
    assert not any(undone.troubles.values())
    execute_without_the_first(undone, ONE, 401)
    assert [(trouble.at, trouble.blame, trouble.undone) for trouble in undone.troubles[ONE]] == [(3, "copy", True)]
    assert (undone.troubles[ONE][0].why, undone.troubles[ONE][0].parts) == (IN_A_REPLAY, {})


async def test_a_former_success_that_gets_503_after_a_drop_is_tried_again(undone: Three) -> None:
    undone.views[ONE].loading.says_when_loaded = True
    execute_without_the_first(undone, ONE, 503)
    assert [(trouble.at, trouble.transient) for trouble in undone.troubles[ONE]] == [(2, True)]


@pytest.mark.parametrize("is_last", [False, True])
async def test_a_failure_that_a_drop_has_brought_is_named_and_left_out_from_then_on(
    undone: Three, *, is_last: bool
) -> None:
    """Else a replay in which it succeeds would differ at the note, and all copies would stay away."""
    view = undone.views[ONE]
    for me in (TWO, THREE) if is_last else (ONE,):
        execute_without_the_first(undone, me, 500)
    await until(lambda: not is_last or view.agreement.agreed == 3)
    assert not view.may_be_lost, "one copy's word does not count"
    for me in (ONE,) if is_last else (TWO, THREE):
        execute_without_the_first(undone, me, 500)
    await until(lambda: view.agreement.confirmed == 3)
    assert "command 2 " in view.may_be_lost
    view = undone.start(ONE, first_life=False)
    execute_without_the_first(undone, ONE, 200)
    assert [(trouble.at, trouble.blame) for trouble in undone.troubles[ONE]] == [(2, "request")]


async def test_failures_of_a_retrial_that_failed_bind_nobody(undone: Three) -> None:
    for me in (ONE, TWO, THREE):
        execute_without_the_first(undone, me, 400 + me)
    await until(lambda: all(view.rulings.halting for view in undone.views.values()))
    execute_without_the_first(undone, ONE, 401)
    await until(lambda: undone.views[ONE].agreement.confirmed == 3)
    assert not undone.views[ONE].agreement.has_answer(2)


async def test_what_followed_a_dropped_failure_stays_agreed(tmp_path: Path) -> None:
    """Each copy would take it back at its own moment, and some would learn the old answers anew from a peer."""
    three = Three(tmp_path, 2)
    for me in (ONE, TWO, THREE):
        three.answer(me, 1, status=500)
        three.answer(me, 2, status=503)
    view = three.views[ONE]
    await until(lambda: view.agreement.confirmed == 2)
    view.rulings.tell(SetAside(1, has_retrial=True))
    await until(lambda: three.troubles[ONE])
    view.restart(0, 0, three.orderings[ONE].membership, SessionTable())
    view.record(1, command(1), Outcome(502, b"", b""), NOT_EXECUTED, more=False)
    assert (view.agreement.agreed, view.agreement.said_503(2), view.agreement.differs) == (2, True, False)


async def test_a_drop_that_is_ordered_twice_has_one_retrial(undone: Three) -> None:
    """Copies are not rebuilt for the second. They would answer UNKNOWN, and histories would never be compared again."""
    execute_without_the_first(undone, ONE, 201)
    view = undone.views[ONE]
    view.rulings.tell(SetAside(1, has_retrial=True))
    await until(lambda: view.ahead.known == 4)
    assert view.heed(4).digest == NOT_EXECUTED


async def test_the_answers_of_a_retrial_that_failed_do_not_leave(undone: Three) -> None:
    for me in (ONE, TWO, THREE):
        execute_without_the_first(undone, me, 200 + me)
    await until(lambda: all(view.rulings.halting for view in undone.views.values()))
    view = undone.views[ONE]
    execute_without_the_first(undone, ONE, 201)
    await until(lambda: view.agreement.confirmed == 3)
    assert not view.may_answer(2)
    assert view.may_answer(1), "refusals have to get out"


async def test_a_retrial_that_ends_within_another_is_compared_with_that(undone: Three) -> None:
    view = undone.views[ONE]
    view.rulings.retrials[5] = Retrial(3, 5, 0)
    for me in (ONE, TWO, THREE):
        execute_without_the_first(undone, me, 201)
    await until(lambda: view.agreement.confirmed == 3)
    assert not view.may_answer(2)


async def test_copies_that_all_differ_after_a_command_was_undone_refuse_writes(undone: Three) -> None:
    for me in (ONE, TWO, THREE):
        execute_without_the_first(undone, me, 200 + me)
    await until(lambda: all(view.rulings.halting for view in undone.views.values()))
    sessions = SessionTable()
    undone.views[ONE].rulings.remember(3, SetAside(1, has_retrial=True), sessions, 0)
    assert sessions.halt is not None
    assert (sessions.halt.index, sessions.halt.since) == (3, 1)


def test_a_copy_that_has_promised_never_to_answer_the_note_stands_before_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its answer could make a majority, while its report and a late one set the note aside."""
    with Court() as court:
        monkeypatch.setattr(court, "leaves", lambda index, digest: None)  # that judge knows no retrials
        one, two, three = court.members
        court.order(2)
        court.pass_time(1)
        one.loop.happen(lambda: one.majority.disown(2, b"POST / HTTP/1.1", "the body"))
        court.pass_time(1)
        court.away.add(two.me)
        three.applier.until = 0
        one.loop.happen(lambda: one.majority.rulings.tell(Resume(2)))
        court.pass_time(2)
        (note,) = three.majority.rulings.retrials
        three.loop.happen(lambda: three.majority.suspects.try_report(note, "differs"))
        three.applier.until = FOR_EVER
        three.loop.happen(three.applier.advance)
        court.pass_time(2)
        assert one.majority.rulings.reported(note) == {three.me: NEVER}
        assert (three.applier.applied, one.agreement.agreed) == (note - 1, note - 1)
        assert court.comes_to_rest(), "the others have answered it alike, so it may follow them"


@pytest.fixture
def scripted(monkeypatch: pytest.MonkeyPatch) -> Iterator[Scripted]:
    monkeypatch.setattr(limits, "LOADING_SECONDS_MAX", 2.0)
    monkeypatch.setattr(limits, "BACKOFF_SECONDS_MAX", 1.0)
    with Scripted() as court:
        yield court


def drop_all(court: Scripted, *, force: bool) -> bool:
    """Drop each letter for which writes are refused; say whether they go on."""
    for _ in range(4):
        court.pass_time(12)
        if (halt := court.members[0].majority.rulings.halting) is None:
            return True
        court.tell(Resume(halt.blamed, force=force))
    return False


@pytest.mark.parametrize("status", [409, 500, 200])
def test_no_plain_drop_loses_a_write_that_was_answered_in_a_retrial(scripted: Scripted, status: int) -> None:
    """Only the note vouches for 3, which waited behind the dropped 2. Later, the date in 1 excuses that note."""
    scripted.order(1)
    scripted.pass_time(1)
    for member in scripted.members:
        member.applier.until = 1
    scripted.order(2)
    scripted.tell(SetAside(2, has_retrial=True))
    scripted.pass_time(1)
    for member in scripted.members:
        member.applier.until = FOR_EVER
        member.loop.happen(member.applier.advance)
    scripted.pass_time(3)
    assert scripted.members[0].majority.may_answer(3)
    scripted.answers = {b"1": Outcome(201, b"", b"another day"), b"3": Outcome(status, b"", b"not created")}
    scripted.kill(*scripted.members)
    assert not drop_all(scripted, force=False)
    assert drop_all(scripted, force=True)
    held = [b"1", b"3"] if status < 400 else [b"1"]
    assert [(one.held, one.agreement.confirmed) for one in scripted.members] == [(held, scripted.length)] * 3


def test_a_copy_that_has_missed_a_failure_in_a_retrial_stops_no_writes(scripted: Scripted) -> None:
    """It executes what the others leave out. Writes stopped again after each drop, for ever."""
    one, two, three = scripted.members
    scripted.order(3)
    scripted.pass_time(1)
    scripted.answers = {b"2": Outcome(500, b"", b"")}
    scripted.kill(one, two)
    scripted.pass_time(15)
    three.rebuilding, scripted.away = True, {three.me}
    three.applier.lose()
    assert drop_all(scripted, force=True)
    scripted.answers, scripted.away = {}, set()
    three.rebuild()
    scripted.pass_time(12)
    assert one.majority.rulings.halting is None
    assert three.agreement.confirmed < one.agreement.confirmed == scripted.length


async def test_a_contract_service_that_ends_before_a_retrial_and_in_it_has_the_later_command_named(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It is emptied after each end at 3 and goes on after each at 1, so no two ends in a row are at one command."""
    for name, seconds in (("SWEEP_SECONDS", 0.005), ("TICK_SECONDS", 0.005), ("REST_SECONDS", 0.2)):
        monkeypatch.setattr(limits, name, seconds)
    copy, stored, kills = Copy("contract"), [0], []

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body:
            stored.append(int(request.fields["log-index"]))
        if request.body in (b"1", b"3") and copy.majority.rulings.retrials:
            kills.append(asyncio.create_task(copy.process.kill()))
        else:
            writer.write(http(b"" if request.body else b'{"index": %d}' % stored[-1]))

    copy.tiny.answer, copy.process.forget = answer, lambda: stored.append(0)
    copy.deliver(1, 2, 3)
    copy.run()
    try:
        await copy.ready(3)
        copy.majority.rulings.tell(SetAside(2, has_retrial=True))
        await until(lambda: copy.majority.rulings.fatal, 20)
        fatal = copy.majority.rulings.fatal
        assert fatal is not None
        assert fatal.index == 3
    finally:
        await copy.close()
