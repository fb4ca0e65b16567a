"""What a power cut takes of an image: bytes that the disk was not told to take. Names are kept, as by a journal.

Each file is then as it was when the image was last settled, or newer, or empty if it is younger than that.
"""

import random
from pathlib import Path

from outlive.files.image import Image

KEYS, LOG = "keys", "keys-wal"


class Platter:
    """Stands where `Image.settle` asks the kernel, for all images of a world."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._files: dict[int, bytes] = {}
        """By their inodes, since their names change, and those of the directories above."""
        self._keys: dict[Path, tuple[bytes, bytes]] = {}
        """The keys of each image, and SQLite's log for them."""

    def settle(self, image: Image) -> None:
        """Take all that an image holds."""
        home = image.files.parent
        self._files |= {path.stat().st_ino: path.read_bytes() for path in _files(home)}
        self._keys[home] = _keys(home)

    def cut(self, home: Path) -> None:
        """Lose some of what came later."""
        for path in _files(home):
            if self._rng.random() < 0.5:
                path.write_bytes(self._files.get(path.stat().st_ino, b""))
        (keys, log), (kept, kept_log) = _keys(home), self._keys.get(home, (b"", b""))
        # Keys get from the log into their file behind an fsync, and then the log begins anew.
        if keys == kept and log.startswith(kept_log) and self._rng.random() < 0.5:
            (home / LOG).write_bytes(kept_log)


def die(image: Image) -> None:
    """Let go of an image as a process does that is killed: SQLite would tidy up when it is closed."""
    home = image.files.parent
    keys, log = _keys(home)
    image.close()
    if home.exists():  # else it was discarded
        (home / KEYS).write_bytes(keys)
        (home / LOG).write_bytes(log)


def _files(home: Path) -> list[Path]:
    """Return the files of an image, and what was taken away."""
    return sorted(path for name in ("image", "taken") for path in (home / name).rglob("*") if path.is_file())


def _keys(home: Path) -> tuple[bytes, bytes]:
    keys, log = (home / name for name in (KEYS, LOG))
    return (keys.read_bytes() if keys.exists() else b""), (log.read_bytes() if log.exists() else b"")
