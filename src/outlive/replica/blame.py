"""When a copy's wrong answers are held against the snapshot that it had started from.

Say that the export forgets a user. From snapshot 20, command 24 gets 404 each time; from snapshot 10 it succeeds.
A service that loads, or a lock that is released, can look the same. So there are three steps:

1. A snapshot is *charged* when it is given up:

       it is given up by                        for                               the charge is
       `Restorer.go_back`                       any wrong answer                  sure, but for "try again later"
       `Restorer.restore`, after RESTORES_MAX   an error that came twice from it  sure for a refusal that came three
                                                                                  times, unless at the first command

2. A charge is withdrawn if its command gets the right answer from that snapshot or a later one. It is also withdrawn
   if any one start gives the same error twice and then the right answer, for that error passes by itself.
3. Once the copy is ready, the surest charge that is left is the `verdict`, and everything is forgotten.

A sure verdict keeps the log for as long as this version runs. Any other keeps it until a later drill passes.
A start is named by the index of its snapshot, or by 0 for the beginning of the log.
"""

from collections import Counter, deque
from typing import NamedTuple

from outlive.replica.answers import TRY_LATER, is_lasting_refusal
from outlive.replica.excuses import Excuses
from outlive.replica.notes import FOR_EVER
from outlive.storage.snapshot_file import Snapshot
from outlive.types import Index

KEPT_MAX = 64
"""Of errors, and of charges. A start adds at most one of each, and a copy may never get ready."""


class WrongAnswer(NamedTuple):
    """What a copy gave in place of the agreed answer."""

    command: Index
    request: str
    status: int


class Charge(NamedTuple):
    """A snapshot, and the answer for which it was given up."""

    snapshot: Snapshot
    answer: WrongAnswer
    is_sure: bool


class Blame:
    """What speaks against snapshots since the copy was last ready."""

    def __init__(self) -> None:
        self._errors: deque[tuple[Index, WrongAnswer]] = deque(maxlen=KEPT_MAX)
        """Each with its start."""
        self._charges: list[Charge] = []

    def note_error(self, start: Index, error: WrongAnswer) -> None:
        """Learn of an error that a service may also give while it loads."""
        self._errors.append((start, error))

    def charge(self, snapshot: Snapshot, answer: WrongAnswer) -> None:
        """Hold an answer against a snapshot, since neither rebuilds nor time have cured it."""
        self._add(Charge(snapshot, answer, is_sure=answer.status not in (503, *TRY_LATER)))

    def charge_errors(self, snapshot: Snapshot) -> None:
        """Hold against a snapshot the errors that came from it again and again."""
        for error, times in self._repeated(snapshot.index).items():
            is_first = error.command == snapshot.index + 1  # as at a service that is still loading
            self._add(Charge(snapshot, error, is_lasting_refusal(error.status) and times > 2 and not is_first))

    def note_right(self, start: Index, until: Index) -> None:
        """Learn that a start has given the agreed answers up to command `until`."""
        passing = self._repeated(start)

        def is_cured(since: Index, answer: WrongAnswer) -> bool:
            return start < answer.command <= until and (since <= start or answer in passing)

        self._errors = deque((error for error in self._errors if not is_cured(*error)), KEPT_MAX)
        self._charges = [one for one in self._charges if not is_cured(one.snapshot.index, one.answer)]

    def withdraw_charges(self) -> None:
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

    def _repeated(self, start: Index) -> dict[WrongAnswer, int]:
        """Return how often each error has come from this start, if more than once."""
        counts = Counter(error for since, error in self._errors if since == start)
        return {error: times for error, times in counts.items() if times > 1}
