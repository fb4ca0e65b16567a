"""Bugs in replication by files: that each is caught is shown in `test_table`, here that they are those of the model."""

import pytest
from tests.files.model import BREAKS, HARMLESS

from outlive.files.executor import Executor
from outlive.sim.planted import files
from outlive.sim.planted.parts import Altered
from outlive.sim.planted.table import PLANTED


def test_each_rule_of_the_model_is_broken() -> None:
    planted = {name.removeprefix("files: ") for name in PLANTED if name.startswith("files: ")}
    assert planted == BREAKS.keys() - HARMLESS


def test_every_bug_is_in_the_table() -> None:
    planted = [bug for one in PLANTED.values() for bug in one.altered]
    assert [bug for bug in vars(files).values() if isinstance(bug, Altered) and bug not in planted] == []


def test_a_line_that_has_changed_is_not_rewritten() -> None:
    with pytest.raises(AssertionError, match="run has changed"):
        files.rewritten(Executor, "run", ("no such line", ""))
