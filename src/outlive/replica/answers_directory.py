"""The directory in which a replica keeps its answers, and what is done with it while the replica is stopped.

A running replica's `Majority` owns it.
"""

import functools
from collections.abc import Iterable
from pathlib import Path

from outlive.durable import fsync_path
from outlive.errors import StorageBroken
from outlive.paths import exists
from outlive.replica.answers import AnswerDigest
from outlive.replica.kept_ledger import OUTVOTED, Held, KeptLedger, cut_file, refuse_if_missing
from outlive.replica.last_call import FILE_NAME as LAST_CALL
from outlive.replica.wrong_mark import mark_stopped

DIRECTORY_NAME = "answers"
"""It is beside the replica's log."""
LEDGER, REPORTS, LEFT_OUT = "ledger", "reports", "left-out"
SINGLE_USE = "single-use"
"""This file says that each call needs a connection of its own."""


def refuse_without_answers(directory: Path) -> None:
    """Raise StorageBroken if the answers of a replica that has a log are gone."""
    refuse_if_missing(directory / LEDGER)


def kept_answers(directory: Path, noise: Iterable[str]) -> KeptLedger | None:
    """Return the ledger of a stopped replica. None if it is gone or damaged: its sidecar says so. Raises OSError."""
    try:
        return KeptLedger(directory / LEDGER, AnswerDigest(noise).kind, first_life=False)
    except StorageBroken, FileNotFoundError:
        return None


def is_outvoted(directory: Path) -> bool:
    """Say whether a stopped replica is known to have another log than most."""
    return exists((directory / LEDGER).with_suffix(OUTVOTED))


def has_left_out(directory: Path) -> bool:
    """Say whether a replay at a stopped replica has left out a command that had failed."""
    return exists(directory / LEFT_OUT)


def forget_lost_answers(held: Held, directory: Path, noise: Iterable[str]) -> None:
    """Drop the answers to commands that a rescued replica lacks, for others take their places. Raises OSError.

    The answers to those that it has `held` stay, as far as they were agreed.
    Without them a replay would execute what had failed, and give its ids to other requests. A `contract` service is
    rebuilt if a failure goes: its index would pass for proof that it has the command.
    """
    directory.mkdir(exist_ok=True)
    fsync_path(directory.parent)
    (directory / REPORTS).unlink(missing_ok=True)  # they were promises to replicas that are gone
    (directory / LAST_CALL).unlink(missing_ok=True)
    cut_file(directory / LEDGER, AnswerDigest(noise).kind, held, functools.partial(mark_stopped, directory))
