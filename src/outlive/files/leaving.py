"""Leaving: replicas that are told to end together wait for each other's clients.

An answer needs the replica that executes the service, and the votes of a majority. One that had no clients of its own
would end at once, and the others' requests would be left with an unknown outcome.

So would the requests that the other replicas go on bringing to an executor that leaves alone. It asks them to hold new
ones for its successor.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Coroutine

from outlive import limits
from outlive.replica.peers import PeerChannel
from outlive.types import Index, ReplicaId

HOLD_SECONDS_MAX = 2.0
"""New requests are held so long for the answers to earlier ones."""
_STAY, _HOLD = b"stay", b"hold %d"


class Leaving:
    """One replica's part in that. `reign` tells where in the log the reign in force began."""

    def __init__(self, channel: PeerChannel, reign: Callable[[], Index]) -> None:
        self._channel = channel
        self._reign = reign
        self._ending: Index | None = None
        """The reign whose executor has asked for new requests to be held."""
        self._leaves = False
        self._needed = False
        """A peer has asked this replica to stay, since that was last looked at."""

    def on_message(self, sender: ReplicaId, payload: bytes) -> None:
        """Take a peer's word that it still waits for answers, or that it wants no more requests."""
        self._needed |= payload == _STAY
        if payload == _HOLD % self._reign():
            self._ending = self._reign()

    def holds_requests(self) -> bool:
        """Say whether new requests wait for the next executor. A replica that leaves too won't see that one."""
        return self._ending == self._reign() and not self._leaves

    async def quiesce(self, answered: Callable[[], Awaitable[None]], front_closed: asyncio.Event) -> None:
        """At the executor: have peers hold new requests, and wait until the others are `answered`."""
        reign = self._reign()
        with contextlib.suppress(TimeoutError):  # slow requests go first, so that nobody is held for them
            async with asyncio.timeout(limits.LAST_ANSWERS_SECONDS_MAX - HOLD_SECONDS_MAX):
                await answered()
                await front_closed.wait()
        self._channel.send(self._channel.peers(), _HOLD % reign)
        await asyncio.sleep(limits.LAST_CHECKPOINT_QUIET_SECONDS)  # for the requests that are on their way
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(HOLD_SECONDS_MAX):
                await answered()

    async def finish(self, *answers: Coroutine[None, None, None]) -> None:
        """Have peers stay until these are done, and then stay while they need the same; all within a time limit."""
        self._leaves, loop = True, asyncio.get_running_loop()
        until = loop.time() + limits.LAST_ANSWERS_SECONDS_MAX
        tasks = [asyncio.create_task(each) for each in answers]
        try:
            while (await asyncio.wait(tasks, timeout=limits.TICK_SECONDS))[1] and loop.time() < until:
                self._channel.send(self._channel.peers(), _STAY)
        finally:
            for task in tasks:
                if not task.cancel():
                    task.result()
        self._needed = True  # a peer may have been told to end a moment later
        while self._needed and loop.time() < until:
            self._needed = False
            await asyncio.sleep(limits.LAST_CHECKPOINT_QUIET_SECONDS)
