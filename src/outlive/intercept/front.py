"""From a client's request to the replica and back: what the front door adds to plain HTTP.

In: the routing policy chooses between the order and a read; `Idempotency-Key` (draft-ietf-httpapi-idempotency-key-
header-07), whose it is, and its fingerprint travel with the call; a `Outlive-Index` from an earlier answer asks for a
state no older; a WebSocket or events on a route of mode pass are asked of the service. Out: the service's own answer,
with `Outlive-Index`, `Outlive-Request-Id`, `Idempotency-Replayed` and Via.

Answered here: stored outcomes below `/.well-known/outlive/`, OPTIONS that may go no further, requests that have been
here before (508), and keys or indices that make no sense. Everything else is the replica's to answer.
"""

import functools
import itertools
import re
from collections.abc import Callable
from typing import Protocol
from urllib.parse import unquote_to_bytes

import msgspec

from outlive import limits
from outlive.intercept.connection import Respond
from outlive.intercept.policy import Mode, Route, RoutePolicy
from outlive.intercept.private import PrivatePath
from outlive.protocols.canonical import canonical_call, has_several_ranges
from outlive.protocols.fields import METHOD_OVERRIDES, PREFIX_FIELDS, SAFE_METHODS, Field, split_fields
from outlive.protocols.keys import MEANT, fingerprint_of, is_key, scoped_key
from outlive.protocols.problems import code_of, problem
from outlive.protocols.requests import Request
from outlive.protocols.upgrades import asks_for_events, asks_for_websocket, expected_accept
from outlive.replica.broken_off import is_broken_off, service_status
from outlive.replica.tunnels import Upgrade
from outlive.types import Call, Index, Outcome, ReadMode, Reply

OUTCOMES_PATH = b"/.well-known/outlive/outcomes/"
"""Followed by a request id in hexadecimal: what became of it."""
_CLOSING = (409, 503, 504, 507)
"""Refusals that close the connection, so that the client reconnects elsewhere. Also, a request that this connection
brought must not be executed after its next one (P1, FIFO), and after `key_in_flight` its first try may be. An answer
with an index leaves it open, since that request has had its turn."""
_RESERVED_PATH = b"/.well-known/outlive/"

_REROUTING = PREFIX_FIELDS.union(METHOD_OVERRIDES)
_PLAIN_PREFIX = re.compile(rb"[\w/.~%@+-]*")
_SAYS_REPLAYED = re.compile(rb"^idempotency-replayed:.*\n", re.IGNORECASE | re.MULTILINE)
"""A service that knows keys itself has said "false" in its first answer."""
_INDEX = re.compile(rb"[0-9]{1,18}")
_REQUEST_ID = re.compile(rb"[0-9a-f]{32}")
_READ_MODES = {Mode.READ: ReadMode.LINEARIZABLE, Mode.STALE: ReadMode.STALE, Mode.PASS: ReadMode.PASS}
_JSON = b"Content-Type: application/json\r\nCache-Control: no-store\r\n"
_ALLOW = b"Allow: GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS\r\n"
_REQUEST_LINE = re.compile(rb"[^!-~]*+(?:GET[^!-~]|[^\n]*HTTP/[0-9._+-]++[^\n!-~]*+(?:\n|\Z))")
"""Older versions of `http.server` read the version by `int`, which takes signs and underscores."""
_NO_HEAD = problem(405, "method_not_allowed", "HEAD is not taken where GET changes something", "Send GET.")
_ORDERED_HEAD = Outcome(405, b"Allow: GET\r\n" + _NO_HEAD.head, _NO_HEAD.body)
"""Its answer ends with the head, while the handler may go on. That would be cut off elsewhere at each copy."""
_REQUEST_AS_BODY = problem(
    400, "bad_request", "The body begins like a request", "A service that does not read it might execute it."
)


