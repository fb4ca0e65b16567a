"""A disk: what was committed survives a crash, what was not is gone, and no transaction is ever half there.

It is the store of a replica, and stands in the place of the persistence thread: one commit runs at a time and takes
with it all that was submitted since the last. A crash loses what waits; of the commit under way it loses all or, since
the last page may have reached the platter, nothing. Torn transactions are not among its faults: the store beneath
replaces a root page, so that there are none.

What a platter bears can rot. The store finds a damaged record by its envelope when it is opened: in the chosen prefix
it has to be repaired, elsewhere it ends this member.
"""

import asyncio
import copy
import random
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from outlive.consensus.core import Persist, Recovered
from outlive.errors import Broken, StorageBroken
from outlive.sim.clock import TICK, UNITS_PER_SECOND, Clock
from outlive.sim.loop import Loop
from outlive.sim.swarm import Fault, Faults
from outlive.storage import Identity, LogStore
from outlive.storage.room import Room
from outlive.types import NO_BALLOT, NO_BASE, Ballot, Base, Membership, ReplicaId, Slot, Vote

SLOW_TICKS_MAX = 40


class Acquaintance(NamedTuple):
    """The most that a peer's disk was known to be."""

    store: int
    life: int
    commits: int


@dataclass
class Image:
    """What is on the platter."""

    promised: Ballot = NO_BALLOT
    votes: dict[Slot, Vote] = field(default_factory=dict)
    """Every vote above the base; up to `chosen` they are the log."""
    chosen: Slot = 0
    chosen_ballot: Ballot = NO_BALLOT
    """Of the vote in the last chosen slot."""
    base: Base = NO_BASE
    membership: Membership | None = None
    damaged: set[Slot] = field(default_factory=set)
    """Slots whose votes can't be read."""
    store: int = 0
    """Names the store: another one after the disk was emptied."""
    life: int = 0
    """Names the opening of the store by the present process."""
    opened: int = 0
    """Commits when it was opened."""
    commits: int = 0
    acquaintances: dict[ReplicaId, Acquaintance] = field(default_factory=dict)

    def apply(self, persist: Persist) -> None:
        """Take over what one Persist says."""
        self.commits += 1
        self.promised = persist.promised
        if persist.last is not None:
            self.votes = {slot: vote for slot, vote in self.votes.items() if slot <= persist.last}
        self.votes.update(persist.votes)
        if persist.membership is not None:
            self.membership = persist.membership
        if persist.base is not None:
            self.base = persist.base
            self.votes = {slot: vote for slot, vote in self.votes.items() if slot > persist.base.slot}
        if persist.chosen > self.chosen:
            self.chosen = persist.chosen
            at_base = self.chosen == self.base.slot
            self.chosen_ballot = self.base.ballot if at_base else self.votes[self.chosen].ballot

    def recovered(self) -> Recovered:
        """Return what a core gets at start."""
        above = {slot: vote for slot, vote in self.votes.items() if slot > self.chosen}
        return Recovered(self.promised, above, self.chosen, self.chosen_ballot, self.base, self.membership)

    def believes(self, peer: ReplicaId, image: Image) -> bool:
        """Say whether a peer's disk is no less than this replica knew it to be.

        What counts is what was there when it was opened: an older copy may have been written to since.
        """
        known = self.acquaintances.get(peer)
        if known is None:
            return True
        return known.store == image.store and (known.life == image.life or known.commits <= image.opened)

    def open(self, life: int) -> None:
        """Let a new process use the store."""
        self.life, self.opened = life, self.commits

    def meet(self, peer: ReplicaId, image: Image) -> None:
        """Remember a peer's disk."""
        self.acquaintances[peer] = Acquaintance(image.store, image.life, image.commits)

    def copied(self) -> Image:
        """Return a backup."""
        backup = copy.copy(self)
        backup.votes = dict(self.votes)
        backup.damaged, backup.acquaintances = set(self.damaged), dict(self.acquaintances)
        return backup


