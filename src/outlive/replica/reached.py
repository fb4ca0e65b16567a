"""How far a `contract` service may have got in the log, and the digest of the log up to there.

The disk hears late that a slot is chosen. So after a kill, the last slots that the service has executed are only votes.
If the other disks were set back meanwhile, other commands take their places, and all logs are equal again. The service
would tell its index and be believed, though it holds what no log has. Any other service executes the log anew.

The file is overwritten in place, without an fsync. After a power cut it may tell of an earlier slot, which is true too.
Only its first contents wait for the disk, or a power cut would leave it empty.
"""

import struct
from collections.abc import Callable
from pathlib import Path

import structlog

from outlive.durable import replace_file, with_checksum, without_checksum
from outlive.errors import LogsDiffer
from outlive.replica.memos import remove_memo
from outlive.replica.other_log import outvoted
from outlive.replica.wrong_mark import FROM_THE_START, mark_stopped
from outlive.types import Slot

log = structlog.get_logger(room="replica")

FILE_NAME = "reached"
_PLACE = struct.Struct(">Q4s")
UNCHECKED = "can't be read, so the log is not checked against what the service got"
REBUILT = "the service may hold what this log lacks, so the next start rebuilds it: save its files first"
OVERWRITTEN = "this log lacks what it had up to slot %d, and the service may hold that: save its files before a rescue"


class Reached:
    """That place for one replica, kept in `directory`. `marker` keeps the replica away if its log has changed there."""

    def __init__(self, directory: Path, marker: Path) -> None:
        self._file, self._marker = directory / FILE_NAME, marker
        self._has_warned = False
        self._slot, self._digest = _read(self._file)

    def note(self, slot: Slot, digest: bytes) -> None:
        """Take the digest of the log up to a slot, before the service may get that. Raises LogsDiffer."""
        if not digest or slot < self._slot:
            return
        if slot > self._slot:
            self._slot, self._digest = slot, digest
            self._write(with_checksum(_PLACE.pack(slot, digest)))
        elif digest != self._digest:  # no `wrong_mark`: with that, the next start would delete the evidence
            raise outvoted(self._marker, OVERWRITTEN % slot)

    def note_end(self, end: Slot) -> None:
        """Take the end of a log that has reached a read barrier. Raises LogsDiffer if it has become shorter.

        `note` would find that only after more writes, and the service would answer reads until then. No marker is left:
        the slots may still be votes here, which the next election gets back.
        """
        if end < self._slot:
            raise LogsDiffer(OVERWRITTEN % self._slot)

    def reset(self) -> None:
        """Forget it: the service was rebuilt, and holds nothing but what the present log has."""
        self._slot, self._digest = 0, b""
        remove_memo(self._file)

    def _write(self, content: bytes) -> None:
        try:
            try:
                with self._file.open("r+b", buffering=0) as file:
                    file.write(content)
            except FileNotFoundError:
                replace_file(self._file, content)
        except OSError as error:
            if not self._has_warned:
                self._has_warned = True
                log.warning("can't be kept", file=str(self._file), why=error.strerror)


def _read(file: Path) -> tuple[Slot, bytes]:
    try:
        return _PLACE.unpack(without_checksum(file.read_bytes()))
    except FileNotFoundError:
        return 0, b""
    except (OSError, struct.error) as error:
        log.warning(UNCHECKED, file=str(file), why=str(error))
        return 0, b""


def check_at_rescue(directory: Path, log_digest: Callable[[Slot], bytes]) -> None:
    """Have the service rebuilt if the rescued log is seen to differ from what it got. Raises OSError.

    The log may contradict it although no start has noticed that. A slot is executed as soon as it is known to be
    chosen, while this disk may still hold an older vote there. A rescue chooses that vote.
    """
    slot, digest = _read(directory / FILE_NAME)
    if slot and log_digest(slot) not in (digest, b""):  # a power cut may leave a slot from before the log's start
        log.warning(REBUILT, slot=slot)
        mark_stopped(directory, FROM_THE_START)
    (directory / FILE_NAME).unlink(missing_ok=True)
