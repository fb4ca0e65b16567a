"""Where links are cut, the lead goes to the replica that reaches the most copies.

Say that r1 leads, and its link to r2 is cut. With r3 it has a majority for the log, so nobody deposes it. But r2 gets
no commands, and its clients are refused. And if r1's service is down, slow or wrong, r3's answers alone are no
majority, though r2 and r3 work and reach each other. Under r3, all would get the commands.

So replicas tell each other whom they hear. If a majority of working copies reach each other, the leader hears one of
them, since two majorities share a replica. That one reaches enough, so the leader does too, or it hands over.
"""

import asyncio
from collections import deque

import msgspec
import structlog

from outlive.errors import Misbehaviour
from outlive.ordering import Ordering
from outlive.replica.apply import Applier
from outlive.replica.peers import PeerChannel
from outlive.types import Index, ReplicaId
from outlive.wire import MessageCodec

log = structlog.get_logger(room="replica")

BEAT_SECONDS = 0.5
SILENCE_SECONDS = 2.0
"""A peer that has told nothing for so long is not heard."""
KEEP_UP_BEATS = 4
"""A copy keeps up if it has executed all that it had so many beats ago."""
LOOKS = 3
"""A peer has to reach more at so many beats in a row. All find a dead replica silent, but not at the same beat."""


class Reached(msgspec.Struct, frozen=True, array_like=True):
    """What a replica tells of itself."""

    works: bool
    """Its service is up, and keeps up with the commands that it gets."""
    hears: tuple[ReplicaId, ...]
    """Each direction is a connection of its own, and a firewall may cut just one."""
    voters: tuple[ReplicaId, ...]
    """Those that it hears and that hear it, and itself."""
    working: int
    """How many of them have a service that works."""

    @property
    def rank(self) -> tuple[int, int]:
        """The higher, the better it would lead."""
        return self.working, len(self.voters)


CODEC = MessageCodec(Reached)


class Connectivity:
    """Whom replica `me` and its peers reach. `applier` executes the log at its own service."""

    def __init__(self, me: ReplicaId, ordering: Ordering, channel: PeerChannel, applier: Applier) -> None:
        self._me = me
        self._ordering = ordering
        self._channel = channel
        self._applier = applier
        self._log_ends: deque[Index] = deque([0], maxlen=KEEP_UP_BEATS)
        self._loop = asyncio.get_running_loop()
        self._told: dict[ReplicaId, tuple[float, Reached]] = {}

    def on_message(self, sender: ReplicaId, payload: bytes) -> None:
        """Take what a peer tells."""
        try:
            self._told[sender] = self._loop.time(), CODEC.decode(payload)
        except Misbehaviour as error:
            log.warning("message refused", sender=sender, why=str(error))

    async def run(self) -> None:
        """Tell and look for ever; ends by being cancelled."""
        looks = 0
        while True:
            await asyncio.sleep(BEAT_SECONDS)
            heard, works = self._heard(), self._applier.running and self._applier.applied >= self._log_ends[0]
            self._log_ends.append(self._ordering.last_index)
            peers = {peer: told for peer, told in heard.items() if self._me in told.hears}
            own = Reached(works, (*heard,), (self._me, *peers), works + sum(told.works for told in peers.values()))
            self._channel.send(self._channel.peers(), CODEC.encode(own))
            better = _better_leader(own, peers) if self._ordering.status().role == "leader" else None
            looks = 0 if better is None else looks + 1
            if looks == LOOKS:
                log.info("hands over to a replica that reaches more of the others", to=f"r{better}")
                self._ordering.hand_over(better)
                looks = 0

    def _heard(self) -> dict[ReplicaId, Reached]:
        """Return what the voters among the peers have told lately."""
        since, voters = self._loop.time() - SILENCE_SECONDS, self._ordering.membership.voters
        self._told = {peer: told for peer, told in self._told.items() if told[0] > since}
        return {peer: reached for peer, (_, reached) in self._told.items() if peer in voters}


def _better_leader(own: Reached, peers: dict[ReplicaId, Reached]) -> ReplicaId | None:
    """Where all hear the same voters, ranks differ only by who has learnt of a service's start first."""
    better = [peer for peer, told in peers.items() if told.rank > own.rank and {*told.voters} - {*own.voters}]
    return max(better, key=lambda peer: peers[peer].rank, default=None)
