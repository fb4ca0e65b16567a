"""Commands whose agreed answers no copy has to give again.

Say that command 7 was answered with today's date. Tomorrow no rebuilt copy can repeat that, and none would be left if
all were held to it. So the log *excuses* 7, once most copies have reported it or an operator lets writes go on, and
with it all commands up to that note: they may rest on it. Then only their statuses count. If 7 had succeeded and fails
now, the operator has to accept it as *lost*, and a success no longer counts either.

`rulings` reads from the log what is excused, so nothing here is on disk.
"""

from outlive.replica.answers import DIGEST_BYTES, excused, excused_successes
from outlive.types import Index


class Excuses:
    """The commands that are excused."""

    def __init__(self) -> None:
        self._spans: set[tuple[Index, Index, bool]] = set()
        """First and last command, and whether they are lost."""
        self.unread: set[Index] = set()
        """Successes that a peer told as excused, by a note that this replica has not read yet."""

    def add(self, first: Index, last: Index, *, lost: bool) -> None:
        """Excuse the commands from `first` to `last`."""
        self._spans.add((first, last, lost))
        self.unread = {index for index in self.unread if not first <= index <= last}

    def hear(self, first: Index, agreed: bytes, *, in_contract_state: bool) -> None:
        """Take note of what is excused among the agreed digests from `first` on. They may come before the log does.

        For a `contract` service UNKNOWN tells nothing of that, since its answers get lost in other ways too.
        """
        found = excused_successes(agreed, lost_too=not in_contract_state)
        self.unread.update(first + at for at in found if first + at not in self)

    def restart(self, index: Index) -> None:
        """The service starts from a snapshot at `index`, so the notes up to there may never be read."""
        self.unread = {unread for unread in self.unread if unread > index}

    def __contains__(self, index: Index) -> bool:
        return any(first <= index <= last for first, last, _ in self._spans)

    @property
    def last(self) -> Index:
        """The last command that is excused; 0 if there is none."""
        return max((last for _, last, _ in self._spans), default=0)

    def binding(self, first: Index, digests: bytes) -> bytes:
        """Return as much of the digests from `first` on as copies are still held to."""
        last = first + len(digests) // DIGEST_BYTES - 1
        for begin, end, lost in self._spans:
            if begin <= last and end >= first:
                start, stop = (max(begin, first) - first) * DIGEST_BYTES, (min(end, last) + 1 - first) * DIGEST_BYTES
                digests = digests[:start] + excused(digests[start:stop], lost=lost) + digests[stop:]
        return digests
