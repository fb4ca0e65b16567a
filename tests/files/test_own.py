"""The user's own files: what comes of links, and what is refused."""

import os
import shutil
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from tests.files.test_image import tree

from outlive.errors import IdentityRefused, Misuse, StorageBroken
from outlive.files.image import Image
from outlive.files.own import claim, own_contents, refuse_without_room


@pytest.fixture
def own(tmp_path: Path) -> Path:
    (tmp_path / "own").mkdir()
    (tmp_path / "own" / "file").write_text("mine")
    return tmp_path / "own"


def image_of(own: Path) -> Path:
    image = Image(own.parent, 0)
    image.apply(1, own_contents(own))
    image.close()
    return image.files


def test_what_a_link_leads_out_to_comes_in_its_place(own: Path, tmp_path: Path) -> None:
    (tmp_path / "elsewhere" / "inner").mkdir(parents=True)
    (tmp_path / "elsewhere" / "inner" / "picture").write_text("a picture")
    (tmp_path / "elsewhere" / "same").symlink_to(tmp_path / "elsewhere" / "inner")
    (own / "uploads").symlink_to(tmp_path / "elsewhere")
    (own / "one").symlink_to("../elsewhere/inner/picture")
    image = image_of(own)
    assert (image / "one").read_text() == (image / "uploads" / "inner" / "picture").read_text() == "a picture"
    assert os.readlink(image / "uploads" / "same") == "inner"
    assert [path for path in (image, *image.rglob("*")) if path.is_symlink()] == [image / "uploads" / "same"]


def test_a_linked_database_does_not_come_without_its_log(own: Path, tmp_path: Path) -> None:
    (tmp_path / "db").write_text("one row")
    (tmp_path / "db-wal").write_text("all others")
    (own / "db").symlink_to("../db")
    with pytest.raises(Misuse, match="log would be left behind"):
        image_of(own)


def test_a_link_to_the_users_own_file_leads_to_the_copy(own: Path) -> None:
    (own / "sub").mkdir()
    (own / "sub" / "link").symlink_to(own / "file")
    assert os.readlink(image_of(own) / "sub" / "link") == "../file"


def test_also_if_its_path_has_another_link_in_it(own: Path, tmp_path: Path) -> None:
    (tmp_path / "alias").symlink_to(own)
    (own / "link").symlink_to(tmp_path / "alias" / "file")
    (own / "around").symlink_to("../own/file")
    (own / "self").symlink_to(".")
    (own / "by-self").symlink_to("self/../own/file")
    image = image_of(own)
    assert [os.readlink(image / name) for name in ("link", "around", "by-self")] == ["file"] * 3


def test_a_link_that_stays_inside_keeps_its_text(own: Path) -> None:
    (own / "releases" / "1").mkdir(parents=True)
    links = {"current": "releases/1", "conf": "current/../conf", "short": "https://example.com/"}
    for name, text in links.items():
        os.symlink(text, own / name)
    image = image_of(own)
    assert {name: os.readlink(image / name) for name in links} == links


def test_other_links_stay(own: Path) -> None:
    """What they lead to can't come in their place."""
    links = {"nothing": "../nowhere", "device": "/dev/null", "all": "/", "above": str(own.parent)}
    for name, target in links.items():
        (own / name).symlink_to(target)
    with capture_logs() as logs:
        image = image_of(own)
    assert [line["link"] for line in logs] == [str(own / "nothing")]
    assert {name: os.readlink(image / name) for name in links} == links


def test_links_that_lead_in_a_circle_end(own: Path, tmp_path: Path) -> None:
    (tmp_path / "elsewhere").mkdir()
    (tmp_path / "elsewhere" / "back").symlink_to(own)
    (own / "there").symlink_to(tmp_path / "elsewhere")
    assert (image_of(own) / "there" / "back").is_symlink()


def test_a_directory_that_is_missing_is_not_taken_for_an_empty_one(tmp_path: Path) -> None:
    with pytest.raises(Misuse, match="no such directory"):
        list(own_contents(tmp_path / "nowhere"))


def test_a_directory_belongs_to_one_run_at_a_time(own: Path) -> None:
    before = tree(own)
    first = claim(own)
    with pytest.raises(IdentityRefused, match="another run replicates the same directory"):
        claim(own)
    os.close(first)
    os.close(claim(own))
    assert tree(own) == before


def test_room_is_needed_for_what_links_lead_to(own: Path, tmp_path: Path) -> None:
    size = 1024**2
    replicas = shutil.disk_usage(tmp_path).free // size
    refuse_without_room(own, tmp_path, replicas)
    (tmp_path / "large").write_bytes(b"1" * size)
    (own / "link").symlink_to("../large")
    with pytest.raises(StorageBroken, match="no room for two copies"):
        refuse_without_room(own, tmp_path, replicas)
