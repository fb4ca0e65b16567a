"""Checkpoints: at places told by the log, between two commands, of a service that is left alone meanwhile."""

import asyncio
import inspect
import itertools
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from structlog.testing import capture_logs
from tests.replica.copies import Copy, Mesh, bodies
from tests.replica.parts import Request, batch_of, call, command, no_room, until
from tests.storage.made import made

from outlive import limits
from outlive.errors import Misbehaviour
from outlive.replica import kept_ledger
from outlive.replica.apply import Applied, Mark
from outlive.replica.checkpoints import Draft, Schedule
from outlive.replica.drivers import Sink
from outlive.replica.kept_ledger import KeptLedger
from outlive.replica.retrials import Retrial
from outlive.replica.samples import Samples
from outlive.replica.sessions import SessionTable
from outlive.storage.snapshot_file import Snapshot
from outlive.types import Batch, Membership, ReplicaId, founding

FAR = 1 << 60


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SWEEP_SECONDS", "TICK_SECONDS", "CHECKPOINT_SETTLE_SECONDS"):
        monkeypatch.setattr(limits, name, 0.005)


# --- when ------------------------------------------------------------------------------------------------------------


def members(count: int) -> Membership:
    return founding({ReplicaId(number): "" for number in range(1, count + 1)})


def due(schedule: Schedule, count: int, voters: int) -> list[int]:
    """Return the indices at which checkpoints are due, if every batch holds one command of 7 bytes."""
    marks = itertools.pairwise(Mark(number, 7 * number) for number in range(count + 1))
    return [after.commands for before, after in marks if schedule.due(before, after, members(voters))]


def test_replicas_take_turns() -> None:
    assert due(Schedule(ReplicaId(1), 30, FAR), 100, 3) == [30, 60, 90]
    assert due(Schedule(ReplicaId(2), 30, FAR), 100, 3) == [10, 40, 70, 100]
    assert due(Schedule(ReplicaId(3), 30, FAR), 100, 3) == [20, 50, 80]


def test_they_take_turns_by_bytes_too() -> None:
    indices = [due(Schedule(ReplicaId(me), FAR, 210), 100, 3) for me in (1, 2, 3)]
    assert indices == [[30, 60, 90], [10, 40, 70, 100], [20, 50, 80]]


def test_a_replica_that_is_no_member_takes_none() -> None:
    assert due(Schedule(ReplicaId(4), 10, FAR), 100, 3) == []


@given(st.lists(st.integers(1, 50), min_size=1), st.integers(1, 60), st.integers(1, 9), st.data())
def test_however_commands_are_batched_one_is_due_in_every_distance(
    sizes: list[int], every: int, voters: int, data: st.DataObject
) -> None:
    schedule = Schedule(ReplicaId(data.draw(st.integers(1, voters))), every, FAR)
    ends = [Mark(end, 0) for end in itertools.accumulate(sizes, initial=0)]
    last = 0
    for before, after in itertools.pairwise(ends):
        if schedule.due(before, after, members(voters)):
            last = after.commands
        else:
            assert after.commands - last < 2 * every + max(sizes)


# --- taking one ------------------------------------------------------------------------------------------------------


@pytest.fixture
async def copy(tmp_path: Path) -> AsyncIterator[Copy]:
    copy = Copy(1, tmp_path, Mesh())
    yield copy
    await copy.close()


async def test_a_snapshot_holds_what_was_applied_up_to_its_index(copy: Copy) -> None:
    copy.run()
    for first in (1, 11, 21):
        copy.deliver(*range(first, first + 10))
        await copy.has_snapshot(first + 9)
    copy.deliver(*range(31, 36))
    snapshot = copy.store.newest_sound()
    assert snapshot is not None
    assert b"".join(snapshot.service()).split(b"\n") == [b"30", *bodies(1, 30)]
    assert len(SessionTable.load(snapshot.sessions())) == 30
    facts = snapshot.manifest.facts
    assert (facts.base.slot, facts.base.index, facts.membership) == (30, 30, copy.ordering.membership)
    assert facts.log_bytes == sum(len(batch.payload) for batch in copy.ordering.log[:30])
    await copy.ready(35)


