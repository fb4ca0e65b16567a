"""Where a service finds its files. The settings of a whole run are in test_supervisor.py."""

import subprocess
import sys
from pathlib import Path

import pytest

from outlive.config import RunConfig
from outlive.errors import Misuse
from outlive.ops import layout
from outlive.ops.layout import resolved_paths
from outlive.ops.project import Project


@pytest.mark.parametrize("known_as", ["../volume", "data"])
def test_files_beside_the_project_have_to_be_named_in_the_command(home: Path, known_as: str) -> None:
    """The service would write to the user's own directory, or to a copy that nobody replicates."""
    (home / "volume").mkdir()
    Path("data").symlink_to("../volume")
    words = ["run", "--port=0", "--admin-port=0", "--app-port=0", "--files", "../volume", "--", "ls", known_as]
    done = subprocess.run([sys.executable, "-m", "outlive", *words], capture_output=True, text=True, timeout=60)
    assert done.returncode == 2
    assert "write {files} where the command names the directory" in done.stderr


@pytest.mark.parametrize("rest", ["", "/data"])
def test_files_may_be_named_by_a_link_to_the_project(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rest: str
) -> None:
    (tmp_path / "release" / "data").mkdir(parents=True)
    (tmp_path / "current").symlink_to("release")
    monkeypatch.chdir(tmp_path / "current")
    assert layout.files_directory(RunConfig(files=f"{tmp_path}/current{rest}")) == Path(f"{tmp_path}/release{rest}")


def test_files_in_the_home_of_nobody_are_refused() -> None:
    with pytest.raises(Misuse, match="no such directory: ~slash-left-out"):
        layout.files_directory(RunConfig(files="~slash-left-out"))


@pytest.mark.parametrize(("variable", "counts"), [("PYTHONPATH", True), ("OLDPWD", False)])
def test_a_switched_link_counts_where_the_service_may_follow_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, variable: str, counts: bool
) -> None:
    (root := tmp_path / "1").mkdir()
    (current := tmp_path / "current").symlink_to("1")
    monkeypatch.setenv("PWD", str(current))
    monkeypatch.setenv(variable, str(current))
    run, project = RunConfig(command=["python3", "app.py"]), Project(root, large=False)
    before = resolved_paths(run, project)
    current.unlink()
    current.symlink_to("2")
    assert (resolved_paths(run, project) != before) == counts