class Desk(Protocol):
    """What the front needs of the replica; `done` is called exactly once, possibly before the call returns.

    `deadline` is in the event loop's time.
    """

    def submit(
        self, call: Call, key: bytes | None, fingerprint: bytes, deadline: float, done: Callable[[Reply], None]
    ) -> None:
        """Order a call and answer it."""
        ...

    def read(self, call: Call, mode: ReadMode, at_least: Index, deadline: float, done: Callable[[Reply], None]) -> None:
        """Answer a call off the log, from a state that has applied `at_least`."""
        ...

    def upgrade(
        self, call: Call, accept: bytes | None, deadline: float, done: Callable[[Outcome, Upgrade | None], None]
    ) -> None:
        """Ask the service for an upgrade, or for events if `accept` is None; what goes on comes with the answer."""
        ...

    def outcome(self, request_id: bytes) -> Reply | None:
        """Return what became of a call, if that is still stored; a refusal, with index 0, if it can't tell now."""
        ...


class FrontOptions(msgspec.Struct, frozen=True, kw_only=True):
    """What an operator sets."""

    pseudonym: bytes
    """Our name in Via, such as outlive-r1; two fronts a request may rightly pass in a row must differ in it."""
    request_seconds: float = limits.REQUEST_SECONDS_MAX
    key_scope: tuple[str, ...] = ("Authorization",)
    """Fields that tell clients apart: equal keys under different values are different keys."""
    durability: bytes = b""
    """What an acknowledged write survives, told in Outlive-Durability where that is less than a power cut."""
    private: tuple[str, ...] = ()
    """Paths of the service that are the sidecar's alone, such as those of its whole state."""


