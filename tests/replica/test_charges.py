"""Which wrong answers count against a snapshot. `test_recheck.py` has more with whole copies."""

import asyncio
from pathlib import Path

import pytest
from tests.replica.copies import Copy, Mesh, bodies
from tests.replica.parts import Request, until
from tests.storage.made import CLUSTER, made

from outlive import limits
from outlive.replica.charges import DISPUTE_SECONDS_MAX, Charge, Charges, Evidence
from outlive.storage.snapshot_file import Snapshot
from outlive.storage.snapshots import SnapshotStore

NOT_FOUND = Evidence(24, "POST /likes", 404)
KILLED = Evidence(22, "POST /items", 0)


@pytest.fixture
def snapshot(tmp_path: Path) -> Snapshot:
    return made(SnapshotStore(tmp_path, CLUSTER), 20)


def none_is_void(index: int) -> bool:
    return False


def after_errors(times: int, error: Evidence = NOT_FOUND) -> Charges:
    charges = Charges(lambda: 0.0)
    for _ in range(times):
        charges.note_error(20, error, is_first=error.command == 21, is_earliest=False)
    return charges


@pytest.mark.parametrize(
    ("times", "command", "status", "is_sure"),
    [(1, 24, 404, None), (2, 24, 404, True), (5, 21, 404, False), (5, 24, 429, False)],
)
def test_how_sure_an_error_makes_it(
    snapshot: Snapshot, times: int, command: int, status: int, is_sure: bool | None
) -> None:
    error = Evidence(command, "POST /likes", status)
    charges = after_errors(times, error)
    charges.charge_errors(snapshot)
    assert charges.verdict(10, none_is_void) == (None if is_sure is None else Charge(snapshot, error, is_sure))
    assert charges.verdict(10, none_is_void) is None


def test_errors_count_only_once_their_snapshot_is_given_up() -> None:
    """Else a service that was loading would have its snapshot blamed, when a peer's overtakes it."""
    assert after_errors(4).verdict(30, none_is_void) is None


@pytest.mark.parametrize(("until", "is_blamed"), [(23, True), (24, False)])
def test_errors_count_until_their_snapshot_leads_to_the_right_answer(
    snapshot: Snapshot, until: int, is_blamed: bool
) -> None:
    charges = after_errors(3)
    charges.note_right(20, until)
    charges.charge_errors(snapshot)
    assert (charges.verdict(10, none_is_void) is not None) == is_blamed


@pytest.mark.parametrize(("start", "is_sure"), [(10, True), (20, None), (23, None), (24, False)])
def test_the_verdict_goes_by_the_start_that_got_ready(snapshot: Snapshot, start: int, is_sure: bool | None) -> None:
    charges = Charges(lambda: 0.0)
    charges.charge(snapshot, NOT_FOUND)
    assert charges.verdict(start, none_is_void) == (None if is_sure is None else Charge(snapshot, NOT_FOUND, is_sure))


def test_an_excused_answer_does_not_hide_another(snapshot: Snapshot) -> None:
    charges, other = Charges(lambda: 0.0), Evidence(25, "POST /items", 201)
    charges.charge(snapshot, NOT_FOUND)
    charges.charge(snapshot, other)
    assert charges.verdict(10, lambda index: index == 24) == Charge(snapshot, other, is_sure=True)


@pytest.mark.parametrize(("accidents", "is_sure"), [(1, True), (2, False)])
def test_a_refusal_that_has_not_come_lately_may_have_passed(snapshot: Snapshot, accidents: int, is_sure: bool) -> None:
    charges = after_errors(3)
    for number in range(accidents):
        charges.note_error(20, Evidence(21 + number, "POST /items", 500), is_first=False, is_earliest=False)
    charges.charge_errors(snapshot)
    assert charges.verdict(10, none_is_void) == Charge(snapshot, NOT_FOUND, is_sure)


@pytest.mark.parametrize(("times", "status", "is_sure"), [(1, 404, False), (2, 404, None), (2, 503, True)])
def test_the_same_error_from_the_start_that_got_ready_speaks_for_the_snapshot(
    snapshot: Snapshot, times: int, status: int, is_sure: bool | None
) -> None:
    charges = after_errors(5)
    charges.charge_errors(snapshot)
    for _ in range(times):
        charges.note_error(10, NOT_FOUND._replace(status=status), is_first=False, is_earliest=False)
    assert charges.verdict(10, none_is_void) == (None if is_sure is None else Charge(snapshot, NOT_FOUND, is_sure))


