"""When a copy's wrong answers are held against the snapshot that it had started from.

Say that the export forgets a user. From snapshot 20, command 24 gets 404 each time; from the log it succeeds.
A service that loads, or a lock that is released, can look the same. So there are four steps:

1. A snapshot is *charged* when it is given up:

       it is given up by                        for                        the charge is sure
       `Restorer.go_back`                       a wrong answer, or an end  unless it is a 5xx or "try again later"
       `Restorer.restore`, after RESTORES_MAX   a command that failed      if a refusal came twice, lately, and not
                                                twice                      at the first write

2. A charge is withdrawn if its command gets the right answer from that snapshot or a later one.
   An earlier start may give the same error before it gives the right answer. Then the error seems to pass by itself:
   after one such error the charge is not sure any more, and after two it is withdrawn.
   So it is if the command keeps failing where the copy can't go back (`withdraw`); skipping it is still told then.
3. If an earlier start has caught up and no charge is sure, the snapshot gets a *second try* (`to_try_again`).
   The same error makes the charge sure, and the right answer withdraws it. After an accident there is one more try.
4. Once the copy is ready, the surest charge that is left is the `verdict`, and everything is forgotten.

In the example, with a service that starts in a second:

    start     command 24   what follows
    20        404          `Rebuilds` has the next start pause, for it may be loading; `note_error`
    20, 4 x   404          the same, with longer pauses; then snapshot 20 is given up, and `charge_errors`
    0         201          the copy is ready, and the `verdict` is sure

The start from 0 is a *leap* (see `restore`).

Meanwhile the command is `disputed`, unless there is no earlier start. No log is cut then, and no start skips the
command: that would hide a loss. Nor is a checkpoint taken, for two would push out the snapshot before its second try.
The next sidecar finds the dispute in a file, and gathers the errors anew.

It begins with a charge, or with an error, an end or a hang; but not with a mere "try again later". It ends

- when its commands get the right answers, or with the verdict;
- when the earliest start gives an error twice, and that is unlike loading;
- when the copy would give up before the command, or at an error of the earliest start (`Restorer.go_forward`);
- after DISPUTE_SECONDS_MAX.

A sure verdict keeps the log for as long as this version runs. Any other keeps it until a later drill passes.
Without drills a verdict is only told, and the log is cut as ever. There is no second try then, nor in state `contract`.
A start is named by the index of its snapshot; 0 is the beginning of the log, or a `contract` service's own files.
"""

from collections import Counter, deque
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple, Self

from outlive.replica.answers import TRY_LATER, is_lasting_refusal
from outlive.replica.majority import Trouble
from outlive.replica.memos import read_memo, remove_memo, write_memo
from outlive.replica.notes import FOR_EVER
from outlive.storage.snapshot_file import Snapshot
from outlive.types import Index

FILE_NAME = "dispute"
KEPT_MAX = 64
"""Of errors, and of charges: a copy may never get ready."""
DISPUTE_SECONDS_MAX = 1800.0
"""Enough for five starts with the longest pauses, and a long replay."""
SIDECARS_MAX = 12
"""That take up one dispute. Each has all of the time, and one that keeps ending must not keep all logs for ever."""
SECOND_TRIES_MAX = 2
_BUSY = 503, *TRY_LATER


class Evidence(NamedTuple):
    """What a copy gave in place of the agreed answer."""

    command: Index
    request: str
    status: int
    """0 if the service ends or hangs at the command, or ends after it."""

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
    """It was the service's first write."""
    is_earliest: bool
    """No start is earlier."""

    @property
    def may_be_loading(self) -> bool:
        return self.is_first or self.answer.status in _BUSY

    @property
    def is_disputed(self) -> bool:
        return not (self.is_earliest or self.answer.status in _BUSY)


class _Dispute(NamedTuple):
    """What the next sidecar learns."""

    start: Index
    answer: Evidence
    version: str
    sidecars: int


