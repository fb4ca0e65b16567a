"""A ledger that outlives the process: what was agreed, and what this copy answered since.

A copy that forgot its answers could tell others. And if all were started anew, with services that refuse everything
while they are loading, they would agree on the refusals: every write that was answered before would be gone.

Each change is appended to a file before anybody is told, without an fsync: what a process wrote, the kernel has. The
disk has it about a second later. After a power cut the last changes may be missing: what is there holds, but there may
have been more. Only a server error waits for the disk, and in state `contract` a 4xx. A replay may not give it again:
the request would succeed then, and could take the place of a write that was answered later. With
`answers = "first"`, a client may hear an answer before any of this.

Any other loss is damage, and the replica stays away. Together with one that was behind, it would agree on new answers.
To tell the two apart, the head says how long the file is, and how much of that was synced. It lies within one sector,
and is overwritten in place after each change.

    file      head, changes
    head      kind of digests, id of the page cache, `forgotten_until`, bytes written, bytes synced, CRC-32 of these
    change    CRC-32 of the rest, index up to which all is agreed, first index, number of digests, digests

There are five ways to write it:

    method             is called                           the file gets                  waits for the disk
    `write`            before answers are told             the changes                    if it `awaits_disk`
    `write_agreed`     before an answer leaves             also how far all is agreed     the same
    `write_and_sync`   before a snapshot or the like       the same                       always
    `sync`             each second, in a thread            nothing                        always
    `close`            at an orderly stop                  all anew, marked as complete   always
"""

import contextlib
import os
import struct
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

import structlog

from outlive.durable import fsync_path, replace_file
from outlive.errors import StorageBroken
from outlive.paths import exists
from outlive.replica.answers import (
    DIGEST_BYTES,
    FORMAT,
    Ledger,
    any_server_error,
    has_compared_fields,
    is_weakened,
    of_other_requests,
    only_location,
    without_fields,
)
from outlive.replica.other_log import outvoted, refuse_if_outvoted
from outlive.storage.page_cache import cache_id
from outlive.types import Index

log = structlog.get_logger(room="replica")

_HEAD = struct.Struct(">16s36sQQQ")
_OLD_HEAD = struct.Struct(">16s36sQ")
"""Earlier builds wrote no lengths, and no checksum."""
_CRC = struct.Struct(">I")
_CHANGE = struct.Struct(">QQI")
_CLOSED = bytes(36)
"""In place of the id of the page cache: all has reached the disk."""
_NOT_KNOWN = (1 << 64) - 1
_OUTDATED, OUTVOTED = ".outdated", ".outvoted"
_REJOIN = "let this replica rejoin as a new member; if most replicas say so, rescue one"


@dataclass
class _Lengths:
    """Of one file, in bytes. The next gets its own, so that a sync which is still under way can't vouch for it."""

    written: int
    synced: int
    synced_in_head: int


