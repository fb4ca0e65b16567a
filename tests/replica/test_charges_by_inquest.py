"""When a snapshot is blamed for a service that ends a moment after an answer."""

import asyncio

import pytest
from tests.replica.copies import Copy
from tests.replica.parts import Request, until
from tests.replica.test_charges import drilled
from tests.replica.test_inquest import end_later

from outlive import limits

__all__ = ["drilled"]
pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def short_rests(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "REST_SECONDS", 0.4)


async def test_a_long_search_does_not_use_up_the_starts_of_its_snapshot(drilled: Copy) -> None:
    """That would be given up uncharged, and the earlier start would close the inquest."""
    found: list[str] = []
    drilled.deliver(*range(27, 61))
    await drilled.ready(60)

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        await drilled.keeper.serve(request, writer)
        if request.body == b"22" and drilled.restorer.restored_index == 20:
            end_later(drilled, 0.2)

    drilled.keeper.answer, drilled.restorer.on_state_missing = answer, found.append
    await drilled.process.kill()
    await until(lambda: drilled.restorer.restored_index == 10 and drilled.recovery.ready, 60)
    assert found == ["POST /"]


async def test_one_kill_does_not_spare_the_earlier_start_its_rest(drilled: Copy) -> None:
    """Command 24 ends the service after any start. A copy that got ready just before that would blame its snapshot."""
    found, kills = list[str](), list[asyncio.Task[None]]()

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"13" and not kills:
            kills.append(asyncio.create_task(drilled.process.kill()))
            return
        await drilled.keeper.serve(request, writer)
        if request.body == b"24":
            end_later(drilled, 0.1)

    drilled.keeper.answer, drilled.restorer.on_state_missing = answer, found.append
    await drilled.process.kill()
    await until(lambda: found or drilled.majority.rulings.fatal, 60)
    assert (len(kills), found) == (1, [])