class Disk:
    """Keeps the `LogStore` contract, and that of `Persistence` for the process that is attached."""

    blocks = True

    def __init__(
        self, me: ReplicaId, clock: Clock, rng: random.Random, faults: Faults, commit: tuple[int, int]
    ) -> None:
        self.image = Image(store=me)
        self.full = Room.OK
        """How much room there is."""
        self.identity = Identity("simulated", me, 1, "any")
        self.open(0)
        self._clock = clock
        self._rng = rng
        self._faults = faults
        self._commit = commit
        self._waiting: list[Persist] = []
        self._under_way: list[Persist] = []
        self._began = 0
        self.on_apply: Callable[[Persist], None] = lambda _persist: None
        """Told of each Persist that becomes durable, before the image changes."""
        self.on_commit: Callable[[int], None] = lambda _duration: None
        """Told that a commit of that duration has begun."""
        self._on_durable: Callable[[Persist], None]
        self._on_broken: Callable[[Broken], None]

    def open(self, life: int) -> None:
        """Let a new process use the store, and find what is damaged."""
        self.image.open(life)
        self.life = life
        self.nonce, self.store_id = (number.to_bytes(16, "big", signed=True) for number in (life, self.image.store))
        self.damaged = tuple(sorted(self.image.damaged))

    def crash(self) -> None:
        """Lose what is not durable."""
        kept, lost = self._under_way, self._waiting
        if self._rng.random() < 0.5:
            kept, lost = [], kept + lost
        self._under_way, self._waiting = [], []
        for _ in lost:
            self._faults.hit(Fault.LOST_WRITE)
        self._apply(kept)

    # --- Persistence -------------------------------------------------------------------------------------------------

    def attach(
        self, store: LogStore, on_durable: Callable[[Persist], None], on_broken: Callable[[Broken], None]
    ) -> Disk:
        """Commit for the process that calls, and tell it."""
        process = asyncio.get_running_loop()
        assert isinstance(process, Loop)
        self._on_durable = lambda persist: process.happen(lambda: on_durable(persist))
        self._on_broken = lambda error: process.happen(lambda: on_broken(error))
        return self

    def submit(self, persist: Persist) -> None:
        """Queue for the next commit."""
        self._waiting.append(persist)
        if not self._under_way:
            self._begin()

    @property
    def backlog_bytes(self) -> int:
        """Bytes submitted and not yet durable."""
        return sum(len(vote.batch.payload) for one in self._under_way + self._waiting for _, vote in one.votes)

    def stalled_seconds(self) -> float:
        """Return for how long the commit under way has kept the disk busy."""
        return (self._clock.now - self._began) / UNITS_PER_SECOND if self._under_way else 0.0

    def _begin(self) -> None:
        transaction, self._waiting = self._waiting, []
        self._under_way, self._began = transaction, self._clock.now
        duration = self._rng.randint(*self._commit)
        if self._faults.strikes(Fault.SLOW_DISK):
            duration += self._rng.randint(TICK, SLOW_TICKS_MAX * TICK)
        self._clock.after(duration, lambda: self._finish(transaction))
        self.on_commit(duration)

    def _finish(self, transaction: list[Persist]) -> None:
        if self._under_way is not transaction:
            return  # a crash was faster
        if self._faults.strikes(Fault.COMMIT_ERROR):
            self._on_broken(StorageBroken("the disk refuses a commit"))
            return
        self._under_way = []
        self._apply(transaction)
        if self._waiting:
            self._begin()
        self._on_durable(transaction[-1])

    def _apply(self, transaction: list[Persist]) -> None:
        for persist in transaction:
            self.on_apply(persist)
            self.image.apply(persist)

    # --- LogStore ----------------------------------------------------------------------------------------------------

    @property
    def commits(self) -> int:
        """Count the commits."""
        return self.image.commits

    def recover(self) -> Recovered:
        """Return what a core gets at start."""
        return self.image.recovered()

    def commit(self, persists: Sequence[Persist]) -> None:
        """Commit at once."""
        self._apply([*persists])

    def repair(self, slot: Slot, vote: Vote) -> None:
        """Put what a peer holds in a damaged slot."""
        self.image.votes[slot] = vote
        self.image.damaged.discard(slot)
        self.damaged = tuple(sorted(self.image.damaged))

    def counts(self, first: Slot, last: Slot) -> Iterator[int]:
        """Yield the number of commands in each slot."""
        return (self._vote(slot).batch.size for slot in range(first, last + 1))

    def read(self, first: Slot, last: Slot, bytes_max: int) -> list[Vote]:
        """Return the votes from `first` on, as far as they are there and within `bytes_max`."""
        if first > self.image.chosen and first not in self.image.votes:
            return []
        votes, size = [self._vote(first)], 0
        for slot in range(first + 1, last + 1):
            size += len(votes[-1].batch.payload)
            if size > bytes_max or slot not in self.image.votes:
                break
            votes.append(self.image.votes[slot])
        return votes

    def _vote(self, slot: Slot) -> Vote:
        if slot not in self.image.votes:
            why = "damaged" if slot in self.image.damaged else "trimmed or missing"
            raise StorageBroken(f"slot {slot} is {why}")
        return self.image.votes[slot]

    def room(self) -> Room:
        """Return how much room there is."""
        if self.full is not Room.OK:
            self._faults.hit(Fault.DISK_FULL)
        return self.full

    def idle(self) -> bool:
        """Say whether all that was submitted is durable."""
        return not self._under_way

    def close(self) -> None:
        """Leave all as it is."""
