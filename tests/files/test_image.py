"""The image holds what the log says, also after a crash at any moment."""

import os
import random
import shutil
import stat
from collections.abc import Sequence
from pathlib import Path

import pytest

from outlive.files.changes import Change, File, Folder, Gone, Link, Moved, Permit, Rights, Size, Write
from outlive.files.image import Image

MINE = Rights(0o600, os.getuid(), os.getgid())


def tree(root: Path) -> dict[str, tuple[int, bytes]]:
    """Return everything below a directory, with its mode and its contents."""
    return {str(path.relative_to(root)): _seen(path) for path in root.rglob("*")}


def _seen(path: Path) -> tuple[int, bytes]:
    mode = path.lstat().st_mode
    contents = os.fsencode(path.readlink()) if stat.S_ISLNK(mode) else path.read_bytes() if stat.S_ISREG(mode) else b""
    return mode, contents


class Writer:
    """Makes random changes, each of which can follow those before it."""

    def __init__(self, seed: int) -> None:
        self._draw = random.Random(seed)
        self._files: set[bytes] = set()
        self._folders = [b""]

    def update(self) -> list[Change]:
        return [change for _ in range(self._draw.randint(1, 4)) for change in self._some()]

    def _some(self) -> list[Change]:
        path = os.path.join(self._draw.choice(self._folders), b"%d" % self._draw.randrange(6))
        if path in self._folders:
            return []
        if path not in self._files:
            return self._new(path)
        what = self._draw.randrange(6)
        if what == 0:
            self._files.discard(path)
            return [Gone(path)]
        if what == 1:
            return [Size(path, self._draw.randrange(9000))]
        if what == 2:
            return [Permit(path, MINE._replace(mode=self._draw.choice((0o600, 0o640))))]
        return [Write(path, self._draw.randrange(9000), self._draw.randbytes(self._draw.randrange(1, 5000)))]

    def _new(self, path: bytes) -> list[Change]:
        what = self._draw.randrange(8)
        if what == 0 and path.count(b"/") < 2:
            self._folders.append(path)
            return [Folder(path, MINE._replace(mode=0o700))]
        if what == 1 and self._files:
            source = self._draw.choice(sorted(self._files))
            self._files ^= {source, path}
            return [Moved(path, source)]
        self._files.add(path)
        return [File(path, MINE), Write(path, self._draw.randrange(100), self._draw.randbytes(50))]


@pytest.mark.parametrize("seed", range(30))
def test_a_crash_at_any_moment_is_made_good_by_the_log(seed: int, tmp_path: Path) -> None:
    draw, writer = random.Random(seed), Writer(seed)
    log = [writer.update() for _ in range(40)]
    calm = Image(tmp_path / "calm", 0)
    for place, changes in enumerate(log, 1):
        calm.apply(place, changes)
    stored, place = 0, 0
    image = Image(tmp_path / "hurt", 0)
    while place < len(log):
        place += 1
        changes = log[place - 1]
        if draw.random() < 0.2:  # it ends in the middle of an update
            image.apply(place, changes[: draw.randrange(len(changes) + 1)])
            image, place = Image(tmp_path / "hurt", stored), stored
            continue
        image.apply(place, changes)
        if draw.random() < 0.2:
            image.settle()
            stored = place
            image.forget(stored)
    assert tree(image.files) == tree(calm.files)


@pytest.mark.parametrize("seed", range(30))
def test_a_copy_made_while_it_changes_is_made_good_by_the_log(seed: int, tmp_path: Path) -> None:
    draw, writer = random.Random(seed), Writer(seed)
    log = [writer.update() for _ in range(40)]
    stored = draw.randrange(len(log))
    image = Image(tmp_path / "first", 0)
    for place, changes in enumerate(log[:stored], 1):
        image.apply(place, changes)
    image.forget(stored)
    copied, coming = [], enumerate(log[stored:], stored + 1)
    for change in image.contents():
        copied.append(change)
        while draw.random() < 0.5:
            image.apply(*next(coming, (len(log), [])))
    for place, changes in coming:
        image.apply(place, changes)
    Image(tmp_path / "second", 0).apply(0, copied)
    second = Image(tmp_path / "second", stored)
    for place, changes in enumerate(log[stored:], stored + 1):
        second.apply(place, changes)
    assert tree(second.files) == tree(image.files)


def test_what_a_look_found_by_way_of_a_link_is_passed_over(tmp_path: Path) -> None:
    image = Image(tmp_path, 0)
    image.apply(1, [Folder(b"d", MINE), File(b"d/f", MINE), Link(b"d", b"e"), Write(b"d/f", 0, b"one"), Gone(b"d/f")])
    assert [*tree(image.files)] == ["d"]


@pytest.mark.parametrize("changes", [[Link(b"d", b"e"), Moved(b"g", b"d/f")], [Moved(b"d", b"d/f"), Moved(b"g", b"d")]])
def test_a_file_can_leave_a_directory_that_was_replaced(changes: Sequence[Change], tmp_path: Path) -> None:
    image = Image(tmp_path, 0)
    image.apply(1, [Folder(b"d", MINE), File(b"d/f", MINE), Write(b"d/f", 0, b"one")])
    image.apply(2, changes)
    assert (image.files / "g").read_text() == "one"


def test_what_was_taken_away_goes_once_a_later_place_is_stored(tmp_path: Path) -> None:
    image = Image(tmp_path, 0)
    image.apply(1, [File(b"a", MINE)])
    image.apply(2, [Gone(b"a")])
    image.forget(1)
    assert [*(tmp_path / "taken").iterdir()]
    image.forget(2)
    assert not [*(tmp_path / "taken").iterdir()]
    shutil.rmtree(tmp_path)


def test_a_peer_gets_a_wal_index_that_came_before_its_database(tmp_path: Path) -> None:
    image, peers = Image(tmp_path / "own", 0), Image(tmp_path / "peers", 0)
    image.apply(1, [File(b"db-shm", MINE), File(b"db", MINE), Write(b"db", 0, b"SQLite format 3\0\0\0\2\2")])
    peers.apply(1, image.contents())
    assert tree(peers.files) == tree(image.files)
