"""The image is written whatever the rights of its files are, and nothing else is."""

import contextlib
import os
import stat
import subprocess
import sys
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from tests.files.test_image import MINE, tree

from outlive.files.changes import Change, File, Folded, Folder, Gone, Link, Moved, Permit, Rights, Size, Write
from outlive.files.image import Image
from outlive.files.owned import copy


def test_files_are_written_whatever_their_rights_are(nobody: Rights) -> None:
    read, closed = nobody._replace(mode=0o400), nobody._replace(mode=0o500)
    image = Image(Path(), 0)
    image.apply(1, [Folder(b"d", closed), Folder(b"d/e", closed), File(b"d/e/f", read), Write(b"d/e/f", 0, b"one")])
    image.apply(
        2, [Permit(b"", closed), Size(b"d/e/f", 2), Folder(b"g", closed), Moved(b"g/f", b"d/e/f"), Gone(b"d/e")]
    )
    expected = {"d": (0o40500, b""), "g": (0o40500, b""), "g/f": (0o100400, b"on")}
    assert tree(image.files) == expected
    image = Image(Path(), 1)
    assert tree(image.files / "d") == {"e": (0o40500, b""), "e/f": (0o100400, b"on")}
    image.apply(2, [Moved(b"g/f", b"d/e/f"), Gone(b"d/e")])
    image.forget(2)
    assert tree(image.files) == expected
    assert stat.S_IMODE(image.files.stat().st_mode) == 0o500
    assert not [*Path("taken").iterdir()]


def test_an_owner_who_cant_be_given_is_told_of_once(nobody: Rights) -> None:
    image = Image(Path(), 0)
    with capture_logs() as logs:
        image.apply(1, [File(b"a", Rights(0o640, 1, 1)), File(b"b", Rights(0o600, 1, 1)), Write(b"a", 0, b"one")])
    assert tree(image.files) == {"a": (0o100640, b"one"), "b": (0o100600, b"")}
    assert len(logs) == 1


def test_an_owner_who_is_unknown_here_is_not_given_either(tmp_path: Path) -> None:
    """Containers that nobody needs to be root for may know a single user."""
    program = "from outlive.files import changes, owned; owned.create(b'a', changes.Rights(0o640, 1, 1))"
    known = ["unshare", "--user", "--map-root-user", sys.executable, "-c", program]
    subprocess.run(known, cwd=tmp_path, check=True)
    assert tree(tmp_path) == {"a": (0o100640, b"")}


@pytest.mark.parametrize(
    "change",
    [
        Write(b"link", 0, b"yours"),
        Size(b"link", 0),
        Permit(b"link", MINE),
        Folded(b"link"),
        Write(b"d/file", 0, b"yours"),
        Size(b"d/file", 0),
        Permit(b"d/file", MINE),
        Folded(b"d/file"),
        Gone(b"d/file"),
        File(b"d/file", MINE),
        File(b"d/new", MINE),
        Folder(b"d/new", MINE),
        Link(b"d/file", b"new"),
        Moved(b"new", b"d/file"),
        Moved(b"d/file", b"mine"),
    ],
)
def test_links_are_not_followed(change: Change, tmp_path: Path) -> None:
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    (elsewhere / "file").write_text("mine")
    before = tree(elsewhere)
    image = Image(tmp_path / "copy", 0)
    links: list[Change] = [
        Link(b"d", os.fsencode(elsewhere)),
        Link(b"link", os.fsencode(elsewhere / "file")),
        File(b"mine", MINE),
    ]
    with contextlib.suppress(OSError):
        image.apply(1, [*links, change])
    assert tree(elsewhere) == before


def test_a_copy_keeps_the_holes(tmp_path: Path) -> None:
    old, new = tmp_path / "old", tmp_path / "new"
    with old.open("wb") as file:
        file.truncate(8 << 20)
        for at in (5000, 3 << 20):
            os.pwrite(file.fileno(), b"data", at)
    copy(bytes(old), bytes(new))
    assert new.read_bytes() == old.read_bytes()
    assert new.stat().st_blocks * 512 < 1 << 20
