"""A copy tries a command at which it has failed, and reports only what it knows of it."""

import asyncio
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from tests.replica.alone import Copy
from tests.replica.parts import Request, batch_of, command, http, until
from tests.replica.three import ONE, THREE, TWO, Three, causes

from outlive import limits
from outlive.durable import without_checksum
from outlive.errors import StorageBroken
from outlive.replica.notes import NEVER, Report, SetAside, note_command
from outlive.replica.sessions import SessionTable
from outlive.replica.suspects import Suspects
from outlive.types import Ballot, Outcome, ReplicaId


async def test_a_suspect_that_a_peer_answered_with_503_waits_for_reads(three: Three) -> None:
    """It gets no more time, so a slow read would have it set aside."""
    view = three.views[TWO]
    view.suspects.failed(1, "ended")
    three.answer(ONE, 1)  # it has loaded
    view.suspects.failed(2, "ended")
    three.answer(ONE, 2, status=503)
    await until(lambda: view.agreement.is_peer_past(2))
    view.suspects.is_reading = lambda: True
    assert [view.suspects.let_in(index) for index in (1, 2)] == [True, False]
    view.suspects.is_reading = lambda: False
    assert view.suspects.let_in(2)


@pytest.mark.parametrize(("leader", "next_one", "last"), [(ONE, TWO, THREE), (TWO, ONE, THREE), (THREE, ONE, TWO)])
async def test_one_copy_joins_a_trial_after_each_wait(
    three: Three, monkeypatch: pytest.MonkeyPatch, leader: ReplicaId, next_one: ReplicaId, last: ReplicaId
) -> None:
    """A second wait for the leader's own place would use up most of the client's time."""
    for name in (next_one, last):
        status = three.orderings[name].status()._replace(role="follower", leadership=Ballot(1, leader))
        monkeypatch.setattr(three.orderings[name], "status", lambda status=status: status)
        three.views[name].suspects.failed(1, "ended")
        assert not three.views[name].suspects.let_in(1)
    loop = asyncio.get_running_loop()
    later = loop.time() + 1.5 * limits.TRIAL_SECONDS
    with monkeypatch.context() as clock:
        clock.setattr(loop, "time", lambda: later)
        assert [three.views[name].suspects.let_in(1) for name in (next_one, last)] == [True, False]


async def test_a_command_that_was_there_when_somebody_killed_the_services_is_executed(three: Three) -> None:
    for view in three.views.values():
        view.suspects.failed(1, "ended")
    assert three.views[ONE].suspects.let_in(1)
    three.answer(ONE, 1)
    await until(lambda: three.views[TWO].suspects.let_in(1) and three.views[THREE].suspects.let_in(1))
    three.answer(TWO, 1)
    await until(lambda: three.views[THREE].agreement.agreed == 1)
    assert causes(three) == [None] * 3


async def test_a_command_that_waited_for_reads_is_tried_alone_before_it_is_blamed(three: Three) -> None:
    for view in three.views.values():
        view.suspects.failed(1, "silent", undisturbed=False)
    for _ in range(10):
        await asyncio.sleep(0.005)
        assert causes(three) == [None] * 3
    assert three.views[ONE].suspects.let_in(1)
    three.views[ONE].suspects.failed(1, "silent")
    await until(lambda: causes(three) == ["silent"] * 3)


async def test_a_follower_takes_no_reads_once_it_may_follow_a_peer_through_a_suspect(three: Three) -> None:
    """If a read ended its service then, it would blame the command."""
    suspects = three.views[TWO].suspects
    suspects.failed(1, "ended")
    assert not suspects.is_due_for_trial(1)
    three.answer(ONE, 1)
    await until(lambda: suspects.is_due_for_trial(1))


@pytest.mark.parametrize("fails_late", [False, True])
async def test_a_copy_tries_what_one_peer_has_answered_though_another_has_reported_it(
    three: Three, fails_late: bool
) -> None:
    one, two, third = (view.suspects for view in three.views.values())
    for suspects in (one, two) if fails_late else (one, two, third):
        suspects.failed(1, "ended")
    await until(lambda: one.let_in(1))
    three.answer(ONE, 1)
    await until(lambda: two.let_in(1) and three.views[THREE].agreement.is_peer_past(1))
    two.failed(1, "ended")
    await until(lambda: three.views[THREE].rulings.reported(1).get(TWO) == b"")
    if fails_late:
        third.failed(1, "ended")
    await until(lambda: third.let_in(1))
    assert causes(three) == [None] * 3
    three.answer(THREE, 1)
    await until(lambda: three.views[TWO].agreement.agreed == 1)


