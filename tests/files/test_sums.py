"""A replica whose files are not those of the others is found, and no other is."""

import asyncio
import os
import shutil
import sys
import zlib
from collections import defaultdict
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from tests.files.test_image import Writer, tree
from tests.files.test_mirror import LOG, NOBODY
from tests.files.trio import Trio
from tests.ordering.cluster import until
from tests.replica.parts import MemoryOrdering

from outlive import limits
from outlive.errors import StorageBroken
from outlive.files.entries import Compare, Sums, batch_of, entries_of
from outlive.files.image import Image
from outlive.files.mirror import Mirror
from outlive.files.sums import START, Comparison, sum_up
from outlive.types import Index, ReplicaId


@pytest.fixture
def often(monkeypatch: pytest.MonkeyPatch) -> None:
    """Have small slices compared all the time."""
    monkeypatch.setattr(limits, "COMPARE_SECONDS", 0.02)
    monkeypatch.setattr(limits, "COMPARE_PAUSE_SECONDS", 0.02)
    monkeypatch.setattr(limits, "COMPARED_BYTES", 200_000)
    monkeypatch.setattr(limits, "COMPARED_NAME_BYTES", 100)


def slices(image: Path) -> list[dict[bytes, int]]:
    """Return the sums of a whole image, slice by slice."""
    found = []
    start: Compare | None = START
    while start is not None:
        sums, start = sum_up(os.fsencode(image), start)
        found.append(sums)
    return found


def flip(file: Path, at: int) -> None:
    """Change one bit, as a disk may."""
    data = bytearray(file.read_bytes())
    data[at] ^= 1
    with file.open("r+b") as opened:
        opened.write(data)


def last_compared(trio: Trio) -> list[set[ReplicaId]]:
    """Return who has compared the last slices but one."""
    compared: dict[Index, set[ReplicaId]] = defaultdict(set)
    host = next(iter(trio.lives.values())).host
    host.pull()
    for delivered in host.read:
        for entry in entries_of(delivered.batch):
            if isinstance(entry, Sums):
                compared[entry.index].add(entry.replica)
    return [*compared.values()][-10:-1]


