"""A client that knows one address, and writes there until it is told to stop."""

import itertools
import threading
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Self

from tests.e2e.harness import LOST, Answer, Client, NotSent, eventually

INCREMENT = {"op": "INC", "value": 1}


class Writer:
    """A context manager. A dead machine sends no reset, so a request is sent again under its key after `patience`."""

    def __init__(
        self, url: str, path: str = "/integer", body: Callable[[int], object] = lambda _: INCREMENT, patience: float = 1
    ) -> None:
        self.url = url
        self.answers: dict[int, Answer] = {}
        """Of acknowledged writes, by their number."""
        self.sent = 0
        self._times: list[float] = []
        self._path, self._body, self._patience = path, body, patience
        self._stop = threading.Event()
        self._thread = ThreadPoolExecutor(1)

    def __enter__(self) -> Self:
        self._writing = self._thread.submit(self._write_all)
        return self

    def __exit__(self, *exception: object) -> None:
        self._stop.set()
        self._thread.shutdown()
        self._writing.result()

    @property
    def longest_gap(self) -> float:
        return max(later - earlier for earlier, later in itertools.pairwise(self._times))

    def goes_on(self, count: int = 10) -> None:
        """Return once so many more writes were acknowledged."""
        wanted = len(self.answers) + count
        eventually(lambda: len(self.answers) >= wanted or self._writing.done(), 90, f"writes go on at {self.url}")

    def assert_counted(self, value: int) -> None:
        """For a counter that only this client writes to: a lost write would make a value come twice."""
        values = [answer.value for answer in self.answers.values()]
        assert values == sorted(set(values))
        assert len(values) <= values[-1] <= value <= self.sent

    def _write_all(self) -> None:
        with Client(self.url, self._patience) as client:
            while not self._stop.is_set():
                self.sent += 1
                self._write(client, self.sent, f'"{uuid.uuid4()}"')

    def _write(self, client: Client, number: int, key: str) -> None:
        while not self._stop.wait(0.05):
            with suppress(NotSent, *LOST):
                answer = client.ask("POST", self._path, self._body(number), Idempotency_Key=key)
                assert answer.status in (200, 201, 409, 502, 503, 504), answer
                if answer.status < 300:
                    self.answers[number] = answer
                    self._times.append(time.monotonic())
                if answer.status < 300 or answer.status == 504:
                    return


def read(url: str, path: str = "/integer") -> Answer:
    """Return the first answer with status 200."""

    def once() -> Answer | None:
        with suppress(NotSent, *LOST), Client(url, 3) as client:
            answer = client.ask("GET", path)
            return answer if answer.status == 200 else None
        return None

    return eventually(once, 90, f"{url}{path} is answered")
