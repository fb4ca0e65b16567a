"""Restoring: a copy begins with the newest snapshot that can be read, and with the log behind it."""

import asyncio
import resource
import sys
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from tests.replica.copies import Copy, Mesh, bodies
from tests.replica.parts import ALONE, MemoryOrdering, Request, agreeing, batch_of, command, free_address, http, until
from tests.storage.made import CLUSTER, damage, made

from outlive import limits
from outlive.paths import matching
from outlive.protocols.fields import HttpLimits
from outlive.replica.apply import Applier
from outlive.replica.charges import Evidence
from outlive.replica.checkpoints import Checkpoints, Schedule
from outlive.replica.directory_driver import DirectoryDriver
from outlive.replica.notes import Resume, Unrepeatable
from outlive.replica.place import Place
from outlive.replica.processes import processes_of
from outlive.replica.recovery import Recovery
from outlive.replica.restore import TWO_VERSIONS_BACK, Doubt, RestoreFailed, Restorer
from outlive.replica.service import ChildService
from outlive.replica.upstream import Upstream
from outlive.storage.snapshot_file import Snapshot
from outlive.storage.snapshots import SnapshotStore
from outlive.types import Batch, ReplicaId, Slot


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SWEEP_SECONDS", "TICK_SECONDS", "CHECKPOINT_SETTLE_SECONDS", "BACKOFF_SECONDS_MIN"):
        monkeypatch.setattr(limits, name, 0.005)
    monkeypatch.setattr(limits, "SNAPSHOT_TELL_SECONDS", 0.02)


@pytest.fixture
async def copy(tmp_path: Path) -> AsyncIterator[Copy]:
    copy = Copy(1, tmp_path, Mesh())
    yield copy
    await copy.close()


async def test_a_killed_service_comes_back_from_the_snapshot_and_the_log_behind_it(copy: Copy) -> None:
    copy.run()
    copy.deliver(*range(1, 16))
    await copy.has_snapshot(10)
    await copy.ready(15)
    digest, kept = copy.applier.digest, list(copy.keeper.kept)
    await copy.process.kill()
    await until(lambda: not copy.recovery.ready)
    await copy.ready(15)
    assert copy.keeper.bodies() == bodies(11, 15)
    assert (copy.keeper.kept, copy.applier.digest, copy.applier.digest_complete) == (kept, digest, True)


