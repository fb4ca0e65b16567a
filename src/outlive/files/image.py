"""The image: the service's files as the log has them, written by nobody else.

Changes are applied in place, without an fsync. Now and then `settle` has the disk take what was written, and then the
caller stores the place in the log that the image stands for. After a crash the files are as old as that place, or
newer, each by itself. An image that is opened gives everything the name that it had at the stored place, and the caller
applies again what follows in the log. The image is whole once it has come as far as it had been before.

    image/            the files
    keys              see `keys`
    taken/P.N.D/...   what a change at place P has taken away, the Nth of them, with its D parent directories

That works because a change says what is there afterwards. The exceptions read other files: they take those away, so
that nothing later has been written there. What was taken away is kept until a later place is stored.
"""

import errno
import os
from collections.abc import Iterable, Iterator
from pathlib import Path

from outlive.durable import sync_file_system
from outlive.files.changes import (
    Change,
    File,
    FileChange,
    Folded,
    Folder,
    Gone,
    Keyed,
    Link,
    Moved,
    Permit,
    Size,
    Write,
)
from outlive.files.contents import contents, rights_of
from outlive.files.keys import Keys
from outlive.files.owned import above, copy, create, is_directory, opened, permit, reached, remove, rename, write
from outlive.files.sqlite import fold


class Image:
    """The image in `directory`, whose stored place is `stored`; 0 if there is none."""

    def __init__(self, directory: Path, stored: int) -> None:
        self.files = directory / "image"
        self._root = os.fsencode(self.files)
        self._taken = os.fsencode(directory / "taken")
        self._at = stored
        self._count = 0
        """How much was taken away at this place."""
        for path in (self._root, self._taken):
            os.makedirs(path, exist_ok=True)
        self._put_back(stored)
        self.keys = Keys(directory / "keys")

    def close(self) -> None:
        """Let go of all files."""
        self.keys.close()

    def apply(self, at: int, changes: Iterable[Change]) -> None:
        """Make the changes of place `at` of the log. After an OSError the image has to be opened anew."""
        if at != self._at:
            self._at, self._count = at, 0
        notes = []
        for change in changes:
            if isinstance(change, Keyed):
                notes.append(change)
            else:
                self._make(change)
        if notes:
            self.keys.note(notes)

    def settle(self) -> None:
        """Have the disk take all that was written before this call; blocks, and may run in a thread beside `apply`.

        The file system is asked as a whole: files that get another name meanwhile could not be found one by one.
        """
        sync_file_system(self.files.parent)

    def contents(self) -> Iterator[Change]:
        """Yield what makes an empty directory like the image after a crash: as it was at the stored place, or newer.

        May run in a thread beside `apply`, but not beside `forget`: what was taken away meanwhile is found there.
        """
        folders = {b""}
        for root, path in self._as_stored():
            if os.path.dirname(path) not in folders:
                continue  # its directory is newer than the stored place
            if path:
                yield Gone(path)
            for change in contents(root, path, of_image=True):
                if isinstance(change, Folder):
                    folders.add(change.path)
                yield change
        yield from self.keys.notes()

    def _as_stored(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield where all is that was there at the stored place, each with its path; perhaps newer things too."""
        yield self._root, b""
        first: dict[bytes, bytes] = {}
        for _, _, depth, name in self._taken_away():
            aside = os.path.join(self._taken, name)
            path = _only_path(aside, depth + 1)
            if path and first.keys().isdisjoint((path, *above(path))):
                first[path] = aside
        yield from ((aside, path) for path, aside in reversed(first.items()))

    def forget(self, stored: int) -> None:
        """The place `stored` is on disk: let go of what was taken away up to there."""
        for place, _, _, name in self._taken_away():
            if place <= stored:
                remove(os.path.join(self._taken, name))

    # --- one change --------------------------------------------------------------------------------------------------

    def _make(self, change: FileChange) -> None:
        with reached(self._root, change.path) as path:
            if path is None:
                return  # found by way of a link, so it is no file of this directory
            if isinstance(change, Write):
                write(path, change.at, change.data)
            elif isinstance(change, Size):
                with opened(path, os.O_RDWR) as file:
                    os.ftruncate(file, change.size)
            elif isinstance(change, Permit):
                permit(path, change.rights)
            elif isinstance(change, Folded):
                self._fold(path)
            else:
                self._name(path, change)

    def _name(self, path: bytes, change: File | Folder | Link | Gone | Moved) -> None:
        """Give a name to something else, or to nothing."""
        if isinstance(change, Folder):
            if not is_directory(path):
                self._take_away(path)
                os.mkdir(path)
            permit(path, change.rights)
        else:
            self._take_away(path)
        if isinstance(change, File):
            create(path, change.rights)
        elif isinstance(change, Link):
            os.symlink(change.target, path)
        elif isinstance(change, Moved):
            copy(self._take_source(change.source), path)

    def _fold(self, log: bytes) -> None:
        """Leave an empty log."""
        with opened(self._take_away(log), os.O_RDONLY) as frames:
            with opened(log.removesuffix(b"-wal"), os.O_RDWR) as database:
                fold(frames, database)
            create(log, rights_of(os.fstat(frames)))

    # --- what was taken away -----------------------------------------------------------------------------------------

    def _take_away(self, path: bytes) -> bytes:
        """Put what has this name aside, if anything has; return where it is."""
        relative = os.path.relpath(path, self._root)
        name = b"%016x.%08x.%d" % (self._at, self._count, relative.count(b"/"))
        aside = os.path.join(self._taken, name, relative)
        if os.path.lexists(path):
            self._count += 1
            os.makedirs(os.path.dirname(aside))
            rename(path, aside)
        return aside

    def _take_source(self, path: bytes) -> bytes:
        """Take away what is to be moved; return where it is. This update may have taken it with its directory."""
        with reached(self._root, path) as source:
            if source is not None and os.path.lexists(source):
                return self._take_away(source)
        for place, _, _, name in reversed([*self._taken_away()]):
            with reached(os.path.join(self._taken, name), path) as source:
                if place == self._at and source is not None and os.path.lexists(source):
                    return source
        raise FileNotFoundError(errno.ENOENT, "there is nothing to move", path)

    def _taken_away(self) -> Iterator[tuple[int, int, int, bytes]]:
        """Yield place, number, depth and directory of what was taken away, in the order in which that was."""
        for name in sorted(os.listdir(self._taken)):
            place, number, depth = name.split(b".")
            yield int(place, 16), int(number, 16), int(depth), name

    def _put_back(self, stored: int) -> None:
        """Give everything the name that it had at the stored place."""
        for place, _, depth, name in reversed([*self._taken_away()]):
            aside = os.path.join(self._taken, name)
            if place > stored and (relative := _only_path(aside, depth + 1)):
                with reached(self._root, relative) as path:
                    assert path is not None, "a directory that became a link was put back before"
                    remove(path)
                    rename(os.path.join(aside, relative), path)
            remove(aside)


def _only_path(directory: bytes, depth: int) -> bytes:
    """Return the path of the only thing that is `depth` names below a directory; empty if the way there ends before."""
    path = b""
    for _ in range(depth):
        names = os.listdir(os.path.join(directory, path))
        if not names:
            return b""  # the power went before the rename
        path = os.path.join(path, names[0])
    return path
