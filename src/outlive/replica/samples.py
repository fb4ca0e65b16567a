"""Sample reads: a few that clients have sent lately, to see whether a restored service answers as the saved one did.

Comparing exports can't show what an export leaves out. `JSON.stringify` makes `{}` of every Map, and integer keys come
back from JSON as strings: either service gives out the very bytes that it was given, and has lost its data.

So a snapshot holds some reads with the digests of their answers. Replicas tell each other which reads they have seen,
or a copy without clients would have none. A `contract` service gets no sample reads (`ops/compose.py` says why).

    a read is in       since                                   until                          after a rebuild
    `_untold`          a client got 200 for it                 the peers are told             it stays
    `_recent`          it was told, heard, or in a restore     newer come, or it is unsteady  a restore adds its own
    `_pinned`          it has shown lost state                 it gets no answer              it stays
    `_unanswered`      it got no answer at a checkpoint        newer ones come                no restore adds it
    `fatal`            the service kept failing soon after it  a client gets 200 for it       it is not sent

A read that gets no answer is given up at once. `fatal` is for those that the service answers, and fails soon after.
The first three are sampled. Only snapshots outlast the sidecar, and `misread`, which names the pinned one.
"""

import asyncio
import contextlib
import errno
import math
import re
import socket
import time
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

import msgspec
import structlog

from outlive import limits
from outlive.addresses import split_address
from outlive.protocols.canonical import read_bytes
from outlive.protocols.fields import HttpLimits
from outlive.protocols.responses import BadResponse, ResponseParser
from outlive.replica.answers import TRY_LATER
from outlive.replica.calls import SERVER_TIMEOUT_SECONDS_MIN
from outlive.replica.difference import Difference, with_sorted_keys
from outlive.replica.drivers import PIECE_BYTES
from outlive.replica.fatal_reads import FatalReads
from outlive.replica.letters import MISSING_STATE, request_line
from outlive.storage.manifest import HASH_BYTES, Sample, chunk_hash
from outlive.storage.snapshot_file import Snapshot
from outlive.types import Call, Index, Outcome

log = structlog.get_logger(room="replica")

ANSWER, KEY_ORDER, NO_ANSWER = "its answer", "the order of its keys", "which gets no answer"
GIVEN_UP = "a read that a client once sent got no answer at a checkpoint, so it is no longer a sample"
GIVEN_UP_HINT = "if that request ends the service, mend it; until then, name it with --snapshot-ignore"
_TURNED_AWAY = (302, 303, 307, 401, 403, 429)
"""A session may have expired since, which says nothing of the state."""
_NOT_UP = (0, 502, 503, 504)
_LEFT_OUT = re.compile(rb"^(?:accept-encoding|if-[\w-]*(?:match|since)):.*\n", re.IGNORECASE | re.MULTILINE)
"""gzip writes the time into what it packs. A condition may go by a file's time, which a restore does not keep."""
_CONTENT_TYPE = re.compile(rb"^content-type:([^;\r]*)", re.IGNORECASE | re.MULTILINE)
_NOT_SENT = (0, b"not sent")
"""Nobody listens, or a stranger does. Only `take` tells that from no answer."""
_MALFORMED = Outcome(502, b"", b"")
"""What a client gets for an answer that is malformed or too large. The service lives."""


class Probed(NamedTuple):
    """The answer to a read, by a digest in which the order of keys does not count."""

    status: int
    digest: bytes


UNANSWERED = Probed(0, b"")
PUT_OFF = Probed(503, b"")
"""Any answer that says to try again later. It tells nothing of the state."""


