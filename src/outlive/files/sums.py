"""Sums over the images, by which a replica is found that differs: a disk may change a byte without a word.

While the service is executed here, all replicas are asked now and then to `Compare` a slice of their images, one slice
after the other. Each does so at the same place of the log, and tells the log its sums. One that differs from a majority
ends, and begins anew with the files that the others have.

A replica that comes to execute has all of its image compared first. A service would take a damaged database for a
shorter one, and its changes would then overwrite the sound copies.
"""

import asyncio
import contextlib
import hashlib
import os
import stat
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from itertools import zip_longest

import structlog

from outlive import limits
from outlive.errors import StorageBroken
from outlive.files.changes import Path
from outlive.files.entries import Compare, Comparing, Sums, batch_of
from outlive.files.image import Image
from outlive.files.mirror import Mirror, in_thread
from outlive.files.owned import opened, reached
from outlive.files.reigns import Reign
from outlive.ordering import Ordering
from outlive.types import Index, ReplicaId, Slot

log = structlog.get_logger(room="files")

START = Compare(b"", 0)
WHOLE = Compare(b"", 0, whole=True)
WHOLE_SUMS_MAX = 256
UNCONFIRMED = "the service waits until a majority has the same files as this replica"
DIFFERENT = "one that differs from most ends; if none does, see whose files are right"
_CHUNK_BYTES = 256 * 1024


class Comparison:
    """Compares the image of replica `me` with those of the others; `executes` says whether the service runs here."""

    def __init__(self, me: ReplicaId, ordering: Ordering, mirror: Mirror, executes: Callable[[], bool]) -> None:
        self._me = me
        self._ordering = ordering
        self._mirror = mirror
        mirror.on_compare = self._take
        self._executes = executes
        self._whole: tuple[Image | None, Slot] = (None, 0)
        """The image holds just what the log says from this point on."""
        self._next: Compare | None = START
        """Where the next slice begins; None after the last one."""
        self._index: Index = 0
        """Of the newest slice that was compared here,"""
        self._paths: list[Path] = []
        """what is in it,"""
        self._heard: dict[ReplicaId, tuple[int, ...]] = {}
        """and the sums of each replica."""
        self._total: tuple[object, dict[Path, int]] = (None, {})
        """Sums of a whole image, and which one in which reign: they may be asked for again and again."""
        self._total_index: Index = 0
        """Where they were asked for last."""
        self._confirmed = asyncio.Event()

    async def run(self) -> None:
        """Have the images compared as long as the service is executed here; ends by being cancelled."""
        self._is_whole()  # asks for its barrier now, so that a fail-over need not wait for that
        while True:
            await asyncio.sleep(limits.COMPARE_SECONDS)
            self._next = START
            while self._next is not None and self._executes():
                self._ordering.propose(batch_of(self._next))
                await asyncio.sleep(limits.COMPARE_PAUSE_SECONDS)

    async def confirm(self) -> None:
        """Return once a majority has the same image as this replica. Nothing may change it meanwhile."""
        self._confirmed.clear()
        self._total_index, patience = 0, limits.REPROPOSE_SECONDS
        while not self._confirmed.is_set():
            if patience == limits.BACKOFF_SECONDS_MAX:
                log.warning(UNCONFIRMED, hint="if two differ, start the third; or delete data/files at the damaged one")
            self._ordering.propose(batch_of(WHOLE), while_low=True)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(patience):
                    await self._confirmed.wait()
            patience = min(2 * patience, limits.BACKOFF_SECONDS_MAX)

    async def _take(self, index: Index, entry: Comparing, reign: Reign) -> None:
        """Take an entry of the log, while nothing changes the image."""
        if isinstance(entry, Sums):
            if entry.index == self._index:
                self._hear(entry.replica, entry.sums)
        elif self._is_whole():
            found = await self._sum_up(index, entry, reign)
            self._index, self._paths, sums = index, [*found], tuple(found.values())
            self._heard = {self._me: sums}
            self._ordering.propose(batch_of(Sums(self._me, index, sums)), while_low=True)

    async def _sum_up(self, index: Index, entry: Compare, reign: Reign) -> dict[Path, int]:
        root, state = os.fsencode(self._mirror.image.files), (self._mirror.image, reign)
        if not entry.whole:
            found, self._next = await in_thread(sum_up, root, entry)
            return found
        if self._total[0] != state:
            self._total = state, await in_thread(sum_whole, root)
        self._total_index = index
        return self._total[1]

    def _is_whole(self) -> bool:
        """Say whether the image holds just what the log says. One that was opened may be newer, up to a barrier."""
        image, point = self._whole
        if image is self._mirror.image:
            return self._mirror.point >= point
        self._ordering.read_barrier(partial(self._on_barrier, self._mirror.image))
        return False

    def _on_barrier(self, image: Image, point: Slot) -> None:
        self._whole = image, point

    def _hear(self, replica: ReplicaId, sums: tuple[int, ...]) -> None:
        """Raises StorageBroken if most replicas have the same, and this one has something else."""
        mine = self._heard[self._me]
        if sums not in self._heard.values():
            first = self._first_difference(mine, sums)
            log.error("a replica has other files than this one", replica=replica, first=first, hint=DIFFERENT)
        self._heard[replica] = sums
        voters = self._ordering.membership.voters
        common, count = Counter(self._heard.get(voter) for voter in voters).most_common(1)[0]
        if common is None or count <= len(voters) // 2:
            return
        if common != mine:
            self._mirror.discard()
            what = f"from {self._first_difference(mine, common)} on, files differ from those of most replicas"
            raise StorageBroken(what, "this replica gets theirs when it starts again; see whether its disk fails")
        if self._index == self._total_index:
            self._confirmed.set()

    def _first_difference(self, mine: tuple[int, ...], others: tuple[int, ...]) -> str:
        """Name the first file here that others don't have, or have otherwise."""
        same = [one == other for one, other in zip_longest(mine, others)]
        return os.fsdecode([*self._paths, b"the end"][same.index(False)])


