"""An answer desk with all that stands behind it, and how to wait for its replies."""

import asyncio

import msgspec
from tests.replica.parts import (
    ALONE,
    FINGERPRINT,
    WORLD,
    MemoryOrdering,
    TinyService,
    agreeing,
    call,
    until,
)

from outlive.protocols.fields import HttpLimits
from outlive.replica.apply import Applier
from outlive.replica.desk import AnswerDesk
from outlive.replica.reads import Reads
from outlive.replica.tunnels import Tunnels
from outlive.replica.upstream import Upstream
from outlive.types import Batch, Command, Index, ReadMode, Reply
from outlive.wire import decode_batch


class Copy:
    """A replica over an order in memory and a service; it is ready as long as the test says so."""

    def __init__(self, service: TinyService, log: list[Batch] | None = None) -> None:
        self.ordering = MemoryOrdering(log)
        self.ready, self.serves_stale = True, False
        self._upstreams = [Upstream(service.address, HttpLimits(), size) for size in (1, 4, 4)]
        self.majority = agreeing(self.ordering)
        self.applier = Applier(self.ordering, self._upstreams[0], self.majority, 1, ALONE)
        reads = Reads(
            self.ordering,
            self.applier,
            self._upstreams[1],
            self._upstreams[2],
            exclusive=False,
        )
        self.tunnels = Tunnels(service.address, HttpLimits(), 1)
        self.latencies: list[float] = []
        self.desk = AnswerDesk(
            self.ordering,
            self.applier,
            reads,
            self.tunnels,
            self,
            WORLD,
            self.latencies.append,
        )
        self.ordering.on_delivered = self.majority.ahead.look
        self.applier.start()

    def submit(
        self, body: bytes = b"", key: bytes | None = None, fingerprint: bytes = FINGERPRINT, seconds: float = 60
    ) -> list[Reply]:
        """Submit a call; the list returned fills with its reply."""
        replies: list[Reply] = []
        deadline = asyncio.get_running_loop().time() + seconds
        self.desk.submit(call(body), key, fingerprint, deadline, replies.append)
        return replies

    def read(
        self, mode: ReadMode = ReadMode.LINEARIZABLE, at_least: Index = 0, seconds: float = 60, body: bytes = b""
    ) -> list[Reply]:
        replies: list[Reply] = []
        deadline = asyncio.get_running_loop().time() + seconds
        self.desk.read(call(body, method=b"POST" if body else b"GET"), mode, at_least, deadline, replies.append)
        return replies

    def proposed(self) -> list[Command]:
        return [one for batch in self.ordering.proposed for one in decode_batch(batch)]

    async def close(self) -> None:
        self.desk.close()
        await self.tunnels.close()
        for one in self._upstreams:
            await one.close()


async def answer(replies: list[Reply]) -> Reply:
    await until(lambda: replies)
    assert len(replies) == 1
    return replies[0]


async def passed(seconds: float) -> None:
    """Return after so long: what has not happened until then is not about to."""
    end = asyncio.get_running_loop().time() + seconds
    await until(lambda: asyncio.get_running_loop().time() > end)


def code(reply: Reply) -> str:
    document = msgspec.json.decode(reply.outcome.body)
    assert document["status"] == reply.outcome.status
    return str(document["code"])
