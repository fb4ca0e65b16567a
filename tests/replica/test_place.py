"""The directories of a copy: as at a first start each time, unless the service keeps its own state."""

import os
import shutil
from pathlib import Path

import pytest

from outlive.errors import StorageBroken
from outlive.replica.place import Place


@pytest.fixture
def project(tmp_path: Path) -> Path:
    project = tmp_path / "project"
    (project / "empty").mkdir(parents=True)
    (project / "app.py").write_text("code")
    (project / "app.py").chmod(0o750)
    os.utime(project / "app.py", (1, 1))
    (project / "link").symlink_to("app.py")
    return project


@pytest.mark.parametrize("lasting", [False, True])
def test_what_a_life_left_is_there_only_where_the_service_keeps_its_state(
    tmp_path: Path, project: Path, lasting: bool
) -> None:
    place = Place(tmp_path / "r1" / "place", project, tmp_path / "r1" / "app", lasting)
    (tmp_path / "r1").mkdir()
    place.prepare()
    for path in (tmp_path / "r1" / "place" / "todo.db", tmp_path / "r1" / "app" / "todo.db"):
        path.write_text("state")
    (tmp_path / "r1" / "place" / "app.py").write_text("changed")
    place.prepare()
    found = {str(path.relative_to(tmp_path / "r1")) for path in (tmp_path / "r1").rglob("*")}
    files = {"place", "place.made", "place/app.py", "place/empty", "place/link", "app"}
    assert found == (files | {"place/todo.db", "app/todo.db"} if lasting else files)
    assert (tmp_path / "r1" / "place" / "link").read_text() == ("changed" if lasting else "code")
    assert (project / "app.py").read_text() == "code"


def test_files_are_as_in_the_project(tmp_path: Path, project: Path) -> None:
    """Interpreters tell by its time whether a file is the one they compiled."""
    Place(tmp_path / "place", project).prepare()
    assert (tmp_path / "place" / "app.py").stat().st_mtime == 1
    assert (tmp_path / "place" / "app.py").stat().st_mode & 0o777 == 0o750
    assert (tmp_path / "place" / "link").readlink() == Path("app.py")


def test_what_the_service_changed_is_known(tmp_path: Path, project: Path) -> None:
    place = Place(tmp_path / "place", project)
    place.prepare()
    (tmp_path / "place" / "__pycache__").mkdir()
    (tmp_path / "place" / "__pycache__" / "app.pyc").touch()
    assert place.strays() == []
    (tmp_path / "place" / "app.py").write_text("edoc")
    (tmp_path / "place" / "empty" / "todo.db").touch()
    (tmp_path / "place" / "link").unlink()
    (tmp_path / "place" / ".session_cache").mkdir()
    assert place.strays() == [".session_cache", "app.py", "empty/todo.db", "link"]
    assert Place(state_dir=tmp_path).strays() == []


@pytest.mark.parametrize("has_template", [False, True])
@pytest.mark.parametrize("state_dir", ["app", "place/var/data"])
def test_all_that_is_new_is_a_stray_but_for_the_state(
    tmp_path: Path, project: Path, state_dir: str, has_template: bool
) -> None:
    place = Place(tmp_path / "place", project if has_template else None, tmp_path / state_dir)
    place.prepare()
    (tmp_path / state_dir / "kept.db").touch()
    assert place.strays() == []
    (tmp_path / "place" / "lost.db").touch()
    assert place.strays() == ["lost.db"]


def test_the_cache_among_the_links_to_nodes_libraries_is_no_state(tmp_path: Path, project: Path) -> None:
    (project / "node_modules").mkdir()
    place = Place(tmp_path / "place", project)
    place.prepare()
    for name in ("node_modules/.cache", ".cache"):
        (tmp_path / "place" / name).mkdir()
    assert place.strays() == [".cache"]


def test_so_are_directories_links_to_them_and_rights(tmp_path: Path, project: Path) -> None:
    place = Place(tmp_path / "place", project)
    place.prepare()
    (tmp_path / "place" / "bucket").mkdir()
    (tmp_path / "place" / "current").symlink_to("bucket")
    (tmp_path / "place" / "app.py").chmod(0o700)
    assert place.strays() == ["app.py", "bucket", "current"]


def test_a_place_that_was_cut_short_is_made_anew(tmp_path: Path, project: Path) -> None:
    (tmp_path / "place.new").mkdir()
    (tmp_path / "place.new" / "half").touch()
    Place(tmp_path / "place", project, lasting=True).prepare()
    assert not (tmp_path / "place" / "half").exists()
    assert (tmp_path / "place" / "app.py").exists()


