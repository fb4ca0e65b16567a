"""Who executes the service, and which of its changes count. The log alone decides, so it is the same at every replica.

    Lead     counts only if nobody else has come to lead since the replica looked; then its reign begins
    Part     counts only in the newest reign, after the parts of the same update that go before it
    Update   counts only in the newest reign, after the update that its leader had made before it, with all its parts

What a leader sends that has been replaced does not count, so the answers that rest on it never leave. No clock is
trusted, and no lease. tests/files/model.py holds a model of these rules, and shows what is lost if one is broken.
"""

from typing import NamedTuple

from outlive.files.entries import NOTHING, Entry, Lead, Name, Part, Source
from outlive.types import Index, ReplicaId


class Reign(NamedTuple):
    """What holds after some place of the log."""

    began: Index = 0
    """By the `Lead` at this index."""
    replica: ReplicaId = ReplicaId(0)
    life: bytes = b""
    gate: str = ""
    last: Name = NOTHING
    """The last update that counted."""
    coming: Name = NOTHING
    """The update whose parts have counted last,"""
    parts: int = 0
    """and how many of them."""
    source: Source = Source()
    """What the first image is made from."""

    def after(self, index: Index, entry: Entry) -> Reign:
        """Return what holds after the entry at `index`: the same object if that does not count."""
        if isinstance(entry, Lead):
            counts = entry.after == self.began
            source = entry.source if self.last == NOTHING else self.source
            return Reign(index, entry.replica, entry.life, entry.gate, self.last, source=source) if counts else self
        if entry.name.began != self.began:
            return self
        parts = self.parts if self.coming == entry.name else 0
        if isinstance(entry, Part):
            follows = entry.number == parts + 1 and entry.name > self.last  # else it is there already
            return self._replace(coming=entry.name, parts=entry.number) if follows else self
        counts = entry.parent == self.last and entry.parts == parts
        return self._replace(last=entry.name, coming=NOTHING, parts=0) if counts else self
