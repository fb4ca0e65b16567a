"""The recheck: a copy that is outvoted may be the only one that is right.

Say that the export forgets the next id, and r2 and r3 were restored. Both give out id 1 again, and overwrite an item.
Only r1 gives out id 4, so it is rebuilt. From the newest snapshot it would give out id 1 too, and nothing would tell of
the loss. So it first gets an early start: the one it had, or the oldest since then that the log leads on from.

    from the early start    from the newest snapshot    what follows
    it agrees               is not tried                it serves; with a `warning`, unless that was the start it had
    it differs again        it agrees                   the snapshots lack state: writes are refused, the log is kept
    it differs again        it differs sooner           the same; if either was a refusal, the case stays open
    it differs again        it differs there too        the snapshots are not the cause; `Rebuilds` goes on
    anything else           it agrees                   it serves, with a `warning`

The log is kept by way of `misread`, which also has all copies start early after the drop. Without drills there is none.

If the early start has left out a failed command that the snapshot may hold, the snapshot may be the one that is right.
Writes are refused then too, but `misread` is not told. The drop still gives up snapshots that no drill has tried.

A refusal of what the others accepted has to come from one more early start, after the newest has agreed. Otherwise a
lock that was released between two starts would stop all writes.

While a case is open, no replica cuts its log, and this one takes no shortcut by a snapshot (`Transfer.keeps_log`).
The case is kept in a file, and the next sidecar begins it anew: the service that knew better is gone by then.
A status that says "try again later" opens none. It is an accident as a rule, and may pass between two starts.
"""

import asyncio
from typing import Literal

import msgspec
import structlog

from outlive import limits
from outlive.replica.answers import TRY_LATER, status_of
from outlive.replica.letters import AFTER_AN_OMISSION, MISSING_STATE
from outlive.replica.majority import Majority, Trouble
from outlive.replica.memos import read_memo, remove_memo, write_memo
from outlive.replica.restore import Restorer
from outlive.types import Index

log = structlog.get_logger(room="replica")

FILE_NAME = "recheck"
NEWEST_IS_NEXT = "that was from an early start, so the newest snapshot is tried"
STARTS_MAX = 12
"""Enough for a service that loads for minutes. One that never gets to the command must not keep all logs for ever."""
ONCE_MORE = "its refusal may have passed by itself, so the early start is tried once more"
OR_THE_EXPORT = "if that had changed nothing, look for state that the export forgets"

Step = Literal["early", "came again", "went astray", "leaving", "blamed"]
"""
    step          the start     it agrees at the command           it differs
    early         the early     closed                             `came again` if alike, else `went astray`;
                  one                                              closed if the newest snapshot can't help
    came again    the newest    `blamed`; first `leaving` if the   there: closed; sooner: `blamed`, unless either
                  snapshot      refusal `may_have_passed`          is a refusal
    went astray   the same      closed                             closed

    leaving       the service is about to make room for one more early start
    blamed        the case stays until the log has its result, so that the next sidecar would find it

The newest snapshot may be damaged or refused. `came again` proves as little as `went astray` unless the service got one
of its own version, and a later one than at the early start.
"""


class _Case(msgspec.Struct):
    """The difference that is being rechecked."""

    trouble: Trouble
    restored_index: Index
    """Of the snapshot that the outvoted service had started from; 0 for none."""
    version: str
    """Of that service."""
    may_have_passed: bool
    """It was a refusal, and no start from the newest snapshot has agreed yet."""
    step: Step = "early"
    starts: int = 0
    """Of the service and of the sidecar, since the case was opened."""
    early_index: Index = 0
    """Of the snapshot that the early start had."""
    left_out: Index = 0
    """See `Recheck._first_left_out`, of the early start."""