class Samples:
    """Sample reads of the service at `address`, but for those that a pattern in `ignored` names.

    `is_read` says by its head whether a GET changes nothing. A read of an earlier version may be a write now.
    """

    def __init__(
        self, address: str, ignored: Sequence[str] = (), is_read: Callable[[bytes], bool] = lambda head: True
    ) -> None:
        self.is_port_shared: Callable[[], bool] = lambda: False
        """Whether a stranger listens there: `ChildService.is_port_shared`. A read has the cookies of a client."""
        self.fatal = FatalReads()
        self.gave_up_at = -math.inf
        """When a read last ran out of time, ours or the server's. Its handler may still be at work, and hold a lock."""
        self._address = split_address(address)
        self._ignored = ignored
        self._is_read = is_read
        self._recent: dict[bytes, bytes] = {}
        """Heads by their request line, the newest last."""
        self._untold: dict[bytes, bytes] = {}
        self._pinned = b""
        self._unanswered: dict[bytes, bytes] = {}
        self.given_up = 0
        """How often a read got no answer at a checkpoint. The next one does without it."""

    def note(self, call: Call) -> None:
        """Remember a read that a client got 200 for."""
        if call.method == b"GET" and not call.body:
            _keep(self._untold, call.head)

    def news(self) -> tuple[bytes, ...]:
        """Return the reads that peers have not been told of."""
        heads, self._untold = tuple(self._untold.values()), {}
        self.hear(heads)
        return heads

    def hear(self, heads: Iterable[bytes]) -> None:
        """Remember reads that clients have sent, as a peer tells."""
        for head in heads:
            self.fatal.let_through(_line(head))
            _keep(self._recent, head)

    def inherit(self, snapshot: Snapshot) -> None:
        """Remember the reads of a snapshot that is restored, or the next one would have none."""
        for sample in reversed(snapshot.manifest.samples):  # it has the newest first
            if _line(sample.head) not in self._unanswered:
                _keep(self._recent, sample.head)

    def pin(self, head: bytes) -> None:
        """Keep sampling a read that has shown lost state, even if no client sends it again: the mend may be wrong."""
        self._pinned = head

    def take(self, index: Index) -> tuple[Sample, ...]:
        """Return the reads that the service, which rests at `index`, answers the same twice. Blocks.

        At most one is given up: the first that gets no answer, or the last before the service is gone. The next
        checkpoint needs the others: without them, a deploy would go ahead from an export that forgets state.
        """
        samples, until = [], time.monotonic() + limits.SAMPLING_SECONDS_MAX
        last_sent = blamed = b""
        for head in dict.fromkeys([self._pinned, *reversed((self._recent | self._untold).values())]):
            if not head or not self._may_ask(head) or time.monotonic() > until:
                continue
            request = read_bytes(head, index, b"")
            if (first := self._ask(request, limits.SAMPLE_SECONDS_MAX)) == _NOT_SENT:
                blamed = blamed or last_sent
                break
            last_sent = head
            status, digest = self._ask(request, limits.SAMPLE_SECONDS_MAX) if first[0] == 200 else first
            if status == 200 and first == (status, digest):
                samples.append(Sample(head, digest))
            elif not status:
                blamed = blamed or head
            elif not blamed and head != self._pinned:
                self._recent.pop(_line(head), None)  # its answer varies, or is no 200 any more
        if blamed:
            self._give_up(blamed)
        return tuple(samples)

    def _give_up(self, head: bytes) -> None:
        """It may hang the service, or end it, now that what it asks for is deleted."""
        log.warning(GIVEN_UP, request=request_line(head), hint=GIVEN_UP_HINT)
        self.given_up += 1
        self._pinned = b"" if head == self._pinned else self._pinned
        self._recent.pop(_line(head), None)
        self._untold.pop(_line(head), None)
        _keep(self._unanswered, head)

    async def wrong_read(self, snapshot: Snapshot, is_dying: Callable[[], bool]) -> Difference | None:
        """As `differing`, but what a dying service gave is no answer: it may be cut off, or an empty new worker's."""
        read = await asyncio.to_thread(self.differing, snapshot)
        return msgspec.structs.replace(read, at=NO_ANSWER) if read and is_dying() else read

    def differing(self, snapshot: Snapshot) -> Difference | None:
        """Return the first of a snapshot's reads that the service now gives another answer to. Blocks."""
        loaded_by = time.monotonic() + limits.WARM_UP_SECONDS
        for head, expected in snapshot.manifest.samples:
            if not self._may_ask(head):
                continue
            request = read_bytes(head, snapshot.index, b"")
            status, digest = self._ask_once_loaded(request, limits.STATE_SILENCE_SECONDS_MAX, loaded_by)
            digest = digest[: len(expected)]  # an older snapshot has no hash of the type
            if status not in _TURNED_AWAY and (status, _exact(digest)) != (200, _exact(expected)):
                reordered = status == 200 and digest[HASH_BYTES:] == expected[HASH_BYTES:]
                at = KEY_ORDER if reordered else NO_ANSWER if status in _NOT_UP else ANSWER
                place = place_of(head, at, is_sample=True)
                if not self._is_ignored(place):
                    return place
        return None

    def _ask_once_loaded(self, request: bytes, seconds: float, loaded_by: float) -> tuple[int, bytes]:
        """A service that has just started may say 503. That tells nothing of its state yet."""
        while True:
            status, digest = self._ask(request, seconds)
            if status != 503 or time.monotonic() > loaded_by:
                return status, digest
            time.sleep(limits.SWEEP_SECONDS)

    def probe(self, heads: Sequence[bytes], index: Index, seconds: float) -> list[Probed | None]:
        """Return the answers to reads, up to the first that is UNANSWERED: that may have ended the service. Blocks."""
        answers, loaded_by = [], time.monotonic() + limits.WARM_UP_SECONDS
        for head in heads:
            request = read_bytes(head, index, b"")
            answers.append(self._steady_answer(request, seconds, loaded_by) if self._may_ask(head) else None)
            if answers[-1] == UNANSWERED:
                break
        return answers

    def _steady_answer(self, request: bytes, seconds: float, loaded_by: float) -> Probed | None:
        """Return None if the answer varies."""
        status, digest = first = self._ask_once_loaded(request, seconds, loaded_by)
        if status and status in _NOT_UP + TRY_LATER:
            return PUT_OFF
        steady = status != 200 or all(self._ask(request, seconds) == first for _ in range(2))
        return Probed(status, digest[HASH_BYTES:] if status == 200 else b"") if steady else None

    def _may_ask(self, head: bytes) -> bool:
        is_barred = self.fatal.is_held_back(_line(head)) or self._is_ignored(place_of(head))
        return self._is_read(head) and not is_barred

    def _is_ignored(self, place: Difference) -> bool:
        return any(map(place.is_within, self._ignored))

    def _ask(self, request: bytes, seconds: float) -> tuple[int, bytes]:
        """Return the status and a digest of body and type; status 0 if there is no answer in time."""
        began_at = time.monotonic()
        try:
            was_shared = self.is_port_shared()  # the stranger may stop listening as soon as it has accepted us
            with socket.create_connection(self._address, seconds) as connection:
                if was_shared or self.is_port_shared():
                    return _NOT_SENT
                self.fatal.sending(_line(request))
                connection.sendall(_LEFT_OUT.sub(b"", request))
                answer = _receive(connection, began_at + seconds)
        except ConnectionRefusedError:
            return _NOT_SENT
        except (OSError, BadResponse) as error:
            if isinstance(error, OSError) and error.errno in (errno.EMFILE, errno.ENFILE):
                raise  # our own lack of descriptors says nothing about the read
            if time.monotonic() - began_at >= min(seconds, SERVER_TIMEOUT_SECONDS_MIN):
                self.gave_up_at = time.monotonic()
                log.warning("a sample read got no answer in time", request=request_line(request))
            return 0, b""
        return answer.status, _digest(answer.body, _media_type(answer.head))


