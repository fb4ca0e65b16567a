"""Trimming: how much of the log is no longer needed, and a warning where it can't be cut.

The log is trimmed only at a snapshot that is here and is proven by a drill, and that one is kept. One that nobody has
tried may be good for nothing, even if a later one was proven: its state may have been above the service's limit for a
body. (A replica with a gap in its log may have to begin it anew at an untried one: see `restore`.)

Another must be here that is no older, in case either is damaged. That leaves one to about six distances between
checkpoints (eight while a drill waits for a slow peer), and without drills one to two.
Members that are heard hold it back to their own newest snapshot, so that a
damaged record of theirs is still in somebody's log. Others hold nothing back, and may have to come back by a snapshot.

    the log is kept while                                 as told by           and on a low disk it is
    a restored service has answered wrongly (`misread`)   `doubts_snapshots`   kept
    any replica has a `recheck` or `charges` open         `doubts_snapshots`   kept
    the version is new (`grace`)                          `is_in_grace`        cut
"""

import asyncio
from collections.abc import Callable, Container, Iterable, Mapping, Sequence

import structlog

from outlive import limits
from outlive.ordering import Ordering
from outlive.paths import exists
from outlive.storage.snapshots import SnapshotStore
from outlive.types import ReplicaId, Slot

log = structlog.get_logger(room="replica")

NO_SNAPSHOTS_HINT = "without --snapshot it grows by all that clients send, and only answers are compared, not states"


def trim_point(own: Sequence[Slot], live: Iterable[Slot], proven: Container[Slot]) -> Slot:
    """Return the slot up to which the log may go; 0 for nothing of it.

    Args: the slots of the snapshots here, newest first; of the newest one of every other member that is heard; and of
    those here that are proven.
    """
    bound = min((*own[1:2], *live), default=0)
    return next((slot for slot in own[1:] if slot <= bound and slot in proven), 0)


class Trimmer:
    """Trims the log up to the snapshots in `store`; without a store it only warns of the log's growth.

    Args: `point` returns the slot applied here, `live` the newest snapshots' slots of replicas that are heard.
    """

    def __init__(
        self,
        ordering: Ordering,
        store: SnapshotStore | None,
        point: Callable[[], Slot],
        live: Callable[[], Mapping[ReplicaId, Slot]],
    ) -> None:
        self.doubts_snapshots: Callable[[], bool] = lambda: False
        """Whether all snapshots may lack state, even those that a drill has proven. Then only the log leads to it."""
        self.is_in_grace: Callable[[], bool] = lambda: False
        """Whether the version is too new to tell."""
        self._ordering = ordering
        self._store = store
        self._point = point
        self._live = live
        self._warn_at = limits.LOG_ENTRIES_WARN
        if store is not None:
            store.log_start = lambda: ordering.base.slot

    async def run(self) -> None:
        """Look for ever; ends by being cancelled."""
        if self._store is None:
            log.warning("log is never trimmed", hint=NO_SNAPSHOTS_HINT)
        while True:
            self.look()
            await asyncio.sleep(limits.SNAPSHOT_TELL_SECONDS)

    def look(self) -> None:
        """Trim what may be trimmed now, and warn if the log has become long all the same."""
        waits = self.doubts_snapshots() or (self.is_in_grace() and self._ordering.writable)
        if self._store is not None and not waits:
            live = self._live()
            others = [live[member] for member in self._ordering.membership.members if member in live]
            held = [snapshot for snapshot in self._store.held if exists(snapshot.path)]  # somebody may remove them
            own = [snapshot.slot for snapshot in held if snapshot.slot <= self._point()]
            proven = {snapshot.slot for snapshot in held if self._store.is_proven(snapshot.hash)}
            point = trim_point(own, others, proven)
            if point > self._ordering.base.slot:
                self._ordering.trim(base := self._ordering.base_at(point))
                log.info("log trimmed", index=base.index)
        self._warn()

    def _warn(self) -> None:
        entries = self._ordering.status().last_index - self._ordering.base.index
        if entries < limits.LOG_ENTRIES_WARN:
            self._warn_at = limits.LOG_ENTRIES_WARN  # it may have been long before a trim
        elif entries >= self._warn_at:
            self._warn_at = 2 * entries
            hint = "see why checkpoints or restore drills fail, here or at a member"
            log.warning("log is long", entries=entries, hint=NO_SNAPSHOTS_HINT if self._store is None else hint)
