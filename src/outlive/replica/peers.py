"""What replicas tell each other of their answers, and the last that was heard of a peer."""

from collections.abc import Callable
from statistics import median_low
from typing import Protocol

import msgspec

from outlive import limits
from outlive.errors import Misbehaviour
from outlive.replica.answers import (
    DIGEST_BYTES,
    UNKNOWN,
    Ledger,
    count_until_set_aside,
    count_until_weakened,
    first_unheard_error,
    matching_count,
    of_other_requests,
    without_fields,
)
from outlive.types import Index, ReplicaId
from outlive.wire import MessageCodec


class Answers(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """Digests from `first` on: agreed ones up to `agreed`, which is not before `first - 1`, then the sender's own."""

    first: Index
    digests: bytes
    agreed: Index
    oldest: Index
    """The sender can tell digests from here on."""
    time_ms: int
    """The sender's wall clock."""
    kind: bytes
    """Tells which fields the digests leave out."""
    before: bytes = b""
    """A few digests before `first`, to show that both replicas have the same log."""
    agreed_on_disk: Index = 0
    """No power cut takes the sender's agreed answers up to here."""


class AskAnswers(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Asks for the digests from `first` on."""

    first: Index


CODEC = MessageCodec(Answers | AskAnswers)


class PeerChannel(Protocol):
    """The way to the other replicas; lossy."""

    def peers(self) -> tuple[ReplicaId, ...]:
        """Return whom there is a way to, this replica not among them."""
        ...

    def send(self, to: tuple[ReplicaId, ...], payload: bytes) -> None:
        """Send, or drop."""
        ...


def decoded(payload: bytes) -> Answers | AskAnswers:
    """Return a peer's message. Raises Misbehaviour."""
    message: Answers | AskAnswers = CODEC.decode(payload)
    if isinstance(message, Answers) and (len(message.digests) % DIGEST_BYTES or message.first > message.agreed + 1):
        raise Misbehaviour(f"{len(message.digests)} bytes of digests from {message.first} on, {message.agreed} agreed")
    return message


class Peer:
    """The last that a peer told."""

    def __init__(self, message: Answers, heard_at: float, *, same_kind: bool) -> None:
        self.same_kind = same_kind
        """It leaves out the same fields; else no field is compared, or a mistake in one list would stop all writes."""
        agreed = (message.agreed + 1 - message.first) * DIGEST_BYTES
        end = agreed + count_until_weakened(message.digests[agreed:]) * DIGEST_BYTES
        votes = message.digests[:end]
        self.told = Ledger(message.first, votes if same_kind else without_fields(votes))
        self._old = Ledger(self.told.last + 1, message.digests[end:])
        """What it had answered before the ignored fields were changed, and has yet to answer anew. It is no vote."""
        self.agreed = message.agreed
        self.agreed_on_disk = message.agreed_on_disk
        self.has_other_log = False
        """What was agreed there answered other requests. That can't be unless more disks fail than may."""
        self.oldest = message.oldest
        self.time_ms = message.time_ms
        self.heard_at = heard_at

    def digests(self, first: Index, last: Index) -> bytes:
        """Return what it told from `first` on; nothing if that begins later."""
        return self.told.run(first, last) if self.told.first <= first else b""

    def votes(self, first: Index, last: Index, checked_from: Index) -> bytes:
        """Return those of its `digests` that count. None do if it has unchecked answers from before `checked_from`.

        One of those may be wrong. Once it hears so, it takes back all that followed, and votes again.
        """
        return self.digests(first, last) if self.agreed + 1 >= checked_from else b""

    def can_tell(self, index: Index) -> bool:
        """Say whether it has the agreed answer to a command."""
        return self.oldest <= index <= self.agreed

    def once_given(self, index: Index) -> bytes:
        """Return its answer to a command, whether that is a vote or not; nothing if it has told none."""
        return self._old.run(index, index) if self._old.first <= index else self.digests(index, index)

    def ignore_after(self, index: Index) -> None:
        """Take it to know nothing after `index`: it is neither asked for that, nor believed that it is gone."""
        self.agreed, self.agreed_on_disk = min(self.agreed, index), min(self.agreed_on_disk, index)
        self.told = Ledger(self.agreed + 1)

    def hold_to(self, agreed: Ledger, last: Index, *, retries: bool = False) -> None:
        """Let go of what is agreed, up to `last`; and of all that it told, if it answered otherwise there.

        A peer that `retries` a 5xx where the agreed answer is forgotten will give the later answers anew, too.
        """
        first = max(self.told.first, agreed.first)
        told = self.told.run(first, last)
        if told and told != (ours := agreed.run(first, last)):
            in_doubt = retries and UNKNOWN in ours and first_unheard_error(ours, told) is not None
            is_wrong = matching_count(told, ours) < len(told) // DIGEST_BYTES
            if in_doubt or is_wrong or self._has_executed_set_aside(agreed, max(first, self.agreed + 1), last):
                self.told = Ledger(last + 1)
        self.told.forget(last)

    def _has_executed_set_aside(self, agreed: Ledger, first: Index, last: Index) -> bool:
        """Say whether it has lost its own answer to a command that is set aside. UNKNOWN would match that."""
        own = self.told.run(first, last)
        count = len(own) // DIGEST_BYTES
        return UNKNOWN in own and count_until_set_aside(own, agreed.run(first, last), count) < count


class Peers(dict[ReplicaId, Peer]):
    """The peers that replica `me` has heard. `clock` is monotonic."""

    def __init__(self, me: ReplicaId, clock: Callable[[], float]) -> None:
        self._me = me
        self._clock = clock
        self._began_at = clock()

    def is_here(self, replica: ReplicaId) -> bool:
        """Say whether a replica was heard lately, or may be yet since this one has just begun to listen."""
        heard_at = self[replica].heard_at if replica in self else self._began_at
        return replica == self._me or self._clock() - heard_at < limits.PEER_AWAY_SECONDS

    def is_of_other_kind(self, replica: ReplicaId) -> bool:
        """Say whether a replica left out other fields than this one when it was last heard."""
        return replica in self and not self[replica].same_kind

    def here(self) -> list[Peer]:
        """Return those that were heard lately."""
        return [peer for replica, peer in self.items() if self.is_here(replica)]

    def may_tell(self, index: Index, voters: int) -> bool:
        """Say whether one can tell the agreed answer at `index`, or too few of so many voters are heard to know."""
        here = self.here()
        return any(peer.can_tell(index) for peer in here) or len(here) < voters // 2

    def median_ms(self, own_ms: int, voters: tuple[ReplicaId, ...]) -> int:
        """Return the median of this replica's wall clock and of those that were heard lately.

        Of two it is the slower one. The agreed time never goes back, so a fast clock would do lasting harm. A slow one
        only makes that time stand still until a third clock is heard.
        Without a majority, the other voters count as they were last heard: a write taken now may be ordered later.
        """
        now, heard = self._clock(), self.here()
        if len(heard) < len(voters) // 2:
            heard += [self[voter] for voter in voters if voter in self and not self.is_here(voter)]
        return median_low([own_ms, *(peer.time_ms + round(1000 * (now - peer.heard_at)) for peer in heard)])

    def gap_end(self, index: Index, connected: tuple[ReplicaId, ...]) -> Index:
        """Return how far from `index` on no peer has the answers that they agreed on; 0 if one has, or may have."""
        if any(replica not in self and self.is_here(replica) for replica in connected):
            return 0
        oldest = min((peer.oldest for peer in self.here() if peer.agreed >= index), default=index)
        return oldest - 1 if oldest > index else 0


def has_other_log(message: Answers, ours: Ledger, agreed: Index, known: Peer | None) -> bool:
    """Say whether what a peer agreed on last answered other requests; what is `known` if that can't be compared.

    This copy's answers after `agreed` count, too: after a crash, it may not know that the last of them were agreed.
    """
    told = Ledger(message.first - len(message.before) // DIGEST_BYTES, message.before + message.digests)
    first = max(told.first, ours.first, min(message.agreed, agreed) - limits.ANSWERS_OVERLAP + 1)
    last = min(message.agreed, ours.last)
    if first > last:
        return known is not None and known.has_other_log
    return of_other_requests(told.run(first, last), ours.run(first, last))
