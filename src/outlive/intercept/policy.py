"""Which requests are ordered: the routing policy, method and path -> mode.

Routes are tried in order and the first that matches wins; without one, safe methods (RFC 9110 §9.2.1) read and all
others are ordered. A route's glob is matched against the decoded path, since that is what services route by: `*`
stands for anything within a segment, `**` for anything at all. GET in a route covers HEAD, which services answer by
the same handler.

Where routes are set, a path that could be understood in two ways (dot segments, doubled or encoded slashes,
backslashes, path parameters, an encoded ?, # or %, a space at either end of a segment, broken escapes, bytes that are
not UTF-8) matches none. It is ordered if any path with its method may be: to ask for a route's words in it would be
guessing again. Else it reads: an ordered read that answers by chance would stop all writes.
So that no write gets by, an ordered route also matches whatever the case, with or without a slash at the end: Express
takes those for the same. Any other route has to match without decoding too: for Express, /%73earch is not /search.
"""

import enum
import re
from collections.abc import Sequence
from urllib.parse import unquote_to_bytes

import msgspec

from outlive.errors import Misuse
from outlive.protocols.fields import SAFE_METHODS

_AMBIGUOUS = re.compile(r"//|/\.\.?(?:/|\Z)|/\s|\s(?:/|\Z)|[\\;?#%\x00-\x1f\x7f\ufffd]")
"""In a decoded path. The last character stands for bytes that are not UTF-8."""
_INNER_SLASH = re.compile(r"(?<=.)/(?=.)")
_NEEDED_ESCAPE = re.compile(rb"%(?:20|[89A-Fa-f][0-9A-Fa-f])")
_FOREIGN = re.compile(r"\{.*?\}|<.*?>|(?<=/):\w+|\?|%[0-9A-Fa-f]{2}")
"""As frameworks and URLs write paths. Such a route would match no request, and nobody would notice."""
_WILDCARDS = {"**": ".*", "*": "[^/]*"}


class Mode(enum.Enum):
    """How a request is served."""

    ORDERED = "ordered"
    """By every replica, at its place in the total order."""
    READ = "read"
    """By this replica, after a read barrier (P3)."""
    STALE = "stale"
    """By this replica as it is."""
    PASS = "pass"  # noqa: S105 - a route mode, not a credential
    """By the local service, even while it is catching up."""


class Route(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One line of the policy; no methods means all of them."""

    path: str
    mode: Mode
    methods: tuple[str, ...] = ()
    key_required: bool = False
    """An ordered request without an Idempotency-Key is refused."""


_ORDERED = Route("**", Mode.ORDERED)
_READ = Route("**", Mode.READ)


class RoutePolicy:
    """The routes of one service; raises `Misuse` for a glob that can't match any path."""

    def __init__(self, routes: Sequence[Route] = ()) -> None:
        self._routes = [(_compile(route), _methods(route), route) for route in routes]

    def match(self, method: bytes, target: bytes) -> Route:
        """Return the route that decides about a request; `target` is its path, with the query if it has one."""
        default = _READ if method in SAFE_METHODS else _ORDERED
        if not self._routes:
            return default
        path = target.partition(b"?")[0]
        if is_ambiguous(path):
            possible = (route for _, methods, route in self._routes if not methods or method in methods)
            ordered = [route for route in possible if route.mode is Mode.ORDERED]
            keyed = any(route.key_required for route in ordered)
            return Route("**", Mode.ORDERED, key_required=keyed) if ordered else default
        decoded = unquote_to_bytes(path)
        folded = fold_case(decoded)
        for pattern, methods, route in self._routes:
            lenient = route.mode is Mode.ORDERED
            matches = (not methods or method in methods) and pattern.fullmatch(folded if lenient else decoded)
            if matches and (lenient or decoded == path or pattern.fullmatch(_as_sent(path))):
                return route
        return default


def is_ambiguous(path: bytes) -> bool:
    """Say whether routers may differ in how they read a path, as it was sent."""
    return b"%2f" in path.lower() or _AMBIGUOUS.search(unquote_to_bytes(path).decode(errors="replace")) is not None


def fold_case(path: bytes) -> bytes:
    """Return one form for all cases of a decoded path. For some routers, the Kelvin sign is a K."""
    if path.isascii():
        return path.lower()
    # By way of capitals, and without a dot above, both Turkish forms of i become the plain one.
    return path.decode(errors="ignore").upper().casefold().replace("\N{COMBINING DOT ABOVE}", "").encode()


def _as_sent(path: bytes) -> bytes:
    """Decode only what can't be sent without an escape."""
    return _NEEDED_ESCAPE.sub(lambda escape: unquote_to_bytes(escape[0]), path)


def _compile(route: Route) -> re.Pattern[bytes]:
    glob, lenient = route.path, route.mode is Mode.ORDERED
    if not glob.startswith(("/", "*")):
        raise Misuse(f"route path {glob!r} matches nothing", "begin it with / or with **")
    if found := _FOREIGN.search(glob):
        hint = "write * for a parameter, leave the query out, and write characters without escapes"
        raise Misuse(f"route path {glob!r} has {found[0]!r}, which would be taken literally", hint)
    parts = re.split(r"(\*\*|\*)", fold_case(glob.encode()).decode().removesuffix("/") if lenient else glob)
    slash = "/?" if lenient else "/"  # with SCRIPT_NAME=/api, gunicorn takes /apiincr for /api/incr
    pattern = "".join([_WILDCARDS.get(part) or _INNER_SLASH.sub(slash, re.escape(part)) for part in parts])
    if not lenient and glob[1:].endswith("/*"):  # for Express, /queries/ is /queries, which may be a write
        pattern += "(?<!/)"
    return re.compile((f"{pattern}/?" if lenient else pattern).encode(), re.DOTALL)


def _methods(route: Route) -> frozenset[bytes]:
    methods = frozenset(method.upper().encode() for method in route.methods)
    return methods | {b"HEAD"} if b"GET" in methods else methods