def sum_up(root: Path, start: Compare) -> tuple[dict[Path, int], Compare | None]:
    """Return the sums of what a slice of the image in `root` holds, and where the next slice begins."""
    sums: dict[Path, int] = {}
    left = limits.COMPARED_BYTES
    for path in _paths(root, start.path.split(b"/")):
        if left <= 0:
            return sums, Compare(path, 0)
        at = start.at if path == start.path else 0
        sums[path], end, size = _sum(root, path, at, left)
        if end < size:
            return sums, Compare(path, end)
        left -= end - at + limits.COMPARED_NAME_BYTES
    return sums, None


def sum_whole(root: Path) -> dict[Path, int]:
    """Return sums over all of an image. Where there are many files, one sum stands for those from its path on."""
    paths = [*_paths(root, [])]
    sums = [_sum(root, path, 0, limits.COUNTER_MAX)[0] for path in paths]
    step = len(paths) // WHOLE_SUMS_MAX + 1
    return {paths[at]: _short_hash(sums[at : at + step]) for at in range(0, len(paths), step)}


def _paths(root: Path, first: list[bytes], folder: Path = b"") -> Iterator[Path]:
    """Yield what is in a folder and below it, from the parts of a path on, in an order that is the same everywhere."""
    begin, *below = first or [b""]
    with reached(root, folder) as place:
        assert place is not None, "no link is followed"
        with opened(place, os.O_RDONLY) as directory, os.scandir(directory) as found:
            names = [(os.fsencode(entry.name), entry.is_dir(follow_symlinks=False)) for entry in found]
    for name, is_folder in sorted(entry for entry in names if entry[0] >= begin):
        path = os.path.join(folder, name)
        if name != begin or not below:
            yield path
        if is_folder:
            yield from _paths(root, below if name == begin else [], path)


def _sum(root: Path, path: Path, at: int, most: int) -> tuple[int, int, int]:
    """Return a sum over what has this name, up to which place of the file that goes, and how long the file is.

    Who owns a file depends on who runs the replica, and a crash may leave the owner with more rights (see `owned`).
    """
    with reached(root, path) as place:
        assert place is not None, "no link is followed"
        found = os.lstat(place)
        rights = found.st_mode & (stat.S_IRWXG | stat.S_IRWXO)
        if stat.S_ISREG(found.st_mode):
            summed, end = _sum_bytes(place, at, most)
            size = found.st_size
        else:
            summed, end, size = os.readlink(place) if stat.S_ISLNK(found.st_mode) else b"", 0, 0
    return _short_hash((path, stat.S_IFMT(found.st_mode), rights, size, summed)), end, size


def _sum_bytes(file: bytes, at: int, most: int) -> tuple[bytes, int]:
    """Return the hash of a part of a file, and where that ends.

    A CRC won't do: it is the same for all pages that end in their own, so an outdated page would pass.
    """
    summed, end = hashlib.sha256(), at + most
    with opened(file, os.O_RDONLY) as descriptor:
        while at < end and (chunk := os.pread(descriptor, min(_CHUNK_BYTES, end - at), at)):
            summed.update(chunk)
            at += len(chunk)
    return summed.digest(), at


def _short_hash(value: object) -> int:
    return int.from_bytes(hashlib.sha256(repr(value).encode()).digest()[:8])
