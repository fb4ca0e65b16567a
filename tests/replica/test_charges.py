"""Which wrong answers count against a snapshot, by themselves and at whole copies. `test_recheck.py` has more."""

import asyncio
import itertools
import random
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from tests.replica.copies import Copy, Mesh, bodies
from tests.replica.parts import Request, http, until
from tests.storage.made import CLUSTER, made

from outlive import limits
from outlive.replica.charges import DISPUTE_SECONDS_MAX, SECOND_TRIES_MAX, SIDECARS_MAX, Charge, Charges, Evidence
from outlive.replica.majority import Trouble
from outlive.replica.rebuilds import Rebuilds
from outlive.storage.snapshot_file import Snapshot
from outlive.storage.snapshots import SnapshotStore

NOT_FOUND = Evidence(24, "POST /likes", 404)
FAILED = NOT_FOUND._replace(status=500)
KILLED = Evidence(22, "POST /items", 0)


@pytest.fixture
def snapshot(tmp_path: Path) -> Snapshot:
    return made(SnapshotStore(tmp_path, CLUSTER), 20)


def none_is_void(index: int) -> bool:
    return False


def after_errors(times: int, error: Evidence = NOT_FOUND) -> Charges:
    charges = Charges(lambda: 0.0)
    for _ in range(times):
        charges.note_error(20, error, is_first=error.command == 21, is_earliest=False)
    return charges


@pytest.mark.parametrize(
    ("times", "command", "status", "is_sure"),
    [(1, 24, 404, None), (2, 24, 404, True), (5, 21, 404, False), (5, 24, 429, False)],
)
def test_how_sure_an_error_makes_it(
    snapshot: Snapshot, times: int, command: int, status: int, is_sure: bool | None
) -> None:
    error = Evidence(command, "POST /likes", status)
    charges = after_errors(times, error)
    charges.charge_errors(snapshot)
    assert charges.verdict(10, none_is_void) == (None if is_sure is None else Charge(snapshot, error, is_sure))
    assert charges.verdict(10, none_is_void) is None


def test_errors_count_only_once_their_snapshot_is_given_up() -> None:
    """Else a service that was loading would have its snapshot blamed, when a peer's overtakes it."""
    assert after_errors(4).verdict(30, none_is_void) is None


@pytest.mark.parametrize(("until", "is_blamed"), [(23, True), (24, False)])
def test_errors_count_until_their_snapshot_leads_to_the_right_answer(
    snapshot: Snapshot, until: int, is_blamed: bool
) -> None:
    charges = after_errors(3)
    charges.note_right(20, until)
    charges.charge_errors(snapshot)
    assert (charges.verdict(10, none_is_void) is not None) == is_blamed


@pytest.mark.parametrize(("start", "is_sure"), [(10, True), (20, None), (23, None), (24, False)])
def test_the_verdict_goes_by_the_start_that_got_ready(snapshot: Snapshot, start: int, is_sure: bool | None) -> None:
    charges = Charges(lambda: 0.0)
    charges.charge(snapshot, NOT_FOUND)
    assert charges.verdict(start, none_is_void) == (None if is_sure is None else Charge(snapshot, NOT_FOUND, is_sure))


def test_an_excused_answer_does_not_hide_another(snapshot: Snapshot) -> None:
    charges, other = Charges(lambda: 0.0), Evidence(25, "POST /items", 201)
    charges.charge(snapshot, NOT_FOUND)
    charges.charge(snapshot, other)
    assert charges.verdict(10, lambda index: index == 24) == Charge(snapshot, other, is_sure=True)


@pytest.mark.parametrize(("accidents", "is_sure"), [(1, True), (2, False)])
def test_a_refusal_that_has_not_come_lately_may_have_passed(snapshot: Snapshot, accidents: int, is_sure: bool) -> None:
    charges = after_errors(3)
    for number in range(accidents):
        charges.note_error(20, Evidence(21 + number, "POST /items", 500), is_first=False, is_earliest=False)
    charges.charge_errors(snapshot)
    assert charges.verdict(10, none_is_void) == Charge(snapshot, NOT_FOUND, is_sure)


