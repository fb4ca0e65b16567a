"""Judges the images: at the same place of the log all replicas hold the same files, and remember the same keys."""

from collections.abc import Callable
from hashlib import blake2b

from outlive.files.image import Image
from outlive.files.mirror import Mirror
from outlive.sim.violation import require
from outlive.types import Index, ReplicaId

KEYS_EVERY = 16
"""At so many places the keys are looked at once, as there are many."""


class Images:
    """What was seen of all images. `last_index` tells how far the log is anywhere."""

    def __init__(self, last_index: Callable[[], Index]) -> None:
        self.last_index = last_index
        self.seen: dict[Index, tuple[ReplicaId, bytes]] = {}
        self.newest_reign: Index = 0
        """That any replica has applied."""
        self.executors: dict[Index, Mirror] = {}
        """Who has executed the service in each reign."""


class JudgedImage:
    """The image of one life of a replica. One that was opened may hold newer things, as far as the log was by then."""

    def __init__(self, replica: ReplicaId, mirror: Mirror, images: Images) -> None:
        self._replica = replica
        self._mirror = mirror
        self._images = images
        self._open()
        self._heed = mirror.on_progress
        mirror.on_progress = self._on_progress

    def _open(self) -> None:
        self._image, self._whole_from = self._mirror.image, self._images.last_index()

    def _on_progress(self) -> None:
        mirror, images = self._mirror, self._images
        images.newest_reign = max(images.newest_reign, mirror.reign.began)
        if mirror.image is not self._image:  # a peer's has taken its place
            self._open()
        if mirror.index >= self._whole_from:
            sum_ = digest(mirror.image, with_keys=not mirror.index % KEYS_EVERY)
            first = images.seen.setdefault(mirror.index, (self._replica, sum_))
            equal = first[1] == sum_
            require(
                equal, "images are equal", "replica", self._replica, "at", mirror.index, "has not what", first[0], "had"
            )
        self._heed()


def digest(image: Image, *, with_keys: bool) -> bytes:
    """Return a hash over the files, and over the keys too."""
    found = blake2b(digest_size=8)
    for path in sorted(image.files.rglob("*")):
        found.update(repr((path.relative_to(image.files), path.read_bytes())).encode())
    if with_keys:
        found.update(repr([*image.keys.notes()]).encode())
    return found.digest()
