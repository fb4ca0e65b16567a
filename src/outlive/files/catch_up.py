"""Catching up by a whole image: for a replica that was away for so long that the log no longer leads on from there.

The log is kept for LOG_KEPT_BYTES. If a peer has missed more, a replica packs its image as a snapshot. The image goes
on changing meanwhile, but no later place of it is stored. So what is packed is what a crash would leave: the peer opens
it like that, and goes on with the log from the stored place. While a peer is behind, nobody cuts the log.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec
import structlog

from outlive import limits
from outlive.durable import remove_tree, replace_file
from outlive.errors import Misbehaviour, OutliveError
from outlive.files.changes import frame, pieces, read_frames
from outlive.files.image import Image
from outlive.files.mirror import ImageBroken, Mirror, in_thread
from outlive.ordering import Ordering
from outlive.replica.checkpoints import Draft
from outlive.replica.drivers import PiecesReader
from outlive.replica.transfer import Transfer
from outlive.storage.manifest import Chunk, Facts, Manifest
from outlive.storage.snapshot_file import Snapshot
from outlive.storage.snapshots import SnapshotStore, SnapshotWriter
from outlive.types import Index

log = structlog.get_logger(room="files")

DRIVER = "files"
TOO_LARGE_SECONDS = 3600.0
"""An image that was too large to be packed is tried again after this time."""
WAITING_TURNS_MAX = 24
"""A follower waits so many turns for the executing replica to pack its image. That one may have no room for it."""


def reach(mirror: Mirror, ordering: Ordering) -> Index:
    """Return what index a replica needs next; 0 if its own log begins later, since it reads no other."""
    return mirror.index + 1 if mirror.point >= ordering.base.slot else 0


class CatchUp:
    """Stores the place of the image, cuts the log, and has replicas that are behind catch up."""

    def __init__(
        self, cluster: str, ordering: Ordering, mirror: Mirror, store: SnapshotStore, transfer: Transfer
    ) -> None:
        self.check_image: Callable[[], Awaitable[None]]
        """Has damage mended by the log. It must not wait for a majority, which may take the peer that is behind."""
        self._cluster = cluster
        self._ordering = ordering
        self._mirror = mirror
        self._store = store
        self._transfer = transfer
        self._overtaken = asyncio.Event()
        """Set when a snapshot leads further than the log."""
        transfer.on_overtaken = self._overtaken.set
        self._turns = 0
        """For how many turns a peer has been behind, without anybody who helps it."""
        self._too_large_until = 0.0
        """The image could not be packed. Until then the log is cut whoever is behind, or it would fill the disk."""

    async def run(self) -> None:
        """Go on for ever; ends by being cancelled."""
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(limits.IMAGE_STORE_SECONDS):
                    await self._overtaken.wait()
            self._overtaken.clear()
            try:
                self._join_log()
                held = self._store.held
                if held and held[0].slot > self._mirror.point:
                    await self._take(held[0])
                await self._mirror.store()
                await self._help()
            except ImageBroken:
                raise
            except (OutliveError, OSError) as error:
                log.warning("image not stored, packed or taken", why=str(error))

    async def _take(self, snapshot: Snapshot) -> None:
        """Go on with the image of a peer."""
        await in_thread(_unpack_image, snapshot, self._mirror.new)
        await self._mirror.replace()
        log.info("goes on with the image of a peer", index=snapshot.index)
        await in_thread(remove_tree, self._mirror.old)

    def _join_log(self) -> None:
        """Have the log go on after an image that is further, or get an image where the log begins later."""
        if self._mirror.point < self._ordering.base.slot:
            self._transfer.need(self._ordering.base.slot)
        elif self._mirror.point > self._ordering.status().point:
            self._ordering.install(self._mirror.stored.base, self._mirror.stored.membership)

    async def _help(self) -> None:
        """Pack the image if a peer needs it; else cut the log."""
        begins = self._ordering.base
        nobody_fetches = await asyncio.to_thread(self._store.release)
        behind = self._transfer.behind(begins.index + 1)
        if not behind or asyncio.get_running_loop().time() < self._too_large_until:
            self._turns = 0
            self._cut_log()
        elif nobody_fetches and max(self._transfer.live().values()) < max(begins.slot, 1):  # 0 is none
            self._turns += 1
            # The executing replica's image is held to the service's files. A follower's may be damaged unnoticed, and
            # with a copy of it at the peer, the two would outvote the sound one.
            executor_helps = self._mirror.reign.replica in self._transfer.live().keys() - behind
            if not executor_helps or self._turns > WAITING_TURNS_MAX:
                await self.check_image()
                await self._pack()

    def _cut_log(self) -> None:
        mirror = self._mirror
        base, log_bytes = mirror.next_cut
        reached = base.slot <= self._ordering.status().point  # not yet, just after the image of a peer has come
        if reached and mirror.stored.log_bytes - log_bytes >= limits.LOG_KEPT_BYTES:
            self._ordering.trim(base)
            mirror.next_cut = mirror.stored.base, mirror.stored.log_bytes

    async def _pack(self) -> None:
        place = self._mirror.stored
        try:
            async with Draft(self._store) as writer:
                image = await asyncio.to_thread(_write_image, writer, self._mirror.image)
                writer.write(msgspec.msgpack.encode(place))
                facts = Facts(place.base, place.membership, 0, b"", True, 0)
                manifest = Manifest(self._cluster, DRIVER, facts, image, writer.end_part())
                snapshot = await asyncio.to_thread(writer.commit, manifest)
        except Misbehaviour as error:
            self._too_large_until = asyncio.get_running_loop().time() + TOO_LARGE_SECONDS
            log.error("a replica that is behind can't be given the files", why=str(error))
            return
        self._store.pin(snapshot.hash)
        log.info("packed the image for a peer", index=snapshot.index, bytes=snapshot.size)


def _write_image(writer: SnapshotWriter, image: Image) -> tuple[Chunk, ...]:
    writer.pace()
    for packed in pieces(image.contents()):
        writer.write(frame(packed))
    return writer.end_part()


def _unpack_image(snapshot: Snapshot, directory: Path) -> None:
    """Make a directory as `Mirror` has it."""
    remove_tree(directory)
    image = Image(directory, 0)
    for changes in read_frames(PiecesReader(snapshot.service()).read):
        image.apply(0, changes)
    image.forget(0)
    image.close()
    image.settle()
    replace_file(directory / "place", b"".join(snapshot.sessions()))