async def test_a_restore_waits_for_a_service_that_still_loads(copy: Copy) -> None:
    refused: list[Request] = []

    async def load(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("PUT /snapshot") and len(refused) < 3:
            refused.append(request)
            writer.write(http(b"", 503))
        else:
            await copy.keeper.serve(request, writer)

    copy.keeper.answer = load
    copy.run()
    copy.deliver(*range(1, 16))
    await copy.has_snapshot(10)
    await copy.ready(15)
    await copy.process.kill()
    await until(lambda: not copy.recovery.ready)
    await copy.ready(15)
    assert (len(refused), copy.process.restarts, copy.keeper.bodies()) == (3, 1, bodies(11, 15))


async def test_requests_that_end_the_service_are_not_blamed_on_its_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "REST_SECONDS", 0.01)
    copy = Copy(1, tmp_path, Mesh(), depth=1)
    last = 16 + limits.RESTORES_MAX
    poison, kills = bodies(16, last), []

    async def end_once_at_each(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body in poison:
            poison.remove(request.body)
            kills.append(asyncio.create_task(copy.process.kill()))
        else:
            await copy.keeper.serve(request, writer)

    copy.keeper.answer = end_once_at_each
    copy.run()
    copy.deliver(*range(1, 16))
    await copy.has_snapshot(10)
    await copy.ready(15)
    copy.deliver(*range(16, last + 1), together=last)
    await copy.ready(last)
    await copy.close()
    assert copy.keeper.bodies() == bodies(11, last)
    assert copy.process.backoff_resets == len(kills), "nor does each cost a longer pause than the one before"


async def test_each_request_that_is_set_aside_resets_the_pause_between_starts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With no other write since the snapshot, the fifth such request in a row stopped all writes for over 10 s."""
    monkeypatch.setattr(limits, "REST_SECONDS", 0.01)
    copy, kills = Copy(1, tmp_path, Mesh(), depth=1, replicas=1), []

    async def end_at_each(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("POST"):
            kills.append(asyncio.create_task(copy.process.kill()))
        else:
            await copy.keeper.serve(request, writer)

    copy.keeper.answer = end_at_each
    copy.run()
    copy.deliver(1, 2, 3)
    await until(lambda: len(copy.applier.sessions.letters) == 3)
    await copy.close()
    assert copy.process.backoff_resets == 3


async def rebuilt_often(directory: Path, last: int, failure: Callable[[bytes, int], int]) -> Copy:
    """Return a copy that was killed after command `last`, and took more starts than its snapshot at 10 may have.

    `failure` is given a write's body and the service's life, and returns its status; 0 if it succeeds.
    """
    copy = Copy(1, directory, Mesh(), depth=1)

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("POST") and (status := failure(request.body, len(copy.process.lives))):
            writer.write(http(b"", status))
        else:
            await copy.keeper.serve(request, writer)

    copy.keeper.answer = answer
    copy.run()
    copy.deliver(*range(1, last + 1))
    await copy.has_snapshot(10)
    await copy.ready(last)
    await copy.process.kill()
    await until(lambda: len(copy.process.lives) > 1 + limits.RESTORES_MAX and copy.recovery.ready)
    await copy.close()
    return copy


async def test_rebuilds_that_leave_failures_out_are_not_blamed_on_the_snapshot(tmp_path: Path) -> None:
    """Each got 500 for a moment, and is refused in a replay."""
    failed = bodies(12, 15)
    copy = await rebuilt_often(tmp_path, 16, lambda body, life: (500 if life == 1 else 404) if body in failed else 0)
    assert copy.keeper.bodies() == [b"11", b"16"]
    assert copy.process.backoff_resets == len(copy.process.lives) - 2


async def test_a_service_that_loads_for_long_does_not_use_up_the_tries_of_its_snapshot(tmp_path: Path) -> None:
    copy = await rebuilt_often(tmp_path, 12, lambda body, life: 503 if 1 < life < 2 + limits.RESTORES_MAX else 0)
    assert copy.keeper.bodies() == bodies(11, 12)


async def test_a_snapshot_found_to_be_no_good_is_left_by_whoever_has_begun_with_it(copy: Copy) -> None:
    """The log says so, and a copy that was away reads that after it has chosen its snapshot."""
    copy.run()
    copy.deliver(*range(1, 16))
    await copy.has_snapshot(10)
    await copy.ready(15)
    start = copy.applier.start

    def learn() -> None:
        copy.applier.start = start  # type: ignore[method-assign]
        start()
        copy.store.ban(1, 15)
        copy.recovery.give_up_start(1, 15)

    copy.applier.start = learn  # type: ignore[method-assign]
    await copy.process.kill()
    await until(lambda: not copy.recovery.ready)
    await copy.ready(15)
    assert copy.keeper.bodies() == bodies(1, 15)


async def test_a_snapshot_that_is_dropped_while_the_service_starts_has_failed_no_restore(copy: Copy) -> None:
    """That would have the next deploy refused."""
    copy.run()
    copy.deliver(*range(1, 16))
    await copy.has_snapshot(10)
    await copy.ready(15)
    start = copy.keeper.start

    async def learn() -> None:
        copy.store.ban(1, 15)
        await start()

    copy.keeper.start = learn  # type: ignore[method-assign]
    await copy.process.kill()
    await until(lambda: len(copy.process.lives) == 3)
    assert not copy.restorer.failure


async def test_a_restarted_sidecar_goes_on_from_its_snapshot(copy: Copy, tmp_path: Path) -> None:
    """With the table of sessions: what was answered before is not executed again."""
    copy.run()
    copy.deliver(*range(1, 16))
    await copy.has_snapshot(10)
    await copy.ready(15)
    await copy.close()
    copy.ordering.trim(copy.ordering.base_at(10))
    again = Copy(1, tmp_path, Mesh(), copy.ordering.log)
    again.ordering.base = copy.ordering.base
    again.run()
    again.deliver(3, 16)
    await again.ready(17)
    assert again.keeper.kept == [*copy.keeper.kept, b"16"]
    assert again.applied[-2].replayed
    assert again.applier.digest_complete
    await again.close()


async def test_a_damaged_snapshot_is_passed_over_for_the_older_one(copy: Copy) -> None:
    copy.run()
    for first in (1, 11):
        copy.deliver(*range(first, first + 10))
        await copy.has_snapshot(first + 9)
    damage(copy.store.held[0].path)
    await copy.process.kill()
    await until(lambda: not copy.recovery.ready)
    await copy.ready(20)
    assert copy.keeper.kept == bodies(1, 20)
    assert copy.keeper.bodies() == bodies(11, 20)


async def test_a_service_that_refuses_its_state_gets_the_one_before_and_then_the_log(copy: Copy) -> None:
    """As one that takes no body above a size, and has outgrown it."""
    copy.run()
    for first in (1, 11):
        copy.deliver(*range(first, first + 10))
        await copy.has_snapshot(first + 9)
    for refused, puts, executed in ((1, 2, []), (2, 3, bodies(11, 20)), (4, 4, bodies(1, 20))):  # each has two tries
        copy.keeper.puts, copy.keeper.refuse_put = 0, refused
        copy.store.reconsider()
        await copy.process.kill()
        await until(lambda: not copy.recovery.ready)
        await copy.ready(20)
        assert (copy.keeper.puts, copy.keeper.bodies()) == (puts, executed)
        assert bool(copy.restorer.failure) == bool(executed), "a single try that fails would have a deploy refused"
        assert copy.keeper.kept == bodies(1, 20)


async def test_the_pause_between_starts_begins_anew_with_each_earlier_snapshot(copy: Copy) -> None:
    """Four snapshots that the service refused kept a copy down for over 30 s. After the last, the pause may grow."""
    made(copy.store, 1, b"1\n1")
    made(copy.store, 2, b"2\n1\n2")
    copy.deliver(1, 2, 3)
    copy.ordering.trim(copy.ordering.base_at(1))
    copy.keeper.refuse_put = 7
    copy.run()
    await copy.ready(3)
    assert copy.process.backoff_resets == 1


async def test_a_read_back_that_breaks_off_once_is_tried_again(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    doubts = [None, Doubt("it was killed", certain=False, unread=True)]
    monkeypatch.setattr(copy.restorer, "_read_back", lambda snapshot: asyncio.sleep(0, doubts.pop()))
    made(copy.store, 2, b"2\n1\n2")
    copy.deliver(1, 2, 3)
    copy.run()
    await copy.ready(3)
    assert (copy.keeper.bodies(), copy.restorer.failure, copy.restorer.unconfirmed) == ([b"3"], "", "")


async def test_a_service_that_refuses_all_there_is_gets_it_until_it_takes_it(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "RESTORES_MAX", 1)  # a restore that fails is none of those
    copy.run()
    copy.deliver(*range(1, 13))
    await copy.has_snapshot(10)
    await copy.ready(12)
    copy.ordering.trim(copy.ordering.base_at(10))
    copy.keeper.refuse_put = 2
    await copy.process.kill()
    await until(lambda: copy.keeper.refuse_put == 0)
    await copy.ready(12)
    assert copy.keeper.puts == 3
    assert len(copy.process.lives) == 4
    assert copy.keeper.kept == bodies(1, 12)


async def test_another_driver_than_the_snapshots_restores_nothing(copy: Copy) -> None:
    made(copy.store, 5, b"state", driver="directory")
    copy.run()
    await until(lambda: len(copy.process.lives) >= 2)
    assert copy.keeper.puts == 0
    assert not copy.recovery.ready


async def test_a_session_table_that_is_nonsense_sets_its_snapshot_aside(copy: Copy) -> None:
    made(copy.store, 3, b"3\n1\n2\n3", [b"\0\0\0\1\xc1"])
    copy.deliver(*range(1, 6))
    copy.run()
    await copy.ready(5)
    assert copy.store.held == ()
    assert copy.keeper.kept == bodies(1, 5)


async def test_a_snapshot_beyond_the_known_order_becomes_its_beginning(tmp_path: Path) -> None:
    """As after a power cut: the snapshot was durable, the end of the log was not yet."""
    log = [batch_of(command(number)) for number in range(1, 31)]
    copy = Copy(1, tmp_path, Mesh(), log)
    copy.ordering.heard = 4
    snapshot = made(copy.store, 20, b"20\n" + b"\n".join(bodies(1, 20)))
    copy.run()
    await copy.ready(30)
    facts = snapshot.manifest.facts
    assert copy.ordering.installed == [(facts.base, facts.membership)]
    assert copy.keeper.kept == bodies(1, 30)
    await copy.close()


# --- directory: a real process over real files -----------------------------------------------------------------------

APPENDS = """
import http.server, os, pathlib
file = pathlib.Path(os.environ["OUTLIVE_STATE_DIR"]) / "lines"
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        with file.open("ab") as lines:
            lines.write(body + b"\\n")
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()
    def log_message(self, *_):
        pass
http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
"""


class Child:
    """A copy in state mode `directory`, whose service is a process of its own."""

    def __init__(self, place: Path, log: list[Batch] | None = None) -> None:
        address = free_address()
        self.lines = place / "state" / "lines"
        env = {"PORT": address.rpartition(":")[2], "OUTLIVE_STATE_DIR": str(place / "state")}
        command_ = (sys.executable, "-c", APPENDS)
        own = Place(state_dir=place / "state")
        self.processes = processes_of(place)
        self.service = ChildService(command_, env, address, lambda: None, own, self.processes)
        self.ordering = MemoryOrdering(log)
        self.lane = Upstream(address, HttpLimits(), 1)
        self.pool = Upstream(address, HttpLimits(), 4)
        self.majority = agreeing(self.ordering)
        self.applier = Applier(self.ordering, self.lane, self.majority, 1, ALONE)
        self.ordering.on_delivered = self.majority.ahead.look
        self.store = SnapshotStore(place / "snapshots", CLUSTER)
        driver = DirectoryDriver(place / "state")
        self.checkpoints = Checkpoints(self.applier, self.store, driver, CLUSTER, Schedule(ReplicaId(1), 10))
        restorer = Restorer(self.store, driver, self.ordering, _nobody)
        self.recovery = Recovery("directory", self.service, self.ordering, self.applier, self.lane, self.pool, restorer)
        self._running = asyncio.create_task(self.recovery.run())

    async def ready(self, index: int) -> None:
        await until(lambda: self.recovery.ready and self.applier.applied >= index)

    async def close(self) -> None:
        self._running.cancel()
        await asyncio.gather(self._running, return_exceptions=True)
        await self.checkpoints.close()
        await self.lane.close()
        await self.pool.close()


async def _nobody(_: Slot) -> None:
    raise AssertionError("nobody has a snapshot")


async def test_a_directory_is_restored_before_each_start_and_never_delivered_into(tmp_path: Path) -> None:
    """A killed process leaves half a write behind; so does one of an earlier sidecar."""
    child = Child(tmp_path)
    child.ordering.deliver(*(batch_of(command(number)) for number in range(1, 16)))
    await child.ready(15)
    await until(lambda: child.store.held)
    child.lines.write_bytes(b"half a wri")
    await asyncio.to_thread(child.processes.kill)
    await until(lambda: not child.recovery.ready)
    await child.ready(15)
    assert child.lines.read_bytes().split() == bodies(1, 15)
    await child.close()
    child.lines.write_bytes(b"half a wri")
    again = Child(tmp_path, child.ordering.log)
    again.ordering.trim(again.ordering.base_at(10))
    await again.ready(15)
    assert again.lines.read_bytes().split() == bodies(1, 15)
    await again.close()


async def test_without_a_snapshot_a_directory_begins_empty(tmp_path: Path) -> None:
    (tmp_path / "state").mkdir()
    (tmp_path / "state" / "lines").write_bytes(b"of an earlier life\n")
    child = Child(tmp_path)
    child.ordering.deliver(batch_of(command(1)))
    await child.ready(1)
    assert child.lines.read_bytes() == b"1\n"
    await child.close()


async def test_a_rebuild_that_the_log_asks_for_during_a_start_is_not_forgotten(copy: Copy, tmp_path: Path) -> None:
    copy.run()
    copy.deliver(*range(1, 11))
    await copy.has_snapshot(10)
    await copy.close()
    for note in (Unrepeatable(ReplicaId(2), 8, b"POST / HTTP/1.1", "the body"), Resume(8)):
        copy.majority.rulings.tell(note)
    await until(lambda: len(copy.ordering.log) == 12)
    again = Copy(1, tmp_path, Mesh(), copy.ordering.log, trimmed=5)
    again.run()
    try:
        await until(lambda: again.recovery.ready)
    finally:
        await again.close()


async def test_a_snapshot_in_slight_doubt_is_used_once_the_earlier_one_has_failed(tmp_path: Path) -> None:
    store, ordering = SnapshotStore(tmp_path, CLUSTER), MemoryOrdering([batch_of(command(n)) for n in range(30)])
    old, new = made(store, 10), made(store, 20)
    ordering.trim(ordering.base_at(10))

    async def read_back(snapshot: Snapshot) -> Doubt:
        return Doubt("it differs", certain=snapshot is old)

    restorer = Restorer(store, DirectoryDriver(tmp_path), ordering, _nobody, read_back)
    for snapshot in (new, old):
        assert await restorer.newest() is snapshot
        with pytest.raises(RestoreFailed):
            await restorer.confirm(snapshot)
    assert await restorer.newest() is new
    await restorer.confirm(new)
    assert restorer.unconfirmed == "it differs"


async def test_a_snapshot_that_can_not_be_opened_for_now_is_waited_for(tmp_path: Path) -> None:
    store, ordering = SnapshotStore(tmp_path, CLUSTER), MemoryOrdering([batch_of(command(n)) for n in range(30)])
    only = made(store, 10)
    ordering.trim(ordering.base_at(10))
    restorer = Restorer(store, DirectoryDriver(tmp_path), ordering, _nobody)
    assert await restorer.newest() is only  # which also starts the thread that needs no descriptor later
    descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)
    with capture_logs() as logs:
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, descriptors[1]))
        try:
            newest = asyncio.create_task(restorer.newest())
            await until(lambda: bool(logs))
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, descriptors)
        assert await newest is only
    assert {entry["event"] for entry in logs} == {"snapshot can't be read now"}, "no peer has to send it"


@pytest.mark.parametrize("version", ["", "new"])
async def test_a_start_from_another_versions_snapshot_is_told(tmp_path: Path, version: str) -> None:
    copy = Copy(1, tmp_path, Mesh())
    copy.run()
    copy.deliver(*range(1, 11))
    await copy.has_snapshot(10)
    copy.restorer.version = version
    assert not copy.restorer.has_migrated
    await copy.restorer.restore(copy.store.held[0])
    assert copy.restorer.has_migrated == bool(version)
    await copy.restorer.newest()
    assert copy.restorer.has_migrated == bool(version), "during a rebuild, the status still warns of that snapshot"
    await copy.close()


async def test_a_snapshot_that_is_dropped_while_it_is_read_back_has_failed_no_restore(tmp_path: Path) -> None:
    store, ordering = SnapshotStore(tmp_path, CLUSTER), MemoryOrdering([batch_of(command(n)) for n in range(30)])

    async def read_back(snapshot: Snapshot) -> Doubt:
        store.ban(10, 10)
        return Doubt("no such file", certain=False)

    restorer = Restorer(store, DirectoryDriver(tmp_path), ordering, _nobody, read_back)
    with pytest.raises(RestoreFailed, match="put aside meanwhile"):
        await restorer.confirm(made(store, 10))
    assert not restorer.failure


@pytest.mark.parametrize("lacking", [False, True])
async def test_a_version_goes_back_past_the_last_one_only_for_what_that_lacks(tmp_path: Path, lacking: bool) -> None:
    """The second version has migrated the first one's state, which the third may not understand."""
    store, ordering = SnapshotStore(tmp_path, CLUSTER), MemoryOrdering([batch_of(command(n)) for n in range(30)])
    old, new = made(store, 10, version="one"), made(store, 20, version="two")
    ordering.trim(ordering.base_at(10))

    async def read_back(snapshot: Snapshot) -> Doubt | None:
        return Doubt("a read differs", certain=False, lacking=lacking) if snapshot is new else None

    restorer = Restorer(store, DirectoryDriver(tmp_path), ordering, _nobody, read_back)
    restorer.version = "three"
    if lacking:
        with pytest.raises(RestoreFailed):
            await restorer.confirm(new)
    assert not restorer.failure  # or the next deploy would be refused, though this version may be mended
    await restorer.confirm(old if lacking else new)
    assert restorer.unconfirmed == (TWO_VERSIONS_BACK if lacking else "a read differs")


async def test_a_version_that_is_rolled_back_to_prefers_its_own_snapshot_to_one_that_it_changes(tmp_path: Path) -> None:
    store, ordering = SnapshotStore(tmp_path, CLUSTER), MemoryOrdering([batch_of(command(n)) for n in range(30)])
    own, new = made(store, 10, version="one"), made(store, 20, version="two")
    ordering.trim(ordering.base_at(10))

    async def read_back(snapshot: Snapshot) -> Doubt | None:
        return Doubt("it adds /Stock", certain=False) if snapshot is new else None

    restorer = Restorer(store, DirectoryDriver(tmp_path), ordering, _nobody, read_back)
    restorer.version = "one"
    with pytest.raises(RestoreFailed):
        await restorer.confirm(new)
    assert await restorer.newest() is own
    await restorer.confirm(own)
    assert not restorer.unconfirmed
    assert (restorer.failure, restorer.rolled_back) == ("", True), "a failure would have the mended deploy refused"
    restorer.version = "three"
    made(store, 15, version="two")
    with pytest.raises(RestoreFailed, match="it adds /Stock; another version took that snapshot"):
        await restorer.confirm(new)


async def test_a_slow_start_keeps_its_snapshot_while_newer_ones_come(tmp_path: Path) -> None:
    store, ordering = SnapshotStore(tmp_path, CLUSTER), MemoryOrdering([batch_of(command(n)) for n in range(50)])
    restorer = Restorer(store, DirectoryDriver(tmp_path), ordering, _nobody)
    snapshot = made(store, 10)
    assert await restorer.newest() is snapshot
    for slot in (20, 30, 40):
        made(store, slot)
    snapshot.verify()
    restorer.note_ready(lambda index: False)
    made(store, 50)
    assert matching(tmp_path, "*") == sorted(one.path for one in store.held[:2])


async def test_a_snapshot_that_rots_after_it_was_chosen_has_failed_no_restore(tmp_path: Path) -> None:
    store, driver = SnapshotStore(tmp_path / "snapshots", CLUSTER), DirectoryDriver(tmp_path / "place")
    restorer = Restorer(store, driver, MemoryOrdering(), _nobody)
    store.require_proofs()
    snapshot = made(store, 10, driver=driver.name)
    damage(snapshot.path)
    with pytest.raises(RestoreFailed, match="put aside meanwhile"):
        await restorer.restore(snapshot)
    assert not restorer.failure


async def test_a_copy_that_catches_up_by_its_first_snapshot_warns_of_nothing(copy: Copy) -> None:
    copy.run()
    await copy.ready()
    with capture_logs() as logs:
        made(copy.store, 20, b"20\n" + b"\n".join(bodies(1, 20)))
        copy.recovery.starter.begin_again()
        copy.deliver(*range(1, 21))
        await until(lambda: copy.restorer.restored_index == 20 and copy.recovery.ready)
    assert [line["log_level"] for line in logs if line["event"] == "service is rebuilt"] == ["info"]
    assert (copy.process.restarts, copy.recovery.catch_ups) == (1, 1)


async def test_a_copy_leaps_to_its_earliest_start_only_once(tmp_path: Path) -> None:
    """A `contract` service may be unable to start there, and would never get to the snapshot in between."""
    store, driver = SnapshotStore(tmp_path / "snapshots", CLUSTER), DirectoryDriver(tmp_path / "place")
    restorer = Restorer(store, driver, MemoryOrdering([batch_of(command(n)) for n in range(30)]), _nobody)
    older, newer = (made(store, slot, driver=driver.name) for slot in (10, 20))
    error, starts = Evidence(24, "POST /", 404), []
    for _ in range(2):
        for _ in range(2):
            restorer.charges.note_error(20, error, is_first=False, is_earliest=False)
        assert not restorer.go_back(error)
        restorer._restores[newer.hash] = limits.RESTORES_MAX
        with pytest.raises(RestoreFailed):
            await restorer.restore(newer)
        starts.append(await restorer.newest())
        restorer.reconsider()
    assert starts == [None, older]
