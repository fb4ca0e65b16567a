"""The session table: what was executed, so that nothing is executed twice (P4).

Within the window that P4 promises, which commands it lets through follows from the log alone, so every replica
executes the same ones. Only the outcomes may differ: a copy that lost an answer, or left a failed command out, keeps a
placeholder for it. Windows are counted in index positions, never in time. A command is judged when its turn comes, not
when it is submitted, for only then is it certain what came before it.

What may have been forgotten is refused, not executed (Ongaro, "Consensus", §6.3: an expired session). An outcome goes
when it leaves the window or when there are too many bytes of them; its request id stays, as a bare tombstone. A command
that was submitted more than a window ago is refused too: the tombstone of its first execution may be gone. A client's
key may come back much later in a new submission, so `tombstones` holds those of keys for much longer.
"""

import itertools
import struct
from collections import deque
from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec

from outlive import limits
from outlive.errors import StorageBroken
from outlive.protocols.problems import problem
from outlive.replica.answers import NOT_EXECUTED
from outlive.replica.letters import Letter
from outlive.replica.tombstones import Tombstones
from outlive.types import Command, Index, Outcome, ReplicaId

OUTCOME_OVERHEAD_BYTES = 256
"""What a session costs beside its outcome's bytes; part of the agreed eviction rule, so it must not differ by replica.
"""


