"""Addresses as they are written."""

import pytest

from outlive.addresses import is_loopback, is_unspecified, join_address, split_address
from outlive.errors import Misuse


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [("127.0.0.1:7101", "127.0.0.1", 7101), ("[::1]:1", "::1", 1), ("r1.bank:65535", "r1.bank", 65535)],
)
def test_host_and_port(text: str, host: str, port: int) -> None:
    assert split_address(text) == (host, port)
    assert join_address(host, port) == text


@pytest.mark.parametrize(
    "text",
    [
        "",
        "localhost",
        "localhost:",
        ":7101",
        "8001",
        "a:0",
        "a:65536",
        "a:7x",
        "a:²",
        "a:-1",
        "a:8 0",
        "::1:80",
        "[::1]",
    ],
)
def test_what_is_no_address_is_misuse(text: str) -> None:
    with pytest.raises(Misuse, match="is not an address"):
        split_address(text)


@pytest.mark.parametrize(
    ("host", "loopback", "unspecified"),
    [
        ("127.0.0.1", True, False),
        ("127.8.8.8", True, False),
        ("::1", True, False),
        ("localhost", True, False),
        ("0.0.0.0", False, True),
        ("::", False, True),
        ("192.0.2.1", False, False),
        ("localhost.example", False, False),
    ],
)
def test_where_a_listener_is_reached(host: str, loopback: bool, unspecified: bool) -> None:
    assert (is_loopback(host), is_unspecified(host)) == (loopback, unspecified)
