"""Fetches one snapshot: the manifest from the peer that offers it, the chunks from every peer that is heard.

Checkpoints are staggered, so peers usually hold snapshots of different indices. Their chunks are the same where the
state is: a part of the service's state that did not change (and did not move), sessions that are in both tables and
whose answers agree in every field. A peer that has nothing in common is found out and left alone; then one source does
all.

Nothing is used before its hash was checked. What a peer sends wrong costs it the rest of this download. One that is
broken off, be it by the death of this process, goes on where it was, even under a newer manifest.
"""

import asyncio
import contextlib
import random
from collections import Counter
from collections.abc import Callable, Mapping

import structlog

from outlive import limits
from outlive.errors import Misbehaviour
from outlive.ordering import Ordering
from outlive.replica.chunk_requests import ChunkRequests
from outlive.replica.peers import PeerChannel
from outlive.replica.transfer_messages import (
    CODEC,
    Answer,
    AskChunk,
    AskManifest,
    ChunkData,
    ManifestPart,
    Missing,
    Offer,
)
from outlive.storage.manifest import Manifest, chunk_hash, unseal
from outlive.storage.snapshot_file import Partial
from outlive.storage.snapshots import SnapshotStore
from outlive.types import ReplicaId

log = structlog.get_logger(room="replica")

INBOX_MAX = limits.REPLICAS_MAX * limits.SNAPSHOT_REQUESTS_MAX


class Downloader:
    """Fetches one snapshot at a time; `offers` returns those of the peers that were heard lately."""

    def __init__(
        self,
        channel: PeerChannel,
        store: SnapshotStore,
        ordering: Ordering,
        offers: Callable[[], Mapping[ReplicaId, Offer]],
        rng: random.Random,
    ) -> None:
        self.partial: Partial | None = None
        """The snapshot under way."""
        self.fetched: Counter[ReplicaId] = Counter()
        """Chunks taken from each peer."""
        self.refused = 0
        """Chunks that were not asked for."""
        self._channel = channel
        self._store = store
        self._ordering = ordering
        self._offers = offers
        self._rng = rng
        self._loop = asyncio.get_running_loop()
        self._inbox: asyncio.Queue[tuple[ReplicaId, Answer]] = asyncio.Queue(INBOX_MAX)

    def on_answer(self, sender: ReplicaId, answer: Answer) -> None:
        """Take what a peer has sent. What finds no room is asked for again."""
        if not self._inbox.full():
            self._inbox.put_nowait((sender, answer))

    async def fetch(self, source: ReplicaId, offer: Offer) -> Partial:
        """Return the snapshot with all its chunks. Raises Misbehaviour, StorageBroken or OSError."""
        while not self._inbox.empty():
            self._inbox.get_nowait()  # answers to an earlier transfer
        sealed = await self._manifest(source, offer)
        self._check(await asyncio.to_thread(unseal, sealed), offer)
        self.partial = partial = await asyncio.to_thread(self._store.begin, sealed)
        try:
            await self._fill(partial)
        finally:
            self.partial = None
        return partial

    async def _fill(self, partial: Partial) -> None:
        """Fetch the chunks that are missing."""
        order = dict.fromkeys(chunk.hash for chunk in partial.manifest.chunks if chunk.hash in partial.missing)
        requests = ChunkRequests(order, self._rng)
        log.info("fetching snapshot", index=partial.index, chunks=len(partial.places), missing=len(order))
        while partial.missing:
            self._ask(requests, partial.hash)
            try:
                async with asyncio.timeout(limits.SNAPSHOT_TELL_SECONDS):
                    sender, answer = await self._inbox.get()
            except TimeoutError:
                self._wait_no_longer(requests)
            else:
                await self._take(requests, partial, sender, answer)

    async def _manifest(self, source: ReplicaId, offer: Offer) -> bytes:
        """Fetch a sealed manifest, part by part."""
        data, total = b"", 1
        while len(data) < total:
            part = await self._manifest_part(source, AskManifest(offer.snapshot, len(data)))
            data, total = data + part.data, part.total
            if not part.data or max(total, len(data)) > limits.MANIFEST_BYTES_MAX:
                raise Misbehaviour(f"replica {source} sends a manifest of a wrong length")
        if chunk_hash(data) != offer.snapshot:
            raise Misbehaviour(f"replica {source} sends another manifest than it offers")
        return data

    async def _manifest_part(self, source: ReplicaId, ask: AskManifest) -> ManifestPart:
        """Ask until it comes: the channel may lose the question, above all while it is only being opened."""
        deadline = self._loop.time() + limits.SNAPSHOT_REQUEST_SECONDS_MAX
        while self._loop.time() < deadline:
            self._channel.send((source,), CODEC.encode(ask))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(limits.SNAPSHOT_TELL_SECONDS):
                    return await self._part_from_inbox(source, ask)
        raise Misbehaviour(f"replica {source} does not send its manifest")

    async def _part_from_inbox(self, source: ReplicaId, ask: AskManifest) -> ManifestPart:
        while True:
            sender, answer = await self._inbox.get()
            match answer:
                case Missing(hash=missing) if sender == source and missing == ask.snapshot:
                    raise Misbehaviour(f"replica {source} has replaced the snapshot it offered")
                case ManifestPart(snapshot=snapshot, offset=offset) if sender == source:
                    if (snapshot, offset) == (ask.snapshot, ask.offset):
                        return answer

    def _check(self, manifest: Manifest, offer: Offer) -> None:
        """Refuse what can't be a snapshot of this cluster's log; that it is of this cluster is the store's to see."""
        base, membership = manifest.facts.base, manifest.facts.membership
        if (base.slot, base.index) != (offer.slot, offer.index) or not membership.voters:
            raise Misbehaviour("the manifest contradicts its offer, or names no voters")
        if base.slot > self._ordering.status().point and membership.version < self._ordering.membership.version:
            raise Misbehaviour("the snapshot is newer than the log here, but knows an older membership")

    def _ask(self, requests: ChunkRequests, snapshot: bytes) -> None:
        now = self._loop.time()
        for peer, offer in self._offers().items():
            whole = snapshot in (offer.snapshot, offer.of_trusted().snapshot)
            while (hash_ := requests.next(peer, now, whole=whole)) is not None:
                self._channel.send((peer,), CODEC.encode(AskChunk(snapshot, hash_)))

    async def _take(self, requests: ChunkRequests, partial: Partial, sender: ReplicaId, answer: Answer) -> None:
        if isinstance(answer, ChunkData):
            hash_ = await asyncio.to_thread(partial.put, answer.data)
            if hash_ in partial.places:
                self.fetched[sender] += 1
                requests.arrived(sender, hash_)
            else:
                self.refused += 1
                log.warning("chunk refused", sender=sender)
                requests.shun(sender)
        elif isinstance(answer, Missing):
            requests.missing(sender, answer.hash)
            self._wait_no_longer(requests)

    def _wait_no_longer(self, requests: ChunkRequests) -> None:
        requests.expire(self._loop.time())
        if requests.hopeless(self._offers().keys()):  # also if none is heard: all may have been removed
            raise Misbehaviour("no peer that is up still has this snapshot", "another is fetched if one is needed")
