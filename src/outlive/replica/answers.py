"""Digests of answers: how copies compare what their services said.

A digest holds what carries meaning: the status, the fields but for noise, and the body. Each has a place of its own, so
that two digests tell which part differs.

    status    2 bytes, the number itself
    request   2 bytes of its id, which show whether two replicas have the same log; `to_request` adds them
    fields    4 bytes of BLAKE2b over the field lines, sorted by name; in a redirect, the first two are of `Location`
    body      8 bytes of BLAKE2b; in the note that ends a retrial, the first four are of its statuses (`to_retrial`)

An *error* is a refusal (4xx) or a server error (5xx). Of a refusal, fields and body are left out, and of a server
error all but the status. A success that is `broken_off` has the service's status, and a mark for fields and body.

    an answer   status   request   fields      body
    200         00c8     a1b2      5e1f 09c4   77d0...
    404         0194     a1b2      0000 0000   0000...
    500         01f4     0000      0000 0000   0000...

A redirect has only two bytes for its other fields, so a difference in its cookie is missed once in 65,536 times. One
that recurs shows at the next request.

Zeros stand for a part that is left out, so `_nonzero` keeps them out of the short hashes. A client could otherwise
search for a key and a field with such hashes, and the answer to its write would never count as a vote.

A digest may tell less than all that. Then it agrees with all that are the same in what it tells:

    it has               made by            for
    no fields            `without_fields`   copies that ignore different fields
    only its `Location`  `only_location`    a redirect that was given before the ignored fields were changed
    only a status        `excused`          an answer that nobody can give again; of a retrial, a hash of its statuses
    nothing: UNKNOWN     see below

So it takes `matching_count` to compare with the ledger. Votes are counted by `==`, once `Agreement._count` has brought
them to one form. Whoever hashes digests needs one form too, so the applier gives histories and retrials that of its own
answer. Only for a command that is left out does it take the ledger's, and completes that by `to_request`.

UNKNOWN says that there is no answer to hold a copy to. It matches every digest, so each source needs a guard:

    it stands for                              made by                   what keeps a difference from hiding
    an answer that a `contract` service gave   `Applier.assume_applied`  the copy goes with one peer's answer, once
    to an earlier sidecar                                                (`Agreement._join`); it is wrong if the command
                                                                         is set aside (`count_until_set_aside`)
    the same, at most copies                   `told_by_majority`        a copy that fails there is rebuilt once
                                                                         (`Agreement._use_up_retry`)
    a retrial from before this copy's log      `Majority.heed`           `Agreement._join` again
    a success that an operator gave up         `excused`                 all copies answer anew (`retrials`)
    an index outside the ledger                `Ledger.get`              a copy starts from a snapshot after it
                                                                         (`Agreement.gap_end`)

A copy that has lost its answer and hears only of errors is rebuilt and asked again. If it gives no answer then
either, it stands before the command until the others agree, or an operator decides (`Suspects.try_report`).
"""

import re
from collections import Counter
from collections.abc import Collection, Iterable
from hashlib import blake2b
from typing import NamedTuple

from outlive import limits
from outlive.replica.broken_off import is_broken_off, service_status
from outlive.types import Index, Outcome

DIGEST_BYTES = 16
_FIELDS_BYTES, _BODY_BYTES = 4, 8
_STATUS_BYTES = 2
_ONLY_STATUS = bytes(DIGEST_BYTES - _STATUS_BYTES)
_NO_REQUEST = bytes(2)
_LISTED_CHARACTERS_MAX = 200
_NO_FIELDS = bytes(2 + _FIELDS_BYTES)
"""Tells nothing of the request either."""
_STATUS, _REQUEST, _FIELDS, _BODY = slice(0, 2), slice(2, 4), slice(4, 8), slice(8, DIGEST_BYTES)
_LOCATION, _ANY_LOCATION = slice(4, 6), bytes(2)
FORMAT = b"v7: "
"""Starts each `AnswerDigest.kind`. Raise it whenever fields are hashed another way."""

UNKNOWN = bytes(DIGEST_BYTES)
"""No answer to hold a copy to, so it agrees with every one."""

