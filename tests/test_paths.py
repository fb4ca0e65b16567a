"""Nothing there is one answer, and a disk that can't say is another."""

import errno
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from outlive.paths import exists, is_dir, is_file, is_symlink, matching

QUESTIONS = (exists, is_dir, is_file, is_symlink)


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    for name in ("r1/data/log", "r2/data/.hidden", "r2/other", "r3"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    for name, to in {"r4": "r1", "r5": "nowhere", "r6": "r6"}.items():
        (tmp_path / name).symlink_to(to)
    return tmp_path


def fail(*given: object, **named: object) -> None:
    raise OSError(errno.EIO, "Input/output error")


@pytest.mark.parametrize("question", QUESTIONS)
@pytest.mark.parametrize("name", ["r1", "r3", "r3/below", "r4", "r5", "r6", "missing", "a\0b"])
def test_a_sound_disk_gives_the_answers_of_pathlib(tree: Path, question: Callable[[Path], bool], name: str) -> None:
    assert question(tree / name) == getattr(tree / name, question.__name__)()


@pytest.mark.parametrize("pattern", ["*", "r[0-2]*", "r*/data", "r*/data/*", "r3/*", "missing/*"])
def test_a_sound_disk_gives_the_matches_of_pathlib(tree: Path, pattern: str) -> None:
    assert matching(tree, pattern) == sorted(tree.glob(pattern))


@pytest.mark.parametrize("question", QUESTIONS)
def test_an_error_is_no_answer(tree: Path, question: Callable[[Path], bool], monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(os, "stat", fail)
        with pytest.raises(OSError, match="Input/output error"):
            question(tree)


def test_a_directory_that_cannot_be_listed_is_not_empty(tree: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(os, "listdir", fail)
        with pytest.raises(OSError, match="Input/output error"):
            matching(tree, "*")
