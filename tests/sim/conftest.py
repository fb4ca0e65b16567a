"""Ends the clusters that a test has made."""

from collections.abc import Iterator

import pytest
from tests.sim.worlds import Cluster


@pytest.fixture(autouse=True)
def _clusters_end() -> Iterator[None]:
    yield
    while Cluster.made:
        Cluster.made.pop().__exit__()
