"""A stand-in gets to the end of its log as a living copy would, or is given up."""

import asyncio
import time

import pytest
from tests.replica.drilled import ALL, END, START, Drilled, Notes
from tests.replica.parts import Request, batch_of, command, hang, hang_up, http

from outlive import limits
from outlive.replica import calls
from outlive.replica.drill_verdict import DrillReport, carry_out
from outlive.replica.drivers import HttpDriver
from outlive.replica.kept_ledger import KeptLedger
from outlive.replica.majority import MajorityOptions
from outlive.replica.notes import SetAside, note_command
from outlive.replica.service import Prepare
from outlive.replica.sessions import SessionTable
from outlive.types import Outcome


async def test_nothing_is_executed_between_two_snapshots_of_one_index(drilled: Drilled) -> None:
    """Only an empty slot lies between them, as after a change of leader. The log goes on."""
    start = drilled.snapshot(START, [1, 2, 3])
    assert await carry_out(drilled.stand_in(drilled.work), start, start, drilled.log(), {}) == DrillReport("passed")
    assert drilled.process.lives == [[], []]


async def test_a_snapshot_from_before_the_first_write_is_restored_too(drilled: Drilled) -> None:
    """A copy that has not even started is at index 0 as well."""
    start = drilled.snapshot(0, [1])
    replay = await drilled.stand_in(drilled.work).carry_on(start)
    assert b"".join(replay.state.service()) == b'{"notes": [1]}'


