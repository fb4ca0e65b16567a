"""How far a `contract` service may have got in the log, and the digest of the log up to there.

The disk hears late that a slot is chosen. So after a kill, the last slots that the service has executed are only votes.
If the other disks were set back meanwhile, other commands take their places, and all logs are equal again. The service
would tell its index and be believed, though it holds what no log has. Any other service executes the log anew.

The file is overwritten in place, without an fsync. After a power cut it may tell of an earlier slot, which is true too.
"""

from __future__ import annotations

import contextlib
import os
import struct
from pathlib import Path

import structlog

from outlive.durable import with_checksum, without_checksum
from outlive.replica.other_log import outvoted
from outlive.replica.wrong_mark import FROM_THE_START, WrongMark
from outlive.types import Slot

log = structlog.get_logger(room="replica")

FILE_NAME = "reached"
_PLACE = struct.Struct(">Q4s")
OVERWRITTEN = "this log lacks the request that the service got, up to slot %d; save its files before a rescue"


class Reached:
    """That place for one replica, kept in `directory`. `marker` keeps the replica away if its log has changed there."""

    def __init__(self, directory: Path, marker: Path, wrong: WrongMark) -> None:
        self._file, self._marker, self._wrong = directory / FILE_NAME, marker, wrong
        self._has_warned = False
        self._slot, self._digest = 0, b""
        with contextlib.suppress(OSError, struct.error):  # if the file is missing or damaged, nothing is checked
            self._slot, self._digest = _PLACE.unpack(without_checksum(self._file.read_bytes()))

    def note(self, slot: Slot, digest: bytes) -> None:
        """Take the digest of the log up to a slot, before the service gets that. Raises LogsDiffer."""
        if digest and slot == self._slot and digest != self._digest:
            self._wrong.set(FROM_THE_START)  # or a rescue would go on with a service that contradicts its log
            raise outvoted(self._marker, OVERWRITTEN % slot)
        if digest and slot > self._slot:
            self._slot, self._digest = slot, digest
            self._write(with_checksum(_PLACE.pack(slot, digest)))

    def _write(self, content: bytes) -> None:
        try:
            with open(os.open(self._file, os.O_WRONLY | os.O_CREAT, 0o666), "wb", buffering=0) as file:
                file.write(content)
        except OSError as error:
            if not self._has_warned:
                self._has_warned = True
                log.warning("can't be kept", file=str(self._file), why=error.strerror)
