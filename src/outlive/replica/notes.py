"""The log read ahead of the applier, for what replicas tell each other there.

A *note* is a command for the replicas and not for the service. It is ordered as any other, and takes an index. What it
says may concern a command before it, so it has to be known before that is executed, or executed again.

The same reading tells who votes at which index.
"""

import asyncio
import bisect
from collections.abc import Callable
from typing import Literal, NamedTuple, Protocol

import msgspec

from outlive.ordering import Delivered, Ordering
from outlive.types import Command, Index, Membership, ReplicaId, Slot, founding
from outlive.wire import decode_batch

MARK = b"\0outlive\0"
"""The head of a note. No request can have it, nor its empty method."""
FOR_EVER: Index = 1 << 62
NEVER = b""
"""In a report, in place of a digest: the copy gave no answer, and promises to give none unless a majority has.
Elsewhere the same empty value only means that no answer is known, which is no promise."""

Cause = Literal["ended", "silent", "differs", "operator", "ends later", "alone"]
"""Why there is a dead letter.

    ended, silent   the command ended the service or its connection, or took too long, and is set aside
    differs         the copies answer differently, and all writes are refused
    operator        an operator has set it aside
    ends later      most copies answered it, and the service ends at it or soon after, at some or all (see `inquest`)
    alone           a lone copy can't give the agreed answer again, and stays away
"""