NOT_EXECUTED = b"\0\1" + bytes(14)
"""The command was not executed: it is a note or a repetition, is refused for its key, or is set aside. What a copy
answered to it does not hold. Only the note that ends a retrial has an answer (see `retrials`)."""

_BROKEN_OFF = _NO_REQUEST + b"it broke off"
"""In place of the hashes of fields and body."""
_RETRIAL, _STATUSES = (299).to_bytes(2, "big"), slice(8, 12)
"""The status of the note that ends a retrial, and the half of its body's place that has a hash of the statuses.
A service that answers 299 is held to that half too, so another body takes a forced drop."""
_SERVER_ERROR = (500).to_bytes(2, "big")
"""A digest starts with its status, so those of a 5xx sort after this."""

SAID_503 = (503).to_bytes(2, "big").ljust(DIGEST_BYTES, b"\0")
"""The service answered 503, as most do while they load."""

TRY_LATER = (408, 423, 425, 429)
"""Refusals that may pass by themselves. The others tell of the state alone."""

NOISE = ("Date", "Server", "Age", "Server-Timing", "X-Runtime", "X-Response-Time", "X-Process-Time")
"""Fields that tell of the moment or of the process, not of the state. Names that begin with `_OWN` count as such."""
_OWN = (b"outlive-", b"log-index")
_EXPIRY = re.compile(rb";\s*expires=[^;]*", re.IGNORECASE)
"""Of a cookie: its server counts it from the moment of the answer."""
_EXPIRY_BYTES_MAX = 64
_HEADS_MAX = 1024
_PATH_BYTES = 32
_UNCOUNTED_BYTES_MAX = 1024


class WrongAnswer(NamedTuple):
    """This copy's answer, and the one that it is held to; that is UNKNOWN if nobody can tell it any more."""

    at: Index
    ours: bytes
    on_record: bytes
    """The agreed answer, or this copy's own earlier one while none is agreed."""


