"""A home of its own for every test, the command line as a function, and real runs that are ended with the test."""

import gc
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import pytest
from tests.ops.running import SERVICE, Running

from outlive.config import child_environment
from outlive.ops import cli


class Done(NamedTuple):
    """What a command did."""

    code: int
    out: str
    err: str


Outlive = Callable[..., Done]


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """No setting and no run of the machine's user is seen; the working directory is `project`."""
    for name in child_environment({}):
        if name.startswith("OUTLIVE_"):
            monkeypatch.delenv(name)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    project = tmp_path / "project"
    project.mkdir()
    monkeypatch.chdir(project)
    return tmp_path


@pytest.fixture
def outlive(home: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Outlive:
    """Run one command line in this process."""
    monkeypatch.setattr(gc, "freeze", lambda: None)  # or what earlier tests have leaked would never be reported

    def run(*arguments: str) -> Done:
        monkeypatch.setattr(sys, "argv", ["outlive", *arguments])
        capfd.readouterr()
        with pytest.raises(SystemExit) as ended:
            cli.main()
        return Done(int(ended.value.code or 0), *capfd.readouterr())

    return run


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[..., Running]]:
    started: list[Running] = []

    def run(*options: str, command: Sequence[str] = SERVICE) -> Running:
        started.append(Running(tmp_path, *options, command=command))
        return started[-1]

    yield run
    for running in started:
        running.kill()
