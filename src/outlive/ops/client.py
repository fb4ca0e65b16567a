"""The asking side of admin listeners: one bounded HTTP exchange per question, JSON back.

Blocking, on the standard library's client: the command line asks once, and the supervisor asks from threads. A refusal
by the other side carries problem details (RFC 9457) and is raised as Misuse in their words.
"""

import http.client
import json
import ssl
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlsplit

from outlive import limits
from outlive.errors import Misbehaviour, Misuse, NetworkRefused

WRONG_TLS = "give --tls with this cluster's certificates, and a host name that they have"


class Unanswered(NetworkRefused):
    """The question may have arrived, and what it asks for may have been done, or may yet be."""


class NotFound(Misuse):
    """There is no such page."""


def ask(
    url: str,
    method: str = "GET",
    seconds: float = limits.STATUS_SECONDS_MAX,
    body: object = None,
    fields: Mapping[str, str] | None = None,
    tls: ssl.SSLContext | None = None,
    bytes_max: int = limits.STATUS_BYTES_MAX,
) -> dict[str, Any]:
    """The JSON object at `url`, of at most `bytes_max`; `body` is sent as JSON, `fields` are further header fields.

    Raises NetworkRefused (nobody is there), Unanswered, Misuse (refused, or no URL), Misbehaviour (not JSON).
    """
    try:
        url.encode("ascii")
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https"):
            raise ValueError("it starts with neither http:// nor https://")
        connection = (
            http.client.HTTPConnection(parts.netloc, timeout=seconds)
            if parts.scheme == "http"
            else http.client.HTTPSConnection(parts.netloc, timeout=seconds, context=tls)
        )
    except (ValueError, http.client.InvalidURL) as error:
        raise Misuse(f"no URL: {error} - {url}", "write it as http://127.0.0.1:9001") from error
    payload = None if body is None else json.dumps(body)
    own = {} if payload is None else {"Content-Type": "application/json"}
    try:
        target = parts.path + (f"?{parts.query}" if parts.query else "")
        connection.request(method, target, payload, own | dict(fields or {}))
        response = connection.getresponse()
        answer = response.read(bytes_max + 1)
    except (OSError, http.client.HTTPException) as error:
        kind = NetworkRefused if isinstance(error, ConnectionRefusedError) else Unanswered
        hint = WRONG_TLS if isinstance(error, ssl.SSLError) else "see whether it runs, or ask another replica"
        raise kind(f"no answer: {error} - {url}", hint) from error
    finally:
        connection.close()
    return _object(response.status, answer if len(answer) <= bytes_max else b"", url)


def _object(status: int, body: bytes, url: str) -> dict[str, Any]:
    try:
        answer = json.loads(body)
    except ValueError:
        answer = None
    if not isinstance(answer, dict):
        raise Misbehaviour(f"answered {status} without a JSON object - {url}", "is this an Outlive admin listener?")
    if status == 504:
        raise Unanswered(str(answer.get("title", "no answer in time")), str(answer.get("hint", "")))
    if status >= 400:
        what = answer.get("title") or answer.get("message") or f"refused with {status}"
        raise (NotFound if status == 404 else Misuse)(str(what), str(answer.get("hint", "")))
    return answer
