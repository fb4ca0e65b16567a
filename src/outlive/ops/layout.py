"""From the settings of a project to those of one sidecar: where its service runs, and on which files."""

import glob
import itertools
import os
import re
import shutil
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from outlive.config import AppConfig, FilesConfig, RunConfig, SidecarConfig, child_environment
from outlive.durable import below
from outlive.errors import Misuse
from outlive.ops.ports import HOST
from outlive.ops.project import WORK, Project, own_words
from outlive.paths import is_dir
from outlive.replica.place import Place

SHARED = (
    *("consensus", "storage", "state", "routes", "http", "answers"),
    *("call_seconds", "ignored_fields", "request_seconds", "loop"),
)
"""Settings that a sidecar takes as they are."""
OWN_NAMES = re.compile(
    r"(?:app|place|sidecar\.toml)(?:\.(?:new|discarded|made|restoring|replaced))?"
    r"|data|log(?:\.1)?|state-\d+|lost\+found"
)
"""All that a run by requests puts into a replica's directory, and what a disk of its own has there."""
REPLICA_NAME = rb"r\d{1,10}"
"""Matches the name of a replica's directory. Without a bound, an echoed run of digits would be stored for free."""
FOREIGN_NAMED = 3
LEFT_BY_THE_SHELL = ("OLDPWD", "_")
"""Variables by which no service finds its code."""


class Layout(NamedTuple):
    """The directories of one replica."""

    home: Path
    seen: Path
    """Where its service finds `home`."""
    project: Project | None
    """None if the service runs in our own working directory."""
    copy: Path
    """The project as it was at the start."""
    own_is_shared: bool = True
    """The files to begin with need not be compared with those of the other replicas."""
    may_mount: bool = False
    """The service gets mounts of its own: replicated files are where the user has them, the rest can only be read."""

    @property
    def root(self) -> Path:
        """The user's directory."""
        return self.project.root if self.project else Path.cwd()

    @property
    def whole(self) -> bool:
        """Whether all of the project is replicated."""
        return self.project is not None and self.project.whole

    @property
    def place(self) -> str:
        """The service's working directory."""
        if self.project is None or (self.whole and self.may_mount):
            return str(self.root)
        return str(self.seen / (WORK if self.whole else "place"))

    def words(self, words: list[str]) -> list[str]:
        """Return a command line with this replica's directories."""
        return own_words(words, self.seen, self.root, self.place)


def foreign_files(home: Path) -> list[str]:
    """Name a few things that others have put into a replica's directory. A service gets there by `..`."""
    names = glob.iglob("*", root_dir=home, include_hidden=True)
    return sorted(itertools.islice(itertools.filterfalse(OWN_NAMES.fullmatch, names), FOREIGN_NAMED))


def sidecar_config(run: RunConfig, layout: Layout, app_port: int, gate: str, **identity: Any) -> SidecarConfig:
    """Return the settings of one sidecar. `identity` has those that say who it is, and where it listens."""
    capture, restore = layout.words(run.snapshot.capture), layout.words(run.snapshot.restore)
    return SidecarConfig(
        data_dir=str(layout.home / "data"),
        files=_files_config(run, layout, gate),
        app=_app_config(run, layout, app_port),
        snapshot=msgspec.structs.replace(run.snapshot, capture=capture, restore=restore),
        **{key: getattr(run, key) for key in SHARED},
        **identity,
    )


def place_of(config: SidecarConfig) -> Place:
    """Return where a sidecar's service runs."""
    given = config.app.place, config.app.template, config.app.state_dir
    directory, template, state_dir = (None if path is None else Path(os.path.abspath(path)) for path in given)
    return Place(directory, template, state_dir, lasting=config.state == "contract")


def resolved_paths(run: RunConfig, project: Project) -> list[str]:
    """Return the settings that depend on where the user's links lead just now, for a replica that does not exist."""
    nowhere = Path(os.devnull)
    layout = Layout(nowhere, nowhere, project, nowhere)
    app = _app_config(run, layout, 0)
    variables = [f"{name}={value}" for name, value in sorted(app.env.items()) if name not in LEFT_BY_THE_SHELL]
    return [*app.command, *variables, *layout.words([*run.snapshot.capture, *run.snapshot.restore])]


