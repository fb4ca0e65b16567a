"""Copies whose answers were all taken as agreed, and whose histories differ all the same."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from tests.replica.parts import until
from tests.replica.three import ONE, THREE, TWO, Three, Way

from outlive import limits
from outlive.errors import StorageBroken
from outlive.replica.histories import CODEC, History, Link
from outlive.types import Index, ReplicaId

ALL = (ONE, TWO, THREE)


class HistoryWay(Way):
    def send(self, to: tuple[ReplicaId, ...], payload: bytes) -> None:
        for peer in to:
            self.three.views[peer].histories.on_message(self.me, payload)


class Comparing(Three):
    """Three that agree on each answer. A test says what each history is."""

    def __init__(self, home: Path) -> None:
        super().__init__(home, 3)
        self.tasks = {me: asyncio.create_task(self.views[me].histories.run(HistoryWay(self, me))) for me in ALL}

    async def execute(self, index: Index, *digests: bytes) -> None:
        """Have the first replicas execute a command, and return once they have compared a few times."""
        for me, digest in zip(ALL, digests, strict=False):
            self.views[me].histories.record(index, digest)
            self.answer(me, index)
        await until(lambda: all(self.views[me].agreement.confirmed == index for me in ALL[: len(digests)]))
        for _ in range(10):
            await asyncio.sleep(limits.ANSWERS_BEAT_SECONDS)

    @property
    def ended(self) -> set[ReplicaId]:
        return {me for me, task in self.tasks.items() if task.done()}

    @property
    def parted(self) -> list[set[ReplicaId]]:
        return [self.views[me].histories.parted for me in ALL]


@pytest.fixture
async def three(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Comparing]:
    monkeypatch.setattr(limits, "ANSWERS_BEAT_SECONDS", 0.005)
    three = Comparing(tmp_path)
    yield three
    for task in three.tasks.values():
        task.cancel()
    await asyncio.gather(*three.tasks.values(), return_exceptions=True)


async def test_one_that_differs_from_a_majority_ends(three: Comparing) -> None:
    await three.execute(1, b"a", b"a", b"a")
    assert not three.ended
    await three.execute(2, b"b", b"b", b"other")
    assert three.ended == {THREE}
    with pytest.raises(StorageBroken, match="other answers than this one, up to command 2"):
        three.tasks[THREE].result()


async def test_without_a_majority_nobody_ends_and_all_say_so(three: Comparing) -> None:
    """That a majority was equal earlier says nothing of who is right now."""
    await three.execute(1, b"a", b"a", b"a")
    await three.execute(2, b"b", b"other")
    assert (three.ended, three.parted) == (set(), [{TWO}, {ONE}, set()])


async def test_one_peer_that_claims_a_majority_ends_nobody(three: Comparing) -> None:
    """It was away while the others were started anew, and goes by what they told before."""
    await three.execute(1, b"a", b"a")
    old = Link(1, b"old")
    three.views[ONE].histories.on_message(THREE, CODEC.encode(History(old, old)))
    await until(lambda: not three.views[ONE].histories.is_in_doubt())
    assert three.parted[0] == {THREE}


async def test_that_claim_puts_a_copy_in_doubt_that_has_no_majority_itself(three: Comparing) -> None:
    await three.execute(1, b"a", b"other")
    assert not three.views[ONE].histories.is_in_doubt()
    other = Link(1, b"other")
    three.views[ONE].histories.on_message(TWO, CODEC.encode(History(other, other)))
    assert three.views[ONE].histories.is_in_doubt()


async def test_one_that_is_behind_is_compared_where_it_stands(three: Comparing) -> None:
    for index in (1, 2):
        for me in (ONE, TWO):
            three.views[me].histories.record(index, b"%d" % index)
            three.answer(me, index)
    await three.execute(3, b"3", b"3")
    three.views[THREE].histories.record(1, b"other")
    three.answer(THREE, 1)
    await until(lambda: three.parted == [{THREE}, {THREE}, set()])
    three.views[THREE].histories.restart(1, b"1")
    await until(lambda: not any(three.parted))


async def test_a_history_with_unknown_answers_is_not_compared(three: Comparing) -> None:
    await three.execute(1, b"a", b"a", b"")
    assert not three.ended
    assert not any(three.parted)


async def test_answers_that_nobody_is_held_to_are_compared_only_behind_them(three: Comparing) -> None:
    for view in three.views.values():
        view.agreement.excuse(1, 1, lost=False)
    await three.execute(1, b"a", b"a", b"other")
    assert not three.ended
    await three.execute(2, b"b", b"b", b"other")
    assert three.ended == {THREE}
