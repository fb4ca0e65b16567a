"""What a power cut takes of the answers that replicas keep in files: all that the disk was not told to take.

Logs are modelled by `disk`. Snapshots and reports are told of only once they are on the disk, and lose nothing.
"""

import shutil
from collections.abc import Iterable
from pathlib import Path

from outlive.durable import replace_file

LEDGER = "ledger"
ON_DISK = "on-disk"
"""Beside the ledger: what the disk has of it."""


class Power:
    """Stands where `kept_ledger` asks the kernel, by functions of the same names."""

    def __init__(self) -> None:
        self._cuts = 0

    def cache_id(self, directory: Path) -> str:
        """Return what is another one after each power cut."""
        return f"{self._cuts:036d}"

    def fsync_path(self, file: Path) -> None:
        """Have the disk take a ledger."""
        shutil.copyfile(file, file.with_name(ON_DISK))

    def replace_file(self, file: Path, data: bytes, mode: int) -> None:
        """Write a ledger anew, and have the disk take it."""
        replace_file(file, data, mode)
        self.fsync_path(file)

    def cut(self, directories: Iterable[Path]) -> None:
        """Leave in each directory of answers what the disk has."""
        self._cuts += 1
        for directory in directories:
            if (directory / ON_DISK).exists():
                shutil.copyfile(directory / ON_DISK, directory / LEDGER)
            else:
                (directory / LEDGER).unlink(missing_ok=True)
