"""What to make of an agreed 502 that gets a proper answer in a replay.

The handler may have raised before it did anything, as on a locked file. Or its answer broke off after all was done.
The digest is the same, so only later answers can tell. The copy executes on, up to the first wrong answer that is not
just one more failure which has passed. That is the *sign*:

    command       agreed       with 7       without 7
    7  create     502          201, id 2    left out
    8  create     201, id 2    201, id 3    201, id 2

    there is no sign                              the copy differs, and writes are refused
    the replay before had none                    it may be an accident, so there is one more replay
    two replays in a row go alike up to the sign  7 is left out, but only in place of giving the copy up (`rebuilds`)
    without 7, the rest goes just as with it      7 is put back, for it was not the cause; the copy stays away
    without 7, and no failure is left to blame,   the same
    an answer up to there is wrong

So the snapshots are tried first (`recheck`, `Restorer.go_back`): the 502 may have come of state that they lack.
"""

from __future__ import annotations

from outlive.replica.answers import is_made_good, matching_count, may_make_good, status_of
from outlive.types import Index

Trail = dict[Index, bytes]
"""The answers of a replay that are not the agreed ones, up to the sign."""


class BadGateways:
    """The 502s that one copy leaves out, or may."""

    def __init__(self) -> None:
        self.doubted: Index = 0
        """The first difference of this replay, if it is such a 502."""
        self._sign: Index = 0
        self._had_sign = False
        self._trail: Trail = {}
        self._last_trail: Trail = {}
        self._left_out: dict[Index, Trail] = {}
        """With the rest of the trail that each has led to."""
        self._put_back: set[Index] = set()

    def note_answer(self, index: Index, ours: bytes, agreed: bytes) -> None:
        """Take what this copy answered to a command that has an answer on record."""
        if self._sign or matching_count(ours, agreed):
            return
        has_passed = may_make_good(status_of(agreed), status_of(ours))
        if has_passed and not self._trail:
            self.doubted = index
        elif not (has_passed or is_made_good(agreed, ours)):
            self._sign = index
        self._trail[index] = ours

    def has_sign(self, index: Index) -> bool:
        """Say whether this is such a 502, and a later answer has gone wrong: an acknowledged write may be at stake."""
        return index == self.doubted and self._sign > 0

    def has_new_sign(self, index: Index) -> bool:
        """The same, and the replay before had none."""
        return self.has_sign(index) and not self._had_sign

    def try_without(self, index: Index) -> bool:
        """Leave a command out from now on, if there is reason to; return whether there was."""
        if not self.has_sign(index) or self._trail != self._last_trail or index in self._put_back:
            return False
        self._left_out[index] = {at: ours for at, ours in self._trail.items() if at != index}
        return True

    def is_left_out(self, index: Index) -> bool:
        """Say whether replays pass over a command."""
        return index in self._left_out and index not in self._put_back

    def restart(self) -> None:
        """Draw the conclusions from the last replay, before the next."""
        self._put_back |= {index for index, trail in self._left_out.items() if self._was_no_cure(index, trail)}
        self._had_sign = self._sign > 0
        self._last_trail, self._trail, self.doubted, self._sign = self._trail, {}, 0, 0

    def _was_no_cure(self, index: Index, trail: Trail) -> bool:
        """A 5xx that has not come before may be an accident of this replay."""
        is_alone = [*self._trail] == [self._sign] and status_of(self._trail[self._sign]) < 500
        return self._trail == trail or (is_alone and index < self._sign <= max(trail))
