"""Halts: where in the log everything is set aside, since the copies differ, until an operator has writes go on."""

from collections.abc import Iterable
from typing import NamedTuple

from outlive.replica.letters import AFTER_AN_OMISSION, Letter, blames_snapshot
from outlive.replica.notes import FOR_EVER, Cause
from outlive.replica.retrials import Retrial
from outlive.types import Index


class Ruling(NamedTuple):
    """Why a command is set aside, alone or as one of those in a halt."""

    blamed: Index
    """The command that caused it: itself, or the one because of which all writes are refused.

    If that one was agreed, and a copy can't repeat its answer, it stays executed. Only the later ones are set aside."""
    cause: Cause
    differing: str = ""
    """What differs between the copies' answers."""
    since: Index = 0
    """Copies may hold different states after commands from here on; 0 if they do not."""

    def differing_since(self, since: Index) -> Ruling:
        """Return the same with the earlier of both `since`."""
        return self._replace(since=min(since or self.since, self.since or since))


class _Halt(NamedTuple):
    """Everything from `first` to `last` is set aside."""

    first: Index
    last: Index
    ruling: Ruling

    @property
    def is_in_force(self) -> bool:
        return self.last == FOR_EVER


class Halts:
    """All halts in the log. No snapshot is taken during one, so `letters` halt only if an earlier build wrote them."""

    def __init__(self, letters: Iterable[Letter]) -> None:
        self._all: list[_Halt] = []
        self._put_down_to_snapshots: set[Index] = set()
        """The commands for which some copy has blamed the snapshot. A ruling keeps only the first copy's words."""
        self._after_omissions: set[Index] = set()
        """Those before which some copy had left out a failed request."""
        for each in letters:
            if each.halts:
                self.begin(each.index, Ruling(each.index, each.cause, each.differing, each.since))

    def __bool__(self) -> bool:
        return bool(self._all)

    @property
    def in_force(self) -> Ruling | None:
        """Return why all writes are refused; None if they are not."""
        return next((halt.ruling for halt in self._all if halt.is_in_force), None)

    @property
    def copies_differ(self) -> bool:
        """Whether they may. If only a request was set aside, they are equal again without it."""
        return any(halt.is_in_force and halt.ruling.since for halt in self._all)

    @property
    def snapshots_suspected(self) -> bool:
        """Whether writes are refused for a reason that points at state which snapshots lack."""
        return any(map(self.is_in_force, self._put_down_to_snapshots))

    @property
    def omission_suspected(self) -> bool:
        """Whether writes are refused for a difference that may come of a request which replays leave out."""
        return any(map(self.is_in_force, self._after_omissions))

    def may_differ_at(self, index: Index) -> bool:
        """Say whether writes are refused because copies differ since that command, or since an earlier one."""
        return any(halt.is_in_force and 0 < halt.ruling.since <= index for halt in self._all)

    def of(self, index: Index) -> Ruling | None:
        """Return because of what the command at `index` is refused, None if it is not."""
        for halt in self._all:  # asked for each command, and a generator would cost more than all the rest
            if halt.first <= index <= halt.last:
                return halt.ruling
        return None

    def is_in_force(self, blamed: Index) -> bool:
        """Say whether writes are refused because of the command at `blamed`."""
        return any(halt.is_in_force and halt.ruling.blamed == blamed for halt in self._all)

    def is_in_force_after(self, at: Index, blamed: Index) -> bool:
        """Say whether writes were refused because of the command at `blamed`, once the log was read up to `at`."""
        return any(halt.ruling.blamed == blamed and halt.first - 1 <= at <= halt.last for halt in self._all)

    def next(self, first: Index) -> Index:
        """Return the first command from `first` on that is refused; FOR_EVER if none is."""
        starts = ((max(first, halt.first), halt.last) for halt in self._all)
        return min((start for start, last in starts if start <= last), default=FOR_EVER)

    def begin(self, first: Index, ruling: Ruling) -> None:
        """Refuse everything from `first` on.

        A command has one halt in force at most. If that starts later, it is widened. Otherwise what lies between would
        be neither agreed nor set aside, for ever. It also takes the earlier `since`, or a retrial would start too late.
        """
        if blames_snapshot(ruling.differing):
            self._put_down_to_snapshots.add(ruling.blamed)
        if AFTER_AN_OMISSION in ruling.differing:
            self._after_omissions.add(ruling.blamed)
        if not self.is_in_force(ruling.blamed):
            self._all.append(_Halt(first, FOR_EVER, ruling))
        for place, halt in enumerate(self._all):
            if halt.is_in_force and halt.ruling.blamed == ruling.blamed:
                self._all[place] = _Halt(min(first, halt.first), FOR_EVER, halt.ruling.differing_since(ruling.since))

    def take_over(self, retrials: Iterable[Retrial]) -> None:
        """Have a halt that covers the note of a retrial end in a retrial from there. Else nothing would compare it."""
        for retrial in retrials:
            for place, halt in enumerate(self._all):
                if halt.is_in_force and halt.first <= retrial.at:
                    self._all[place] = halt._replace(ruling=halt.ruling.differing_since(retrial.first))

    def end(self, at: Index, blamed: Index) -> Index:
        """Have the note at index `at` end what began because of the command at `blamed`.

        Return since when copies may differ; 0 if they do not. Where writes are still refused for another reason, that
        holds for what ends last, too.
        """
        since = 0
        for place, halt in enumerate(self._all):
            if halt.is_in_force and halt.ruling.blamed == blamed:
                self._all[place], since = halt._replace(last=at - 1), halt.ruling.since
        for place, halt in enumerate(self._all):
            if halt.is_in_force:
                self._all[place] = halt._replace(ruling=halt.ruling.differing_since(since))
        return since

    def ended_by(self, at: Index) -> Ruling | None:
        """Return why copies may have differed, if the note at index `at` has had writes go on after that."""
        return next((halt.ruling for halt in self._all if halt.last == at - 1 and halt.ruling.since), None)

    def reinstate(self, at: Index) -> Ruling:
        """Bring back the halt that the note at index `at` has ended, since the copies still differ; return why."""
        ruling = self.ended_by(at)
        assert ruling is not None, "only such a note has a retrial"
        self.begin(at, ruling)
        return ruling

    def is_over(self, blamed: Index) -> bool:
        """Say whether writes that were refused because of a command go on, if copies agree on what they answer anew.

        That stays true for good, also if the command gets a letter of another kind later.
        """
        halts = [halt for halt in self._all if halt.ruling.blamed == blamed and halt.ruling.since]
        return bool(halts) and not any(halt.is_in_force for halt in halts)
