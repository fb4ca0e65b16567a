"""Exceptions to the rule that a copy executes every command, and has to give the agreed answer.

    a command is      when                                        then
    excused           no majority can repeat its answer, or an    only its status counts, and not even that if the
                      operator has accepted the difference        operator has accepted it as `lost`
    left out          it failed at most copies, and this copy     this copy is rebuilt without it, and stands by the
                      would do it now; a 4xx counts as such a     agreed failure
                      failure only if it is excused
    tried once more   it got a 5xx at most copies, and a 4xx      this copy is rebuilt with it, since that may be its
                      here; or a 503, and here another 5xx, or    own fault; the second time it is left out
                      no answer
    asked again       it got a 5xx at this `contract` copy, and   this copy is rebuilt once; a second 5xx is believed
                      most copies have forgotten their answers
    skipped           the living copies may have left it out      the stand-in of a drill does the same

An agreed 503 says that the service did not look at the request, so a replay may meet it for the first time. If it
succeeds there, it is left out at once. If it fails otherwise, hangs or ends the service, it is left out the second time
in a row.

One failure may come of another. Say `create` fails for a moment, and `pay` then changes something and fails for want of
it. In a replay both succeed, but only `create` must be left out. So what follows the first such command is judged by
the next replay. That costs a rebuild each, so after LEFT_OUT_SINGLY of them the rest are left out together. A 503 has
changed nothing, and never has to wait.

Nothing here is on disk. What is excused stands in the log, and the rest is found again by a replay.
"""

from __future__ import annotations

import structlog

from outlive.replica.answers import (
    DIGEST_BYTES,
    SAID_503,
    excused,
    is_made_good,
    matching_count,
    may_have_failed,
    status_of,
    surely_failed,
)
from outlive.replica.notes import FOR_EVER
from outlive.types import Index

log = structlog.get_logger(room="replica")

LEFT_OUT = "a command that failed at most copies is left out here: what it changed before it failed is missing"
LEFT_OUT_SINGLY = 3
FAILS_AGAIN = "a request fails here, and the other copies have forgotten whether it succeeded there"


class Exemptions:
    """The commands for which one copy has an exception."""

    def __init__(self) -> None:
        self.skipped: frozenset[Index] = frozenset()
        self._excused: set[tuple[Index, Index, bool]] = set()
        """First and last command, and whether they are lost."""
        self._left_out: dict[Index, bytes] = {}
        """With the status of the failure. If that was this copy's own, the majority may still give another."""
        self._tried_once_more: set[Index] = set()
        self._asked_again: set[Index] = set()
        self.restart(0)

    def restart(self, index: Index) -> None:
        """Learn that another life of the service begins, at `index`."""
        self._judged_until: Index = FOR_EVER
        """Failures after this command are judged by the next life."""
        judged = sum(at > index and status != status_of(SAID_503) for at, status in self._left_out.items())
        self._goes_singly = judged < LEFT_OUT_SINGLY
        """Whether any failure that is made good ends the judging in this life; else only a 503 does."""

    def excuse(self, first: Index, last: Index, *, lost: bool) -> None:
        """Excuse the commands from `first` to `last`."""
        self._excused.add((first, last, lost))

    @property
    def excused_until(self) -> Index:
        """The last command that is excused; 0 if there is none."""
        return max((last for _, last, _ in self._excused), default=0)

    def binding(self, first: Index, digests: bytes) -> bytes:
        """Return as much of the digests from `first` on as copies are still held to."""
        last = first + len(digests) // DIGEST_BYTES - 1
        for begin, end, lost in self._excused:
            if begin <= last and end >= first:
                start, stop = (max(begin, first) - first) * DIGEST_BYTES, (min(end, last) + 1 - first) * DIGEST_BYTES
                digests = digests[:start] + excused(digests[start:stop], lost=lost) + digests[stop:]
        return digests

    def left_out(self, index: Index, agreed: bytes) -> bytes:
        """Return the failure that stands for a command which is not to be executed; nothing if it is."""
        if index in self.skipped:
            return SAID_503  # any failure will do: a drill compares no status of a failure
        return agreed if self._left_out.get(index) == status_of(agreed) else b""

    def decide_to_leave_out(self, index: Index, ours: bytes, agreed: bytes) -> bool:
        """Have replays leave out a command that was executed here, if it had failed at most copies; say if they do.

        the agreed failure is           here it               it is left out
        given again                     fails alike           no, and an earlier accident is forgotten
        no 503, and for the next life   does anything         not yet, unless it is excused
        made good                       fails all the same    the second time in a row
        made good                       succeeds              at once
        excused                         has another status    at once: else only some copies would do it
        """
        made_good = is_made_good(agreed, ours)
        is_excused_failure = surely_failed(agreed) and self._is_excused(index)
        if made_good and (agreed == SAID_503 or self._goes_singly):
            self._judged_until = min(self._judged_until, index)
        if ours == agreed:
            self.note_same_answer(index)
        elif index > self._judged_until and not (agreed == SAID_503 or is_excused_failure):
            return False
        elif made_good and may_have_failed(ours):
            self._leave_out_the_second_time(index, agreed)
        elif made_good or (is_excused_failure and not matching_count(agreed, ours)):
            self._leave_out(index, agreed)
        return self._left_out.get(index) == status_of(agreed)

    def note_no_answer(self, index: Index) -> None:
        """Learn that the service ended or hung at a command which most copies have answered with 503."""
        self._leave_out_the_second_time(index, SAID_503)

    def _leave_out_the_second_time(self, index: Index, agreed: bytes) -> None:
        """The first failure may be this copy's own accident."""
        if index in self._tried_once_more:
            self._leave_out(index, agreed)
        self._tried_once_more.add(index)

    def _leave_out(self, index: Index, agreed: bytes) -> None:
        self._left_out[index] = status_of(agreed)
        log.warning(LEFT_OUT, index=index, hint="have the service change nothing in a request that fails")

    def note_same_answer(self, index: Index) -> None:
        """Learn that this copy has given the agreed answer again. What kept it from that before was an accident."""
        self._tried_once_more.discard(index)

    def decide_to_ask_again(self, index: Index) -> bool:
        """Say whether a copy is rebuilt for a 5xx that may be its alone: only once, and not if it is excused."""
        if self._is_excused(index):
            return False
        if index in self._asked_again:
            log.warning(FAILS_AGAIN, index=index, hint="see whether the copies are equal")
            return False
        self._asked_again.add(index)
        return True

    def _is_excused(self, index: Index) -> bool:
        return any(first <= index <= last for first, last, _ in self._excused)
