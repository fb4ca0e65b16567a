"""One copy under recovery, beside peers that answer as it does."""

import asyncio
import contextlib

from tests.replica.parts import (
    ALONE,
    Answer,
    MemoryOrdering,
    Process,
    Request,
    TinyService,
    agreeing,
    batch_of,
    command,
    until,
)

from outlive.protocols.fields import HttpLimits
from outlive.replica.apply import Applied, Applier
from outlive.replica.recovery import Recovery
from outlive.replica.starter import StateMode
from outlive.replica.upstream import Upstream


class Copy:
    """One copy under recovery."""

    def __init__(self, mode: StateMode = "volatile", depth: int = 1, call_seconds: float | None = None) -> None:
        self.tiny = TinyService()
        self.process = Process(self.tiny)
        self.ordering = MemoryOrdering()
        self.lane = Upstream(self.tiny.address, HttpLimits(), 1, depth=depth, seconds_max=call_seconds)
        self.pool = Upstream(self.tiny.address, HttpLimits(), 4, retry_lost=True)
        self.majority = agreeing(self.ordering)
        self.applier = Applier(self.ordering, self.lane, self.majority, depth, ALONE)
        self.ordering.on_delivered = self.majority.ahead.look
        self.recovery = Recovery(mode, self.process, self.ordering, self.applier, self.lane, self.pool)
        self.applied: list[Applied] = []
        self.applier.on_applied = self.applied.append
        self.turns: list[bool] = []
        self.recovery.on_ready = self.turns.append
        self._running: asyncio.Task[None] | None = None

    def run(self) -> None:
        self._running = asyncio.create_task(self.recovery.run())

    async def ready(self, index: int = 0) -> None:
        await until(lambda: self.recovery.ready and self.applier.applied >= index)

    async def failed(self) -> None:
        """Return once recovery has ended by itself; raises what ended it."""
        assert self._running is not None
        running, self._running = self._running, None
        async with asyncio.timeout(10):
            await running

    async def close(self) -> None:
        if self._running is not None:
            self._running.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._running
        await self.lane.close()
        await self.pool.close()

    def deliver(self, *names: int) -> None:
        for name in names:
            self.ordering.deliver(batch_of(command(name)))


def misbehave_at(copy: Copy, body: bytes, answer: Answer, times: int = 1) -> Answer:
    """Answer like a good service, but the first few deliveries of `body` as told."""
    left = [times]

    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == body and left[0]:
            left[0] -= 1
            await answer(request, writer)
        else:
            await copy.tiny.count(request, writer)

    return respond
