"""While copies may hold different states, one of them answers all reads but those of mode `stale` or `pass`.

Writes are refused then. If each copy went on reading its own state, a client would see ids and times change with the
replica that it happens to ask. So replicas tell each other since when their service has run, and pass reads on to the
oldest copy. It has been rebuilt the least, and is the likeliest to hold what clients were told. If it goes, the next
oldest takes its place.

After a drill, age says little: the difference is in no answer that was agreed. Then the copy that started from the
earliest snapshot goes first, since an export may leave state out. Among those, one that the drill did not compare goes
first. If just one copy is wrong, it is one of the two that differ, so the third is right.
"""

import asyncio
from collections.abc import Callable
from typing import NamedTuple

import msgspec
import structlog

from outlive import limits
from outlive.errors import Misbehaviour
from outlive.replica.majority import Majority
from outlive.replica.peers import PeerChannel
from outlive.replica.reads import READ_LOST, Read, Reads
from outlive.types import Call, Index, ReadMode, ReplicaId, Reply
from outlive.wire import MessageCodec

log = structlog.get_logger(room="replica")

OFFER_SECONDS = 2.0
"""A peer that has not repeated its offer for so long is gone, or its copy is."""


class Offer(msgspec.Struct, frozen=True, array_like=True, order=True, tag=0):
    """This copy is ready. The lowest offer wins; the first two fields are 0 unless a drill has stopped the writes."""

    since_index: Index
    """Its service was started with the state up to there."""
    failed_drills: int
    """How many drills have found it to differ from another copy."""
    since_ms: int


class Ask(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A client's read. Its `id` is drawn by chance: a count would begin anew after a restart, and meet old answers."""

    id: bytes
    call: Call
    at_least: Index
    wait_ms: int


class Answer(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """What came of it."""

    id: bytes
    reply: Reply


CODEC = MessageCodec(Offer | Ask | Answer)


class _Heard(NamedTuple):
    offer: Offer
    at: float


class OneCopy:
    """The part of replica `me` in that. `is_ready` says whether its copy may serve."""

    def __init__(
        self,
        me: ReplicaId,
        channel: PeerChannel,
        majority: Majority,
        reads: Reads,
        is_ready: Callable[[], bool],
        new_id: Callable[[], bytes],
    ) -> None:
        self._me = me
        self._channel = channel
        self._majority = majority
        self._reads = reads
        self._is_ready = is_ready
        self._new_id = new_id
        self._loop = asyncio.get_running_loop()
        self._offers: dict[ReplicaId, _Heard] = {}
        self._asked: dict[bytes, tuple[ReplicaId, Read]] = {}

    @property
    def answers_all(self) -> bool:
        """Whether this copy is the one."""
        return self._copies_differ and self._is_ready() and self._best() == self._me

    def pass_on(self, read: Read) -> bool:
        """Have another copy answer a read, if that is its job now; say whether it is."""
        if read.mode is not ReadMode.LINEARIZABLE or not self._copies_differ or (best := self._best()) == self._me:
            return False
        if len(self._asked) >= limits.IN_FLIGHT_MAX:
            read.done(Reply(READ_LOST, 0))
            return True
        wait_ms = max(0, round(1000 * (read.deadline - self._loop.time())))
        ask = Ask(self._new_id(), read.call, read.at_least, wait_ms)
        self._asked[ask.id] = best, read
        self._channel.send((best,), CODEC.encode(ask))
        return True

    def on_message(self, sender: ReplicaId, payload: bytes) -> None:
        """Take what a peer offers, asks or answers."""
        try:
            message = CODEC.decode(payload)
        except Misbehaviour as error:
            log.warning("message refused", sender=sender, why=str(error))
            return
        if isinstance(message, Offer):
            self._offers[sender] = _Heard(message, self._loop.time())
        elif isinstance(message, Ask):
            self._serve(sender, message)
        elif message.id in self._asked:
            self._asked.pop(message.id)[1].done(message.reply)

    async def run(self) -> None:
        """Offer this copy, and give up reads whose answer does not come; ends by being cancelled."""
        while True:
            await asyncio.sleep(limits.ANSWERS_BEAT_SECONDS)
            if self._copies_differ and self._is_ready():
                self._channel.send(self._channel.peers(), CODEC.encode(self._offer()))
            now = self._loop.time()
            self._offers = {peer: heard for peer, heard in self._offers.items() if now - heard.at < OFFER_SECONDS}
            for read_id, (peer, read) in [*self._asked.items()]:
                if read.deadline <= now or peer not in self._offers:
                    del self._asked[read_id]
                    read.done(Reply(READ_LOST, 0))

    @property
    def _copies_differ(self) -> bool:
        return self._majority.rulings.halts.copies_differ

    def _offer(self) -> Offer:
        majority = self._majority
        pairs = [(note.replica, note.compared_with) for note in majority.rulings.unable.values() if note.compared_with]
        return Offer(majority.since_index if pairs else 0, sum(self._me in pair for pair in pairs), majority.since_ms)

    def _best(self) -> ReplicaId:
        offers = [(heard.offer, peer) for peer, heard in self._offers.items()]
        return min([(self._offer(), self._me), *offers])[1]

    def _serve(self, peer: ReplicaId, ask: Ask) -> None:
        def done(reply: Reply) -> None:
            self._channel.send((peer,), CODEC.encode(Answer(ask.id, reply)))

        if self._is_ready() and self._reads.has_room(ask.call, ReadMode.LINEARIZABLE):
            deadline = self._loop.time() + ask.wait_ms / 1000
            self._reads.take(Read(ask.call, ReadMode.LINEARIZABLE, ask.at_least, deadline, done))
        else:
            done(Reply(READ_LOST, 0))
