"""All that is in a directory, as changes that make the same of an empty one."""

import contextlib
import errno
import os
import stat
from collections.abc import Iterator

import structlog

from outlive.files.changes import File, FileChange, Folder, Link, Path, Permit, Rights, Size
from outlive.files.compare import differences
from outlive.files.sqlite import uses_log

log = structlog.get_logger(room="files")

PATH_BYTES_MAX = 3072
"""The rest of Linux's 4,096 is for the directory of a replica."""
DEPTH_MAX = 256
"""Of directories. Walks through an image recurse, and a replica that can't compare its image can't take over."""
CHANGED = (errno.ENOENT, errno.ENOTDIR, errno.EISDIR, errno.EINVAL, errno.ELOOP)
"""Something else has the name by now, or nothing."""


def contents(root: bytes, path: Path = b"", *, of_image: bool = False) -> Iterator[FileChange]:
    """Yield what makes `path`, with all that is in it, as it is in `root`.

    Where somebody writes meanwhile, each file is as it was at some moment, and what goes away may be missing. What only
    another user may read is left out, as the service can't read it either: `lost+found`, say.
    An image may have got a file before `is_left_out` held for it. Without that, a peer's image would differ.
    """
    if is_too_long(path):
        return
    place = os.path.join(root, path)
    found = None
    try:
        found = os.lstat(place)
        if stat.S_ISDIR(found.st_mode):
            yield Folder(path, rights_of(found)) if path else Permit(path, rights_of(found))
            for name in sorted(os.listdir(place)):
                yield from contents(root, os.path.join(path, name), of_image=of_image)
        elif stat.S_ISLNK(found.st_mode):
            yield Link(path, os.readlink(place))
        elif stat.S_ISREG(found.st_mode) and (of_image or not is_left_out(place)):
            yield from _contents_of_file(place, path)
    except PermissionError:
        if found is None or found.st_uid == os.geteuid():
            raise
        log.warning("what only another user may read is left out", file=os.fsdecode(place))
    except OSError as error:
        if error.errno not in CHANGED:
            raise


def _contents_of_file(place: bytes, path: Path) -> Iterator[FileChange]:
    descriptor = os.open(place, os.O_RDONLY | os.O_NOFOLLOW)
    try:
        found = os.fstat(descriptor)
        yield from (File(path, rights_of(found)), Size(path, found.st_size))
        yield from differences(path, descriptor, None)
    finally:
        os.close(descriptor)


def paths_below(root: bytes) -> Iterator[Path]:
    """Yield the names in a directory that may change meanwhile, as deep as any are replicated.

    `os.walk` recurses, and a service can make a tree that is too deep for that.
    """
    folders = [b""]
    while folders:
        folder = folders.pop()
        with contextlib.suppress(OSError), os.scandir(os.path.join(root, folder)) as entries:  # gone, or not ours
            for entry in entries:
                yield (path := os.path.join(folder, entry.name))
                if entry.is_dir(follow_symlinks=False) and path.count(b"/") < DEPTH_MAX:
                    folders.append(path)


def is_left_out(file: bytes) -> bool:
    """Say whether a file is made anew when the service starts. What a crash leaves of it is of no use, or worse."""
    database = file.removesuffix(b"-shm")
    if os.path.basename(file) == b"postmaster.pid":
        return os.path.exists(os.path.join(os.path.dirname(file), b"PG_VERSION"))
    return database != file and uses_log(database)


def is_too_long(path: Path) -> bool:
    """Say whether a path has to be left out, and name it if so: no replica could apply a change of it, ever."""
    too_long = len(path) > PATH_BYTES_MAX or path.count(b"/") > DEPTH_MAX
    if too_long:
        most = f"{PATH_BYTES_MAX} bytes, in {DEPTH_MAX} directories"
        log.error("a path is too long to be replicated", begins=os.fsdecode(path[:200]), most=most)
    return too_long


def rights_of(found: os.stat_result) -> Rights:
    """Return who may do what with a file."""
    return Rights(stat.S_IMODE(found.st_mode), found.st_uid, found.st_gid)
