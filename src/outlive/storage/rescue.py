"""Recovery from a lost majority: makes one stopped replica the whole of its cluster, on purpose only.

No protocol can do this safely. What a majority acknowledged and this replica never heard of is lost, and a replica that
was only thought lost would go on as a cluster of its own. So it is for an operator to say, who has seen the others go
and has taken the survivor that is furthest. What can be done is done:

- The epoch rises, so that a replica that turns out to be alive is refused, and refuses.
- A line that says what is done goes to `audit.jsonl` first, then the epoch rises, then the membership changes, each
  durably. Cut short in between, the replica can neither talk to the old members nor decide alone: rescue it again.
- Votes above the chosen prefix stay, for they may have been chosen: the survivor, being alone, chooses them anew. All
  but changes of membership, which would bring back the members that are lost, and of which nothing else depends: their
  slots become no-ops.
- A snapshot or an image that is further than the log becomes its start, before the survivor's membership is added.
  Otherwise the next start would skip that entry, and answers would wait for ever for the voters that are lost.

Damage is refused: with no peer left there is nothing to repair it with.

This is the log's part. `ops/members_commands.py` then has a copy by requests forget the answers to what it lacks.
"""

import os
from datetime import datetime
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from outlive.consensus.core import Persist, Recovered
from outlive.durable import fsync_path
from outlive.errors import Misuse, StorageBroken
from outlive.storage import Identity
from outlive.storage.identity import claimed_mode
from outlive.storage.lmdb import LmdbStore
from outlive.storage.snapshots import DIRECTORY_NAME, SnapshotStore
from outlive.types import NOOP, Ballot, Base, Membership, ReplicaId, Slot, Vote

AUDIT_NAME = "audit.jsonl"


class Rescued(NamedTuple):
    """What a rescue did, as it stands in the audit file."""

    time: str
    """As the operator's machine told it: ISO 8601."""
    cluster: str
    replica: ReplicaId
    epoch: int
    """From now on."""
    chosen: Slot
    promised: Ballot
    before: Membership
    after: Membership


class Start(NamedTuple):
    """The place in the log that a snapshot or an image stands for."""

    base: Base
    membership: Membership


def rescue(
    directory: Path, identity: Identity, membership: Membership, now: datetime, image: Start | None = None
) -> Rescued:
    """Make the replica in `directory` the only member of its cluster; `membership` is the one it was founded with.

    A copy by files has an `image`, at slot 0 if none is stored.

    Raises `IdentityRefused` if the directory is not this replica's, holds nothing or is in use, `Misuse` if the replica
    is no member, and `StorageBroken` if the log is damaged, the image is missing or the disk refuses.
    """
    store = LmdbStore(directory, identity, claimed_mode(directory))
    try:
        if store.damaged:
            slots = ", ".join(map(str, store.damaged))
            raise StorageBroken(f"{directory}: log is damaged at slot {slots}", "rescue another replica")
        recovered = store.recover()
        start = _next_start(directory, identity, image)
        if image is not None and start is not None and start.base.slot < recovered.base.slot:
            what = f"{directory}: its log starts at slot {recovered.base.slot + 1}, and no image leads there"
            kept = f"if there is none, keep {directory / DIRECTORY_NAME}: the next start deletes what it has fetched"
            raise StorageBroken(what, f"rescue another replica; {kept}")
        if start is not None and not _leads_to(start, recovered):
            recovered = _after(start, recovered)
        before = recovered.membership or membership
        done = Rescued(
            now.isoformat(),
            store.identity.cluster,
            store.identity.replica,
            store.identity.epoch + 1,
            recovered.chosen,
            recovered.promised,
            before,
            _alone(identity.replica, before, recovered),
        )
        _audit(directory, done)
        store.raise_epoch()
        votes = [*_votes(recovered, done.after).items()]
        store.commit([Persist(1, recovered.promised, votes, recovered.chosen, done.after, recovered.base)])
        return done
    finally:
        store.close()


def _next_start(directory: Path, identity: Identity, image: Start | None) -> Start | None:
    """Return what the replica will go on from: its newest snapshot or its image, whichever is further."""
    if image is not None and not image.base.slot:
        return image  # its snapshots may hold an image that it has discarded, so its next start deletes them
    snapshot = SnapshotStore(directory / DIRECTORY_NAME, identity.cluster).newest_at_rest()
    if snapshot is None or (image is not None and image.base.slot >= snapshot.slot):
        return image
    return Start(snapshot.manifest.facts.base, snapshot.manifest.facts.membership)


def _leads_to(start: Start, recovered: Recovered) -> bool:
    """Say whether the log has all slots up to `start`. After a kill, its last slots are only votes."""
    votes = map(recovered.votes.get, range(recovered.chosen + 1, start.base.slot + 1))
    return all(vote and vote.ballot == start.base.ballot and not Membership.of(vote.batch) for vote in votes)


def _after(start: Start, recovered: Recovered) -> Recovered:
    """Return the log as it is once it starts there. No later vote keeps a lower ballot: Raft's never fall."""
    base = start.base
    votes = {
        slot: Vote(max(vote.ballot, base.ballot), vote.batch)
        for slot, vote in recovered.votes.items()
        if slot > base.slot
    }
    membership = max(recovered.membership or start.membership, start.membership, key=lambda one: one.version)
    return Recovered(max(recovered.promised, base.ballot), votes, base.slot, base.ballot, base, membership)


def _alone(survivor: ReplicaId, before: Membership, recovered: Recovered) -> Membership:
    """Return the membership of the survivor alone: the one in force if it is alone already."""
    addresses = tuple((member, address) for member, address in before.addresses if member == survivor)
    if not before.members:
        raise Misuse(f"the store of replica {survivor} is empty", "rescue one that still has its data")
    if survivor not in before.members:
        what = f"replica {survivor} is no member of the cluster as far as its log reaches, where {before.members} are"
        raise Misuse(what, "rescue one that was a voter at the end, or put a backup back")
    if before.members == (survivor,):
        return before
    return Membership(before.version + 1, (survivor,), (), addresses, before.last_id, before.voters)


def _votes(recovered: Recovered, alone: Membership) -> dict[Slot, Vote]:
    """Return the open votes, with a no-op for each change of membership, and after them one for the survivor's own.

    So the log tells of every membership in its turn, and who joins later can follow. A second rescue leaves the first
    one's vote as it is.
    """
    votes = {
        slot: vote if Membership.of(vote.batch) in (None, alone) else Vote(vote.ballot, NOOP)
        for slot, vote in recovered.votes.items()
    }
    if alone == recovered.membership:
        return votes
    last = max(votes, default=recovered.chosen)
    ballot = votes[last].ballot if last in votes else recovered.chosen_ballot
    return votes | {last + 1: Vote(ballot, alone.batch())}


def _audit(directory: Path, done: Rescued) -> None:
    line = msgspec.json.encode(done._asdict() | {"before": _shown(done.before), "after": _shown(done.after)})
    try:
        with (directory / AUDIT_NAME).open("ab") as file:
            file.write(line + b"\n")
            file.flush()
            os.fsync(file.fileno())
        fsync_path(directory)
    except OSError as error:
        raise StorageBroken(f"{directory / AUDIT_NAME}: {error.strerror}", "nothing was changed") from error


def _shown(membership: Membership) -> dict[str, Any]:
    """Return the fields by name: on the wire they go by their places."""
    return msgspec.structs.asdict(membership)
