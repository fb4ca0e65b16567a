"""A replica that the log no longer leads to gets a whole image."""

import errno

import pytest
from structlog.testing import capture_logs
from tests.files.test_image import tree
from tests.files.trio import ONE, THREE, TWO, Life, Trio
from tests.ordering.cluster import until

from outlive import limits
from outlive.errors import StorageBroken
from outlive.files import catch_up
from outlive.types import Index


async def test_one_that_missed_more_than_the_log_holds_gets_the_image(
    trio: Trio, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "LOG_KEPT_BYTES", 2000)
    monkeypatch.setattr(limits, "IMAGE_STORE_SECONDS", 0.1)
    await trio.start()
    await trio.ask("POST", "first", Idempotency_Key="k")
    away = next(me for me, life in trio.lives.items() if not life.executes)
    missed = trio.lives[away].copy.mirror.index
    await trio.stop(away)
    told = ["first"]
    while any(life.host.ordering.base.index <= missed for life in trio.lives.values()):
        told.append(str(len(told)))
        await trio.ask("POST", told[-1])
    await trio.start(away)
    await until(lambda: len({life.copy.mirror.reign for life in trio.lives.values()}) == 1)
    one, *others = (tree(life.copy.mirror.image.files) for life in trio.lives.values())
    assert others == [one, one]
    first, *notes = ([*life.copy.mirror.image.keys.notes()] for life in trio.lives.values())
    assert first[0].data, "answered"
    assert notes == [first, first]
    await trio.stop(trio.executing())
    assert await trio.ask("GET") == told


async def cut_log(life: Life, end: Index) -> None:
    """Cut it where the image is stored, once the replica has heard that its peer is that far too."""
    mirror, transfer = life.copy.mirror, life.copy.transfer
    await until(lambda: mirror.stored.base.index >= end and bool(transfer.live()))
    base = mirror.stored.base
    await until(lambda: not transfer.behind(base.index + 1))
    life.host.ordering.trim(base)


async def test_a_follower_does_not_pass_its_damage_on(trio: Trio, monkeypatch: pytest.MonkeyPatch) -> None:
    """Two with the same damage would outvote the sound replica, and it would drop its files."""
    monkeypatch.setattr(limits, "IMAGE_STORE_SECONDS", 0.1)
    monkeypatch.setattr(catch_up, "WAITING_TURNS_MAX", 1000)
    await trio.start(ONE, TWO)
    await trio.ask("POST", "one")
    end = trio.lives[trio.executing()].copy.mirror.index
    for life in trio.lives.values():
        await cut_log(life, end)
    follower = next(life for life in trio.lives.values() if not life.executes)
    (follower.copy.mirror.image.files / "damage").touch()
    await trio.start(THREE)
    await until(lambda: len({life.copy.mirror.reign for life in trio.lives.values()}) == 1)
    assert not (trio.lives[THREE].copy.mirror.image.files / "damage").exists()
    assert not follower.copy.transfer.store.held, "it has packed nothing"


async def test_the_log_is_still_cut_if_the_image_is_too_large(trio: Trio, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LOG_KEPT_BYTES", 2000)
    monkeypatch.setattr(limits, "IMAGE_STORE_SECONDS", 0.1)
    monkeypatch.setattr(limits, "SNAPSHOT_BYTES_MAX", 9)
    await trio.start(ONE, TWO)
    orderings = [life.host.ordering for life in trio.lives.values()]

    async def write_until_cut() -> None:
        end = orderings[0].status().last_index
        while any(ordering.base.index <= end for ordering in orderings):
            await trio.ask("POST", "more")

    await write_until_cut()
    with capture_logs() as logs:
        await trio.start(THREE)
        await until(lambda: any("can't be given the files" in line["event"] for line in logs))
    await write_until_cut()


async def test_a_restart_does_not_put_off_the_next_cut(trio: Trio) -> None:
    await trio.start()
    await trio.ask("POST", "one")
    me = trio.executing()
    before = trio.lives[me].copy.mirror
    await before.store()
    await trio.stop()
    await trio.start(me)
    assert trio.lives[me].copy.mirror.log_bytes >= before.stored.log_bytes > 0


async def test_a_sync_that_fails_is_not_tried_again(trio: Trio, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail() -> None:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(limits, "IMAGE_STORE_SECONDS", 0.1)
    await trio.start()
    await trio.ask("GET")
    follower = next(me for me, life in trio.lives.items() if not life.executes)
    monkeypatch.setattr(trio.lives[follower].copy.mirror.image, "settle", fail)
    (trio.home / f"files{trio.executing()}" / "work" / "news").touch()
    await until(trio.lives[follower].running.done)
    with pytest.raises(StorageBroken, match="can't be stored"):
        await trio.stop(follower)


async def test_the_executor_does_not_pass_its_damage_on(trio: Trio, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "IMAGE_STORE_SECONDS", 0.1)
    monkeypatch.setattr(catch_up, "WAITING_TURNS_MAX", 1000)
    (trio.own / "balance").write_text("1000")
    await trio.start(ONE, TWO)
    await trio.ask("POST", "one")
    mirror = trio.lives[trio.executing()].copy.mirror
    for life in trio.lives.values():
        await cut_log(life, mirror.index)
    (mirror.image.files / "balance").write_text("9000")
    await trio.start(THREE)
    got = trio.lives[THREE].copy.mirror.image.files / "balance"
    await until(lambda: got.exists() and got.read_text() == "1000")