class Front:
    """A handler for `HttpServer`; `clock` is the event loop's."""

    def __init__(self, desk: Desk, policy: RoutePolicy, options: FrontOptions, clock: Callable[[], float]) -> None:
        self._desk = desk
        self._policy = policy
        self._pseudonym = options.pseudonym
        ours = re.escape(options.pseudonym)
        self._passed_here = re.compile(rb"(?:\A|,)[ \t]*+[^ \t,]++[ \t]++" + ours + rb"[ \t]*+(?:[,(]|\Z)")
        self._ours = b"Via: 1.1 %b\r\n" % options.pseudonym
        """Fields of every answer."""
        if options.durability:
            self._ours += b"Outlive-Durability: %b\r\n" % options.durability
        self._private = [PrivatePath(path) for path in dict.fromkeys(options.private)]
        self._key_scope = [name.lower().encode() for name in options.key_scope]
        self._request_seconds = options.request_seconds
        self._clock = clock

    def handle(self, request: Request, respond: Respond) -> None:
        """Answer one request, now or later."""
        route = self._policy.match(request.method, request.target)
        answer = self._answer_here(request, route) or _refuse(request, route)
        is_rerouted = answer is None and route.mode is not Mode.ORDERED and not _REROUTING.isdisjoint(request.values)
        if is_rerouted and _may_be_ordered(self._policy, request.method, request.target, request.fields):
            answer = _bad_field("By a field that overrides its method or a part of its path, it may be a write.")
        if answer is not None:
            respond(answer, self._ours, answer.status in _CLOSING)
        elif route.mode is Mode.ORDERED:
            self._submit(request, respond)
        elif route.mode is Mode.PASS and asks_for_websocket(request):
            self._upgrade(request, expected_accept(request), respond)
        elif route.mode is Mode.PASS and asks_for_events(request):
            self._upgrade(request, None, respond)
        else:
            self._read(request, _READ_MODES[route.mode], respond)

    def _submit(self, request: Request, respond: Respond) -> None:
        key, fingerprint = None, b""
        if b"idempotency-key" in request.values:
            key, fingerprint = scoped_key(request, self._key_scope), fingerprint_of(request)
        call = canonical_call(request, self._pseudonym, everywhere=True)
        deadline = self._clock() + self._request_seconds
        self._desk.submit(call, key, fingerprint, deadline, functools.partial(self._reply, respond))

    def _read(self, request: Request, mode: ReadMode, respond: Respond) -> None:
        at_least = int(request.values.get(b"outlive-index", b"0"))
        call = canonical_call(request, self._pseudonym)
        deadline = self._clock() + self._request_seconds
        self._desk.read(call, mode, at_least, deadline, functools.partial(self._reply, respond))

    def _upgrade(self, request: Request, accept: bytes | None, respond: Respond) -> None:
        """Ask for a tunnel; without one, what the client sent behind its handshake is read by nobody."""

        def done(outcome: Outcome, upgrade: Upgrade | None) -> None:
            closes = upgrade is None and (accept is not None or outcome.status in _CLOSING)
            respond(outcome, self._ours, closes, upgrade)

        if request.body:
            respond(_bad_field("A request that asks for an upgrade bears no content."), self._ours, True)
            return
        call = canonical_call(request, self._pseudonym)
        self._desk.upgrade(call, accept, self._clock() + self._request_seconds, done)

    def _reply(self, respond: Respond, reply: Reply) -> None:
        outcome, extra = reply.outcome, self._ours
        if reply.request_id:
            extra = b"Outlive-Request-Id: %b\r\n%b" % (reply.request_id.hex().encode(), extra)
        if reply.replayed:
            extra = b"Idempotency-Replayed: true\r\n" + extra
            outcome = Outcome(outcome.status, _SAYS_REPLAYED.sub(b"", outcome.head), outcome.body)
        if reply.index:
            extra = b"Outlive-Index: %d\r\n%b" % (reply.index, extra)
        respond(outcome, extra, reply.index == 0 and outcome.status in _CLOSING)

    def _answer_here(self, request: Request, route: Route) -> Outcome | None:
        """Return the answer to what is not the service's to answer, or None."""
        if b"via" in request.values and self._passed_here.search(request.get(b"via") or b""):
            return problem(508, "loop_detected", "The request came back", "A service must not call its own front door.")
        if request.target.startswith(_RESERVED_PATH):
            return self._answer_reserved(request)
        if self._private and (refusal := self._refuse_private(request, route)):
            return refusal
        if request.method == b"OPTIONS" and int(request.values.get(b"max-forwards", b"1")) == 0:
            return Outcome(200, _ALLOW, b"")
        return None

    def _refuse_private(self, request: Request, route: Route) -> Outcome | None:
        targets = sorted(_targets(request.target, request.values))
        refusals = (path.refusal(target, route) for target in targets for path in self._private)
        return next(filter(None, refusals), None)

    def _answer_reserved(self, request: Request) -> Outcome:
        if request.method not in (b"GET", b"HEAD"):
            refusal = problem(405, "method_not_allowed", "The method is not allowed", "Outcomes can only be read.")
            return Outcome(405, b"Allow: GET, HEAD\r\n" + refusal.head, refusal.body)
        digits = request.target.partition(b"?")[0].removeprefix(OUTCOMES_PATH)
        reply = self._desk.outcome(bytes.fromhex(digits.decode())) if _REQUEST_ID.fullmatch(digits) else None
        if reply is None:
            hint = "It was never executed here, is not executed yet, or its outcome is no longer stored."
            return problem(404, "unknown_request", "No such outcome is stored", hint)
        if not reply.index:
            return reply.outcome
        state = {"request_id": digits.decode(), "index": reply.index, "status": reply.outcome.status}
        if code := code_of(reply.outcome):
            state["code"] = code
        if is_broken_off(reply.outcome):
            state["service_status"] = service_status(reply.outcome)
        return Outcome(200, _JSON, msgspec.json.encode(state))


def is_read(policy: RoutePolicy, head: bytes) -> bool:
    """Say whether the head of a call is one of a read. It may have come in under the routes of an earlier version."""
    line, _, block = head.partition(b"\r\n")
    (method, target, _), (fields, _) = line.split(b" "), split_fields(block)
    mode = policy.match(method, target).mode
    return mode in (Mode.READ, Mode.STALE) and not _may_be_ordered(policy, method, target, fields)