@pytest.mark.parametrize(("times", "status", "is_sure"), [(1, 404, False), (2, 404, None), (2, 503, True)])
def test_the_same_error_from_the_start_that_got_ready_speaks_for_the_snapshot(
    snapshot: Snapshot, times: int, status: int, is_sure: bool | None
) -> None:
    charges = after_errors(5)
    charges.charge_errors(snapshot)
    for _ in range(times):
        charges.note_error(10, NOT_FOUND._replace(status=status), is_first=False, is_earliest=False)
    assert charges.verdict(10, none_is_void) == (None if is_sure is None else Charge(snapshot, NOT_FOUND, is_sure))


@pytest.mark.parametrize(
    ("command", "status", "is_needed"), [(24, 404, True), (24, 500, True), (24, 503, False), (21, 404, True)]
)
def test_the_log_is_needed_unless_the_service_is_only_busy(command: int, status: int, is_needed: bool) -> None:
    charges = after_errors(1, Evidence(command, "POST /likes", status))
    assert charges.disputed() == (command if is_needed else 0)
    charges.note_right(20, command)
    assert not charges.disputed()


def test_the_log_is_let_go_once_its_earliest_start_fails_alike(snapshot: Snapshot) -> None:
    """A copy that is sick for another reason may heal by a peer's snapshot."""
    charges = after_errors(5)
    assert charges.charge_errors(snapshot)
    for _ in range(2):
        assert charges.disputed(), "once may be an accident"
        charges.note_error(0, NOT_FOUND, is_first=False, is_earliest=True)
    charges.note_error(10, NOT_FOUND, is_first=False, is_earliest=False)
    assert not charges.disputed()


def test_a_copy_that_never_gets_ready_does_not_keep_the_log_for_ever(snapshot: Snapshot) -> None:
    now = 0.0
    charges = Charges(lambda: now)
    charges.charge(snapshot, NOT_FOUND)
    assert charges.disputed()
    now = DISPUTE_SECONDS_MAX
    charges.note_error(10, NOT_FOUND, is_first=False, is_earliest=False)
    assert not charges.disputed()


def test_an_end_of_the_service_is_not_cured_by_the_answer_before_it(snapshot: Snapshot) -> None:
    charges, end = Charges(lambda: 0.0), NOT_FOUND._replace(status=0)
    charges.charge(snapshot, end)
    charges.note_right(20, end.command)
    assert charges.verdict(10, none_is_void) == Charge(snapshot, end, is_sure=True)


def test_ends_before_the_answer_do_not_excuse_those_after_it(snapshot: Snapshot) -> None:
    end = NOT_FOUND._replace(status=0)
    charges = after_errors(2, end)
    charges.note_right(20, end.command)
    charges.charge(snapshot, end)
    assert charges.verdict(10, none_is_void) == Charge(snapshot, end, is_sure=True)


def test_a_dispute_that_is_settled_takes_no_time_from_the_next() -> None:
    now = 0.0
    charges = Charges(lambda: now)
    charges.note_error(20, KILLED, is_first=False, is_earliest=False)
    charges.note_right(20, KILLED.command)
    now = DISPUTE_SECONDS_MAX
    charges.note_error(20, NOT_FOUND, is_first=False, is_earliest=False)
    assert charges.disputed() == NOT_FOUND.command


def test_kills_do_not_make_a_refusal_look_passed(snapshot: Snapshot) -> None:
    charges = after_errors(3)
    for command in (23, 22):
        charges.note_error(20, KILLED._replace(command=command), is_first=False, is_earliest=False)
    assert charges.charge_errors(snapshot)


def test_a_dispute_ends_if_the_service_keeps_ending_at_the_first_command_of_the_log() -> None:
    charges = after_errors(1)
    for _ in range(2):
        assert charges.disputed()
        charges.note_error(0, KILLED._replace(command=1), is_first=True, is_earliest=True)
    assert not charges.disputed()