class AnswerDigest:
    """Computes digests. Left out are NOISE, the fields in `noise`, a cookie's Expires, and directories of copies.

    `copy_paths` matches all those directories: a client may name any copy's, and equal texts have to stay equal.
    Addresses count, for a service that stores its own is not the same everywhere.

    Of errors only the status counts: what explains them names times, addresses in memory, or any one of
    several things that are wrong.
    """

    def __init__(self, noise: Iterable[str] = (), copy_paths: re.Pattern[bytes] | None = None) -> None:
        self._copy_paths = copy_paths
        self._noise = frozenset(name.lower().encode() for name in (*NOISE, *noise))
        self.kind = FORMAT + blake2b(b" ".join(sorted(self._noise)), digest_size=16 - len(FORMAT)).digest()
        """Digests of another kind left out other fields: `without_fields` makes them comparable."""
        self._heads: dict[bytes, tuple[bytes, int]] = {}
        """Most services answer with one of a few heads: each is looked at once."""

    def __call__(self, outcome: Outcome) -> bytes:
        """Return the digest of an answer."""
        status = service_status(outcome).to_bytes(2, "big")
        if outcome.status >= 400:
            return status + (_BROKEN_OFF if is_broken_off(outcome) else _ONLY_STATUS)
        fields, _ = self._head(outcome.head)
        if outcome.status >= 300:
            fields = self._location(outcome.head) + fields[len(_ANY_LOCATION) :]
        return status + _NO_REQUEST + fields + blake2b(self._shared(outcome.body), digest_size=_BODY_BYTES).digest()

    def shared_bytes(self, outcome: Outcome) -> int:
        """Return what an answer counts for when outcomes are stored: only the parts that copies compare."""
        if outcome.status >= 400:
            return limits.REFUSAL_BYTES_KEPT
        return self._head(outcome.head)[1] + self._weight(outcome.body)

    def to_store(self, outcome: Outcome) -> Outcome:
        """Return what is stored of a success: about 1 KiB more, at most, than `shared_bytes` counts."""
        if outcome.status >= 400 or len(outcome.head) <= _UNCOUNTED_BYTES_MAX:
            return outcome
        kept = b"".join(line + b"\r\n" for _, line in self._meant(outcome.head, with_expiry=True))
        is_short = len(outcome.head) - len(kept) <= _UNCOUNTED_BYTES_MAX
        return outcome if is_short else Outcome(outcome.status, kept, outcome.body)

    def _head(self, head: bytes) -> tuple[bytes, int]:
        known = self._heads.get(head)
        if known is None:
            if len(self._heads) >= _HEADS_MAX:
                self._heads.clear()
            # Only fields of one name have an order that means something (RFC 9110 §5.3).
            fields = sorted(self._meant(head), key=lambda field: field[0].lower())
            meant = b"\n".join(line for _, line in fields)
            hashed = blake2b(self._shared(meant), digest_size=_FIELDS_BYTES).digest()
            cookies = sum(name.lower() == "set-cookie" for name, _ in fields)
            weight = self._weight(meant) + len(fields) + cookies * _EXPIRY_BYTES_MAX  # stored lines end in CRLF
            # A redirect keeps only the last two bytes.
            known = self._heads[head] = hashed[:2] + _nonzero(hashed[2:]), weight
        return known

    def _location(self, head: bytes) -> bytes:
        """A form that is refused may differ from one that is saved in nothing else."""
        line = next((line for name, line in self._meant(head) if name.lower() == "location"), None)
        return _ANY_LOCATION if line is None else _nonzero(blake2b(self._shared(line), digest_size=2).digest())

    def parts(self, outcome: Outcome) -> dict[str, bytes]:
        """Return a short hash of each part of an answer that counts, by its name, to find out which one differs."""
        parts = {"status": _status_text(self(outcome)).encode()}
        if outcome.status >= 400:
            return parts
        for field, line in self._meant(outcome.head):
            name = f"the field {field}" if field in ("status", "body") else field
            parts[name] = blake2b(parts.get(name, b"") + self._shared(line), digest_size=_BODY_BYTES).digest()
        return parts | {"body": blake2b(self._shared(outcome.body), digest_size=_BODY_BYTES).digest()}

    def _shared(self, text: bytes) -> bytes:
        """Return `text` without the directories of copies."""
        return text if self._copy_paths is None else self._copy_paths.sub(b"", text)

    def _weight(self, text: bytes) -> int:
        """A copy's directory counts the same everywhere. If for nothing, an echo of it could fill the memory."""
        if self._copy_paths is None:
            return len(text)
        rest, paths = self._copy_paths.subn(b"", text)
        return min(len(rest) + paths * _PATH_BYTES, limits.RESPONSE_BODY_BYTES_MAX)  # one answer has to fit the table

    def _meant(self, head: bytes, *, with_expiry: bool = False) -> Iterable[tuple[str, bytes]]:
        """Yield name and line of each field that carries meaning. A cookie has no Expires, unless `with_expiry`."""
        for line in head.split(b"\r\n"):
            name = line.partition(b":")[0]
            lower = name.lower()
            if not line or lower in self._noise or lower.startswith(_OWN):
                continue
            if lower == b"set-cookie":
                yield name.decode("latin-1"), _EXPIRY.sub(b"", line) + (_expiry(line) if with_expiry else b"")
            else:
                yield name.decode("latin-1"), line


def _expiry(cookie: bytes) -> bytes:
    """Return the Expires that counts, unless it is too long for a date. Without it, a deletion would set the cookie."""
    *_, last = b"", *_EXPIRY.findall(cookie)
    return last if len(last) <= _EXPIRY_BYTES_MAX else b""


def to_request(request_id: bytes, digest: bytes) -> bytes:
    """Return the digest of an answer to the request with this id."""
    return digest if digest >= _SERVER_ERROR else digest[_STATUS] + _nonzero(request_id) + digest[_FIELDS.start :]


def to_retrial(statuses: bytes, digest: bytes) -> bytes:
    """Return the digest of the note that ends a retrial. The hash of its `statuses` still binds once it is excused."""
    return _RETRIAL + digest[_STATUS.stop : _STATUSES.start] + statuses[_STATUSES] + digest[_STATUSES.stop :]


