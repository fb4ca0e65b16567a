"""SQLite databases with a write-ahead log: what is new is at the end of the log, so the database itself is not read.

Nothing is written to the database but pages from the log, once they are committed. An image that holds the log puts
them into its database itself, when SQLite begins the log anew (`fold`).

    log      header of 32 bytes, frames
    header   magic, version, page size, checkpoint number, two salts, two checksums
    frame    page number, size of the database in pages if the frame ends a transaction or 0, both salts, two checksums,
             and the page

Frames bear the salts of the header that they belong to. What comes after the last commit may be overwritten, by
another transaction. (SQLite's "File Format", section 4.) Some frames lack their salts until the commit. After a large
savepoint was rolled back, some releases commit them so, and put them into the database like any others.

A frame that ends a transaction does not show that it is committed: its page comes in a second write, and until then old
bytes may lie there. SQLite tells of a commit in the wal-index, `-shm`, once all of it is written ("WAL-mode File
Format", section 2).
"""

import contextlib
import fcntl
import os
import stat
import struct
from typing import NamedTuple

from outlive import limits
from outlive.files.changes import Change, Folded, Path, Size, Write

LOG = b"-wal"
"""What the name of a log has behind that of its database."""
HEADER = struct.Struct(">8I")
FRAME = struct.Struct(">6I")
_INDEX = struct.Struct("=16xI12x8s8x")
"""The wal-index begins with this twice: how many frames are committed, in the machine's byte order, and their salts."""
_SHARED_BYTE = 0x40000002
"""Of the database: the first of those that a reader locks ("File Format", section 1.4)."""
_LOCK = struct.Struct("hhqqi4x")
"""`struct flock`, see fcntl(2)."""
_MAGIC = (0x377F0682, 0x377F0683)
_PAGE_SIZES = frozenset(2**power for power in range(9, 17))
"""A client may have uploaded the file, with a size at which our offsets would overflow."""


class _Header(NamedTuple):
    page_bytes: int
    checkpoint: int
    salts: tuple[int, int]

    @classmethod
    def read(cls, log: int) -> _Header | None:
        """Return what the log begins with; None if it is empty, or no log."""
        data = os.pread(log, HEADER.size, 0)
        if len(data) < HEADER.size:
            return None
        magic, _, page_bytes, checkpoint, *salts, _, _ = HEADER.unpack(data)
        is_log = magic in _MAGIC and page_bytes in _PAGE_SIZES
        return cls(page_bytes, checkpoint, (salts[0], salts[1])) if is_log else None

    @property
    def frame_bytes(self) -> int:
        return FRAME.size + self.page_bytes

    def owns(self, frame: bytes, *, committed: bool) -> bool:
        """Say whether these bytes begin a frame of this log. Without salts, it may be what a rollback has left."""
        if len(frame) < FRAME.size:
            return False
        number, _, *salts, _, _ = FRAME.unpack_from(frame)
        return tuple(salts) == self.salts or (committed and number > 0 and not any(salts))

    def follows(self, old: _Header) -> bool:
        """Say whether a log began anew with nothing else since `old`."""
        return self.page_bytes == old.page_bytes and self.salts[0] == (old.salts[0] + 1) % 2**32