async def assert_no_operator_is_called(suspects: Suspects) -> None:
    """Look for twice the time after which one would be."""
    for _ in range(20):
        await asyncio.sleep(limits.UNDECIDED_SECONDS / 10)
        assert not suspects.undecided


async def test_no_operator_is_called_while_the_replay_has_not_come_to_the_suspect(three: Three) -> None:
    view = three.views[ONE]
    for me in three.views:
        three.answer(me, 1)
    await until(lambda: view.agreement.agreed == 1)
    view.suspects.failed(2, "ended")
    view.restart(0, 0, three.orderings[ONE].membership, SessionTable())
    await assert_no_operator_is_called(view.suspects)
    three.answer(ONE, 1)
    await until(lambda: view.suspects.undecided == 2)


async def test_no_operator_is_called_while_the_trial_goes_on(three: Three) -> None:
    """With a long `call_seconds` it takes minutes."""
    suspects = three.views[ONE].suspects
    suspects.failed(1, "ended")
    assert suspects.let_in(1)
    await assert_no_operator_is_called(suspects)
    three.answer(ONE, 1)
    await until(lambda: suspects.undecided == 1)


async def test_a_command_that_is_only_slow_here_gets_more_time(three: Three) -> None:
    three.answer(ONE, 1)
    suspects = three.views[THREE].suspects
    await until(lambda: three.views[THREE].agreement.is_peer_past(1))
    suspects.failed(1, "silent")
    assert suspects.let_in(1)
    suspects.failed(1, "silent")
    assert not suspects.let_in(1), "it has had its time"


async def test_what_fails_at_two_copies_is_tried_no_more(three: Three) -> None:
    three.views[TWO].suspects.failed(1, "silent")
    await until(lambda: len(three.log) == 4 and three.views[THREE].ahead.known == 4)
    three.views[THREE].suspects.failed(1, "ended")
    await until(lambda: causes(three) == ["silent"] * 3)


async def test_nobody_reports_what_a_majority_has_answered(three: Three) -> None:
    """That would say that it never answered."""
    suspects = three.views[TWO].suspects
    suspects.failed(1, "ended")
    three.answer(ONE, 1)
    three.answer(TWO, 1)
    await until(lambda: three.views[TWO].agreement.agreed == 1)
    suspects.try_report(1, "ended")
    await until(lambda: suspects.let_in(1))
    assert len(three.log) == 3


async def test_a_report_is_told_once_it_is_on_disk_and_forgotten_once_a_majority_answered(
    three: Three, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "REPROPOSE_SECONDS", 0.01)
    with monkeypatch.context() as full, capture_logs() as logs:
        full.setattr("outlive.replica.reports.replace_file", refuse)
        three.views[THREE].suspects.failed(1, "silent")
        await until(lambda: len(logs) > 3)
        assert len(three.log) == 3
    assert "reports can't be kept" in {entry["event"] for entry in logs}
    await until(lambda: len(three.log) > 3)
    file = tmp_path / "r3" / "reports"
    assert b"silent" in file.read_bytes()
    three.answer(ONE, 1)
    three.answer(TWO, 1)
    await until(lambda: b"silent" not in file.read_bytes())


async def test_a_command_is_undecided_though_the_service_that_tried_it_is_gone(three: Three) -> None:
    one = three.views[ONE]
    one.suspects.failed(1, "ended")
    assert one.suspects.let_in(1)
    three.answer(ONE, 1)
    one.suspects.try_report(1, "differs")
    one.restart(0, 0, three.orderings[ONE].membership, SessionTable())
    await until(lambda: one.suspects.undecided == 1)


async def test_a_report_is_stood_by_after_a_restart(three: Three) -> None:
    three.views[TWO].suspects.failed(1, "silent")
    await until(lambda: len(three.log) == 4)
    again = three.start(TWO, first_life=False)
    assert not again.suspects.let_in(1)
    three.views[ONE].suspects.failed(1, "silent")
    await until(lambda: causes(three) == ["silent"] * 3)


