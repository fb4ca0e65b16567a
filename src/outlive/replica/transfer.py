"""State transfer: snapshots from one replica to another, over a channel of their own that may lose anything.

Every replica tells the others about once a second how far it is and what snapshots it offers. One that needs a
snapshot, or would be back sooner by one than by executing what it has missed, fetches one (`download`), and offers it
in turn. All fetch the one that a drill has just proven, since they may cut their logs nowhere else.

A peer offers its newest snapshot and its *trusted* one: the newest that a drill has *proven*, or else the one where its
log starts (`storage/snapshots.py` has a table of these words).

A replica fetches the newest that a drill has proven. A later one is a single copy's word: if that copy has parted, two
of three would be wrong. Such a one is taken only if nothing else reaches far enough. A drill *borrows* one to compare
it: that never enters the store, so this copy can't start from it.

    it is fetched if      that is                                          which of a peer's snapshots
    `_is_needed`          the copy can't start or be checked without it    the trusted one, or else the newest
    `_closes_gap`         a peer's log starts after the end of ours        the same; the newest only if `_is_stuck`
    `_saves_time`         it brings the copy back sooner than a replay     the trusted one, up to the proven slot
    `_allows_trimming`    the log may be cut there                         the proven one
    `_choice_to_borrow`   a drill here waits for one to compare            the newest, maybe of one peer

None is fetched that is doubted or banned here (`_is_sound`).
"""

import asyncio
import random
from collections import deque
from collections.abc import Callable, Iterable
from typing import NamedTuple

import structlog

from outlive import limits
from outlive.errors import Misbehaviour, StorageBroken
from outlive.ordering import Ordering
from outlive.replica.download import Downloader
from outlive.replica.misread import KeptMisread
from outlive.replica.peers import PeerChannel
from outlive.replica.samples import Samples
from outlive.replica.transfer_messages import (
    CODEC,
    NO_SNAPSHOT,
    Answer,
    Ask,
    AskManifest,
    ChunkData,
    ManifestPart,
    Missing,
    Offer,
)
from outlive.storage.snapshot_file import Partial, Snapshot
from outlive.storage.snapshots import ALL_PROVEN, SnapshotStore
from outlive.types import Index, ReplicaId, Slot

log = structlog.get_logger(room="replica")

NOBODY_HAS_ONE = (
    "it needs a snapshot of slot %d or later, and neither it nor a peer has one - start the other replicas; if all run,"
    " see in the logs what became of their snapshots, and put one back from a backup"
)


class TransferStatistics(NamedTuple):
    """What operators want to see; counters run since this process began."""

    fetching: Index
    """Of the snapshot under way; 0 if there is none."""
    chunks_missing: int
    fetched: dict[ReplicaId, int]
    """Chunks taken from each peer."""
    served: int
    """Chunks given to peers."""
    refused: int
    """Messages that were not what they should be."""


def beats_replay(index: Index, size: int, applied: Index) -> bool:
    """Say whether a snapshot of `size` bytes at `index` brings a copy back sooner than executing what lies between."""
    return index - applied > limits.SNAPSHOT_LEAD_ENTRIES + size // limits.REPLAYED_ENTRY_BYTES


def _described(snapshot: Snapshot | None) -> tuple[Slot, Index, int, bytes]:
    return (snapshot.slot, snapshot.index, snapshot.size, snapshot.hash) if snapshot else NO_SNAPSHOT


class Borrowed(NamedTuple):
    """A peer's snapshot that was fetched only to be compared."""

    peer: ReplicaId
    snapshot: Snapshot


class _Heard(NamedTuple):
    offer: Offer
    at: float
    since: float
    """From when on the peer has been heard without a break."""


