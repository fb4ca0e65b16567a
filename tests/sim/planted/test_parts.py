"""Alterations of what ships: that each is caught is shown in `test_table`, here that none is left out or stays."""

import pytest

from outlive.sim.planted import parts
from outlive.sim.planted.table import PLANTED, bent


def test_every_bug_of_a_part_is_in_the_table() -> None:
    bugs = [bug for bug in vars(parts).values() if isinstance(bug, parts.Altered)]
    planted = [bug for one in PLANTED.values() for bug in one.altered]
    assert bugs
    assert [bug for bug in bugs if bug not in planted] == []


@pytest.mark.parametrize("name", [name for name, planted in PLANTED.items() if planted.altered])
def test_a_part_is_bent_no_longer_than_a_run_lasts(name: str) -> None:
    (place, values), *_ = PLANTED[name].altered
    before = {attribute: getattr(place, attribute) for attribute in values}
    with bent(PLANTED[name]):
        assert {attribute: getattr(place, attribute) for attribute in values} == values != before
    assert {attribute: getattr(place, attribute) for attribute in values} == before
