"""The memory of a sample read, or a command in a drill, that a restored service answered wrongly.

Such a read shows a fault of the service, not of one snapshot. Earlier and later snapshots hold other samples, and
would pass by luck. So all snapshots stay in doubt, at all replicas and across restarts, until the service has another
version or the operator ignores that read.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from pathlib import Path

import msgspec
import structlog

from outlive.durable import replace_file
from outlive.replica.difference import Difference
from outlive.replica.samples import ANSWER, KEY_ORDER

log = structlog.get_logger(room="replica")


class Misread(msgspec.Struct, frozen=True):
    """A read, and the version of the service whose snapshot it was found with."""

    version: str
    read: Difference


class KeptMisread:
    """The first one that counts against this version of the service; it is kept in `file`."""

    def __init__(self, file: Path, version: str, ignored: Sequence[str]) -> None:
        self._version = version
        self.found: Misread | None = None
        self._file = file
        self._ignored = ignored
        try:
            with contextlib.suppress(FileNotFoundError):
                self.learn(msgspec.json.decode(file.read_bytes(), type=Misread))
        except (OSError, msgspec.MsgspecError) as error:
            log.warning("can't be read", file=str(file), why=str(error))  # peers have it too

    def learn(self, misread: Misread) -> None:
        """Keep one that was found here or at a peer, if it counts. A missing answer may be a killed service."""
        counts = misread.version == self._version and misread.read.at in (ANSWER, KEY_ORDER)
        if counts and self.found is None and not any(map(misread.read.is_within, self._ignored)):
            self.found = misread
            try:
                replace_file(self._file, msgspec.json.encode(misread))
            except OSError as error:
                log.warning("can't be kept", file=str(self._file), why=error.strerror)
