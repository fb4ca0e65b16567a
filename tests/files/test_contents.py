"""All of a directory, as changes that make the same of an empty one."""

import os
import socket
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from tests.files.test_image import tree

from outlive.files.changes import Folder
from outlive.files.contents import contents
from outlive.files.image import Image


def test_an_empty_directory_becomes_the_same(tmp_path: Path) -> None:
    own = tmp_path / "own"
    (own / "inner" / "empty").mkdir(parents=True)
    own.chmod(0o700)
    (own / "inner" / "large").write_bytes(os.urandom(300_000) + bytes(10_000))
    (own / "link").symlink_to("inner")
    (own / os.fsdecode(b"\xff no text")).touch(0o640)
    image = Image(tmp_path, 0)
    image.apply(1, contents(os.fsencode(own)))
    assert tree(image.files) == tree(own)
    assert image.files.stat().st_mode == own.stat().st_mode


@pytest.mark.usefixtures("nobody")
@pytest.mark.parametrize(("path", "found"), [(b"etc/shadow", []), (b"proc/1/fd", [Folder])])
def test_what_only_somebody_else_may_read_is_left_out(path: bytes, found: list[type]) -> None:
    with capture_logs() as logs:
        assert [type(change) for change in contents(b"/", path)] == found
    assert [line["file"] for line in logs] == [f"/{path.decode()}"]


def test_what_is_made_anew_at_each_start_is_left_out(tmp_path: Path) -> None:
    (tmp_path / "postmaster.pid").write_text("1")
    assert b"postmaster.pid" in {change.path for change in contents(os.fsencode(tmp_path))}, "it is not PostgreSQL's"
    (tmp_path / "PG_VERSION").touch()
    os.mkfifo(tmp_path / "pipe")
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(tmp_path / "socket"))
    assert {change.path for change in contents(os.fsencode(tmp_path))} == {b"", b"PG_VERSION"}
