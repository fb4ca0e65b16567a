"""What to make of an agreed 502 that gets a proper answer in a replay.

The handler may have raised before it did anything, as on a locked file. Or its answer broke off after all was done.
The digest is the same, so only later answers can tell. The copy executes on, and its next wrong answer is the *sign*:

    command       agreed       with 7       without 7
    7  create     502          201, id 2    left out
    8  create     201, id 2    201, id 3    201, id 2

    there is no sign                     the copy differs, and writes are refused
    the same sign comes twice in a row   7 is left out, but only in place of giving the copy up (`rebuilds`)
    it comes without 7, too              7 is put back, for it was not the cause; the copy stays away

So the snapshots are tried first (`recheck`, `Restorer.go_back`): the 502 may have come of state that they lack.
"""

from __future__ import annotations

from typing import NamedTuple

from outlive.replica.answers import matching_count, may_make_good, status_of
from outlive.types import Index


class _Sign(NamedTuple):
    at: Index
    answer: bytes


class BadGateways:
    """The 502s that one copy leaves out, or may."""

    def __init__(self) -> None:
        self.doubted: Index = 0
        """The first difference of this replay, if it is such a 502."""
        self._sign: _Sign | None = None
        """The first difference that is not."""
        self._before: tuple[Index, _Sign | None] = 0, None
        """Both, of the last replay."""
        self._left_out: dict[Index, _Sign] = {}
        self._put_back: set[Index] = set()

    def note_answer(self, index: Index, ours: bytes, agreed: bytes) -> None:
        """Take what this copy answered to a command that has an answer on record."""
        if self._sign is not None or matching_count(ours, agreed):
            return
        if may_make_good(status_of(agreed), status_of(ours)):
            self.doubted = self.doubted or index
        else:
            self._sign = _Sign(index, ours)

    def has_sign(self, index: Index) -> bool:
        """Say whether this is such a 502, and a later answer has gone wrong: an acknowledged write may be at stake."""
        return index == self.doubted and self._sign is not None

    def try_without(self, index: Index) -> bool:
        """Leave a command out from now on, if there is reason to; return whether there was."""
        is_repeated = index == self.doubted and self._before == (index, self._sign)
        if self._sign is None or not is_repeated or index in self._put_back:
            return False
        self._left_out[index] = self._sign
        self._sign = None  # this replay had the command, so it is no reason to put that back
        return True

    def is_left_out(self, index: Index) -> bool:
        """Say whether replays pass over a command."""
        return index in self._left_out and index not in self._put_back

    def restart(self) -> None:
        """Draw the conclusions from the last replay, before the next."""
        self._put_back |= {index for index, sign in self._left_out.items() if sign == self._sign}
        self._before, self.doubted, self._sign = (self.doubted, self._sign), 0, None