class WalFollower:
    """Follows a log, which is open as `log`, until `close`. At first the image has the same of it and of its database.

    `place` is where the database is.
    """

    def __init__(self, database: Path, place: bytes, log: int, header: _Header) -> None:
        self._database = database
        self._place = place
        self._log = log
        self._header = header
        self._committed = HEADER.size + self._count_committed() * header.frame_bytes
        """Nothing before this place changes any more, unless the log begins anew."""
        self._rest = [] if self._is_long(header, self._committed) else self._frames()
        """Frames that were told of the place after that."""
        self._last = self._last_committed()
        self.is_unsound = self._lacks_salts(HEADER.size)
        """SQLite can't recover all that this log has committed: only the database has that, after a checkpoint."""

    def close(self) -> None:
        """Let go of the log."""
        os.close(self._log)

    def look(self) -> list[Change] | None:
        """Return what is new; None if something may have been missed, so that the files have to be compared."""
        header = _Header.read(self._log)
        if self._is_long(self._header, self._committed) or self._last is None or self._last != self._last_committed():
            return None
        if header == self._header:
            return self._news()
        if header is None or not header.follows(self._header) or not self._has_rest(header):
            return None
        after = os.pread(self._log, FRAME.size, self._committed + len(self._frames()) * header.frame_bytes)
        if self._header.owns(after, committed=True):
            return None  # it has no salts, and nothing tells any more whether it was committed
        return None if self._is_long(header, HEADER.size) else [*self._fold(), *self._begin(header)]

    def is_in_use(self) -> bool:
        """Say whether SQLite has the database open: with a log, each of its processes keeps a lock on it."""
        wanted = _LOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, _SHARED_BYTE, 1, 0)
        try:
            with open(self._place, "rb", buffering=0) as database:
                found = fcntl.fcntl(database, fcntl.F_OFD_GETLK, wanted)
        except FileNotFoundError:
            return False
        return bool(_LOCK.unpack(found)[0] != fcntl.F_UNLCK)

    def _last_committed(self) -> bytes | None:
        """Return the frame before `_committed`, whose checksum covers all before it; None if it is missing.

        SQLite never changes it. But `cp` and `tar` bring the wal-index before the log, and may overwrite a log.
        """
        if self._committed == HEADER.size:
            return b""
        size = self._header.frame_bytes
        frame = os.pread(self._log, size, self._committed - size)
        return frame if len(frame) == size and self._header.owns(frame, committed=True) else None

    def _lacks_salts(self, start: int) -> bool:
        """Say whether a committed frame from `start` on does."""
        heads = (os.pread(self._log, FRAME.size, at) for at in range(start, self._committed, self._header.frame_bytes))
        return not all(self._header.owns(head, committed=False) for head in heads)

    def _is_long(self, header: _Header, start: int) -> bool:
        """Say whether more frames follow `start` than may be held in memory."""
        far = start + limits.UNSHIPPED_BYTES_MAX // header.frame_bytes * header.frame_bytes
        return header.owns(os.pread(self._log, FRAME.size, far), committed=False)

    def _begin(self, header: _Header) -> list[Change]:
        """Follow the log from its header on; return all that it holds."""
        self._header, self._committed, self._rest, self.is_unsound = header, HEADER.size, [], False
        return [Write(self._database + LOG, 0, os.pread(self._log, HEADER.size, 0)), *self._news()]

    def _news(self) -> list[Change]:
        """Return the frames that are new, or other than they were told."""
        found, at, size = self._frames(), self._committed, self._header.frame_bytes
        known = 0
        while known < min(len(found), len(self._rest)) and found[known] == self._rest[known]:
            known += 1
        final = min(len(found), max(0, self._count_committed() - (at - HEADER.size) // size))
        self._committed += final * size
        self.is_unsound = self.is_unsound or self._lacks_salts(at)
        self._rest, self._last = found[final:], self._last_committed()
        return [Write(self._database + LOG, at + known * size, b"".join(found[known:]))] if found[known:] else []

    def _frames(self) -> list[bytes]:
        """Return the frames that may still change."""
        found, at, size = [], self._committed, self._header.frame_bytes
        end = HEADER.size + self._count_committed() * size
        while len(frame := os.pread(self._log, size, at)) == size and self._header.owns(frame, committed=at < end):
            found.append(frame)
            at += size
        return found

    def _count_committed(self) -> int:
        """Return how many frames are committed, by the wal-index: 0 if there is none (`locking_mode=EXCLUSIVE`)."""
        try:
            if not stat.S_ISREG(os.lstat(place := self._place + b"-shm").st_mode):
                return 0  # clients may choose names, and a pipe would never open
            with open(place, "rb", buffering=0) as index:
                one, other = index.read(_INDEX.size), index.read(_INDEX.size)
        except FileNotFoundError:
            return 0
        if one != other or len(one) < _INDEX.size:
            return 0  # it is just being written
        count, salts = _INDEX.unpack(one)
        return count if salts == struct.pack(">2I", *self._header.salts) else 0

    def _has_rest(self, new: _Header) -> bool:
        """Say whether what was not read yet of the frames before is still there, behind the new ones.

        New ones may lack their salts until the commit: those that follow a frame that was written twice. What
        `journal_size_limit` has cut off shows by a frame that is cut, unless the limit is at the very end of one.
        """
        end = HEADER.size
        while len(frame := os.pread(self._log, FRAME.size, end)) == FRAME.size:
            if FRAME.unpack(frame)[2:4] not in (new.salts, (0, 0)):
                break
            end += new.frame_bytes
        size = os.fstat(self._log).st_size
        is_cut = (size - HEADER.size) % new.frame_bytes
        return end < self._committed <= size and not is_cut

    def _fold(self) -> list[Change]:
        """Have the image put into its database what SQLite has put into its own, before it began the log anew.

        Whether the last frames were committed does not show any more, so their pages are read in the database.
        """
        log, size = self._database + LOG, self._header.page_bytes
        places = sorted({(FRAME.unpack_from(frame)[0] - 1) * size for frame in self._frames()})
        with open(self._place, "rb", buffering=0) as file:
            length = os.fstat(file.fileno()).st_size
            pages = [Write(self._database, at, os.pread(file.fileno(), size, at)) for at in places]
        return [Size(log, self._committed), Folded(log), Size(self._database, length), *pages]


def follow(root: bytes, database: Path) -> WalFollower | None:
    """Follow the log of a database, if it has one: other files may be called like that."""
    place = os.path.join(root, database)
    log = os.open(place + LOG, os.O_RDONLY | os.O_NOFOLLOW)
    header = _Header.read(log)
    if header is not None and uses_log(place):
        return WalFollower(database, place, log, header)
    os.close(log)
    return None


def uses_log(database: bytes) -> bool:
    """Say whether a file is a database that is written by way of its log."""
    start = b""
    if os.path.isfile(database):
        with contextlib.suppress(FileNotFoundError), open(database, "rb", buffering=0) as file:
            start = file.read(20)
    return start.startswith(b"SQLite format 3\0") and start.endswith(b"\2\2")


def fold(log: int, database: int) -> None:
    """Put what is committed in a log into its database, as SQLite does. It has been cut after its last commit."""
    header, at = _Header.read(log), HEADER.size
    pages: dict[int, int] = {}
    """Where the newest version of each page is in the log."""
    length = 0
    open_transaction: dict[int, int] = {}
    while header is not None and header.owns(frame := os.pread(log, FRAME.size, at), committed=True):
        number, ends, *_ = FRAME.unpack(frame)
        open_transaction[number] = at + FRAME.size
        if ends:
            pages |= open_transaction
            open_transaction, length = {}, ends
        at += FRAME.size + header.page_bytes
    if header is not None and pages:
        for number, place in sorted(pages.items()):
            os.pwrite(database, os.pread(log, header.page_bytes, place), (number - 1) * header.page_bytes)
        os.ftruncate(database, length * header.page_bytes)
