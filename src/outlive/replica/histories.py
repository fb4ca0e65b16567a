"""Histories: a second check that copies are equal, which does not trust the ledgers.

Each copy is held to its own ledger. A ledger that lost answers, or holds others than its peers', lets a copy part
unnoticed: what is agreed is not told again. So replicas also tell each other the digest that chains all commands and
answers of their copy (`apply.extend_digest`), which snapshots carry along. One comparison covers everything before it.

    a peer has another digest at the same index     it is named in the log, and counted in the status
    a majority has that digest                      this replica ends, and keeps its data for the operator

Nothing is compared where copies are known to differ: `rulings` deal with that.

`Logs` does the same with a digest that chains the slots of the log itself. By files that is the only history. By
requests it covers what the other can't: a `contract` copy forgets its answers at each restart.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

import msgspec
import structlog

from outlive import limits
from outlive.errors import LogsDiffer, Misbehaviour, StorageBroken
from outlive.replica.notes import Electorate
from outlive.replica.other_log import outvoted
from outlive.replica.peers import PeerChannel
from outlive.types import Batch, Index, ReplicaId
from outlive.wire import MessageCodec

log = structlog.get_logger(room="replica")

EMPTY_LOG = bytes(4)
"""The digest of a log without slots."""


class Link(NamedTuple):
    """The digest of a history up to an index."""

    at: Index
    digest: bytes


class History(msgspec.Struct, frozen=True, array_like=True):
    """What a replica tells of its copy."""

    latest: Link
    shared: Link | None
    """The last that it has seen at a majority."""


CODEC = MessageCodec(History)


class Histories:
    """Compares the history of the copy of replica `me` with those of its peers.

    `settled` returns the indexes at which all copies have to be the same. `give_up` returns the error to end with, when
    most have another history up to an index.
    """

    def __init__(
        self,
        me: ReplicaId,
        electorate: Callable[[], Electorate],
        settled: Callable[[], range],
        give_up: Callable[[Index], StorageBroken],
    ) -> None:
        self.parted: set[ReplicaId] = set()
        """Peers whose history was another one when it was last compared."""
        self._me = me
        self._electorate = electorate
        self._settled = settled
        self._give_up = give_up
        self._told: dict[ReplicaId, History] = {}
        self._equal_until: dict[ReplicaId, Index] = {}
        self._digests: deque[bytes] = deque(maxlen=limits.HISTORY_KEPT)
        self._last: Index = 0
        """The index of the last of these digests."""

    def restart(self, index: Index, digest: bytes) -> None:
        """Forget the history so far: the copy stands at `index` with this digest."""
        self._digests.clear()
        self._equal_until.clear()
        self.record(index, digest)

    def record(self, index: Index, digest: bytes) -> None:
        """Take the digest at the next index; an empty one if some answer before it is not known."""
        if index != self._last + 1:  # it goes on from a snapshot
            self._digests.clear()
        self._digests.append(digest)
        self._last = index

    def on_message(self, sender: ReplicaId, payload: bytes) -> None:
        """Take what a peer tells."""
        try:
            self._told[sender] = CODEC.decode(payload)
        except Misbehaviour as error:
            log.warning("message refused", sender=sender, why=str(error))

    async def run(self, channel: PeerChannel) -> None:
        """Compare and tell for ever; ends by being cancelled, or as `_compare` does."""
        while True:
            await asyncio.sleep(limits.ANSWERS_BEAT_SECONDS)
            if latest := self._latest():
                channel.send(channel.peers(), CODEC.encode(History(latest, self._shared(latest))))
            self._compare()

    def _compare(self) -> None:
        """Compare what the voters told last. Raises StorageBroken if most copies have another history.

        One peer's word for that is not enough: it may rest on what others told before they were started anew.
        """
        electorate = self._electorate()
        self.parted &= {*electorate.voters}
        for peer in electorate.voters:
            if peer in self._told:
                self._compare_with(peer, self._told[peer])
        if len(self.parted) >= electorate.majority and (others := self._contradicted()):
            raise self._give_up(min(others))

    def is_in_doubt(self) -> bool:
        """Say whether a peer has seen another history at a majority, and this replica has not seen its own at one.

        Raises as `_compare` does.
        """
        self._compare()
        latest = self._latest()
        shared = self._shared(latest) if latest else None
        return any(shared is None or shared.at < index for index in self._contradicted())

    def _contradicted(self) -> list[Index]:
        """Return where peers have seen another history at a majority."""
        return [link.at for peer in self.parted if (link := self._told[peer].shared) and self._differs(link)]

    def _compare_with(self, peer: ReplicaId, told: History) -> None:
        if self._link(told.latest.at) == told.latest:
            self._equal_until[peer] = told.latest.at
            self.parted.discard(peer)
        elif peer not in self.parted and any(map(self._differs, filter(None, (told.latest, told.shared)))):
            log.error("a copy has another history than this one", peer=peer, until=told.latest.at)
            self._equal_until.pop(peer, None)
            self.parted.add(peer)

    def _differs(self, link: Link) -> bool:
        return self._link(link.at) not in (None, link)

    def _shared(self, latest: Link) -> Link | None:
        """Return the last link that a majority has."""
        electorate, equal_until = self._electorate(), self._equal_until | {self._me: latest.at}
        ends = sorted((equal_until[voter] for voter in electorate.voters if voter in equal_until), reverse=True)
        return self._link(ends[electorate.majority - 1]) if len(ends) >= electorate.majority else None

    def _latest(self) -> Link | None:
        return self._link(self._settled().stop - 1)

    def _link(self, index: Index) -> Link | None:
        """Return this copy's link at `index`; None if that is not known, or need not be the same everywhere."""
        back = self._last - index
        digest = self._digests[-1 - back] if index in self._settled() and 0 <= back < len(self._digests) else b""
        return Link(index, digest) if digest else None


class Logs(Histories):
    """Compares the logs themselves; an index here is a slot. They differ only if disks were set back.

    `live` returns the peers that are there. A replica that most contradict leaves the `marker`, which keeps it away.
    """

    def __init__(
        self, me: ReplicaId, electorate: Callable[[], Electorate], live: Callable[[], Iterable[ReplicaId]], marker: Path
    ) -> None:
        what = "most replicas have another log than this one, up to slot {}"
        super().__init__(me, electorate, self._known, lambda slot: outvoted(marker, what.format(slot)))
        self._live = live

    def _known(self) -> range:
        return range(1, self._last + 1)

    def is_in_doubt(self) -> bool:
        """As for a history, and also if nobody can tell whose log most have."""
        return super().is_in_doubt() or self._is_split()

    async def end_if_split(self) -> None:
        """Both sides end, and try again: only a replica that is away can tell whose log most have."""
        await asyncio.sleep(limits.PEER_AWAY_SECONDS)  # until then a peer may just not have been heard yet
        while not self._is_split():
            await asyncio.sleep(limits.ANSWERS_BEAT_SECONDS)
        raise LogsDiffer("a replica has another log than this one, and without it there is no majority")

    def _is_split(self) -> bool:
        """Say whether those who are there are a majority only together with a peer that has another log."""
        electorate = self._electorate()
        here = {self._me, *self._live()} & {*electorate.voters}
        others = here & self.parted
        # If most have another, `_compare` ends this replica, and keeps it away.
        return 0 < len(others) < electorate.majority and len(here - others) < electorate.majority


def extend_log_digest(digest: bytes, batch: Batch) -> bytes:
    """Chain one more slot. An empty digest stays so: what came before is not known."""
    return digest and crc32(batch.payload, int.from_bytes(digest)).to_bytes(len(EMPTY_LOG))
