"""Which commands a replay leaves out, so that a rebuilt copy comes to the same state as the living ones.

A request may fail for a reason of the moment, such as a locked file, and its client is told so. In a replay the file is
free, and the request would take effect. So a copy notes each agreed 5xx that goes otherwise in its replay. It is
rebuilt, and the next replay passes over that command and stands by the agreed failure. Any 4xx may tell of the state,
even a 429. So it is left out only if it is excused (`Omissions.note_answer`); else writes stop if it succeeds now.

Not all of them can be left out at once, for one failure may have come of another:

    command           agreed                          first replay    second replay
    7  create order   500, a file was locked          201             left out
    8  pay for it     500, after counting the try     200             500 as agreed, and the try is counted
    9  anything       503                             200             left out

Had 8 been left out together with 7, this copy would lack the counted try. So only 7 is, and 8 is judged by the next
replay. 9 need not wait, since a 503 seldom comes of another command. `choose` has that rule.

A 5xx that gets no answer at all in two replays is left out too. `failures` says when that counts (`note_no_answer`).
A replay ends at such a command, so each one costs two replays of its own.

So a failure that is answered alike keeps its effect. One that is left out does not, whatever its status, and nothing
here can tell whether it had one. That is why the operator is warned (`Majority.first_left_out`).

A copy's own earlier 5xx counts the same while nothing is agreed there, for it may not answer twice (`failure_for`).
A success whose answer broke off is no failure, though its client got 502 (`broken_off`).

The choice is not on disk, and an operator's drop undoes it (`doubt`): a replay finds it again. A `contract` service
that can't be emptied has no second replay. It is spared the failures that it has seen itself, without a try
(`Starter._leave_out_failures`).
"""

from collections.abc import Iterable, Mapping
from itertools import takewhile
from typing import NamedTuple

import structlog

from outlive.replica.answers import NOT_EXECUTED, SAID_503, UNKNOWN, is_error, is_made_good, status_of
from outlive.types import Index

log = structlog.get_logger(room="replica")

LEFT_OUT = "a command that had failed is left out here: what it changed before it failed is missing"
ONE_BY_ONE_MAX = 3
"""So many failures after a snapshot get a replay each. A locked database fails hundreds, so the rest that a replay
finds share one."""


def choose(found: Mapping[Index, int], left_out: Iterable[int]) -> set[Index]:
    """Return which of the failures that went otherwise in a replay are left out of the next. The others have to wait.

    `found` has their statuses on record, and `left_out` those of the commands that are left out already.
    """
    unavailable = {index for index, status in found.items() if status == 503}
    # What follows a 503 that this replay has executed may rest on that.
    earlier = list(takewhile(lambda index: index not in unavailable, sorted(found)))
    goes_one_by_one = sum(status != 503 for status in left_out) < ONE_BY_ONE_MAX
    return unavailable | set(earlier[:1] if goes_one_by_one else earlier)


class Finding(NamedTuple):
    """A failure on record that went otherwise in a replay."""

    status: int
    may_be_accident: bool
    """It did not succeed here either. That may be this copy's own trouble, so it has to happen twice."""


class Omissions:
    """The commands that one copy leaves out. A replay notes its findings, and `restart` decides on them."""

    def __init__(self) -> None:
        self.chosen_by_drill: frozenset[Index] = frozenset()
        """Only in a stand-in, which has no agreed answers to go by: the drill decides for it."""
        self.in_this_replay: list[Index] = []
        """Those of `_chosen` that follow the service's start, in order. `failure_for` has the last word on each."""
        self._chosen: set[Index] = set()
        """Findings that `restart` has decided to leave out."""
        self._found: dict[Index, Finding] = {}
        """Findings of the present replay, for the next `restart`."""
        self._found_before: set[Index] = set()
        """Findings that may have been accidents, and were given one more replay."""
        self._left_out: dict[Index, int] = {}
        """All of `_chosen`, and what a `contract` service is spared without a try; with the status of the failure."""
        self._doubted_until: Index = 0
        """Where the last retrial ends that has put `_chosen` in doubt."""
        self._is_in_doubt = False

    def failure_for(self, index: Index, on_record: bytes) -> bytes:
        """Return the failure that stands for a command which is left out; nothing if it is to be executed.

        A failure may have been this copy's earlier answer, and not agreed yet. If the majority then gave another
        status, the command is executed after all.
        """
        if index in self.chosen_by_drill:
            return SAID_503  # any 5xx will do: a drill does not tell them apart
        return on_record if index in self._left_out and self._left_out[index] == status_of(on_record) else b""

    def note_answer(self, index: Index, ours: bytes, on_record: bytes, *, excused: bool) -> None:
        """Take what this copy answered to a command that has an answer on record.

        on record                   here                   it is left out
        anything                    the same status        no, and an earlier accident is forgotten
        anything                    forgotten, or unsent   no: nothing was seen
        5xx                         success                yes
        5xx                         4xx                    the second time
        503                         another 5xx            the second time
        a failure that is excused   success                yes, or only some copies would execute it
        a failure that is excused   another failure        the second time
        anything else               anything               no: this copy differs
        """
        if ours in (UNKNOWN, NOT_EXECUTED):
            return
        status = status_of(on_record)
        if status_of(ours) == status:
            self._found_before.discard(index)
        elif is_made_good(on_record, ours) or (excused and is_error(on_record)):
            self._found[index] = Finding(status, may_be_accident=is_error(ours))

    def note_no_answer(self, index: Index, status: int) -> None:
        """Learn that a command which had failed with `status` got no answer here. It is left out the second time."""
        self._found[index] = Finding(status, may_be_accident=True)

    def has_found(self, index: Index) -> bool:
        """Say whether the present replay has a finding at this command, so that a later one may leave it out."""
        return index in self._found

    def doubt(self, last: Index) -> bool:
        """Have the next replay execute all again, once for the retrial that ends at `last`.

        A success here may have been an accident, and leaving it out the very reason why writes were refused.
        Return whether the present replay leaves any of them out, so that there has to be a next one.
        """
        if last > self._doubted_until:
            self._doubted_until, self._is_in_doubt = last, True
        return self._is_in_doubt and bool(self.in_this_replay)

    def restart(self, start: Index) -> None:
        """Decide on the findings of the last replay. The next one begins after the command at `start`."""
        if self._is_in_doubt:
            self._left_out = {index: status for index, status in self._left_out.items() if index not in self._chosen}
            self._chosen, self._is_in_doubt = set(), False
        found, self._found = self._found, {}
        statuses = {index: finding.status for index, finding in found.items()}
        for index in sorted(choose(statuses, (status for at, status in self._left_out.items() if at > start))):
            if found[index].may_be_accident and index not in self._found_before:
                self._found_before.add(index)
            else:
                self.leave_out(index, statuses[index])
                self._chosen.add(index)
                if index > start:
                    log.warning(LEFT_OUT, index=index, hint="have the service change nothing in a request that fails")
        self.in_this_replay = sorted(index for index in self._chosen if index > start)

    def leave_out(self, index: Index, status: int) -> None:
        """Have replays pass over a command whose answer on record has this status."""
        self._left_out[index] = status
