"""A hang that no write shows."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest
from tests.e2e.harness import Client, Clusters, eventually
from tests.e2e.test_operators import ITEMS

pytestmark = pytest.mark.slow


def test_a_client_that_polls_a_passed_route_hides_no_hang(clusters: Clusters, tmp_path: Path) -> None:
    settings = tmp_path / "outlive.toml"
    settings.write_text('request_seconds = 0.3\n[[routes]]\npath = "/"\nmode = "pass"\n')
    cluster = clusters.start((*ITEMS, "items"), "--replicas", "1", "-f", str(settings))
    url, pid = cluster.urls()[0], cluster.replica("r1").app_pid
    assert pid is not None
    os.kill(pid, signal.SIGSTOP)

    def is_answered() -> bool:
        with Client(url) as client:
            return client.ask("GET", "/").status == 200

    eventually(is_answered, 60, "the service is rebuilt")
    assert "it gives no sign of life" in cluster.log()
