"""The standard library's `http.server`: a handler that raises closes the connection and gives no answer."""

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


def test_faults_that_pass_shift_no_later_id(services: Services, tmp_path: Path) -> None:
    """All get 502. A replay has to leave out those that raised, and to execute those whose answers broke off."""
    guestbook = services.start((sys.executable, "guestbook.py", "{port}"), project=services.project("guestbook.py"))
    (fault := tmp_path / "fault").touch()
    with Client(guestbook.urls()[0]) as client:
        for _ in range(2):
            assert client.ask("POST", "/", b'"cut"', X_Cut=str(fault)).code == "bad_upstream"
            assert client.ask("POST", "/", b'"failed"', X_Lock=str(fault)).code == "bad_upstream"
        guestbook.settled()
        fault.unlink()
        assert client.ask("POST", "/", b'"kept"').body == b"3"
    kill_in_turn(guestbook, lambda: states(guestbook, "/") == [["cut", "cut", "kept"]] * 3)
    with PersistentClient(guestbook.urls()) as client:
        assert client.write("/", "next").body == b"4"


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