def _app_config(run: RunConfig, layout: Layout, port: int) -> AppConfig:
    copied = layout.project is not None and not layout.whole
    command = [*map(layout.project.program, run.command[:1]), *run.command[1:]] if layout.project else run.command
    return AppConfig(
        address=f"{HOST}:{port}",
        command=layout.words(command),
        env=layout.project.variables(child_environment({}), layout.place, *run.command) if layout.project else {},
        ready=run.ready,
        start_seconds=run.start_seconds,
        pipeline=run.pipeline,
        state_dir=str(layout.seen / "app"),
        place=layout.place if copied else None,
        template=str(layout.copy) if copied else None,
        home=None if layout.seen == layout.home else str(layout.home),
        protected=str(layout.root) if copied and layout.may_mount else None,
    )


def _files_config(run: RunConfig, layout: Layout, gate: str) -> FilesConfig | None:
    own = files_directory(run)
    if own is None:
        return None
    return FilesConfig(
        own=str(layout.copy if layout.whole else own),
        work=str(layout.seen / WORK),
        project=str(layout.root),
        shown=layout.place if layout.whole else "",
        links=tuple(f"{layout.place}/{name}" for name in layout.project.links_to_work) if layout.project else (),
        alias=_alias(run, own),
        mounted=run.host.mounted,
        gate=gate,
        protocol=run.protocol,
        own_is_shared=layout.own_is_shared,
    )


def _alias(run: RunConfig, own: Path) -> str:
    """Return the path as the user's shell has it, if that is another."""
    named = os.path.abspath(os.path.join(os.environ.get("PWD", ""), os.path.expanduser(run.files)))
    return named if named != str(own) and os.path.realpath(named) == os.path.realpath(own) else ""


def files_directory(run: RunConfig) -> Path | None:
    """Return the directory that is replicated, if one is; it may be the whole project. Raises Misuse if it is none."""
    if not run.files:
        return None
    directory = Path(os.path.abspath(os.path.expanduser(run.files)))
    if not is_dir(directory):
        raise Misuse(f"no such directory: {run.files} - --files", "make it, or name the one that the service writes to")
    if (rest := below(str(directory), str(Path.cwd()))) is not None:  # $PWD may name the project by a link
        directory = Path(f"{Path.cwd()}{rest}")
    if os.fsencode(directory).decode(errors="replace") != str(directory):
        raise Misuse(f"its name is not UTF-8: {directory} - --files", "give it another name, or start elsewhere")
    if directory.resolve() in Path.cwd().parents:
        raise Misuse(f"{run.files} holds the project - --files", "name the directory that the service writes to")
    return directory


def refuse_unreached_files(run: RunConfig, project: Project | None, *, may_mount: bool = False) -> None:
    """Raise Misuse if nothing leads the service to its working copy. It would write where nothing is replicated."""
    in_project = project is not None and (project.whole or project.link_to_files)
    mounted = run.host.mounted or (may_mount and os.path.isabs(os.path.expanduser(run.files)))
    if run.files and not (in_project or mounted or any("{files}" in word for word in run.command)):
        what = f"{run.files} is no part of the project, so the service would not find its copy - --files"
        raise Misuse(what, "write {files} where the command names the directory, as in `env DATA={files} ./app`")


def refuse_missing_program(command: list[str]) -> None:
    """Raise Misuse unless the service's program can be started."""
    if not command:
        raise Misuse("no service to run - command line", "end it with `-- CMD`, or set command in outlive.toml")
    if shutil.which(command[0]) is None:
        is_for_a_shell = " " in command[0] or "=" in command[0]
        no_shell = "no shell reads it: give each word by itself, and put `env` before variables"
        hint = no_shell if is_for_a_shell else "check the name, or give its path"
        raise Misuse(f"no such program: {command[0]} - command line", hint)
