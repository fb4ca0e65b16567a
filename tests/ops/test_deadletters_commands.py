"""What `outlive deadletter` prints where; tests/e2e/test_deadletters.py has it ask a real run."""

import json
import threading
from base64 import b64encode
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import pytest
from tests.ops.conftest import Outlive

ROW = {"index": 5, "request": "POST /a", "cause": "ended", "differing": "", "time": "2026-01-02T03:04:05Z"}
WHOLE = ROW | {"body_bytes": 7, "head": "POST /a?b HTTP/1.1\r\nHost: x\r\n", "body": b64encode(b"a\x1b[2Jb\n").decode()}
ANSWER = {"index": 9, "status": 201, "head": "A: b\r\n", "body": b64encode(b"done").decode(), "dropped": True}
SET_ASIDE = {"title": "The request ended the service, and was set aside", "hint": "`outlive deadletter show 9` has it"}
PAGES: dict[str, tuple[int, dict[str, Any]]] = {
    "GET /deadletters": (200, {"letters": [ROW | {"body_bytes": 7}]}),
    "GET /deadletters/5": (200, WHOLE),
    "POST /deadletters/5/retry": (200, ANSWER),
    "POST /deadletters/6/retry": (200, ANSWER | {"dropped": False}),
    "POST /deadletters/7/retry": (502, SET_ASIDE),
    "POST /deadletters/5/drop": (200, {"index": 5, "done": "dropped"}),
    "POST /deadletters/8/drop?force=true": (200, {"index": 8, "done": "dropped"}),
    "POST /deadletters/6/drop": (200, {"index": 6, "done": "set aside"}),
}


class Pages(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        status, document = PAGES[f"{self.command} {self.path}"]
        body = json.dumps(document).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET  # noqa: N815 - a name that http.server looks for

    def log_message(self, *words: object) -> None:
        """Say nothing."""


@pytest.fixture
def admin() -> Iterator[str]:
    """The URL of an admin listener."""
    server = HTTPServer(("127.0.0.1", 0), Pages)
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    yield f"http://127.0.0.1:{server.server_port}/"
    server.shutdown()
    thread.join()
    server.server_close()


def test_the_list_is_a_table_or_json(outlive: Outlive, admin: str) -> None:
    header, row = outlive("deadletter", "list", "--admin", admin).out.splitlines()
    assert header.split() == ["index", "request", "cause", "time", "bytes"]
    assert row.split() == ["5", "POST", "/a", "ended", "2026-01-02T03:04:05Z", "7"]
    shown = outlive("deadletter", "list", "--admin", admin, "-o", "json").out
    assert json.loads(shown) == [ROW | {"body_bytes": 7}]


def test_a_silent_request_may_not_be_to_blame(outlive: Outlive, admin: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assert outlive("deadletter", "list", "--admin", admin).err == ""
    monkeypatch.setitem(PAGES, "GET /deadletters", (200, {"letters": [ROW | {"body_bytes": 7, "cause": "silent"}]}))
    assert "an earlier one may have left the service hanging" in outlive("deadletter", "list", "--admin", admin).err


def test_a_request_is_shown_as_it_was_and_does_nothing_to_the_terminal(outlive: Outlive, admin: str) -> None:
    done = outlive("deadletter", "show", "5", "--admin", admin)
    assert done.out == "POST /a?b HTTP/1.1\nHost: x\n\na\\x1b[2Jb\n\n"
    assert done.err == "5: ended, of 2026-01-02T03:04:05Z\n"
    assert json.loads(outlive("deadletter", "show", "5", "--admin", admin, "-o", "json").out) == WHOLE


def test_a_retry_prints_the_answer_and_says_what_became_of_the_letter(outlive: Outlive, admin: str) -> None:
    done = outlive("deadletter", "retry", "5", "--admin", admin)
    assert done == (0, "HTTP/1.1 201\nA: b\n\ndone\n", "5: executed at 9; its letter is gone\n")
    kept = outlive("deadletter", "retry", "6", "--admin", admin, "-o", "json")
    assert json.loads(kept.out) == ANSWER | {"dropped": False}
    assert kept.err == "6: executed at 9; its letter is still listed: remove it with `outlive deadletter drop 6`\n"
    refused = outlive("deadletter", "retry", "7", "--admin", admin)
    assert (refused.code, refused.out) == (2, "")
    assert refused.err == f"error: {SET_ASIDE['title']} - {SET_ASIDE['hint']}\n"


def test_drop_says_what_was_done(outlive: Outlive, admin: str) -> None:
    assert outlive("deadletter", "drop", "5", "--admin", admin) == (0, "", "5: dropped\n")
    assert outlive("deadletter", "drop", "6", "5", "6", "--admin", admin) == (0, "", "6: set aside\n5: dropped\n")
    assert outlive("deadletter", "drop", "8", "--force", "--admin", admin) == (0, "", "8: dropped\n")
    assert "its effect is lost" in " ".join(outlive("deadletter", "drop", "--help").out.split())


def test_certificates_are_for_a_sidecar(outlive: Outlive) -> None:
    done = outlive("deadletter", "list", "--tls", "tls")
    assert done == (2, "", "error: --tls goes with --admin - command line - leave it out, or give --admin URL\n")


def test_an_empty_list_may_prove_nothing(outlive: Outlive, admin: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(PAGES, "GET /deadletters", (200, {"letters": [], "may_be_incomplete": True}))
    listed = outlive("deadletter", "list", "--admin", admin, "-o", "json")
    assert json.loads(listed.out) == []
    assert "there may be more" in listed.err
