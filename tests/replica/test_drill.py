"""When a drill takes place and at whom, and what follows from what it finds."""

import asyncio
import re
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from pathlib import Path
from typing import Literal

import pytest
from structlog.testing import capture_logs
from tests.replica.copies import Copy, Mesh
from tests.replica.parts import batch_of, command, no_room, until

from outlive import limits
from outlive.errors import NetworkRefused
from outlive.ops.view import doubts
from outlive.replica import drill
from outlive.replica.difference import IDS, Difference
from outlive.replica.download import Downloader
from outlive.replica.drill import WORKSPACE, Drill, DrillStatistics, Parted, Stage, copied_errors, copied_log
from outlive.replica.drill_verdict import DrillReport
from outlive.replica.transfer import Transfer
from outlive.replica.transfer_messages import Offer
from outlive.replica.trimming import Trimmer
from outlive.storage.snapshot_file import Partial, Snapshot
from outlive.storage.snapshots import SnapshotStore
from outlive.types import Batch, ReplicaId, founding

DISTANCE = 30
PARTED = DrillReport("parted", difference=Difference("/notes/3", "row 1", IDS))


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SWEEP_SECONDS", "TICK_SECONDS", "CHECKPOINT_SETTLE_SECONDS"):
        monkeypatch.setattr(limits, name, 0.002)
    monkeypatch.setattr(limits, "SNAPSHOT_TELL_SECONDS", 0.01)


def errors(first: int, last: int) -> dict[int, int]:
    return {first: 500, last: 503}


class Drilling:
    """A copy with all that trims its log; what its drills find is what the test says."""

    def __init__(self, number: int, directory: Path, mesh: Mesh, log: list[Batch], obstacle: str, size: int) -> None:
        self.copy = Copy(number, directory / "snapshots", mesh, log, entries=DISTANCE, replicas=size)
        self.home = directory / "drill"
        (self.home / "app").mkdir(parents=True)
        self.report: DrillReport | Exception = DrillReport("passed")
        self.seen: list[tuple[list[int], int, int]] = []
        """Of each drill: the indices of its snapshots, and the first and the last of the log it was given."""
        self.parted: list[Parted] = []
        self.meanwhile: Callable[[], None] = lambda: None
        copy = self.copy
        self.obstacle = obstacle
        stage = Stage(self.home, self.perform, lambda: self.obstacle)
        self.drill = Drill(
            copy.store, copy.transfer, copy.ordering, copy.me, lambda: copy.recovery.ready, stage, errors
        )
        self.drill.on_parted = self.parted.append
        copy.checkpoints.on_taken = self.drill.on_checkpoint
        trimmer = Trimmer(copy.ordering, copy.store, lambda: copy.applier.point, copy.transfer.live)
        copy.run()
        self._running = [asyncio.create_task(part.run()) for part in (self.drill, trimmer)]

    async def perform(self) -> DrillReport:
        assert not (self.home / "app").exists(), "what a killed drill has left is gone"
        log = copied_log(self.home / WORKSPACE)
        held = [snapshot.index for snapshot in SnapshotStore(self.home / WORKSPACE, "test").held]
        assert copied_errors(self.home / WORKSPACE) == {held[1] + 1: 500, held[0]: 503}
        self.seen.append((held, log[0].first_index, log[-1].first_index))
        self.meanwhile()
        if isinstance(self.report, Exception):
            raise self.report
        return self.report

    async def close(self) -> None:
        for task in self._running:
            task.cancel()
        await asyncio.gather(*self._running, return_exceptions=True)
        await self.copy.close()


