"""A service's directory and its image, which follows it."""

import os
from collections.abc import Callable
from pathlib import Path

from outlive.files.capture import Capture
from outlive.files.changes import Change, pack, unpack
from outlive.files.contents import contents
from outlive.files.image import Image


class Pair:
    """A service's directory, and its image."""

    def __init__(self, home: Path, prepare: Callable[[Path], object] = lambda root: None) -> None:
        self.root = home / "work"
        self.root.mkdir()
        prepare(self.root)
        self.image = Image(home, 0)
        self.image.apply(1, contents(os.fsencode(self.root)))
        self.shown = home / "shown"
        """Where the service finds the directory."""
        root, image, shown = map(os.fsencode, (self.root, self.image.files, self.shown))
        self.capture = Capture(root, image, lambda: [os.getpid()], shown)
        self.place = 1

    def look(self) -> list[Change]:
        """Have the image follow, as by way of the log; return what was found."""
        changes = unpack(pack([*self.capture.read(self.capture.look())]))
        self.place += 1
        self.image.apply(self.place, changes)
        return changes


Make = Callable[..., Pair]
