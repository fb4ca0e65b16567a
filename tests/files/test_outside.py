"""What may be copied where, and what takes the place of an image."""

import asyncio
import os
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.files.test_image import Writer, tree

from outlive.errors import Misuse
from outlive.files.changes import Rights
from outlive.files.image import Image
from outlive.files.outside import Replacement, copy_out, refuse_partial, refuse_taken


def test_an_image_comes_out_whole_into_a_new_directory(tmp_path: Path) -> None:
    image, writer = Image(tmp_path, 0), Writer(1)
    for place in range(1, 40):
        image.apply(place, writer.update())
    copy_out(image.files, tmp_path / "new")
    assert tree(tmp_path / "new") == tree(image.files)
    image.close()
    assert {path.name for path in tmp_path.iterdir()} >= {"image", "taken", "new"}
    assert not [*tmp_path.glob(".*")], "nothing is left over"


async def test_other_files_make_the_image_like_themselves(tmp_path: Path) -> None:
    (tmp_path / "other").mkdir()
    images = [Image(tmp_path / name, 0) for name in ("one", "other")]
    for seed, image in enumerate(images):
        writer = Writer(seed)
        for place in range(1, 40):
            image.apply(place, writer.update())
    one, other = images
    replacement = Replacement(other.files, tmp_path / "before", asyncio.Future())
    one.apply(40, replacement.changes(one.files))
    assert tree(one.files) == tree(other.files)
    for image in images:
        image.close()


@pytest.mark.parametrize(
    ("refuse", "name", "why"),
    [
        (refuse_taken, "empty", "something is there already"),
        (refuse_taken, "full", "something is there already"),
        (refuse_taken, "full/file", "something is there already"),
        (lambda path: copy_out(path.parent, path), "none/new", "can't write there: No such file or directory"),
        (lambda path: copy_out(path.parent / "none", path), "new", "the files can't be copied"),
        (refuse_partial, "none", "no directory to read: No such file or directory"),
        (refuse_partial, "full/file", "no directory to read: Not a directory"),
        (refuse_partial, "empty", "holds nothing"),
    ],
)
def test_what_makes_no_sense_is_refused(refuse: Callable[[Path], None], name: str, why: str, tmp_path: Path) -> None:
    for directory in ("full", "empty"):
        (tmp_path / directory).mkdir()
    (tmp_path / "full" / "file").touch()
    with pytest.raises(Misuse, match=why):
        refuse(tmp_path / name)
    assert sorted(os.listdir(tmp_path)) == ["empty", "full"]


def test_what_can_not_be_read_is_no_replacement(nobody: Rights) -> None:
    """It would be missing."""
    Path("files").mkdir()
    Path("files/link").symlink_to("nowhere")
    refuse_partial(Path("files"))
    Path("files/secret").touch(0)
    with pytest.raises(Misuse, match="can't be read by the replicas - files/secret"):
        refuse_partial(Path("files"))
