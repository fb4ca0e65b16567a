"""Two states side by side, for tests of their comparison."""

from collections.abc import Iterator
from pathlib import Path

from tests.storage.made import CLUSTER, made

from outlive.replica.difference import (
    Difference,
    differences,
)
from outlive.replica.directory_driver import DirectoryDriver
from outlive.storage.snapshot_file import Snapshot
from outlive.storage.snapshots import SnapshotStore


class Pieces:
    def __init__(self) -> None:
        self.data = b""

    def write(self, data: bytes) -> None:
        self.data += data


class Pair:
    """Two states, and a place to compare them in."""

    def __init__(self, directory: Path) -> None:
        self.places = directory / "a", directory / "b"
        self.stores = [SnapshotStore(directory / name, CLUSTER) for name in ("1", "2")]
        self.room = directory / "room"
        self.room.mkdir()
        for place in self.places:
            place.mkdir()

    def of(self, *states: bytes, ignored: tuple[str, ...] = ()) -> list[Difference]:
        one, other = (made(store, 1, state) for store, state in zip(self.stores, states, strict=True))
        return list(differences(one, other, self.room, ignored))

    def of_directories(self) -> list[Difference]:
        one, other = self._archived()
        return list(differences(one, other, self.room, ()))

    def _archived(self) -> Iterator[Snapshot]:
        for store, place in zip(self.stores, self.places, strict=True):
            pieces = Pieces()
            DirectoryDriver(place).capture(pieces)
            yield made(store, 1, pieces.data, driver="directory")
