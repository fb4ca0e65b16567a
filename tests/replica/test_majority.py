"""What a copy is told that has to be rebuilt, and how it tells the others that it can't be kept the same."""

import asyncio
import functools
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from tests.replica.parts import WORLD, MemoryOrdering, batch_of, command, no_room, until
from tests.replica.three import ONE, THREE, TWO, Three, answer, digest_of, failed_at_most

from outlive import limits
from outlive.replica import kept_ledger
from outlive.replica.agreement import FAILS_AGAIN
from outlive.replica.answers import NOT_EXECUTED, UNKNOWN
from outlive.replica.apply import OUTCOME_FORGOTTEN
from outlive.replica.halts import Ruling
from outlive.replica.letters import MISSING_STATE, letter
from outlive.replica.majority import Majority, MajorityOptions, Trouble
from outlive.replica.notes import Report, Resume, SetAside
from outlive.replica.sessions import SessionTable
from outlive.replica.stand_in import Nobody
from outlive.types import Membership, Outcome, ReplicaId

LOADING = Outcome(503, b"", b"loading")


async def test_a_copy_in_the_minority_is_told_at_which_request_and_in_what(tmp_path: Path) -> None:
    three = Three(tmp_path, 2)
    for me, body in ((ONE, b"right"), (TWO, b"right"), (THREE, b"wrong")):
        three.answer(me, 1, body)
    await until(lambda: three.troubles[THREE])
    (trouble,) = three.troubles[THREE]
    assert (trouble.at, trouble.why, trouble.body) == (1, "the body", b"1")
    assert trouble.request.startswith(b"POST / HTTP/1.1\r\n")
    assert (trouble.blame, trouble.transient) == ("copy", False)
    assert not three.troubles[ONE] + three.troubles[TWO]


async def test_a_failure_of_one_service_alone_is_told_apart(tmp_path: Path) -> None:
    three = Three(tmp_path, 1)
    three.answer(ONE, 1)
    three.answer(TWO, 1)
    three.views[THREE].record(1, command(1), LOADING, digest_of(LOADING), more=False)
    await until(lambda: three.troubles[THREE])
    assert three.troubles[THREE][0].transient


async def test_a_wrong_answer_of_an_earlier_life_is_remembered(tmp_path: Path) -> None:
    """A service that keeps its own state holds it yet, and says nothing of it."""
    three = Three(tmp_path, 2)
    three.answer(THREE, 1)
    three.answer(THREE, 2, b"wrong")
    again = three.start(THREE)
    for index in (1, 2):
        three.answer(ONE, index)
        three.answer(TWO, index)
    await until(lambda: again.agreement.agreed == 2)
    assert again.wrong.at == 2


async def with_other_fields(three: Three, before: dict[ReplicaId, Outcome], after: dict[ReplicaId, Outcome]) -> None:
    """Have copies answer a command unheard, and again when another field is ignored. Return once all was said."""
    for outcomes, noise in ((before, ("X-Trace",)), (after, ())):
        for me, outcome in outcomes.items():
            three.views[me].record(1, command(1), outcome, three.views[me].digest_of(outcome), more=False)
        if noise:
            three.noise = noise
            for me in (ONE, TWO, THREE):
                three.start(me, first_life=False)
    for _ in range(20):
        await asyncio.sleep(0)


@pytest.mark.parametrize(("first", "now"), [(500, 200), (200, 409), (200, 200), (404, 404)])
async def test_a_copy_stands_by_an_answer_that_is_not_agreed_when_other_fields_are_ignored(
    tmp_path: Path, first: int, now: int
) -> None:
    """A peer may have counted it, told its client, and lost its disk."""
    three = Three(tmp_path, 1)
    await with_other_fields(three, {TWO: Outcome(first, b"", b"")}, dict.fromkeys((TWO, THREE), Outcome(now, b"", b"")))
    assert (three.views[THREE].may_answer(1), not three.troubles[TWO]) == (first == now, first == now)


