"""Changes to files that are ours, below a directory that is.

No link is followed: the service made them, and could have us write anywhere. The rights are those of the service's
files, and may forbid even the owner to write. As we are the owner, we lift them for a moment. A crash just then leaves
the owner with more rights, and nobody else.
"""

import contextlib
import errno
import functools
import os
import stat
from collections.abc import Iterator
from pathlib import Path

import structlog

from outlive.durable import remove_tree
from outlive.files.changes import Rights
from outlive.files.contents import rights_of

log = structlog.get_logger(room="files")

_COPY_BYTES = 2**30
"""In one system call."""


def above(path: bytes) -> Iterator[bytes]:
    """Yield the directories on the way to a path, from the top."""
    if path:
        parent = os.path.dirname(path)
        yield from above(parent)
        yield parent


@contextlib.contextmanager
def reached(root: bytes, path: bytes) -> Iterator[bytes | None]:
    """Yield where a path is below `root`, in a directory that lets us write meanwhile; None if a link is on the way."""
    with contextlib.ExitStack() as stack:
        for parent in above(path):
            directory = os.path.join(root, parent)
            if os.path.islink(directory):
                yield None
                return
            if not os.access(directory, os.W_OK | os.X_OK, effective_ids=True) and os.path.isdir(directory):
                stack.enter_context(_unlocked(directory))
        yield os.path.join(root, path)


@contextlib.contextmanager
def _unlocked(path: bytes) -> Iterator[None]:
    """Let its owner do anything with a file or directory for the length of a block, wherever that puts it."""
    mode = stat.S_IMODE(os.lstat(path).st_mode)
    os.chmod(path, mode | stat.S_IRWXU)
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW)
    try:
        yield
    finally:
        os.fchmod(descriptor, mode)
        os.close(descriptor)


@contextlib.contextmanager
def opened(path: bytes, flags: int) -> Iterator[int]:
    """Open a file or directory, which is no link, for the length of a block."""
    try:
        descriptor = os.open(path, flags | os.O_NOFOLLOW)
    except PermissionError:
        with _unlocked(path):
            descriptor = os.open(path, flags | os.O_NOFOLLOW)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def rename(path: bytes, new: bytes) -> None:
    """Give something another name."""
    try:
        os.rename(path, new)
    except PermissionError:  # a directory has to be writable itself to get into another one
        with _unlocked(path):
            os.rename(path, new)


def create(path: bytes, rights: Rights) -> None:
    """Make an empty file."""
    os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
    permit(path, rights)


def write(path: bytes, at: int, data: bytes) -> None:
    """Put bytes at a place of a file."""
    with opened(path, os.O_RDWR) as descriptor:
        while data:
            written = os.pwrite(descriptor, data, at)
            data, at = data[written:], at + written


def permit(path: bytes, rights: Rights) -> None:
    """Give a file or directory its rights. It stays ours if we may not give it away, or don't know its owner."""
    with opened(path, os.O_RDONLY) as descriptor:
        try:
            os.fchown(descriptor, rights.owner, rights.group)
        except OSError as error:
            if error.errno not in (errno.EPERM, errno.EINVAL):
                raise
            _tell_of_owners()
        os.fchmod(descriptor, rights.mode)  # after the owner, whose change may take bits away


@functools.cache
def _tell_of_owners() -> None:
    """Say it once: there may be many such files."""
    log.warning("not all files keep their owner and group", hint="run the replicas as root if the service needs them")


def copy(source: bytes, path: bytes) -> None:
    """Copy rather than rename: what is written to `path` later must not reach what was taken away."""
    with opened(source, os.O_RDONLY) as old:
        create(path, rights_of(os.fstat(old)))
        with opened(path, os.O_RDWR) as new:
            os.ftruncate(new, os.fstat(old).st_size)
            for start, end in _data_ranges(old):
                at = os.lseek(new, start, os.SEEK_SET)
                while sent := os.sendfile(new, old, at, min(end - at, _COPY_BYTES)):
                    at += sent


def _data_ranges(file: int) -> Iterator[tuple[int, int]]:
    """Yield where a file has no holes. Written out, those of a disk image could fill the disks of all replicas."""
    end = 0
    try:
        while True:
            start = os.lseek(file, end, os.SEEK_DATA)
            end = os.lseek(file, start, os.SEEK_HOLE)
            yield start, end
    except OSError as error:
        if error.errno != errno.ENXIO:  # there is no more data
            raise


def is_directory(path: bytes) -> bool:
    """Say whether something is a directory, and no link to one."""
    return os.path.isdir(path) and not os.path.islink(path)


def remove(path: bytes) -> None:
    """Remove whatever has this name, with all that is in it."""
    if is_directory(path):
        os.chmod(path, stat.S_IRWXU)
        remove_tree(Path(os.fsdecode(path)))
    elif os.path.lexists(path):
        os.unlink(path)
