"""What survives: transactions are whole or gone, in order."""

import asyncio
import random

import pytest

from outlive.consensus.core import Persist
from outlive.errors import Broken, StorageBroken
from outlive.sim.clock import TICK, UNITS_PER_SECOND, Clock
from outlive.sim.disk import SLOW_TICKS_MAX, Disk, Image
from outlive.sim.loop import Loop
from outlive.sim.swarm import Fault, Faults
from outlive.storage.room import Room
from outlive.types import NO_BALLOT, Ballot, Base, Batch, ReplicaId, Vote, founding

B1 = Ballot(1, ReplicaId(1))
COMMIT = (10, 20)


def vote(slot: int) -> Vote:
    return Vote(B1, Batch(1, b"%d" % slot))


def persist(seq: int, chosen: int = 0) -> Persist:
    return Persist(seq, B1, [(seq, vote(seq))], chosen)


def connect(loop: Loop, factory: object) -> tuple[asyncio.Transport, asyncio.BaseProtocol]:
    raise ConnectionRefusedError


class Bench:
    """A disk, and a process that writes to it."""

    def __init__(self, seed: int = 1, **rates: float) -> None:
        self.clock = Clock()
        self.faults = Faults(seed, {Fault[name]: rate for name, rate in rates.items()})
        self.disk = Disk(ReplicaId(1), self.clock, random.Random(seed), self.faults, COMMIT)
        self.durable: list[int] = []
        self.broken: list[Broken] = []
        self.loop = Loop(ReplicaId(1), self.clock, random.Random(1), 0.0, connect, self.broken.append)  # type: ignore
        self.loop.happen(self.attach)

    def attach(self) -> None:
        self.disk.attach(self.disk, lambda persist: self.durable.append(persist.seq), self.broken.append)

    def submit(self, *seqs: int) -> None:
        for seq in seqs:
            self.disk.submit(persist(seq))

    def commits(self, count: int) -> None:
        self.clock.run_until(self.clock.now + count * COMMIT[1])


def test_what_waits_behind_a_commit_shares_the_next_one() -> None:
    bench = Bench()
    bench.submit(1, 2, 3)
    assert not bench.disk.idle()
    assert bench.disk.backlog_bytes == 3
    bench.commits(1)
    assert bench.durable == [1]
    assert list(bench.disk.image.votes) == [1]
    bench.commits(1)
    assert bench.durable == [1, 3]
    assert list(bench.disk.image.votes) == [1, 2, 3]
    assert bench.disk.idle()


def test_a_crash_keeps_a_whole_transaction_or_none_of_it() -> None:
    outcomes = set()
    for seed in range(20):
        bench = Bench(seed)
        bench.submit(1, 2, 3)
        bench.commits(1)  # 2 and 3 are one transaction, under way now
        bench.submit(4)
        bench.disk.crash()
        bench.commits(10)
        assert bench.durable == [1]
        outcomes.add((tuple(bench.disk.image.votes), bench.faults.hits.get(Fault.LOST_WRITE)))
    assert outcomes == {((1,), 3), ((1, 2, 3), 1)}


def test_after_a_crash_the_disk_takes_writes_again() -> None:
    bench = Bench()
    bench.submit(1)
    bench.disk.crash()
    bench.submit(2)
    bench.commits(1)
    assert bench.durable == [2]


def test_a_process_that_died_hears_nothing_of_its_commits() -> None:
    bench = Bench()
    bench.submit(1)
    bench.loop.kill()
    bench.commits(1)
    assert bench.durable == []


def test_a_slow_disk_takes_ticks_and_is_counted() -> None:
    bench = Bench(SLOW_DISK=1.0)
    bench.submit(1)
    bench.clock.run_until(TICK)
    assert bench.durable == []
    assert bench.disk.stalled_seconds() == TICK / UNITS_PER_SECOND
    bench.clock.run_until(SLOW_TICKS_MAX * TICK + COMMIT[1])
    assert bench.durable == [1]
    assert bench.disk.stalled_seconds() == 0
    assert bench.faults.hits[Fault.SLOW_DISK] == 1


