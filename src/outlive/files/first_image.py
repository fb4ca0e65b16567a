"""Whose directory becomes the first image, where each replica has its own.

Data is usually on one machine, and the others start empty. If an empty replica gave the first image, the service would
start without the data. So an empty one may do that only when all have said that they are empty. A replica with other
files than the first image refuses to run: its data would be ignored without a word.
"""

import asyncio
import hashlib
from pathlib import Path

import msgspec
import structlog

from outlive import limits
from outlive.durable import replace_file
from outlive.errors import IdentityRefused
from outlive.files.changes import Link, Size, Write
from outlive.files.entries import NOTHING, Source
from outlive.files.mirror import Mirror
from outlive.files.own import own_contents
from outlive.ordering import Ordering
from outlive.paths import exists
from outlive.replica.wiring import MeshChannel
from outlive.types import ReplicaId

log = structlog.get_logger(room="files")

EMPTY, HAS_FILES = b"empty", b"has files"
WAITS = "the directory is empty here: waits for a replica that has files, or until all have started"
REMOVED = "if a member is removed meanwhile, add another, or restart this one with any file in the directory"


class FirstImage:
    """What replica `me` knows about the directories. `own` is None if all replicas read the same one."""

    def __init__(
        self, me: ReplicaId, own: Path | None, data: Path, ordering: Ordering, mirror: Mirror, channel: MeshChannel
    ) -> None:
        self.source = Source()
        """This replica's directory."""
        self._me = me
        self._own = own
        self._accepted = data / "first-image-accepted"
        """Once this file exists, the user's directory is never read again."""
        self._ordering = ordering
        self._mirror = mirror
        self._channel = channel
        self._heard: dict[ReplicaId, bytes] = {}

    @property
    def may_lead(self) -> bool:
        """Whether there is an image, or this replica may give the first one."""
        if self._own is None or self._mirror.reign.last != NOTHING or self.source.digest:
            return True
        membership = self._ordering.membership
        replacing = len(membership.members) < len(membership.before)  # the server with the data may be about to rejoin
        return not replacing and all(self._heard.get(member) == EMPTY for member in membership.members)

    @property
    def is_elsewhere(self) -> bool:
        """Whether another replica has to give the first image."""
        return not self.may_lead and HAS_FILES in self._heard.values()

    def on_message(self, sender: ReplicaId, payload: bytes) -> None:
        """Note whether a peer's directory is empty."""
        self._heard[sender] = bytes(payload)

    async def check(self) -> None:
        """Return once there is a first image. Raises IdentityRefused if this replica has other files."""
        if self._own is None or exists(self._accepted):
            return
        self.source = Source(self._me, str(self._own), await asyncio.to_thread(digest_of, self._own))
        self._heard[self._me] = HAS_FILES if self.source.digest else EMPTY
        if not self.may_lead:
            log.info(WAITS, directory=self.source.path, hint=REMOVED)
        while self._mirror.reign.last == NOTHING:
            self._channel.send(self._channel.peers(), self._heard[self._me])
            await asyncio.sleep(limits.TICK_SECONDS)
        self._refuse_other(self._mirror.reign.source)
        await asyncio.to_thread(replace_file, self._accepted, b"")

    def _refuse_other(self, first: Source) -> None:
        if self.source.digest not in (b"", first.digest):
            what = (
                f"{self._own} holds other files than {first.path} at r{first.replica}, which the cluster started from"
            )
            hint = (
                "give this replica an empty directory; if its files are the right ones, start a new cluster from them"
            )
            raise IdentityRefused(what, hint)


def digest_of(directory: Path) -> bytes:
    """Return a hash of names and contents, or nothing for an empty directory. Owners differ between machines."""
    digest, empty = hashlib.blake2b(digest_size=16), True
    for change in own_contents(directory):
        if change.path not in (b"", b"lost+found"):  # a new file system has that
            digest.update(msgspec.msgpack.encode(change if isinstance(change, Write | Size | Link) else change.path))
            empty = False
    return b"" if empty else digest.digest()
