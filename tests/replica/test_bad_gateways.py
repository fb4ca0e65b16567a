"""An agreed 502 that gets a proper answer in a replay: it is left out only where later answers show that it should."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest
from tests.replica.copies import Copy, Mesh, bodies
from tests.replica.parts import Request, http, until
from tests.replica.three import answer

from outlive import limits
from outlive.replica.bad_gateways import BadGateways
from outlive.replica.omissions import Omissions

Status = Callable[[int], int]
"""Of the answer to a command. With 200 it is kept, and the answer tells how many are."""


@pytest.fixture
async def copy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Copy]:
    for name in ("SWEEP", "TICK", "CHECKPOINT_SETTLE"):
        monkeypatch.setattr(limits, f"{name}_SECONDS", 0.005)
    for name in ("BACKOFF_SECONDS_MIN", "BACKOFF_SECONDS_MAX"):
        monkeypatch.setattr(limits, name, 0.005)
    copy = Copy(1, tmp_path, Mesh(), depth=1)
    copy.run()
    yield copy
    await copy.close()


async def replay(copy: Copy, last: int, at_first: Status, then: Status) -> None:
    """Have commands answered in one way, kill the service, and wait for the end of its rebuilds in the other."""
    status_of = at_first

    async def serve(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("POST") and (status := status_of(int(request.body))) != 200:
            writer.write(http(b"", status))
        else:
            await copy.keeper.serve(request, writer)

    copy.keeper.answer = serve
    copy.deliver(*range(copy.applier.applied + 1, last + 1))
    await copy.ready(last)
    await until(lambda: copy.majority.agreement.confirmed == last)
    status_of, lives = then, len(copy.process.lives)
    await copy.process.kill()
    await until(lambda: len(copy.process.lives) > lives and (copy.recovery.ready or copy.majority.rulings.unable))


async def test_those_that_take_the_id_of_a_later_write_are_left_out(copy: Copy) -> None:
    await replay(copy, 7, lambda name: 502 if 2 <= name <= 6 else 200, lambda name: 200)
    assert (copy.keeper.kept, copy.majority.rulings.unable) == ([b"1", b"7"], {})


@pytest.mark.parametrize("proven", [0, 10])
async def test_so_they_are_after_a_snapshot_and_that_is_not_blamed(copy: Copy, proven: int) -> None:
    blamed: list[str] = []
    copy.store.proven_slot, copy.restorer.on_state_missing = 0, blamed.append
    copy.deliver(*range(1, 11))
    await copy.has_snapshot(10)
    copy.store.prove(proven, copy.store.held[0].hash if proven else b"")
    await replay(copy, 17, lambda name: 502 if 12 <= name <= 16 else 200, lambda name: 200)
    assert (copy.keeper.kept, copy.majority.rulings.unable, blamed) == ([*bodies(1, 11), b"17"], {}, [])


@pytest.mark.parametrize("duplicate", [409, 500])
async def test_so_are_tries_of_a_request_whose_last_one_has_succeeded(copy: Copy, duplicate: int) -> None:
    await replay(copy, 3, lambda name: 502 if name < 3 else 200, lambda name: duplicate if copy.keeper.kept else 200)
    assert (copy.keeper.kept, copy.majority.rulings.unable) == ([b"3"], {})


async def test_so_is_one_before_another_failure_that_has_passed(copy: Copy) -> None:
    await replay(copy, 3, lambda name: (502, 500, 200)[name - 1], lambda name: 204 if name == 2 else 200)
    assert (copy.keeper.kept, copy.majority.rulings.unable) == ([b"3"], {})


@pytest.mark.parametrize("last", [2, 3])
async def test_one_that_had_its_effect_is_not_left_out_for_such_a_failure(copy: Copy, last: int) -> None:
    def broken_off(name: int) -> int:
        copy.keeper.kept += [b"1"] if name == 1 else []
        return (502, 500, 200)[name - 1]

    await replay(copy, last, broken_off, lambda name: 200)
    assert [note.index for note in copy.majority.rulings.unable.values()] == [1]
    assert not copy.majority.agreement.left_out(1)


async def test_without_a_later_wrong_answer_writes_are_refused(copy: Copy) -> None:
    await replay(copy, 3, lambda name: 502 if name == 2 else 200, lambda name: 204 if name == 2 else 200)
    (note,) = copy.majority.rulings.unable.values()
    assert (note.index, note.undone, note.request.split()[0]) == (2, False, b"POST")


async def test_an_accident_in_the_last_replay_does_not_keep_the_copy_away(copy: Copy) -> None:
    def has_an_accident(name: int) -> int:
        return 204 if name == 2 else 502 if (name, len(copy.process.lives)) == (3, 3) else 200

    await replay(copy, 3, lambda name: 502 if name == 2 else 200, has_an_accident)
    assert [(note.index, note.undone) for note in copy.majority.rulings.unable.values()] == [(2, False)]


async def test_one_that_was_not_the_cause_is_put_back_and_the_copy_stays_away(copy: Copy) -> None:
    """Command 1 stands for an update that took effect, and whose answer broke off."""
    await replay(copy, 3, lambda name: 502 if name < 3 else 200, lambda name: 204 if name == 1 else 200)
    (note,) = copy.majority.rulings.unable.values()
    assert (note.index, note.undone) == (1, True)
    assert not copy.majority.agreement.left_out(1)


def test_an_accident_is_no_sign() -> None:
    gateways, tried = BadGateways(), []
    for later in (429, 201, 429, 429):
        gateways.restart()
        gateways.note_answer(1, answer(201), answer(502))
        gateways.note_answer(2, answer(later), answer(201))
        tried.append(gateways.try_without(1))
    assert tried == [False, False, False, True]


def test_a_failure_that_may_come_of_one_is_not_left_out() -> None:
    omissions = Omissions()
    omissions.note_answer(1, answer(201), answer(502), excused=False)
    omissions.note_answer(2, answer(200), answer(500), excused=False)
    omissions.restart(0)
    assert not omissions.failure_for(2, answer(500))
