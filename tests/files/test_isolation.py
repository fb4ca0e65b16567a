"""Without a majority, clients are told what is known of their requests."""

import asyncio

import pytest
from tests.files.trio import Trio
from tests.free_ports import free_port
from tests.ordering.cluster import until

from outlive import limits
from outlive.addresses import split_address
from outlive.files.front import FilesFront
from outlive.files.isolation import Isolation
from outlive.files.keyed_gate import KeyedGate


async def test_a_held_write_gets_504_a_new_one_503_and_no_key_stays_in_flight(
    trio: Trio, monkeypatch: pytest.MonkeyPatch
) -> None:
    await trio.start()
    await trio.ask("POST", "before")
    alone = trio.executing()
    others, life = trio.lives.keys() - {alone}, trio.lives[alone]
    front = FilesFront(life.copy.client_door)
    trio.lives[alone] = life._replace(address=split_address(await front.listen(f"127.0.0.1:{free_port()}")))
    missed, gate = asyncio.Event(), life.copy.executor.gate
    assert isinstance(gate, KeyedGate)
    isolation = Isolation(lambda: not missed.is_set(), front.stop_waiting)
    life.copy.is_isolated = lambda: isolation.lasts
    watching = asyncio.create_task(isolation.run())
    try:
        with monkeypatch.context() as sooner:
            sooner.setattr(limits, "MAJORITY_SECONDS_MAX", 0.0)
            sooner.setattr(limits, "LEADERLESS_SECONDS_MAX", 1.0)
            await trio.stop(*others)
            held = asyncio.gather(trio.ask("POST", "plain"), trio.ask("POST", "keyed", Idempotency_Key="k"))
            await until(lambda: gate.under_way and len(front) == 2)
            missed.set()
            assert [answer["code"] for answer in await held] == ["outcome_unknown"] * 2
            assert (await trio.ask("POST", "late"))["code"] == "not_proposed"
        await trio.start(*others)
        missed.clear()
        await until(lambda: not gate.under_way or life.copy.executor.gate is not gate)
        repeat = await trio.ask("POST", "keyed", at=alone, Idempotency_Key="k")
        assert isinstance(repeat, str) or repeat["code"] == "outcome_unknown"
        notes = await trio.ask("GET", at=alone)
        assert notes.count("keyed") <= 1
        assert "late" not in notes
    finally:
        watching.cancel()
        front.close()