async def test_a_flipped_bit_does_not_move_a_report_to_another_command(three: Three, tmp_path: Path) -> None:
    three.views[TWO].suspects.failed(1, "silent")
    await until(lambda: len(three.log) == 4)
    reports = tmp_path / "r2" / "reports"
    reports.write_bytes(reports.read_bytes().replace(b"\1", b"\3", 1))
    with pytest.raises(StorageBroken, match="damaged"):
        three.start(TWO, first_life=False)


async def test_a_report_is_let_go_only_once_the_disk_knows_what_came_of_it(
    three: Three, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a power cut the log may lack the ruling. With neither, the copy would answer what is set aside."""
    monkeypatch.setattr(limits, "ANSWERS_SYNC_SECONDS", 3600)
    ledger, reports = tmp_path / "r1" / "ledger", tmp_path / "r1" / "reports"
    await until(ledger.exists)
    durable = [ledger.read_bytes()]
    monkeypatch.setattr("outlive.replica.kept_ledger.fsync_path", lambda path: durable.append(ledger.read_bytes()))
    for me in (ONE, TWO):
        three.views[me].suspects.failed(1, "silent")
    await until(lambda: causes(three) == ["silent"] * 3 and len(without_checksum(reports.read_bytes())) == 1)
    three.views.pop(ONE).close()
    ledger.write_bytes(durable[-1])
    del three.log[3:]
    assert three.start(ONE, first_life=False).agreement.was_not_executed(1)


async def test_who_may_have_answered_in_an_earlier_life_reports_nothing_and_an_operator_decides(
    three: Three, tmp_path: Path
) -> None:
    """What it answered was lost in a power cut."""
    for me in (ONE, TWO):
        (tmp_path / f"r{me}" / "ledger").unlink(missing_ok=True)
        view = three.start(me, first_life=False)
        view.agreement.bound_forgotten(3)
        view.suspects.failed(1, "silent")
        assert not view.suspects.let_in(1)
    await until(lambda: [three.views[me].suspects.undecided for me in (ONE, TWO)] == [1, 1])
    assert len(three.log) == 3
    three.views[ONE].rulings.tell(SetAside(1, has_retrial=True))
    await until(lambda: causes(three) == ["operator"] * 3)
    await until(lambda: three.views[ONE].suspects.undecided == 0)


async def test_damaged_reports_are_refused(three: Three, tmp_path: Path) -> None:
    (tmp_path / "r2" / "reports").write_bytes(b"nonsense")
    with pytest.raises(StorageBroken, match="damaged"):
        three.start(ReplicaId(2))


def refuse(*_: object) -> None:
    raise OSError(28, "No space left on device")


@pytest.mark.parametrize("reported_first", [False, True])
async def test_a_trial_that_is_cut_short_does_not_keep_a_copy_from_joining_a_report(
    three: Three, reported_first: bool
) -> None:
    """Its service may have been gone before the call was sent. Another trial would cost one more crash."""
    view = three.views[ONE]
    view.suspects.failed(1, "ended")
    assert view.suspects.let_in(1)
    if not reported_first:
        view.suspects.end_trial()
    three.views[TWO].suspects.failed(1, "silent")
    await until(lambda: TWO in view.rulings.reported(1))
    if reported_first:
        assert not view.suspects.awaits_ruling(1), "the command may be at the service"
        view.suspects.end_trial()
    await until(lambda: causes(three) == ["silent"] * 3)


async def test_the_next_service_does_not_get_what_a_peer_has_reported_since_the_last_trial(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "REST_SECONDS", 0.0)
    copy = Copy()
    copy.deliver(1)
    copy.majority.suspects.failed(1, "ended")
    assert copy.majority.suspects.let_in(1)
    copy.ordering.deliver(batch_of(note_command(Report(1, TWO, NEVER, "ended"), bytes(16), 0, 0)))
    copy.run()
    try:
        await copy.ready(2)
        assert copy.majority.rulings.of(1) is not None
        assert not copy.applier.executions
    finally:
        await copy.close()


async def test_a_command_is_named_until_it_is_set_aside(three: Three, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "TRIAL_SECONDS", 0.05)
    monkeypatch.setattr(limits, "UNDECIDED_SECONDS", 60)
    suspects = three.views[TWO].suspects
    suspects.failed(1, "silent")
    await until(lambda: suspects.long_open == 1)
    three.views[ONE].suspects.failed(1, "silent")
    await until(lambda: causes(three) == ["silent"] * 3 and not suspects.long_open)


async def test_a_command_is_named_while_writes_wait_for_it(three: Three, monkeypatch: pytest.MonkeyPatch) -> None:
    """One copy has answered it, one tries it again, and one is still at it."""
    monkeypatch.setattr(limits, "TRIAL_SECONDS", 0.05)
    three.answer(ONE, 1)
    three.views[TWO].suspects.failed(1, "ended")
    await until(lambda: three.views[TWO].suspects.let_in(1))
    await until(lambda: all(view.suspects.long_open == 1 for view in three.views.values()))
    three.answer(TWO, 1)
    for index in (2, 3):
        three.answer(ONE, index)
        three.answer(TWO, index)
    await until(lambda: all(view.agreement.agreed == 3 for view in three.views.values()))
    await until(lambda: not any(view.suspects.long_open for view in three.views.values()))
    for _ in range(20):
        await asyncio.sleep(limits.TRIAL_SECONDS / 10)
        assert not three.views[ONE].suspects.long_open, "there is no command 4"


@pytest.mark.parametrize("ruling_comes", [True, False])
async def test_a_copy_waits_a_while_for_the_ruling_that_its_peers_have_gone_by(
    three: Three, monkeypatch: pytest.MonkeyPatch, ruling_comes: bool
) -> None:
    """Their answers may come before the log does. Until then the command would be executed, and end the service."""
    view, ordering = three.views[THREE], three.orderings[THREE]
    ordering.heard = len(three.log)
    for me in (ONE, TWO):
        three.views[me].suspects.failed(1, "silent")
    await until(lambda: view.agreement.agreed >= 1)
    assert view.rulings.of(1) is None
    assert not view.suspects.let_in(1)
    if ruling_comes:
        ordering.heard = len(three.log)
        view.ahead.look()
        assert view.rulings.of(1) is not None
    else:
        asked: list[bool] = []
        view.suspects.on_news = lambda: asked.append(view.suspects.let_in(1))
        monkeypatch.setattr(limits, "PEER_AWAY_SECONDS", 0.05)
        await until(lambda: any(asked))


async def test_a_late_report_does_not_set_aside_what_peers_have_agreed_without_fields(three: Three) -> None:
    """The copies differ in a field. The third is started anew to ignore it, before its report was ordered."""
    three.orderings[THREE].propose = lambda *_, **__: False  # type: ignore[method-assign]
    for me, view in three.views.items():
        outcome = Outcome(200, b"X-Took: %d\r\n" % me, b"same")
        view.record(1, command(1), outcome, view.digest_of(outcome), more=False)
    await until(lambda: len(three.views[ONE].rulings.reported(1)) == 2 and three.views[THREE].suspects._saved)
    three.noise = ("X-Took",)
    three.start(THREE, first_life=False)
    await until(lambda: len(three.views[ONE].rulings.reported(1)) == 3)
    assert causes(three) == [None] * 3


async def test_a_contract_service_rests_before_a_suspect_after_each_start(monkeypatch: pytest.MonkeyPatch) -> None:
    """It goes on where it stood. If the rest of an earlier life counted, an end by itself would pass for the trial."""
    monkeypatch.setattr(limits, "REST_SECONDS", 0.5)
    copy, loop, got_at = Copy("contract"), asyncio.get_running_loop(), []

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body:
            got_at.append(loop.time())
        writer.write(http(b'{"index": 0}'))

    copy.tiny.answer = answer
    copy.run()
    try:
        await copy.ready()
        copy.majority.suspects.failed(1, "ended")
        copy.deliver(1)
        halfway = loop.time() + limits.REST_SECONDS / 2
        await until(lambda: loop.time() > halfway)
        await copy.process.kill()
        await copy.ready(1)
        assert got_at[-1] >= halfway + limits.REST_SECONDS
    finally:
        await copy.close()
