"""The memory of a sample read, or a command in a drill, that a restored service answered wrongly.

Such a read shows a fault of the service, not of one snapshot. Earlier and later snapshots hold other samples, and
would pass by luck. So all snapshots of that version stay in doubt, at all replicas and across restarts, until the
operator ignores that read. A version that mends the export can't tell what the old ones lack, so it doubts them too.
"""

from collections.abc import Sequence
from pathlib import Path

import msgspec

from outlive.durable import replace_file
from outlive.replica.difference import Difference
from outlive.replica.memos import read_memo_or_raise, write_memo
from outlive.replica.samples import ANSWER, KEY_ORDER

FILE_NAME = "misread.json"
VERSIONS_MAX = 16
STORED_OTHERWISE = "a write after the restore stores something else, as it does if the export forgets an id counter"
"""The cause of a difference that only the cross-check sees. It counts as a wrong read."""


class Misread(msgspec.Struct, frozen=True):
    """A read, and the version of the service whose snapshot it was found with."""

    version: str
    read: Difference


class KeptMisread:
    """The first one that counts against each of the last versions of the service; they are kept in `file`."""

    def __init__(self, file: Path, version: str, ignored: Sequence[str]) -> None:
        self._version = version
        self._file = file
        self._ignored = ignored
        self._by_version = {one.version: one for one in _read(file) if self._counts(one)}

    @property
    def found(self) -> Misread | None:
        """The one that counts against the version that runs."""
        return self._by_version.get(self._version)

    @property
    def last_head(self) -> bytes:
        """Of the newest one that a client has sent, whatever the version; nothing if there is none."""
        return next((one.read.sample for one in reversed(self._by_version.values()) if one.read.sample), b"")

    def against(self, version: str) -> Misread | None:
        """Return why the version that runs can't rely on a snapshot that was taken by `version`."""
        return self._by_version.get(version) or self.found

    def learn(self, misread: Misread) -> None:
        """Keep one that was found here or at a peer, if it counts. Another version's snapshot may be migrated."""
        if misread.version == self._version and self.found is None and self._counts(misread):
            self._by_version[misread.version] = misread
            write_memo(self._file, [*self._by_version.values()][-VERSIONS_MAX:])

    def _counts(self, misread: Misread) -> bool:
        """A missing answer may be a killed service."""
        read = misread.read
        lacks_state = read.at in (ANSWER, KEY_ORDER) or read.cause == STORED_OTHERWISE
        return lacks_state and not any(map(read.is_within, self._ignored))


def merge(files: Sequence[Path]) -> None:
    """Have stopped replicas know all that any of them does. Raises OSError."""
    known = {(one.version, str(one.read)): one for file in files for one in _read(file)}  # some may be ignored by now
    for file in files if known else ():
        replace_file(file, msgspec.json.encode([*known.values()]))


def _read(file: Path) -> list[Misread]:
    """Raises OSError. Nobody asks a peer before a deploy drops the log."""
    return read_memo_or_raise(file, list[Misread]) or []  # if it is damaged, peers have it too
