"""`Idempotency-Key` (draft-ietf-httpapi-idempotency-key-header-07): by which key a request came, whose, and with what.

A key belongs to whoever brought it: the fields of a scope tell clients apart, and nobody gets the answer to somebody
else by the same key.
"""

import hashlib
import re
from collections.abc import Iterable

from outlive import limits
from outlive.protocols.fields import METHOD_OVERRIDES, PREFIX_FIELDS
from outlive.protocols.requests import Request

_KEY = re.compile(rb'"((?:[\x21\x23-\x5b\x5d-\x7e]|\\["\\])+)"|([\x21\x23-\x2b\x2d-\x5b\x5d-\x7e]+)')
_REROUTING = (*METHOD_OVERRIDES, *sorted(PREFIX_FIELDS))
"""They change the method or the path. `Host` is left out, since a retry may go to another replica."""

MEANT = "Idempotency-Key is one string of 1 to 256 visible ASCII characters; quote one with a comma."


def is_key(request: Request) -> bool:
    """Say whether the key of a request makes sense."""
    return 0 < len(_key(request)) <= limits.IDEMPOTENCY_KEY_BYTES_MAX


def scoped_key(request: Request, scope: Iterable[bytes]) -> bytes:
    """Return a client's key and whose it is, by the fields in `scope`, which are in lower case."""
    owner = [b"\n%b:%b" % (name, request.get(name) or b"") for name in scope if name in request.values]
    return _key(request) + b"".join(owner)


def fingerprint_of(request: Request) -> bytes:
    """Return 16 bytes that tell whether a key has come back with another request. No part of `line` holds a newline."""
    rerouting = b"".join(b" " + (request.get(name) or b"") for name in _REROUTING if name in request.values)
    line = b"%b %b%b\n" % (request.method, request.target, rerouting)
    return hashlib.blake2b(line + request.body, digest_size=16).digest()


def _key(request: Request) -> bytes:
    """Return the key a client gave as a quoted string (RFC 9651 §3.3.3) or bare; empty when it is neither."""
    match = _KEY.fullmatch(request.get(b"idempotency-key") or b"")
    if match is None:
        return b""
    return match[2] or re.sub(rb"\\(.)", rb"\1", match[1])
