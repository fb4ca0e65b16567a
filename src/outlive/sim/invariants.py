"""The judge: what must hold at every moment of a run, whatever the faults, the protocol and the members.

It sees each Persist as it becomes durable, each message as it leaves, each delivery, each snapshot, and each answer to
a client, and keeps what was ever durable and what was ever chosen across all crashes and all lost disks. It trusts no
replica's word: a value counts as chosen when a quorum of disks bears it. Reads and writes need no search for a
linearization: the order of the log is one, so it is enough that no answer shows less than an answer given before it was
asked for.

A copy of the service may go astray, as long as no client sees it. So what clients were told is judged at the end, by
the one history that all copies hold then.

What only one protocol promises is judged by its `Rules`, in `rules_paxos` and `rules_raft`.
"""

from collections.abc import Iterable, Iterator, Mapping
from hashlib import blake2b

from outlive.consensus.core import Persist
from outlive.consensus.quorum import is_quorum
from outlive.errors import Broken
from outlive.sim.disk import Image
from outlive.sim.rules import Record, RulesFactory
from outlive.sim.violation import Violation, require
from outlive.storage.manifest import Facts
from outlive.types import Ballot, Base, Batch, Command, Index, Membership, ReplicaId, Slot
from outlive.wire import decode_batch

Told = tuple[int, bytes]
"""Status and body of an answer."""

DONE = 200
"""The status of a write that has changed the state."""

SERVED = frozenset({DONE, 201, 500})
"""Statuses of the writes whose index a later read has to show. A replay may leave out those with any other."""

UNCLEAR = b'"bad_upstream"'
"""Stands in the answer to a write of which the service may have executed anything."""


def number_of(command: Command) -> int:
    """Return the number of a client's write."""
    return int(command.body) if command.body.isdigit() else -1


