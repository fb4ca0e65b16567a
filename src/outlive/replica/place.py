"""Where a copy of the service runs, and what it finds there when it starts.

Unless it keeps its own state (`lasting`), the directory is made anew at each start. The state comes back from the
snapshot and the log, and files that were left over would make this copy differ from the others.
"""

import errno
import filecmp
import os
import re
import stat
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from outlive.durable import attributes, copy_tree, remove_tree, sync_file_system, walk
from outlive.errors import StorageBroken
from outlive.paths import exists, is_file, is_symlink, matching, name_in

CACHE = re.compile(r"__pycache__|\.(?:pytest|mypy|ruff|import_linter)_cache")
"""Directories that hold nothing but what can be made again. Another such name, as .session_cache, may hold state."""


class Place(NamedTuple):
    """The directories of one copy. They are its own: nobody else writes there."""

    directory: Path | None = None
    """Its working directory; None: that of its sidecar."""
    template: Path | None = None
    """What the working directory holds at a first start."""
    state_dir: Path | None = None
    """Empty at a first start."""
    lasting: bool = False

    def prepare(self, *, anew: bool = False) -> None:
        """See that all is there for a start, as for the first one if `anew`. Blocks. Raises StorageBroken."""
        try:
            copied = self._provide(self.directory, self.template, anew=anew)
            # A state directory in a new copy has the template's files, which no rebuild would give it.
            self._provide(self.state_dir, None, anew=anew or (copied and self.state_in_directory is not None))
        except OSError as error:
            raise StorageBroken(
                f"the service's directory can't be made anew: {error}",
                "a service that still holds old state would differ from the other copies",
            ) from error

    @property
    def state_in_directory(self) -> Path | None:
        """The relative path of the state directory, if that lies in the working directory."""
        outer, inner = self.directory, self.state_dir
        return inner.relative_to(outer) if outer and inner and inner.is_relative_to(outer) else None

    def _provide(self, directory: Path | None, contents: Path | None, *, anew: bool) -> bool:
        """Make one of the directories, unless it is to be kept. Say whether it was made."""
        if directory is None or (self.lasting and not anew and exists(directory)):
            return False
        self._refuse_links(directory)
        _make(directory, contents, durable=self.lasting)
        return True

    def _refuse_links(self, directory: Path) -> None:
        """What a link leads to is not ours to empty, nor what lies below one that the template has brought."""
        copied = (path for path in directory.parents if self.directory and self.directory in path.parents)
        if link := next(filter(is_symlink, (directory, *copied)), None):
            what = f"the service's directory can't be made anew: it is a link - {link}"
            raise StorageBroken(what, "remove the link, and have the service write only inside its directory")

    def uses_state_dir(self) -> bool:
        """Say whether the service has put anything there. If not, its state may be where nobody here can empty it."""
        return self.state_dir is not None and any(matching(self.state_dir, "*"))

    def strays(self) -> list[str]:
        """Name the files and directories that the service changed in its working directory, caches left out."""
        if self.directory is None:
            return []
        before, now = {} if self.template is None else _files(self.template), _files(self.directory)
        changed = {name for name in before.keys() | now.keys() if before.get(name) != now.get(name)}
        if self.template is not None:
            changed.update(_rewritten(now.keys() - changed, self.directory, self.template))
        return sorted(name for name in changed if not self._is_of_state_dir(self.directory / name))

    def _is_of_state_dir(self, path: Path) -> bool:
        """Say whether a path is in the state directory, or leads there: that may lie in the working directory."""
        state = self.state_dir
        return state is not None and (path.is_relative_to(state) or state.is_relative_to(path))


def _rewritten(names: Iterable[str], directory: Path, template: Path) -> Iterator[str]:
    """Yield the files that have other contents, though size and mtime are the same: `cp -p` can do that.

    No service can set a ctime. So only what was touched since the directory was made has to be read.
    A directory that is renamed gets a new one, and the files in it don't.
    """
    made = _stamp(directory).stat().st_mtime_ns if exists(_stamp(directory)) else 0
    filecmp.clear_cache()  # it goes by size and mtime, too
    touched = set()
    for name in sorted(names):  # parents first
        path = directory / name
        if os.path.lexists(path) and (path.parent in touched or path.lstat().st_ctime_ns >= made):
            touched.add(path)
            if _differ(path, template / name):
                yield name


def _differ(one: Path, other: Path) -> bool:
    if is_symlink(one):
        return one.readlink() != other.readlink()
    return is_file(one) and not filecmp.cmp(one, other, shallow=False)


def _stamp(directory: Path) -> Path:
    return directory.with_name(directory.name + ".made")


def _touch_after(stamp: Path, copied: Path) -> None:
    """File times move in ticks. A directory that was copied in the stamp's tick would be read at each checkpoint."""
    stamp.touch()
    while stamp.stat().st_mtime_ns == copied.stat().st_ctime_ns:
        time.sleep(0.001)
        stamp.touch()


def _files(directory: Path) -> dict[str, tuple[object, ...]]:
    """Return kind, rights and attributes of all that is in there, by name; of files also size and time of change."""
    found: dict[str, tuple[object, ...]] = {}
    try:
        for path in walk(directory, _is_cache) if exists(directory) else ():
            status = path.lstat()
            contents = () if stat.S_ISDIR(status.st_mode) else (status.st_size, status.st_mtime_ns)
            found[name_in(directory, path)] = status.st_mode, attributes(path), *contents
    except OSError as error:
        if error.errno != errno.ENAMETOOLONG:
            raise
        # Only the service can have made that, by a relative path. One change is all that has to be known.
        found[f"{os.path.relpath(error.filename, directory)[:60]}..."] = ()
    return found


def _is_cache(directory: Path) -> bool:
    """Babel and its like keep theirs among the modules."""
    return bool(CACHE.fullmatch(directory.name)) or directory.parts[-2:] == ("node_modules", ".cache")


def _make(directory: Path, contents: Path | None, *, durable: bool) -> None:
    """Make a directory that is empty, or holds what `contents` does; whole or not at all.

    One that is not made anew at each start has to be `durable` before it has its name: after a power cut the files
    might be there and be empty. If the removal of such a one is broken off, its `wrong_mark` has it emptied again.
    """
    new = directory.with_name(directory.name + ".new")
    for old in (new, directory):
        remove_tree(old)
    if contents is None:
        new.mkdir(parents=True)
    else:
        copy_tree(contents.resolve(), new)  # of a link, the copy would be a link to the user's own files
        _touch_after(_stamp(directory), new)
    if durable:
        sync_file_system(new)
    new.rename(directory)
