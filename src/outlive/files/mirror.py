"""Keeps the image like the log: reads what is delivered, and applies what counts.

The place that the image stands for is stored now and then, once the disk has all up to there. After a start the image
may be older in one file and newer in another, until `point` has come as far as the log was known before.

    DIRECTORY/place     where in the log the image was stored, and what held there
    DIRECTORY/parts     changes that went ahead of their update, each after its length
    DIRECTORY/image     see `image`, as for `taken`
    DIRECTORY.new       takes the place of DIRECTORY once it is whole: then it has a `place`
    DIRECTORY.old       what it took the place of
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import msgspec

from outlive.durable import fsync_path, remove_tree, replace_file
from outlive.errors import StorageBroken
from outlive.files.changes import Change, Write, frame, is_small, read_frames, unpack
from outlive.files.entries import Comparing, Lead, Part, Update, entries_of
from outlive.files.image import Image
from outlive.files.reigns import Reign
from outlive.ordering import Delivered, Ordering
from outlive.paths import exists
from outlive.replica.histories import EMPTY_LOG, extend_log_digest
from outlive.types import NO_BASE, Base, Index, Membership, Slot

MIRROR_NAME = "files"
"""Of its directory, among a replica's data."""
GATHER_SECONDS = 0.02
"""Where no answer waits for the image, updates gather so long: several at once take far less processor time."""


class ImageBroken(StorageBroken):
    """The disk may not hold what was applied. Only a new start, which applies it again, can tell."""


class Position(msgspec.Struct, frozen=True, array_like=True):
    """A place in the log, and what held there."""

    base: Base
    membership: Membership
    """In force for the next slot."""
    reign: Reign = Reign()
    log_bytes: int = 0
    """Applied up to here. Counted from each start, a log would never be cut where sidecars restart often."""
    next_cut: tuple[Base, int] = (NO_BASE, 0)
    """Where the log will be cut next, and `log_bytes` there."""
    history: bytes = b""
    """A checksum over the whole log up to here; empty if an earlier build has stored the place without it."""