async def test_fields_that_still_count_are_compared_anew_when_others_are_ignored(tmp_path: Path) -> None:
    three = Three(tmp_path, 1)
    created = {me: Outcome(201, b"Location: /%d\r\n" % me, b"") for me in (ONE, TWO)}
    await with_other_fields(three, created, created)
    assert [view.agreement.agreed for view in three.views.values()] == [0, 0, 0]
    assert [view.first_weakened for view in three.views.values()] == [1, 1, 0]
    assert not three.views[ONE].agreement.remembers(1), "a report would deny the vote that it gave before"


async def test_an_old_answer_that_is_no_vote_still_keeps_later_voters_from_another(tmp_path: Path) -> None:
    """Replica 1 may have counted it, and told its client, before it was lost."""
    three = Three(tmp_path, 1)
    for epoch, voters in enumerate(((TWO, THREE), (THREE,)), 1):
        addresses = tuple((voter, f"127.0.0.1:{voter}") for voter in voters)
        three.log.append(Membership(epoch, voters, (), addresses, THREE, (ONE, TWO, THREE)[epoch - 1 :]).batch())
    await with_other_fields(three, {TWO: Outcome(200, b"", b"")}, {})
    three.answer(THREE, 1, status=500)
    await until(lambda: three.views[TWO].agreement.peers_answers(1) or three.views[THREE].agreement.agreed)
    assert three.views[THREE].agreement.agreed == 0


async def test_a_failure_while_it_loads_does_not_cost_a_copy_the_vote_that_it_owes(tmp_path: Path) -> None:
    three = Three(tmp_path, 1)
    await with_other_fields(three, {ONE: Outcome(200, b"", b"")}, {ONE: Outcome(500, b"", b"")})
    assert [trouble.transient for trouble in three.troubles[ONE]] == [True]
    assert not three.views[ONE].suspects.awaits_ruling(1)


async def test_a_late_503_for_a_vote_that_is_owed_is_not_put_down_to_the_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "WARM_UP_SECONDS", 0.0)
    three = Three(tmp_path, 1)
    await with_other_fields(three, {ONE: Outcome(200, b"", b"")}, {ONE: Outcome(503, b"", b"")})
    assert [trouble.why for trouble in three.troubles[ONE]] == ["503 where it may have succeeded"]


async def test_a_copy_that_can_not_give_its_old_answer_under_other_fields_waits_for_a_ruling(tmp_path: Path) -> None:
    """It has no vote, so nobody sees a split, and there would be no letter to drop."""
    three = Three(tmp_path, 1)
    await with_other_fields(three, {ONE: Outcome(200, b"", b"one")}, {ONE: Outcome(200, b"", b"other")})
    assert three.troubles[ONE]
    assert three.views[ONE].suspects.awaits_ruling(1)


@pytest.mark.parametrize("full", [False, True])
async def test_a_refusal_of_a_service_that_keeps_its_state_is_on_disk_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, full: bool
) -> None:
    three, synced = Three(tmp_path, 2), list[Path]()
    three.views[THREE].agreement.in_contract_state = True
    three.answer(THREE, 1)
    monkeypatch.setattr(kept_ledger, "fsync_path", no_room if full else synced.append)
    three.answer(THREE, 2, status=429)
    assert (synced, three.views[THREE].wrong.at) == (([], 2) if full else ([tmp_path / "r3" / "ledger"], 0))


async def test_a_split_is_reported_by_those_far_ahead_of_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """They keep only so many of their answers whole."""
    monkeypatch.setattr(limits, "ANSWERS_OPEN_MAX", 1)
    three = Three(tmp_path, 2)
    for me in (ONE, TWO, THREE):
        three.answer(me, 1)
        three.answer(me, 2, b"%d" % me)
    await until(lambda: all(view.rulings.of(2) for view in three.views.values()))


