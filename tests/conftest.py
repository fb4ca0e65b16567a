"""Settings for all tests, and which directories `make test` leaves out."""

import gc

import pytest
from hypothesis import HealthCheck, settings

# Beside a cluster that starts, any example may stand still for longer than Hypothesis allows.
settings.register_profile("busy", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("busy")

gc.set_threshold(50_000)  # as in the workers of `outlive sim`: the default costs a tenth of the simulator's time

SLOW = ("services", "machines", "kubernetes")
"""Directories whose tests are all slow."""


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.path.parent.name in SLOW or item.get_closest_marker("long"):
            item.add_marker(pytest.mark.slow)
    gc.freeze()  # or each full collection looks at 8,000 tests and their modules again
