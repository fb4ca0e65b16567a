"""Which files have changed since the last look? The kernel tells before a write returns: no directory is walked."""

import errno
import os
from array import array
from fcntl import ioctl
from termios import FIONREAD

import structlog
from inotify_simple import INotify, flags

from outlive.durable import real_path
from outlive.errors import Misuse
from outlive.files.changes import Path
from outlive.files.contents import CHANGED, is_too_long
from outlive.files.opens import Opens

log = structlog.get_logger(room="files")

_ARRIVED = flags.CREATE | flags.MOVED_TO
_NAMED = _ARRIVED | flags.DELETE | flags.MOVED_FROM
_WANTED = _NAMED | flags.MODIFY | flags.ATTRIB | flags.CLOSE_WRITE | flags.ONLYDIR | flags.DONT_FOLLOW

NO_WATCH = "the kernel watches no more directories: each answer waits until all files of the others are compared"
MORE_WATCHES = "raise fs.inotify.max_user_watches: it takes two for each directory of the service"


class Watch:
    """Watches a directory and all below it."""

    def __init__(self, root: bytes) -> None:
        self._name = root
        self._root = os.path.realpath(root)
        try:
            self._notify, self.opens = INotify(nonblocking=True), Opens()
        except OSError as error:
            what = f"the kernel tells nobody else of changed files: {error.strerror}"
            raise Misuse(what, "raise fs.inotify.max_user_instances") from error
        self._directories: dict[int, Path] = {}
        self._unwatched: set[Path] = set()
        """Directories for which there was no watch left: anything may have changed there."""
        self.closed: set[Path] = set()
        """Of the files that `read` returned last, those that a writer has closed."""
        self.moved = False
        """One of those came by a rename."""
        self._told = False
        """The operator knows of these."""
        self._top: int | None = os.open(root, os.O_PATH)
        """Keeps the directory's inode from being used again, so that another one in its place shows."""
        self.add(b"")

    @property
    def idle(self) -> bool:
        """Whether nothing has changed since the last look."""
        waiting = array("i", [0])
        ioctl(self._notify, FIONREAD, waiting)
        return not (waiting[0] or self._unwatched or self._is_replaced())

    def _is_replaced(self) -> bool:
        """Say whether the service has removed or replaced its directory, as a reset or a restore may."""
        try:
            found = os.stat(self._name)
        except FileNotFoundError:
            return self._top is not None
        return self._top is None or not os.path.samestat(found, os.fstat(self._top))

    def close(self) -> None:
        """Watch no more."""
        self._notify.close()
        self.opens.close()
        self._close_top()

    def _close_top(self) -> None:
        if self._top is not None:
            os.close(self._top)
            self._top = None

    def add(self, directory: Path) -> list[Path]:
        """Watch a directory and all below it; return what is in there."""
        if is_too_long(directory):
            return []
        place = os.path.join(self._root, directory)
        if real_path(os.path.dirname(place)) != os.path.dirname(place):
            return []  # a link leads there now: the directory has another name, or is none of ours
        try:
            self._watch(place, directory)
            entries = [*os.scandir(place)]  # after it is watched: better twice than never
        except OSError as error:
            if error.errno in CHANGED:
                return []  # it is gone, as its own directory has told or will tell
            raise
        found = []
        for entry in entries:
            path = os.path.join(directory, entry.name)
            found.append(path)
            if entry.is_dir(follow_symlinks=False):
                found += self.add(path)
        return found

    def _watch(self, place: bytes, directory: Path) -> None:
        """Have the kernel tell of a directory, or note that it does not."""
        try:
            self._directories[self._notify.add_watch(place, _WANTED)] = directory
            self.opens.add(place, directory)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            self._unwatched.add(directory)
            if not self._told:
                self._told = True
                log.error(NO_WATCH, first=os.fsdecode(place), hint=MORE_WATCHES)

    def read(self) -> tuple[dict[Path, bool], bool]:
        """Return what has changed; and whether events were lost, so that all may have changed.

        Of each name it says whether something else may have it now, or nothing.
        """
        changed: dict[Path, bool] = {}
        if lost := self._is_replaced():
            self._close_top()
            if os.path.exists(self._name):
                self._root, self._top = os.path.realpath(self._name), os.open(self._name, os.O_PATH)
        self.closed, self.moved = set(), False
        for number, mask, _, name in self._notify.read(timeout=0):
            lost |= bool(mask & flags.Q_OVERFLOW)
            if mask & flags.IGNORED:  # the directory is gone
                self._directories.pop(number, None)
            if number not in self._directories or not name:
                continue
            path = os.path.join(self._directories[number], os.fsencode(name))
            changed[path] = changed.get(path, False) or bool(mask & _NAMED)
            self.moved |= bool(mask & flags.MOVED_TO)
            if mask & flags.CLOSE_WRITE:
                self.closed.add(path)
            if mask & flags.ISDIR and mask & _ARRIVED:
                changed |= dict.fromkeys(self.add(path), True)
        unwatched, self._unwatched = self._unwatched, set()
        for directory in unwatched:
            changed |= dict.fromkeys([directory, *self.add(directory)], True)
        return changed, lost
