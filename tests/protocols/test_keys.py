"""Which request is a repeat of which."""

import pytest
from tests.protocols.test_canonical import parsed

from outlive.protocols.keys import fingerprint_of, is_key, scoped_key
from outlive.protocols.requests import Request

SCOPE = (b"authorization",)


def post(key: bytes, owner: bytes = b"me", body: bytes = b"x", target: bytes = b"/a") -> Request:
    head = b"POST %b HTTP/1.1\r\nHost: a\r\nIdempotency-Key: %b\r\nAuthorization: %b\r\n" % (target, key, owner)
    return parsed(b"%bContent-Length: %d\r\n\r\n%b" % (head, len(body), body))


def test_a_key_is_the_same_quoted_and_bare_and_belongs_to_its_owner() -> None:
    keys = [scoped_key(post(*one), SCOPE) for one in ((b"k",), (b'"k"',), (b"k", b"you"), (b"other",))]
    assert keys[0] == keys[1]
    assert len(set(keys)) == 3


@pytest.mark.parametrize(("key", "good"), [(b"k" * 256, True), (b"k" * 257, False), (b"", False), (b"a b", False)])
def test_a_key_is_one_short_string(key: bytes, good: bool) -> None:
    assert is_key(post(key)) == good


def test_another_request_is_told_by_its_target_and_its_body() -> None:
    prints = {fingerprint_of(one) for one in (post(b"k"), post(b"l"), post(b"k", body=b"y"), post(b"k", target=b"/b"))}
    assert len(prints) == 3


def test_another_request_is_told_by_the_method_or_the_prefix_that_a_field_names() -> None:
    """Or a DELETE hears the success of a PUT, and is never executed."""
    fields = (b"", b"X-HTTP-Method-Override: PUT\r\n", b"X-HTTP-Method-Override: DELETE\r\n", b"X-Script-Name: /a\r\n")
    prints = [fingerprint_of(parsed(b"POST /a HTTP/1.1\r\nHost: a\r\n%b\r\n" % field)) for field in fields]
    assert len(set(prints)) == 4