async def test_what_failed_at_most_copies_for_a_moment_is_not_made_good(tmp_path: Path) -> None:
    """What fails again is executed again: a service may count the attempts that it refuses."""
    three = Three(tmp_path, 6)
    answers = (200, 500, 503, 200, 503, 500)
    for me in (ONE, TWO):
        for index, status in enumerate(answers, 1):
            three.answer(me, index, status=status)
    await until(lambda: three.views[THREE].agreement.agreed == 6)
    for index, status in enumerate((200, 200, 503, 409, 200, 500), 1):
        assert not three.troubles[THREE], "one rebuild is enough"
        three.answer(THREE, index, status=status)
    (trouble,) = three.troubles[THREE]
    assert (trouble.at, trouble.why) == (2, "status 200, not 500")
    three.views[THREE].agreement.restart(0)
    left_out = [index for index in range(1, 7) if three.views[THREE].agreement.failure_if_left_out(index)]
    assert left_out == [2, 5]


async def test_a_refusal_that_this_copy_alone_can_not_repeat_is_no_failure_of_the_moment(tmp_path: Path) -> None:
    """It may hold something else than the others."""
    three = Three(tmp_path, 1)
    for me in (ONE, TWO):
        three.answer(me, 1, status=404)
    three.answer(THREE, 1)
    await until(lambda: three.troubles[THREE])
    three.views[THREE].agreement.restart(0)
    assert not three.views[THREE].agreement.failure_if_left_out(1)


async def test_what_most_copies_can_not_repeat_they_are_not_held_to(tmp_path: Path) -> None:
    """Else none would be left, once all were started anew with a service that goes by its clock."""
    three = Three(tmp_path, 2)
    for me in (ONE, TWO, THREE):
        three.answer(me, 1, b"then")
    await until(lambda: all(view.agreement.agreed == 1 for view in three.views.values()))
    views = [three.start(me) for me in (ONE, TWO)]
    await until(lambda: all(view.agreement.agreed == 1 for view in views))
    three.answer(ONE, 1, b"now")
    assert [(trouble.at, trouble.blame) for trouble in three.troubles[ONE]] == [(1, "copy")]
    for _ in range(2):
        for view in views:
            view.disown(1, b"GET / HTTP/1.1", "the body")
        await until(lambda: all({ONE, TWO} == {*view.rulings.unable} for view in views))
    assert len(three.log) == 4, "each says it once"
    again = three.start(ONE)
    await until(lambda: again.agreement.agreed == 1 and again.ahead.caught_up)
    three.answer(ONE, 1, b"now")
    assert not three.troubles[ONE]


async def test_all_that_refuses_writes_is_taken_over_from_a_snapshot(tmp_path: Path) -> None:
    three = Three(tmp_path, 3)
    sessions = SessionTable()
    for index in (1, 2):
        sessions.keep(letter(index, command(index), "differs", "body"))
    view = three.start(ONE, 2, sessions)
    view.rulings.tell(Resume(1))
    view.rulings.tell(SetAside(3, has_retrial=True))
    await until(lambda: view.ahead.known == 5)
    ruling = view.rulings.of(5)
    assert ruling is not None
    assert ruling.blamed == 2


async def test_parted_states_halt_writes_though_the_snapshot_ends_at_a_dropped_letter(tmp_path: Path) -> None:
    three = Three(tmp_path, 2)
    for me in three.views:
        three.answer(me, 1)
    view = three.views[ONE]
    view.rulings.tell(SetAside(2, has_retrial=False))
    view.rulings.tell(Resume(2))
    await until(lambda: all(one.ahead.known == 4 for one in three.views.values()))
    for one in three.views.values():
        one.record(2, command(2), Outcome(502, b"", b""), NOT_EXECUTED, more=False)
    await until(lambda: view.agreement.agreed == 2)
    view.disown_state(2, "their state at /id", 0, TWO)
    await until(lambda: view.rulings.halting)
    assert view.rulings.halting == Ruling(1, "differs", "their state at /id", 1)