def _receive(connection: socket.socket, deadline: float) -> Outcome:
    """Read an answer by the rules of the front. Raises OSError if it is late, and BadResponse if it breaks off."""
    parser = ResponseParser(HttpLimits())
    parser.expect(b"GET")
    while (seconds := deadline - time.monotonic()) > 0:
        connection.settimeout(seconds)
        if not (data := connection.recv(PIECE_BYTES)):
            return parser.eof() or _MALFORMED
        try:
            if answer := parser.feed(data):
                return answer
        except BadResponse:
            return _MALFORMED
    raise TimeoutError


def _media_type(head: bytes) -> bytes:
    """Snapshots hold the hash of it, so the default has to stay."""
    found = _CONTENT_TYPE.search(head)
    media_type = found[1].strip().lower() if found else b""
    return media_type if media_type.count(b"/") == 1 else b"text/plain"


def _line(head: bytes) -> bytes:
    return head.partition(b"\r")[0]


def _keep(heads: dict[bytes, bytes], head: bytes) -> None:
    line = _line(head)
    heads.pop(line, None)
    heads[line] = head
    for oldest in [*heads][: -limits.SAMPLES_MAX]:
        heads.pop(oldest, None)


def _digest(body: bytes, media_type: bytes) -> bytes:
    """Return three hashes: of the body, of that with sorted keys (an operator may ignore their order), and of its type.

    No other field counts. Those of a read may go by the clock or by a file's time, as Expires and ETag do.
    """
    in_order = body
    if len(body) <= limits.SAMPLE_JSON_BYTES_MAX:
        with contextlib.suppress(ValueError, RecursionError):
            in_order = with_sorted_keys(body)
    return chunk_hash(body) + chunk_hash(in_order) + chunk_hash(media_type)


def _exact(digest: bytes) -> bytes:
    """Return the hashes of body and type. An older snapshot may have another one for the same body with sorted keys."""
    return digest[:HASH_BYTES] + digest[2 * HASH_BYTES :]


def place_of(head: bytes, at: str = ANSWER, *, is_sample: bool = False) -> Difference:
    """Name a read without its query, which may hold a secret. A probe's head is dropped: no living copy may get it."""
    target = head.partition(b" HTTP/")[0].partition(b"?")[0]
    return Difference(target.decode(errors="replace"), at, MISSING_STATE, sample=head if is_sample else b"")
