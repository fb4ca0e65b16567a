"""Which wrong answers count against a snapshot. `test_recheck.py` has the same with whole copies."""

from pathlib import Path

import pytest
from tests.storage.made import CLUSTER, made

from outlive.replica.charges import Charge, Charges, Evidence
from outlive.replica.excuses import Excuses
from outlive.storage.snapshot_file import Snapshot
from outlive.storage.snapshots import SnapshotStore

NOT_FOUND = Evidence(24, "POST /likes", 404)


@pytest.fixture
def snapshot(tmp_path: Path) -> Snapshot:
    return made(SnapshotStore(tmp_path, CLUSTER), 20)


def after_errors(times: int, error: Evidence = NOT_FOUND) -> Charges:
    charges = Charges()
    for _ in range(times):
        charges.note_error(20, error, is_first=error.command == 21)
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
    assert charges.verdict(10, Excuses()) == (None if is_sure is None else Charge(snapshot, error, is_sure))
    assert charges.verdict(10, Excuses()) is None


def test_errors_count_only_once_their_snapshot_is_given_up() -> None:
    """Else a service that was loading would have its snapshot blamed, when a peer's overtakes it."""
    assert after_errors(4).verdict(30, Excuses()) is None


@pytest.mark.parametrize(("until", "is_blamed"), [(23, True), (24, False)])
def test_errors_count_until_their_snapshot_leads_to_the_right_answer(
    snapshot: Snapshot, until: int, is_blamed: bool
) -> None:
    charges = after_errors(3)
    charges.note_right(20, until)
    charges.charge_errors(snapshot)
    assert (charges.verdict(10, Excuses()) is not None) == is_blamed


@pytest.mark.parametrize(("start", "is_sure"), [(10, True), (20, None), (23, None), (24, False)])
def test_the_verdict_goes_by_the_start_that_got_ready(snapshot: Snapshot, start: int, is_sure: bool | None) -> None:
    charges = Charges()
    charges.charge(snapshot, NOT_FOUND)
    assert charges.verdict(start, Excuses()) == (None if is_sure is None else Charge(snapshot, NOT_FOUND, is_sure))


def test_an_excused_answer_does_not_hide_another(snapshot: Snapshot) -> None:
    charges, other = Charges(), Evidence(25, "POST /items", 201)
    charges.charge(snapshot, NOT_FOUND)
    charges.charge(snapshot, other)
    excused = Excuses()
    excused.add(24, 24, lost=False)
    assert charges.verdict(10, excused) == Charge(snapshot, other, is_sure=True)


@pytest.mark.parametrize(("accidents", "is_sure"), [(1, True), (2, False)])
def test_a_refusal_that_has_not_come_lately_may_have_passed(snapshot: Snapshot, accidents: int, is_sure: bool) -> None:
    charges = after_errors(3)
    for number in range(accidents):
        charges.note_error(20, Evidence(21 + number, "POST /items", 500), is_first=False)
    charges.charge_errors(snapshot)
    assert charges.verdict(10, Excuses()) == Charge(snapshot, NOT_FOUND, is_sure)


@pytest.mark.parametrize(("times", "status", "is_sure"), [(1, 404, False), (2, 404, None), (2, 503, True)])
def test_the_same_error_from_the_start_that_got_ready_speaks_for_the_snapshot(
    snapshot: Snapshot, times: int, status: int, is_sure: bool | None
) -> None:
    charges = after_errors(5)
    charges.charge_errors(snapshot)
    for _ in range(times):
        charges.note_error(10, NOT_FOUND._replace(status=status), is_first=False)
    assert charges.verdict(10, Excuses()) == (None if is_sure is None else Charge(snapshot, NOT_FOUND, is_sure))
