"""The ends of messages are found, however the bytes come."""

import pytest

from outlive.files.messages import Messages, Opaque

REQUEST = b"POST / HTTP/1.1\r\nHost: a\r\n"


def ends(data: bytes, step: int) -> tuple[list[int], bytes, bool]:
    """Feed `step` bytes at a time. Return after how many a message has ended, what has passed, and if one goes on."""
    found: list[int] = []
    passed = b""
    fed = 0

    def on_bytes(data: bytes, ended: bool) -> None:
        nonlocal passed
        passed += data
        found.extend([fed] * ended)

    messages = Messages(lambda head: head.length or 0, on_bytes, 1000)
    for start in range(0, len(data), step):
        fed = min(start + step, len(data))
        messages.feed(data[start : start + step])
    return found, passed, messages.within


@pytest.mark.parametrize(
    "message",
    [
        REQUEST + b"\r\n",
        REQUEST + b"Content-Length: 0\r\n\r\n",
        REQUEST + b"Content-Length: 5\r\n\r\nhello",
        REQUEST + b"Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        REQUEST + b"Transfer-Encoding: chunked\r\n\r\n3;a=b\r\n\r\n1\r\nA\r\n0123456789\r\n0\r\nAge: 1\r\n\r\n",
    ],
)
def test_messages_end_where_their_fields_say(message: bytes) -> None:
    lengths = [len(message) * count for count in (1, 2, 3)]
    assert ends(message * 3, 1) == (lengths, message * 3, False)
    assert ends(message * 3, 1000) == ([len(message) * 3] * 3, message * 3, False)


@pytest.mark.parametrize(
    "data",
    [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"nonsense\r\n\r\n",
        b"x" * 2000,
        REQUEST.replace(b"\r", b"") + b"\r\n\r\n",
        REQUEST + b"Content-Length: -1\r\n\r\n",
        REQUEST + b"Content-Length: " + b"1" * 500 + b"\r\n\r\n",
        REQUEST + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\n",
        REQUEST + b"Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n",
        REQUEST + b"Transfer-Encoding: gzip, chunked\r\n\r\n",
        REQUEST + b"Transfer-Encoding: chunked\r\n\r\n-5\r\n",
        REQUEST + b"Transfer-Encoding: chunked\r\n\r\nx\r\n",
    ],
)
def test_what_is_no_http_is_told(data: bytes) -> None:
    with pytest.raises(Opaque):
        ends(data, 100)
