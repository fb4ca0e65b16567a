"""The command that is at the service, kept in a file for the next sidecar.

A request may end the sidecar together with the service: the kernel kills all of a container that takes too much memory.
Nobody would be left to suspect the command, and each new sidecar would send it again.

A file for each call would slow every write down. So a sidecar keeps one only from its restart until its copy is first
ready, and only for commands that are not agreed. Those go to the service alone. Say that 7 ends every replica:

    life   the file says at its start   the sidecar
    1      nothing                      sends 7 like any command
    2      nothing                      writes "7", and sends it
    3      7                            suspects 7; when it is its turn, writes "7, on trial", and sends it
    4      7, on trial                  reports 7, as after any trial that has failed (`suspects`)

There is no fsync. The file only raises a suspicion: what a copy may report is told by its ledger.
"""

from pathlib import Path

import msgspec

from outlive.replica.memos import read_memo, write_memo
from outlive.types import Index

FILE_NAME = "last-call"


class SentCommand(msgspec.Struct, frozen=True):
    """A command that was sent and is not answered; `index` is 0 if there is none."""

    index: Index = 0
    on_trial: bool = False


class LastCall:
    """That file in `directory`. It is kept up to date as long as `is_kept`."""

    def __init__(self, directory: Path, *, is_kept: bool) -> None:
        self.is_kept = is_kept
        self._file = directory / FILE_NAME
        self.call = read_memo(self._file, SentCommand) or SentCommand()

    def write(self, call: SentCommand) -> None:
        """Have the next sidecar find this call."""
        self.call = call
        write_memo(self._file, call, fsync=False)