async def test_the_ledger_on_disk_is_agreed_as_far_as_a_snapshot(copy: Copy) -> None:
    """Or a start from that snapshot would drop all answers before it."""
    copy.run()
    copy.deliver(*range(1, 11))
    await copy.has_snapshot(10)
    ledger = copy.majority.agreement._ledger
    assert KeptLedger(ledger._path, ledger.kind, first_life=False).agreed_at_start == 10


async def test_any_number_may_be_skipped_among_commands_that_the_service_does_not_get(copy: Copy) -> None:
    """Each one used to deepen the stack, since no call to the service lay between them."""
    depths = set()

    def skip(stretch: int) -> None:
        depths.add(len(inspect.stack(0)))
        copy.applier.resume(stretch)

    copy.applier.due, copy.applier.on_quiet = lambda before, after: True, skip
    copy.ordering.log += [batch_of(command(1)) for _ in range(50)]
    copy.run()
    await copy.ready(50)
    assert 0 < len(depths) < 5


async def test_a_checkpoint_waits_for_the_end_of_its_batch(copy: Copy) -> None:
    taken: list[int] = []
    copy.run()
    for first, last in ((1, 14), (15, 21), (22, 35)):
        copy.deliver(*range(first, last + 1), together=7)
        await copy.has_snapshot(last)
        await until(lambda: copy.checkpoints.statistics().taken == len(taken) + 1)
        taken.append(copy.store.held[0].index)
    assert taken == [14, 21, 35]


async def test_a_change_of_members_is_in_the_snapshot(copy: Copy) -> None:
    copy.run()
    new = Membership(1, copy.ordering.membership.voters, (ReplicaId(4),), (), ReplicaId(4))
    copy.deliver(*range(1, 6))
    copy.ordering.deliver(new.batch())
    copy.deliver(*range(6, 11))
    await copy.has_snapshot(10)
    assert copy.store.held[0].manifest.facts.membership == new
    assert copy.store.held[0].slot == 11


class Gate:
    """A driver that stops in the middle of a capture until it is let go, or fails."""

    name = "gate"
    offline = False

    def __init__(self) -> None:
        self.entered = threading.Event()
        self.open = threading.Event()
        self.fails: Exception | None = None
        self.during: Callable[[], None] = lambda: None

    def capture(self, sink: Sink) -> None:
        self.entered.set()
        assert self.open.wait(20)
        if self.fails is not None:
            raise self.fails
        sink.write(b"state")

    def restore(self, size: int, pieces: Iterator[bytes]) -> None:
        b"".join(pieces)


@pytest.fixture
def gate() -> Iterator[Gate]:
    gate = Gate()
    yield gate
    gate.open.set()


@pytest.fixture
async def gated(tmp_path: Path, gate: Gate) -> AsyncIterator[Copy]:
    copy = Copy(1, tmp_path, Mesh(), driver=gate, depth=8)
    yield copy
    gate.open.set()
    await copy.close()


async def test_nothing_goes_to_the_service_while_its_state_is_taken(gated: Copy, gate: Gate) -> None:
    gated.run()
    gated.deliver(*range(1, 16))
    await until(gate.entered.is_set)
    gated.deliver(*range(16, 19))
    await asyncio.sleep(0)
    assert gated.keeper.bodies() == bodies(1, 10)
    assert (gated.applier.in_flight, gated.applier.applied) == (0, 10)
    gate.open.set()
    await gated.ready(18)
    assert gated.keeper.bodies() == bodies(1, 18)
    await gated.has_snapshot(10)
    assert len(SessionTable.load(gated.store.held[0].sessions())) == 10