async def test_a_drills_words_are_kept_though_the_snapshot_ends_at_an_operators_note(tmp_path: Path) -> None:
    view = Three(tmp_path, 1).views[ONE]
    view.rulings.tell(SetAside(1, has_retrial=True))
    await until(lambda: 2 in view.rulings.retrials)
    view.disown_state(2, f"their state at /id ({MISSING_STATE})", 0, TWO)
    await until(lambda: view.rulings.halting)
    assert view.rulings.halts.snapshots_suspected


async def test_a_success_that_came_of_missing_state_stops_writes_and_is_given_up_by_the_drop(tmp_path: Path) -> None:
    """Else all copies would be rebuilt for minutes, and then go on from a snapshot that holds it."""
    three = Three(tmp_path, 1)
    view = three.views[ONE]
    for me in three.views:
        three.answer(me, 1, status=201)
    await until(lambda: view.agreement.agreed == 1)
    three.views[THREE].disown_majority(Trouble(1, "", undone=True), "status 409, not 201")
    await until(lambda: view.rulings.halting)
    assert view.rulings.ignores(Resume(1, force=False)), "it may have been sent before that was known"
    view.rulings.tell(Resume(1))
    await until(lambda: not view.rulings.halting)
    assert view.agreement.is_given_up(1)


async def test_a_copy_that_can_not_be_kept_the_same_halts_writes_everywhere(tmp_path: Path) -> None:
    three = Three(tmp_path, 2)
    three.views[THREE].disown(1, b"POST / HTTP/1.1", "the body")
    await until(lambda: all(view.rulings.of(4) for view in three.views.values()))
    assert not any(view.rulings.of(index) for view in three.views.values() for index in (1, 2, 3))


async def test_a_503_of_one_peer_earns_a_command_no_more_time(tmp_path: Path) -> None:
    three = Three(tmp_path, 2)
    three.answer(ONE, 1)
    three.answer(ONE, 2, status=503)
    view = three.views[TWO]
    await until(lambda: view.agreement.is_peer_past(2))
    assert [view.agreement.is_known_to_finish(index) for index in (1, 2)] == [True, False]


async def test_a_copy_that_did_what_failed_at_the_others_knows_so_after_a_restart(tmp_path: Path) -> None:
    three = failed_at_most(tmp_path)
    await until(lambda: three.views[THREE].agreement.agreed == 2)
    three.answer(THREE, 1)
    assert three.start(THREE, first_life=False).wrong.at == 1


async def test_a_command_is_not_left_out_because_it_failed_in_another_way_here(tmp_path: Path) -> None:
    three = Three(tmp_path, 1)
    for me, status in ((ONE, 500), (TWO, 500), (THREE, 507)):
        three.answer(me, 1, status=status)
    await until(lambda: three.troubles[THREE])
    three.views[THREE].agreement.restart(0)
    assert not three.views[THREE].agreement.failure_if_left_out(1)


async def test_the_answer_of_a_contract_service_survives_a_kill_right_after_it(tmp_path: Path) -> None:
    three = Three(tmp_path, 2)
    three.views[ONE].agreement.in_contract_state = True
    three.answer(ONE, 1)
    killed = three.views.pop(ONE)
    assert three.start(ONE, first_life=False).recalled.until == 1
    killed.close()


@pytest.mark.parametrize(("status", "wrong_at"), [(500, 0), (201, 1), (None, 1)])
async def test_a_service_that_keeps_its_state_is_in_doubt_until_it_fails_a_failed_command_again(
    tmp_path: Path, status: int | None, wrong_at: int
) -> None:
    """Without a status its sidecar is killed before it hears one."""
    three = Three(tmp_path, 1)
    late = three.views[THREE]
    late.agreement.in_contract_state = True
    for me in (ONE, TWO):
        three.answer(me, 1, status=500)
    await until(lambda: late.agreement.agreed == 1)
    late.before_sending(1)
    if status is not None:
        three.answer(THREE, 1, status=status)
    assert three.start(THREE, first_life=False).wrong.at == wrong_at


