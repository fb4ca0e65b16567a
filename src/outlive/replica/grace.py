"""The grace period: the log is kept during the first commands of a new version of the service, if the disk has room.

A new export tends to forget something, and the first drill may pass all the same. It sees only a few commands, and no
reads if snapshots are turned on over an old log. As long as the log is there, a mended export loses nothing.

The period begins when the copy is first ready with that version. It is kept in a file: a sidecar that is restarted more
often than it lasts would never cut its log.
"""

import asyncio
from collections.abc import Callable
from pathlib import Path

import msgspec
import structlog

from outlive import limits
from outlive.replica.apply import Mark
from outlive.replica.memos import read_memo, write_memo

log = structlog.get_logger(room="replica")

FILE_NAME = "grace.json"


class _Period(msgspec.Struct, frozen=True):
    export: str
    began: Mark
    is_over: bool = False
    """The mark can't tell that: it goes back with each rebuild."""


class Grace:
    """A period that is kept in `file`. It lasts for so many `commands`, or for CHECKPOINT_BYTES of them.

    `export` stands for the version, and for the settings that say how its state is taken.
    """

    def __init__(self, file: Path, export: str, commands: int) -> None:
        self._file = file
        self._export = export
        self._commands = commands
        kept = read_memo(file, _Period)  # without it the period begins anew, which costs only room
        self._period = kept if kept and kept.export == export else None

    def lasts(self) -> bool:
        """Say whether the period is still to come, or under way."""
        return self._period is None or not self._period.is_over

    async def run(self, mark: Callable[[], Mark], is_ready: Callable[[], bool]) -> None:
        """Follow the copy for ever; ends by being cancelled."""
        while True:
            self.advance(mark(), is_ready=is_ready())
            await asyncio.sleep(limits.SNAPSHOT_TELL_SECONDS)

    def advance(self, now: Mark, *, is_ready: bool) -> None:
        """Begin or end the period, if its time has come."""
        if (period := self._period) is None:
            if is_ready:
                self._keep(_Period(self._export, now))
                log.info("grace period begins: the log is not cut meanwhile", commands=self._commands)
        elif not period.is_over:
            commands, log_bytes = now.commands - period.began.commands, now.log_bytes - period.began.log_bytes
            if commands >= self._commands or log_bytes >= limits.CHECKPOINT_BYTES:
                self._keep(_Period(self._export, period.began, is_over=True))
                log.info("grace period is over: the log may be cut")

    def _keep(self, period: _Period) -> None:
        self._period = period
        write_memo(self._file, period)
