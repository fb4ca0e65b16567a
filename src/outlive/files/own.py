"""The user's own files, of which the first image is made. They are read once and never written.

A link would lead the service to what is the user's, and no other replica has. So what lies outside the directory comes
in the place of its link, and what lies inside is linked by a relative path.
"""

import fcntl
import itertools
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import msgspec
import structlog

from outlive.durable import below
from outlive.errors import IdentityRefused, Misuse, StorageBroken
from outlive.files.changes import FileChange, Folder, Link, Permit
from outlive.files.contents import contents
from outlive.paths import is_dir
from outlive.storage.room import Room, judged

log = structlog.get_logger(room="files")

LEADS_OUT = "a link leads out of the directory, to nothing: what is written through it is not replicated"
BLOCK_BYTES = 512
"""In which the size of files on a disk is told, whatever that disk has."""


def claim(directory: Path) -> int:
    """Be the only run that begins with this directory, as long as the descriptor is open that is returned.

    Two clusters would each have copies of their own, and what is written to one would be missing in the other.
    """
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        os.close(descriptor)
        what = f"another run replicates the same directory - {directory}"
        raise IdentityRefused(what, "end that with `outlive stop`, or give this one a copy") from error
    except OSError:
        return descriptor  # some network file systems lock no directories
    return descriptor


def refuse_without_room(directory: Path, disk: Path, replicas: int) -> None:
    """Raise StorageBroken unless `disk` has room for what so many replicas need to begin: an image and a working copy.

    Blocks for as long as it takes to ask for the size of each file.
    """
    needed = 2 * replicas * _size(os.path.realpath(os.fsencode(directory)))
    room = shutil.disk_usage(disk)
    if judged(room.free - needed, 0, room.total) is not Room.OK:
        what = f"no room for two copies of the files at each replica: that takes {needed >> 20} MiB"
        raise StorageBroken(f"{what}, and {room.free >> 20} are free - {disk}", "make room, or give another --data-dir")


def own_contents(own: Path) -> Iterator[FileChange]:
    """Yield what makes the first image. Raises Misuse if there is no such directory."""
    if not is_dir(own):
        raise Misuse(f"no such directory: {own}", "make it, even if it is to be empty, or name another one")
    yield from _contents(os.path.realpath(os.fsencode(own)))


def _contents(root: bytes, above: tuple[bytes, ...] = ()) -> Iterator[FileChange]:
    """Yield what is in `root`, a real path; `above` are those with links that have led here."""
    above = (*above, root)
    for change in contents(root):
        if isinstance(change, Link):
            yield from _behind(change, above)
        else:
            yield change


def _behind(link: Link, above: tuple[bytes, ...]) -> Iterator[FileChange]:
    """Yield what is to be in the place of a link."""
    place = os.path.join(above[-1], link.path)
    end = _end(place, above)
    if end is None:
        inside = _inside(place, above[-1])
        if not (inside or os.path.exists(place)):
            log.error(LEADS_OUT, link=os.fsdecode(place), hint="remove the link, or make what it leads to")
        if inside and _leaves(place, above[-1]):
            link = Link(link.path, os.path.relpath(inside, os.path.dirname(place)))
        yield link
    elif os.path.isdir(end):
        for change in _contents(end, above):
            if isinstance(change, Permit) and not change.path:
                yield Folder(link.path, change.rights)
            else:
                yield msgspec.structs.replace(change, path=os.path.join(link.path, change.path))
    else:
        _refuse_without_log(place, end)
        for change in contents(*os.path.split(end)):
            yield msgspec.structs.replace(change, path=link.path)


def _refuse_without_log(link: bytes, file: bytes) -> None:
    """Raise Misuse if SQLite keeps some of a database beside the file that a link leads to."""
    if any(os.path.isfile(file + end) and os.path.getsize(file + end) for end in (b"-wal", b"-journal")):
        what = f"a link leads to a database whose log would be left behind - {os.fsdecode(link)}"
        raise Misuse(what, "move the database here with its -wal or -journal, or link its directory")


def _end(place: bytes, above: tuple[bytes, ...]) -> bytes | None:
    """Return which file or directory is to come in the place of a link; None if it is to stay a link.

    So are those that lead to nothing or to a device, and those to what holds the directory itself, as `/` does.
    """
    end = os.path.realpath(place)
    inside = _inside(place, above[-1])
    holds = any(os.path.commonpath((root, end)) == end for root in above)
    return end if (os.path.isdir(end) or os.path.isfile(end)) and not (inside or holds) else None


def _inside(place: bytes, root: bytes) -> bytes | None:
    """Return where in `root` a link leads; None if it leads out. A ".." behind another link goes up from its end."""
    head, up, tail = (os.path.join(os.path.dirname(place), os.readlink(place)) + b"/").rpartition(b"/../")
    target = os.path.normpath(os.path.join(os.path.realpath(head + up), tail.lstrip(b"/")) if up else tail)
    rest = below(os.fsdecode(target), os.fsdecode(root))
    return None if rest is None else root + os.fsencode(rest)


def _leaves(place: bytes, root: bytes) -> bool:
    """Say whether the way of a link is outside `root` at some point. It would not come back into a copy."""
    text = os.readlink(place)
    steps = itertools.accumulate(text.split(b"/"), os.path.join, initial=os.path.dirname(place))
    ups = (os.path.realpath(step) for step in steps if step.endswith(b"/.."))
    return os.path.isabs(text) or any(os.path.commonpath((root, up)) != root for up in ups)


def _size(root: bytes, above: tuple[bytes, ...] = ()) -> int:
    """Return how many bytes of a disk these files take."""
    above = (*above, root)
    size = os.lstat(root).st_blocks * BLOCK_BYTES
    for directory, folders, files in os.walk(root):
        for place in (os.path.join(directory, name) for name in (*folders, *files)):
            end = _end(place, above) if os.path.islink(place) else None
            size += os.lstat(place).st_blocks * BLOCK_BYTES if end is None else _size(end, above)
    return size