async def test_none_is_taken_among_commands_that_are_answered_anew(gated: Copy, gate: Gate) -> None:
    gate.open.set()
    gated.run()
    await gated.ready(0)
    gated.applier.majority.rulings.retrials[15] = Retrial(5, 15, 0)
    gated.deliver(*range(1, 15))
    await gated.ready(14)
    assert not gate.entered.is_set()
    gated.deliver(*range(15, 21))
    await gated.has_snapshot(20)


async def test_an_answer_that_leads_to_a_call_does_not_disturb_it(gated: Copy, gate: Gate) -> None:
    """What is proposed from within `on_applied` may be delivered at once."""

    def propose_another(applied: Applied) -> None:
        if applied.index == 10:
            gated.ordering.propose(batch_of(command(99)))

    gated.ordering.at_once = True
    gated.applier.on_applied = propose_another
    gated.run()
    gated.deliver(*range(1, 11))
    await until(gate.entered.is_set)
    assert gated.keeper.bodies() == bodies(1, 10)
    gate.open.set()
    await gated.ready(11)


@pytest.mark.parametrize("why", [Misbehaviour("no state today"), OSError(28, "No space left on device")])
async def test_a_checkpoint_that_fails_holds_nobody_up(gated: Copy, gate: Gate, why: Exception) -> None:
    gate.fails = why
    gate.open.set()
    gated.run()
    gated.deliver(*range(1, 16))
    await gated.ready(15)
    await until(lambda: gated.checkpoints.statistics().failed == 1)
    assert gated.checkpoints.statistics().why_failed == str(why)
    assert 0 < gated.checkpoints.gave_up_at <= asyncio.get_running_loop().time()
    gate.fails = None
    gated.deliver(*range(16, 31))
    await gated.has_snapshot(20)
    assert gated.checkpoints.statistics().taken >= 1
    assert not gated.checkpoints.statistics().why_failed


