"""Whether a majority answers: asked for again and again, since nobody tells of its end."""

import asyncio

import pytest
from structlog.testing import capture_logs
from tests.replica.parts import MemoryOrdering, until

from outlive import limits
from outlive.replica.quorum_watch import QuorumWatch


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAJORITY_WATCH_SECONDS", 0.01)
    monkeypatch.setattr(limits, "MAJORITY_SECONDS_MAX", 0.1)


async def test_a_majority_that_is_gone_is_noticed_and_its_return_too() -> None:
    ordering = MemoryOrdering()
    turns: list[bool | None] = []
    majority = QuorumWatch(ordering, lambda: turns.append(majority.there))
    watching = asyncio.create_task(majority.run())
    with capture_logs() as logs:
        assert not majority.there, "nobody has answered yet"
        await until(lambda: majority.there)
        ordering.quorum = False
        await until(lambda: not majority.there)
        assert len(ordering.barriers_waiting) == 1, "it waits for one answer, however long that takes"
        ordering.quorum = True
        ordering.answer_barriers()
        await until(lambda: majority.there)
    assert turns == [True, False, True]
    assert [entry["event"] for entry in logs] == ["no majority answers", "a majority answers again"]
    watching.cancel()


async def test_an_election_is_no_end_of_the_majority(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAJORITY_SECONDS_MAX", 1.5)
    ordering = MemoryOrdering()
    turns: list[bool | None] = []
    majority = QuorumWatch(ordering, lambda: turns.append(majority.there))
    watching = asyncio.create_task(majority.run())
    for _ in range(5):
        ordering.quorum = False
        await until(lambda: ordering.barriers_waiting)
        await asyncio.sleep(limits.MAJORITY_SECONDS_MAX / 5)
        ordering.quorum = True
        ordering.answer_barriers()
    assert turns == [True], "readiness must not flap"
    watching.cancel()
