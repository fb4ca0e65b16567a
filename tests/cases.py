"""Of a test with many costly cases, the gate runs some and `make torture` the rest (docs/decisions/0031)."""

from collections.abc import Iterable

import pytest


def gate_runs(*some: object, of: Iterable[object]) -> list[object]:
    """Return the cases for `parametrize`, with all but `some` marked as long."""
    cases = [*of]
    assert some
    assert all(case in cases for case in some), "the gate would run fewer cases than it names"
    return [case if case in some else pytest.param(case, marks=pytest.mark.long) for case in cases]
