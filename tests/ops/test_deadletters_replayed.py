"""What an operator does about a dead letter has to hold through the replay that follows."""

import asyncio

import pytest
from tests.ops.test_deadletters import HARMLESS, POISON, Desk, desk, host, quick
from tests.replica.parts import Request, echo, http, until

from outlive import limits
from outlive.replica.calls import SERVER_TIMEOUT_SECONDS_MIN
from outlive.replica.letters import Letter
from outlive.replica.notes import Note, Resume, SetAside, Unrepeatable
from outlive.types import ReplicaId, Reply

__all__ = ["desk", "host", "quick"]


def status_of(desk: Desk, reply: Reply) -> int:
    """Return what a client would hear now of its earlier request."""
    stored = desk.copy.desk.outcome(reply.request_id)
    return stored.outcome.status if stored else 0


@pytest.mark.parametrize("was_dropped", [False, True])
async def test_an_undone_write_can_be_retried_though_it_had_a_letter_before(desk: Desk, was_dropped: bool) -> None:
    index, rulings = (await desk.submit(HARMLESS)).index, desk.copy.majority.rulings
    rulings.tell(Unrepeatable(ReplicaId(3), index, HARMLESS.head, "status 500, not 200", undone=True))
    if was_dropped:
        rulings.tell(Resume(index, for_good=False))
    rulings.tell(SetAside(index, has_retrial=True))
    await until(lambda: len(desk.process.lives) > 1 and desk.copy.recovery.ready)
    assert [row["cause"] for row in await desk.rows()] == ["operator"]
    assert (await desk.ask(f"POST /deadletters/{index}/retry"))[0] == 200
    assert desk.tiny.bodies() == [HARMLESS.body]


@pytest.mark.parametrize(("cuts", "status"), [(1, 200), (2, 502)])
async def test_a_later_write_is_not_given_up_for_one_call_that_is_cut_off(desk: Desk, cuts: int, status: int) -> None:
    """As a failure it would be left out at the next rebuild, though it was acknowledged."""
    desk.tiny.answer, left = echo, iter(range(cuts))
    undone, later = await desk.submit(POISON), await desk.submit(HARMLESS)

    async def cut_off(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == HARMLESS.body and next(left, None) is not None:
            asyncio.get_running_loop().call_later(1.2 * SERVER_TIMEOUT_SECONDS_MIN, writer.close)
        else:
            await echo(request, writer)

    desk.tiny.answer = cut_off
    desk.copy.majority.rulings.tell(SetAside(undone.index, has_retrial=True))
    await until(lambda: desk.copy.majority.agreement.confirmed > later.index)
    assert status_of(desk, later) == status


async def test_a_retry_is_not_said_to_have_had_no_effect_if_writes_are_refused_after_it(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    earlier, index = (await desk.submit(HARMLESS)).index, (await desk.submit(POISON)).index
    await until(lambda: desk.copy.recovery.ready)
    monkeypatch.setattr(limits, "UNPROPOSED_SECONDS_MAX", 0.05)
    monkeypatch.setattr(desk.tiny, "start", asyncio.Event().wait)  # it stays down
    applier = desk.copy.applier
    applier.until = applier.applied
    end, retrying = desk.host.ordering.last_index, asyncio.create_task(desk.ask(f"POST /deadletters/{index}/retry"))
    await until(lambda: desk.host.ordering.last_index > end)
    await desk.process.kill()
    await until(lambda: not desk.copy.desk.in_flight())
    applier.sessions.keep(Letter(earlier, "differs", "the body", 0, b"", HARMLESS.head, b""))  # as its replay would
    assert (await retrying)[1]["code"] == "outcome_unknown"


@pytest.mark.parametrize("is_before", [False, True])
async def test_an_undone_write_keeps_its_letter_though_a_copy_could_not_repeat_it(desk: Desk, is_before: bool) -> None:
    """That stops writes if it is told before the drop. After it, it is out of date."""
    index, rulings = (await desk.submit(HARMLESS)).index, desk.copy.majority.rulings
    notes: list[Note] = [
        SetAside(index, has_retrial=True),
        Unrepeatable(ReplicaId(3), index, HARMLESS.head, "the body"),
    ]
    for note in [*reversed(notes), Resume(index)] if is_before else notes:
        rulings.tell(note)
    await until(lambda: len(desk.process.lives) > 1 and desk.copy.recovery.ready)
    assert (await desk.submit(HARMLESS)).outcome.status == 200
    assert [row["cause"] for row in await desk.rows()] == ["operator"]


async def test_each_retrial_has_its_own_second_try(desk: Desk) -> None:
    desk.tiny.answer, desk.copy.lane.single_use, cuts = echo, True, list[None]()
    undone = [await desk.submit(POISON) for _ in range(2)]
    later = await desk.submit(HARMLESS)

    async def cut_off(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == HARMLESS.body and cuts:
            asyncio.get_running_loop().call_later(1.2 * SERVER_TIMEOUT_SECONDS_MIN, writer.close)
            cuts.clear()
        else:
            await echo(request, writer)

    desk.tiny.answer, majority = cut_off, desk.copy.majority
    for count, reply in enumerate(undone, 1):
        cuts.append(None)
        majority.rulings.tell(SetAside(reply.index, has_retrial=True))
        await until(lambda end=later.index + count: majority.agreement.confirmed == end)  # type: ignore[misc]
        assert status_of(desk, later) == 200


async def test_a_drop_has_a_failure_tried_again_also_at_a_copy_that_is_starting(desk: Desk) -> None:
    """It has used up an id, and succeeds once by accident. Left out, the next id would be given twice."""
    majority, accidents = desk.copy.majority, list[int]()

    async def number(request: Request, writer: asyncio.StreamWriter) -> None:
        status = 200 if request.body == HARMLESS.body else accidents.pop() if accidents else 500
        writer.write(http(b"id %d" % len(desk.tiny.bodies()), status))

    desk.tiny.answer = number
    _, second = await desk.submit(POISON), await desk.submit(HARMLESS)
    accidents.append(200)
    await desk.process.kill()
    await until(lambda: majority.rulings.halting)
    await until(lambda: majority.agreement.omissions.in_this_replay and not majority.last_sent())
    majority.rulings.tell(Resume(second.index))
    await until(lambda: not majority.rulings.halting)
    assert (await desk.submit(HARMLESS)).outcome.body == b"id 3"


async def test_an_undecided_write_that_is_answered_meanwhile_is_not_retried(desk: Desk) -> None:
    index = (await desk.submit(HARMLESS)).index
    stale = Letter(index, "operator", "", 0, HARMLESS.method, HARMLESS.head, HARMLESS.body)
    assert (await desk.letters._retry(stale)).status == 404
    assert desk.tiny.bodies() == [HARMLESS.body]