@pytest.mark.parametrize("size", [1000, 30_000, 2**30])
def test_slices_hold_all_that_is_there(size: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "COMPARED_BYTES", size)
    monkeypatch.setattr(limits, "COMPARED_NAME_BYTES", 100)
    image, writer = Image(tmp_path, 0), Writer(1)
    for place in range(60):
        image.apply(place, writer.update())
    before = slices(image.files)
    there = tree(image.files)
    names = [*dict.fromkeys(os.fsdecode(path) for sums in before for path in sums)]
    assert names == sorted(there, key=lambda name: name.split("/"))
    assert (len(before) == 1) == (size == 2**30)
    files = [name for name in there if (image.files / name).is_file() and not (image.files / name).is_symlink()]
    for name in files:
        for at in {0, len(there[name][1]) // 2, len(there[name][1]) - 1} if there[name][1] else ():
            flip(image.files / name, at)
            after = slices(image.files)
            flip(image.files / name, at)
            differing = [path for old, new in zip(before, after, strict=True) for path in old if old[path] != new[path]]
            assert differing == [os.fsencode(name)]


def test_an_outdated_page_that_ends_in_its_own_checksum_differs(tmp_path: Path) -> None:
    found = []
    for page in (b"balance=100", b"balance=  7"):
        (tmp_path / "pages").write_bytes(page + zlib.crc32(page).to_bytes(4, "little"))
        found.append(slices(tmp_path))
    assert found[0] != found[1]


def test_rights_count_but_for_those_of_the_owner(tmp_path: Path) -> None:
    """A crash may leave the owner with more."""
    (tmp_path / "file").touch(0o600)
    before = slices(tmp_path)
    (tmp_path / "file").chmod(0o700)
    assert slices(tmp_path) == before
    (tmp_path / "file").chmod(0o640)
    assert slices(tmp_path) != before


async def test_nothing_is_said_of_an_image_that_may_be_newer_than_the_log(tmp_path: Path) -> None:
    """As it is after a start, up to where the log was known before."""
    ordering = MemoryOrdering([*map(batch_of, (*LOG, START))])
    ordering.quorum = False
    mirror = Mirror(ordering, tmp_path, NOBODY)
    Comparison(ReplicaId(1), ordering, mirror, lambda: True)
    running = asyncio.create_task(mirror.run())
    ordering.on_delivered()
    await until(lambda: mirror.point > len(LOG))
    assert not ordering.proposed, "no barrier is known"
    ordering.log.append(batch_of(START))
    ordering.answer_barriers()
    ordering.on_delivered()
    await until(lambda: mirror.point > len(LOG) + 1)
    assert not ordering.proposed, "the barrier is not reached"
    ordering.deliver(batch_of(START))
    await until(lambda: ordering.proposed)
    running.cancel()
    await asyncio.wait([running])


@pytest.mark.usefixtures("often")
@pytest.mark.parametrize("executes", [False, True])
async def test_a_replica_whose_disk_changed_a_byte_ends_and_gets_the_others_files(
    trio: Trio, executes: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also if its own log no longer leads there, while that of the others is whole."""
    monkeypatch.setattr(limits, "IMAGE_STORE_SECONDS", 0.1)
    monkeypatch.setattr(limits, "COMPARE_PAUSE_SECONDS", 0.5)  # sums that come after the next slice don't count
    # The executor also holds its image to the service's files. That would often mend it first.
    monkeypatch.setattr("outlive.files.executor.Executor._compare_now_and_then", lambda _: asyncio.Event().wait())
    (trio.own / "large").write_bytes(os.urandom(300_000))
    await trio.start()
    await trio.ask("POST", "one")
    broken = next(me for me, life in trio.lives.items() if life.executes == executes)
    mirror = trio.lives[broken].copy.mirror
    await until(lambda: mirror.stored.base.slot)
    base, transfer = mirror.stored.base, trio.lives[broken].copy.transfer
    # For a peer that was behind the cut when it was last heard, the executor would mend the image and pack it.
    await until(lambda: len(transfer.live()) == 2 and not transfer.behind(base.index + 1))
    trio.lives[broken].host.ordering.trim(base)
    flip(mirror.image.files / "large", 200_000)
    await until(trio.lives[broken].running.done)
    with pytest.raises(StorageBroken, match="from large on"):
        await trio.stop(broken)
    await trio.ask("POST", "two")
    await trio.start(broken)
    assert await trio.ask("GET") == ["one", "two"]
    mirrors = [life.copy.mirror for life in trio.lives.values()]
    await until(lambda: len({mirror.reign for mirror in mirrors}) == 1)
    assert all(tree(mirror.image.files) == tree(mirrors[0].image.files) for mirror in mirrors)


async def test_where_no_two_replicas_have_the_same_all_say_so_and_go_on(trio: Trio) -> None:
    await trio.start()
    await trio.ask("POST", "one")
    for at, life in enumerate([*trio.lives.values()][:2]):
        flip(life.copy.mirror.image.files / "readme", at)
    with capture_logs() as logs:
        while len(errors := [line for line in logs if line["log_level"] == "error"]) < 6:
            trio.lives[trio.executing()].host.ordering.propose(batch_of(START))
            await asyncio.sleep(0.1)
    assert {(line["replica"], line["first"]) for line in errors} == {(me, "readme") for me in trio.lives}
    assert await trio.ask("GET") == ["one"]


@pytest.mark.usefixtures("often")
@pytest.mark.slow
async def test_equal_files_raise_no_alarm(trio: Trio, monkeypatch: pytest.MonkeyPatch) -> None:
    """Though they are written all the time, and replicas are lost in the middle of it."""
    monkeypatch.setattr(limits, "IMAGE_STORE_SECONDS", 0.3)
    monkeypatch.setattr(limits, "SHIP_SECONDS", 0.01)
    (trio.own / "large").write_bytes(os.urandom(300_000))
    trio.command = lambda work, port: [sys.executable, str(Path(__file__).parent / "apps" / "busy.py")]
    await trio.start()
    with capture_logs() as logs:
        for turn in range(4):
            await asyncio.sleep(0.5)
            await until(lambda: any(life.executes for life in trio.lives.values()))
            lost = next(me for me, life in trio.lives.items() if life.executes == turn % 2)
            await trio.stop(lost)
            await trio.start(lost)
        await until(lambda: all(len(replicas) == 3 for replicas in last_compared(trio)))
    assert not [line for line in logs if line["log_level"] == "error"]


async def test_a_damaged_image_is_not_executed(trio: Trio) -> None:
    """SQLite would drop all after the damage, and the others would follow. Of two, nobody can tell who is right."""
    await trio.start()
    await trio.ask("POST", "one")
    lost = trio.executing()
    broken = next(me for me in trio.lives if me != lost)
    await until(lambda: len({life.copy.mirror.reign for life in trio.lives.values()}) == 1)
    flip(trio.lives[broken].copy.mirror.image.files / "notes.db-wal", 100)
    with capture_logs() as logs:
        await trio.stop(lost)
        await until(lambda: sum(line.get("first") == "notes.db-wal" for line in logs) >= 4)
    assert not any(life.executes for life in trio.lives.values())
    await trio.start(lost)
    await until(trio.lives[broken].running.done, 30)
    with pytest.raises(StorageBroken, match=r"from notes\.db-wal on"):
        await trio.stop(broken)
    assert await trio.ask("GET") == ["one"]


async def test_an_image_that_is_gone_is_made_again(trio: Trio) -> None:
    await trio.start()
    await trio.ask("POST", "one")
    me, sound = (me for me, life in trio.lives.items() if not life.executes)
    mirror = trio.lives[me].copy.mirror
    await until(lambda: mirror.reign == trio.lives[trio.executing()].copy.mirror.reign)
    await mirror.store()
    await trio.stop(me)
    shutil.rmtree(mirror.image.files)
    await trio.start(me)
    await until(lambda: trio.lives[me].copy.mirror.reign == trio.lives[sound].copy.mirror.reign)
    assert tree(mirror.image.files) == tree(trio.lives[sound].copy.mirror.image.files)
