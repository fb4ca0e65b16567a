"""The mark on a copy that may hold something else than the majority, since a certain command.

Only a `contract` service needs it. Any other is rebuilt at each start, so a mark on it does no harm. This one goes on
from its own state, and only tells how far it got. If that is as far as the mark, it is rebuilt instead (`starter`).
So the mark has to outlive the sidecar.

    set when                                                        by
    the copy differs, or holds a command that is set aside          `Recovery._on_difference`, `Majority._on_ruled`
    it has differed, and the rebuild does not follow at once        `Agreement.on_wrong_past`
    it differs again on the files that it has kept                  `Recovery._empty_if_damaged`
    it gives no answer where a peer did, or its call is cut off     `Failures._distrust_index`
    it gets, or may have got, a command that has failed at peers    `Majority._on_failed_elsewhere`
    a failure of its own can't reach the disk                       `Majority._prepare_for_crash`
    such a failure is dropped by a rescue                           `forget_lost_answers`
    other `ignored_fields` leave a success of its own uncompared    `Starter._mark_if_weakened`
    it tells an index that the log has not reached                  `Starter._mark_if_ahead`
    it is rescued, and the log has lost a command that it got       `check_at_rescue`, `forget_lost_answers`
    a rebuild begins, in any mode: `HALF_BUILT`                     `Starter._rebuild`
    its files are moved away while it is stopped: `HALF_BUILT`      `ops/version.py`

    cleared when                                                    by
    a `contract` service is rebuilt                                 `Starter._rebuild`
    it tells an index before the mark                               `Starter._go_on`
    it answers that command, and is not known to differ             `Majority._prepare_for_crash`
"""

import asyncio
import contextlib
from pathlib import Path

import structlog

from outlive import limits
from outlive.durable import fsync_path, replace_file, with_checksum, without_checksum
from outlive.paths import exists
from outlive.types import Index

log = structlog.get_logger(room="replica")

FILE_NAME = "wrong"
FROM_THE_START: Index = 1
"""Nothing that the service has stored is believed, so the next start empties its directories."""
HALF_BUILT: Index = -1
"""In place of a command: the state is being exchanged, was moved away, or is left by a run in another mode."""


class WrongMark:
    """The mark of one copy, kept in `directory`."""

    def __init__(self, directory: Path) -> None:
        self._file = directory / FILE_NAME
        self.at = _read(self._file)
        """The first command after which the copy may differ; 0 if there is none."""
        self._kept = self.at if exists(self._file) else None
        """What the file says. Even `clear` creates it, so that a disk without a free inode can still take a mark."""
        self._retry: asyncio.TimerHandle | None = None

    def set(self, index: Index) -> None:
        """Move the mark to this command, unless it stands at an earlier one."""
        self.at = min(index, self.at or index)
        self._keep()

    def clear(self) -> None:
        """Take the mark away."""
        self.at = 0
        self._keep()

    def _keep(self) -> None:
        if self.at == self._kept:
            return
        try:
            replace_file(self._file, with_checksum(b"%d" % self.at))
            self._kept = self.at
        except OSError as error:
            log.error("that this copy differs can't be kept", file=str(self._file), why=error.strerror)
            if self._retry is not None:
                self._retry.cancel()  # or each call would start a chain of its own
            self._retry = asyncio.get_running_loop().call_later(limits.REPROPOSE_SECONDS, self._keep)
            if self.at:
                with contextlib.suppress(OSError):  # an empty file needs no room, and a full disk may end the sidecar
                    self._file.write_bytes(b"")
                    self._kept = HALF_BUILT
                    fsync_path(self._file)


def mark_stopped(directory: Path, index: Index) -> None:
    """Set the mark of a replica that does not run. Raises OSError."""
    file = directory / FILE_NAME
    replace_file(file, with_checksum(b"%d" % min(index, _read(file) or index)))


def _read(file: Path) -> Index:
    try:
        return int(without_checksum(file.read_bytes()))
    except FileNotFoundError:
        return 0
    except ValueError:
        return HALF_BUILT  # there was no room to say since when, or it is damaged
