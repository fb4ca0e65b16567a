"""A write that fails by accident in a replay of the cross-check neither hides a loss, nor passes for one."""

import asyncio
import itertools
from collections.abc import Collection
from pathlib import Path

import pytest
from tests.replica.checked import Checked
from tests.replica.parts import Request, http
from tests.storage.made import made

from outlive import limits
from outlive.replica.sessions import SessionTable

ORDERS = [b"/orders"] * 4
EMPTIED = b'{"last_id": 3, "likes": 0, "orders": [], "used": []}'


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SWEEP_SECONDS", "TICK_SECONDS", "BACKOFF_SECONDS_MIN", "CLOCK_STEP_SECONDS"):
        monkeypatch.setattr(limits, name, 0.005)


def fail(checked: Checked, status: int, tries: Collection[tuple[int, int]]) -> set[tuple[int, int]]:
    """Have these writes fail without an effect, each given by its index and its try. Return those still to come."""
    to_come = {*tries}
    counts = {index: itertools.count(1) for index in range(1, len(ORDERS))}

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("POST") and (this := (index := int(request.body), next(counts[index]))) in to_come:
            to_come.remove(this)
            writer.write(http(b"", status))
        else:
            await checked.shop.serve(request, writer)

    checked.shop.answer = answer
    return to_come


@pytest.mark.parametrize("status", [500, 429])
@pytest.mark.parametrize("replay", [1, 2, 3, 4])
async def test_an_emptied_snapshot_is_found_whichever_replay_has_one(tmp_path: Path, replay: int, status: int) -> None:
    checked = Checked(tmp_path, ORDERS)
    to_come = fail(checked, status, [(3, replay)])
    end = made(checked.store, 3, EMPTIED, SessionTable().dump())
    assert (await checked.report(end=end)).result == "unlike_log"
    assert not to_come


async def test_replays_that_keep_failing_otherwise_vouch_for_no_snapshot(tmp_path: Path) -> None:
    checked = Checked(tmp_path, ORDERS)
    to_come = fail(checked, 500, [(3, 4), (3, 5)])
    assert (await checked.report(end=made(checked.store, 3, EMPTIED, SessionTable().dump()))).result == "unclear"
    assert not to_come


async def test_a_write_that_stores_elsewhere_hides_no_emptied_snapshot_however_often_it_fails(tmp_path: Path) -> None:
    checked = Checked(tmp_path, [b"/orders", b"/orders", b"/like", b"/orders"])
    to_come = fail(checked, 429, [(3, 4), (3, 5)])
    assert (await checked.report(end=made(checked.store, 3, EMPTIED, SessionTable().dump()))).result == "unlike_log"
    assert not to_come


@pytest.mark.parametrize(
    ("status", "tries"), [(500, [(3, 2), (2, 4)]), (429, [(3, 1), (2, 3)])], ids=["with restarts", "without"]
)
async def test_one_in_both_replays_of_a_kind_is_no_loss(
    tmp_path: Path, status: int, tries: list[tuple[int, int]]
) -> None:
    checked = Checked(tmp_path, ORDERS)
    to_come = fail(checked, status, tries)
    assert (await checked.report()).result == "passed"
    assert not to_come