async def test_a_sample_read_that_runs_out_of_time_is_named_and_may_still_hold_a_lock(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else the next write that waits for that lock is set aside without a trial."""

    async def serve(request: Request, writer: asyncio.StreamWriter) -> None:
        if not request.line.startswith("GET /report"):
            await copy.keeper.serve(request, writer)

    monkeypatch.setattr(limits, "SAMPLE_SECONDS_MAX", 0.05)
    copy.keeper.answer, began_at = serve, asyncio.get_running_loop().time()
    copy.checkpoints.samples = Samples(copy.keeper.address)
    copy.checkpoints.samples.hear([b"GET /report?secret HTTP/1.1\r\nHost: app\r\n"])
    with capture_logs() as logs:
        copy.run()
        copy.deliver(*range(1, 16))
        await copy.has_snapshot(10)
    assert copy.checkpoints.gave_up_at > began_at
    assert [line["request"] for line in logs if "sample read" in line["event"]] == ["GET /report"]


async def test_an_export_that_ends_the_service_is_asked_for_ever_less_and_in_no_replay(copy: Copy) -> None:
    asked_at: list[int] = []
    kills: list[asyncio.Task[None]] = []

    async def serve(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("GET /snapshot"):
            asked_at.append(len(copy.keeper.kept))
            kills.append(asyncio.create_task(copy.process.kill()))  # which waits for this handler
        else:
            await copy.keeper.serve(request, writer)

    copy.keeper.answer = serve
    copy.deliver(*range(1, 36))
    copy.run()
    await copy.ready(35)
    assert asked_at == [10]
    for last in range(45, 126, 10):
        copy.deliver(*range(last - 9, last + 1))
        await copy.ready(last)
    assert asked_at == [10, 40, 60, 100]
    assert copy.keeper.kept == bodies(1, 125)


async def test_none_is_kept_whose_answers_are_not_on_disk(
    gated: Copy, gate: Gate, monkeypatch: pytest.MonkeyPatch
) -> None:
    gated.run()
    gated.deliver(*range(1, 11))
    await until(gate.entered.is_set)
    monkeypatch.setattr(kept_ledger, "fsync_path", no_room)
    gate.open.set()
    await until(lambda: any(gated.checkpoints.statistics()[:2]))
    assert (gated.checkpoints.statistics().failed, gated.store.held) == (1, ())


async def test_a_state_that_may_be_anothers_is_thrown_away(gated: Copy, gate: Gate) -> None:
    """The service dies while its state is taken: what was read may be the fresh one's, whose index is another."""
    gated.run()
    gated.deliver(*range(1, 11))
    await until(gate.entered.is_set)
    await gated.process.kill()
    await until(lambda: not gated.recovery.ready)
    await gated.ready(10)
    gate.open.set()
    await until(lambda: not list(gated.store._directory.iterdir()))
    assert gated.checkpoints.statistics()[:3] == (0, 0, 1)
    assert gated.store.held == ()
    gated.deliver(11)
    await gated.ready(11)


async def test_a_rebuild_meanwhile_is_no_failure_of_the_checkpoint(gated: Copy, gate: Gate) -> None:
    gate.fails = Misbehaviour("GET /snapshot of the service fails")
    gated.run()
    gated.deliver(*range(1, 11))
    await until(gate.entered.is_set)
    gated.applier.majority.agreement.withhold(10)
    gate.open.set()
    await until(lambda: not gated.checkpoints.under_way)
    assert not gated.checkpoints.statistics().failed
    assert not gated.checkpoints._respite.leaves_out(gated.applier.stretch + 1, ready=False)


async def test_one_that_comes_due_before_the_last_is_finished_is_left_out(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "CHECKPOINT_SETTLE_SECONDS", 1.0)
    copy.run()
    copy.deliver(*range(1, 36))
    await copy.ready(35)
    await copy.has_snapshot(10)
    assert copy.checkpoints.statistics().skipped == 2
    assert [snapshot.index for snapshot in copy.store.held] == [10]


async def test_reads_are_served_meanwhile(gated: Copy, gate: Gate) -> None:
    gated.run()
    gated.deliver(*range(1, 11))
    await until(gate.entered.is_set)
    answered: asyncio.Future[object] = asyncio.get_running_loop().create_future()
    one = call(method=b"GET", path=b"/")
    gated.pool.call(one.head + b"\r\n", b"GET", answered.set_result)
    async with asyncio.timeout(10):
        assert b"10" in (await answered).body  # type: ignore[attr-defined]
    assert not gate.open.is_set()


async def test_copies_of_one_log_checkpoint_at_different_indices(tmp_path: Path) -> None:
    log: list[Batch] = []
    mesh = Mesh()
    copies = [Copy(number, tmp_path / str(number), mesh, log, entries=30) for number in (1, 2, 3)]
    for copy in copies:
        copy.run()
    log += [batch_of(command(number)) for number in range(1, 32)]
    for copy in copies:
        copy.ordering.on_delivered()
        await copy.has_snapshot(10)
    assert [copy.store.held[0].index for copy in copies] == [30, 10, 20]
    for copy in copies:
        await copy.close()


# --- the last one ----------------------------------------------------------------------------------------------------


async def test_the_last_one_stands_for_the_whole_log(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LAST_CHECKPOINT_QUIET_SECONDS", 0.01)
    copy.run()
    copy.deliver(*range(1, 14))
    await copy.ready(13)
    await copy.has_snapshot(10)
    await copy.checkpoints.take_last(lambda: copy.applier.applied == 13)
    assert copy.store.held[0].index == 13
    copy.deliver(14)
    with capture_logs() as logs:
        await copy.checkpoints.take_last(lambda: True)
    assert [(one["event"], one["index"]) for one in logs] == [("the last snapshot was taken after all writes", 13)]
    assert (copy.applier.applied, copy.store.held[0].index) == (13, 13), "what comes later is for the next start"
    assert copy.checkpoints.statistics().taken == 2


async def test_it_is_said_if_the_time_for_the_last_one_runs_out(copy: Copy) -> None:
    copy.run()
    for last, said in ((10, []), (11, ["no last snapshot was taken in time"])):
        copy.deliver(*range(copy.applier.applied + 1, last + 1))
        await copy.ready(last)
        await copy.has_snapshot(10)
        with capture_logs() as logs:
            copy.checkpoints.give_up_last(last)
        assert [one["event"] for one in logs] == said


async def test_no_last_one_is_missed_if_the_service_only_fails_to_restore_it(copy: Copy) -> None:
    made(copy.store, 10, b"[]")
    copy.store.doubt(copy.store.held[0])
    with capture_logs() as logs:
        copy.checkpoints.give_up_last(10)
    assert not logs


async def test_the_last_one_waits_while_the_log_grows(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LAST_CHECKPOINT_QUIET_SECONDS", 0.01)
    copy.run()
    behind = True
    last = asyncio.create_task(copy.checkpoints.take_last(lambda: not behind))
    for number in range(1, 6):
        copy.deliver(number)
        await copy.ready(number)
    assert not last.done()
    behind = False
    await last
    assert copy.store.held[0].index == 5


async def test_the_state_of_a_service_that_has_replaced_itself_is_thrown_away(gated: Copy, gate: Gate) -> None:
    gated.checkpoints.is_dying = lambda: True
    gate.open.set()
    gated.run()
    gated.deliver(*range(1, 16))
    await gated.ready(15)
    await until(lambda: not gated.checkpoints.under_way)
    assert not gated.store.held


async def test_one_that_is_committed_while_others_are_dropped_goes_too(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    adopt = copy.store.adopt

    def too_late(snapshot: Snapshot) -> None:
        copy.store.ban(5, 15)
        adopt(snapshot)

    monkeypatch.setattr(copy.store, "adopt", too_late)
    copy.run()
    copy.deliver(*range(1, 16))
    await copy.ready(15)
    await until(lambda: not copy.checkpoints.under_way)
    assert not copy.store.held


async def test_one_that_is_taken_while_others_are_dropped_goes_too(gated: Copy, gate: Gate) -> None:
    """It holds a command that an operator has undone, and the rebuild for that may not have begun yet."""
    gated.run()
    gated.deliver(*range(1, 11))
    await until(gate.entered.is_set)
    gated.store.ban(7, 19)
    gate.open.set()
    await until(lambda: not gated.checkpoints.under_way)
    assert not gated.store.held


async def test_a_draft_that_is_just_being_opened_at_the_end_is_removed(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer, opened, go_on = copy.store.writer, threading.Event(), threading.Event()

    def slowly() -> object:
        made = writer()
        opened.set()
        go_on.wait(10)
        return made

    monkeypatch.setattr(copy.store, "writer", slowly)
    copy.run()
    copy.deliver(*range(1, 16))
    await until(opened.is_set)
    asyncio.get_running_loop().call_soon(go_on.set)
    await copy.checkpoints.close()
    assert not [*copy.store._directory.glob("*.new")]


async def test_a_draft_that_can_not_be_opened_hides_no_cancellation(copy: Copy, tmp_path: Path) -> None:
    copy.store._directory = tmp_path / "gone"
    opening = asyncio.create_task(Draft(copy.store).__aenter__())
    await asyncio.sleep(0)
    opening.cancel()
    with pytest.raises(asyncio.CancelledError):
        await opening


async def test_a_draft_that_has_just_failed_at_the_end_is_removed(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    """The thread that is to remove it has not started yet, so the cancellation keeps it from running."""
    loop, go_on, failed = asyncio.get_running_loop(), threading.Event(), asyncio.Event()
    one_thread = ThreadPoolExecutor(1)
    loop.set_default_executor(one_thread)

    def fail(sink: Sink) -> None:
        one_thread.submit(loop.call_soon_threadsafe, failed.set)
        one_thread.submit(go_on.wait, 10)
        raise Misbehaviour("the service has ended")

    monkeypatch.setattr(copy.checkpoints._driver, "capture", fail)
    copy.run()
    copy.deliver(*range(1, 16))
    await failed.wait()
    await copy.ready(15)
    await copy.checkpoints.close()
    go_on.set()
    assert not [*copy.store._directory.glob("*.new")]
