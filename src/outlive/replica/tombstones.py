"""Tombstones of clients' keys: which were used long ago, so that none is executed again.

A client may come back with a key much later, so there are millions of them: a plain set would take twice the memory,
and seconds to load. Every id lies in two strings of bytes: in a bucket, where it is searched for, and in a block of ids
in the order in which they came. The oldest block is forgotten as a whole, at the same place of the log by every
replica, or later by one that counts its answers for less (`Session.weight`).
"""

from collections import defaultdict, deque
from collections.abc import Iterable

from outlive import limits

ID_BYTES = 16
BUCKETS = 8192
"""A full one holds 4 KiB, which are searched in two microseconds."""


class Tombstones:
    """The last KEYS_REMEMBERED request ids, and up to a block more; `blocks` are those of another such set."""

    def __init__(self, blocks: Iterable[bytes] = ()) -> None:
        self._blocks = deque(blocks)
        buckets: defaultdict[int, bytearray] = defaultdict(bytearray)
        for block in self._blocks:
            for request_id in _ids(block):
                buckets[hash(request_id) % BUCKETS] += request_id
        self._buckets = {number: bytes(bucket) for number, bucket in buckets.items()}

    def __contains__(self, request_id: bytes) -> bool:
        bucket = self._buckets.get(hash(request_id) % BUCKETS, b"")
        at = bucket.find(request_id)
        while at > 0 and at % ID_BYTES:  # across two other ids
            at = bucket.find(request_id, at + 1)
        return at >= 0

    def add(self, request_id: bytes) -> None:
        """Remember an id that is not remembered yet, and forget the oldest if there are too many."""
        if not self._blocks or len(self._blocks[-1]) >= ID_BYTES * limits.SESSION_SLICE:
            self._blocks.append(b"")
        self._blocks[-1] += request_id
        number = hash(request_id) % BUCKETS
        self._buckets[number] = self._buckets.get(number, b"") + request_id
        if len(self._blocks) > 1 + limits.KEYS_REMEMBERED // limits.SESSION_SLICE:
            self._forget_block()

    def blocks(self) -> list[bytes]:
        """Return all ids, oldest first."""
        return list(self._blocks)

    def _forget_block(self) -> None:
        """Drop the oldest ids: each comes first in its bucket."""
        for request_id in _ids(self._blocks.popleft()):
            number = hash(request_id) % BUCKETS
            self._buckets[number] = self._buckets[number][ID_BYTES:]


def _ids(block: bytes) -> list[bytes]:
    return [block[at : at + ID_BYTES] for at in range(0, len(block), ID_BYTES)]
