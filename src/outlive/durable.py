"""Files that are there whole or not at all, whatever happens to the process or to the power; and whole trees."""

import ctypes
import errno
import hashlib
import os
import shutil
import subprocess
import sys
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import AnyStr
from zlib import crc32

from outlive.paths import exists, is_dir, is_symlink

_LIBC = ctypes.CDLL(None, use_errno=True)
_CURED_BY_FLATTENING = (errno.EACCES, errno.EPERM, errno.EMFILE)
"""`rmtree` keeps a descriptor open for each level."""


def replace_file(path: Path, data: bytes, mode: int | None = None) -> None:
    """Put `data` in place of the file: whoever looks, also after a power cut, finds the old one or the new one, whole.

    `mode` is its permissions, by default the process's usual ones. Raises OSError, and then the old file is untouched.
    """
    draft = path.with_name(path.name + ".new")
    descriptor = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o666 if mode is None else mode)
    with os.fdopen(descriptor, "wb") as file:
        if mode is not None:  # neither the umask nor an old draft has a say
            os.fchmod(descriptor, mode)
        file.write(data)
        file.flush()
        os.fsync(descriptor)
    draft.replace(path)
    fsync_path(path.parent)


def with_checksum(data: bytes) -> bytes:
    """Return the contents for a small file in which a flipped bit must not pass."""
    return b"%b crc %08x" % (data, crc32(data))


def without_checksum(contents: bytes) -> bytes:
    """Return the data. A checksum that does not fit stays on, so that parsing fails. Earlier builds wrote none."""
    data = contents.rpartition(b" crc ")[0]
    return data if with_checksum(data) == contents else contents


def remove_tree(path: Path) -> None:
    """Remove a directory, if there is one, also if it is deep, or its owner may not write there. Raises OSError."""
    if not exists(path):
        return
    try:
        shutil.rmtree(path)
    except OSError as error:
        if is_symlink(path) or error.errno not in _CURED_BY_FLATTENING:
            raise
        _flatten(path)
        shutil.rmtree(path)


def discard_tree(path: Path) -> None:
    """As `remove_tree`, but it loses its name first: half a directory could pass for a whole one at the next start."""
    old = path.with_name(path.name + ".discarded")
    remove_tree(old)
    if is_symlink(path):
        path.unlink()  # what it leads to is not ours
    elif exists(path):
        path.rename(old)
        fsync_path(path.parent)
        remove_tree(old)


def _flatten(root: Path) -> None:
    """Make all directories below `root` writable, and move them up into it."""
    root.chmod(0o700)
    waiting = [root]
    while waiting:
        for directory in filter(_is_directory, [*waiting.pop().iterdir()]):
            directory.chmod(0o700)
            waiting.append(directory.rename(root / uuid.uuid4().hex))


def walk(directory: Path, skips: Callable[[Path], bool] = lambda directory: False) -> Iterator[Path]:
    """Yield what is in a directory, parents first, in the order of the names; but no directory that it `skips`.

    It does not recurse: a client may have a service nest a thousand directories.
    """
    waiting = _last_first(directory)
    while waiting:
        path = waiting.pop()
        if not _is_directory(path):
            yield path
        elif not skips(path):
            yield path
            waiting += _last_first(path)


def _last_first(directory: Path) -> list[Path]:
    return sorted(directory.iterdir(), key=lambda path: os.fsencode(path.name), reverse=True)


def _is_directory(path: Path) -> bool:
    return not is_symlink(path) and is_dir(path)


def empty_directory(path: Path) -> None:
    """Leave an empty directory. One that is there stays the same one, since it may be mounted. Raises OSError."""
    if is_symlink(path):
        path.unlink()  # what it leads to is not ours
    path.mkdir(exist_ok=True)
    path.chmod(0o700)
    for entry in path.iterdir():
        if _is_directory(entry):
            remove_tree(entry)
        else:
            entry.unlink()


def copy_tree(source: Path, to: Path) -> None:
    """Copy a directory with its owners, rights and links; `to` may be there already. Raises OSError.

    A process does it: thousands of files copied by a thread of ours would hold up the event loop.
    """
    command = (program("cp"), "--archive", "--reflink=auto", "--no-target-directory", source, to)
    done = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    if done.returncode:
        raise ChildProcessError(done.stderr.partition("\n")[0])


def attributes(path: Path) -> dict[bytes, bytes]:
    """Return a file's extended attributes in the namespace `user`. The others belong to the machine."""
    try:
        names = sorted(name for name in os.listxattr(path, follow_symlinks=False) if name.startswith("user."))
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return {}
    return {os.fsencode(name.removeprefix("user.")): os.getxattr(path, name) for name in names}


def file_hash(path: Path) -> str:
    """Return the SHA-256 of a file. Raises OSError."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def as_text(name: str | Path) -> str:
    """Return a file's name so that it can be printed: Linux allows names that are not UTF-8."""
    return os.fsencode(name).decode(errors="backslashreplace")


def sync_file_system(path: Path) -> None:
    """Make everything durable that is on the same file system. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        if _LIBC.syncfs(descriptor):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(path))
    finally:
        os.close(descriptor)


def program(name: str) -> str:
    """Return the program beside our Python, if there is one: a service's image may have none, or BusyBox's."""
    return shutil.which(name, path=os.path.dirname(sys.executable)) or name


def real_path[AnyStr: (bytes, str)](path: AnyStr | os.PathLike[AnyStr]) -> AnyStr | None:
    """Return where a path leads, even if nothing is there; None if it takes more links than Linux follows.

    A client may have a service chain a thousand, and `os.path.realpath` would follow them all.
    """
    try:
        os.stat(path)
    except OSError as error:
        if error.errno == errno.ELOOP:
            return None
    return os.path.realpath(os.fspath(path))


def below(path: str, directory: str) -> str | None:
    """Return the rest of an absolute path that enters `directory`, also by a link; None if it does not."""
    real = os.path.realpath(directory)
    for end in (at for at, letter in enumerate(path + "/") if at and letter == "/" and path.startswith("/")):
        reached = os.path.realpath(path[:end])
        if f"{reached}/".startswith(f"{real}/") and "/../" not in f"{path[end:]}/":
            return reached.removeprefix(real) + path[end:]
    return None


def fsync_path(path: Path) -> None:
    """Make a file's contents, or a directory's entries, durable; raises OSError."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
