"""The image follows the log, and comes back from where it was stored."""

import asyncio
import errno
import shutil
import threading
from collections.abc import Iterable
from pathlib import Path

import pytest
from tests.files.test_image import MINE
from tests.ordering.cluster import until
from tests.replica.parts import MemoryOrdering

from outlive import limits
from outlive.errors import StorageBroken
from outlive.files.changes import Change, File, Write, pack
from outlive.files.entries import NOTHING, Entry, Lead, Name, Part, Update, batch_of, entries_for
from outlive.files.mirror import MIRROR_NAME, Mirror, stored_position
from outlive.types import ReplicaId, founding


async def mirror(home: Path, *entries: Entry, cut_short: bool = False) -> Mirror:
    """Return an image that has followed these entries; if `cut_short`, only until it has taken its first changes."""
    ordering = MemoryOrdering([batch_of(entry) for entry in entries])
    made = Mirror(ordering, home, NOBODY)
    running = asyncio.create_task(made.run())
    apply = made.image.apply

    def apply_and_cancel(at: int, changes: Iterable[Change]) -> None:
        apply(at, changes)
        running.get_loop().call_soon_threadsafe(running.cancel)  # a poll could miss the moment

    if cut_short:
        made.image.apply = apply_and_cancel  # type: ignore[method-assign]
    ordering.on_delivered()
    await until(lambda: running.cancelled() or made.point == len(entries))
    running.cancel()
    await asyncio.wait([running])
    return made


def noted(text: bytes) -> bytes:
    changes: list[Change] = [File(b"note", MINE), Write(b"note", 0, text)]
    return pack(changes)


NOBODY = founding({})
FIRST = Name(1, 0)
LOG: list[Entry] = [
    Lead(ReplicaId(1), b"start", 0),
    Part(FIRST, 1, noted(b"one")),
    Update(FIRST, NOTHING, noted(b"two"), 1),
    Update(Name(1, 1), FIRST, noted(b"three")),
]


async def test_what_counts_is_applied_in_its_order(tmp_path: Path) -> None:
    for length, text in ((3, b"two"), (4, b"three")):
        made = await mirror(tmp_path / str(length), *LOG[:length])
        assert (made.image.files / "note").read_bytes() == text


async def test_what_does_not_count_changes_nothing(tmp_path: Path) -> None:
    made = await mirror(tmp_path, *LOG[:2], LOG[3], Update(FIRST, NOTHING, noted(b"two"), 2))
    assert not [*made.image.files.iterdir()]


async def test_a_stored_place_is_gone_on_from(tmp_path: Path) -> None:
    made = await mirror(tmp_path, *LOG[:3])
    await made.store()
    again = Mirror(MemoryOrdering(), tmp_path, NOBODY)
    assert (again.point, again.index, again.reign) == (3, 3, made.reign)
    await mirror(tmp_path, *LOG)
    assert (made.image.files / "note").read_bytes() == b"three"


async def test_a_rescue_can_tell_where_one_is_stored(tmp_path: Path) -> None:
    made = await mirror(tmp_path / MIRROR_NAME, *LOG[:3])
    assert stored_position(tmp_path) is None
    await made.store()
    assert stored_position(tmp_path) == made.stored
    (tmp_path / MIRROR_NAME).rename(made.new)
    assert stored_position(tmp_path) == made.stored, "the next start finishes what `replace` began"
    (made.new / "image").rename(tmp_path / "lost")
    assert stored_position(tmp_path) is None


async def test_no_place_is_stored_between_the_parts_of_an_update(tmp_path: Path) -> None:
    """They would not be in the log that is read after a start."""
    await (await mirror(tmp_path, *LOG[:2])).store()
    await mirror(tmp_path, *LOG)
    assert (tmp_path / "image" / "note").read_bytes() == b"three"


async def test_the_place_before_a_large_update_is_stored_meanwhile(tmp_path: Path) -> None:
    """While one follows the other, no turn may fall between two, and the log would never be cut."""
    made = await mirror(tmp_path, *LOG, Part(Name(1, 2), 1, noted(b"four")))
    await made.store()
    assert (made.stored.base.slot, made.stored.reign.parts) == (len(LOG), 0)


async def test_an_update_that_was_cut_short_is_applied_again(tmp_path: Path) -> None:
    changes: list[Change] = [
        change
        for number in range(8)
        for change in (File(b"%d" % number, MINE), Write(b"%d" % number, 0, bytes(limits.PIECE_BYTES)))
    ]
    entries = [LOG[0], *entries_for(FIRST, NOTHING, changes)]
    made = await mirror(tmp_path, *entries, cut_short=True)
    assert made.reign.last == NOTHING, "nobody compares with half an update"
    assert [(made.image.files / name).exists() for name in "07"] == [True, False]
    await made.store()
    made = await mirror(tmp_path, *entries)
    assert len([*made.image.files.iterdir()]) == 8


async def test_a_damaged_place_is_refused(tmp_path: Path) -> None:
    (tmp_path / "place").write_bytes(b"nonsense")
    (tmp_path / "image").mkdir()
    with pytest.raises(StorageBroken, match="damaged"):
        await mirror(tmp_path)


async def test_an_image_that_is_discarded_while_it_is_stored_blames_no_disk(tmp_path: Path) -> None:
    discarded, deleted = await mirror(tmp_path / "one", *LOG), await mirror(tmp_path / "other", *LOG)
    discarded.discard()
    await discarded.store()
    shutil.rmtree(tmp_path / "other")
    with pytest.raises(StorageBroken, match="check its disk"):
        await deleted.store()


@pytest.mark.parametrize("step", ["settle", "forget"])
async def test_a_store_that_is_cancelled_ends_after_its_thread(step: str, tmp_path: Path) -> None:
    """The thread would work on the image that the next start has opened. Its error must not undo the cancelling."""
    made, loop = await mirror(tmp_path, *LOG), asyncio.get_running_loop()
    may_end = threading.Event()

    def cancel_and_fail(*_: int) -> None:
        loop.call_soon_threadsafe(storing.cancel)
        may_end.wait(5)
        raise OSError(errno.EIO, "the disk failed")

    setattr(made.image, step, cancel_and_fail)
    storing = asyncio.create_task(made.store())
    await until(storing.cancelling)
    ended_early, _ = await asyncio.wait([storing], timeout=0.05)
    may_end.set()
    await asyncio.wait([storing])
    assert not ended_early
    assert storing.cancelled()
