"""Which of the files that a process writes the other replicas do not get, and which of its addresses lead past us."""

import os
import tempfile
from contextlib import ExitStack
from pathlib import Path

from outlive.files.strays import LeftFiles, strays


def test_files_elsewhere_are_found_if_they_may_hold_state(tmp_path: Path) -> None:
    home = tmp_path / "r1"
    (home / "work").mkdir(parents=True)
    (home / "config").touch()
    with ExitStack() as files:
        for name in ("work/notes.db", "state.db", "access.log", "access.log.1", "gone"):
            files.enter_context((home / name).open("wb"))
        files.enter_context((home / "config").open("rb"))
        passing = files.enter_context(tempfile.NamedTemporaryFile(dir="/tmp"))
        (home / "gone").unlink()
        found = strays([os.getpid(), 1 << 30], home / "work")
    assert {name for name in found if name.startswith(str(home))} == {str(home / "state.db")}
    assert passing.name not in found


def test_a_working_copy_may_be_known_by_another_path(tmp_path: Path) -> None:
    (tmp_path / "work").symlink_to(tmp_path)
    with (tmp_path / "notes.db").open("wb"):
        assert str(tmp_path / "notes.db") in strays([os.getpid()], tmp_path / "work")
        assert str(tmp_path / "notes.db") not in strays([os.getpid()], tmp_path / "work", tmp_path)


def test_the_other_path_does_not_count_if_it_leads_elsewhere(tmp_path: Path) -> None:
    """The user has deleted the directory that the working copy was mounted over, and made a new one."""
    (tmp_path / "work").mkdir()
    with (tmp_path / "notes.db").open("wb"):
        assert str(tmp_path / "notes.db") in strays([os.getpid()], tmp_path / "work", tmp_path)


def test_one_left_file_of_each_directory_is_listed_while_it_is_there(tmp_path: Path) -> None:
    left = LeftFiles(str(tmp_path), str(tmp_path / "no template"))
    for name in ("uploads/a", "uploads/b", "tmp/pids/server", "dist/app.js", "app.pid"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    for name in ("a", "b"):
        left.walk()
        assert left.files == [str(tmp_path / "uploads" / name)]
        (tmp_path / "uploads" / name).unlink()