class Transfer:
    """One replica's part in all this. `on_overtaken` is told, until it helps, that a snapshot here leads further."""

    def __init__(
        self,
        channel: PeerChannel,
        store: SnapshotStore,
        ordering: Ordering,
        applied: Callable[[], Index],
        rng: random.Random,
    ) -> None:
        self.on_overtaken: Callable[[], None] = lambda: None
        self.keeps_log: Callable[[], bool] = lambda: False
        """Whether this copy executes the log on purpose. Then it takes no shortcut, and peers don't trim."""
        self.is_in_grace: Callable[[], bool] = lambda: False
        """Whether the version is new (see `grace`). Then it takes no shortcut either, for that may cut its log."""
        self.answers_gap_end: Callable[[], Index] = lambda: 0
        """See `Agreement.gap_end`."""
        self.samples: Samples | None = None
        self.misread: KeptMisread | None = None
        self.version = ""
        """Of the service."""
        self._channel = channel
        self.store = store
        self._ordering = ordering
        self._applied = applied
        self._downloader = Downloader(channel, store, ordering, self._offers, rng)
        self._loop = asyncio.get_running_loop()
        self._heard: dict[ReplicaId, _Heard] = {}
        self._needed: Slot = 0
        """The copy can't start without a snapshot of this slot or later. It counts until one is held."""
        self._wanted: Slot = 0
        """A peer's log starts here, though another's may start earlier. It counts until this replica is that far."""
        self._stands_at, self._moved_at = self._reached(), self._loop.time()
        """How far this replica was when it last looked, and when that had changed."""
        self._borrow_after: Slot | None = None
        """A drill waits for a peer's snapshot of a later slot."""
        self._borrow_from: ReplicaId | None = None
        """The peer that it waits for; None if any will do."""
        self._borrowed: Borrowed | None = None
        self._news = asyncio.Event()
        """It may be time to fetch something."""
        self._came = asyncio.Event()
        """A snapshot was fetched."""
        self._failed_at: dict[ReplicaId, float] = {}
        self._asks: deque[tuple[ReplicaId, Ask]] = deque()
        self._asked = asyncio.Event()
        self._served = self._refused = 0
        ordering.on_snapshot_needed = self.want

    async def run(self) -> None:
        """Tell, serve and fetch for ever; ends by being cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._tell_for_ever())
            tasks.create_task(self._serve_for_ever())
            tasks.create_task(self._fetch_for_ever())

    def want(self, slot: Slot) -> None:
        """Get a snapshot from which some log leads on: a peer's starts only at `slot`."""
        if slot > self._wanted:
            self._wanted, self._moved_at = slot, self._loop.time()  # another peer is asked for its log now
        self._look()

    def need(self, slot: Slot) -> None:
        """Get a snapshot of `slot` or later, however far the log is: the copy can't start without one."""
        self._needed = max(self._needed, slot)
        self._look()

    async def obtain(self, slot: Slot) -> None:
        """Return once a snapshot of `slot` or later is here."""
        self.need(slot)
        while self._newest_slot() < slot:
            self._came.clear()
            await self._came.wait()

    @property
    def why_stuck(self) -> str:
        """Say so if the snapshot that this copy needs is not to be had."""
        slots = (self._newest_slot(), *(offer.slot for offer in self._offers().values()))
        return NOBODY_HAS_ONE % self._needed if max(slots) < self._needed and self._all_have_spoken() else ""

    def borrow(self, after: Slot, peer: ReplicaId | None) -> Borrowed | None:
        """Ask for a peer's snapshot of a later slot, and return it if it has come. Call `give_back` in any case."""
        if self._borrowed and self._borrowed.snapshot.slot <= after:
            self.give_back()
        self._borrow_after, self._borrow_from = after, peer
        self._news.set()
        return self._borrowed

    def give_back(self) -> None:
        """Remove what was borrowed, and ask for it no more."""
        borrowed, self._borrowed, self._borrow_after = self._borrowed, None, None
        if borrowed:
            borrowed.snapshot.path.unlink(missing_ok=True)

    def log_is_coming(self) -> bool:
        """Say whether the log ends before the newest snapshot here, and is the way to get there.

        So it is after a kill: the disk learns that a slot is chosen only with the next one. It is not if peers have cut
        their logs, or if the members have changed, since those who could tell may be gone.
        """
        held, order = self.store.held, self._ordering.status()
        if not held or held[0].slot <= order.point or max(self._needed, self._wanted) > order.point:
            return False
        same_members = held[0].manifest.facts.membership.version == self._ordering.membership.version
        return same_members and not self._beats_replay(held[0].index, held[0].size, order.last_index)

    def live(self) -> dict[ReplicaId, Slot]:
        """Return the slot of the newest snapshot of every peer that was heard lately; 0 where it has none."""
        return {peer: offer.slot for peer, offer in self._offers().items()}

    def is_log_wanted(self) -> bool:
        """Say whether any replica `keeps_log`. One that has fallen silent counts for a while: it may be restarting."""
        since = self._loop.time() - limits.RECHECK_SECONDS_MAX
        return self.keeps_log() or any(heard.offer.keeps_log and heard.at > since for heard in self._heard.values())

    def behind(self, index: Index) -> list[ReplicaId]:
        """Return the peers that were heard lately, and are not as far as `index`."""
        return [peer for peer, offer in self._offers().items() if offer.applied < index]

    def full(self) -> set[ReplicaId]:
        """Return the peers that were heard lately, and whose disks have no room for commands of clients."""
        return {peer for peer, offer in self._offers().items() if offer.full}

    def statistics(self) -> TransferStatistics:
        """Return figures for operators."""
        downloader, partial = self._downloader, self._downloader.partial
        fetching, missing = (0, 0) if partial is None else (partial.index, len(partial.missing))
        refused = self._refused + downloader.refused
        return TransferStatistics(fetching, missing, dict(downloader.fetched), self._served, refused)

    def on_message(self, sender: ReplicaId, payload: bytes) -> None:
        """Take what came over the channel."""
        try:
            message = CODEC.decode(payload)
        except Misbehaviour as error:
            self._refused += 1
            log.warning("message refused", sender=sender, why=str(error))
            return
        if isinstance(message, Offer):
            self._on_offer(sender, message)
        elif isinstance(message, Ask):
            if len(self._asks) < limits.SNAPSHOT_SERVED_MAX:
                self._asks.append((sender, message))
                self._asked.set()
        else:
            self._downloader.on_answer(sender, message)

    # --- telling -----------------------------------------------------------------------------------------------------

    def announce(self) -> None:
        """Tell all peers now what is offered here."""
        self._tell(self._channel.peers())

    async def _tell_for_ever(self) -> None:
        while True:
            self._tell(self._channel.peers(), self.samples.news() if self.samples else ())
            self._look()
            await self._read_again_if_needed()
            await asyncio.sleep(limits.SNAPSHOT_TELL_SECONDS)

    async def _read_again_if_needed(self) -> None:
        """Without a snapshot from which the log leads on, this copy can't start, and no peer that is behind can."""
        is_needed = self._newest_slot() < max(self._needed, self._ordering.base.slot)
        if is_needed and self.store.has_unread and await asyncio.to_thread(self.store.read_again):
            self._came.set()

    def _tell(self, to: tuple[ReplicaId, ...], reads: tuple[bytes, ...] = ()) -> None:
        store, misread = self.store, self.misread.found if self.misread else None
        newest, trusted = _described(next(iter(store.held), None)), _described(store.trusted)
        full = not self._ordering.writable
        proven_hash = trusted[-1] if store.is_proven(trusted[-1]) else b""
        applied, proven, keeps_log = self._applied(), store.proven_slot, self.keeps_log()
        offer = Offer(applied, *newest, proven, full, reads, misread, trusted, self.version, proven_hash, keeps_log)
        self._channel.send(to, CODEC.encode(offer))

    def _on_offer(self, sender: ReplicaId, offer: Offer) -> None:
        before, now = self._heard.get(sender), self._loop.time()
        since = before.since if before is not None and self._lately(before) else None
        self._heard[sender] = _Heard(offer, now, now if since is None else since)
        if self.samples:
            self.samples.hear(offer.reads)
        if self.misread and offer.misread:
            self.misread.learn(offer.misread)
        if offer.proven_slot <= offer.slot:  # else it may be ALL_PROVEN, which proves nothing
            holds_it = offer.of_trusted().slot == offer.proven_slot
            self.store.prove(offer.proven_slot, offer.proven_hash if holds_it else b"")
        if since is None:
            self._tell((sender,))  # it has just come, and may be in need
        self._news.set()

    def _offers(self) -> dict[ReplicaId, Offer]:
        return {peer: heard.offer for peer, heard in self._heard.items() if self._lately(heard)}

    def _lately(self, heard: _Heard) -> bool:
        return self._loop.time() - heard.at < limits.PEER_AWAY_SECONDS

    def _look(self) -> None:
        """See whether a snapshot that is here leads further, or one that is not should be fetched."""
        if (held := self.store.held) and self._leads_further(held[0]):
            self.on_overtaken()
        self._news.set()

    def _leads_further(self, snapshot: Snapshot) -> bool:
        is_beyond = snapshot.slot > self._ordering.status().point or 0 < self.answers_gap_end() <= snapshot.index
        return is_beyond or self._beats_replay(snapshot.index, snapshot.size, self._applied())

    def _newest_slot(self) -> Slot:
        held = self.store.held
        return held[0].slot if held else 0

    def _reached(self) -> Slot:
        return max(self._newest_slot(), self._ordering.status().point)

    # --- serving -----------------------------------------------------------------------------------------------------

    async def _serve_for_ever(self) -> None:
        while True:
            while self._asks:
                peer, ask = self._asks.popleft()
                answer = await asyncio.to_thread(self._answer, ask)
                self._served += isinstance(answer, ChunkData)
                self._channel.send((peer,), CODEC.encode(answer))
            self._asked.clear()
            await self._asked.wait()

    def _answer(self, ask: Ask) -> Answer:
        """Look it up; runs in a thread."""
        if isinstance(ask, AskManifest):
            data = self.store.sealed(ask.snapshot)
            if data is None:
                return Missing(ask.snapshot)
            part = data[ask.offset : ask.offset + limits.SNAPSHOT_CHUNK_BYTES]
            return ManifestPart(ask.snapshot, ask.offset, len(data), part)
        self.store.pin(ask.snapshot)
        chunk = self.store.chunk(ask.hash)
        return Missing(ask.hash) if chunk is None else ChunkData(chunk)

    # --- fetching ----------------------------------------------------------------------------------------------------

    async def _fetch_for_ever(self) -> None:
        while True:
            self._news.clear()
            self._note_progress()
            to_keep = self._choice()
            if (choice := to_keep or self._choice_to_borrow()) is None:
                await self._news.wait()
                continue
            (source, offer), bans, before = choice, self.store.bans, self._downloader.fetched.copy()
            try:
                partial = await self._downloader.fetch(source, offer)
                if to_keep:
                    await self._keep(partial, bans)
                else:
                    self._lend(source, partial)
            except (Misbehaviour, StorageBroken, OSError) as error:
                log.warning("snapshot not fetched", source=source, index=offer.index, why=str(error))
                self._failed_at[source] = self._loop.time()
            else:
                chunks = dict(self._downloader.fetched - before)
                log.info("snapshot fetched", index=offer.index, bytes=offer.size, chunks=chunks)
                self._came.set()
                self._look()

    def _choice(self) -> tuple[ReplicaId, Offer] | None:
        """Return the snapshot that this replica should fetch for itself, if any, and from whom."""
        offers = self._offers().items()
        # A peer without drills trusts all its snapshots. That counts only where there are none here either.
        drilled = [one for one in offers if one[1].proven_slot != ALL_PROVEN or self.store.proven_slot == ALL_PROVEN]
        trusted = ((peer, offer.of_trusted()) for peer, offer in drilled)
        reasons = (self._is_needed, self._closes_gap, self._is_useful)
        worth = [
            (peer, offer) for peer, offer in trusted if self._is_sound(offer) and any(why(offer) for why in reasons)
        ]
        if not worth and self._all_have_spoken():
            stuck = self._is_stuck()
            sound = ((peer, offer) for peer, offer in offers if self._is_sound(offer))
            worth = [one for one in sound if self._is_needed(one[1]) or (stuck and self._closes_gap(one[1]))]
        # A peer's log may start at a snapshot that it took as a last resort.
        proven = [(peer, offer) for peer, offer in worth if self.store.is_proven(offer.snapshot)]
        return self._newest(proven or worth)

    def _note_progress(self) -> None:
        if self._stands_at != self._reached():
            self._stands_at, self._moved_at = self._reached(), self._loop.time()

    def _is_stuck(self) -> bool:
        """Say whether this replica has not moved for a while. As long as it does, a peer's log may close the gap."""
        return self._loop.time() - self._moved_at >= limits.PEER_AWAY_SECONDS

    def _all_have_spoken(self) -> bool:
        """Say whether no proven snapshot may be offered yet. A peer that is paused is not waited for long."""
        spans = {peer: heard.at - heard.since for peer, heard in self._heard.items() if self._lately(heard)}
        has_waited = max(spans.values(), default=0) > limits.PEER_AWAY_SECONDS
        return has_waited or spans.keys() >= {*self._channel.peers()}

    def _choice_to_borrow(self) -> tuple[ReplicaId, Offer] | None:
        if self._borrow_after is None or self._borrowed:
            return None
        after, point = self._borrow_after, self._ordering.status().point
        members = self._ordering.membership.members if self._borrow_from is None else (self._borrow_from,)
        sound = ((peer, offer) for peer, offer in self._offers().items() if self._is_sound(offer))
        return self._newest((peer, offer) for peer, offer in sound if peer in members and after < offer.slot <= point)

    def _newest(self, offers: Iterable[tuple[ReplicaId, Offer]]) -> tuple[ReplicaId, Offer] | None:
        """A peer from which a fetch has just failed is left alone for a while."""
        since = self._loop.time() - limits.PEER_AWAY_SECONDS
        rested = [(peer, offer) for peer, offer in offers if self._failed_at.get(peer, since) <= since]
        return max(rested, key=lambda one: (one[1].slot, one[0]), default=None)

    async def _keep(self, partial: Partial, bans: int) -> None:
        """Give it to the store. Raises Misbehaviour if it has escaped a ban since there had been so many `bans`."""
        snapshot = await asyncio.to_thread(self.store.finish, partial)
        if bans != self.store.bans and self.store.is_banned(snapshot.index):
            self.store.ban(snapshot.index, snapshot.index)
            raise Misbehaviour("what it holds may have been undone meanwhile")

    def _lend(self, source: ReplicaId, partial: Partial) -> None:
        self._borrowed = Borrowed(source, self.store.keep_apart(partial))
        if self._borrow_after is None:  # the drill did not wait for it
            self.give_back()

    def _is_sound(self, offer: Offer) -> bool:
        return not (self.store.is_banned(offer.index) or offer.snapshot in self.store.doubted)

    def _is_needed(self, offer: Offer) -> bool:
        spans_answers_gap = self.store.newest_index < self.answers_gap_end() <= offer.index
        return spans_answers_gap or self._newest_slot() < self._needed <= offer.slot

    def _closes_gap(self, offer: Offer) -> bool:
        """Say whether it brings this replica to its peer's log. That need not be the peer who has refused it."""
        return self._reached() < min(self._wanted, offer.slot) and offer.slot >= self._needed

    def _is_useful(self, offer: Offer) -> bool:
        """Say whether it is worth having, though the log leads on without it."""
        if self.keeps_log():
            return False
        return offer.slot <= self.store.proven_slot and (self._saves_time(offer) or self._allows_trimming(offer))

    def _allows_trimming(self, offer: Offer) -> bool:
        """The log is cut only at a snapshot that a drill has tried, which as a rule is not one of this replica's."""
        store, trusted = self.store, self.store.trusted
        if store.proven_slot == ALL_PROVEN or not store.is_proven(offer.snapshot) or offer.version != self.version:
            return False
        here = max(trusted.slot if trusted else 0, self._ordering.base.slot)
        return here < offer.slot <= self._ordering.status().point and self._ordering.writable

    def _saves_time(self, offer: Offer) -> bool:
        reached = max(self.store.newest_index, self._applied())
        return offer.slot > self._newest_slot() and self._beats_replay(offer.index, offer.size, reached)

    def _beats_replay(self, index: Index, size: int, applied: Index) -> bool:
        """As `beats_replay`; but the log is the safer way before a drill has passed, or after a restore has failed."""
        is_safe = self.store.proven_slot > 0 and not (self.store.doubted or self.keeps_log() or self.is_in_grace())
        return is_safe and beats_replay(index, size, applied)