class Report(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """One replica's last word about a command: `answer` is the digest of the only one it gave, or NEVER."""

    index: Index
    replica: ReplicaId
    answer: bytes
    cause: Cause
    parts: dict[str, bytes] = {}
    """Short hashes of the answer's parts, to name the one that differs."""
    kind: bytes = b""
    """Tells which fields its digests leave out; empty in notes of earlier builds."""


class SetAside(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """An operator's decision about a command that is undecided, or that ends the service after its answer."""

    index: Index
    has_retrial: bool = False
    """What follows the command is compared anew (see `retrials`). Notes of earlier builds have no such answer."""
    replaces_ruling: bool = False
    """It stands for a ruling that was lost in a rescue. Later answers were agreed without the command, so they bind."""


class Unrepeatable(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A copy can't give the agreed answer to a command, not even after it was rebuilt."""

    replica: ReplicaId
    index: Index
    request: bytes
    """Its head."""
    differing: str
    undone: bool = False
    """It succeeded, and has another status now: what clients were told of may be gone."""
    equal_until: Index = FOR_EVER
    """A drill found that stored states have parted: snapshots after this index hold what is not the same everywhere."""
    body: bytes = b""
    """Of the request."""
    again: bool = False
    """Its sender knew that the command's letter had been dropped. Otherwise such a note is late, and is ignored."""
    time_ms: int = 0
    """Of the request; 0 if no single one is to blame."""
    majority_is_wrong: bool = False
    """The agreed answer is the one that came of missing state (`recheck`). So this one copy's word stops writes."""
    compared_with: ReplicaId | None = None
    """The other copy, if a drill found the difference."""

    @property
    def since(self) -> Index:
        """From this command on, copies may hold different states."""
        return min(self.index, self.equal_until + 1)


class Resume(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """The dead letter at `index` is dealt with; if writes were refused because of it, they go on."""

    index: Index
    for_good: bool = True
    """Late complaints about this command are ignored. Not if one copy alone failed at it: others may yet. If they did
    so before this note and writes are refused, it has no effect."""
    force: bool = True
    """Writes go on even if most copies have failed at an acknowledged write. The default is for notes that earlier
    builds wrote: they must have the same effect in a replay."""


Note = Report | SetAside | Unrepeatable | Resume
_encode = msgspec.msgpack.Encoder().encode
_decoder = msgspec.msgpack.Decoder(Note)


def note_command(note: Note, request_id: bytes, stamp: Index, time_ms: int) -> Command:
    """Return the command that carries a note."""
    return Command(request_id, stamp, time_ms, 0, b"", b"", MARK, _encode(note))


def note_of(command: Command) -> Note | None:
    """Return what a command tells the replicas; None if it is a client's."""
    return _decoder.decode(command.body) if command.is_note else None


class Electorate(NamedTuple):
    """Whose answers count."""

    voters: tuple[ReplicaId, ...]

    @property
    def majority(self) -> int:
        """How many of them decide."""
        return len(self.voters) // 2 + 1


class ReadLog(Protocol):
    """What was read of the log."""

    @property
    def known(self) -> Index:
        """It was read up to here."""
        ...

    @property
    def version(self) -> int:
        """Of the last membership that was read."""
        ...

    @property
    def electorate(self) -> Electorate:
        """Whose answers count, up to there."""
        ...

    def electorates_since(self, index: Index) -> list[Electorate]:
        """Return who voted when a command was ordered, and since."""
        ...

    @property
    def trimmed(self) -> Index:
        """Commands up to here are gone from the log, and never executed again."""
        ...


class LogAhead:
    """Reads the log as it grows. `on_note` is given each note and its index, `on_news` is told of each part read.

    A newcomer does not know who founded the cluster. The first change of members tells, and there is one, its own
    coming. Before it has come to that, it knows nothing of the log: it could not judge notes as the others did.
    """

    def __init__(self, ordering: Ordering) -> None:
        self.on_begin: Callable[[], None] = lambda: None
        self.on_note: Callable[[Index, Note], None] = lambda index, note: None
        self.on_news: Callable[[], None] = lambda: None
        self.known: Index = 0
        """The log was read up to here."""
        self._ordering = ordering
        self._loop = asyncio.get_running_loop()
        self._since = self._read = -1
        self._electorates = [(1, Electorate(()))]
        """From which index on who votes."""
        self._membership = founding({})
        """The last that was read."""
        self._unjudged: list[Delivered] = []
        """Notes from before the first change of members, while it is not known who voted until then."""

    def restart(self, point: Slot, index: Index, membership: Membership) -> None:
        """The applier goes on from here: read from here on, unless that was done.

        So most rebuilds read no note again, and do not repeat what came of one, such as a drop of snapshots.
        """
        if not 0 <= self._since <= point <= self._read:
            self._since = self._read = point
            self.known = index
            self._electorates = [(index + 1, Electorate(membership.voters))]
            self._membership = membership
            self._unjudged = []
            self.on_begin()
        self.look()

    def look(self) -> None:
        """Read what is new; a long part in several turns of the event loop."""
        if self._read < self._ordering.base.slot:
            return  # the applier will begin with a snapshot
        entries = self._ordering.entries(self._read)
        for entry in entries:
            self._read = entry.point
            self._look_at(entry)
        if entries:
            self.on_news()
            if not self.caught_up:
                self._loop.call_soon(self.look)

    @property
    def point(self) -> Slot:
        """The slot that was read last, or is being read."""
        return self._read

    @property
    def trimmed(self) -> Index:
        """Commands up to here are gone from the log."""
        return self._ordering.base.index

    @property
    def caught_up(self) -> bool:
        """Whether all of the log that is known here was read."""
        return self._read >= self._ordering.point

    @property
    def version(self) -> int:
        """Of the last membership that was read."""
        return self._membership.version

    @property
    def electorate(self) -> Electorate:
        """Whose answers count, for all of the log that was read: those who vote now, for the others may be gone."""
        return self._electorates[-1][1]

    def electorates_since(self, index: Index) -> list[Electorate]:
        """Return who voted when the command at `index` was ordered, and since; none if it was not read."""
        if not self._electorates[0][0] <= index <= self.known:
            return []
        if index >= self._electorates[-1][0]:
            return [self.electorate]
        ends = [first for first, _ in self._electorates[1:]] + [FOR_EVER]
        return [electorate for (_, electorate), end in zip(self._electorates, ends, strict=True) if index < end]

    def command_at(self, index: Index) -> Command | None:
        """Return a command from the log; None if that starts after it, or was not read so far."""
        ordering = self._ordering
        slots = range(ordering.base.slot + 1, self._read + 1)
        place = bisect.bisect_left(slots, index, key=lambda slot: ordering.base_at(slot).index)
        if index <= self.trimmed or place == len(slots):
            return None
        entry = ordering.entries(slots[place] - 1)[0]
        return decode_batch(entry.batch)[index - entry.first_index]

    def _look_at(self, entry: Delivered) -> None:
        membership, entries = Membership.of(entry.batch), [entry]
        if not self._membership.voters:
            if membership is None and MARK not in entry.batch.payload:
                return
            self._unjudged.append(entry)
            if membership is None:
                return
            entries, self._unjudged = self._unjudged, []
            self._electorates = [(self._electorates[0][0], Electorate(membership.before))]
        for one in entries:
            self._take(one)
        if membership is not None and membership.follows(self._membership):
            self._membership = membership
            self._electorates.append((entry.first_index, Electorate(membership.voters)))

    def _take(self, entry: Delivered) -> None:
        self.known = entry.first_index + entry.batch.size - 1
        if entry.batch.size and MARK in entry.batch.payload:
            for index, command in enumerate(decode_batch(entry.batch), entry.first_index):
                note = note_of(command)
                if note is not None:
                    self.on_note(index, note)
