"""What is at a path. These raise OSError if the disk can't say.

The methods of `Path` with these names, and `Path.glob`, take any error for "nothing is there". One I/O error would
make a log or a snapshot look absent, and a replica would go on without it.
"""

import errno
import os
import stat
from fnmatch import fnmatchcase
from pathlib import Path

_ABSENT = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def exists(path: Path) -> bool:
    """Say whether the path leads to anything."""
    return _mode(path) != 0


def is_dir(path: Path) -> bool:
    """Say whether the path leads to a directory."""
    return stat.S_ISDIR(_mode(path))


def is_file(path: Path) -> bool:
    """Say whether the path leads to a regular file."""
    return stat.S_ISREG(_mode(path))


def is_symlink(path: Path) -> bool:
    """Say whether the path is a symbolic link, even one that leads nowhere."""
    return stat.S_ISLNK(_mode(path, follow_symlinks=False))


def matching(directory: Path, pattern: str) -> list[Path]:
    """Return the paths below a directory that match a pattern like `r*/data`, sorted. There is no `**`."""
    found = [directory]
    for part in pattern.split("/"):
        found = [path for parent in filter(is_dir, found) for path in _children(parent, part)]
    return found


def _children(directory: Path, pattern: str) -> list[Path]:
    try:
        return [directory / name for name in sorted(os.listdir(directory)) if fnmatchcase(name, pattern)]
    except FileNotFoundError:  # it was removed just now
        return []


def _mode(path: Path, *, follow_symlinks: bool = True) -> int:
    """Return 0 if nothing is there."""
    try:
        return path.stat(follow_symlinks=follow_symlinks).st_mode
    except OSError as error:
        if error.errno not in _ABSENT:
            raise
        return 0
    except ValueError:  # no file has such a name, as one with a zero byte
        return 0


def name_in(directory: Path, path: Path) -> str:
    """Return the relative name of a path that a walk has found. `relative_to` takes the square of its depth."""
    return "/".join(path.parts[len(directory.parts) :])