def _nonzero(hashed: bytes) -> bytes:
    """Return the first two bytes, but never two zeros."""
    return hashed[:2] if hashed[0] or hashed[1] else b"\0\1"


def differing_part(one: bytes, other: bytes, parts: Iterable[str]) -> str:
    """Say which part of two answers differs, given their digests, and the names of what one of them has."""
    if (here := _status_text(one)) != (there := _status_text(other)):
        return f"status {here}, not {there}"
    if _lacks_fields(one) or _lacks_fields(other):
        return "Location" if _lead_apart(one, other) else "the body"
    fields = listed(name for name in parts if name not in ("status", "body"))
    field = f"a header field (among {fields})" if fields else "a header field"
    differing = [name for name, at in ((field, _FIELDS), ("the body", _BODY)) if one[at] != other[at]]
    return " and ".join(differing)


def _status_text(digest: bytes) -> str:
    return f"{status_of(digest)} (broken off)" if broke_off(digest) else str(status_of(digest))


def listed(names: Iterable[str]) -> str:
    """Name parts of an answer, briefly: a service may make up any number of fields, and /status has to hold them."""
    text = ", ".join(names)
    return text if len(text) <= _LISTED_CHARACTERS_MAX else f"{text[:_LISTED_CHARACTERS_MAX]}..."


def without_fields(digests: bytes) -> bytes:
    """Return digests that say nothing of the fields: copies may for a while differ in which ones they leave out."""
    if len(digests) == DIGEST_BYTES:  # asked for each command
        return digests[_STATUS] + _NO_FIELDS + digests[_BODY]
    rest = bytearray(digests)
    for start in range(0, len(digests), DIGEST_BYTES):
        rest[start + _REQUEST.start : start + _FIELDS.stop] = _NO_FIELDS
    return bytes(rest)


def only_location(digests: bytes) -> bytes:
    """As `without_fields`, but a redirect still tells where it leads."""
    rest = bytearray(without_fields(digests))
    for start in range(0, len(digests), DIGEST_BYTES):
        rest[start + _LOCATION.start : start + _LOCATION.stop] = _location_of(digests[start : start + DIGEST_BYTES])
    return bytes(rest)


def has_compared_fields(digest: bytes) -> bool:
    """Say whether the ignored fields have a part in such a digest."""
    return 200 <= status_of(digest) < 400 and not broke_off(digest)


def is_weakened(digest: bytes) -> bool:
    """Say whether it has lost its fields, since others are ignored now. A replay is held to it, but it is no vote."""
    return has_compared_fields(digest) and _lacks_fields(digest)


def count_until_weakened(digests: bytes) -> int:
    """Return how many digests come before the first that `is_weakened`."""
    starts = range(0, len(digests), DIGEST_BYTES)
    if 0 not in digests[_REQUEST.start :: DIGEST_BYTES]:
        return len(starts)  # as nearly always, and this is asked for each message
    suspects = (start for start in starts if digests.startswith(_NO_REQUEST, start + _REQUEST.start))
    return next((at for at in suspects if is_weakened(digests[at : at + DIGEST_BYTES])), len(digests)) // DIGEST_BYTES


def completes(ours: bytes, kept: bytes) -> bool:
    """Say whether this copy's answer is the vote that it still owes for the one which it has `kept`."""
    return ours != kept and (kept == UNKNOWN or (is_weakened(kept) and matches(ours, kept)))


def _location_of(digest: bytes) -> bytes:
    return digest[_LOCATION] if 300 <= status_of(digest) < 400 else _ANY_LOCATION


def _lacks_fields(digest: bytes) -> bool:
    return digest == only_location(digest)


def _lead_apart(one: bytes, other: bytes) -> bool:
    """Say whether both are redirects, and are known to lead to different places."""
    return len({_location_of(one), _location_of(other)} - {_ANY_LOCATION}) == 2


def status_of(digest: bytes) -> int:
    """Return the status of an answer; 0 if it is UNKNOWN."""
    return int.from_bytes(digest[_STATUS], "big")