def test_an_image_recovers_the_promise_and_the_votes_above_the_chosen_prefix() -> None:
    image = Image()
    assert image.recovered().promised == NO_BALLOT
    for seq in (1, 2, 3):
        image.apply(persist(seq, chosen=2 if seq == 3 else 0))
    recovered = image.recovered()
    assert (recovered.promised, recovered.chosen, list(recovered.votes)) == (B1, 2, [3])
    assert recovered.chosen_ballot == B1


def test_the_judge_sees_each_persist_before_the_image_changes() -> None:
    bench = Bench()
    seen: list[tuple[int, int]] = []
    bench.disk.on_apply = lambda change: seen.append((change.seq, len(bench.disk.image.votes)))
    bench.submit(1, 2, 3)
    bench.commits(2)
    assert seen == [(1, 0), (2, 1), (3, 2)]


def test_votes_are_read_as_far_as_they_are_there() -> None:
    disk = Bench().disk
    disk.commit([persist(seq, chosen=seq) for seq in (1, 2, 3, 5)])
    assert disk.read(1, 9, 1000) == [vote(1), vote(2), vote(3)]
    assert disk.read(1, 9, 0) == [vote(1)]
    assert disk.read(6, 9, 1000) == []
    assert list(disk.counts(1, 3)) == [1, 1, 1]


def test_what_is_damaged_is_refused_until_it_is_repaired() -> None:
    disk = Bench().disk
    disk.commit([persist(seq, chosen=seq) for seq in (1, 2, 3)])
    del disk.image.votes[2]
    disk.image.damaged.add(2)
    disk.open(2)
    assert (disk.life, disk.damaged) == (2, (2,))
    assert disk.read(1, 3, 1000) == [vote(1)]
    with pytest.raises(StorageBroken, match="slot 2 is damaged"):
        disk.read(2, 3, 1000)
    disk.repair(2, vote(2))
    assert disk.damaged == ()
    assert disk.read(2, 3, 1000) == [vote(2), vote(3)]


def test_looks_at_a_full_disk_are_counted() -> None:
    bench = Bench()
    assert bench.disk.room() is Room.OK
    bench.disk.full = Room.LOW
    assert bench.disk.room() is Room.LOW
    assert bench.faults.hits[Fault.DISK_FULL] == 1


# --- bases, memberships, acquaintances -------------------------------------------------------------------------------

MEMBERS = founding({ReplicaId(1): "host1:7000"})


def test_an_image_forgets_what_its_base_stands_for_and_keeps_the_membership() -> None:
    image = Image()
    for seq in (1, 2, 3):
        image.apply(persist(seq))
    image.apply(Persist(4, B1, [], 2, MEMBERS, Base(2, 2, B1)))
    recovered = image.recovered()
    assert (recovered.base, recovered.chosen_ballot, recovered.membership) == (Base(2, 2, B1), B1, MEMBERS)
    assert list(image.votes) == [3]


def test_an_image_drops_what_a_core_cuts_off() -> None:
    image = Image()
    for seq in (1, 2, 3):
        image.apply(persist(seq))
    image.apply(Persist(4, B1, [(2, vote(2))], 0, last=2))
    assert list(image.votes) == [1, 2]


def test_a_failed_commit_is_told_and_nothing_of_it_vouched_for() -> None:
    bench = Bench(COMMIT_ERROR=1.0)
    bench.submit(1)
    bench.commits(1)
    assert [str(error) for error in bench.broken] == ["the disk refuses a commit"]
    assert bench.durable == []
    assert bench.faults.hits[Fault.COMMIT_ERROR] == 1


def test_a_backup_does_not_change_with_its_original() -> None:
    image = Image(store=1)
    backup = image.copied()
    image.apply(persist(1))
    assert (backup.commits, backup.votes) == (0, {})


def test_a_disk_is_believed_if_it_is_no_less_than_it_was_when_it_is_opened() -> None:
    peer, image, other = ReplicaId(1), Image(store=1), Image()
    image.open(1)
    backup = image.copied()
    image.apply(persist(1))
    assert other.believes(peer, image)
    other.meet(peer, image)
    assert other.believes(peer, image)
    image.open(2)
    assert other.believes(peer, image)
    assert not other.believes(peer, Image(store=-1, commits=9))
    backup.open(2)
    backup.apply(persist(1))  # as many commits as were seen, but not the same
    assert not other.believes(peer, backup)
