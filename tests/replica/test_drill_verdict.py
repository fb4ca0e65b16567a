"""What a drill finds of services that are honest, that draw by chance, that forget, or that don't take their state."""

import asyncio
import errno
import itertools
import random
import time
from collections.abc import Callable
from typing import Any

import pytest
from tests.replica.drilled import ALL, END, START, Drilled
from tests.replica.parts import Request, command, http

from outlive import limits
from outlive.errors import Misbehaviour, StorageBroken
from outlive.replica.apply import OUTCOME_FORGOTTEN
from outlive.replica.broken_off import broken_off
from outlive.replica.difference import CHANCE, CLOCK, Difference
from outlive.replica.drill_verdict import INCOMPLETE, INDEX_NOT_STORED, RESTARTED, DrillReport, no_result, what_happens
from outlive.replica.samples import ANSWER, NO_ANSWER, Samples
from outlive.replica.sessions import FAILED_BEFORE, SessionTable
from outlive.types import Outcome


async def test_an_honest_service_passes_after_two_starts(drilled: Drilled) -> None:
    assert await drilled.report(ALL) == DrillReport("passed")
    assert drilled.process.lives == [[], [b"%d" % number for number in ALL[START:]]]


@pytest.mark.parametrize("stored", [Outcome(503, b"", b"busy"), FAILED_BEFORE])
async def test_what_living_copies_were_too_busy_for_is_left_out_also_if_it_fails(
    drilled: Drilled, stored: Outcome
) -> None:
    drilled.service.fail_late_at(10)
    sessions = SessionTable()
    sessions.store(10, command(10), stored)
    drilled.sessions = list(sessions.dump())
    assert await drilled.report([number for number in ALL if number != 10]) == DrillReport("passed")


