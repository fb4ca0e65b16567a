"""When a copy's wrong answers are held against the snapshot that it had started from.

Say that the export forgets a user. From snapshot 20, command 24 gets 404 each time; from snapshot 10 it succeeds.
A service that loads, or a lock that is released, can look the same. So there are three steps:

1. A snapshot is *charged* when it is given up:

       it is given up by                        for                        the charge is sure
       `Restorer.go_back`                       any wrong answer           unless that says "try again later"
       `Restorer.restore`, after RESTORES_MAX   an error that came twice   if it is a refusal, one of the last two
                                                                           errors, and not at the first write

2. A charge is withdrawn if its command gets the right answer from that snapshot or a later one.
   An earlier start may give the same error before it gives the right answer. Then the error seems to pass by itself:
   after one such error the charge is not sure any more, and after two it is withdrawn.
3. Once the copy is ready, the surest charge that is left is the `verdict`, and everything is forgotten.

In the example, with a service that starts in a second:

    start     command 24   what follows
    20        404          `Rebuilds` has the next start pause, for it may be loading; `note_error`
    20, 4 x   404          the same, with longer pauses; then snapshot 20 is given up, and `charge_errors`
    10        201          the copy is ready, and the `verdict` is sure

A sure verdict keeps the log for as long as this version runs. Any other keeps it until a later drill passes.
Without drills a verdict is only told, and the log is cut as ever.
A start is named by the index of its snapshot; 0 is the beginning of the log, or a `contract` service's own files.
"""

from collections import Counter, deque
from typing import NamedTuple, Self

from outlive.replica.answers import TRY_LATER, is_lasting_refusal
from outlive.replica.excuses import Excuses
from outlive.replica.majority import Trouble
from outlive.replica.notes import FOR_EVER
from outlive.storage.snapshot_file import Snapshot
from outlive.types import Index

KEPT_MAX = 64
"""Of errors, and of charges: a copy may never get ready."""


class Evidence(NamedTuple):
    """What a copy gave in place of the agreed answer."""

    command: Index
    request: str
    status: int

    @classmethod
    def of(cls, trouble: Trouble) -> Self:
        """Return the answer that this trouble is about."""
        return cls(trouble.at, trouble.name, trouble.status)


class Charge(NamedTuple):
    """A snapshot, and the answer for which it was given up."""

    snapshot: Snapshot
    answer: Evidence
    is_sure: bool


class _Error(NamedTuple):
    start: Index
    answer: Evidence
    is_first: bool


class Charges:
    """What speaks against snapshots since the copy was last ready."""

    def __init__(self) -> None:
        self._errors: deque[_Error] = deque(maxlen=KEPT_MAX)
        self._charges: list[Charge] = []

    def note_error(self, start: Index, answer: Evidence, *, is_first: bool) -> None:
        """Learn of an error that may come of loading. That is likely if the write `is_first` at this service."""
        self._errors.append(_Error(start, answer, is_first))

    def charge(self, snapshot: Snapshot, answer: Evidence) -> None:
        """Hold an answer against a snapshot, since neither rebuilds nor time have cured it."""
        self._add(Charge(snapshot, answer, is_sure=answer.status not in (503, *TRY_LATER)))

    def charge_errors(self, snapshot: Snapshot) -> None:
        """Hold against a snapshot the errors that came from it more than once. The last start may have an accident."""
        errors = [error for error in self._errors if error.start == snapshot.index]
        for error in errors:
            if errors.count(error) > 1:
                is_sure = is_lasting_refusal(error.answer.status) and error in errors[-2:] and not error.is_first
                self._add(Charge(snapshot, error.answer, is_sure))

    def note_right(self, start: Index, until: Index) -> None:
        """Learn that a start has given the agreed answers up to command `until`."""
        passed = Counter(one.answer for one in self._errors if one.start == start and one.answer.command <= until)

        def is_cured(since: Index, answer: Evidence) -> bool:
            return since <= start < answer.command <= until or passed[answer] > 1

        self._errors = deque((one for one in self._errors if not is_cured(one.start, one.answer)), KEPT_MAX)
        self._charges = [
            one._replace(is_sure=one.is_sure and not passed[one.answer])
            for one in self._charges
            if not is_cured(one.snapshot.index, one.answer)
        ]

    def withdraw_all(self) -> None:
        """The earliest start that is worth a try goes wrong too, so no later one is to blame."""
        self._charges.clear()

    def verdict(self, start: Index, excused: Excuses) -> Charge | None:
        """Return the first of the surest charges, now that the copy is ready from `start`.

        No charge is sure if that start is a peer's snapshot which skips the command: nothing has answered it anew.
        """
        self.note_right(start, FOR_EVER)
        left = [
            one._replace(is_sure=one.is_sure and start < one.answer.command)
            for one in self._charges
            if one.answer.command not in excused
        ]
        self._errors.clear()
        self._charges.clear()
        return max(left, key=lambda one: one.is_sure, default=None)

    def _add(self, charge: Charge) -> None:
        if charge not in self._charges and len(self._charges) < KEPT_MAX:
            self._charges.append(charge)
