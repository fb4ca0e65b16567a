"""Clusters of services as a fixture: always stopped, and their logs shown when a test fails."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.e2e.conftest import pytest_runtest_makereport  # noqa: F401 - a hook, found by its name
from tests.services.harness import Services


@pytest.fixture
def services(tmp_path: Path) -> Iterator[Services]:
    started = Services(tmp_path)
    try:
        yield started
    finally:
        started.stop()
