"""Who would wait too long: told by the time that commands took, as long as there were more of them."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from tests.replica.desk import Copy, answer, code, passed
from tests.replica.parts import (
    Request,
    TinyService,
    batch_of,
    command,
    until,
)

from outlive.replica.admission import Admission
from outlive.types import NOOP


class Clock:
    """Time that passes when the test says so."""

    def __init__(self) -> None:
        self.now = 100.0

    def __call__(self) -> float:
        return self.now


def work(admission: Admission, clock: Clock, seconds_each: float, commands: int) -> None:
    """Apply commands one after the other, with always another one waiting."""
    for _ in range(commands):
        clock.now += seconds_each
        admission.applied(more=True)


def test_a_slow_service_has_few_wait() -> None:
    clock = Clock()
    admission = Admission(clock)
    work(admission, clock, 0.02, 500)
    assert not admission.too_late(350, 10.0)
    assert admission.too_late(450, 10.0), "9 s, where 8 of 10 are given"
    assert admission.too_late(350, 5.0)


def test_nothing_is_known_at_first_and_one_slow_command_says_little() -> None:
    clock = Clock()
    admission = Admission(clock)
    assert not admission.too_late(1_000_000, 1.0)
    admission.applied(more=True)
    clock.now += 1.0
    admission.applied(more=True)
    assert not admission.too_late(100, 10.0)


def test_a_pause_of_a_fast_service_refuses_nobody() -> None:
    clock = Clock()
    admission = Admission(clock)
    work(admission, clock, 0.0002, 20_000)
    work(admission, clock, 1.0, 1)
    assert not admission.too_late(2048, 10.0)


def test_one_long_stall_refuses_nobody() -> None:
    """The copy stood before a suspect for ten minutes, or its machine was frozen."""
    clock = Clock()
    admission = Admission(clock)
    work(admission, clock, 0.001, 5)
    work(admission, clock, 600.0, 1)
    assert not admission.too_late(100, 10.0)


def test_a_service_that_always_takes_long_is_not_taken_for_stalled() -> None:
    clock = Clock()
    admission = Admission(clock)
    work(admission, clock, 30.0, 30)
    assert admission.too_late(9, 300.0), "270 s, where 240 of 300 are given"


def test_time_without_work_does_not_count() -> None:
    clock = Clock()
    admission = Admission(clock)
    for _ in range(1000):
        clock.now += 0.5
        admission.applied(more=False)
    assert not admission.too_late(1000, 1.0)


def test_time_without_a_service_does_not_count() -> None:
    clock = Clock()
    admission = Admission(clock)
    work(admission, clock, 0.001, 500)
    admission.interrupt()
    work(admission, clock, 30.0, 1)
    assert not admission.too_late(2000, 10.0)


def test_what_was_long_ago_is_forgotten() -> None:
    clock = Clock()
    admission = Admission(clock)
    work(admission, clock, 0.02, 5_000)
    assert admission.too_late(450, 10.0)
    work(admission, clock, 0.001, 10_000)
    assert not admission.too_late(2000, 10.0)


def test_a_service_that_was_too_slow_for_any_deadline_gets_to_show_that_it_is_fast_again() -> None:
    clock = Clock()
    admission = Admission(clock)
    work(admission, clock, 20.0, 50)
    assert admission.too_late(2, 10.0)
    assert not admission.too_late(1, 10.0), "only a command that waits for another one is measured"


# --- at the desk -----------------------------------------------------------------------------------------------------


@pytest.fixture
async def copy(service: TinyService) -> AsyncIterator[Copy]:
    copy = Copy(service)
    yield copy
    await copy.close()


async def test_a_command_that_would_wait_too_long_is_refused_and_not_ordered(copy: Copy, service: TinyService) -> None:
    async def slowly(request: Request, writer: asyncio.StreamWriter) -> None:
        await passed(0.01)
        await service.count(request, writer)

    first = await answer(copy.submit(key=b"k"))
    service.answer = slowly
    held = [copy.submit() for _ in range(200)]
    await until(lambda: copy.applier.applied > 100)
    assert code(await answer(copy.submit(seconds=0.2))) == "overloaded"
    assert (await answer(copy.submit(key=b"k", seconds=0.2))).outcome == first.outcome, "it need not wait"
    patient = copy.submit()
    await until(lambda: copy.applier.applied == 202)
    assert (await answer(patient)).index == 202
    assert all(held)


async def test_commands_on_their_way_to_the_log_count_as_waiting(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Admission, "too_late", lambda self, ahead, seconds: ahead >= 10)
    copy.applier.holds, copy.ordering.chooses = 1, False
    copy.ordering.deliver(batch_of(*map(command, range(6))))  # from the clients of other replicas
    for _ in range(2):  # the first four are given up, and no longer count
        replies = [copy.submit(seconds=0.05) for _ in range(6)]
        assert [code(await answer(one)) for one in replies] == 4 * ["outcome_unknown"] + 2 * ["overloaded"]


async def test_the_idle_time_after_an_empty_batch_does_not_count(copy: Copy) -> None:
    """A new leader orders one."""
    copy.ordering.deliver(batch_of(command(1)), NOOP)
    await passed(0.5)
    await answer(copy.submit())
    copy.applier.holds = 1
    assert not any(copy.submit(seconds=0.1) for _ in range(40))
    copy.desk.give_up()