class Invariants:
    """Everything a run must never do. The world reports what happens; whatever breaks a rule raises `Violation`."""

    def __init__(self, founding: Membership, rules: RulesFactory) -> None:
        self.records: dict[ReplicaId, Record] = {}
        self.chosen: dict[Slot, Batch] = {}
        """The one value of each slot that was ever delivered; there are no gaps."""
        self.chosen_by: dict[Slot, Ballot] = {}
        """A ballot by which the value was chosen at the latest."""
        self.memberships: list[tuple[Slot, Membership]] = [(0, founding)]
        """Each with the slot it was chosen in."""
        self.delivered: dict[ReplicaId, Slot] = {}
        """How far each process has delivered."""
        self.executed: set[int] = set()
        """Writes that some copy of the service has executed."""
        self.snapshots = 0
        """Those that became durable, taken or fetched."""
        self.installs = 0
        self._ends: list[Index] = [0]
        """The last index of each chosen slot."""
        self._submitted: set[int] = set()
        self._told: dict[int, tuple[Index, Told]] = {}
        """What clients were told of their writes, and of which place."""
        self._shown: set[bytes] = set()
        """Digests of the states that clients have read."""
        self._refused: set[tuple[ReplicaId, bool]] = set()
        """Changes that were asked for once and refused: the replica, and whether it was to come."""
        self.observed: Index = 0
        """The furthest place that an answered call has shown to a client."""
        self.served: Index = 0
        """The furthest that the service itself has answered from."""
        self._leaders: dict[Ballot, tuple[ReplicaId, int]] = {}
        self._rules = rules(self)
        self.on_send = self._rules.on_send
        """Judges a message at the moment it leaves a replica."""

    @property
    def elections(self) -> int:
        """How many ballots had a leader."""
        return len(self._leaders)

    @property
    def last_index(self) -> Index:
        """Of the last command that was chosen."""
        return self._ends[-1]

    @property
    def membership(self) -> Membership:
        """The last that was chosen."""
        return self.memberships[-1][1]

    def membership_at(self, slot: Slot) -> Membership:
        """Return the last membership chosen before `slot`."""
        return next(membership for chosen_in, membership in reversed(self.memberships) if chosen_in < max(slot, 1))

    # --- the disk ----------------------------------------------------------------------------------------------------

    def on_persist(self, replica: ReplicaId, persist: Persist) -> None:
        """Judge a Persist that is about to become durable."""
        record = self.records[replica]
        require(persist.promised >= record.promised, "promises are kept", "replica", replica, record.promised, persist)
        require(persist.chosen >= record.chosen, "the chosen prefix never shrinks", "replica", replica, persist)
        self._rules.on_persist(replica, record, persist)
        self._judge_prefix(replica, record, persist)
        if persist.membership is not None:
            # A joiner knows no members before it has come to the first change.
            known = not persist.membership.members or self.membership_at(persist.chosen + 1) == persist.membership
            require(known, "the membership kept is that of the prefix", "replica", replica, persist)
        if persist.base is not None:
            require(persist.base.slot <= persist.chosen, "only the chosen is trimmed", "replica", replica, persist)
        record.apply(persist)

    def _judge_prefix(self, replica: ReplicaId, record: Record, persist: Persist) -> None:
        votes = dict(persist.votes)
        for slot in range(max(record.chosen, record.installed) + 1, persist.chosen + 1):
            vote = votes.get(slot) or record.votes.get(slot)
            kept = vote is not None and vote.batch == self.chosen.get(slot)
            require(kept, "the chosen prefix is on disk", "replica", replica, "slot", slot, vote)

    # --- leaders and deliveries --------------------------------------------------------------------------------------

    def on_leader(self, replica: ReplicaId, life: int, ballot: Ballot) -> None:
        """Judge that `replica`, in its `life`, says it leads `ballot`."""
        first = self._leaders.setdefault(ballot, (replica, life))
        require(
            first == (replica, life), "one leader per ballot", ballot, "replica", replica, "life", life, "before", first
        )

    def on_boot(self, replica: ReplicaId, image: Image) -> None:
        """Take down that a process starts, and with it what it need not be told again."""
        self.records.setdefault(replica, Record())
        self.delivered[replica] = image.chosen

    def on_deliver(self, replica: ReplicaId, slot: Slot, batch: Batch) -> None:
        """Judge a delivery."""
        delivered = self.delivered[replica]
        self.delivered[replica] = slot
        require(slot == delivered + 1, "deliveries have no gaps", "replica", replica, "slot", slot, "after", delivered)
        known = self.chosen.get(slot)
        if known is None:
            self._choose(replica, slot, batch)
        else:
            require(known == batch, "one value per slot", "replica", replica, "slot", slot, batch, "before", known)

    def _choose(self, replica: ReplicaId, slot: Slot, batch: Batch) -> None:
        holding = [holder for holder, record in self.records.items() if record.holds(slot, batch)]
        durable = any(is_quorum(holding, membership.voters) for membership in self._rules.electorates(slot))
        where = ("replica", replica, "slot", slot, batch)
        require(durable, "deliveries are durable at a quorum", *where, "on the disks of", holding)
        self._judge_commands(slot, batch)
        self._ends.append(self._ends[-1] + batch.size)
        self.chosen[slot] = batch
        self.chosen_by[slot] = self._rules.on_choose(slot, [self.records[holder] for holder in holding])
        membership = Membership.of(batch)
        if membership is not None:
            self._change(slot, membership)

    def _judge_commands(self, slot: Slot, batch: Batch) -> None:
        try:
            commands = decode_batch(batch)
        except Broken as error:
            raise Violation("batches are whole", f"slot {slot}: {error}") from error
        for command in commands:
            known = command.is_note or number_of(command) in self._submitted
            require(known, "nothing is invented", "slot", slot, command)

    # --- members -----------------------------------------------------------------------------------------------------

    def _change(self, slot: Slot, new: Membership) -> None:
        """Judge a membership that was just chosen."""
        old = self.membership
        came, went = set(new.members) - set(old.members), set(old.members) - set(new.members)
        voters_differ = set(old.voters) ^ set(new.voters)
        lawful = new.version == old.version + 1 and len(voters_differ) <= 1 and len(came) + len(went) <= 1
        require(lawful, "one change at a time", "slot", slot, new, "after", old)
        require(all(one > old.last_id for one in came), "ids are never given again", "slot", slot, new, "after", old)
        require(new.last_id >= max((old.last_id, *new.members)), "ids are never given again", "slot", slot, new)
        require(bool(new.voters), "somebody votes", "slot", slot, new)
        refused = self._refused & ({(one, True) for one in came} | {(one, False) for one in went})
        require(not refused, "refused changes do not happen", "slot", slot, new, refused)
        self.memberships.append((slot, new))
        self._judge_holders(new)

    def _judge_holders(self, membership: Membership) -> None:
        """Judge whether any quorum from here on includes somebody who has each chosen value."""
        for slot, batch in self.chosen.items():
            lacking = [voter for voter in membership.voters if not self._holds(voter, slot, batch)]
            kept = not is_quorum(lacking, membership.voters)
            require(kept, "every quorum holds what is chosen", "slot", slot, "is lacking at", lacking, membership)

    def _holds(self, replica: ReplicaId, slot: Slot, batch: Batch) -> bool:
        record = self.records.get(replica)
        return record is not None and record.holds(slot, batch)

    def on_change_asked(self, replica: ReplicaId, comes: bool) -> None:
        """Take down that a change is asked for (again)."""
        self._refused.discard((replica, comes))

    def on_change_refused(self, replica: ReplicaId, comes: bool) -> None:
        """Take down that the only request for a change was refused."""
        self._refused.add((replica, comes))

    def on_unlawful(self, change: object, refusal: str) -> None:
        """Judge the answer to a change that must be refused."""
        require(bool(refusal), "unlawful changes are refused", change)

    # --- snapshots ---------------------------------------------------------------------------------------------------

    def on_snapshot(self, replica: ReplicaId, facts: Facts) -> None:
        """Judge a snapshot that has become durable."""
        self.snapshots += 1
        base = facts.base
        where = ("replica", replica, "slot", base.slot)
        counted = base.slot < len(self._ends) and self._ends[base.slot] == base.index
        require(counted, "snapshots know their place", *where, base)
        known = self.membership_at(base.slot + 1) == facts.membership
        require(known, "snapshots hold the membership", *where, facts.membership)

    def on_install(self, replica: ReplicaId, base: Base) -> None:
        """Judge that a snapshot takes the place of the deliveries up to its base."""
        require(base.slot > self.delivered[replica], "deliveries have no gaps", "replica", replica, base)
        record = self.records[replica]
        self.delivered[replica] = record.installed = base.slot
        record.votes = {slot: vote for slot, vote in record.votes.items() if slot > base.slot}
        self.installs += 1

    # --- clients -----------------------------------------------------------------------------------------------------

    def on_submitted(self, number: int) -> None:
        """Take down that a client has called."""
        self._submitted.add(number)

    def on_written(self, number: int, index: Index, told: Told, served: Index) -> None:
        """Take down what a client was told of its write, which it asked for when clients had been `served`."""
        require(index > served, "writes are linearizable", "write", number, "is at", index, "after", served, "was seen")
        self._told[number] = index, told
        self.observed = max(self.observed, index)
        self.served = max(self.served, index if told[0] in SERVED else 0)

    def on_read(self, served: Index, index: Index, digest: bytes) -> None:
        """Judge a read that shows the state as of `index`, and was asked for when clients had been `served`."""
        require(index >= served, "reads are linearizable", "a client sees", index, "after", served, "was seen")
        self.observed, self.served = max(self.observed, index), max(self.served, index)
        self._shown.add(digest)

    def on_barrier(self, replica: ReplicaId, observed: Index, slot: Slot) -> None:
        """Judge a read barrier that was asked for when clients had seen `observed`."""
        new = self._ends[min(slot, len(self._ends) - 1)] >= observed
        require(new, "reads are linearizable", "replica", replica, "may read at", slot, "clients saw", observed)

    # --- the end -----------------------------------------------------------------------------------------------------

    def on_end(self, images: dict[ReplicaId, Image]) -> None:
        """Judge the disks of the members of a cluster that has come to rest."""
        require(bool(self.executed), "something is executed", "no command was")
        for replica, image in images.items():
            log = {slot: image.votes[slot].batch for slot in self.chosen if slot in image.votes}
            expected = {slot: batch for slot, batch in self.chosen.items() if slot > image.base.slot}
            require(log == expected, "logs end equal", "replica", replica, "has", len(log), "of", len(expected))

    def on_histories(self, copies: Mapping[ReplicaId, list[int]]) -> None:
        """Judge the writes that the copies of the service hold at the end: clients were never shown anything else."""
        executed = next(iter(copies.values()))
        require(all(each == executed for each in copies.values()), "copies end equal", copies)
        places = {number: place for place, number in enumerate(executed, 1)}
        require(len(places) == len(executed), "each write is in once", executed)
        for number, (index, told) in self._told.items():
            status, body = told
            place = places.get(number)
            kept = UNCLEAR in body or (body.rstrip() == b"%d" % place if place else status != DONE)
            require(kept, "answers are those of the history", "write", number, "at", index, told, "is", place)
        order = [number for _, number in sorted((index, number) for number, (index, _) in self._told.items())]
        known = [places[number] for number in order if number in places]
        require(known == sorted(known), "the history has the order of the log", known)
        lost = self._shown - set(digests(executed))
        require(not lost, "reads show states of the history", len(lost), "others were shown")


def digests(executed: Iterable[int]) -> Iterator[bytes]:
    """Yield the digest of a service's state before the first of these writes, and after each."""
    digest = b""
    yield digest
    for number in executed:
        digest = next_digest(digest, number)
        yield digest


def next_digest(digest: bytes, number: int) -> bytes:
    """Return the digest of a state after one more write."""
    return blake2b(b"%b%d" % (digest, number), digest_size=8).digest()
