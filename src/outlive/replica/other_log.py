"""A replica whose log most others contradict stays away, until an operator has looked at it.

It may hold the only trace of writes that were answered. Started again, it would take a peer's snapshot in their place.
"""

from pathlib import Path

import structlog

from outlive.durable import replace_file
from outlive.errors import LogsDiffer
from outlive.paths import exists

log = structlog.get_logger(room="replica")


def refuse_if_outvoted(marker: Path) -> None:
    """Raise LogsDiffer if an earlier life of this replica has left the marker."""
    if exists(marker):
        raise LogsDiffer(f"{marker.read_text()} (delete {marker} to have that checked again)")


def outvoted(marker: Path, what: str) -> LogsDiffer:
    """Leave the marker, and return the error to end with."""
    try:
        replace_file(marker, what.encode())
    except OSError as error:
        log.error("the next start can't be prevented", file=str(marker), why=error.strerror)
    return LogsDiffer(what)
