"""Leaving: replicas that are told to end together wait for each other's clients.

An answer needs the replica that executes the service, and the votes of a majority. One that had no clients of its own
would end at once, and the others' requests would be left with an unknown outcome.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine

from outlive import limits
from outlive.replica.peers import PeerChannel
from outlive.types import ReplicaId


class Leaving:
    """One replica's part in that."""

    def __init__(self, channel: PeerChannel) -> None:
        self._channel = channel
        self._needed = False
        """A peer has asked this replica to stay, since that was last looked at."""

    def on_message(self, sender: ReplicaId, payload: bytes) -> None:
        """Take a peer's word that it still waits for answers."""
        self._needed = True

    async def finish(self, *answers: Coroutine[None, None, None]) -> None:
        """Have peers stay until these are done, and then stay while they need the same; all within a time limit."""
        loop = asyncio.get_running_loop()
        until = loop.time() + limits.LAST_ANSWERS_SECONDS_MAX
        tasks = [asyncio.create_task(each) for each in answers]
        try:
            while (await asyncio.wait(tasks, timeout=limits.TICK_SECONDS))[1] and loop.time() < until:
                self._channel.send(self._channel.peers(), b"stay")
        finally:
            for task in tasks:
                if not task.cancel():
                    task.result()
        self._needed = True  # a peer may have been told to end a moment later
        while self._needed and loop.time() < until:
            self._needed = False
            await asyncio.sleep(limits.LAST_CHECKPOINT_QUIET_SECONDS)