class Mirror:
    """The image in `directory`; `founders` are the members before any change."""

    def __init__(self, ordering: Ordering, directory: Path, founders: Membership) -> None:
        self.on_progress: Callable[[], None] = lambda: None
        """Told when more of the log was applied."""
        self.on_lead: Callable[[], None] = lambda: None
        """Told when another reign has begun, or may have."""
        self.on_slot: Callable[[], None] = lambda: None
        """Told of each slot that was applied."""
        self.on_compare: Callable[[Index, Comparing, Reign], Awaitable[None]] = lambda *_: asyncio.sleep(0)
        """Told of entries by which images are compared, while this one stands still."""
        self.is_awaited: Callable[[], bool] = lambda: True
        """Says whether answers wait for this image."""
        self._ordering = ordering
        self._directory = directory
        self._parts = directory / "parts"
        self._origin = Position(NO_BASE, founders, history=EMPTY_LOG)
        self._delivered = asyncio.Event()
        """Set when the log may hold more than was applied."""
        self.changing = asyncio.Lock()
        """Held by whoever changes the image, puts another in its place, or compares with it."""
        ordering.on_delivered = self._delivered.set
        self.new, self.old = directory.with_suffix(".new"), directory.with_suffix(".old")
        if exists(self.new / "place") and not exists(directory):
            self.new.rename(directory)  # the power went in the middle of `replace`
        if exists(directory / "place") and not exists(directory / "image"):
            self.discard()  # or an empty directory would stand for that place
        for leftover in (self.new, self.old):
            remove_tree(leftover)
        self._open()

    def _open(self) -> None:
        """Stand where the image was stored."""
        self._directory.mkdir(parents=True, exist_ok=True)
        self._discarded = False
        self.stored = _load(self._directory / "place") or self._origin
        self.image = Image(self._directory, self.stored.base.index)
        self.reign, self._membership = self.stored.reign, self.stored.membership
        self.log_bytes, self.next_cut = self.stored.log_bytes, self.stored.next_cut
        self.history = self.stored.history
        self.point: Slot = self.stored.base.slot
        """The image holds what was ordered up to here."""
        self.index: Index = self.stored.base.index
        """Of the last entry applied."""
        self._note_storable()

    def _note_storable(self) -> None:
        """Remember this place, unless it lies within an update: its earlier parts would be missing after a start."""
        if not self.reign.parts:
            self._storable = self.point, self._membership, self.reign, self.log_bytes, self.history

    async def run(self) -> None:
        """Apply what is delivered, as long as the log leads on from here; ends by being cancelled."""
        while True:
            await self._delivered.wait()
            self._delivered.clear()
            async with self.changing:
                while self.point >= self._ordering.base.slot and (entries := self._ordering.entries(self.point)):
                    for delivered in entries:
                        await self._apply(delivered)
                    await asyncio.sleep(0)  # a long way to catch up must not hold up heartbeats
            if not self.is_awaited():
                await asyncio.sleep(GATHER_SECONDS)

    async def store(self) -> None:
        """Store the last place between two updates, once the disk has all up to it."""
        point, membership, reign, log_bytes, history = self._storable
        if point == self.stored.base.slot:
            return
        place = Position(self._ordering.base_at(point), membership, reign, log_bytes, self.next_cut, history)
        try:
            await in_thread(self._store, place)
        except ImageBroken:
            if self._discarded:
                return  # the replica is ending, and must say why it discarded the image
            raise
        self.stored = place
        await in_thread(self.image.forget, place.base.index)

    async def replace(self) -> None:
        """Have `new` take the place of all that is here."""
        async with self.changing:
            self.image.close()
            with _never_retried():
                self._directory.rename(self.old)
                self.new.rename(self._directory)
                fsync_path(self._directory.parent)
                self._open()
        self._delivered.set()
        self.on_lead()

    def discard(self) -> None:
        """Have the next start begin without an image: the log leads to one, or a peer has one."""
        self._discarded = True
        remove_tree(self.old)
        self._directory.rename(self.old)
        fsync_path(self._directory.parent)

    def _store(self, place: Position) -> None:
        with _never_retried():
            self.image.settle()
        replace_file(self._directory / "place", msgspec.msgpack.encode(place))

    async def _apply(self, delivered: Delivered) -> None:
        reign = self.reign
        for index, entry in enumerate(entries_of(delivered.batch), delivered.first_index):
            if isinstance(entry, Comparing):
                await self.on_compare(index, entry, reign)
                continue
            before, reign = reign, reign.after(index, entry)
            if reign is not before and not isinstance(entry, Lead):
                await self._take(index, entry)
        membership = Membership.of(delivered.batch)
        if membership is not None and membership.follows(self._membership):
            self._membership = membership
        self.log_bytes += len(delivered.batch.payload)
        somebody_came = reign.began != self.reign.began
        # Together, and no sooner: others store the place, or compare with the image, while a thread changes it.
        self.reign, self.point = reign, delivered.point
        self.index = delivered.first_index + delivered.batch.size - 1
        self.history = extend_log_digest(self.history, delivered.batch)
        self._note_storable()
        self.on_slot()
        self.on_progress()
        if somebody_came:
            self.on_lead()

    async def _take(self, index: Index, entry: Part | Update) -> None:
        try:
            if isinstance(entry, Part):
                await in_thread(self._keep, entry)
            else:
                for changes in self._changes(entry):
                    if is_small(changes) and all(isinstance(change, Write) for change in changes):
                        self.image.apply(index, changes)  # that is done sooner than a thread wakes up
                    else:
                        await in_thread(self.image.apply, index, changes)
        except OSError as error:
            # The next start brings it back to the stored place, and applies all again.
            damaged = f"if only this replica says so, delete {self._directory}: it then gets the others' files"
            hint = damaged if isinstance(error, FileNotFoundError) else "see whether its disk has room"
            raise StorageBroken(f"the image can't be changed: {error}", hint) from error

    def _keep(self, part: Part) -> None:
        """Put a part aside until its update counts."""
        with self._parts.open("wb" if part.number == 1 else "ab") as file:
            file.write(frame(part.changes))

    def _changes(self, update: Update) -> Iterator[list[Change]]:
        """Yield what an update changes, piece by piece."""
        if update.parts:
            with self._parts.open("rb") as file:
                yield from read_frames(file.read)
        yield unpack(update.changes)


@contextlib.contextmanager
def _never_retried() -> Iterator[None]:
    """A second sync would succeed, though the kernel has dropped the pages that it could not write."""
    try:
        yield
    except OSError as error:
        raise ImageBroken(f"the image can't be stored: {error}", "check its disk") from error


async def in_thread[T](do: Callable[..., T], *what: object) -> T:
    """Have a thread read or write files: that may take longer than peers wait for a heartbeat.

    Who is cancelled still waits for the end of it, since whoever comes next must be alone with the files. An error
    is of no use to them, and in the place of the cancelling it would keep a loop that retries going.
    """
    doing = asyncio.get_running_loop().run_in_executor(None, do, *what)
    try:
        await asyncio.wait([doing])
    except asyncio.CancelledError:
        await asyncio.gather(doing, return_exceptions=True)
        raise
    return doing.result()


def stored_position(data: Path) -> Position | None:
    """Return where the replica with this data directory will open its image; None if it has none. Changes nothing."""
    directory = data / MIRROR_NAME
    if not exists(directory):
        directory = directory.with_suffix(".new")  # the power went in the middle of `replace`
    return _load(directory / "place") if exists(directory / "image") else None


def _load(file: Path) -> Position | None:
    try:
        return msgspec.msgpack.decode(file.read_bytes(), type=Position)
    except FileNotFoundError:
        return None
    except msgspec.MsgspecError as error:
        raise StorageBroken(f"damaged: {error} - {file}", "let this replica rejoin as a new member") from error
