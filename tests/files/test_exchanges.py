"""What is answered is told from the messages alone."""

import pytest

from outlive import limits
from outlive.files.exchanges import Exchanges

GET = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
HEAD = GET.replace(b"GET", b"HEAD")
POST = GET.replace(b"GET", b"POST")
LAST = GET.replace(b"Host: a", b"Connection: close")
OK = b"HTTP/1.1 200 OK\r\n"


def after(requests: bytes, answers: bytes) -> Exchanges:
    """Return what is known once these bytes have passed, one at a time."""
    exchanges = Exchanges(lambda: None)
    for at in range(len(requests)):
        exchanges.ask(requests[at : at + 1])
    for at in range(len(answers)):
        exchanges.answer(answers[at : at + 1])
    return exchanges


@pytest.mark.parametrize(
    ("request_bytes", "answer"),
    [
        (GET, OK + b"Content-Length: 2\r\n\r\nok"),
        (GET, OK + b"Transfer-Encoding: chunked\r\n\r\n2;a=b\r\nok\r\n0\r\nSum: 1\r\n\r\n"),
        (HEAD, OK + b"Content-Length: 2\r\n\r\n"),
        (HEAD, OK + b"\r\n"),
        (GET, b"HTTP/1.1 204 No Content\r\n\r\n"),
        (GET, b"HTTP/1.1 304 Not Modified\r\nContent-Length: 2\r\n\r\n"),
        (
            POST,
            b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\n"
            + OK
            + b"Content-Length: 0\r\n\r\n",
        ),
    ],
)
def test_an_answer_ends_where_it_should(request_bytes: bytes, answer: bytes) -> None:
    """The last byte decides: what is cut off before is no answer."""
    cut_off = after(request_bytes + GET, answer[:-1])
    assert len(cut_off.awaited) == 2
    assert cut_off.answering
    whole = after(request_bytes + GET, answer)
    assert not whole.answering
    assert whole.ask_again() == GET


@pytest.mark.parametrize("answer", [OK + b"\r\n", b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: a\r\n\r\n"])
def test_what_ends_with_the_connection_has_no_other_end(answer: bytes) -> None:
    exchanges = after(GET, answer)
    assert exchanges.opaque
    assert not exchanges.idle


@pytest.mark.parametrize(
    ("request_bytes", "answer", "over"),
    [
        (GET, OK + b"Content-Length: 0\r\n\r\n", False),
        (LAST, OK + b"Content-Length: 0\r\n\r\n", True),
        (GET, OK + b"Content-Length: 0\r\nConnection: close\r\n\r\n", True),
        (GET, b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n", True),
    ],
)
def test_either_side_may_say_which_answer_is_the_last(request_bytes: bytes, answer: bytes, over: bool) -> None:
    assert after(request_bytes, answer).over == over


@pytest.mark.parametrize(
    ("requests", "again"),
    [
        (GET + HEAD, GET + HEAD),
        (GET + POST, None),
        (GET + GET[:-1], GET),
        (GET + GET.replace(b"Host: a", b"Content-Length: 1"), None),
        (GET.replace(b"Host: a", b"X-HTTP-Method-Override: delete"), None),
        (GET.replace(b"Host: a", b"A: " + b"a" * limits.HEAD_BYTES_MAX), None),
    ],
)
def test_only_reads_are_sent_again(requests: bytes, again: bytes | None) -> None:
    assert after(requests, b"").ask_again() == again


def test_each_answer_says_how_far_the_log_was() -> None:
    """However its bytes come; interim ones and bodies are left alone."""
    answers = b"HTTP/1.1 100 Continue\r\n\r\n" + OK + b"Content-Length: 4\r\n\r\n\r\n\r\n" + OK + b"\r\nto the end"
    expected = b"HTTP/1.1 100 Continue\r\n\r\n" + OK + b"Content-Length: 4\r\nOutlive-Index: 7\r\n\r\n\r\n\r\n"
    expected += OK + b"Outlive-Index: 7\r\n\r\nto the end"
    for at in range(len(answers)):
        exchanges = after(GET + GET, b"")
        passed = exchanges.answer(answers[:at], 7) + exchanges.answer(answers[at:], 7)
        if answers[at - 1 : at + 1] == b"\r\n" and answers[at - 3 : at] == b"\r\n\r":
            continue  # half of the blank line had left
        assert passed == expected


def test_no_part_of_a_head_is_sent_on_before_it_is_known_to_have_no_key() -> None:
    for field, before in ((b"Idempotency-Key", b"\0"), (b"Other", b"")):
        request = b'POST /pay HTTP/1.1\r\n%b: "a"\r\n\r\n' % field
        for cut in range(1, len(request)):
            exchanges = Exchanges(lambda: None)
            assert exchanges.ask(request[:cut]) == b""
            assert exchanges.ask(request[cut:]) == before + request


KEYED = POST.replace(b"Host: a", b"Idempotency-Key: once")


def long(request: bytes, size: int) -> list[bytes]:
    """Return a request with a long head, in two pieces."""
    whole = request.replace(b"\r\n", b"\r\nCookie: %b\r\n" % (b"c" * size), 1)
    return [whole[:size], whole[size:]]


@pytest.mark.parametrize(
    "pieces",
    [
        long(KEYED, 20_000),
        long(KEYED, 100_000),
        [*long(GET, 20_000), KEYED],
        [*long(GET, 100_000), KEYED],
        [GET * (limits.PIPELINED_REQUESTS_MAX + 1), KEYED],
        [GET * (limits.PIPELINED_REQUESTS_MAX + 1), KEYED[:-2], KEYED[-2:]],
    ],
    ids=["long", "too long", "after a long one", "after one too long", "after too many", "in two after too many"],
)
def test_no_write_with_a_key_passes_unseen(pieces: list[bytes]) -> None:
    exchanges = Exchanges(lambda: None)
    passed = b"".join(map(exchanges.ask, pieces))
    assert passed.startswith(b"\0") or b"once" not in passed
