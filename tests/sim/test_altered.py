"""What is altered is as it was afterwards, whatever happens."""

import pytest

from outlive import limits
from outlive.sim.altered import altered


def test_values_are_others_for_a_while() -> None:
    before = limits.LAG_MAX
    with pytest.raises(KeyError, match="5"), altered(limits, {"LAG_MAX": 5}):
        raise KeyError(limits.LAG_MAX)
    assert before == limits.LAG_MAX != 5