class Charges:
    """What speaks against snapshots since the copy was last ready."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._errors: deque[_Error] = deque(maxlen=KEPT_MAX)
        self._charges: list[Charge] = []
        self._disputed_until: float | None = None
        """None while nothing speaks against a snapshot. Once this time is past, new errors don't reopen the dispute."""
        self._passed: deque[Evidence] = deque(maxlen=KEPT_MAX)
        """Errors that have passed by themselves since their charge: the right answer came without going back."""
        self._unprovable: deque[Charge] = deque(maxlen=KEPT_MAX)
        """Charges that were withdrawn for want of an earlier start. They count if the copy skips their command."""
        self._second_tries = 0
        self._file: Path | None = None
        self._version = ""
        self._saved: _Dispute | None = None

    def keep_in(self, directory: Path, version: str) -> None:
        """Take up the last sidecar's dispute, if that had this `version` of the service. Leave ours to the next."""
        self._file, self._version = directory / FILE_NAME, version
        self._saved = found = read_memo(self._file, _Dispute)
        if found is not None and found.version == version and found.sidecars < SIDECARS_MAX:
            # As a first write it is no reason for a leap: this sidecar has to see the errors itself.
            self._errors.append(_Error(found.start, found.answer, is_first=True, is_earliest=False))
            self._open_dispute()
        self._save(is_new_sidecar=True)

    def disputed(self) -> Index:
        """Return the first command at which an earlier start may yet show that a snapshot lacks state; 0 for none."""
        return min((answer.command for _, answer in self._in_dispute()), default=0)

    def is_charged(self, snapshot: Snapshot) -> bool:
        """Say whether anything is held against a snapshot."""
        return any(one.snapshot is snapshot for one in self._charges)

    def note_error(self, start: Index, answer: Evidence, *, is_first: bool, is_earliest: bool) -> None:
        """Learn of an error. `is_first`: it is the service's first write. `is_earliest`: no start is earlier."""
        self._errors.append(error := _Error(start, answer, is_first, is_earliest))
        if self._second_tries:
            self._charges = [
                one._replace(is_sure=True) if (one.snapshot.index, one.answer) == (start, answer) else one
                for one in self._charges
            ]
        is_passing = error.may_be_loading and answer.status != 0  # no pause cures an end
        if error.is_disputed:
            self._open_dispute()
        elif is_earliest and not is_passing and self._errors.count(error) > 1:
            self.end_dispute()
        self._save()

    def may_be_accident(self) -> bool:
        """Say whether the last error is the first of its kind from an earlier start. That alone decides no dispute.

        The pause may be at its longest by then, so `Rebuilds` would find it one too many.
        """
        last = self._errors[-1]
        has_gone_back = last.is_earliest or bool(self._charges)
        return has_gone_back and bool(self.disputed()) and self._errors.count(last) == 1

    def end_dispute(self) -> None:
        """The log is no help, and a peer's snapshot may be. The charges stay."""
        self._disputed_until = self._clock()
        self._save()

    def charge(self, snapshot: Snapshot, answer: Evidence) -> None:
        """Hold an answer against a snapshot, since neither rebuilds nor time have cured it."""
        self._add(Charge(snapshot, answer, is_sure=answer.status < 500 and answer.status not in TRY_LATER))
        self._open_dispute()
        self._save()

    def charge_errors(self, snapshot: Snapshot) -> bool:
        """Hold against a snapshot the commands that failed from it more than once; say whether one is unlike loading.

        The last start may have had an accident, so the one before counts as well.
        """
        errors = [error for error in self._errors if error.start == snapshot.index]
        repeated = [error for error in errors if errors.count(error) > 1]
        lately = [error for error in errors if error.answer.status or error in repeated][-2:]  # a kill is no answer
        telling = [error for error in repeated if error in lately and not error.may_be_loading]
        failures = Counter(error.answer.command for error in errors)
        for error in (error for error in errors if failures[error.answer.command] > 1):
            self._add(Charge(snapshot, error.answer, error in telling and is_lasting_refusal(error.answer.status)))
            if not error.is_earliest:
                self._open_dispute()
        self._save()
        return bool(telling)

    def note_right(self, start: Index, until: Index) -> None:
        """Learn that a start has given the agreed answers up to command `until`."""

        def is_answered(since: Index, answer: Evidence) -> bool:
            return since <= start < answer.command <= until

        def stands(charge: Charge) -> bool:
            return not is_answered(charge.snapshot.index, charge.answer) and self._passed.count(charge.answer) < 2

        def may_end_yet(charge: Charge) -> bool:
            """The end that an inquest has blamed comes after the right answer, so that alone shows nothing."""
            return charge.is_sure and not charge.answer.status and until != FOR_EVER

        passed = [one.answer for one in self._errors if is_answered(one.start, one.answer)]
        self._passed += passed
        self._errors = deque((one for one in self._errors if not is_answered(one.start, one.answer)), KEPT_MAX)
        self._charges = [
            one._replace(is_sure=one.is_sure and one.answer not in passed)
            for one in self._charges
            if stands(one) or may_end_yet(one)
        ]
        if not self._charges and not any(error.is_disputed for error in self._errors):
            self._disputed_until = None  # the next dispute gets all of its time
        self._save()

    def withdraw(self, command: Index) -> None:
        """Going back is no use for `command`, so nothing can show that a snapshot is to blame. The errors stay."""
        self._unprovable += (one for one in self._charges if one.answer.command == command)
        self._charges = [one for one in self._charges if one.answer.command != command]
        self._save()

    def to_try_again(self, start: Index, is_void: Callable[[Index], bool]) -> Snapshot | None:
        """Return the snapshot that gets a second try, if any, now that the copy has caught up from `start`."""
        left = [one for one in self._charges if start < one.answer.command and not is_void(one.answer.command)]
        if not left or any(one.is_sure for one in left) or self._second_tries == SECOND_TRIES_MAX:
            return None
        first = min(left, key=lambda one: one.answer.command)  # a later snapshot might skip that command
        self._second_tries += 1
        self._disputed_until = self._clock() + DISPUTE_SECONDS_MAX  # a long replay may have used up the time
        self._save()
        return first.snapshot

    def verdict(self, start: Index, is_void: Callable[[Index], bool]) -> Charge | None:
        """Return the first of the surest charges, now that the copy is ready from `start`.

        A command that `is_void` needed no right answer, so it shows nothing.
        No charge is sure if that start is a peer's snapshot which skips the command: nothing has answered it anew.
        """
        self.note_right(start, FOR_EVER)
        skipped = (one for one in self._unprovable if start >= one.answer.command)
        left = [
            one._replace(is_sure=one.is_sure and start < one.answer.command)
            for one in (*self._charges, *skipped)
            if not is_void(one.answer.command)
        ]
        for known in (self._errors, self._charges, self._passed, self._unprovable):
            known.clear()
        self._second_tries, self._disputed_until = 0, None
        self._save()
        return max(left, key=lambda one: one.is_sure, default=None)

    def _in_dispute(self) -> list[tuple[Index, Evidence]]:
        """Return the disputed answers, each with the start that gave it."""
        if self._disputed_until is None or self._clock() >= self._disputed_until:
            return []
        errors = [(error.start, error.answer) for error in self._errors if error.is_disputed]
        return errors + [(one.snapshot.index, one.answer) for one in self._charges]

    def _save(self, *, is_new_sidecar: bool = False) -> None:
        """Have the file name the latest start in dispute, or be gone. From an earlier one, nothing would test that."""
        latest = max(self._in_dispute(), key=lambda one: (one[0], -one[1].command), default=None)
        sidecars = self._saved.sidecars + is_new_sidecar if self._saved else 1
        dispute = latest and _Dispute(*latest, self._version, sidecars)
        if self._file is None or dispute == self._saved:
            return
        self._saved = dispute
        if dispute is None:
            remove_memo(self._file)
        else:
            write_memo(self._file, dispute)

    def _open_dispute(self) -> None:
        if self._disputed_until is None:
            self._disputed_until = self._clock() + DISPUTE_SECONDS_MAX

    def _add(self, charge: Charge) -> None:
        """An end may come now before the answer, and now after it. So what seemed to pass before does not count."""
        self._passed = deque((one for one in self._passed if one != charge.answer), KEPT_MAX)
        if charge not in self._charges and len(self._charges) < KEPT_MAX:
            self._charges.append(charge)