@pytest.mark.parametrize(
    ("before", "status", "wrong_at"),
    [("sent", None, 1), ("sent", 500, 0), ("restarted", None, 1), ("not sent", None, 0)],
)
async def test_so_it_is_if_the_others_fail_while_it_may_have_the_command(
    tmp_path: Path, before: str, status: int | None, wrong_at: int
) -> None:
    three = Three(tmp_path, 1)
    late = three.views[THREE]
    late.agreement.in_contract_state = True
    if before != "restarted":  # else the service has not told its index yet
        late.mark_sound_until(0)
    if before == "sent":
        late.before_sending(1)
    for me in (ONE, TWO):
        three.answer(me, 1, status=500)
    await until(lambda: late.agreement.agreed == 1)
    if status is not None:
        three.answer(THREE, 1, status=status)
    assert three.start(THREE, first_life=False).wrong.at == wrong_at


@pytest.mark.parametrize("status", [500, 502])
async def test_an_answer_that_is_only_assumed_lifts_no_doubt(tmp_path: Path, status: int) -> None:
    three = Three(tmp_path, 1)
    killed = three.views[THREE]
    killed.agreement.in_contract_state = True
    for me in (ONE, TWO):
        three.answer(me, 1, status=status)
    await until(lambda: killed.agreement.agreed == 1)
    killed.record(1, command(1), OUTCOME_FORGOTTEN, UNKNOWN, more=False)
    assert killed.wrong.at == 1


async def test_a_wrong_answer_is_marked_though_the_copy_is_rebuilt_for_a_later_command(tmp_path: Path) -> None:
    """Its service may not have stored the later one, and would be believed."""
    three = Three(tmp_path, 2)
    late = three.views[THREE]
    late.agreement.in_contract_state, late.last_sent = True, lambda: 2
    three.answer(THREE, 1, b"other")
    late.agreement.restart(0)
    late.rulings.tell(SetAside(2, has_retrial=True))
    await until(lambda: three.troubles[THREE])
    three.answer(THREE, 1, b"other")
    for me in (ONE, TWO):
        three.answer(me, 1)
    await until(lambda: late.agreement.agreed >= 1)
    assert (late.wrong.at, late.agreement.may_leave) == (1, 0)


async def test_answers_of_another_status_are_named_by_that_alone(tmp_path: Path) -> None:
    """The rest follows from it, and may be of a 502 that the service never sent."""
    three = Three(tmp_path, 1)
    for me, status in ((ONE, 200), (TWO, 500), (THREE, 502)):
        three.answer(me, 1, b"%d" % me, status)
    ruling = three.views[ONE].rulings.of
    await until(lambda: ruling(1))
    assert ruling(1) == Ruling(1, "differs", "status")


async def test_the_log_tells_what_a_replica_has_answered_that_is_not_heard(tmp_path: Path) -> None:
    """A newcomer could outvote that answer otherwise, once the replica is removed."""
    three = Three(tmp_path, 1)
    reported, said = three.views[ONE].agreement.reported, answer(201)
    three.views[TWO].rulings.tell(Report(1, TWO, said, "differs", {}))
    await until(lambda: three.views[ONE].ahead.known == 2)
    assert reported(1) == {TWO: said}


def lose_answer(three: Three, me: ReplicaId) -> Majority:
    """Have a service that keeps its own state tell index 1, of which its sidecar knows nothing."""
    view = three.views[me]
    view.agreement.in_contract_state = True
    view.mark_sound_until(1)
    view.record(1, command(1), OUTCOME_FORGOTTEN, UNKNOWN, more=False)
    return view


