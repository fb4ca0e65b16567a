"""A leader hands over when answers wait for a copy that it can't reach.

Say that r1 leads, its service is down, and its link to r2 is cut. With r3 it has a majority for the log, so nobody
deposes it. But r2 gets no commands, and r3's answers alone are no majority. Under r3, both would execute them.

The successor is a voter that has answered the command, so its service works. If a majority of working copies reach each
other, the leader hears one of them, since two majorities share a replica. A random choice finds that one in the end.

The leader can't tell a cut link from a dead replica. Then the hand-over is in vain, and costs a few messages.
"""

import asyncio
import random

import structlog

from outlive.ordering import Ordering
from outlive.replica.agreement import Agreement
from outlive.types import ReplicaId

log = structlog.get_logger(room="replica")

STUCK_SECONDS = 1.0
"""A command counts as stuck if it is the next to be agreed at two looks, which are so far apart."""
PAUSE_SECONDS = 5.0
"""After a hand-over. Two working copies of five pass the lead back and forth until a third is there."""


async def hand_over_when_stuck(me: ReplicaId, ordering: Ordering, agreement: Agreement, rng: random.Random) -> None:
    """Look for ever; ends by being cancelled."""
    while True:
        before, agreed = ordering.status(), agreement.agreed
        await asyncio.sleep(STUCK_SECONDS)
        now, voters = ordering.status(), ordering.membership.voters
        if not (before.role == now.role == "leader" and agreed == agreement.agreed < before.last_index):
            continue
        unreached = [f"r{voter}" for voter in voters if now.reached.get(voter, 0) < before.point]
        answered = agreement.voters.who_answered(agreed + 1)
        successors = [voter for voter in answered if voter != me]
        if unreached and successors and 2 * len(answered) <= len(voters):
            log.info("hands over, since writes may wait for a replica that it can't reach", replicas=unreached)
            ordering.hand_over(rng.choice(successors))
            await asyncio.sleep(PAUSE_SECONDS)