def is_lasting_refusal(status: int) -> bool:
    """Say whether a request was refused for what the service holds, such as a name that is taken."""
    return 400 <= status < 500 and status not in TRY_LATER


def client_status(digest: bytes) -> int:
    """Return the status that a client gets: 502 for a success that broke off."""
    return 502 if broke_off(digest) else status_of(digest)


def broke_off(digest: bytes) -> bool:
    """Say whether this is the digest of a success that is `broken_off`."""
    return digest.endswith(_BROKEN_OFF[-_BODY_BYTES:])  # which `without_fields` keeps


def is_error(digest: bytes) -> bool:
    """Say whether the service refused (4xx) or failed (5xx)."""
    return status_of(digest) >= 400


def may_be_transient(agreed: bytes, ours: bytes) -> bool:
    """Say whether a copy did worse than the majority, as one does that is loading, locked, or out of room."""
    theirs, status = status_of(agreed), client_status(ours)
    return theirs < 400 <= status or theirs < 500 <= status or status == 503 != theirs


def is_undone(agreed: bytes, ours: bytes, parts: Iterable[str]) -> bool:
    """Say whether what had succeeded has another status now. Even 200 for 201 may mean that nothing was created.

    A form is answered with a redirect either way, to the login page if it was refused. `parts` name what `ours` has.
    They are empty if that answer was not kept. Any other redirect then counts, which is the careful side.
    The note that ends a retrial stands for all statuses in that.
    """
    if agreed.startswith(_RETRIAL):
        return _only_status(agreed) != _only_status(ours)
    if 300 <= status_of(agreed) == client_status(ours) < 400:
        may_be_a_cookie = agreed[_BODY] == ours[_BODY] and "set-cookie" in map(str.lower, parts)
        return _lead_apart(agreed, ours) or not may_be_a_cookie
    return status_of(agreed) < 400 and client_status(ours) != status_of(agreed)


def any_server_error(digests: bytes) -> bool:
    """Say whether a 5xx is among these answers."""
    if len(digests) == DIGEST_BYTES:  # asked for each command
        return digests >= _SERVER_ERROR
    return any(
        digests[start : start + _STATUS_BYTES] >= _SERVER_ERROR for start in range(0, len(digests), DIGEST_BYTES)
    )


def is_made_good(failure: bytes, answer: bytes) -> bool:
    """Say what `makes_good` does, of two digests."""
    return makes_good(status_of(failure), status_of(answer))


def makes_good(agreed: int, ours: int) -> bool:
    """Say whether the `agreed` status is a 5xx, and this copy's is none: a file was locked, a disk full.

    An agreed 4xx is not made good: even a 429 may tell of the state. Nor does another 5xx make it good, which
    may be this copy's own: left out for that, a command would lack here what it changed at the others before it failed.
    An agreed 503 is the exception. A service that was unavailable did not come as far as the error.
    """
    return ours < 500 <= agreed or (agreed == 503 and ours != 503)


def excused(digests: bytes, *, lost: bool) -> bytes:
    """Return digests to which a copy is still held that can't give the same answers again.

    What succeeded has to succeed with the same status, or the copy would come back without what clients were told of;
    unless that is `lost`, and an operator knows.
    """
    each = (digests[start : start + DIGEST_BYTES] for start in range(0, len(digests), DIGEST_BYTES))
    return b"".join(_excused(digest, lost=lost) for digest in each)


def excused_successes(digests: bytes, *, lost_too: bool) -> list[int]:
    """Return where among the digests a success has only its status left; with `lost_too`, also where it is UNKNOWN."""
    if _ONLY_STATUS not in digests:
        return []  # as nearly always, and this is asked for each answer
    each = (digests[start : start + DIGEST_BYTES] for start in range(0, len(digests), DIGEST_BYTES))
    bare = ((at, status_of(digest)) for at, digest in enumerate(each) if digest.endswith(_ONLY_STATUS))
    return [at for at, status in bare if 200 <= status < 400 or (lost_too and not status)]


def _excused(digest: bytes, *, lost: bool) -> bytes:
    if broke_off(digest) and not lost:
        return digest  # or it would count in one form in a retrial, and in another in the replays after that
    if is_error(digest) or digest == NOT_EXECUTED or not lost:
        return _only_status(digest)
    return UNKNOWN


