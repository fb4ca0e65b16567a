"""How often a copy that differs from the majority is rebuilt, before it gives up.

One rebuild cures what was an accident. A service that fails where the others succeeded may only be loading, so it gets
more time at each start. One that keeps differing, and not by chance, may lack state, so it gets an earlier start.
A copy that still differs after that can't be kept the same, and tells the others.
It is still tried every few seconds, and with the longest pause in between if it may be loading: the service may be
mended, or an operator may accept what it does now.
"""

from collections.abc import Callable

import structlog

from outlive import limits
from outlive.replica.answers import TRY_LATER, listed
from outlive.replica.charges import Evidence
from outlive.replica.letters import AFTER_A_RESTORE, AFTER_AN_OMISSION
from outlive.replica.majority import Majority, Trouble
from outlive.types import Index

log = structlog.get_logger(room="replica")

UNLESS = (
    ": unless that passes, it becomes a dead letter in a few minutes; if a new version began this, run the old one"
    " again (without snapshots, with --keep-log)"
)
LOADING = "; a service that loads needs --ready PATH"
PASSING_REFUSAL = " (first look for a limit or a lock that goes by the clock, and not by Outlive-Time)"
ANSWERED_OTHERWISE = " got another answer here"
EARLIER_START = "its snapshot may lack state, so an earlier start is tried"
NEWEST_START = "the log can't be repeated this far, so the newest snapshot is tried"
DIFFERENCES_MAX = 3
"""A copy that differs so often in a row, at whichever commands, can't be kept the same.
Two comparable differences at one command are enough. While writes are refused, only that second rule holds."""


