"""Real services lose whoever executes them, and nothing that they answered."""

import pytest
from tests.cases import gate_runs
from tests.services.harness import Services
from tests.services.losses import outlast
from tests.services.subjects import SUBJECTS


@pytest.mark.timeout(300)
@pytest.mark.parametrize("name", gate_runs("pocketbase", "postgresql", of=SUBJECTS))
def test_nothing_that_was_answered_is_lost(name: str, services: Services) -> None:
    outlast(SUBJECTS[name], services)
