"""How far the earlier lives of a replica knew what became of commands.

A `contract` service may have stored later ones, just before a power cut or a kill. If one of those is set aside, the
service is not believed (`starter`). The end of the ledger tells how far that is, but only at first: the ledger takes on
the peers' answers while the service starts. So the index is kept in a file until the service has been judged, in case
the sidecar ends before that.

Nor does the ledger tell which server errors this copy has seen itself. Another file has the last one.
"""

from pathlib import Path

from outlive.replica.memos import remove_memo, write_memo
from outlive.types import Index

FILE_NAME = "recalled"
_FAILED = "failed"


class Recalled:
    """That index for one replica, whose ledger in `directory` ends at `ledger_last`."""

    def __init__(self, directory: Path, ledger_last: Index) -> None:
        self._file = directory / FILE_NAME
        self.until = min(ledger_last, _read(self._file, ledger_last))
        self.failed = _read(directory / _FAILED, 0)
        """The last command that the service has answered with a 5xx."""

    def note_server_error(self, index: Index) -> None:
        """Remember `failed`. There is no fsync: a command that is forgotten is only sent again."""
        self.failed = index
        write_memo(self._file.with_name(_FAILED), index, fsync=False)

    def keep(self) -> None:
        """Have the next life start from the same index. Call it before the ledger grows."""
        write_memo(self._file, self.until)

    def release(self) -> None:
        """Let the ledger speak again: the service is known to hold nothing that is set aside."""
        remove_memo(self._file)  # a file that stays costs a rebuild at worst


def _read(file: Path, if_missing: Index) -> Index:
    try:
        return int(file.read_text())
    except FileNotFoundError:
        return if_missing
    except ValueError:
        return 0
