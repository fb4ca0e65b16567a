"""The recheck: a copy that is outvoted may be the only one that is right.

Say that the export forgets the next id, and r2 and r3 were restored. Both give out id 1 again, and overwrite an item.
Only r1 gives out id 4, so it is rebuilt. From the newest snapshot it would give out id 1 too, and nothing would tell of
the loss. So it first gets an early start: the one it had, or the oldest since then that the log leads on from.

    from the early start    from the newest snapshot    what follows
    it agrees               is not tried                it serves; with a `warning`, unless that was the start it had
    it differs again        it agrees                   the snapshots lack state: writes are refused, the log is kept
    it differs again        it differs too              the snapshots are not the cause; `Rebuilds` goes on
    anything else           it agrees                   it serves, with a `warning`

A status that says "try again later" gets no recheck. It is an accident as a rule, and may pass between two starts.
"""

from __future__ import annotations

from typing import NamedTuple

import structlog

from outlive.replica.letters import MISSING_STATE
from outlive.replica.majority import Majority, Trouble
from outlive.replica.restore import Restorer
from outlive.types import Index

log = structlog.get_logger(room="replica")

NEWEST_IS_NEXT = "that was from an early start, so the newest snapshot is tried"
_TRY_LATER = (408, 423, 425, 429)


class _Case(NamedTuple):
    """The difference that is being rechecked."""

    trouble: Trouble
    restored_index: Index
    """Of the snapshot that the outvoted service had started from; 0 for none."""
    came_again: bool = False
    """The early start has gone wrong at the same command, and in a like way."""


class Recheck:
    """Finds out whether the snapshots are why one copy was outvoted."""

    def __init__(self, restorer: Restorer, majority: Majority) -> None:
        self.warning = ""
        """The last difference that may have come of the snapshots, though nothing could show it."""
        self._restorer = restorer
        self._majority = majority
        self._case: _Case | None = None
        self._was_ready = False
        """Since the last difference. Those of a copy that does not get ready are left to `Rebuilds`."""

    def is_under_way(self) -> bool:
        """Say whether the service has its early start, and has not got past the command yet."""
        case = self._case
        return case is not None and self._restorer.is_early and self._majority.agreement.confirmed < case.trouble.at

    def take(self, trouble: Trouble) -> bool:
        """Learn of a difference. Return True if the newest snapshot gets a try before it counts against the copy."""
        if trouble.blame == "copy":
            was_ready, self._was_ready = self._was_ready, False
            if was_ready:
                self._open(trouble)
            elif self._case is not None:
                return self._go_on(self._case, trouble)
        elif trouble.transient and self.is_under_way():
            self._restorer.start_early()  # the service may have been loading
        return False

    def _open(self, trouble: Trouble) -> None:
        if not _is_of_the_moment(trouble):
            self._case = _Case(trouble, self._restorer.restored_index)
            self._restorer.start_early()

    def _go_on(self, case: _Case, trouble: Trouble) -> bool:
        """The newest snapshot is no way out if it is the early one, or would only skip the command."""
        is_same_command, newest = trouble.at == case.trouble.at, self._restorer.newest_index
        skips = is_same_command and newest >= trouble.at
        if self.is_under_way() and newest > self._restorer.restored_index and not skips:
            self._case = case._replace(came_again=is_same_command and _is_alike(case.trouble, trouble))
            return True
        if is_same_command:
            self._case = None
        return False

    def note_end(self) -> None:
        """Learn that the service is about to be ended. An early start may have done its job without getting ready."""
        if self._case is not None and self._restorer.is_early and not self.is_under_way():
            self._close(self._case)

    def note_ready(self) -> None:
        """Learn that the copy has given the agreed answers."""
        self._was_ready = True
        if self._case is not None:
            self._close(self._case)

    def _close(self, case: _Case) -> None:
        self._case, trouble, restored = None, case.trouble, self._restorer.restored_index
        if trouble.at in self._majority.agreement.excuses or restored <= case.restored_index:
            return
        if case.came_again and restored < trouble.at and self._restorer.has_restored_own():
            self._blame_snapshots(trouble)
        else:
            self.warning = f"{trouble.command}: {trouble.why}"
            log.warning("this copy was outvoted, and agrees since it was restored", what=self.warning)

    def _blame_snapshots(self, trouble: Trouble) -> None:
        """Refuse writes: each further one may overwrite something. After the drop all copies start early."""
        log.error("a snapshot leaves state out, and most copies have answered without it", index=trouble.at)
        self._restorer.on_state_missing(trouble.name)
        differing = f"{trouble.why}; the likely cause: {MISSING_STATE}"
        self._majority.disown(trouble.at, trouble.request, differing, body=trouble.body, time_ms=trouble.time_ms)


def _is_of_the_moment(trouble: Trouble) -> bool:
    return trouble.status >= 500 or trouble.status in _TRY_LATER


def _is_alike(first: Trouble, second: Trouble) -> bool:
    """An early snapshot may lack some of the state too, and so give a third id. A refusal has to be the same one."""
    return first.parts == second.parts if first.transient else first.status == second.status
