"""Which files were opened? The kernel tells of a write when it ends, but other threads can read its bytes before.

So `unreported` polls the files that may be open, and must hear of each at once. These events have a queue of their own.
Every reader makes them, we too; if they overflowed the queue of `watch`, all files would be compared again and again.
"""

import os

from inotify_simple import INotify, flags

from outlive.files.changes import Path

ANY = b""
"""Stands for files that can't be named."""


class Opens:
    """Hears of the files that anybody opens in some directories. Raises OSError."""

    def __init__(self) -> None:
        self._notify = INotify(nonblocking=True)
        self._directories: dict[int, Path] = {}

    def add(self, place: bytes, directory: Path) -> None:
        """Hear of one more directory, or of the same under another name."""
        self._directories[self._notify.add_watch(place, flags.OPEN | flags.ONLYDIR | flags.DONT_FOLLOW)] = directory

    def read(self) -> set[Path]:
        """Return the files that were opened since the last call."""
        opened = set()
        for number, mask, _, name in self._notify.read(timeout=0):
            if mask & flags.Q_OVERFLOW:
                opened.add(ANY)
            elif mask & flags.IGNORED:  # the directory is gone
                self._directories.pop(number, None)
            elif number in self._directories and not mask & flags.ISDIR:
                opened.add(os.path.join(self._directories[number], os.fsencode(name)))
        return opened

    def close(self) -> None:
        """Hear no more."""
        self._notify.close()
