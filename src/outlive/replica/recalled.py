"""How far the earlier lives of a replica knew what became of commands.

A `contract` service may have stored later ones, just before a power cut or a kill. If one of those is set aside, the
service is not believed (`starter`). The end of the ledger tells how far that is, but only at first: the ledger takes on
the peers' answers while the service starts. So the index is kept in a file until the service has been judged, in case
the sidecar ends before that.
"""

from __future__ import annotations

from pathlib import Path

import structlog

from outlive.durable import replace_file
from outlive.types import Index

log = structlog.get_logger(room="replica")

FILE_NAME = "recalled"


class Recalled:
    """That index for one replica, whose ledger in `directory` ends at `ledger_last`."""

    def __init__(self, directory: Path, ledger_last: Index) -> None:
        self._file = directory / FILE_NAME
        try:
            self.until = min(ledger_last, int(self._file.read_text()))
        except FileNotFoundError:
            self.until = ledger_last
        except ValueError:
            self.until = 0

    def keep(self) -> None:
        """Have the next life start from the same index. Call it before the ledger grows."""
        try:
            replace_file(self._file, b"%d" % self.until)
        except OSError as error:  # a full disk is no reason not to start
            log.warning("can't be kept", file=str(self._file), why=error.strerror)

    def drop(self) -> None:
        """Let the ledger speak again: the service is known to hold nothing that is set aside."""
        try:
            self._file.unlink(missing_ok=True)
        except OSError as error:  # a file that stays costs a rebuild at worst
            log.warning("can't be removed", file=str(self._file), why=error.strerror)
