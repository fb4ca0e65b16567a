"""Replicas on machines of their own, each with a directory of its own."""

import asyncio
import shutil

import pytest
from tests.files.trio import ONE, THREE, TWO, Trio
from tests.ordering.cluster import until

from outlive import limits
from outlive.errors import IdentityRefused
from outlive.types import ReplicaId


@pytest.mark.parametrize("all_empty", [False, True])
async def test_an_empty_majority_waits_for_the_last_replica(
    trio: Trio, all_empty: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "REPROPOSE_SECONDS", 0.2)
    (trio.home / "empty" / "lost+found").mkdir(parents=True)
    trio.other_own = dict.fromkeys((ONE, TWO, THREE) if all_empty else (ONE, TWO), trio.home / "empty")
    await trio.start(ONE, TWO)
    copy = trio.lives[ONE].copy
    await copy.executor.barrier()
    for _ in range(10):
        await asyncio.sleep(0.05)
        assert not copy.mirror.reign.began
    await trio.start(THREE)
    assert await trio.ask("GET") == []
    await copy.executor.barrier()
    assert (copy.mirror.image.files / "readme").exists() != all_empty


async def test_empty_replicas_wait_while_the_last_one_is_replaced(trio: Trio, monkeypatch: pytest.MonkeyPatch) -> None:
    """It is removed first, and comes back as a learner. It may be the one that has the data."""
    monkeypatch.setattr(limits, "REPROPOSE_SECONDS", 0.2)
    (trio.home / "empty").mkdir()
    trio.other_own = dict.fromkeys((ONE, TWO), trio.home / "empty")
    await trio.start(ONE, TWO)
    life = trio.lives[ONE]
    for replica, address in ((THREE, None), (ReplicaId(4), "127.0.0.1:1")):
        while await life.host.change(replica, address):
            await asyncio.sleep(0.05)
        for _ in range(10):
            await asyncio.sleep(0.05)
            assert not life.copy.mirror.reign.began


async def test_a_replica_with_other_files_refuses_and_names_both_directories(trio: Trio) -> None:
    other = trio.other_own[THREE] = trio.home / "other"
    other.mkdir()
    (other / "readme").write_text("ours")
    await trio.start(ONE, TWO)
    await trio.ask("POST", "one")
    for _ in range(2):
        await trio.start(THREE)
        await until(trio.lives[THREE].running.done)
        with pytest.raises(IdentityRefused, match=f"{other} holds other files than {trio.own} at r[12]"):
            await trio.stop(THREE)
    assert await trio.ask("GET") == ["one"]


async def test_the_directory_is_not_read_again(trio: Trio) -> None:
    await trio.start()
    await trio.ask("POST", "one")
    await until(lambda: len([*trio.home.glob("files*/first-image-accepted")]) == 3)
    await trio.stop()
    shutil.rmtree(trio.own)
    await trio.start()
    assert await trio.ask("GET") == ["one"]