@pytest.mark.parametrize(
    ("command", "status", "is_needed"), [(24, 404, True), (24, 500, True), (24, 503, False), (21, 404, True)]
)
def test_the_log_is_needed_unless_the_service_is_only_busy(command: int, status: int, is_needed: bool) -> None:
    charges = after_errors(1, Evidence(command, "POST /likes", status))
    assert charges.disputed() == (command if is_needed else 0)
    charges.note_right(20, command)
    assert not charges.disputed()


def test_the_log_is_let_go_once_its_earliest_start_fails_alike(snapshot: Snapshot) -> None:
    """A copy that is sick for another reason may heal by a peer's snapshot."""
    charges = after_errors(5)
    assert charges.charge_errors(snapshot)
    charges.note_error(0, NOT_FOUND, is_first=False, is_earliest=True)
    charges.note_error(10, NOT_FOUND, is_first=False, is_earliest=False)
    assert not charges.disputed()


def test_a_copy_that_never_gets_ready_does_not_keep_the_log_for_ever(snapshot: Snapshot) -> None:
    now = 0.0
    charges = Charges(lambda: now)
    charges.charge(snapshot, NOT_FOUND)
    assert charges.disputed()
    now = DISPUTE_SECONDS_MAX
    charges.note_error(10, NOT_FOUND, is_first=False, is_earliest=False)
    assert not charges.disputed()


def test_an_end_of_the_service_is_not_cured_by_the_answer_before_it(snapshot: Snapshot) -> None:
    charges, end = Charges(lambda: 0.0), NOT_FOUND._replace(status=0)
    charges.charge(snapshot, end)
    charges.note_right(20, end.command)
    assert charges.verdict(10, none_is_void) == Charge(snapshot, end, is_sure=True)


def test_a_dispute_that_is_settled_takes_no_time_from_the_next() -> None:
    now = 0.0
    charges = Charges(lambda: now)
    charges.note_error(20, KILLED, is_first=False, is_earliest=False)
    charges.note_right(20, KILLED.command)
    now = DISPUTE_SECONDS_MAX
    charges.note_error(20, NOT_FOUND, is_first=False, is_earliest=False)
    assert charges.disputed() == NOT_FOUND.command


def test_kills_do_not_make_a_refusal_look_passed(snapshot: Snapshot) -> None:
    charges = after_errors(3)
    for command in (23, 22):
        charges.note_error(20, KILLED._replace(command=command), is_first=False, is_earliest=False)
    assert charges.charge_errors(snapshot)


def test_a_dispute_ends_if_the_service_keeps_ending_at_the_first_command_of_the_log() -> None:
    charges = after_errors(1)
    for _ in range(2):
        assert charges.disputed()
        charges.note_error(0, KILLED._replace(command=1), is_first=True, is_earliest=True)
    assert not charges.disputed()


@pytest.mark.parametrize("fault", ["end", "hang"])
async def test_no_later_snapshot_skips_a_command_at_which_a_restored_service_fails(
    tmp_path: Path, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy = Copy(1, tmp_path, Mesh(), depth=1, replicas=1)
    starts: list[int] = []
    kills: list[asyncio.Task[None]] = []

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body != b"12" or not copy.process.restarts:
            await copy.keeper.serve(request, writer)
            return
        starts.append(copy.restorer.restored_index)
        if copy.store.newest_index < 13:
            made(copy.store, 13, b"\n".join([b"13", *bodies(1, 13)]))
        if fault == "end":
            kills.append(asyncio.create_task(copy.process.kill()))

    copy.keeper.answer = answer
    copy.run()
    try:
        copy.deliver(*range(1, 14))
        await copy.has_snapshot(10)
        await copy.ready(13)
        monkeypatch.setattr(limits, "SERVICE_CALL_SECONDS_MAX", 0.1)
        await copy.process.kill()
        await until(lambda: len(starts) > 1 or copy.restorer.restored_index == 13)
        assert (starts[:2], copy.transfer.keeps_log()) == ([10, 10], True)
    finally:
        await copy.close()
