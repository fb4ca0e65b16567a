"""A 502 whose cause has passed: a replay executes what had begun to succeed, and leaves out the rest."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from tests.replica import alone
from tests.replica.copies import Copy, Mesh, bodies
from tests.replica.parts import Answer, Request, hang_up, http, until

from outlive import limits
from outlive.replica import calls
from outlive.replica.answers import AnswerDigest, differing_part, is_undone, may_be_transient, without_fields
from outlive.replica.broken_off import BAD_UPSTREAM, broken_off, is_broken_off, service_status
from outlive.replica.notes import Resume
from outlive.types import Outcome

CUT = b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\ncut"
AFTER_THE_WORK = (
    CUT,
    b"HTTP/1.1 200 OK\r\nContent-Le",
    b"HTTP/1.1 200 OK\r\nContent-Length: 999999999999\r\n\r\n",
    b"HTTP/1.1 200 OK\r\nno field\r\n\r\n",
    b"HTTP/1.1 100 Continue\r\n\r\n" + CUT,
)
HANG_UP, OWN_502 = b"", http(b"", 502)
IN_PLACE_OF_THE_WORK = (HANG_UP, OWN_502, CUT.replace(b"200", b"500"), b"HTTP/1.1 100 Continue\r\n\r\n")


@pytest.fixture
async def copy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Copy]:
    for name in ("SWEEP", "TICK", "CHECKPOINT_SETTLE"):
        monkeypatch.setattr(limits, f"{name}_SECONDS", 0.005)
    for name in ("BACKOFF_SECONDS_MIN", "BACKOFF_SECONDS_MAX"):
        monkeypatch.setattr(limits, name, 0.005)
    copy = Copy(1, tmp_path, Mesh(), depth=1)
    copy.lane.single_use = True
    copy.run()
    yield copy
    await copy.close()


async def execute(copy: Copy, last: int, faults: dict[int, bytes], *, does_work: bool = True) -> None:
    """Have some commands answered with these bytes. A proper answer tells how many are kept."""

    async def serve(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("POST") and (fault := faults.get(int(request.body))) is not None:
            copy.keeper.kept += [request.body] if does_work and fault in AFTER_THE_WORK else []
            writer.write(fault)
            writer.close()
        else:
            await copy.keeper.serve(request, writer)

    copy.keeper.answer = serve
    copy.deliver(*range(1, last + 1))
    await copy.ready(last)
    await until(lambda: copy.majority.agreement.confirmed == last)


async def replay(copy: Copy) -> None:
    """End the faults, and the service."""
    copy.keeper.answer, lives, history = copy.keeper.serve, len(copy.process.lives), copy.applier.digest
    await copy.process.kill()
    await until(lambda: len(copy.process.lives) > lives and (copy.recovery.ready or copy.majority.rulings.unable))
    assert copy.majority.rulings.unable or copy.applier.digest == history


@pytest.mark.parametrize("fault", AFTER_THE_WORK)
async def test_a_success_that_broke_off_is_executed_and_keeps_its_outcome(copy: Copy, fault: bytes) -> None:
    await execute(copy, 3, {2: fault})
    await replay(copy)
    assert (copy.keeper.kept, copy.process.restarts) == (bodies(1, 3), 1)
    assert [one.outcome for one in copy.applied if one.index == 2] == [broken_off(200)] * 2


@pytest.mark.parametrize("fault", IN_PLACE_OF_THE_WORK)
@pytest.mark.parametrize("last", [2, 3])
async def test_any_other_is_left_out(copy: Copy, fault: bytes, last: int) -> None:
    await execute(copy, last, {2: fault})
    await replay(copy)
    assert (copy.keeper.kept, copy.majority.rulings.unable) == ([b"1", b"3"][: last - 1], {})


@pytest.mark.parametrize("status", [409, 500, 503])
@pytest.mark.parametrize("sent", [-1, len(b"HTTP/1.1 409 X\r\nCo")])
async def test_a_refusal_that_is_cut_counts_as_the_whole_one(copy: Copy, status: int, sent: int) -> None:
    """Or a replay leaves it out, and with it the id that it has used up."""
    whole = b"HTTP/1.1 %d X\r\nContent-Length: 2\r\n\r\nno" % status
    faults = {2: whole[:sent]}
    await execute(copy, 3, faults)
    faults[2], lives = whole, len(copy.process.lives)
    await copy.process.kill()
    await until(lambda: len(copy.process.lives) > lives and copy.recovery.ready)
    assert [one.outcome.status for one in copy.applied if one.index == 2] == [status] * 2
    assert (copy.process.restarts, copy.majority.first_omission) == (1, 0)


async def test_both_kinds_in_one_replay(copy: Copy) -> None:
    await execute(copy, 7, {1: CUT, 2: http(b"", 503), 3: OWN_502, 4: CUT, 5: HANG_UP, 6: OWN_502})
    await replay(copy)
    assert (copy.keeper.kept, copy.majority.rulings.unable) == ([b"1", b"4", b"7"], {})


async def test_later_answers_show_a_service_that_sent_the_status_before_the_work(copy: Copy) -> None:
    await execute(copy, 3, {2: CUT}, does_work=False)
    await replay(copy)
    assert [note.index for note in copy.majority.rulings.unable.values()] == [3]


@pytest.mark.parametrize("passes_before", [True, False])
async def test_a_drop_for_another_reason_changes_nothing_of_that(copy: Copy, passes_before: bool) -> None:
    await execute(copy, 4, {2: OWN_502, 3: CUT})
    if passes_before:
        await replay(copy)
    copy.majority.disown(1, b"", "a header field")
    await until(lambda: copy.majority.rulings.halting)
    lives = len(copy.process.lives)
    copy.majority.rulings.tell(Resume(1, for_good=True))
    await until(lambda: len(copy.process.lives) > lives and copy.recovery.ready)
    await replay(copy)
    assert (copy.keeper.kept, copy.majority.rulings.unable) == ([b"1", b"3", b"4"], {})


async def test_a_failure_is_left_out_also_if_its_success_breaks_off(copy: Copy) -> None:
    faults = {2: HANG_UP}
    await execute(copy, 2, faults)
    faults[2], lives = CUT, len(copy.process.lives)
    await copy.process.kill()
    await until(lambda: len(copy.process.lives) > lives and copy.recovery.ready)
    assert copy.keeper.kept == [b"1"]


def test_the_status_is_told_to_the_client_and_to_peers() -> None:
    outcome, digest_of = broken_off(201), AnswerDigest()
    assert (outcome.status, service_status(outcome), service_status(BAD_UPSTREAM)) == (502, 201, 502)
    assert b"\r\nOutlive-Service-Status: 201\r\n" in outcome.head
    assert len(outcome.head) + len(outcome.body) <= limits.REFUSAL_BYTES_KEPT  # or it is stored without its fields
    assert not is_broken_off(Outcome(502, b"X: Outlive-Service-Status: 201\r\n", b""))
    others = (broken_off(200), BAD_UPSTREAM, Outcome(201, b"", b""))
    assert without_fields(digest_of(outcome)) not in {without_fields(digest_of(other)) for other in others}


@pytest.mark.parametrize("status", [201, 303])
def test_a_copy_at_which_alone_it_breaks_off_may_be_sick(status: int) -> None:
    """So it stays away, and writes go on."""
    whole, broken = map(AnswerDigest(), (Outcome(status, b"", b""), broken_off(status)))
    assert may_be_transient(whole, broken)
    assert is_undone(whole, broken, ())
    assert differing_part(broken, whole, ()) == f"status {status} (broken off), not {status}"


def test_the_part_that_differs_between_broken_answers_is_their_status() -> None:
    outcomes = (broken_off(200), broken_off(201), BAD_UPSTREAM, Outcome(200, b"", b""))
    assert len({AnswerDigest().parts(outcome)["status"] for outcome in outcomes}) == len(outcomes)


@pytest.mark.parametrize("ends", [False, True])
async def test_a_retry_is_not_blamed_for_what_its_first_attempt_does_in_a_replay(
    copy: Copy, monkeypatch: pytest.MonkeyPatch, ends: bool
) -> None:
    """Each even command takes a lock, and had got 503. The next one is its retry."""

    async def serve(request: Request, writer: asyncio.StreamWriter) -> None:
        if all(int(body) % 2 for body in copy.keeper.kept):
            await copy.keeper.serve(request, writer)
        elif ends:
            killing.append(asyncio.create_task(copy.process.kill()))

    killing: list[asyncio.Task[None]] = []
    await execute(copy, 9, dict.fromkeys((2, 4, 6, 8), http(b"", 503)))
    monkeypatch.setattr(limits, "SERVICE_CALL_SECONDS_MAX", 0.3)
    monkeypatch.setattr(limits, "ANSWERED_CALL_FACTOR", 1000)
    copy.keeper.answer = serve
    with capture_logs() as logs:
        await copy.process.kill()
        await until(lambda: copy.process.restarts > 1 and copy.recovery.ready)
    assert copy.keeper.kept == [b"1", b"3", b"5", b"7", b"9"]
    assert "may end because of a command" not in str(logs)
    assert ends or "command 4 had failed then" in str(logs)


def hang_up_late(sent: bytes = b"") -> Answer:
    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        writer.write(sent)
        asyncio.get_running_loop().call_later(0.1, writer.close)

    return answer


@pytest.mark.parametrize("sent", [b"", b"HTTP/1.1 103 Early Hints\r\n\r\n"])
@pytest.mark.parametrize(("times", "kept"), [(1, [b"1", b"2", b"3"]), (2, [b"1", b"3"])])
async def test_a_write_that_outlasts_the_servers_timeout_is_the_same_in_a_replay(
    monkeypatch: pytest.MonkeyPatch, times: int, kept: list[bytes], sent: bytes
) -> None:
    """After Go's WriteTimeout the handler succeeds, and no answer is sent. A pause of the machine is enough."""
    monkeypatch.setattr(calls, "SERVER_TIMEOUT_SECONDS_MIN", 0.05)
    copy = alone.Copy()
    copy.lane.single_use, copy.tiny.answer = True, alone.misbehave_at(copy, b"2", hang_up_late(sent), times)
    copy.run()
    copy.deliver(1, 2, 3)
    await copy.ready(3)
    assert (copy.tiny.bodies(), copy.process.restarts) == (kept, times)
    await copy.process.kill()
    await until(lambda: len(copy.process.lives) > times + 1 and copy.recovery.ready)
    assert copy.tiny.bodies() == kept
    await copy.close()


async def test_a_timeout_in_a_replay_does_not_pass_for_an_agreed_hang_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """The handler had raised, and succeeds now."""
    copy = alone.Copy()
    copy.lane.single_use, copy.tiny.answer = True, alone.misbehave_at(copy, b"2", hang_up)
    copy.run()
    copy.deliver(1, 2)
    await until(lambda: copy.majority.agreement.confirmed == 2)
    monkeypatch.setattr(calls, "SERVER_TIMEOUT_SECONDS_MIN", 0.05)
    copy.tiny.answer = alone.misbehave_at(copy, b"2", hang_up_late(), times=9)
    await copy.process.kill()
    await until(lambda: len(copy.process.lives) > 1 and copy.recovery.ready)  # it is still ready just after the kill
    assert (copy.tiny.bodies(), copy.majority.first_left_out, copy.process.restarts) == ([b"1"], 2, 3)
    await copy.close()
