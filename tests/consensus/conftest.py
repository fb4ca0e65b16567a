"""Tests that take `core` hold for every protocol."""

from typing import cast

import pytest
from tests.consensus.conversation import CoreType

from outlive import registry


@pytest.fixture(params=sorted(registry.CORES))
def core(request: pytest.FixtureRequest) -> CoreType:
    return cast(CoreType, registry.resolve(registry.CORES, request.param))