def _only_status(digest: bytes) -> bytes:
    statuses = digest[_STATUSES] if digest.startswith(_RETRIAL) else b""
    return (digest[_STATUS] + _NO_FIELDS + statuses).ljust(DIGEST_BYTES, b"\0")


def of_other_requests(one: bytes, other: bytes) -> bool:
    """Say whether two runs of digests are of different logs. Some digests tell nothing of the request."""
    if one == other:
        return False  # as nearly always, and this is asked for each message
    starts = range(_REQUEST.start, min(len(one), len(other)), DIGEST_BYTES)
    pairs = ((one[start : start + 2], other[start : start + 2]) for start in starts)
    return any(here != there and _NO_REQUEST not in (here, there) for here, there in pairs)


def matches(ours: bytes, recorded: bytes) -> bool:
    """Say whether this copy's answer to a command agrees with the one on record."""
    return bool(count_until_set_aside(ours, recorded, matching_count(ours, recorded)))


def matching_count(one: bytes, other: bytes) -> int:
    """Return how many digests agree at the beginning of two runs."""
    length = min(len(one), len(other))
    if one[:length] == other[:length]:
        return length // DIGEST_BYTES
    for start in range(0, length, DIGEST_BYTES):
        if not _agree(one[start : start + DIGEST_BYTES], other[start : start + DIGEST_BYTES]):
            return start // DIGEST_BYTES
    return length // DIGEST_BYTES


def count_until_set_aside(own: bytes, agreed: bytes, count: int) -> int:
    """Return `count`, or the place before that where a copy has executed what is set aside, and forgot the answer."""
    starts = range(0, count * DIGEST_BYTES if UNKNOWN in own else 0, DIGEST_BYTES)
    kept = (at for at in starts if own.startswith(UNKNOWN, at) and agreed.startswith(NOT_EXECUTED, at))
    return next(kept, count * DIGEST_BYTES) // DIGEST_BYTES


def first_unheard_error(known: bytes, told: bytes) -> int | None:
    """Return the first place where a 5xx is `told`, and the `known` answer is missing or forgotten."""
    for start in range(0, len(told), DIGEST_BYTES):
        place = slice(start, start + DIGEST_BYTES)
        if known[place] in (b"", UNKNOWN) and any_server_error(told[place]):
            return start // DIGEST_BYTES
    return None


def _agree(one: bytes, other: bytes) -> bool:
    """Say whether two digests match. A part that one of them has lost, or was excused from, is not compared."""
    if one == other or UNKNOWN in (one, other):
        return True
    if one == _only_status(one) or other == _only_status(other):
        return _only_status(one) == _only_status(other)
    if one[_STATUS] != other[_STATUS] or one[_BODY] != other[_BODY] or _lead_apart(one, other):
        return False
    return _lacks_fields(one) or _lacks_fields(other)


def largest_side(answers: list[bytes]) -> int:
    """Return how many copies gave the most frequent first answer, or may go with it; 0 unless two answers differ."""
    counts = Counter(digests[:DIGEST_BYTES] for digests in answers)
    joining = counts.pop(UNKNOWN, 0)
    return max(counts.values()) + joining if len(counts) > 1 else 0


def told_by_majority(told: Collection[bytes], majority: int) -> bytes:
    """Return leading digests that so many agree on. More may follow, so the caller asks again after these.

    If a majority has forgotten an answer, and nobody tells one, UNKNOWN is agreed.
    """
    if len(told) >= majority and len(alike := {*told}) == 1:
        return alike.pop()
    counts = Counter(digests[:DIGEST_BYTES] for digests in told)
    forgotten = counts.pop(UNKNOWN, 0)
    digest, count = max(counts.items(), key=lambda item: item[1], default=(UNKNOWN, forgotten))
    if count < majority:
        return b""
    longest = sorted((digests for digests in told if digests.startswith(digest)), key=len, reverse=True)[:majority]
    run = longest[-1] if all(digests.startswith(longest[-1]) for digests in longest) else digest
    return _until_remembered(run, told) if UNKNOWN in run else run