def _may_be_ordered(policy: RoutePolicy, method: bytes, target: bytes, fields: list[Field]) -> bool:
    """Say whether a service that heeds rerouting fields may execute as a write what one copy alone would get."""
    named = {value.upper() for _, name, value in fields if name in METHOD_OVERRIDES}
    if not all(map(bytes.isalpha, named)):  # services differ in which method they find in a list, or in quotes
        return True
    readings = itertools.product({method, *named}, _targets(target, {name: value for _, name, value in fields}))
    return any(policy.match(*reading).mode is Mode.ORDERED for reading in readings)


def _targets(target: bytes, values: dict[bytes, bytes]) -> set[bytes]:
    """Return the target, and what may be left of its path once the service has cut off the prefix that a field names.

    A server cuts the path as it was sent, and a middleware the decoded one.
    """
    targets = {target}
    for name in PREFIX_FIELDS.intersection(values):
        path, value = target.partition(b"?")[0], values[name]
        for prefix in (value, value.rstrip(b"/")):
            decoded = _without_prefix(unquote_to_bytes(path), name, prefix)
            targets |= {_without_prefix(path, name, prefix), decoded.replace(b"%", b"%25").replace(b"?", b"%3F")}
    return targets


def _without_prefix(path: bytes, field: bytes, prefix: bytes) -> bytes:
    """Before version 22, gunicorn cuts after the first place where SCRIPT_NAME is found, also in the middle."""
    start = max(path.find(prefix), 0) if field.startswith(b"script") else 0
    return b"/" + path[start:].removeprefix(prefix).removeprefix(b"/")


def _has_one_plain_prefix(request: Request) -> bool:
    """Several may add up to any prefix. And services differ in which other signs they strip, or split a value at."""
    prefix, *others = (value for _, name, value in request.fields if name in PREFIX_FIELDS)
    return not others and _PLAIN_PREFIX.fullmatch(prefix) is not None


def _hides_a_write(request: Request) -> bool:
    """Say whether a field names an unsafe method for a read. Some frameworks heed that even of a GET.

    As a read it would change one copy alone. Ordered, any client could stop all writes by a page that shows the time.
    """
    if _REROUTING.isdisjoint(request.values):
        return False
    named = ((request.get(name) or b"").upper() for name in METHOD_OVERRIDES if name in request.values)
    return any(method not in SAFE_METHODS and method != request.method for method in named)


def _refuse(request: Request, route: Route) -> Outcome | None:
    """Return the refusal of a request that makes no sense or could part the copies, or None."""
    values = request.values
    reads = request.method in SAFE_METHODS or route.mode in (Mode.READ, Mode.STALE)
    if reads and _hides_a_write(request):
        return _bad_field("A field that overrides the method with an unsafe one is taken with an ordered POST alone.")
    if not PREFIX_FIELDS.isdisjoint(values) and not _has_one_plain_prefix(request):
        return _bad_field("Send one SCRIPT_NAME or X-Script-Name at most, of ASCII letters, digits and /._~%@+- only.")
    if request.method == b"HEAD" and route.mode is Mode.ORDERED and "HEAD" not in map(str.upper, route.methods):
        return _ORDERED_HEAD
    if (reads or request.method == b"DELETE") and _REQUEST_LINE.match(request.body):
        return _REQUEST_AS_BODY
    if not reads and route.mode is Mode.ORDERED and has_several_ranges(request):  # without them it may do more
        return _bad_field("A write may name one range of bytes at most: send a request for each.")
    if b"idempotency-key" not in values:
        if route.key_required and route.mode is Mode.ORDERED:
            return problem(400, "key_required", "An Idempotency-Key is required", "Send one, and the same on a retry.")
    elif not is_key(request):
        return _bad_field(MEANT)
    if b"outlive-index" in values and not _INDEX.fullmatch(request.get(b"outlive-index") or b""):
        return _bad_field("Outlive-Index is one decimal number, as an earlier answer gave it.")
    return None


def _bad_field(hint: str) -> Outcome:
    return problem(400, "bad_request", "A field makes no sense", hint)