class Session(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A request id that had its turn, at which index, and what came of it: an answer, or a final refusal."""

    index: Index
    fingerprint: bytes
    outcome: Outcome
    weight: int
    """By which it is forgotten. It is less at a copy that has lost the answer, or ignores more of its fields.

    One copy may then answer a retry that another refuses as too old. Neither executes it: the tombstone stays."""


class Verdict(NamedTuple):
    """What to do with a command whose turn has come: execute it if `outcome` is None, else answer with that.

    the command                `outcome`             what else is set
    is executed                None                  nothing: this is EXECUTE
    is a repeat                the first answer      `replayed`
    reuses a key               KEY_REUSED            nothing
    may be a forgotten repeat  WINDOW_EXPIRED        nothing
    is set aside               the refusal           `final`, and as a rule `letter`
    is left out                FAILED_BEFORE         `final` and `digest`
    is a note                  see `Majority.heed`   `digest`, if it ends a retrial
    """

    outcome: Outcome | None
    replayed: bool = False
    """The outcome is that of an earlier execution."""
    final: bool = False
    """The outcome is what became of the request id: it is remembered, and a retry gets it too."""
    digest: bytes = NOT_EXECUTED
    """What is compared with the peers: the recorded failure of a command that is left out, or a retrial's answer."""
    letter: Letter | None = None
    """The command is set aside because of it."""

    @property
    def is_compared(self) -> bool:
        """Whether this leads to an answer that counts towards a majority. A report may have promised not to give it."""
        return self.outcome is None or self.digest != NOT_EXECUTED


EXECUTE = Verdict(None)


FAILED_BEFORE = problem(
    502,
    "failed_before",
    "The request failed when it was first executed",
    "it may have had an effect before it failed; to try again, use a new key",
)
KEY_REUSED = problem(
    422,
    "key_reused",
    "The Idempotency-Key was used for another request",
    "send a new key with a new request, or the same request with its key",
)
WINDOW_EXPIRED = problem(
    409,
    "dedup_window_expired",
    "The first answer to this request is no longer stored",
    "it may have been executed long ago and was not executed again; look at its effect before sending a new key",
)


Burial = tuple[Index, bytes]
"""Up to which index a request id is remembered."""


class _SessionSlice(msgspec.Struct, frozen=True, array_like=True, tag=0, forbid_unknown_fields=True):
    """Sessions by request id, oldest first."""

    rows: list[tuple[bytes, Session]]


class _BurialSlice(msgspec.Struct, frozen=True, array_like=True, tag=1, forbid_unknown_fields=True):
    """Tombstones of ids without a key, in the order in which they are forgotten."""

    rows: list[Burial]


class _KeySlice(msgspec.Struct, frozen=True, array_like=True, tag=2, forbid_unknown_fields=True):
    """A block of tombstones of keys."""

    ids: bytes


class _LetterSlice(msgspec.Struct, frozen=True, array_like=True, tag=3, forbid_unknown_fields=True):
    """Dead letters, oldest first, which commands had one that was dropped, and which copies stay away."""

    rows: list[Letter]
    dealt_with: list[Index] = []
    undone: dict[ReplicaId, Index] = {}


class _LeftOutSlice(msgspec.Struct, frozen=True, array_like=True, tag=4, forbid_unknown_fields=True):
    """Commands that were left out, and whose sessions are gone; oldest first."""

    rows: list[Index]


_Slice = _SessionSlice | _BurialSlice | _KeySlice | _LetterSlice | _LeftOutSlice
_slice_encoder = msgspec.msgpack.Encoder()
_slice_decoder = msgspec.msgpack.Decoder(_Slice)
_LENGTH = struct.Struct(">I")


class SessionTable:
    """Sessions by request id, oldest first, bounded by positions and by bytes."""

    def __init__(self) -> None:
        self._sessions: dict[bytes, Session] = {}
        self._order: deque[bytes] = deque()
        self._bytes = 0
        self._tombstones: dict[bytes, Index] = {}
        """Ids of commands without a key whose outcome is gone, with the index up to which they are remembered."""
        self._burials: deque[Burial] = deque()
        self._keys = Tombstones()
        """Clients' keys that were used and whose outcome is gone."""
        self._left_out: deque[Index] = deque()
        """Commands within the window that were left out, and whose sessions are gone. A drill has to leave them out
        too, and of a 4xx the ledger does not tell that."""
        self.letters: dict[Index, Letter] = {}
        """Dead letters, oldest first."""
        self.dealt_with: dict[Index, None] = {}
        """Those whose letters an operator has dropped, in that order: what is said of them later comes too late."""
        self.undone: dict[ReplicaId, Index] = {}
        """Whose copies fail a command that had succeeded: too many of them, and writes are refused."""

    def __len__(self) -> int:
        return len(self._sessions)

    def find(self, request_id: bytes) -> Session | None:
        """Return the session of a request id, if its outcome is still stored."""
        return self._sessions.get(request_id)

    def judge(self, index: Index, command: Command) -> Verdict:
        """Decide about the command at `index`, given everything before it.

        That it may be executed holds already before the answers to others are in: nothing but an execution of its own
        request id can change it.
        """
        session = self._sessions.get(command.request_id)
        if session is not None:
            if session.fingerprint != command.fingerprint:
                return Verdict(KEY_REUSED)
            return Verdict(session.outcome, replayed=True)
        buried = command.request_id in (self._keys if command.fingerprint else self._tombstones)
        if buried or command.stamp < index - limits.SESSION_WINDOW:
            return Verdict(WINDOW_EXPIRED)
        return EXECUTE

    def has_forgotten_answer(self, request_id: bytes) -> bool:
        """Say whether the request with this key has had its turn, and its outcome is no longer stored."""
        return request_id in self._keys

    def store(self, index: Index, command: Command, outcome: Outcome, shared_bytes: int = 0) -> None:
        """Remember an execution, and forget what its position or its size pushes out.

        `shared_bytes` is what the outcome counts for: see `Session.weight`. A large error is cut down here. A success
        comes cut down by `AnswerDigest.to_store`, which knows what is compared.
        """
        if outcome.status >= 400 and len(outcome.head) + len(outcome.body) > limits.REFUSAL_BYTES_KEPT:
            outcome = Outcome(outcome.status, b"", b"")
        weight = shared_bytes + OUTCOME_OVERHEAD_BYTES
        self._sessions[command.request_id] = Session(index, command.fingerprint, outcome, weight)
        self._order.append(command.request_id)
        self._bytes += weight
        while self._bytes > limits.SESSION_BYTES_MAX or self._oldest() <= index - limits.SESSION_WINDOW:
            self._evict()
        while self._burials and self._burials[0][0] <= index:
            del self._tombstones[self._burials.popleft()[1]]
        while self._left_out and self._left_out[0] <= index - limits.SESSION_WINDOW:
            self._left_out.popleft()

    @property
    def halt(self) -> Letter | None:
        """The dead letter because of which writes are refused, if there is one."""
        return next((letter for letter in self.letters.values() if letter.halts), None)

    def keep(self, letter: Letter) -> None:
        """Keep a dead letter, and forget the oldest if there are too many; never one whose drop changes anything."""
        self.letters[letter.index] = letter
        others = (index for index, old in self.letters.items() if not old.halts and index not in self.undone.values())
        if len(self.letters) > limits.LETTERS_MAX and (oldest := next(others, 0)):
            del self.letters[oldest]

    def drop(self, index: Index, *, for_good: bool = True) -> None:
        """Drop the dead letter of a command; see `Resume`."""
        self.letters.pop(index, None)
        self.undone = {replica: failed for replica, failed in self.undone.items() if failed != index}
        if for_good:
            self.dealt_with[index] = None
        if len(self.dealt_with) > limits.LETTERS_MAX:
            del self.dealt_with[next(iter(self.dealt_with))]

    def outcomes(self) -> dict[Index, Outcome]:
        """Return what came of each command that is remembered."""
        stored = {session.index: session.outcome for session in self._sessions.values()}
        return dict.fromkeys(self._left_out, FAILED_BEFORE) | stored

    def dump(self) -> Iterator[bytes]:
        """Copy the table now, and yield the copy in slices, to be encoded wherever the iterator is taken.

        Equal tables give equal slices. A slice ends at a multiple of SESSION_SLICE positions, so that tables at
        different indices have most of them in common.
        """
        letters = _LetterSlice([*self.letters.values()], [*self.dealt_with], self.undone.copy())
        return _slices(self._sessions.copy(), self._burials.copy(), self._keys.blocks(), letters, [*self._left_out])

    @classmethod
    def load(cls, data: Iterable[bytes]) -> SessionTable:
        """Return the table whose slices are in `data`, cut anywhere. Raises `StorageBroken` on nonsense."""
        table, keys = cls(), []
        try:
            for one in _framed(data):
                part = _slice_decoder.decode(one)
                if isinstance(part, _KeySlice):
                    keys.append(part.ids)
                else:
                    table._add(part)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise StorageBroken(f"session table of a snapshot does not decode: {error}") from error
        table._keys = Tombstones(keys)
        return table

    def _add(self, part: _SessionSlice | _BurialSlice | _LetterSlice | _LeftOutSlice) -> None:
        if isinstance(part, _SessionSlice):
            self._sessions.update(part.rows)
            self._order.extend(request_id for request_id, _ in part.rows)
            self._bytes += sum(session.weight for _, session in part.rows)
        elif isinstance(part, _LetterSlice):
            self.letters = {letter.index: letter for letter in part.rows}
            self.dealt_with = dict.fromkeys(part.dealt_with)
            self.undone = part.undone
        elif isinstance(part, _LeftOutSlice):
            self._left_out.extend(part.rows)
        else:
            self._tombstones.update((request_id, until) for until, request_id in part.rows)
            self._burials.extend(part.rows)

    def _oldest(self) -> Index:
        return self._sessions[self._order[0]].index

    def _evict(self) -> None:
        """Drop the oldest outcome; its id stays while a command that bears it could still pass for a new one."""
        request_id = self._order.popleft()
        session = self._sessions.pop(request_id)
        self._bytes -= session.weight
        if session.outcome == FAILED_BEFORE:
            self._left_out.append(session.index)
        if session.fingerprint:
            self._keys.add(request_id)
        else:
            until = self._tombstones[request_id] = session.index + limits.SESSION_WINDOW
            self._burials.append((until, request_id))


def _slices(
    sessions: dict[bytes, Session],
    burials: deque[Burial],
    keys: list[bytes],
    letters: _LetterSlice,
    left_out: list[Index],
) -> Iterator[bytes]:
    """Yield the table in slices, each with its length before it."""
    for _, rows in itertools.groupby(sessions.items(), lambda row: row[1].index // limits.SESSION_SLICE):
        yield _frame(_SessionSlice(list(rows)))
    for _, graves in itertools.groupby(burials, lambda row: row[0] // limits.SESSION_SLICE):
        yield _frame(_BurialSlice(list(graves)))
    for block in keys:
        yield _frame(_KeySlice(block))
    if letters.rows or letters.dealt_with or letters.undone:
        yield _frame(letters)
    if left_out:
        yield _frame(_LeftOutSlice(left_out))


def _frame(part: _Slice) -> bytes:
    data = _slice_encoder.encode(part)
    return _LENGTH.pack(len(data)) + data


def _framed(data: Iterable[bytes]) -> Iterator[memoryview]:
    """Cut a stream into what `_frame` made."""
    buffer = bytearray()
    for piece in data:
        buffer += piece
        while len(buffer) >= _LENGTH.size:
            end = _LENGTH.size + _LENGTH.unpack_from(buffer)[0]
            if len(buffer) < end:
                break
            yield memoryview(bytes(buffer[_LENGTH.size : end]))
            del buffer[:end]
    if buffer:
        raise StorageBroken("session table of a snapshot is cut short")
