"""A replica that a peer has dismissed stays away, also after a restart.

Peers go by lives and commits (`acquaintances`). An older copy of a disk gains some of both with each start, and would
be believed in the end. It may also start while nobody is there to refuse it.
"""

from pathlib import Path

import structlog

from outlive.durable import replace_file
from outlive.errors import IdentityRefused
from outlive.paths import exists

log = structlog.get_logger(room="transport")


class Dismissal:
    """The marker in a data directory. It holds for one `epoch`, so the replica can still be rescued."""

    def __init__(self, directory: Path, epoch: int) -> None:
        self._file = directory / f"dismissed-{epoch}"

    def keep(self, why: str) -> None:
        """Leave the marker."""
        try:
            replace_file(self._file, why.encode())
        except OSError as error:
            log.error("the next start can't be prevented", file=str(self._file), why=error.strerror)

    def refuse_if_kept(self) -> None:
        """Raise IdentityRefused if an earlier life has left it."""
        if exists(self._file):
            hint = f"it must rejoin as a new member; if you have put its newest data back, delete {self._file}"
            raise IdentityRefused(self._file.read_text(errors="replace"), hint)
