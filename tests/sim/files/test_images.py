"""Images that differ at the same place are found, unless one may still be newer than its place."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from outlive.files.changes import File, Keyed, Rights
from outlive.files.image import Image
from outlive.files.reigns import Reign
from outlive.sim.files.images import KEYS_EVERY, Images, JudgedImage
from outlive.sim.violation import Violation
from outlive.types import ReplicaId

FILE = File(b"file", Rights(0o600, 0, 0))


def mirror(home: Path) -> Any:
    return SimpleNamespace(reign=Reign(), image=Image(home, 0), index=0, on_progress=lambda: None)


def advance(mirror: Any, to: int, *changes: Any) -> None:
    mirror.index = to
    mirror.image.apply(to, changes)
    mirror.on_progress()


@pytest.mark.parametrize("change", [File(b"other", Rights(0o600, 0, 0)), Keyed(b"id", b"print")])
def test_other_files_or_keys_at_the_same_place_are_a_violation(tmp_path: Path, change: Any) -> None:
    images = Images(lambda: 0)
    one, other = (mirror(tmp_path / name) for name in "ab")
    for number, each in enumerate((one, other), 1):
        JudgedImage(ReplicaId(number), cast(Any, each), images)
        advance(each, KEYS_EVERY - 1)
    advance(one, KEYS_EVERY, change)
    with pytest.raises(Violation, match="images are equal"):
        advance(other, KEYS_EVERY)


def test_after_a_start_an_image_may_be_newer_as_far_as_the_log_was(tmp_path: Path) -> None:
    ends = [0]
    images = Images(lambda: ends[-1])
    one, again = (mirror(tmp_path / name) for name in "ab")
    JudgedImage(ReplicaId(1), one, images)
    for index in range(1, 4):
        advance(one, index)
    ends.append(3)
    again.image.apply(3, [FILE])
    JudgedImage(ReplicaId(1), again, images)
    advance(again, 2)
    with pytest.raises(Violation):
        advance(again, 3)
