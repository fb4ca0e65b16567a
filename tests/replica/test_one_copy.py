"""Which copy answers reads while writes are refused."""

import asyncio
import functools
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from tests.replica.parts import WORLD, TinyService, call, http, raw, until
from tests.replica.three import ONE, THREE, TWO, Three, Way

from outlive import limits
from outlive.protocols.fields import HttpLimits
from outlive.replica import one_copy
from outlive.replica.apply import Applier
from outlive.replica.halts import Ruling
from outlive.replica.one_copy import OneCopy
from outlive.replica.reads import READ_LOST, Read, Reads
from outlive.replica.upstream import Upstream
from outlive.types import Outcome, ReadMode, ReplicaId, Reply

ALL = (ONE, TWO, THREE)


class ReadsWay(Way):
    def send(self, to: tuple[ReplicaId, ...], payload: bytes) -> None:
        assert isinstance(self.three, Readers)
        for peer in to:
            if self.three.cut.isdisjoint((self.me, peer)):
                asyncio.get_running_loop().call_soon(self.three.parts[peer].on_message, self.me, payload)


class Readers(Three):
    """Each copy answers a read with its number. That of r2 is the oldest, and then that of r3."""

    def __init__(self, home: Path) -> None:
        super().__init__(home, 0)
        self.cut: set[ReplicaId] = set()
        self.ready = {*ALL}
        self.services = {me: TinyService() for me in ALL}
        self.pools = {me: Upstream(self.services[me].address, HttpLimits(), 1) for me in ALL}
        self.parts = {me: self.part(me, since_ms) for me, since_ms in zip(ALL, (30, 10, 20), strict=True)}

    def part(self, me: ReplicaId, since_ms: int) -> OneCopy:
        self.services[me].answer = raw(http(b"%d" % me))
        ordering, view, pool = self.orderings[me], self.views[me], self.pools[me]
        applier = Applier(ordering, pool, view, 1, ordering.membership)
        reads = Reads(ordering, applier, pool, pool, exclusive=False)
        applier.on_progress = reads.release
        applier.start()
        view.since_ms = since_ms
        new_id = functools.partial(WORLD.rng.randbytes, 16)
        return OneCopy(me, ReadsWay(self, me), view, reads, lambda: me in self.ready, new_id)

    async def read(self, me: ReplicaId, mode: ReadMode = ReadMode.LINEARIZABLE) -> Outcome | None:
        """Return what another copy answers; None if the read is not passed on."""
        replies: list[Reply] = []
        deadline = asyncio.get_running_loop().time() + 60
        if not self.parts[me].pass_on(Read(call(method=b"GET"), mode, 0, deadline, replies.append)):
            return None
        await until(lambda: replies)
        return replies[0].outcome

    async def readers(self) -> list[int]:
        """Return whose copy answers at each replica, after some offers."""
        for _ in range(5):
            await asyncio.sleep(limits.ANSWERS_BEAT_SECONDS)
        return [int(outcome.body) if (outcome := await self.read(me)) else me for me in ALL]

    async def differ(self, peer: ReplicaId | None = None) -> None:
        """Have r1 find a difference: in a replay, or by a drill with `peer`."""
        if peer is None:
            self.views[ONE].disown(1, b"POST /", "the body")
        else:
            self.views[ONE].disown_state(1, "a place in its state", 0, peer)
        await until(lambda: all(view.rulings.unable for view in self.views.values()))


@pytest.fixture
async def three(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Readers]:
    monkeypatch.setattr(limits, "ANSWERS_BEAT_SECONDS", 0.01)
    three = Readers(tmp_path)
    for service in three.services.values():
        await service.start()
    tasks = [asyncio.create_task(part.run()) for part in three.parts.values()]
    yield three
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    for me in ALL:
        await three.pools[me].close()
        await three.services[me].stop()


async def test_the_oldest_copy_answers_once_copies_may_differ(three: Readers) -> None:
    assert await three.readers() == [1, 2, 3]
    for view in three.views.values():
        view.rulings.halts.begin(2, Ruling(2, "differs"))
    assert await three.readers() == [1, 2, 3], "a request is set aside, and they are equal without it"
    assert not any(part.answers_all for part in three.parts.values())
    three.views[TWO].since_index = 1  # where it began does not count: it holds what clients were told
    await three.differ()
    assert await three.readers() == [2, 2, 2]
    assert [part.answers_all for part in three.parts.values()] == [False, True, False]
    assert await three.read(ONE, ReadMode.STALE) is None


async def test_after_a_drill_the_third_copy_answers_unless_it_began_with_a_later_snapshot(three: Readers) -> None:
    await three.differ(TWO)
    assert await three.readers() == [3, 3, 3]
    three.views[THREE].since_index = 1
    assert await three.readers() == [2, 2, 2]


@pytest.mark.parametrize("fault", ["cut", "rebuilt"])
async def test_the_next_oldest_takes_its_place(three: Readers, monkeypatch: pytest.MonkeyPatch, fault: str) -> None:
    monkeypatch.setattr(one_copy, "OFFER_SECONDS", 0.5)
    await three.differ()
    assert await three.readers() == [2, 2, 2]
    if fault == "cut":
        three.cut.add(TWO)
    else:
        three.ready.remove(TWO)
    while (outcome := await three.read(ONE)) == READ_LOST:
        await asyncio.sleep(limits.ANSWERS_BEAT_SECONDS)
    assert outcome == Outcome(200, b"", b"3")
