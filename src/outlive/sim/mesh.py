"""One replica's end of the mesh, over the simulated network."""

import random
from collections.abc import Callable, Mapping
from typing import Protocol

from outlive.errors import Broken
from outlive.replica.transfer_messages import CODEC, ChunkData
from outlive.sim.network import Network
from outlive.sim.swarm import Fault, Faults
from outlive.transport import Channel, TransportStatistics
from outlive.types import Membership, ReplicaId


class Peer(Protocol):
    """Another machine."""

    @property
    def up(self) -> bool:
        """Whether anything runs there."""
        ...


class Mesh:
    """Keeps the `Transport` contract."""

    def __init__(
        self,
        me: ReplicaId,
        membership: Membership,
        machines: Mapping[ReplicaId, Peer],
        network: Network,
        rng: random.Random,
        faults: Faults,
    ) -> None:
        self.on_refused: Callable[[Broken], None] = lambda error: None
        self._me = me
        self._members = membership.members
        self._machines = machines
        self._network = network
        self._rng = rng
        self._faults = faults
        self._rooms: dict[Channel, Callable[[ReplicaId, bytes], None]] = {}
        self._started = False

    def receive(self, sender: ReplicaId, channel: Channel, payload: bytes) -> None:
        """Take what came over the network."""
        if self._started:
            self._rooms[channel](sender, payload)

    # --- Transport ---------------------------------------------------------------------------------------------------

    def subscribe(self, channel: Channel, on_message: Callable[[ReplicaId, bytes], None]) -> None:
        """Have `on_message` called with what comes on a channel."""
        self._rooms[channel] = on_message

    async def start(self) -> None:
        """Begin to take what comes."""
        self._started = True

    def reconfigure(self, membership: Membership) -> None:
        """Talk to the other members."""
        self._members = membership.members

    def send(self, to: tuple[ReplicaId, ...], payload: bytes, channel: Channel = Channel.ORDER) -> None:
        """Hand something to the network; a chunk of a snapshot may be damaged before it gets there."""
        if channel is Channel.STATE and self._faults.falls(Fault.CHUNK_DAMAGED):
            payload = self._damaged(payload)
        for receiver in to:
            assert receiver != self._me, "nobody sends to itself"
            if receiver in self._machines:
                self._network.send(self._me, receiver, channel, payload)

    def _damaged(self, payload: bytes) -> bytes:
        message = CODEC.decode(payload)
        if not isinstance(message, ChunkData):
            return payload
        self._faults.hit(Fault.CHUNK_DAMAGED)
        place, bit = self._rng.randrange(len(message.data)), 1 << self._rng.randrange(8)
        spoilt = bytearray(message.data)
        spoilt[place] ^= bit
        return CODEC.encode(ChunkData(bytes(spoilt)))

    def flush(self) -> None:
        """Do nothing: all has left."""

    def connected(self) -> frozenset[ReplicaId]:
        """Return the other members whose machines run; one who is to join talks to whoever is there."""
        peers = self._members or self._machines
        return frozenset(
            peer for peer in peers if peer != self._me and peer in self._machines and self._machines[peer].up
        )

    def is_backlogged(self, peer: ReplicaId) -> bool:
        """Say no: all has left. To the cores, a repeat that is held back is one more lost message."""
        return False

    def has_late_batch(self, peer: ReplicaId) -> bool:
        """Say no, for the same reason."""
        return False

    def statistics(self) -> TransportStatistics:
        """Refuse: only operators look at them, and `Network` counts for all."""
        raise AssertionError("nobody in a simulated world asks for statistics")

    async def close(self) -> None:
        """Take nothing more."""
        self._started = False