def rebuild(three: Three, me: ReplicaId) -> None:
    three.views[me].mark_sound_until(0)
    three.views[me].restart(0, 0, three.orderings[me].membership, SessionTable())
    three.troubles[me].clear()


async def test_a_copy_that_lost_its_answer_goes_with_a_success(tmp_path: Path) -> None:
    three = Three(tmp_path, 1)
    killed = lose_answer(three, THREE)
    three.answer(ONE, 1, status=201)
    await until(lambda: killed.agreement.confirmed == 1)
    assert (killed.wrong.at, three.troubles[THREE]) == (0, [])


@pytest.mark.parametrize("status", [500, 502, 429])
@pytest.mark.parametrize("fails_too", [True, False])
async def test_a_copy_that_lost_its_answer_is_asked_again_before_a_failure_counts(
    tmp_path: Path, status: int, fails_too: bool
) -> None:
    """A client may have been told of a success, by this copy and the one that is away."""
    three = Three(tmp_path, 1)
    killed = lose_answer(three, THREE)
    three.answer(ONE, 1, status=status)
    await until(lambda: three.troubles[THREE])
    assert (killed.wrong.at, killed.agreement.agreed) == (1, 0)
    rebuild(three, THREE)
    three.answer(THREE, 1, status=status if fails_too else 201)
    if not fails_too:
        lose_answer(three, TWO)
    await until(lambda: killed.agreement.confirmed == 1)
    await until(lambda: three.views[ONE].agreement.agreed == 1)
    assert (bool(three.troubles[ONE]), three.troubles[THREE]) == (not fails_too, [])


async def test_an_operator_decides_if_the_copies_that_are_asked_again_never_answer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They store the command and end, each time. They would be rebuilt for ever, and all writes would wait unnamed."""
    for name in ("SWEEP_SECONDS", "REST_SECONDS", "UNDECIDED_SECONDS"):
        monkeypatch.setattr(limits, name, 0.01)
    three = Three(tmp_path, 1)
    three.answer(THREE, 1, status=500)
    await until(lambda: three.views[ONE].agreement.peers_answers(1) and three.views[TWO].agreement.peers_answers(1))
    for me in (ONE, TWO):
        view = lose_answer(three, me)
        await until(functools.partial(three.troubles.get, me))
        rebuild(three, me)
        view.before_sending(1)
        assert view.wrong.at == 1, "or a service that is back before the next word of a peer is believed"
        rebuild(three, me)
        view.suspects.failed(1, "ended", tried=True)
    await until(lambda: not three.views[ONE].suspects.let_in(1) and three.views[ONE].suspects.undecided == 1)
    assert not three.views[ONE].suspects.is_due_for_trial(1)
    assert len(three.log) == 1, "neither may say that it never answered"


async def test_a_split_is_undecided_also_at_a_copy_that_lost_its_answer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a removal, all copies that are left may be such. Writes would wait without a word."""
    for name in ("SWEEP_SECONDS", "UNDECIDED_SECONDS"):
        monkeypatch.setattr(limits, name, 0.01)
    view = lose_answer(Three(tmp_path, 1), ONE)
    view.agreement.on_split(1)
    await until(lambda: view.suspects.undecided == 1)
    assert view.suspects.let_in(1), "it may still be asked again"


async def test_a_refusal_where_most_have_forgotten_costs_no_rebuild(tmp_path: Path) -> None:
    """Every newcomer would meet it again."""
    three = Three(tmp_path, 1)
    late = three.views[THREE]
    late.agreement.in_contract_state = True
    for me in (ONE, TWO):
        lose_answer(three, me)
    await until(lambda: late.agreement.agreed == 1)
    three.answer(THREE, 1, status=404)
    assert (three.troubles[THREE], late.agreement.confirmed) == ([], 1)


