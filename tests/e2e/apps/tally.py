"""A tally in memory, as WSGI: POST adds one, GET returns it. For its first moments it answers that it is busy."""

import time
from collections.abc import Callable
from typing import Any

BUSY_SECONDS = 0.5
started = time.monotonic()
tally = 0


def app(environment: dict[str, Any], start: Callable[..., object]) -> list[bytes]:
    global tally
    if time.monotonic() < started + BUSY_SECONDS:
        start("503 Service Unavailable", [("Content-Length", "0")])
        return []
    tally += environment["REQUEST_METHOD"] == "POST"
    body = b"%d" % tally
    start("200 OK", [("Content-Length", str(len(body)))])
    return [body]
