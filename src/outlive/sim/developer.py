"""Whoever has written the service: brings out new versions, goes back to old ones, and decides about dead letters.

A new version executes the old log, as with `--keep-log`. The developer is careless, and drops any letter at any
replica without looking at the cause. Outlive has to refuse such a drop if it would lose an acknowledged write.
Before forcing a drop, the developer mends the service for good, as the refusal asks.

`Admin` calls `see_to_letters` every few ticks, through a replica's `Sidecar`. The notes go straight into the log, so
only the log's refusals apply (`Rulings.ignores`), and not the further ones of `ops/deadletters.py`.
"""

import random
from collections.abc import Callable

from outlive.replica.notes import Resume, SetAside
from outlive.replica.retrials import IN_A_REPLAY
from outlive.replica.rulings import Rulings
from outlive.replica.wiring import Copy
from outlive.sim.clock import TICK
from outlive.sim.service import Program, Surroundings
from outlive.sim.swarm import Fault
from outlive.types import Index

ROLL_OUT_TICKS = (0, 20, 100)
"""Within so long all copies are restarted with a new version."""
OUTAGE_TICKS_MAX = 40
HALT_SHARE = 0.2
"""How often a look at a halt leads to a drop. Meanwhile more copies fail, and their notes get into the log."""
LETTER_SHARE = 0.02
"""The same for a letter that stops no writes."""


class Developer:
    """Changes the `code` in `world`. `programs` returns the processes that run it."""

    def __init__(self, world: Surroundings, rng: random.Random, programs: Callable[[], list[Program]]) -> None:
        self.strikes: dict[Fault, Callable[[], None]] = {
            Fault.REWORDED: self._reword,
            Fault.STRICTER: self._tighten,
            Fault.OUTAGE: self._begin_outage,
        }
        self._code, self._clock, self._faults = world.code, world.clock, world.faults
        self._rng = rng
        self._programs = programs

    # --- versions ----------------------------------------------------------------------------------------------------

    def _reword(self) -> None:
        self._code.wording += 1
        self._roll_out(Fault.REWORDED)

    def _tighten(self) -> None:
        if not self._code.is_strict:
            self._code.is_strict = True
            self._roll_out(Fault.STRICTER)

    def _roll_out(self, fault: Fault) -> None:
        self._faults.hit(fault)
        within = self._rng.choice(ROLL_OUT_TICKS) * TICK
        for program in self._programs():
            self._clock.after(self._rng.randint(0, within), program.kill)

    def _begin_outage(self) -> None:
        self._code.outage_until = self._clock.now + self._rng.randint(1, OUTAGE_TICKS_MAX * TICK)

    def _mend(self) -> None:
        """See to it that no copy ever again fails at a write that it once took."""
        self._faults.end(Fault.STRICTER, Fault.OUTAGE)
        self._code.is_strict = False
        for program in self._programs():
            if program.is_strict:
                self._clock.after(0, program.kill)

    # --- dead letters ------------------------------------------------------------------------------------------------

    def see_to_letters(self, copy: Copy) -> None:
        """Look at one replica, and drop what it has."""
        rulings = copy.majority.rulings
        if (undecided := copy.majority.suspects.undecided) > copy.majority.agreement.agreed:
            rulings.tell(SetAside(undecided, has_retrial=True))
        elif rulings.fatal is not None:
            self._mend()
            rulings.tell(SetAside(rulings.fatal.index, has_retrial=True))
        elif (halting := rulings.halting) is not None and self._rng.random() < HALT_SHARE:
            self._end_halt(rulings, halting.blamed, in_a_replay=halting.differing == IN_A_REPLAY)
        elif (letters := [*copy.applier.sessions.letters.values()]) and self._rng.random() < LETTER_SHARE:
            letter = self._rng.choice(letters)
            rulings.tell(Resume(letter.index, for_good=letter.cause != "alone", force=False))
        elif rulings.unable and self._rng.random() < LETTER_SHARE:
            self._mend()  # a copy that fails alone stays away until then

    def _end_halt(self, rulings: Rulings, blamed: Index, *, in_a_replay: bool) -> None:
        """A sole voter agrees with itself on an answer by chance. No newcomer can repeat that, and no drop helps."""
        dropped_in_vain = any(map(rulings.of, rulings.retrials))
        self._code.is_chance_mended |= dropped_in_vain or in_a_replay
        is_refused = rulings.ignores(Resume(blamed, force=False))
        if is_refused:
            self._mend()
        rulings.tell(Resume(blamed, force=is_refused))
