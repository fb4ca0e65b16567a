"""Election: when to believe in a leader, and when to try to become one.

Time is counted in ticks. A follower that hears nothing of a leader for a random time canvasses: it asks whether the
others would promise, which binds nobody, and spends a ballot only if a quorum would. So a replica that was cut off, or
is merely slow, can't depose a leader that the others hear. Safety never depends on anything in this file.
"""

import random

from outlive import limits
from outlive.types import ReplicaId


class Election:
    """Silence counted in ticks, the believed leader, and the supporters of an own canvass."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self.leader: ReplicaId | None = None
        """Believed to lead; a leader believes in itself."""
        self.supporters: set[ReplicaId] | None = None
        """Who supports the canvass under way; None when there is none."""
        self._silence_ticks = 0
        self._patience = 1
        """How many times the usual it waits, as long as candidates fail."""
        # A fresh cluster need not wait a full timeout; in an old one the early canvass finds no support.
        self._timeout_ticks = rng.randint(1, limits.ELECTION_TICKS_MIN)

    def heard(self, leader: ReplicaId) -> None:
        """Note a sign of life of the leader with the highest ballot."""
        self.leader = leader
        self.supporters = None
        self._silence_ticks = 0
        if self._patience > 1:  # its end must be noticed as soon as ever
            self._patience = 1
            self._draw_timeout()

    def campaign(self) -> None:
        """Wait for votes, and twice as long after that: where disks are slow, each vote takes time.

        Who has voted waits longer as well once it has stood itself, or it would depose the next candidate too soon.
        """
        self.reset()
        self._patience = min(2 * self._patience, limits.PATIENCE_MAX)

    def made_progress(self) -> None:
        """Start the wait anew: a candidate that gets on is not stuck."""
        self._silence_ticks = 0

    def reset(self) -> None:
        """Believe in no leader, and give whoever tries next a fresh random time."""
        self.leader = None
        self.supporters = None
        self._silence_ticks = 0
        self._draw_timeout()

    def tick(self) -> bool:
        """Let a tick pass; return whether it is time to canvass, or to give a candidacy up."""
        self._silence_ticks += 1
        return self._silence_ticks >= self._timeout_ticks

    def hears_leader(self) -> bool:
        """Say whether a leader was heard of recently enough that a candidate gets no support."""
        return self.leader is not None and self._silence_ticks < limits.ELECTION_TICKS_MIN

    def canvass(self, me: ReplicaId) -> None:
        """Start asking for support; the own vote is the first."""
        self.reset()
        self.supporters = {me}

    def _draw_timeout(self) -> None:
        usual = self._rng.randint(limits.ELECTION_TICKS_MIN, limits.ELECTION_TICKS_MAX)
        self._timeout_ticks = self._patience * usual
