"""Total order as a service: commands go in, every replica gets the same commands out, in the same order.

An engine keeps the contract below and maps its own notion of position to `point`: for the embedded engine a consensus
slot. The `index` of a command counts commands from 1 without gaps, whatever the engine. Delivery is pulled from a
cursor, so a slow service holds nobody up: what it has not taken yet stays on disk, not in memory. What a snapshot
stands for is trimmed, and a replica that needs it again starts from a snapshot.

- `embedded` drives a consensus core over a store and a transport; `history` is the log as it is read, `persister` the
  thread that makes it durable, `repair` mends it from peers.
"""

from collections.abc import Callable
from typing import NamedTuple, Protocol

from outlive.consensus.core import Change
from outlive.types import Ballot, Base, Batch, Index, Membership, ReplicaId, Slot


class Delivered(NamedTuple):
    """A batch at its place: `point` in the engine's own sequence, `first_index` of its first command."""

    point: Slot
    first_index: Index
    batch: Batch


class OrderingStatus(NamedTuple):
    """Figures for operators."""

    role: str
    leader: str | None
    leadership: Ballot | None
    """Names that leadership: another one has another name, also if the same replica leads again."""
    point: Slot
    """End of the order as far as it is known here."""
    point_known: Slot
    """The furthest point any other replica has told of."""
    last_index: Index
    reached: dict[ReplicaId, Slot]
    """How far each other member has told that it got."""


class Ordering(Protocol):
    """What the replica asks of an engine. All calls are made on the event loop."""

    on_delivered: Callable[[], None]
    """Called whenever `entries` may have more to give."""
    on_snapshot_needed: Callable[[Slot], None]
    """Called when a peer's log starts at that slot, after the end of ours. It may be told only once."""
    keeps_up: Callable[[], bool]
    """Whether this copy answers about as soon as the others. Until then no majority is made to depend on a newcomer."""
    spare_voters: Callable[[], list[ReplicaId] | None]
    """The voters that may be removed now; None if the log is all that the others need of them."""

    @property
    def writable(self) -> bool:
        """Whether there is room on the disk for commands of clients."""
        ...

    @property
    def membership(self) -> Membership:
        """Who takes part, as far as it is known here."""
        ...

    @property
    def base(self) -> Base:
        """Where the log begins."""
        ...

    @property
    def point(self) -> Slot:
        """How far `entries` reaches."""
        ...

    @property
    def last_index(self) -> Index:
        """The index of the last command that is known here."""
        ...

    def propose(self, batch: Batch, *, while_low: bool = False) -> bool:
        """Offer commands; False when they were not taken and never left this replica (no leader, overload, no room).

        Clients' commands are refused while room is low. What replicas have to tell each other is taken `while_low`,
        until the disk is full: else a command in question would stop all that comes behind it, reads included.
        """
        ...

    def read_barrier(self, done: Callable[[Slot], None]) -> None:
        """Call `done` with a point no earlier than anything delivered at any replica before now. It may take for ever.

        Answered writes alone are not enough (P3): by files, a read may have shown a change that nobody was waiting for.
        """
        ...

    def entries(self, after: Slot) -> list[Delivered]:
        """Return what follows point `after`, in order: some of it, or nothing if nothing is known yet.

        Raises LogTrimmed if the log begins later.
        """
        ...

    def base_at(self, point: Slot) -> Base:
        """Return what a snapshot of the state as of `point`, which was delivered here, is based on."""
        ...

    def trim(self, base: Base) -> None:
        """Drop the log up to `base`: a durable snapshot stands for it."""
        ...

    def install(self, base: Base, membership: Membership) -> None:
        """Go on after a durable snapshot from elsewhere."""
        ...

    def change(self, change: Change, done: Callable[[str], None]) -> None:
        """Ask for a change of membership; `done` gets why it was refused, or an empty string; it may take for ever."""
        ...

    def hand_over(self, to: ReplicaId | None = None) -> None:
        """Let another replica lead, if this one does: the voter `to`, or the one that is furthest."""
        ...

    def status(self) -> OrderingStatus:
        """Return figures for operators."""
        ...
