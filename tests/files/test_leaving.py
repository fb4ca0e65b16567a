"""Replicas that end together stay for each other's clients."""

import asyncio

import pytest

from outlive import limits
from outlive.files.leaving import Leaving
from outlive.types import ReplicaId


class ToPeer:
    """The way to one other replica."""

    def __init__(self) -> None:
        self.peer: Leaving | None = None

    def peers(self) -> tuple[ReplicaId, ...]:
        return (ReplicaId(2),)

    def send(self, to: tuple[ReplicaId, ...], payload: bytes) -> None:
        if self.peer is not None:
            self.peer.on_message(ReplicaId(1), payload)


async def wait_for(event: asyncio.Event) -> None:
    await event.wait()


async def test_one_without_clients_stays_until_a_peer_has_its_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "TICK_SECONDS", 0)
    way, answered = ToPeer(), asyncio.Event()
    way.peer = idle = Leaving(ToPeer(), lambda: 1)
    tasks = [asyncio.create_task(Leaving(way, lambda: 1).finish(wait_for(answered)))]
    tasks.append(asyncio.create_task(idle.finish(asyncio.sleep(0))))
    done, _ = await asyncio.wait(tasks, timeout=3 * limits.LAST_CHECKPOINT_QUIET_SECONDS)
    assert not done
    answered.set()
    await asyncio.gather(*tasks)


async def test_an_answer_that_never_comes_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LAST_ANSWERS_SECONDS_MAX", 0.1)
    async with asyncio.timeout(10):
        await Leaving(ToPeer(), lambda: 1).finish(wait_for(asyncio.Event()))


async def test_requests_are_held_only_in_that_reign_and_by_a_peer_that_stays() -> None:
    way, closed, reigns = ToPeer(), asyncio.Event(), [1]
    way.peer = peer = Leaving(ToPeer(), lambda: reigns[-1])
    quiescing = asyncio.create_task(Leaving(way, lambda: 1).quiesce(lambda: asyncio.sleep(0), closed))
    await asyncio.wait([quiescing], timeout=limits.TICK_SECONDS)
    assert not peer.holds_requests(), "the executor still has a client of its own"
    closed.set()
    await quiescing
    assert peer.holds_requests()
    reigns.append(2)
    assert not peer.holds_requests()
    reigns.pop()
    await peer.finish(asyncio.sleep(0))
    assert not peer.holds_requests()
