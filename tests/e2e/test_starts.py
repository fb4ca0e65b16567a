"""When a service counts as up, and when as ended: gunicorn, which forks a worker and replaces it unseen."""

import os
import signal
import sys
from pathlib import Path

import psutil
from tests.e2e.harness import Client, Cluster, Clusters, eventually

GUNICORN = (sys.executable, "-m", "gunicorn", "-w", "1", "tally:app")
WRITES = 10


def tallies(cluster: Cluster) -> list[int]:
    """Ask every copy itself."""
    found = []
    for replica in cluster.status().replicas:
        with Client(replica.app_url) as app:
            found.append(int(app.ask("GET", "/").body))
    return found


def test_a_worker_that_dies_takes_its_state_along_and_the_copy_is_rebuilt(clusters: Clusters) -> None:
    cluster = clusters.start(GUNICORN, "--ready", "/", project=Path(__file__).parent / "apps")
    with Client(cluster.urls()[0]) as client:
        for number in range(1, WRITES + 1):
            assert client.ask("POST", "/").body == b"%d" % number
    cluster.settled()
    master = cluster.replica("r2").app_pid
    assert master is not None
    (worker,) = psutil.Process(master).children()
    os.kill(worker.pid, signal.SIGKILL)
    eventually(lambda: cluster.replica("r2").app_pid not in (None, master), 15, "the service is started anew")
    cluster.settled()
    assert tallies(cluster) == [WRITES] * 3, "and no request met the 503 of its first moments"
