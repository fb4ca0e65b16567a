"""Mounts of a replica's own, by which each copy of a service finds its files at the same paths, and none of the user's.

    the sidecar, and all it starts    the replica's directory is at HOME
    the service and its hooks         the user's project and our log are read-only; the working copy is at `--files`
    with `--files .`                  the working copy is at the path of the project, and that is read-only at OWN

All of it takes the right to mount. Without that, paths are only changed where we can see them (`project.moved`).
"""

import contextlib
import ctypes
import functools
import os
import struct
import subprocess
from pathlib import Path

from outlive.config import SidecarConfig
from outlive.errors import Misuse
from outlive.paths import is_dir

HOME = Path("/run/outlive")
"""Where each copy of a service finds its directories: a path that it stores or answers leads to the same at all."""
OWN = HOME / "own"
"""Where a service that runs in the place of the user's project finds that, and may only read it."""
_CLONE_NEWNS = 0x20000
_MS_RDONLY, _MS_REMOUNT, _MS_BIND, _MS_REC, _MS_SLAVE = 0x1, 0x20, 0x1000, 0x4000, 0x80000
_MOUNT_SETATTR, _AT_FDCWD, _AT_RECURSIVE = 442, -100, 0x8000
_READ_ONLY = struct.pack("4Q", _MS_RDONLY, 0, 0, 0)
"""For mount_setattr(2): what to set, and nothing else."""
_libc = ctypes.CDLL(None, use_errno=True)


@functools.cache
def may_mount() -> bool:
    """Say whether mounts work here. They take root, and in most containers more than that."""
    try:
        return subprocess.run(["true"], preexec_fn=lambda: show_home(HOME), check=False).returncode == 0
    except FileNotFoundError:  # PATH lacks that program, which is looked for only after the mount
        return True
    except subprocess.SubprocessError:
        return False


def show_home(directory: Path) -> None:
    """Show a directory at HOME to this process and its children alone. Raises Misuse.

    Call it before any thread is started; it is safe between fork and exec.
    """
    with contextlib.suppress(OSError):  # whoever may not make it may not mount either, and is told so
        HOME.mkdir(parents=True, exist_ok=True)
    try:
        _unshare()
        _bind(directory, HOME)
    except OSError as error:
        what = f"{directory} can't be shown at {HOME}: {error.strerror}"
        raise Misuse(what, "run as root, with the right to mount") from error


def enter_mounts(config: SidecarConfig) -> None:
    """Make the mounts for a process of the service. Safe between fork and exec. Raises OSError."""
    app, files = config.app, config.files
    log = HOME / "data" if app.home else Path(config.data_dir)
    works_beside_log = Path(app.place or "/").is_relative_to(log)  # as a stand-in does that has no home
    if (app.home or app.protected) and not works_beside_log:
        protect(log)  # or a service that empties `../data` would delete it, at every replica
    if files is not None and files.shown:
        enter_copy(Path(files.work), Path(files.shown))
    elif app.protected is not None:
        if files is not None:  # the user may have deleted it, and the service would make one that nobody replicates
            os.makedirs(os.path.realpath(files.own), exist_ok=True)
        protect(Path(app.protected))
    if files is not None:
        for path in filter(os.path.isdir, mount_points(config)):
            if not os.path.samefile(path, files.work):
                _bind(Path(files.work), Path(path))


def mount_points(config: SidecarConfig) -> tuple[str, ...]:
    """Return the user's paths at which `enter_mounts` shows the working copy."""
    if (files := config.files) is None:
        return ()
    first = files.own if config.app.protected else files.shown
    return () if first in {"", files.work} else (first, *filter(None, [files.alias]))


def protect(directory: Path) -> None:
    """Make a directory read-only for this process and its children, if it is there."""
    _unshare()
    if is_dir(directory):
        _bind_read_only(directory, directory)


def enter_copy(work: Path, shown: Path) -> None:
    """Go to `shown`, where this process and its children alone find `work`; what is there for others is at OWN."""
    if work != shown:
        with contextlib.suppress(FileExistsError):
            OWN.mkdir()
        _unshare()
        _bind_read_only(shown, OWN)
        _bind(work, shown)
    os.chdir(shown)


def _unshare() -> None:
    _check(_libc.unshare(_CLONE_NEWNS))
    _check(_libc.mount(None, b"/", None, _MS_REC | _MS_SLAVE, None))


def _bind(directory: Path, at: Path) -> None:
    _check(_libc.mount(os.fsencode(directory), os.fsencode(at), None, _MS_BIND | _MS_REC, None))


def _bind_read_only(directory: Path, at: Path) -> None:
    """Before Linux 5.12, what is mounted below the directory stays writable."""
    _bind(directory, at)
    path, size = os.fsencode(at), ctypes.c_size_t(len(_READ_ONLY))
    if _libc.syscall(_MOUNT_SETATTR, _AT_FDCWD, path, _AT_RECURSIVE, _READ_ONLY, size):
        kept = os.statvfs(at).f_flag & (os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC)  # a container may not drop these
        _check(_libc.mount(None, path, None, _MS_BIND | _MS_REMOUNT | _MS_RDONLY | kept, None))


def _check(result: int) -> None:
    if result:
        raise OSError(number := ctypes.get_errno(), os.strerror(number))