def test_a_charge_for_being_busy_is_disputed_too(snapshot: Snapshot) -> None:
    """Or the earlier start would take checkpoints, which push out the snapshot before its second try."""
    charges = after_errors(5, NOT_FOUND._replace(status=429))
    assert not charges.disputed()
    charges.charge_errors(snapshot)
    assert charges.disputed() == NOT_FOUND.command


def test_a_charge_against_the_earliest_start_keeps_no_log(snapshot: Snapshot) -> None:
    charges = Charges(lambda: 0.0)
    for _ in range(2):
        charges.note_error(20, NOT_FOUND, is_first=True, is_earliest=True)
    charges.charge_errors(snapshot)
    assert (charges.is_charged(snapshot), charges.disputed()) == (True, 0)


def test_a_kill_among_the_errors_does_not_outlast_the_right_answer(snapshot: Snapshot) -> None:
    """The second try would never end, and its later wrong answers would not count."""
    charges = after_errors(2, FAILED)
    charges.note_error(20, FAILED._replace(status=0), is_first=False, is_earliest=False)
    charges.charge_errors(snapshot)
    charges.note_right(20, FAILED.command)
    assert not charges.is_charged(snapshot)


def test_a_command_that_fails_in_two_ways_is_charged(snapshot: Snapshot) -> None:
    """A service that hangs up gives no answer at first, and a 502 once each call has a connection of its own."""
    charges, hung_up = after_errors(1, NOT_FOUND._replace(status=0)), NOT_FOUND._replace(status=502)
    charges.note_error(20, hung_up, is_first=False, is_earliest=False)
    charges.charge_errors(snapshot)
    assert charges.to_try_again(10, none_is_void) == snapshot
    charges.note_error(20, hung_up, is_first=False, is_earliest=False)
    assert charges.verdict(10, none_is_void) == Charge(snapshot, hung_up, is_sure=True)


def test_a_charge_outlasts_trouble_at_another_command(snapshot: Snapshot) -> None:
    charges = Charges(lambda: 0.0)
    charges.charge(snapshot, NOT_FOUND)
    charges.withdraw(NOT_FOUND.command + 1)
    assert charges.is_charged(snapshot)
    charges.withdraw(NOT_FOUND.command)
    assert not charges.is_charged(snapshot)


@pytest.mark.parametrize(("start", "is_told"), [(26, True), (10, False)])
def test_a_command_that_fails_from_all_snapshots_is_not_skipped_in_silence(
    snapshot: Snapshot, start: int, is_told: bool
) -> None:
    charges = Charges(lambda: 0.0)
    charges.charge(snapshot, NOT_FOUND)
    charges.withdraw(NOT_FOUND.command)
    assert charges.verdict(start, none_is_void) == (Charge(snapshot, NOT_FOUND, is_sure=False) if is_told else None)


def test_second_tries_that_tell_nothing_come_to_an_end(snapshot: Snapshot) -> None:
    charges = after_errors(2, FAILED)
    charges.charge_errors(snapshot)
    for _ in range(SECOND_TRIES_MAX):
        assert charges.to_try_again(10, none_is_void) == snapshot
        charges.note_error(20, KILLED, is_first=False, is_earliest=False)
    assert charges.to_try_again(10, none_is_void) is None
    assert charges.verdict(10, none_is_void) == Charge(snapshot, FAILED, is_sure=False)


def next_sidecar(directory: Path, version: str = "1") -> Charges:
    charges = Charges(lambda: 0.0)
    charges.keep_in(directory, version)
    return charges


def test_the_next_sidecar_finds_the_dispute_but_not_for_ever(tmp_path: Path) -> None:
    next_sidecar(tmp_path).note_error(20, NOT_FOUND, is_first=False, is_earliest=False)
    found = [next_sidecar(tmp_path).disputed() for _ in range(SIDECARS_MAX + 1)]
    assert found == [NOT_FOUND.command] * (SIDECARS_MAX - 1) + [0, 0]


