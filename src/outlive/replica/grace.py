"""The grace period: no log is cut during the first commands of a new version of the service.

A new export tends to forget something, and the first drill may pass all the same. It sees only a few commands, and no
reads if snapshots are turned on over an old log. As long as the log is there, a mended export loses nothing.

The period begins when the copy is first ready with that version. It is kept in a file: a sidecar that is restarted more
often than it lasts would never cut its log.
"""

from __future__ import annotations

from pathlib import Path

import msgspec
import structlog

from outlive import limits
from outlive.durable import replace_file
from outlive.replica.apply import Mark

log = structlog.get_logger(room="replica")

FILE_NAME = "grace.json"


class _Period(msgspec.Struct, frozen=True):
    export: str
    began: Mark


class Grace:
    """A period that is kept in `file`. It lasts for so many `commands`, or for CHECKPOINT_BYTES of them.

    `export` stands for the version, and for the settings that say how its state is taken.
    """

    def __init__(self, file: Path, export: str, commands: int) -> None:
        self._file = file
        self._export = export
        self._commands = commands
        try:
            kept = msgspec.json.decode(file.read_bytes(), type=_Period)
            self._began = kept.began if kept.export == export else None
        except (OSError, msgspec.MsgspecError):  # then it begins anew, which costs only room
            self._began = None

    def begin(self, now: Mark) -> None:
        """Have the period begin here, unless it has begun before."""
        if self._began is None:
            self._began = now
            try:
                replace_file(self._file, msgspec.json.encode(_Period(self._export, now)))
            except OSError as error:
                log.warning("can't be kept", file=str(self._file), why=error.strerror)

    def is_over(self, now: Mark) -> bool:
        """Say whether the log may be cut."""
        if (began := self._began) is None:
            return False
        commands, log_bytes = now.commands - began.commands, now.log_bytes - began.log_bytes
        return commands >= self._commands or log_bytes >= limits.CHECKPOINT_BYTES
