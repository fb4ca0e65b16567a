"""A leader hands over when answers wait for a copy that it can't reach.

Say that r1 leads, its service is down, and its link to r2 is cut. With r3 it has a majority for the log, so nobody
deposes it. But r2 gets no commands, and r3's answers alone are no majority. Under r3, both would execute them.

The leader can't tell a cut link from a dead replica. Then the hand-over is in vain, and costs a few messages.
"""

import asyncio
from collections.abc import Callable

import structlog

from outlive.ordering import Ordering
from outlive.types import Index

log = structlog.get_logger(room="replica")

STUCK_SECONDS = 1.0
"""A command counts as stuck if it is the next to be agreed at two looks, which are so far apart."""
PAUSE_SECONDS = 30.0
"""After a hand-over. Without it, two replicas would pass the lead back and forth while the third is dead."""


async def hand_over_when_stuck(ordering: Ordering, agreed: Callable[[], Index]) -> None:
    """Look for ever; ends by being cancelled."""
    while True:
        before, index = ordering.status(), agreed()
        await asyncio.sleep(STUCK_SECONDS)
        now = ordering.status()
        if before.role == now.role == "leader" and index == agreed() < before.last_index:
            behind = [f"r{one}" for one in ordering.membership.voters if now.reached.get(one, 0) < before.point]
            if behind:
                log.info("hands over, since writes may wait for a replica that it can't reach", replicas=behind)
                ordering.hand_over()
                await asyncio.sleep(PAUSE_SECONDS)
