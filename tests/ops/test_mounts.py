"""What a process finds at a path, once it has mounts of its own."""

import functools
import subprocess
from pathlib import Path

import pytest
from tests.ops.test_compose import config

from outlive.config import AppConfig, FilesConfig
from outlive.ops.mounts import HOME, OWN, enter_copy, enter_mounts, may_mount, protect, show_home

pytestmark = pytest.mark.slow  # it takes root, as other slow tests do


def test_the_right_to_mount_is_found_whatever_is_on_the_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert may_mount.__wrapped__()


def test_a_directory_is_shown_to_one_process_and_its_children_alone(tmp_path: Path) -> None:
    assert may_mount()
    for name in ("one", "two"):
        (tmp_path / name).mkdir()
        write = ["sh", "-c", f"cd {HOME} && pwd -P > {name}"]
        subprocess.run(write, preexec_fn=functools.partial(show_home, tmp_path / name), check=True)
        assert (tmp_path / name / name).read_text() == f"{HOME}\n"
    assert not any(HOME.iterdir())


def test_a_copy_is_shown_in_the_place_of_the_original(tmp_path: Path) -> None:
    """The original is at another path, and can't be written there."""
    home, original = tmp_path / "home", tmp_path / "original"
    (home / "work").mkdir(parents=True)
    original.mkdir()
    (original / "file").write_text("mine")

    def enter() -> None:
        show_home(home)
        enter_copy(HOME / "work", original)

    script = f"pwd -P; ls; cat {OWN}/file; echo written > file; echo written > {OWN}/file"
    done = subprocess.run(["sh", "-c", script], preexec_fn=enter, capture_output=True, text=True)
    assert done.stdout == f"{original}\nmine"
    assert "Read-only file system" in done.stderr
    assert (original / "file").read_text() == "mine"
    assert (home / "work" / "file").read_text() == "written\n"


def test_what_is_mounted_in_a_project_is_read_only_too(tmp_path: Path) -> None:
    project, volume = tmp_path / "project", tmp_path / "volume"
    (project / "data").mkdir(parents=True)
    volume.mkdir()
    (volume / "file").write_text("mine")

    def enter() -> None:
        show_home(tmp_path)  # for the namespace
        subprocess.run(["mount", "--bind", volume, project / "data"], check=True)
        protect(project)

    script = f"cd {project}; cat data/file; echo written > file; echo written > data/file"
    done = subprocess.run(["sh", "-c", script], preexec_fn=enter, capture_output=True, text=True)
    assert (done.stdout, done.stderr.count("Read-only file system")) == ("mine", 2)


def test_the_replicated_files_are_at_their_path_though_the_users_directories_are_gone(tmp_path: Path) -> None:
    own, work = tmp_path / "own", tmp_path / "work"
    work.mkdir()
    app = AppConfig("127.0.0.1:4", ["app"], protected=str(tmp_path / "gone"))
    settings = config(tmp_path, app=app, files=FilesConfig(str(own), str(work), "127.0.0.1:5"))
    subprocess.run(["touch", own / "file"], preexec_fn=functools.partial(enter_mounts, settings), check=True)
    assert ([*own.iterdir()], [*work.iterdir()]) == ([], [work / "file"])


@pytest.mark.parametrize("on_a_server", [False, True])
def test_a_service_cannot_delete_the_log_beside_its_working_directory(tmp_path: Path, on_a_server: bool) -> None:
    home, protected = (None, str(tmp_path / "project")) if on_a_server else (str(tmp_path), None)
    app = AppConfig("127.0.0.1:4", ["app"], home=home, protected=protected)
    for name in ("data", "place"):
        (tmp_path / name).mkdir()
    (tmp_path / "data" / "log").touch()

    def enter() -> None:
        show_home(tmp_path)
        enter_mounts(config(tmp_path, app=app, data_dir=str(tmp_path / "data")))

    script = f"cd {tmp_path if on_a_server else HOME}/place; rm -r ../data; mv ../data ../moved; touch file"
    subprocess.run(["sh", "-c", script], preexec_fn=enter, capture_output=True, check=True)
    assert (tmp_path / "data" / "log").exists()