def _until_remembered(run: bytes, told: Collection[bytes]) -> bytes:
    """Cut a run of digests before the first UNKNOWN for which a copy has told an answer."""
    for start in range(0, len(run), DIGEST_BYTES):
        at = slice(start, start + DIGEST_BYTES)
        if run[at] == UNKNOWN and any(digests[at] not in (b"", UNKNOWN) for digests in told):
            return run[:start]
    return run


def may_have_other_majority(told: Collection[bytes], digest: bytes, majority: int, *, may_yet_tell: bool) -> bool:
    """Say whether another answer than `digest` is told, or may yet be, and has a majority with those who tell none."""
    silent = sum(one in (b"", UNKNOWN) for one in told)
    others = Counter(one for one in told if one and not _agree(one, digest))
    return (bool(others) or may_yet_tell) and max(others.values(), default=0) + silent >= majority


class Ledger:
    """Digests of consecutive answers, from index `first` to `last`."""

    def __init__(self, first: Index, digests: bytes = b"") -> None:
        self.first = first
        self.last = first + len(digests) // DIGEST_BYTES - 1
        """The last index held; `first - 1` if there is none."""
        self._data = bytearray(digests)

    def get(self, index: Index) -> bytes:
        """Return the digest at `index`; UNKNOWN where none is held."""
        start = (index - self.first) * DIGEST_BYTES
        return bytes(self._data[start : start + DIGEST_BYTES]) if self.first <= index <= self.last else UNKNOWN

    def server_errors(self, first: Index, last: Index) -> dict[Index, int]:
        """Return the statuses from `first` to `last` that are 5xx."""
        statuses = ((index, status_of(self.get(index))) for index in range(first, last + 1))
        return {index: status for index, status in statuses if status >= 500}

    def first_error(self, first: Index) -> Index:
        """Return the first command from there on that may have had no effect; 0 if there is none."""
        held = range(max(first, self.first), self.last + 1)
        return next((index for index in held if is_error(self.get(index))), 0)

    def run(self, first: Index, last: Index) -> bytes:
        """Return the digests from `first`, which is not before the first one held, up to `last` or the end."""
        assert first >= self.first, (first, self.first)
        if first > last or first > self.last:
            return b""
        return bytes(self._data[(first - self.first) * DIGEST_BYTES : (last + 1 - self.first) * DIGEST_BYTES])

    def names_other_request(self, index: Index, request_id: bytes) -> bool:
        """Say whether the answer at `index` is seen to be to another request. Not all digests tell."""
        return self.get(index)[_REQUEST] not in (_NO_REQUEST, _nonzero(request_id))

    def last_answer_to(self, request_ids: Iterable[bytes], after: Index) -> Index:
        """Return how far the answers after an index are seen to be to these requests. Not all digests tell.

        A 5xx does not, but it counts unless an earlier digest names another request: its client may have sent the
        request again. If it was to another request, the one that is left out for it was never chosen there.
        """
        last = after
        for index, request_id in enumerate(request_ids, after + 1):
            if self.names_other_request(index, request_id):
                break
            digest = self.get(index)
            if digest[_REQUEST] != _NO_REQUEST or is_error(digest):
                last = index
        return last

    def put(self, first: Index, digests: bytes) -> None:
        """Write digests from `first` on, in place of what is there and beyond the end."""
        assert self.first <= first <= self.last + 1, (first, self.first, self.last)
        start = (first - self.first) * DIGEST_BYTES
        self._data[start : start + len(digests)] = digests
        self.last = self.first + len(self._data) // DIGEST_BYTES - 1

    def cut(self, last: Index) -> None:
        """Drop what comes after `last`."""
        self.last = max(self.first - 1, min(self.last, last))
        del self._data[(self.last + 1 - self.first) * DIGEST_BYTES :]

    def forget(self, last: Index) -> None:
        """Drop what comes before and at `last`."""
        if last >= self.first:
            del self._data[: (last + 1 - self.first) * DIGEST_BYTES]
            self.first, self.last = last + 1, max(self.last, last)
