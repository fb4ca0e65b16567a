"""What reports add up to, and their file."""

from pathlib import Path

import pytest
from tests.replica.three import ONE, THREE, TWO, answer

from outlive.errors import StorageBroken
from outlive.replica.notes import NEVER, Electorate, Report
from outlive.replica.reports import load_reports, may_be_answered, save_reports

X, Y = answer(200), answer(201)


@pytest.mark.parametrize(
    ("answers", "expected"),
    [([NEVER], True), ([NEVER, NEVER], False), ([X, Y], True), ([X, Y, NEVER], False), ([X, NEVER, X], True)],
)
def test_who_has_not_reported_may_have_given_any_answer(answers: list[bytes], expected: bool) -> None:
    voters = ONE, TWO, THREE
    reports = [Report(1, voter, told, "differs", {}) for voter, told in zip(voters, answers, strict=False)]
    assert may_be_answered(Electorate(voters), reports) == expected


def test_reports_are_read_as_they_were_saved_or_not_at_all(tmp_path: Path) -> None:
    file, reports = tmp_path / "reports", [Report(7, ONE, NEVER, "ended", {})]
    assert load_reports(file) == []
    save_reports(file, reports)
    assert load_reports(file) == reports
    file.write_bytes(file.read_bytes()[:-1])
    with pytest.raises(StorageBroken):
        load_reports(file)