@pytest.mark.parametrize("fails_first", [True, False])
async def test_a_copy_that_fails_where_most_have_forgotten_is_rebuilt_once(tmp_path: Path, fails_first: bool) -> None:
    three = Three(tmp_path, 1)
    late = three.views[THREE]
    late.agreement.in_contract_state = True
    if fails_first:
        late.agreement._channel = Nobody()  # the others agree before they hear of it
        three.answer(THREE, 1, status=500)
    for me in (ONE, TWO):
        lose_answer(three, me)
    await until(lambda: late.agreement.agreed == 1)
    if not fails_first:
        three.answer(THREE, 1, status=500)
    assert ([trouble.at for trouble in three.troubles[THREE]], late.agreement.confirmed) == ([1], 0)
    rebuild(three, THREE)
    with capture_logs() as logs:
        three.answer(THREE, 1, status=500)
    assert (three.troubles[THREE], late.agreement.confirmed) == ([], 1)
    assert [line["event"] for line in logs] == [FAILS_AGAIN]


async def test_the_server_errors_of_most_copies_are_known(tmp_path: Path) -> None:
    three = Three(tmp_path, 3)
    for me in (ONE, TWO):
        three.answer(me, 1, status=404)
        three.answer(me, 2, status=500)
    three.answer(ONE, 3, status=503)
    await until(lambda: three.views[ONE].agreement.agreed == 2)
    assert three.views[ONE].agreement.server_errors(1, 3) == {2: 500}


@pytest.mark.parametrize("replicas", [1, 3])
async def test_a_ruling_that_was_lost_with_the_peers_is_replaced(tmp_path: Path, replicas: int) -> None:
    """While there are other voters, it is only on its way."""
    ledger = kept_ledger.KeptLedger(tmp_path / "ledger", digest_of.kind, first_life=True)
    ledger.put(1, NOT_EXECUTED + answer(201))
    ledger.close(2)
    ordering = MemoryOrdering([batch_of(command(1), command(2))], replicas)
    view = Majority(ONE, ordering, Nobody(), tmp_path, WORLD.now_ms, lambda: bytes(16), MajorityOptions())
    ordering.on_delivered, ordering.at_once = view.ahead.look, True
    view.restart(0, 0, ordering.membership, SessionTable())
    done = Outcome(200, b"", b"")
    view.record(1, command(1), done, digest_of(done), more=False)
    await asyncio.sleep(0)
    assert (view.rulings.of(1) is not None) == (replicas == 1)
    assert view.agreement.has_answer(2), "it was agreed without the first"


async def test_a_later_sidecar_still_tells_that_its_snapshot_lacks_a_failed_request(tmp_path: Path) -> None:
    three = Three(tmp_path, 5)
    for me in (ONE, TWO):
        three.answer(me, 1)
        three.answer(me, 2, status=500)
    await until(lambda: three.views[THREE].agreement.agreed == 2)
    three.views[THREE].agreement.omissions.note_answer(2, answer(200), answer(500), excused=False)
    rebuild(three, THREE)
    three.answer(THREE, 1)
    assert three.start(THREE, 4, first_life=False).first_left_out == 2
    (tmp_path / "r3" / "left-out").unlink()
    assert three.start(THREE, 4, first_life=False).first_left_out == 0


@pytest.mark.parametrize(("agreed", "named"), [(200, 0), (500, 1)])
async def test_a_failure_that_is_left_out_is_named_only_once_it_is_agreed(
    tmp_path: Path, agreed: int, named: int
) -> None:
    three = Three(tmp_path, 1)
    view = three.views[THREE]
    for status in (500, 200):  # the second differs from what this copy had told
        three.answer(THREE, 1, status=status)
        rebuild(three, THREE)
    assert view.agreement.failure_if_left_out(1)
    three.answer(THREE, 1, status=500)
    assert not view.first_left_out
    for me in (ONE, TWO):
        three.answer(me, 1, status=agreed)
    await until(lambda: view.agreement.agreed == 1)
    assert (view.first_left_out, view.first_omission) == (named, named)