class Cluster:
    """Copies of one log, the first of which leads."""

    def __init__(self, directory: Path, size: int, obstacle: str = "") -> None:
        self.log: list[Batch] = []
        mesh = Mesh()
        self.members = [
            Drilling(number, directory / str(number), mesh, self.log, obstacle, size) for number in range(1, size + 1)
        ]
        for member in self.members[1:]:
            member.copy.ordering.leads = False

    async def goes_on(self, commands: int) -> None:
        """Execute more commands, no faster than the checkpoints that come due are taken."""
        step = DISTANCE // len(self.members)
        for end in range(len(self.log) + step, len(self.log) + commands + step, step):
            self.log += [batch_of(command(number)) for number in range(end - step + 1, end + 1)]
            for member in self.members:
                member.copy.ordering.on_delivered()
                await member.copy.ready(end)
            await until(lambda: self.checkpoints() == len(self.log) // step)
            await asyncio.sleep(2 * limits.SNAPSHOT_TELL_SECONDS)  # a drill looks for them now and then, one by one

    def checkpoints(self) -> int:
        return sum(member.copy.checkpoints.statistics().taken for member in self.members)

    def drilled(self) -> list[Drilling]:
        return [member for member in self.members if member.seen]

    def begins(self) -> list[int]:
        """Return behind which index each log begins."""
        return [member.copy.ordering.base.index for member in self.members]


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    cluster = Cluster(tmp_path, 3)
    yield cluster
    for member in cluster.members:
        await member.close()


@pytest.fixture
async def alone(tmp_path: Path) -> AsyncIterator[Cluster]:
    cluster = Cluster(tmp_path, 1)
    yield cluster
    await cluster.members[0].close()


async def test_followers_drill_for_all_by_the_snapshots_of_each_other(cluster: Cluster) -> None:
    await cluster.goes_on(DISTANCE)  # none has a second snapshot of its own by then
    await until(cluster.drilled)
    (first,) = cluster.drilled()
    (((end, start), begin, last),) = first.seen
    assert begin == start + 1
    assert last >= end
    await until(lambda: first.drill.statistics().result != "none")  # its home is removed first
    assert first.drill.statistics() == ("passed", "", start, end, (), False, {})
    assert first.copy.transfer._choice_to_borrow() is None, "it does not fetch it again"
    assert [snapshot.index for snapshot in first.copy.store.held] == [start], "it never begins with the peer's"
    await cluster.goes_on((limits.DRILL_CHECKPOINTS + 1) * DISTANCE)
    await until(lambda: all(cluster.begins()))
    assert cluster.members[0].seen == [], "it leads"
    assert max(cluster.begins()) <= max(start for member in cluster.members for (_, start), *_ in member.seen)


@pytest.mark.parametrize("comes", [True, False])
@pytest.mark.parametrize("result", ["passed", "unclear"])
async def test_a_peer_that_is_never_the_first_with_a_snapshot_is_waited_for(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, result: Literal["passed", "unclear"], *, comes: bool
) -> None:
    """The leader holds no drills. The followers compared each other for ever, and its copy could part unseen."""
    choose, compared = Transfer._choice_to_borrow, list[ReplicaId]()

    def leader_is_late(transfer: Transfer) -> tuple[ReplicaId, Offer] | None:
        choice = choose(transfer)
        if choice and choice[0] == 1 and not (comes and transfer._borrow_from):
            return None
        compared.extend(choice[:1] if choice else ())
        return choice

    def warnings() -> list[str]:
        drills = (member.drill.statistics()._asdict() for member in cluster.members)
        return doubts([{"name": "", "snapshots": {"drill": one | {"unclear": {}}}} for one in drills])

    for member in cluster.members:
        member.report = DrillReport(result)
    monkeypatch.setattr(Transfer, "_choice_to_borrow", leader_is_late)
    while ReplicaId(1) not in compared and not warnings():
        assert len(cluster.log) < 8 * limits.DRILL_CHECKPOINTS * DISTANCE
        await cluster.goes_on(DISTANCE)
    assert (ReplicaId(1) in compared) == comes
    assert [line.startswith("a drill got no snapshot of r1 ") for line in warnings()] == [True] * (not comes)


async def test_every_log_is_cut_at_the_very_snapshot_that_was_tried(cluster: Cluster) -> None:
    """The others may be above the service's limit for a body. With one lost disk nothing could be restored then."""
    while not all(cluster.begins()) and len(cluster.log) < 4 * limits.DRILL_CHECKPOINTS * DISTANCE:
        await cluster.goes_on(DISTANCE)
    tried = {start for member in cluster.members for (_, start), *_ in member.seen}
    for member, begin in zip(cluster.members, cluster.begins(), strict=True):
        assert begin in tried
        assert begin in [snapshot.index for snapshot in member.copy.store.held]


@pytest.mark.parametrize("under_way", [False, True])
async def test_a_proven_snapshot_that_was_undone_is_not_kept(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, *, under_way: bool
) -> None:
    """The peer that offers it has not read the operator's note yet."""
    leader, may_drill = cluster.members[0].copy, asyncio.Event()
    begin = leader.store.begin
    for member in cluster.members:
        member.drill._ready = may_drill.is_set
    await cluster.goes_on(DISTANCE)

    def undo_and_begin(data: bytes) -> Partial:
        leader.store.ban(1, DISTANCE - 1)
        return begin(data)

    if under_way:
        monkeypatch.setattr(leader.store, "begin", undo_and_begin)
    else:
        leader.store.ban(1, DISTANCE - 1)
    with capture_logs() as logs:
        may_drill.set()
        await until(lambda: leader.store.proven_slot)
        await until(lambda: not under_way or any(line["event"] == "snapshot not fetched" for line in logs))
    assert leader.transfer._choice() is None
    assert [snapshot.index for snapshot in leader.store.held] == [DISTANCE]


@pytest.mark.parametrize("unable", [2, 3])
async def test_one_that_can_hold_no_drill_keeps_nobodys_log_for_ever(cluster: Cluster, unable: int) -> None:
    cluster.members[unable - 1].drill._ready = lambda: False  # its service does not come up
    while not all(cluster.begins()) and len(cluster.log) < 8 * (limits.DRILL_CHECKPOINTS + 1) * DISTANCE:
        await cluster.goes_on(DISTANCE)
    await until(lambda: all(cluster.begins()))


@pytest.mark.parametrize("full", [2, 3])
async def test_no_drill_falls_to_a_replica_with_a_full_disk(cluster: Cluster, full: int) -> None:
    """It would decline, and every log would grow until the next draw."""
    cluster.members[0].copy.ordering.leads = False  # the others here never know who leads
    cluster.members[full - 1].copy.ordering.writable = False
    await until(lambda: all(one.copy.transfer.full() for one in cluster.members if one.copy.me != full))
    for missed in range(8):
        (drawn,) = [one.copy.me for one in cluster.members if one.drill._is_our_turn(missed)]
        assert drawn != full


async def test_without_peers_its_own_next_snapshot_will_do(alone: Cluster) -> None:
    (one,) = alone.members
    await alone.goes_on(DISTANCE)
    assert one.seen == []
    await alone.goes_on(DISTANCE)
    await until(lambda: one.seen)
    assert one.seen == [([60, 30], 31, 60)]
    await until(lambda: alone.begins() == [30])
    await until(lambda: not one.home.exists())


async def test_the_next_comes_some_checkpoints_later_and_the_log_waits_for_it(alone: Cluster) -> None:
    (one,) = alone.members
    await alone.goes_on(2 * DISTANCE)
    await until(lambda: alone.begins() == [30])
    await alone.goes_on((limits.DRILL_CHECKPOINTS - 1) * DISTANCE)
    assert (len(one.seen), alone.begins()) == (1, [30])
    await alone.goes_on(DISTANCE)
    await until(lambda: len(one.seen) == 2)
    await until(lambda: alone.begins()[0] > 30)


@pytest.mark.parametrize("report", [DrillReport("failed", "PUT /snapshot is answered with 413"), PARTED])
async def test_a_drill_that_ends_badly_is_told_and_keeps_the_log(alone: Cluster, report: DrillReport) -> None:
    (one,) = alone.members
    one.report = report
    with capture_logs() as logs:
        await alone.goes_on(2 * DISTANCE)
        await until(lambda: one.seen)
        await alone.goes_on(limits.DRILL_CHECKPOINTS * DISTANCE)
        await until(lambda: len(one.seen) == 2 and one.drill.statistics().compared == one.seen[1][0][0])
    told, *again = [line for line in logs if line["log_level"] == "error"]
    assert len(again) == (report is PARTED), "each parting stops writes anew"
    assert told["event"].endswith("the log is kept")
    assert told["why"] == (report.why or "/notes/3, row 1; the likely cause: random ids")
    assert (one.drill.statistics().result, alone.begins()) == (report.result, [0])
    one.report = DrillReport("passed")
    await alone.goes_on((limits.DRILL_CHECKPOINTS + 1) * DISTANCE)
    await until(lambda: alone.begins()[0] > 0)


async def test_a_drill_that_had_to_go_back_to_an_old_snapshot_is_not_repeated_at_once(cluster: Cluster) -> None:
    one = cluster.members[1]
    for member in cluster.members:
        member.drill._ready = lambda: False
    one.drill._is_our_turn = lambda missed: True  # type: ignore[method-assign]
    await cluster.goes_on(2 * DISTANCE)
    one.copy.store.doubt(one.copy.store.held[0])
    one.drill._taken *= limits.DRILL_CHECKPOINTS  # as if more had been taken, and doubted
    one.report, one.drill._ready = DrillReport("failed", "it lacks a field"), lambda: True
    await until(lambda: one.drill.ended_badly)
    one.drill._forget_covered()
    assert not one.drill._due()


async def test_a_leader_tries_again_where_its_drill_had_failed(cluster: Cluster) -> None:
    """It was a follower then. No other drill clears that failure, which has deploys refused."""
    leader = cluster.members[0]
    leader.drill._statistics = DrillStatistics("failed", "no memory", 0, 0)
    await cluster.goes_on(4 * DISTANCE)
    await until(lambda: not leader.drill.ended_badly)
    assert len(leader.seen) == 1


async def test_a_drill_whose_log_was_cut_waits_for_a_newer_snapshot(alone: Cluster) -> None:
    (one,) = alone.members
    one.drill._ready = lambda: False
    await alone.goes_on(2 * DISTANCE)
    one.drill._taken = [DISTANCE]
    one.copy.ordering.trim(one.copy.ordering.base_at(2 * DISTANCE))
    assert one.drill._due()
    await one.drill._carry_out()
    assert not one.drill._due()


async def test_a_full_disk_is_not_blamed_on_the_service(alone: Cluster) -> None:
    alone.members[0].report = DrillReport("failed", "[Errno 28] No space left on device")
    with capture_logs() as logs:
        await alone.goes_on(2 * DISTANCE)
        await until(lambda: alone.members[0].drill.ended_badly)
    assert [line["hint"] for line in logs if line["log_level"] == "error"] == [drill.FULL_DISK_HINT]


async def test_who_decides_about_writes_is_told_where_states_differ(alone: Cluster) -> None:
    alone.members[0].report = PARTED
    await alone.goes_on(2 * DISTANCE)
    await until(lambda: alone.members[0].parted)
    assert alone.members[0].parted == [Parted(60, "/notes/3, row 1", IDS, equal_until=0, peer=ReplicaId(1))]


@pytest.mark.parametrize("restarted", [True, False])
async def test_copies_that_have_parted_go_back_no_further_than_their_logs_may_start(
    alone: Cluster, restarted: bool
) -> None:
    """There is no snapshot of the proven place here: it is a peer's, or a restart has forgotten that it was proven."""
    (one,) = alone.members
    one.report, ordering = PARTED, one.copy.ordering
    one.meanwhile = lambda: ordering.trim(ordering.base_at(20)) if restarted else one.copy.store.prove(20)
    await alone.goes_on(2 * DISTANCE)
    await until(lambda: one.parted)
    assert one.parted[0].equal_until == 20


def put_off(logs: Sequence[Mapping[str, str]]) -> list[str]:
    return [line["why"] for line in logs if line["event"] == "restore drill put off"]


@pytest.mark.parametrize("report", [DrillReport("passed"), PARTED])
async def test_a_drill_of_what_was_undone_meanwhile_counts_for_nothing(alone: Cluster, report: DrillReport) -> None:
    (one,) = alone.members
    one.report, one.meanwhile = report, lambda: one.copy.store.ban(2 * DISTANCE, 2 * DISTANCE)
    with capture_logs() as logs:
        await alone.goes_on(2 * DISTANCE)
        await until(lambda: put_off(logs))
    assert (one.drill.statistics().result, one.parted, one.copy.store.proven_slot) == ("none", [], 0)


@pytest.mark.parametrize("is_fetched", [False, True])
async def test_a_damaged_snapshot_is_not_held_against_the_service(alone: Cluster, is_fetched: bool) -> None:
    """That would have the next deploy refused."""
    (one,) = alone.members

    def damage() -> None:
        with one.copy.store.held[-1].path.open("r+b") as file:
            file.write(b"damage")
        if is_fetched:
            one.copy.store.is_sound(one.copy.store.held[-1])

    one.report, one.meanwhile = DrillReport("failed", "the snapshot can't be read"), damage
    with capture_logs() as logs:
        await alone.goes_on(2 * DISTANCE)
        await until(lambda: put_off(logs))
    assert (one.drill.statistics().result, [each.index for each in one.copy.store.held]) == ("none", [2 * DISTANCE])


async def test_a_peers_snapshot_does_not_stay_where_a_drill_finds_no_room(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The copy would start from it at its next rebuild, on one peer's word."""
    fetched: list[Snapshot] = []

    def link(home: Path, start: Snapshot, end: Snapshot) -> None:
        fetched.append(end)
        no_room()

    monkeypatch.setattr(drill, "_link_snapshots", link)
    with capture_logs() as logs:
        await cluster.goes_on(DISTANCE)
        await until(lambda: put_off(logs))
    assert not fetched[0].path.exists()


@pytest.fixture
async def slow_fetch(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> asyncio.Event:
    """Have a drill wait for a peer's snapshot, though it has a later one of its own; return what lets that through."""
    monkeypatch.setattr(limits, "PEER_AWAY_SECONDS", 0.3)
    fetch, asked, through = Downloader._manifest, asyncio.Event(), asyncio.Event()

    async def slowly(downloader: Downloader, source: ReplicaId, offer: Offer) -> bytes:
        manifest = await fetch(downloader, source, offer)
        asked.set()
        await through.wait()
        return manifest

    monkeypatch.setattr(Downloader, "_manifest", slowly)
    await cluster.goes_on(DISTANCE)
    await until(asked.is_set)
    since = time.monotonic()
    await cluster.goes_on(DISTANCE)
    await until(lambda: time.monotonic() - since > 2 * limits.PEER_AWAY_SECONDS)
    return through


async def test_a_copy_is_not_compared_with_itself_however_slow_its_peers(
    cluster: Cluster, slow_fetch: asyncio.Event
) -> None:
    """All logs would be cut at its snapshot. If it had lost a write, no copy could get that back."""
    assert not cluster.drilled()
    slow_fetch.set()
    await until(lambda: all(member.copy.store.proven_slot for member in cluster.members))


async def test_a_peers_snapshot_that_comes_too_late_for_its_drill_does_not_stay(
    cluster: Cluster, slow_fetch: asyncio.Event
) -> None:
    (one,) = (member for member in cluster.members if member.copy.store.in_drill)
    one.copy.ordering.membership = founding({one.copy.me: "127.0.0.1:1"})
    await until(lambda: one.seen)
    (((_, start), *_),) = one.seen
    own = {*one.home.parent.glob("snapshots/*")}
    with capture_logs() as logs:
        slow_fetch.set()
        await until(lambda: any(line["event"] == "snapshot fetched" and line["index"] > start for line in logs))
    assert {*one.home.parent.glob("snapshots/*")} == own


async def test_peers_hear_of_a_checkpoint_at_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Where checkpoints come fast, what is told once a second is gone before a drill can ask for it."""
    monkeypatch.setattr(limits, "SNAPSHOT_TELL_SECONDS", 60.0)
    cluster = Cluster(tmp_path, 3)
    copies = [member.copy for member in cluster.members]
    await until(lambda: all(len(copy.transfer.live()) == 2 for copy in copies))
    cluster.log += [batch_of(command(number)) for number in range(1, DISTANCE + 1)]
    for copy in copies:
        copy.ordering.on_delivered()
    await until(lambda: all(sum(map(bool, copy.transfer.live().values())) == 2 for copy in copies))
    for member in cluster.members:
        await member.close()


async def test_the_two_copies_that_differ_are_named(cluster: Cluster) -> None:
    for member in cluster.members:
        member.report = PARTED
    await cluster.goes_on(DISTANCE)
    await until(lambda: any(member.parted for member in cluster.members))
    (one,) = cluster.drilled()
    assert re.search(rf"r{one.copy.me} was compared with r[^{one.copy.me}]:", one.drill.statistics().why)


async def test_states_of_two_versions_may_differ_without_stopping_writes(cluster: Cluster) -> None:
    """Servers get a new version one after the other."""
    for member in cluster.members:
        member.report, member.copy.checkpoints.version = PARTED, f"v{member.copy.me}"
    with capture_logs() as logs:
        await cluster.goes_on(DISTANCE)
        await until(lambda: put_off(logs))
    assert "another version" in put_off(logs)[0]
    assert not any(member.parted for member in cluster.members)


async def test_a_difference_that_is_unclear_neither_stops_writes_nor_cuts_the_log(cluster: Cluster) -> None:
    for member in cluster.members:
        member.report = DrillReport("unclear", "it was restarted")
    with capture_logs() as logs:
        await cluster.goes_on(DISTANCE)
        await until(lambda: put_off(logs))
    assert "it was restarted" in put_off(logs)[0]
    assert not any(member.parted or member.copy.store.proven_slot for member in cluster.members)


async def test_a_difference_that_stays_unclear_is_shown_until_that_peer_is_compared(tmp_path: Path) -> None:
    """Drills with the third copy may pass meanwhile, and all would look well."""
    cluster = Cluster(tmp_path, 2)
    try:
        for report, shown in ((DrillReport("unclear", "it was restarted"), True), (DrillReport("passed"), False)):
            for member in cluster.members:
                member.report = report
            async with asyncio.timeout(60):
                while any(member.drill.statistics().unclear for member in cluster.members) != shown:
                    await cluster.goes_on(DISTANCE)
    finally:
        for member in cluster.members:
            await member.close()


async def test_a_copy_that_may_start_no_second_one_trusts_its_snapshots_and_proves_none(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, 3, "its state is elsewhere")
    one, *others = cluster.members
    for member in others:
        member.obstacle, member.report = "", DrillReport("failed", "refused")
    await cluster.goes_on(3 * DISTANCE)
    await until(lambda: cluster.begins()[0])
    assert (one.drill.statistics()[:2], one.seen) == (("off", "its state is elsewhere"), [])
    assert [member.copy.store.proven_slot for member in others] == [0, 0]
    for member in cluster.members:
        await member.close()


async def test_an_obstacle_that_comes_later_stops_no_drill(alone: Cluster) -> None:
    """The service has lost its files."""
    (one,) = alone.members
    await alone.goes_on(DISTANCE)
    one.obstacle = "its directory is empty"
    await alone.goes_on(DISTANCE)
    await until(lambda: one.drill.statistics().result == "passed")


async def test_what_was_put_off_waits_for_a_newer_snapshot(cluster: Cluster) -> None:
    """Where memory runs out, the next one would be killed too, and the one after that."""
    for member in cluster.members:
        member.report = ChildProcessError("killed")
    await cluster.goes_on(3 * DISTANCE)
    begun_with = [start for member in cluster.members for (_, start), *_ in member.seen]
    assert len({*begun_with}) == len(begun_with) > 1


@pytest.mark.parametrize("error", [NetworkRefused("too few free ports"), ChildProcessError("killed")])
async def test_a_drill_that_can_not_take_place_now_does_so_later(alone: Cluster, error: Exception) -> None:
    (one,) = alone.members
    one.report = error
    await alone.goes_on(2 * DISTANCE)
    await until(lambda: one.seen)
    await until(lambda: not one.home.exists())
    assert not one.drill.ended_badly
    one.report = DrillReport("passed")
    await alone.goes_on(2 * DISTANCE)
    await until(lambda: alone.begins()[0] > 0)
