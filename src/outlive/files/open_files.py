"""The files that a process can write to right now, by a descriptor or by a mapping. See proc(5)."""

import contextlib
import os
import re
import stat
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

Pids = Callable[[], Iterable[int]]
"""Returns the processes of the service."""
_FLAGS = re.compile(rb"^flags:\s*(\d+)", re.MULTILINE)
_SHARED = re.compile(rb" [-r]([-w])[-x]s \S+ \S+ \d+ +(/.*)")
_GONE = (FileNotFoundError, ProcessLookupError)


class Descriptor(NamedTuple):
    """A regular file that is open for writing."""

    number: int
    name: str
    """As the process sees it."""
    inode: int
    appends: bool


def descriptors(pids: Iterable[int]) -> Iterator[Descriptor]:
    """Yield what these processes have open for writing, as far as we are allowed to see it."""
    for pid in pids:
        with contextlib.suppress(PermissionError):
            yield from _descriptors(pid)


def only_append(pids: Iterable[int], inode: int) -> bool:
    """Say whether the file is open for writing, and only by descriptors that append. In doubt, say no.

    Any mapping may stand for another descriptor: the kernel tells of its close only when the mapping is gone.
    """
    pids = [*pids]
    found = (one.appends for pid in pids for one in _descriptors(pid) if one.inode == inode)
    try:
        return next(found, False) and all(found) and not any(_maps(pid, inode) for pid in pids)
    except PermissionError:
        return False


def _maps(pid: int, inode: int) -> bool:
    try:
        return b" %d " % inode in _read(pid, "maps")
    except _GONE:
        return False


def mappings(pid: int) -> set[tuple[bytes, bool]]:
    """Return the names of the files that a process has shared mappings of, and whether those are writable."""
    try:
        found = _SHARED.findall(_read(pid, "maps"))
    except (*_GONE, PermissionError):
        return set()
    # The kernel writes a newline as \012, and leaves those four characters as they are.
    return {(each, right == b"w") for right, name in found for each in (name, name.replace(b"\\012", b"\n"))}


def is_hidden(pid: int) -> bool:
    """Say whether we may not see what a process has open or mapped."""
    try:
        os.close(os.open(f"/proc/{pid}/maps", os.O_RDONLY))
    except OSError as error:
        return isinstance(error, PermissionError)
    return False


def mapped_pages(pid: int) -> int:
    """Return the size of a process without its private data. It grows with a new mapping, and is quick to ask for."""
    try:
        size, *_, data, _ = _read(pid, "statm").split()
    except (*_GONE, PermissionError):
        return 0
    return int(size) - int(data)


def _descriptors(pid: int) -> Iterator[Descriptor]:
    with contextlib.suppress(*_GONE):  # it has ended
        for number in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(*_GONE):  # it was closed
                found = os.stat(link := f"/proc/{pid}/fd/{number}")
                if found.st_nlink and stat.S_ISREG(found.st_mode):
                    flags = int(_FLAGS.findall(_read(pid, f"fdinfo/{number}"))[0], 8)
                    if flags & os.O_ACCMODE != os.O_RDONLY:
                        yield Descriptor(int(number), os.readlink(link), found.st_ino, bool(flags & os.O_APPEND))


def _read(pid: int, name: str) -> bytes:
    with open(f"/proc/{pid}/{name}", "rb", buffering=0) as file:
        return file.read()
