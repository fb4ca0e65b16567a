"""More writes than the service can take: they are refused at the door, and once there are fewer, all is as before."""

import sys
import threading
from collections import Counter as Tally
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest
from tests.e2e.harness import Client, Clusters, eventually

SLOW = (sys.executable, str(Path(__file__).parent / "apps" / "slow.py"))
DEADLINE_SECONDS = 2
"""Of a request: time for a hundred writes."""
TOO_MANY = 240
FEW = 30
WRITES = 300
"""Three times as many as are answered before the first deadlines."""
RECOVERY_SECONDS_MAX = 5.0
RETRY_SECONDS = 0.2


class Crowd:
    """Clients that write and write again, and what they were told."""

    def __init__(self, urls: Sequence[str]) -> None:
        self.urls = urls
        self.told: Tally[str] = Tally()
        self.leaving = threading.Event()

    def write(self, number: int) -> None:
        with Client(self.urls[number % len(self.urls)]) as client:
            while not self.leaving.is_set():
                answer = client.ask("POST", "/", b"x")
                self.told[answer.code or "done"] += 1
                if answer.code:
                    self.leaving.wait(RETRY_SECONDS)


@contextmanager
def crowd(urls: Sequence[str], clients: int) -> Iterator[Crowd]:
    """Let so many clients write until the block ends."""
    those = Crowd(urls)
    with ThreadPoolExecutor(clients) as pool:
        writing = [pool.submit(those.write, number) for number in range(clients)]
        try:
            yield those
        finally:
            those.leaving.set()
    for one in writing:
        one.result()


@pytest.mark.slow
def test_overload_ends_with_its_cause(clusters: Clusters) -> None:
    cluster = clusters.start(SLOW, "--request-seconds", str(DEADLINE_SECONDS))
    with crowd(cluster.urls(), TOO_MANY) as many:
        eventually(lambda: many.told["done"] > WRITES, 60, "some are answered all the time")
        assert many.told["overloaded"]
    with crowd(cluster.urls(), FEW) as few:
        eventually(lambda: few.told["done"] > 2 * FEW, RECOVERY_SECONDS_MAX, "writes are answered as before")
    cluster.settled()
