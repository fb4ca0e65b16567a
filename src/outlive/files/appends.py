"""Files that were only appended to, so that a look need only read their end.

That is so if every descriptor has O_APPEND, none was closed, and the file was not cut. The last is hard to see: a file
can be cut and grow past its old size between two looks, and inotify reports just a write. So we map its last page
privately, and write a mark into our copy of that page. When a file is cut, Linux drops such copies beyond the cut.
"""

import mmap
import os

from outlive.files.changes import Path
from outlive.files.open_files import Pids, only_append

BYTES_MIN = 256 * 1024
"""A smaller file is compared sooner than the descriptors are listed."""
FILES_MAX = 64
"""Each mapping takes a descriptor. The file that was written longest ago gives way."""
_MARK = os.urandom(16)


class Appends:
    """Follows such files below `root`."""

    def __init__(self, root: bytes, pids: Pids) -> None:
        self._root = root
        self._pids = pids
        self._marked: dict[Path, tuple[int, mmap.mmap]] = {}
        """Where the marked page of each file starts, and our copy of it."""

    def unchanged_bytes(self, path: Path, inode: int, size: int) -> int:
        """Return how much of a file is certainly as at the last call. The service must stand still."""
        at, page = self._marked.get(path, (0, None))
        uncut = page is not None and size > at and page[: len(_MARK)] == _MARK  # reading past the end is SIGBUS
        self.forget(path)
        if size < BYTES_MIN or not only_append(self._pids(), inode):
            return 0
        self._mark(path, (size // mmap.PAGESIZE - 1) * mmap.PAGESIZE)
        return at if uncut else 0

    def forget(self, path: Path) -> None:
        """Have a file read whole the next time: it was closed, renamed or written in another way."""
        if path in self._marked:
            self._marked.pop(path)[1].close()

    def close(self) -> None:
        """Let go of all files."""
        for path in [*self._marked]:
            self.forget(path)

    def _mark(self, path: Path, at: int) -> None:
        if len(self._marked) == FILES_MAX:
            self.forget(next(iter(self._marked)))
        with open(os.path.join(self._root, path), "rb", buffering=0) as file:
            page = mmap.mmap(file.fileno(), mmap.PAGESIZE, access=mmap.ACCESS_COPY, offset=at)
        page[: len(_MARK)] = _MARK
        self._marked[path] = at, page