@pytest.mark.parametrize("busy", [500, 503])
async def test_a_failure_that_came_of_one_before_it_is_not_left_out_with_that(drilled: Drilled, busy: int) -> None:
    async def need_10_at_11(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"11" and 10 not in drilled.service.notes:
            drilled.service.notes.append(11)
            writer.write(http(b"", 500))
        else:
            await drilled.service.serve(request, writer)

    drilled.service.answer, drilled.errors = need_10_at_11, {10: busy, 11: 500}
    assert await drilled.report([number for number in ALL if number != 10]) == DrillReport("passed")


@pytest.mark.parametrize("stored", [*(Outcome(status, b"", b"busy") for status in (500, 502, 504)), FAILED_BEFORE])
async def test_what_failed_at_living_copies_for_a_moment_is_left_out(drilled: Drilled, stored: Outcome) -> None:
    """The 10th failed for a moment. The 11th always does, and not before it is kept."""
    drilled.service.fail_late_at(11)
    sessions = SessionTable()
    sessions.store(10, command(10), stored)
    sessions.store(11, command(11), Outcome(500, b"", b"busy"))
    drilled.sessions = list(sessions.dump())
    assert await drilled.report([number for number in ALL if number != 10]) == DrillReport("passed")


@pytest.mark.parametrize("status", [500, 429, 0])
async def test_passing_failures_count_though_later_answers_have_pushed_them_out(
    drilled: Drilled, status: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The 10th failed at the living copies. The 20th fails once at a stand-in, or its answer breaks off."""
    monkeypatch.setattr(limits, "SESSION_BYTES_MAX", 2000)
    troubles = [http(b"", status) if status else b"nonsense\r\n\r\n"]

    async def fail_once_at_20(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"20" and troubles and 10 not in drilled.service.notes:
            writer.write(troubles.pop())
        else:
            await drilled.service.serve(request, writer)

    drilled.service.answer = fail_once_at_20
    drilled.errors = {10: 500}
    assert await drilled.report([number for number in ALL if number != 10]) == DrillReport("passed")
    assert not troubles


async def test_a_503_while_the_stand_in_loads_is_forgotten_with_that_start(
    drilled: Drilled, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first command failed at the living copies. It succeeds here at the next start, and its session goes."""
    monkeypatch.setattr(limits, "SESSION_BYTES_MAX", 2000)
    is_loading = itertools.cycle((True, False))

    async def load_at_every_other_start(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"%d" % (START + 1) and next(is_loading):
            writer.write(http(b"", 503))
        else:
            await drilled.service.serve(request, writer)

    drilled.service.answer, drilled.errors = load_at_every_other_start, {START + 1: 500}
    assert await drilled.report([number for number in ALL if number != START + 1]) == DrillReport("passed")


@pytest.mark.parametrize("status", [500, 429])
async def test_a_passing_failure_of_the_stand_in_has_nothing_else_left_out(drilled: Drilled, status: int) -> None:
    """The living copies kept the 10th before they failed it. The 20th fails once at a stand-in."""
    troubles = [http(b"", status)]

    async def fail_once_at_20(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"20" and troubles:
            writer.write(troubles.pop())
        else:
            await drilled.service.serve(request, writer)

    drilled.service.answer = fail_once_at_20
    drilled.errors = {10: 500}
    assert await drilled.report(ALL) == DrillReport("passed")


async def test_a_write_that_failed_twice_before_it_succeeded_is_left_out_twice(drilled: Drilled) -> None:
    """Commands 10 to 12 are tries to add one note, of which there can't be two."""

    async def add_once(request: Request, writer: asyncio.StreamWriter) -> None:
        tries = (10, 11, 12)
        if request.line.startswith("POST") and int(request.body) in tries and {*tries} & {*drilled.service.notes}:
            writer.write(http(b"", 500))
        else:
            await drilled.service.serve(request, writer)

    drilled.service.answer = add_once
    sessions = SessionTable()
    for index in (10, 11):
        sessions.store(index, command(index), Outcome(500, b"", b"busy"))
    drilled.sessions = list(sessions.dump())
    assert await drilled.report([number for number in ALL if number not in (10, 11)]) == DrillReport("passed")


async def test_tries_of_one_write_are_left_out_though_the_states_are_equal(drilled: Drilled) -> None:
    """Commands 10 to 13 are tries to add the note 13, of which there can't be two."""

    async def add_once(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body in (b"10", b"11", b"12", b"13") and 13 in drilled.service.notes:
            writer.write(http(b"", 500))
        else:
            await drilled.service.serve(request, writer)

    drilled.service.answer = add_once
    drilled.service.note = lambda body: 13 if 10 <= int(body) <= 13 else int(body)
    sessions = SessionTable()
    for index in (10, 11, 12, 13):
        sessions.store(index, command(index), Outcome(200 if index == 13 else 500, b"", b""))
    drilled.sessions = list(sessions.dump())
    assert await drilled.report([number for number in ALL if number not in (10, 11, 12)]) == DrillReport("passed")


@pytest.mark.parametrize(
    ("failures", "result"), [([10], "passed"), ([11, 10], "passed"), (ALL[:START:-1], "failed"), ([10] * 9, "parted")]
)
async def test_only_a_lasting_failure_of_the_stand_in_stops_writes(
    drilled: Drilled, failures: list[int], result: str
) -> None:
    """It fails one command in each replay, as long as there are `failures`."""

    async def fail(request: Request, writer: asyncio.StreamWriter) -> None:
        replay = sum(b"4" in life for life in drilled.process.lives[:-1])
        if request.line.startswith("POST") and [int(request.body)] == failures[replay : replay + 1]:
            writer.write(http(b"", 500))
        else:
            await drilled.service.serve(request, writer)

    drilled.service.answer = fail
    assert (await drilled.report(ALL)).result == result


@pytest.mark.parametrize(
    ("answers", "ignored", "result"),
    [
        ({10: (200, b"likes: 2")}, (), "failed"),
        ({10: (201, b"")}, (), "failed"),
        ({10: (200, b"likes: 2")}, ("POST /",), "passed"),
        ({10: (200, b"")}, (), "passed"),
        ({10: (409, b"taken")}, (), "failed"),
        ({10: (429, b"not so fast")}, (), "passed"),
        ({10: (502, b""), 11: (200, b"likes: 2")}, (), "failed"),
        ({10: (500, b""), 11: (200, b"likes: 2")}, (), "failed"),
    ],
)
async def test_an_answer_shows_state_that_both_snapshots_leave_out(
    drilled: Drilled, answers: dict[int, tuple[int, bytes]], ignored: tuple[str, ...], result: str
) -> None:
    """The stand-in answers 200 and nothing, and the living copy gave `answers`."""
    sessions = SessionTable()
    for index, (status, body) in answers.items():
        sessions.store(index, command(index), Outcome(status, b"", body))
    drilled.sessions = list(sessions.dump())
    report = await drilled.report(ALL, *ignored)
    assert report.result == result
    assert ("a start from a snapshot changes POST /, its answer" in report.why) == (result == "failed")


@pytest.mark.parametrize(
    ("next_answer", "is_exported", "result"), [(b"", True, "parted"), (b"9", True, "failed"), (b"9", False, "failed")]
)
async def test_a_write_that_only_a_replay_lets_through_is_named(
    drilled: Drilled, next_answer: bytes, is_exported: bool, result: str
) -> None:
    sessions = SessionTable()
    sessions.store(10, command(10), Outcome(429, b"", b""))
    sessions.store(11, command(11), Outcome(200, b"", next_answer))
    drilled.sessions = list(sessions.dump())
    report = await drilled.report([number for number in ALL if number != 10] if is_exported else ALL)
    assert (report.result, report.difference is not None) == (result, True)
    assert "POST /, which got 429 at first and succeeds in a replay" in repr(report)


@pytest.mark.parametrize(
    ("statuses", "result"), [([404], "failed"), ([500], "failed"), ([409, 500], "passed"), ([429], "passed")]
)
async def test_a_refusal_has_to_keep_its_status(drilled: Drilled, statuses: list[int], result: str) -> None:
    """The living copy gave 409. Stand-ins give the `statuses` from the last to the first, and then stay at that."""

    async def refuse_10(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"10":
            writer.write(http(b"", statuses.pop() if len(statuses) > 1 else statuses[0]))
        else:
            await drilled.service.serve(request, writer)

    drilled.service.answer, drilled.errors = refuse_10, {10: 409}
    assert (await drilled.report([number for number in ALL if number != 10])).result == result
    assert (await drilled.report(ALL[20:])).result == "parted", "it explains no difference in the state"


async def test_a_refusal_that_was_left_out_stays_out_after_large_answers(
    drilled: Drilled, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a drop, 10 would succeed. The ledger has its 409, so `errors` lacks it, and its session is pushed out."""
    monkeypatch.setattr(limits, "SESSION_BYTES_MAX", 2000)
    sessions = SessionTable()
    sessions.store(10, command(10), FAILED_BEFORE)
    sessions.store(11, command(11), Outcome(200, b"", b""), shared_bytes=1700)
    assert len(sessions) == 1
    drilled.sessions = list(sessions.dump())
    assert await drilled.report([number for number in ALL if number != 10]) == DrillReport("passed")


async def test_an_answer_may_rest_on_a_failure_whose_success_is_forgotten(
    drilled: Drilled, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The last command tells whether 5 had its effect, and takes that away."""
    monkeypatch.setattr(limits, "SESSION_BYTES_MAX", 2000)

    async def tell_of_5(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"%d" % END:
            writer.write(http(b"with 5" if 5 in drilled.service.notes else b"without 5", 200))
            drilled.service.notes = [*ALL]
        else:
            await drilled.service.serve(request, writer)

    sessions = SessionTable()
    sessions.store(END, command(END), Outcome(200, b"", b"without 5"))
    drilled.service.answer, drilled.sessions, drilled.errors = tell_of_5, list(sessions.dump()), {5: 503}
    assert await drilled.report(ALL) == DrillReport("passed")


@pytest.mark.parametrize("tenth", [Outcome(500, b"", b""), Outcome(502, b"", b""), broken_off(200)])
@pytest.mark.parametrize("seen", [b"without 10", b"with 10"])
async def test_an_answer_may_rest_on_a_failure_that_left_no_trace_in_the_state(
    drilled: Drilled, tenth: Outcome, seen: bytes
) -> None:
    """Command 11 tells whether 10 had its effect, and takes that away. A success that broke off has had it."""

    async def tell_of_10(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"11":
            writer.write(http(b"with 10" if 10 in drilled.service.notes else b"without 10", 200))
            drilled.service.notes = ALL[:11]
        else:
            await drilled.service.serve(request, writer)

    drilled.service.answer = tell_of_10
    sessions = SessionTable()
    sessions.store(10, command(10), tenth)
    sessions.store(11, command(11), Outcome(200, b"", seen))
    drilled.sessions = list(sessions.dump())
    assert (await drilled.report(ALL)).result == ("failed" if tenth.head and seen != b"with 10" else "passed")


@pytest.mark.parametrize(
    ("answers", "result"),
    [
        ([http(b"whole", 200)], "passed"),
        ([b"HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n"], "passed"),
        ([http(b"whole", 200), http(b"", 429)], "passed"),
        ([http(b"", 404)], "failed"),
        ([http(b"", 500)], "failed"),
    ],
)
async def test_a_success_that_broke_off_has_to_keep_its_status(
    drilled: Drilled, answers: list[bytes], result: str
) -> None:
    """A rebuilt copy has to, so it could not go on from this snapshot. The last of the answers comes first."""
    answers = [*answers]

    async def answer_10(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"10":
            writer.write(answers.pop() if len(answers) > 1 else answers[0])
        else:
            await drilled.service.serve(request, writer)

    sessions = SessionTable()
    sessions.store(10, command(10), broken_off(200))
    drilled.service.answer, drilled.sessions = answer_10, list(sessions.dump())
    assert (await drilled.report([number for number in ALL if number != 10])).result == result


@pytest.mark.parametrize("status", [500, 502])
@pytest.mark.parametrize(("times", "result"), [(1, "passed"), (9, "failed")])
async def test_a_write_that_keeps_failing_counts_though_the_states_are_equal(
    drilled: Drilled, status: int, times: int, result: str
) -> None:
    """It needs what the snapshot has left out."""
    failures = iter(range(times))

    async def fail_at_10(request: Request, writer: asyncio.StreamWriter) -> None:
        drilled.service.status = status if request.body == b"10" and next(failures, None) is not None else 200
        await drilled.service.serve(request, writer)

    drilled.service.answer = fail_at_10
    sessions = SessionTable()
    sessions.store(10, command(10), Outcome(200, b"", b""))
    drilled.sessions = list(sessions.dump())
    assert (await drilled.report(ALL)).result == result


@pytest.mark.parametrize(("times", "why"), [(1, ""), (2, "GET /one, its answer")])
async def test_a_read_that_two_stand_ins_do_not_answer_is_a_wrong_one(
    drilled: Drilled, monkeypatch: pytest.MonkeyPatch, times: int, why: str
) -> None:
    """Only a wrong one is remembered across a restart."""
    unanswered = iter([Difference("GET /one", NO_ANSWER, "")] * times)
    monkeypatch.setattr(Samples, "differing", lambda self, snapshot: next(unanswered, None))
    assert str((await drilled.report(ALL)).difference or "") == why


async def test_a_wrong_read_explains_states_that_differ(drilled: Drilled, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Samples, "differing", lambda self, snapshot: Difference("GET /one", ANSWER, ""))
    report = await drilled.report([*ALL, "more"])
    assert (report.result, str(report.difference)) == ("failed", "GET /one, its answer")
    assert "the states differ too, in /notes" in report.why


async def test_a_service_that_does_not_take_its_state_fails(drilled: Drilled) -> None:
    drilled.service.status = 413
    assert await drilled.report(ALL) == DrillReport("failed", "PUT /snapshot is answered with 413")


@pytest.mark.parametrize("what", ["count", "last"])
async def test_what_is_given_out_and_not_taken_back_fails(drilled: Drilled, what: str) -> None:
    """Also where the log brings it back: each copy that begins with a snapshot lacks it until then."""
    told: dict[str, Callable[[list[Any]], Any]] = {"count": len, "last": lambda notes: notes[-1] if notes else None}
    drilled.more = lambda notes: {what: told[what](notes)}
    drilled.service.given = lambda: {
        "notes": drilled.service.notes,
        what: told[what]([int(body) for body in drilled.service.bodies()]),
    }
    found = await drilled.report(ALL)
    assert (found.result, str(found.difference)) == ("failed", f"/{what}")


async def test_a_service_that_takes_nothing_back_fails(drilled: Drilled) -> None:
    async def forget(request: Request, writer: asyncio.StreamWriter) -> None:
        await drilled.service.serve(request, writer)
        if request.line.startswith("PUT"):
            drilled.service.notes = []

    drilled.service.answer = forget
    found = await drilled.report(ALL)
    assert (found.result, str(found.difference)) == ("failed", "/notes")


@pytest.mark.parametrize("drawn", [time.time, random.random])
async def test_what_is_new_after_each_restore_fails_until_it_is_ignored(
    drilled: Drilled, drawn: Callable[[], float]
) -> None:
    """It may be the time of the export, or a deadline or a secret that is lost."""
    drilled.more = lambda notes: {"given": drawn()}
    drilled.service.given = lambda: {"notes": drilled.service.notes, "given": drawn()}
    found = await drilled.report(ALL)
    assert (found.result, found.why.endswith("add --snapshot-ignore /given)")) == ("failed", True)
    assert await drilled.report(ALL, "/given") == DrillReport("passed")


async def test_a_time_that_is_forgotten_fails(drilled: Drilled) -> None:
    drilled.more = lambda notes: {"until": time.time()}
    drilled.service.given = lambda: {"notes": drilled.service.notes, "until": 0}
    assert (await drilled.report(ALL)).result == "failed"


async def test_chance_in_the_state_is_found_by_its_place(drilled: Drilled) -> None:
    drilled.service.note = lambda body: {"text": int(body), "luck": random.random()}
    end = [*ALL[:START], *({"text": number, "luck": random.random()} for number in ALL[START:])]
    assert await drilled.report(end) == DrillReport("parted", difference=Difference("/notes/3/luck", "", CHANCE))


async def test_what_the_snapshot_leaves_out_is_told_from_chance(drilled: Drilled) -> None:
    """The living copy numbers its notes by a counter that no snapshot holds: each fresh one begins again."""
    drilled.service.note = lambda body: len(drilled.service.bodies())
    found = await drilled.report(ALL)
    assert found == DrillReport("parted", difference=Difference("/notes/3", "", INCOMPLETE))
    sessions = SessionTable()
    sessions.store(4, command(4), Outcome(200, b"", b"note 4"))
    drilled.sessions = list(sessions.dump())
    found = await drilled.report(ALL)
    assert (found.result, str(found.difference)) == ("failed", "POST /, its answer"), "no reason to refuse writes"


async def test_another_order_fails_until_it_is_ignored_and_stops_no_writes(drilled: Drilled) -> None:
    """The living copy gives it out as it grew; once it was put back, it is sorted."""
    drilled.service.given = lambda: {"notes": sorted(drilled.service.notes)}
    order = "/notes, the order of its items"
    assert (await drilled.report([*reversed(ALL)])).result == "failed"
    assert await drilled.report([*reversed(ALL)], order) == DrillReport("passed")
    assert (await drilled.report([*reversed(ALL[1:])], order)).result == "parted"


async def test_chance_is_found_beside_what_is_ignored(drilled: Drilled) -> None:
    drilled.service.given = lambda: {"notes": drilled.service.notes, "given": random.random()}
    drilled.service.note = lambda body: random.random()
    found = await drilled.report(ALL, "/given")
    assert found.difference == Difference("/notes/3", "", CHANCE)


def keep_contract(drilled: Drilled, index: Callable[[list[int]], int]) -> list[str]:
    """Have the service tell the `index` of its notes. Return the requests that it will get."""
    drilled.mode, asked = "contract", []

    async def serve(request: Request, writer: asyncio.StreamWriter) -> None:
        asked.append(request.line)
        if request.line.startswith("GET /last-index"):
            writer.write(http(b'{"index": %d}' % index(drilled.service.notes)))
        else:
            await drilled.service.serve(request, writer)

    drilled.service.answer = serve
    return asked


@pytest.mark.parametrize(
    ("forgotten", "replayed", "living", "result", "why"),
    [
        (START, END, END, "parted", ""),
        (10, END, END, "unclear", RESTARTED),
        (START, END - 1, END, "unclear", INDEX_NOT_STORED),
        (START, END - 1, END - 1, "parted", ""),
    ],
)
async def test_a_contract_copy_has_parted_only_if_nothing_else_explains_its_state(
    drilled: Drilled, forgotten: int, replayed: int, living: int, result: str, why: str
) -> None:
    """The living copy lacks the note 10. Its last index is `living`, and that of a replay is `replayed`."""
    keep_contract(drilled, lambda notes: len(notes) if END not in notes else replayed if 10 in notes else living)
    sessions = SessionTable()
    sessions.store(forgotten, command(forgotten), OUTCOME_FORGOTTEN)
    drilled.sessions = list(sessions.dump())
    report = await drilled.report([number for number in ALL if number != 10])
    assert report.result == result
    assert report.why.endswith(why)
    assert await drilled.report(ALL) == DrillReport("passed")


async def test_nothing_excuses_a_contract_service_whose_replays_differ(drilled: Drilled) -> None:
    keep_contract(drilled, lambda notes: len(notes) - (notes != ALL and len(notes) == END))
    drilled.service.note = lambda body: random.random()
    assert (await drilled.report(ALL)).difference == Difference("/notes/3", "", CHANCE)


async def test_a_passing_failure_in_the_second_replay_takes_no_excuse_away(drilled: Drilled) -> None:
    keep_contract(drilled, lambda notes: len(notes) and (END - 1 if 10 in notes else END))
    serve, tries = drilled.service.answer, 0

    async def fail_second_try(request: Request, writer: asyncio.StreamWriter) -> None:
        nonlocal tries
        tries += request.body == b"20"
        if request.body == b"20" and tries == 2:
            writer.write(http(b"", 500))
        else:
            await serve(request, writer)

    drilled.service.answer = fail_second_try
    assert (await drilled.report([number for number in ALL if number != 10])).result == "unclear"
    assert tries == 2


async def test_a_contract_service_that_finds_a_state_elsewhere_is_given_nothing(drilled: Drilled) -> None:
    """That is the living copy's, which a restore would set back."""
    asked = keep_contract(drilled, lambda notes: END)
    report = await drilled.report(ALL)
    assert report.result == "failed"
    assert f"tells index {END} in empty directories" in report.why
    assert asked == ["GET /last-index HTTP/1.1"]


async def test_a_clock_in_whole_seconds_is_told_from_missing_state(
    drilled: Drilled, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def store_the_time_at_10(request: Request, writer: asyncio.StreamWriter) -> None:
        await drilled.service.serve(request, writer)
        if request.body == b"10":
            drilled.service.notes[-1] = 1_800_000_000 + int(time.monotonic() - began)

    monkeypatch.setattr(limits, "CLOCK_STEP_SECONDS", 1)
    drilled.service.answer, began = store_the_time_at_10, time.monotonic()
    report = await drilled.report(ALL)
    assert report.difference is not None
    assert (report.result, report.difference.cause) == ("parted", CLOCK)


def test_only_a_fault_of_the_disk_fails_a_check_that_was_cut_short() -> None:
    of_disk = OSError(errno.EIO, "Input/output error"), StorageBroken("the log can't be read")
    of_service = ConnectionResetError(errno.ECONNRESET, "reset"), Misbehaviour("no HTTP")
    assert [no_result(error).result for error in (*of_disk, *of_service)] == ["failed", "failed", "unclear", "unclear"]


@pytest.mark.parametrize("root", ["", "/seats", "db.json/halls/east"])
def test_one_field_of_many_items_of_a_map_hides_no_other_loss(root: str) -> None:
    places = [*(f"{root}/A{seat}/paid" for seat in range(9)), f"{root}/d3/name"]
    told = what_happens([Difference(where, "", "", "one") for where in places])
    assert f"{root}/A0/paid and at least 8 like it; " in told
    assert told.endswith(f"{root}/d3/name")


def test_many_items_of_a_map_hide_no_other_loss() -> None:
    places = [*(f"/sessions/s{number}" for number in range(50)), "/users/ann/name"]
    told = what_happens([Difference(where, "", "", "one") for where in places])
    assert "/sessions/s0 and at least 49 like it; " in told
    assert told.endswith("/users/ann/name")


def test_the_same_field_in_two_inner_maps_is_named_twice() -> None:
    places = [*(f"/data/sessions/s{number}/email" for number in range(9)), "/data/users/ann/email"]
    assert what_happens([Difference(where, "", "", "one") for where in places]).endswith("/data/users/ann/email")


def test_one_field_in_the_maps_of_many_items_is_named_once() -> None:
    places = [f"/users/u{user}/orders/o{order}/paid" for user in range(9) for order in range(2)]
    assert what_happens([Difference(where, "", "", "one") for where in places]).endswith("at least 17 like it")


def test_a_comparison_that_was_cut_short_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("outlive.replica.difference._WEIGHED_MAX", 2)
    places = [Difference(f"/items/{number}/new", "", "") for number in range(2)]
    assert [what_happens(places[:count]).endswith("the rest was not compared") for count in (1, 2)] == [False, True]


def test_a_change_is_not_counted_as_like_a_loss() -> None:
    places = [Difference(f"/items/{number}/tags", "", "", "" if number else "one") for number in range(3)]
    assert what_happens(places) == "loses entries of /items/0/tags; changes /items/1/tags and at least 1 like it"


async def test_a_dying_stand_in_stops_no_writes(drilled: Drilled, monkeypatch: pytest.MonkeyPatch) -> None:
    """An empty new worker may have given it."""
    service, ended_in = drilled.service, list[int]()

    async def lose_worker(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("GET") and service.notes == ALL and not ended_in:
            service.notes = []
            ended_in.append(len(drilled.process.lives))
        await service.serve(request, writer)

    service.answer = lose_worker
    monkeypatch.setattr(drilled.process, "is_dying", lambda: len(drilled.process.lives) in ended_in)
    assert (await drilled.report(ALL)).result == "failed"
