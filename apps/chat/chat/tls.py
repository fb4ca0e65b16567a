"""Whom the HTTP clients of this process believe, where an address is one of HTTPS."""

from functools import cache
from ssl import SSLContext

import httpx2


@cache
def authorities() -> SSLContext:
    """Return the machine's own, read once: each client would take a tenth of a second to read them for itself."""
    return httpx2.create_ssl_context(trust_env=False)
