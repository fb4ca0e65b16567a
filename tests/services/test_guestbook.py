"""The standard library's `http.server`: a handler that raises closes the connection and gives no answer."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from tests.e2e.harness import Client, PersistentClient
from tests.services.harness import WRITES_PER_SECOND, Load, Services, kill_in_turn, states


@pytest.mark.timeout(180)
def test_two_exceptions_cost_others_nothing(services: Services) -> None:
    project = services.project("guestbook.py")
    guestbook = services.start((sys.executable, "guestbook.py", "{port}"), project=project)
    with Load(guestbook.urls(), "/", str) as load, PersistentClient(guestbook.urls()) as client:
        for _ in range(2):
            load.go_on(WRITES_PER_SECOND)
            answer = client.write("/", b"not JSON")
            assert (answer.status, answer.code) == (502, "bad_upstream")
        load.go_on(WRITES_PER_SECOND)
        assert load.gaps() == []

    def equal_and_complete() -> bool:
        first, *others = states(guestbook, "/")
        assert isinstance(first, list)
        return others == [first] * 2 and sorted(first) == sorted(load.answered)

    kill_in_turn(guestbook, equal_and_complete)


def test_an_exception_that_passes_shifts_no_later_id(services: Services, tmp_path: Path) -> None:
    """A replay would execute the request that got 502, and give it the id of the next one."""
    guestbook = services.start((sys.executable, "guestbook.py", "{port}"), project=services.project("guestbook.py"))
    (lock := tmp_path / "lock").touch()
    with Client(guestbook.urls()[0]) as client:
        assert client.ask("POST", "/", b'"failed"', X_Lock=str(lock)).code == "bad_upstream"
        guestbook.settled()
        lock.unlink()
        assert client.ask("POST", "/", b'"kept"').body == b"1"
    kill_in_turn(guestbook, lambda: states(guestbook, "/") == [["kept"]] * 3)
    with PersistentClient(guestbook.urls()) as client:
        assert client.write("/", "next").body == b"2"


def test_a_body_that_is_not_read_spoils_no_other_write(services: Services) -> None:
    command = (sys.executable, "guestbook.py", "{port}", "HTTP/1.1")
    guestbook = services.start(command, project=services.project("guestbook.py"))
    whole = b'POST / HTTP/1.1\r\nContent-Length: 3\r\n\r\n"x"'
    with PersistentClient(guestbook.urls()) as client:
        for body in (b"{}", b"PUT / HTTP/1.1\r\nX: ", whole):
            with Client(guestbook.urls()[0]) as other:
                assert other.ask("PUT", "/", body).status == 200
            assert client.write("/", "mine").status == 201
    guestbook.settled()
    kill_in_turn(guestbook, lambda: states(guestbook, "/") == [["mine", "mine", "x", "mine"]] * 3)