def test_a_place_is_made_anew_though_the_service_forbade_to_write_there(tmp_path: Path) -> None:
    place = Place(state_dir=tmp_path / "state")
    place.prepare()
    kept = tmp_path / "state" / "objects"
    kept.mkdir()
    (kept / "one").write_text("x")
    kept.chmod(0o500)
    place.prepare()
    assert not kept.exists()


def test_a_link_in_place_of_the_directory_is_named_and_not_followed(tmp_path: Path) -> None:
    (tmp_path / "other" / "kept").mkdir(parents=True)
    (tmp_path / "state").symlink_to(tmp_path / "other")
    with pytest.raises(StorageBroken, match=f"it is a link - {tmp_path}/state"):
        Place(state_dir=tmp_path / "state").prepare()
    assert (tmp_path / "other" / "kept").exists()


def test_a_project_that_can_not_be_copied_is_told(tmp_path: Path) -> None:
    with pytest.raises(StorageBroken, match=r"can't be made anew: .*No such file"):
        Place(tmp_path / "place", tmp_path / "gone").prepare()


def test_a_path_that_only_the_service_can_name_is_a_stray(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    place = Place(tmp_path / "place", tmp_path / "project")
    (tmp_path / "project").mkdir()
    place.prepare()
    monkeypatch.chdir(tmp_path / "place")
    deep = Path(*["d" * 200] * 20)
    deep.mkdir(parents=True)
    (deep / ("f" * 70)).touch()
    assert place.strays()[0] == "d" * 60 + "..."
    place.prepare()
    assert place.strays() == []


def test_an_extended_attribute_is_a_change(tmp_path: Path, project: Path) -> None:
    os.setxattr(project / "app.py", "user.colour", b"blue")
    place = Place(tmp_path / "place", project)
    place.prepare()
    assert place.strays() == []
    os.setxattr(tmp_path / "place" / "app.py", "user.colour", b"red")
    assert place.strays() == ["app.py"]


def test_a_change_is_known_that_keeps_size_and_mtime(tmp_path: Path, project: Path) -> None:
    (project / "new.py").write_text("edoc")
    shutil.copystat(project / "app.py", project / "new.py")
    place = Place(tmp_path / "place", project)
    place.prepare()
    shutil.copy2(project / "app.py", tmp_path / "place" / "app.py")
    assert place.strays() == []
    shutil.copy2(project / "new.py", tmp_path / "place" / "app.py")
    assert place.strays() == ["app.py"]


def test_directories_that_swap_their_names_are_a_change(tmp_path: Path, project: Path) -> None:
    for name in ("live", "next"):
        (project / name / "shop").mkdir(parents=True)
        (project / name / "shop/prices").write_text(name)
        os.utime(project / name / "shop/prices", (1, 1))
    place, stamp = Place(here := tmp_path / "place", project), tmp_path / "place.made"
    place.prepare()
    assert stamp.stat().st_mtime_ns > max(path.lstat().st_ctime_ns for path in here.rglob("*")), "nothing is read yet"
    for old, new in (("live", "old"), ("next", "live"), ("old", "next")):
        (here / old).rename(here / new)
    assert place.strays() == ["live/shop/prices", "next/shop/prices"]


def test_a_state_directory_in_the_template_is_empty_at_the_first_start_too(tmp_path: Path, project: Path) -> None:
    """Or a rebuilt copy would replay the log from another state than its peers had."""
    (project / "data").mkdir()
    (project / "data" / "seed.db").touch()
    place = Place(tmp_path / "place", project, tmp_path / "place" / "data", lasting=True)
    place.prepare()
    assert not place.uses_state_dir()
    (tmp_path / "place" / "data" / "kept.db").touch()
    place.prepare()
    assert place.uses_state_dir()


def test_a_template_that_is_a_link_is_copied_all_the_same(tmp_path: Path, project: Path) -> None:
    (tmp_path / "current").symlink_to(project)
    place = Place(tmp_path / "place", tmp_path / "current")
    place.prepare()
    (tmp_path / "place" / "todo.db").touch()
    assert (place.strays(), (project / "todo.db").exists()) == (["todo.db"], False)


def test_no_state_directory_is_emptied_through_a_link_of_the_template(tmp_path: Path, project: Path) -> None:
    (kept := tmp_path / "shared" / "db" / "kept").mkdir(parents=True)
    (project / "var").symlink_to(tmp_path / "shared")
    with pytest.raises(StorageBroken, match=r"it is a link - .*/place/var"):
        Place(tmp_path / "place", project, tmp_path / "place" / "var" / "db").prepare()
    assert kept.exists()