def test_the_next_sidecar_begins_with_the_latest_snapshot_in_dispute(tmp_path: Path) -> None:
    charges = next_sidecar(tmp_path)
    charges.note_error(20, NOT_FOUND, is_first=False, is_earliest=False)
    charges.note_error(10, KILLED._replace(command=13), is_first=False, is_earliest=False)
    assert next_sidecar(tmp_path).disputed() == NOT_FOUND.command


@pytest.mark.parametrize("end", ["right answer", "verdict", "no help", "new version"])
def test_the_next_sidecar_finds_no_dispute_that_has_ended(tmp_path: Path, end: str) -> None:
    next_sidecar(tmp_path).note_error(20, NOT_FOUND, is_first=False, is_earliest=False)
    charges = next_sidecar(tmp_path, "2" if end == "new version" else "1")
    if end == "right answer":
        charges.note_right(20, NOT_FOUND.command)
    elif end == "verdict":
        charges.verdict(10, none_is_void)
    elif end == "no help":
        charges.end_dispute()
    assert not next_sidecar(tmp_path).disputed()


@pytest.mark.parametrize("fault", ["end", "hang"])
async def test_no_later_snapshot_skips_a_command_at_which_a_restored_service_fails(
    tmp_path: Path, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy = Copy(1, tmp_path, Mesh(), depth=1, replicas=1)
    starts: list[int] = []
    kills: list[asyncio.Task[None]] = []

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body != b"12" or not copy.process.restarts:
            await copy.keeper.serve(request, writer)
            return
        starts.append(copy.restorer.restored_index)
        if copy.store.newest_index < 13:
            made(copy.store, 13, b"\n".join([b"13", *bodies(1, 13)]))
        if fault == "end":
            kills.append(asyncio.create_task(copy.process.kill()))

    copy.keeper.answer = answer
    copy.run()
    try:
        copy.deliver(*range(1, 14))
        await copy.has_snapshot(10)
        await copy.ready(13)
        monkeypatch.setattr(limits, "SERVICE_CALL_SECONDS_MAX", 0.1)
        await copy.process.kill()
        await until(lambda: len(starts) > 1 or copy.restorer.restored_index == 13)
        assert (starts[:2], copy.transfer.keeps_log()) == ([10, 10], True)
    finally:
        await copy.close()


@pytest.fixture
async def drilled(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Copy]:
    """It has snapshots at 10 and 20, takes no more, and makes no pause after an error."""
    for name in ("SWEEP_SECONDS", "TICK_SECONDS", "CHECKPOINT_SETTLE_SECONDS", "BACKOFF_SECONDS_MIN"):
        monkeypatch.setattr(limits, name, 0.005)
    for name in ("SNAPSHOT_TELL_SECONDS", "BACKOFF_SECONDS_MAX"):
        monkeypatch.setattr(limits, name, 0.02)
    monkeypatch.setattr(Rebuilds, "_wait_longer", lambda self, now: None)
    copy = Copy(1, tmp_path, Mesh(), depth=1)
    copy.store.require_proofs()
    copy.run()
    for first in (1, 11):
        copy.deliver(*range(first, first + 10))
        await copy.has_snapshot(first + 9)
    copy.deliver(*range(21, 27))
    await copy.ready(26)
    copy.applier.due = lambda before, after: False
    yield copy
    await copy.close()


@pytest.mark.parametrize(("command", "status", "earlier"), [(24, 500, 0), (21, 404, 10)])
@pytest.mark.parametrize("lacks_state", [True, False])
async def test_a_second_try_tells_a_lack_of_state_from_a_fault_that_has_passed(
    drilled: Copy, command: int, status: int, earlier: int, lacks_state: bool
) -> None:
    """With a verdict that is not sure, the next drill would have the log cut."""
    starts: list[int] = []
    found: list[str] = []

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        is_it = request.body == b"%d" % command
        starts.extend([drilled.restorer.restored_index] * is_it)
        if is_it and starts[-1] == 20 and (lacks_state or earlier not in starts):
            writer.write(http(b"", status))
        else:
            await drilled.keeper.serve(request, writer)

    drilled.keeper.answer, drilled.restorer.on_state_missing = answer, found.append
    await drilled.process.kill()
    await until(lambda: earlier in starts and drilled.recovery.ready)
    assert starts == [20] * limits.RESTORES_MAX + [earlier, 20] + [earlier] * lacks_state
    assert (found, bool(drilled.restorer.failure)) == (["POST /"] * lacks_state, lacks_state)
    assert (drilled.recovery.suspicion, drilled.transfer.keeps_log()) == ("", False)


async def test_a_copy_whose_second_try_went_well_starts_from_its_newest_snapshot_again(drilled: Copy) -> None:
    failures = [500] * limits.RESTORES_MAX

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"24" and failures:
            writer.write(http(b"", failures.pop()))
        else:
            await drilled.keeper.serve(request, writer)

    drilled.keeper.answer = answer
    await drilled.process.kill()
    await until(lambda: not failures and drilled.recovery.ready)
    lives = len(drilled.process.lives)
    await drilled.process.kill()
    await until(lambda: len(drilled.process.lives) > lives and drilled.recovery.ready)
    assert drilled.restorer.restored_index == 20


async def test_a_copy_leaves_its_dispute_to_the_next_sidecar(drilled: Copy) -> None:
    found: list[int] = []

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"24" and not found:
            if drilled.transfer.keeps_log():
                found.append(next_sidecar(drilled.majority.directory, "").disputed())
            writer.write(http(b"", 404))
        else:
            await drilled.keeper.serve(request, writer)

    drilled.keeper.answer = answer
    await drilled.process.kill()
    await until(lambda: found and drilled.recovery.ready)
    assert (found, next_sidecar(drilled.majority.directory, "").disputed()) == ([24], 0)


@pytest.mark.parametrize("dated", [[3], [13], [3, 13]])
@pytest.mark.parametrize("by_chance", [False, True])
@pytest.mark.parametrize("holder", ["this copy", "a peer"])
async def test_a_later_snapshot_has_its_turn_if_the_log_can_not_be_repeated(
    drilled: Copy, tmp_path: Path, dated: list[int], by_chance: bool, holder: str
) -> None:
    """An old answer with a date in it would stop all writes, though there is a sound snapshot."""
    peer, clock = Copy(2, tmp_path / "peer", drilled.mesh), itertools.count()
    peer.store.require_proofs()
    peer.run_transfer()
    store = drilled.store if holder == "this copy" else peer.store
    drilled.store.pin(drilled.store.held[1].hash)

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"24":
            if drilled.transfer.keeps_log() and store.newest_index < 26:
                store.prove(26, made(store, 26, b"\n".join([b"26", *bodies(1, 26)])).hash)
            writer.write(http(b"", 500))
        elif request.line.startswith("POST") and int(request.body) in dated:
            await until(lambda: drilled.transfer.keeps_log() or drilled.store.newest_index == 26)  # as in a real pause
            writer.write(http(b"at %d" % (next(clock) * by_chance)))
        else:
            await drilled.keeper.serve(request, writer)

    drilled.keeper.answer = answer
    await drilled.process.kill()
    try:
        await until(lambda: drilled.majority.rulings.halting or (drilled.recovery.ready and drilled.recovery.suspicion))
        assert (drilled.restorer.restored_index, drilled.majority.rulings.halting) == (26, None)
    finally:
        await peer.close()


@pytest.mark.parametrize("hangs", [False, True])
async def test_an_error_in_the_early_start_of_a_recheck_opens_no_dispute(
    drilled: Copy, monkeypatch: pytest.MonkeyPatch, hangs: bool
) -> None:
    """The copy had got further from there, so it is no fault of that snapshot. And the newest one has to be next."""
    starts: list[int] = []
    drilled.store.doubt(drilled.store.held[0])
    await drilled.process.kill()
    await until(lambda: drilled.restorer.restored_index == 10 and drilled.recovery.ready)
    drilled.store.reconsider()
    monkeypatch.setattr(limits, "SERVICE_CALL_SECONDS_MAX", 0.1)

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"13":
            starts.append(drilled.restorer.restored_index)
            writer.write(b"" if hangs else http(b"", 401))
        else:
            await drilled.keeper.serve(request, writer)

    drilled.keeper.answer = answer
    drilled.majority.on_rebuild(Trouble(26, "the body", blame="copy", status=200, request=b"POST / HTTP/1.1"))
    await until(lambda: starts and drilled.recovery.ready)
    assert starts == [10] * (limits.RESTORES_MAX if hangs else 1)
    assert (drilled.restorer.restored_index, drilled.restorer.failure) == (20, "")


async def verdict_after(copy: Copy, status: Callable[[int, int], int]) -> tuple[list[str], str]:
    """Restart it until it is ready. `status` has the error for a start and a command, or 0."""
    found: list[str] = []

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("POST") and (error := status(copy.restorer.restored_index, int(request.body))):
            writer.write(http(b"", error))
        else:
            await copy.keeper.serve(request, writer)

    copy.keeper.answer, copy.restorer.on_state_missing = answer, found.append
    await copy.process.kill()
    await until(lambda: copy.process.restarts and copy.recovery.ready)
    return found, copy.recovery.suspicion


async def test_a_second_try_that_gets_past_its_charge_is_held_to_the_later_answers(drilled: Copy) -> None:
    failures = [500] * limits.RESTORES_MAX

    def status(start: int, command: int) -> int:
        return failures.pop() if command == 22 and failures else 404 * ((start, command) == (20, 25))

    assert await verdict_after(drilled, status) == (["POST /"], "")


async def test_a_fault_that_comes_and_goes_at_both_starts_is_not_held_against_the_snapshot(drilled: Copy) -> None:
    statuses = iter([*[404] * limits.RESTORES_MAX, 404, 0, 404, 404, 0, 404])
    assert await verdict_after(drilled, lambda start, command: next(statuses, 0) if command == 21 else 0) == ([], "")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30))
