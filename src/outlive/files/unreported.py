"""Writes that inotify does not report: through a shared mapping (`mmap`), by Linux AIO, or still under way.

Two checks find them before an answer leaves. A file that is mapped for writing may change at any time, so every look
compares it. The others, and a mapping that is gone again, first change the modification time. So that is polled for
the files that may be open.
"""

import os
from collections.abc import Iterable

from outlive.files.changes import Path
from outlive.files.contents import is_left_out
from outlive.files.open_files import Pids, descriptors, mapped_pages, mappings
from outlive.files.opens import ANY

OPENED_MAX = 64
"""So many files are polled only because somebody has opened them. For more, to stop the service is quicker."""


class Unreported:
    """Finds such writes below `root`."""

    def __init__(self, root: bytes, pids: Pids) -> None:
        self._root = root
        self._pids = pids
        self.open: set[Path] = set()
        """Files that may be open for writing. `find_open` corrects it now and then."""
        self._opened: set[Path] = set()
        """Since `find_open` began last,"""
        self._opened_before: set[Path] = set()
        """and before that, while it runs."""
        self._plain: dict[int, int] = {}
        """Processes that had none of our files mapped, and their `mapped_pages` at that time."""
        self._mappers: set[int] = set()
        """Processes that have had one mapped. They are never skipped: the next may have the same size."""

    @property
    def polled(self) -> set[Path]:
        """The files that may be open for writing. ANY is among them if they are too many to be polled."""
        return self._opened | self._opened_before | self.open  # in the order in which `find_open` moves them

    def on_opened(self, paths: set[Path]) -> None:
        """Take files that somebody has opened, perhaps only to read them."""
        self._opened.update(paths if len(self._opened | paths) <= OPENED_MAX else {ANY})

    def mapped(self) -> set[Path]:
        """Return the files that are mapped for writing. That is slow, so unchanged processes are skipped."""
        found: set[Path] = set()
        before, self._plain, pids = self._plain, {}, {*self._pids()}
        self._mappers &= pids
        for pid in pids:
            pages = mapped_pages(pid)
            shared = set() if pages == before.get(pid) else mappings(pid)
            if shared and self._ours(name for name, _ in shared):  # a read-only one can turn writable at the same size
                found |= self._ours(name for name, writable in shared if writable)
                self._mappers.add(pid)
            elif pid not in self._mappers:
                self._plain[pid] = pages
        return found

    def find_open(self) -> None:
        """Find out which files are open. This is too slow for every look; it may run beside one."""
        self._opened_before = self._opened
        before, self._opened = self.open.copy(), set()
        found = self._open_now()
        self.open |= found
        self.open -= before - found
        self._opened_before = set()
        self.reset()  # a mapping may have replaced another of the same size

    def not_open(self, paths: set[Path]) -> set[Path]:
        """Return those of these files that the service can't be writing to. That is slow if it finds any."""
        others = paths - self.open
        return others and others - self._open_now()

    def _open_now(self) -> set[Path]:
        mapped = {name for pid in self._pids() for name, _ in mappings(pid)}  # it may be writable for a moment
        return self._ours(mapped | {os.fsencode(one.name) for one in descriptors(self._pids())})

    def reset(self) -> None:
        """Have the next call of `mapped` skip no process."""
        self._plain = {}

    def _ours(self, names: Iterable[bytes]) -> set[Path]:
        """Return which of our files these names may mean. The service can have another path for the directory."""
        parts = (name.split(b"/") for name in names)
        endings = {b"/".join(each[first:]) for each in parts for first in range(1, len(each))}
        places = {path: os.path.join(self._root, path) for path in endings}
        return {path for path, place in places.items() if os.path.isfile(place) and not is_left_out(place)}