class Rebuilds:
    """The differences of one copy since it was last ready."""

    def __init__(self, majority: Majority) -> None:
        self.go_back: Callable[[Evidence], bool] = lambda answer: False
        """Has the copy start from before its snapshot, because of this answer; False if it can't."""
        self.go_forward: Callable[[Index, bool], bool] = lambda command, is_error: False
        """Says whether a later snapshot may skip this command, where going back is no use."""
        self.was_restored: Callable[[], bool] = lambda: False
        """Whether the service started from a snapshot that its own version took."""
        self._majority = majority
        self.reset()

    def reset(self) -> None:
        """Hold no earlier difference against the copy: it is ready, or its damaged files are about to go."""
        self.pause = 0.0
        """Seconds between the next start of the service and its first command."""
        self._failing_since = 0.0
        self._last = Trouble(0, "")
        """The last difference for which the copy is to blame."""
        self._in_a_row = 0
        self._repeated_at: Index = 0
        """This command got one wrong answer twice in a row. An earlier start may go wrong otherwise, or elsewhere."""
        self._majority.loading.had_time = self._majority.rebuilds_failed = False

    def judge(self, trouble: Trouble, now: float) -> str:
        """Decide what follows from one more difference, and return why the copy is rebuilt.

        the first row that holds                        the next service
        it may be loading, and `pause` can still grow   gets more time before its first command
        it is the copy's fault, and one too many        starts from further back, or else later; or the copy gives up
        anything else                                   starts like this one; the copy's own fault is counted

        Say that a start takes a second, and the service always answers 503. The pauses are 0.1, 1.1, 3.2, 7.4 s and so
        on. If it fails even after the longest one, that is no loading, and the other rows apply.
        After giving up, the pause is 5 s, so that a mended service is soon tried. If it still seems to be loading,
        the longest pause follows, then it gives up again: 5 s and 2 minutes take turns.
        """
        if not self.pause:  # it has not had to wait yet
            self._failing_since = now
        why, is_to_blame = trouble.why, trouble.blame == "copy"
        if trouble.transient and self.pause < limits.LOADING_SECONDS_MAX:
            self._wait_longer(now)
            why += (UNLESS if is_to_blame else "") + ("" if self._majority.loading.says_when_loaded else LOADING)
        elif is_to_blame and self._is_one_too_many(trouble):
            if trouble.parts and (trouble.at, trouble.parts) == (self._last.at, self._last.parts):
                self._repeated_at = trouble.at
            if self._goes_back(trouble):
                why += f"; {EARLIER_START}"
            elif self.go_forward(trouble.at, trouble.transient):
                self._in_a_row, self._last = 0, Trouble(0, "")  # two more starts: a peer's snapshot has yet to come
                return f"{trouble.command}: {why}; {NEWEST_START}"
            else:
                why = self._give_up(trouble)
        else:
            self._in_a_row += 1 if is_to_blame else 0
            self._majority.loading.had_time |= trouble.transient  # no service loads for this long
        if is_to_blame:
            self._last = trouble
        return f"{trouble.command}{ANSWERED_OTHERWISE if trouble.status_on_record else ''}: {why}"

    def _wait_longer(self, now: float) -> None:
        """Pause for all the time since the first such failure, so that each start gets more than twice the time.

        Failures at other commands count too: a service may load in stages. That at most doubles the time it is away.
        """
        self.pause = min(max(now - self._failing_since, limits.BACKOFF_SECONDS_MIN), limits.LOADING_SECONDS_MAX)

    def _is_one_too_many(self, trouble: Trouble) -> bool:
        # During a halt the operator knows already, and each further command would only make one more letter.
        often = self._in_a_row + 1 >= DIFFERENCES_MAX and self._majority.rulings.halting is None
        return often or (trouble.at == self._last.at and self._can_be_compared(trouble))

    def _can_be_compared(self, trouble: Trouble) -> bool:
        """The last difference says nothing of this one if the service was loading, or its answer was not kept.

        That has no `parts` then: the copy was more than ANSWERS_OPEN_MAX answers ahead of the majority.
        """
        was_loading = self._last.transient and not trouble.transient
        return not was_loading and (bool(self._last.parts) or not trouble.parts)

    def _goes_back(self, trouble: Trouble) -> bool:
        """An answer that is another one each time goes by chance, whatever the start."""
        return not _moving_part(self._last, trouble) and self.go_back(Evidence.of(trouble))

    def _give_up(self, trouble: Trouble) -> str:
        """Tell all replicas, and return what differs.

        the wrong answers, start by start     `moving`   `_repeated_at`   what is named
        A, B at one command                   the part   0                that part: it goes by chance
        A, A, and B from further back         the part   that command     the snapshot: B comes of the other start
        A, A, and C, D at a later command     the part   the first one    that part
        """
        moving = _moving_part(self._last, trouble)
        differing = moving or trouble.why
        by_chance = moving and trouble.at != self._repeated_at
        if trouble.status_on_record in TRY_LATER:
            differing += PASSING_REFUSAL  # the causes below stay: a quota or a lock may be state as well
        if 0 < self._majority.first_omission < trouble.at:
            differing += AFTER_AN_OMISSION
        # This phrase has a drop ask for --force. If a write is undone, it does so anyway.
        if self._repeated_at and not by_chance and not trouble.undone and self.was_restored():
            differing += AFTER_A_RESTORE
        log.error("this copy can't be kept the same", index=trouble.at, differing=differing)
        self._majority.disown(
            trouble.at, trouble.request, differing, body=trouble.body, time_ms=trouble.time_ms, undone=trouble.undone
        )
        self._majority.rebuilds_failed = True
        self.pause, self._in_a_row = limits.BACKOFF_SECONDS_MAX, 0
        return differing


def _moving_part(one: Trouble, other: Trouble) -> str:
    """Name the parts of an answer that show chance, since they are different each time.

    Nothing shows it if the answers are equal, are to two commands, differ in their status, or were not kept.
    """
    names = other.parts | one.parts if one.at == other.at else {}
    moving = [name for name in names if other.parts.get(name) != one.parts.get(name)]
    return "" if "status" in moving else listed(moving)