class KeptLedger(Ledger):
    """The ledger in the file at `path`. Digests there that are of another `kind` keep no field but a `Location`.

    `first_life` says that this replica has never run before.
    """

    def __init__(self, path: Path, kind: bytes, *, first_life: bool) -> None:
        super().__init__(1)
        self.agreed_at_start: Index = 0
        """All is agreed up to here, as far as the file tells."""
        self.agreed_on_disk: Index = 0
        """No power cut takes the agreed answers up to here."""
        self.forgotten_until: Index | None = 0 if first_life else None
        """This copy may have answered commands up to here and not know it; None while it is not known how far."""
        self._path = path
        self._outdated = path.with_suffix(_OUTDATED)
        """The file has this name while it can't be written: what it tells holds, but there was more."""
        self.outvoted = path.with_suffix(OUTVOTED)
        """The marker that says that these are answers to another log than most replicas have."""
        self.kind = kind
        self._cache = cache_id(path.parent).encode()
        self._changed: Index | None = None
        """The file tells something else from here on; None if it tells all."""
        self._anew = True
        """The file has to be written anew."""
        self.failure = ""
        """Why the file can't be written; empty while it can."""
        self._lengths = _Lengths(0, 0, 0)
        self.awaits_disk = False
        """The disk lacks something that it must have before anybody hears of it."""
        self._weakened: deque[Index] = deque()
        """Where an answer that is not agreed may be `is_weakened`."""
        self._load()
        self._marked = self.agreed_at_start

    def put(self, first: Index, digests: bytes) -> None:
        """Write digests from `first` on."""
        if first > self.last or self.run(first, first + len(digests) // DIGEST_BYTES - 1) != digests:
            super().put(first, digests)
            self._changed = min(self._changed or first, first)
            self.awaits_disk = self.awaits_disk or any_server_error(digests)

    def cut(self, last: Index) -> None:
        """Drop what comes after `last`."""
        if last < self.last:
            super().cut(last)
            self._changed = min(self._changed or self.last + 1, self.last + 1)

    def forget(self, last: Index) -> None:
        """Drop what comes before and at `last`."""
        super().forget(last)
        self._anew = True

    def refuse_other_request(self, index: Index, request_id: bytes) -> None:
        """Raise LogsDiffer if the answer at `index` was to another request than the log has there.

        A vote that this replica did not know to be chosen is overwritten by peers whose disks were set back. Comparing
        answers would not show that: a 5xx names no request, and a `contract` copy does not answer again.
        """
        if index <= self.last and self.names_other_request(index, request_id):
            raise outvoted(self.outvoted, f"this log lacks the request that was answered as command {index}")

    def first_weakened(self, agreed: Index) -> Index:
        """Return the first command after `agreed` that this copy has to answer anew before it has a vote; or 0."""
        weakened = self._weakened
        while weakened and not (weakened[0] > agreed and is_weakened(self.get(weakened[0]))):
            weakened.popleft()
        return weakened[0] if weakened else 0

    def may_tell(self, agreed: Index) -> Index:
        """Return the last answer that peers may hear. While this `awaits_disk`, it is an agreed one."""
        return agreed if self.awaits_disk else self.last

    def last_vote(self, agreed: Index) -> Index:
        """Return the last answer that may count."""
        return min(self.may_tell(agreed), (self.first_weakened(agreed) or self.last + 1) - 1)

    def contradicts(self, other: KeptLedger) -> bool:
        """Say whether two stopped replicas have agreed on answers to different requests."""
        first, last = max(self.first, other.first), min(self.agreed_at_start, other.agreed_at_start)
        return of_other_requests(self.run(first, last), other.run(first, last))

    def bound_forgotten(self, until: Index) -> None:
        """Learn how far this copy may have answered without knowing it."""
        self.forgotten_until = until
        self._anew = True

    def write(self, agreed: Index) -> None:
        """Have the file tell what is held here. If that fails, no new answer counts until it is written anew."""
        if self._changed is None and not self._anew and self._lengths.synced == self._lengths.synced_in_head:
            return
        anew = self._anew  # `sync` may set it meanwhile, in its thread, and an append must not clear that
        try:
            if anew:
                self._replace(agreed, self._cache)
            else:
                self._extend(self._change(agreed, self._changed) if self._changed else b"")
        except OSError as error:
            if not self.failure:
                log.error("answers can't be kept", file=str(self._path), why=error.strerror)
            self.failure = error.strerror or str(error)
            self._anew = self.awaits_disk = True
            self._put_aside()
        else:
            if anew:
                self._outdated.unlink(missing_ok=True)
                self._anew = False
            self.failure, self.awaits_disk, self._changed = "", False, None

    def _put_aside(self) -> None:
        """Raises StorageBroken if even that fails: the next start would take the file for all that was answered."""
        try:
            self._path.replace(self._outdated)
        except FileNotFoundError:
            return  # it is aside already, or was never written
        except OSError as error:
            raise StorageBroken(f"{error.strerror} - {self._path}", "mend the disk, or replace this replica") from error
        with contextlib.suppress(OSError):  # no new answer is told until the file is written anew
            fsync_path(self._path.parent)  # or a power cut may bring it back, with a head that says it is whole

    def write_agreed(self, agreed: Index) -> None:
        """As `write`, but write `agreed` for its own sake. A rescue keeps only the digests up to there."""
        if agreed != self._marked:
            self._marked, self._changed = agreed, self._changed or self.last + 1
        self.write(agreed)

    def write_and_sync(self, agreed: Index) -> None:
        """As `write`, but write `agreed` for its own sake, and wait for the disk."""
        self._changed, self.awaits_disk = self._changed or self.last + 1, True
        self.write(agreed)

    def sync(self, marked: Index = 0) -> None:
        """Have the disk take what was written; blocks. `marked` is what `write_agreed` was given before."""
        if self._lengths.synced < self._lengths.written and not self._anew:
            try:
                self._sync()
            except OSError as error:
                self._anew = True  # the kernel may have dropped what it could not write
                log.warning("answers may be forgotten in a power cut", file=str(self._path), why=error.strerror)
        if not self._anew:
            self.agreed_on_disk = max(self.agreed_on_disk, marked)

    def close(self, agreed: Index) -> None:
        """Have all reach the disk; it is the last that is written."""
        self.write(agreed)
        try:
            self.write_whole(agreed)
        except OSError as error:
            log.warning("answers may be forgotten in a power cut", file=str(self._path), why=error.strerror)

    def write_whole(self, agreed: Index) -> None:
        """Write the file anew, as one that a power cut can't shorten. Raises OSError."""
        self._anew = True  # nothing may be appended to that
        self._replace(agreed, _CLOSED)

    # --- the file ----------------------------------------------------------------------------------------------------

    def _replace(self, agreed: Index, cache: bytes) -> None:
        change = self._change(agreed, self.first)
        length = _HEAD.size + _CRC.size + len(change)
        replace_file(self._path, self._head(cache, length, length) + change, 0o600)
        self._lengths = _Lengths(length, length, length)

    def _extend(self, change: bytes) -> None:
        lengths = self._lengths
        end, synced = lengths.written + len(change), lengths.synced
        _append(self._path, lengths.written, change, self._head(self._cache, end, synced))
        lengths.written, lengths.synced_in_head = end, synced
        if self.awaits_disk:
            self._sync()

    def _sync(self) -> None:
        lengths = self._lengths
        written = lengths.written
        fsync_path(self._path)
        lengths.synced = written

    def _head(self, cache: bytes, written: int, synced: int) -> bytes:
        forgotten = _NOT_KNOWN if self.forgotten_until is None else self.forgotten_until
        head = _HEAD.pack(self.kind, cache, forgotten, written, synced)
        return head + _CRC.pack(crc32(head))

    def _change(self, agreed: Index, first: Index) -> bytes:
        digests = self.run(first, self.last)
        change = _CHANGE.pack(agreed, first, len(digests) // DIGEST_BYTES) + digests
        return _CRC.pack(crc32(change)) + change

    def _load(self) -> None:
        """Take what the file tells, up to where it ends or was not written wholly. Raises StorageBroken."""
        refuse_if_outvoted(self.outvoted)
        is_current = exists(self._path)
        try:
            data = (self._path if is_current else self._outdated).read_bytes()
        except FileNotFoundError:
            return
        kind, cache, forgotten, written, synced, start = _read_head(data)
        is_whole = is_current and cache in (_CLOSED, self._cache)
        end = self._load_changes(data, start)
        if end < (written if is_whole else synced):
            raise StorageBroken(f"damaged after byte {end} - {self._path}", _REJOIN)
        self.forgotten_until = forgotten if is_whole and end == len(data) and forgotten != _NOT_KNOWN else None
        if kind != self.kind:
            weakened = only_location if kind.startswith(FORMAT) else without_fields
            super().put(self.first, weakened(self.run(self.first, self.agreed_at_start)))
            for index in self._not_agreed(has_compared_fields):  # a peer may have counted them, and told its client
                super().put(index, weakened(self.get(index)))
                self.forgotten_until = None  # so the next answer there is not reported as the only one ever
        self._weakened = deque(self._not_agreed(is_weakened))

    def _not_agreed(self, fits: Callable[[bytes], bool]) -> list[Index]:
        indices = range(max(self.first, self.agreed_at_start + 1), self.last + 1)
        return [index for index in indices if fits(self.get(index))]

    def _load_changes(self, data: bytes, start: int) -> int:
        """Take the changes from byte `start` on that are whole; return where they end, or 0 if there is none."""
        place = start
        while len(data) >= place + _CRC.size + _CHANGE.size:
            (crc,) = _CRC.unpack_from(data, place)
            agreed, first, count = _CHANGE.unpack_from(data, place + _CRC.size)
            end = place + _CRC.size + _CHANGE.size + count * DIGEST_BYTES
            if crc32(data[place + _CRC.size : end]) != crc:
                break
            if place == start:
                super().forget(first - 1)
            super().put(first, data[end - count * DIGEST_BYTES : end])
            super().cut(first + count - 1)
            self.agreed_at_start, place = agreed, end
        return place if place > start else 0


def _read_head(data: bytes) -> tuple[bytes, bytes, int, int, int, int]:
    """Return its fields, and its length. A damaged head passes for an old one, but then no change is found after it."""
    if data.startswith(_CRC.pack(crc32(data[: _HEAD.size])), _HEAD.size):
        kind, cache, forgotten, written, synced = _HEAD.unpack_from(data)
        return kind, cache, forgotten, written, synced, _HEAD.size + _CRC.size
    kind, cache, forgotten = _OLD_HEAD.unpack_from(data.ljust(_OLD_HEAD.size))
    return kind, cache, forgotten, _OLD_HEAD.size, _OLD_HEAD.size, _OLD_HEAD.size


def refuse_if_missing(path: Path) -> None:
    """Raise StorageBroken if there is no file. A replica writes one before its log gets the first slot."""
    if not (exists(path) or exists(path.with_suffix(_OUTDATED))):
        raise StorageBroken(f"this replica has a log, but its record of answers is gone - {path}", _REJOIN)


class Held(NamedTuple):
    """The commands in the log of a rescued replica."""

    chosen: Index
    voted: Iterable[bytes] = ()
    """The request ids after that."""
    in_doubt: Iterable[tuple[Index, bytes]] = ()
    """Index and request id of those that may have taken the place of an answered one."""


def cut_file(path: Path, kind: bytes, held: Held, mark: Callable[[Index], None]) -> None:
    """Leave only agreed answers to the commands of a rescued replica in its file; none, if that is damaged or gone.

    Before that, `mark` is told of the first one that goes and may be a failure, or was to another request.
    """
    path.with_suffix(OUTVOTED).unlink(missing_ok=True)
    try:
        if held.chosen:
            refuse_if_missing(path)
        ledger = KeptLedger(path, kind, first_life=False)
    except StorageBroken as error:
        log.warning("all answers are dropped: a request that had failed may be executed now", why=error.what)
        mark(1)
    else:
        # One that is not agreed may be a failure of this copy alone.
        last = min(ledger.last_answer_to(held.voted, held.chosen), ledger.agreed_at_start)
        if other := next((index for index, request in held.in_doubt if ledger.names_other_request(index, request)), 0):
            last = min(last, other - 1)
            mark(other)
        if failure := ledger.first_error(last + 1):
            mark(failure)
        if ledger.first <= last:
            ledger.cut(last)
            ledger.forgotten_until = None
            ledger.write_whole(last)
            return
    for file in (path, path.with_suffix(_OUTDATED)):
        file.unlink(missing_ok=True)
    KeptLedger(path, kind, first_life=False).write_whole(0)


def _append(path: Path, end: int, change: bytes, head: bytes) -> None:
    """The head goes last, or a kill in between would look like damage."""
    descriptor = os.open(path, os.O_WRONLY)
    try:
        for place, data in ((end, change), (0, head)):
            done = 0
            while done < len(data):
                done += os.pwrite(descriptor, data[done:], place + done)
    finally:
        os.close(descriptor)