async def test_a_replay_that_is_over_writes_nothing_more(drilled: Drilled, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ANSWERS_BEAT_SECONDS", 0)
    monkeypatch.setattr(limits, "ANSWERS_SYNC_SECONDS", 0)
    await drilled.stand_in(drilled.work).carry_on(drilled.snapshot(START, [1, 2, 3]))
    marks: list[int] = []
    monkeypatch.setattr(KeptLedger, "write_agreed", lambda _, agreed: marks.append(agreed))
    for _ in range(3):
        await asyncio.sleep(0)
    assert not marks


async def test_a_command_that_is_set_aside_behind_the_end_is_passed_over(drilled: Drilled) -> None:
    """The living copies stood before it while others were ordered, and went on once the log said so."""

    async def hang_at_10(request: Request, writer: asyncio.StreamWriter) -> None:
        await (hang if request.body == b"10" else drilled.service.serve)(request, writer)

    drilled.service.answer = hang_at_10
    word = note_command(SetAside(10, has_retrial=True), b"n" * 16, 0, 0)
    drilled.ordering.log += [batch_of(command(END + 1)), batch_of(word), batch_of(command(END + 2))]
    assert await drilled.report([number for number in ALL if number != 10]) == DrillReport("passed")
    assert drilled.process.lives[-1][-1] == b"%d" % END, "it stands still where the later snapshot was taken"


async def test_a_field_that_the_operator_ignores_does_not_count_after_a_rebuild(
    drilled: Drilled, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def hang_up_at_10(request: Request, writer: asyncio.StreamWriter) -> None:
        if not request.line.startswith("POST"):
            await drilled.service.serve(request, writer)
            return
        drilled.service.notes.append(int(request.body))
        if request.body == b"10":
            writer.close()
        else:
            writer.write(b"HTTP/1.1 200 OK\r\nX-Request-Id: %d\r\nContent-Length: 0\r\n\r\n" % time.time_ns())

    monkeypatch.setattr(limits, "DRILL_SILENCE_SECONDS_MAX", 10)
    drilled.service.answer = hang_up_at_10
    sessions = SessionTable()
    sessions.store(10, command(10), Outcome(502, b"", b""))
    drilled.sessions = list(sessions.dump())
    assert await drilled.report(ALL) == DrillReport("passed")


async def test_a_503_is_believed_of_a_service_that_has_said_it_is_ready(drilled: Drilled) -> None:
    """Else it is started again and again, as one that may be loading."""

    async def busy_at_first(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"4":
            writer.write(http(b"", 503))
        else:
            await drilled.service.serve(request, writer)

    drilled.service.answer = busy_at_first
    drilled.majority, drilled.errors = MajorityOptions(says_when_loaded=True), {4: 503}
    assert await drilled.report([number for number in ALL if number != 4]) == DrillReport("passed")
    assert len(drilled.process.lives) == 2


async def test_a_stand_in_does_not_seem_to_load_if_its_first_command_is_left_out(drilled: Drilled) -> None:
    sessions = SessionTable()
    sessions.store(START + 1, command(START + 1), Outcome(500, b"", b"busy"))
    drilled.sessions = list(sessions.dump())
    assert await drilled.report([number for number in ALL if number != START + 1]) == DrillReport("passed")
    assert len(drilled.process.lives) == 3, "a restore, a replay with it, and one without"


async def test_early_hints_are_not_taken_for_the_answer_to_an_export_or_a_restore(drilled: Drilled) -> None:
    async def hint_first(request: Request, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 103 Early Hints\r\nLink: </app.css>\r\n\r\n")
        await drilled.service.serve(request, writer)

    drilled.service.answer = hint_first
    assert await drilled.report(ALL) == DrillReport("passed")


async def test_a_service_that_is_killed_once_goes_on(drilled: Drilled, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "REST_SECONDS", 0.01)
    kills: list[asyncio.Task[None]] = []

    async def killed_at_10(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"10" and not kills:
            kills.append(asyncio.create_task(drilled.process.kill()))
        else:
            await drilled.service.serve(request, writer)

    drilled.service.answer = killed_at_10
    assert await drilled.report(ALL) == DrillReport("passed")


async def test_a_stand_in_that_hangs_is_given_up(drilled: Drilled, monkeypatch: pytest.MonkeyPatch) -> None:
    async def hang_at_10(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"10":
            monkeypatch.setattr(limits, "DRILL_SILENCE_SECONDS_MAX", 0.3)
        await (hang if request.body == b"10" else drilled.service.serve)(request, writer)

    drilled.service.answer = hang_at_10
    assert await drilled.report(ALL) == DrillReport(
        "failed", "a second copy of the service gets no further than index 9"
    )


async def test_a_service_that_does_not_start_there_is_given_up(
    drilled: Drilled, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As one that listens on a port of its own choice."""
    monkeypatch.setattr(limits, "DRILL_SILENCE_SECONDS_MAX", 0.1)

    async def never(prepare: Prepare | None = None, *, anew: bool = False) -> None:
        await asyncio.Event().wait()

    monkeypatch.setattr(drilled.process, "start_fresh", never)
    found = await drilled.report(ALL)
    assert found == DrillReport("failed", f"a second copy of the service does not come up at {drilled.service.address}")


async def test_a_driver_that_reaches_the_living_copy_restores_nothing(drilled: Drilled) -> None:
    """A hook with a port of its own would put an old state into the copy that serves clients."""
    living = Notes()
    await living.start()
    drilled.driver = HttpDriver(living.address, "/snapshot", "/snapshot")
    found = await drilled.report(ALL)
    assert (found.result, "finds a state where no service runs" in found.why) == ("failed", True)
    assert [request.line.split()[0] for request in living.got] == ["GET"]
    assert drilled.process.lives == []
    await living.stop()


async def test_a_damaged_snapshot_fails(drilled: Drilled) -> None:
    stand_in = drilled.stand_in(drilled.work)
    start, end = drilled.snapshot(START, [1, 2, 3]), drilled.snapshot(END, ALL)
    start.path.write_bytes(b"x" + start.path.read_bytes()[1:])
    assert await carry_out(stand_in, start, end, drilled.log(), {}) == DrillReport(
        "failed", "the snapshot can't be read"
    )


async def test_no_start_on_purpose_waits_as_after_a_crash(drilled: Drilled) -> None:
    """Such pauses double, and ten of them would use up the time of a cross-check."""
    start, end = drilled.snapshot(START, [1, 2, 3]), drilled.snapshot(END, ALL)
    stand_in = drilled.stand_in(drilled.work)
    await stand_in.carry_on(start)
    await stand_in.carry_on(start, drilled.log(), end, restarts=[START + 1])
    assert drilled.process.backoff_resets == len(drilled.process.lives) == 3


async def test_a_stand_in_that_is_about_to_be_rebuilt_has_not_arrived(
    drilled: Drilled, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its last command got a 503 that may come of loading. An export or a read would meet a service that is killed."""

    async def load_in_the_first_life(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"4" and len(drilled.process.lives) == 1:
            writer.write(http(b"", 503))
        else:
            await drilled.service.serve(request, writer)

    monkeypatch.setattr(limits, "TICK_SECONDS", 0)  # so it is looked at between that answer and its rebuild
    drilled.service.answer = load_in_the_first_life
    start, end = drilled.snapshot(START, [1, 2, 3]), drilled.snapshot(START + 1, [1, 2, 3, 4])
    stand_in = drilled.stand_in(drilled.work)
    assert stand_in.between((await stand_in.carry_on(start, drilled.log(), end)).state, end) is None


@pytest.mark.parametrize(("times", "result"), [(1, "passed"), (2, "failed")])
async def test_the_servers_own_timeout_is_no_answer_to_compare(
    drilled: Drilled, monkeypatch: pytest.MonkeyPatch, times: int, result: str
) -> None:
    """As a 502 it would stop all writes, or be held against the export for good."""
    troubles = [hang_up] * times

    async def hang_up_at_first(request: Request, writer: asyncio.StreamWriter) -> None:
        is_first = request.body == b"%d" % (START + 1)  # that one has a new connection
        await (troubles.pop() if is_first and troubles else drilled.service.serve)(request, writer)

    monkeypatch.setattr(calls, "SERVER_TIMEOUT_SECONDS_MIN", 0)
    monkeypatch.setattr(limits, "REST_SECONDS", 0.01)
    drilled.service.answer = hang_up_at_first
    report = await drilled.report(ALL)
    assert (report.result, report.difference, troubles) == (result, None, [])
    assert report.why.endswith(f"hangs up at command {START + 1}") == (result == "failed")