async def test_accidents_neither_hide_a_lack_of_state_nor_pass_for_one(
    drilled: Copy, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    """Snapshots may fail one command each time. Two others fail now and then, and a later snapshot may come."""
    monkeypatch.setattr(limits, "REST_SECONDS", 0.03)
    rng, found, kills = random.Random(seed), list[str](), list[asyncio.Task[None]]()
    lacking, failing = rng.choice([(), (20,), (10, 20)]), rng.sample(range(21, 27), 3)
    symptom, later_from = rng.choice([0, 404, 500]), rng.choice([3, 5, 8, 100])
    accidents = {(rng.randint(1, 9), rng.choice([3, 13, one])): rng.choice([0, 404, 500, 503]) for one in failing[1:]}

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        command, life = int(request.body) if request.line.startswith("POST") else 0, drilled.process.restarts
        if life >= later_from and drilled.store.last_index != 26:
            made(drilled.store, 26, b"\n".join([b"26", *bodies(1, 26)]))
        lacks = command == failing[0] and drilled.restorer.restored_index in lacking
        match accidents.get((life, command), symptom if lacks else None):
            case None:
                await drilled.keeper.serve(request, writer)
            case 0:
                kills.append(asyncio.create_task(drilled.process.kill()))
            case status:
                writer.write(http(b"", status))

    drilled.keeper.answer, drilled.restorer.on_state_missing = answer, found.append
    await drilled.process.kill()
    await until(lambda: drilled.process.restarts and drilled.recovery.ready, 30)
    assert (bool(found or drilled.recovery.suspicion), drilled.majority.rulings.halting) == (bool(lacking), None)


@pytest.fixture
def eight_pauses(drilled: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    """So many lead to the longest one if the service starts in a second. After that a copy gives up."""
    monkeypatch.setattr(limits, "LOADING_SECONDS_MAX", 8 / 1024)
    monkeypatch.setattr(Rebuilds, "_wait_longer", lambda self, now: setattr(self, "pause", self.pause + 1 / 1024))


@pytest.mark.parametrize(("error", "earlier"), [(404, 404), (429, 429), (500, 500), (500, 503)])
@pytest.mark.usefixtures("eight_pauses")
async def test_a_later_snapshot_has_its_turn_if_every_start_fails_the_command(
    drilled: Copy, error: int, earlier: int
) -> None:
    drilled.store.pin(drilled.store.held[1].hash)

    def status(start: int, command: int) -> int:
        if start < 20 and drilled.store.last_index != 26:
            made(drilled.store, 26, b"\n".join([b"26", *bodies(1, 26)]))
        return (error if start == 20 else earlier) * (command == 24)

    with capture_logs() as logs:
        assert await verdict_after(drilled, status) == ([], "command 24 (POST /)")
    assert drilled.restorer.restored_index == 26
    assert not [line for line in logs if line["event"] == "this copy can't be kept the same"]


@pytest.mark.usefixtures("eight_pauses")
async def test_one_accident_at_the_earliest_start_clears_no_snapshot(drilled: Copy) -> None:
    accidents = iter([500])

    def status(start: int, command: int) -> int:
        return 0 if command != 21 else 404 if start else next(accidents, 0)

    assert await verdict_after(drilled, status) == (["POST /"], "")


@pytest.mark.parametrize(
    ("errors", "verdict"), [([404] * 5 + [500], ["POST /"]), ([503] * 9 + [500], []), ([503] * 9 + [500] * 2, [])]
)
async def test_an_accident_after_the_longest_pause_decides_nothing(
    drilled: Copy, monkeypatch: pytest.MonkeyPatch, errors: list[int], verdict: list[str]
) -> None:
    """Snapshot 20 lacks state, and the proven 10 has the accident; or a fault passes while the copy goes back."""
    monkeypatch.setattr(limits, "LOADING_SECONDS_MAX", (4 if verdict else 8) / 1024)
    monkeypatch.setattr(Rebuilds, "_wait_longer", lambda self, now: setattr(self, "pause", self.pause + 1 / 1024))
    if verdict:
        drilled.store.prove(10, drilled.store.held[1].hash)
    left = iter(errors)
    assert await verdict_after(drilled, lambda start, command: next(left, 0) if command == 24 else 0) == (verdict, "")


async def test_an_early_start_does_not_skip_a_disputed_command(drilled: Copy) -> None:
    """A recheck asks for the start that the copy had, and gets the next one if that was given up meanwhile."""
    given_up = drilled.store.held[0]
    drilled.store.doubt(given_up)
    drilled.restorer.charges.charge(given_up, NOT_FOUND)
    made(drilled.store, 26, b"\n".join([b"26", *bodies(1, 26)]))
    drilled.restorer.start_early(given_up.index)
    assert await drilled.restorer.newest() is None


async def test_an_error_past_the_command_of_a_recheck_is_disputed(drilled: Copy) -> None:
    accidents = iter([201])

    def status(start: int, command: int) -> int:
        if (start, command) == (20, 25) and drilled.store.last_index != 26:
            made(drilled.store, 26, b"\n".join([b"26", *bodies(1, 26)]))
        return next(accidents, 0) if command == 22 else 500 * ((start, command) == (20, 25))

    assert await verdict_after(drilled, status) == (["POST /"], "")


async def test_an_end_during_a_scan_opens_no_dispute(drilled: Copy) -> None:
    """The service has executed what had failed everywhere, so its state is wrong already."""
    disputed, kills = list[int](), list[asyncio.Task[None]]()

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        disputed.append(drilled.restorer.charges.disputed())
        if request.body == b"27" and not drilled.process.restarts:
            writer.write(http(b"", 500))
        elif request.body == b"29" and b"27" in drilled.keeper.kept:
            kills.append(asyncio.create_task(drilled.process.kill()))
        else:
            await drilled.keeper.serve(request, writer)

    drilled.keeper.answer = answer
    drilled.deliver(27, 28, 29)
    await drilled.ready(29)
    await drilled.process.kill()
    await until(lambda: drilled.process.restarts > 1 and drilled.recovery.ready)
    assert (len(kills), any(disputed)) == (1, False)