class Recheck:
    """Finds out whether the snapshots are why one copy was outvoted."""

    def __init__(self, restorer: Restorer, majority: Majority) -> None:
        self.warning = ""
        """The last difference that may have come of the snapshots, though nothing could show it."""
        self._restorer = restorer
        self._majority = majority
        self._file = majority.directory / FILE_NAME
        self._case: _Case | None = None
        self._last_opened_at: Index = 0
        """A command gets one case. Otherwise `Rebuilds` might never see it differ twice."""
        self._loop = asyncio.get_running_loop()
        self._up_at = self._loop.time()
        """When the service was last seen to replay or serve."""
        self._reopen()

    def needs_log(self) -> bool:
        """Say whether a case is open, and may yet come to a result."""
        return self._case is not None and self._loop.time() - self._up_at < limits.RECHECK_SECONDS_MAX

    async def watch(self) -> None:
        """Close the case once this replay has given the agreed answer; ends by being cancelled."""
        if self._case is not None:
            self._count_start(self._case)
        while True:
            self._up_at = self._loop.time()
            await asyncio.sleep(limits.SWEEP_SECONDS)
            self.close_if_agreed()

    def close_if_agreed(self) -> None:
        """Draw the conclusion, if the service has got past the command."""
        case, restorer = self._case, self._restorer
        if case is not None and case.step == "blamed" and not self._majority.rulings.is_disowning:
            self._keep(None)
        if case is None or self._majority.agreement.confirmed < case.trouble.at or case.step in ("leaving", "blamed"):
            return
        if (at := case.trouble.at) in self._majority.agreement.excuses:
            self._keep(None)
        elif not self._tries_own_snapshot(case) or restorer.restored_index >= at:
            self._close(case, is_settled=restorer.restored_index <= case.restored_index)
        elif case.may_have_passed:
            case.step, case.may_have_passed = "leaving", False
            self._majority.on_rebuild(Trouble(at, ONCE_MORE))
        else:
            self._blame_snapshots(case)

    def take(self, trouble: Trouble) -> str:
        """Learn of a difference. Return which start gets a try before it counts against the copy; nothing if none.

        The replay may have got past the case's command on its way here. So that is concluded first.
        """
        self.close_if_agreed()
        if trouble.blame != "copy":
            return ""
        if (case := self._case) is None:
            self._open(trouble)
        elif case.step == "leaving":
            return ONCE_MORE  # a later difference does not take back that the newest snapshot has agreed
        elif case.step == "blamed":
            return ""
        elif self._newest_may_help(case, trouble):
            case.step = "came again" if _is_alike(case.trouble, trouble) else "went astray"
            case.early_index, case.left_out = self._restorer.restored_index, self._first_left_out()
            return NEWEST_IS_NEXT
        elif not self._tries_own_snapshot(case) or trouble.at == case.trouble.at:
            self._close(case, is_settled=self._restorer.newest_index < trouble.at == case.trouble.at)
        elif not (case.may_have_passed or trouble.transient):
            self._blame_snapshots(case)  # the early start had got past this other command
        return ""

    def has_passed(self, command: Index) -> bool:
        """Say whether the outvoted service got past a command from this very start. So the snapshot is no cause."""
        case, restorer = self._case, self._restorer
        if case is None or command >= case.trouble.at:
            return False
        return (restorer.start_kind, restorer.restored_index) == ("early", case.restored_index)

    def prepare_start(self) -> None:
        """Have the next start be an early one, until one has told something: the service may load, or be killed."""
        if self._case is not None and self._case.step in ("early", "leaving"):
            self._case.step = "early"
            self._restorer.start_early(self._case.restored_index)

    def _open(self, trouble: Trouble) -> None:
        may_be_loading = trouble.transient and trouble.at == self._majority.loading.first_sent
        is_of_the_moment = trouble.status >= 500 or trouble.status in TRY_LATER or may_be_loading
        if not is_of_the_moment and trouble.at != self._last_opened_at:
            self._keep(_Case(trouble, self._restorer.restored_index, self._restorer.version, trouble.transient))

    def _reopen(self) -> None:
        """Take up the last sidecar's case. Another version of the service can't tell what that one would answer."""
        if (case := read_memo(self._file, _Case)) is None:
            return
        case.step, case.may_have_passed = "early", case.trouble.transient
        if case.version == self._restorer.version:
            self._count_start(case)
        else:
            self._close(case, is_settled=False)

    def _count_start(self, case: _Case) -> None:
        case.starts += 1
        if case.starts > STARTS_MAX:
            self._close(case, is_settled=False)
        else:
            self._keep(case)

    def _keep(self, case: _Case | None) -> None:
        """Have this be the open case, also for the next sidecar."""
        self._case = case
        if case is None:
            remove_memo(self._file)
        else:
            self._last_opened_at = case.trouble.at
            write_memo(self._file, case)

    def _first_left_out(self) -> Index:
        """Return the first command that this replay left out, and that may have changed something; a 503 has not."""
        agreement = self._majority.agreement
        failures = ((at, agreement.failure_if_left_out(at)) for at in agreement.omissions.in_this_replay)
        return next((at for at, failure in failures if failure and status_of(failure) != 503), 0)

    def _tries_own_snapshot(self, case: _Case) -> bool:
        """Say whether this start can speak against the snapshots."""
        restorer = self._restorer
        return case.step == "came again" and restorer.has_restored_own() and restorer.restored_index > case.early_index

    def _newest_may_help(self, case: _Case, trouble: Trouble) -> bool:
        """It can't if it is the early one, or would only skip the command."""
        restorer = self._restorer
        skips = restorer.newest_index >= trouble.at == case.trouble.at
        return restorer.start_kind == "early" and restorer.newest_index > restorer.restored_index and not skips

    def _close(self, case: _Case, *, is_settled: bool) -> None:
        """Go on. A service that starts later than the outvoted one may have forgotten what that knew."""
        self._keep(None)
        if not is_settled and self._restorer.newest_index > case.restored_index:
            self.warning = f"{case.trouble.command}: {case.trouble.why}"
            log.warning("this copy was outvoted, and has been restored since", what=self.warning)

    def _blame_snapshots(self, case: _Case) -> None:
        """Refuse writes: each further one may overwrite something."""
        case.step, trouble = "blamed", case.trouble
        if 0 < case.left_out <= self._restorer.restored_index:
            self._majority.disown_majority(trouble, f"{trouble.why}{AFTER_AN_OMISSION}; {OR_THE_EXPORT}")
            return
        hint = "if a GET changes state, that may be the cause instead: give it an ordered route"
        log.error("a snapshot seems to leave out state that most copies lack", index=trouble.at, hint=hint)
        self._restorer.on_state_missing(trouble.name)
        self._majority.disown_majority(trouble, f"{trouble.why}; the likely cause: {MISSING_STATE}")


def _is_alike(first: Trouble, second: Trouble) -> bool:
    """An early snapshot may lack some of the state too, and so give a third id. So only the status counts."""
    return (first.at, first.status) == (second.at, second.status)
