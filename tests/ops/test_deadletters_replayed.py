"""What an operator does about a dead letter has to hold through the replay that follows."""

import asyncio

import pytest
from tests.ops.test_deadletters import HARMLESS, POISON, Desk, desk, host, quick
from tests.replica.parts import Request, echo, until

from outlive import limits
from outlive.replica.calls import SERVER_TIMEOUT_SECONDS_MIN
from outlive.replica.letters import Letter
from outlive.replica.notes import Resume, SetAside, Unrepeatable
from outlive.types import ReplicaId

__all__ = ["desk", "host", "quick"]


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
    assert desk.copy.desk.outcome(later.request_id).outcome.status == status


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
