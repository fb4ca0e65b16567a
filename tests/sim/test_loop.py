"""asyncio on virtual time: what shipped code asks of a loop, and how a process stops, goes on and dies."""

import asyncio
import random
from collections.abc import Awaitable, Callable

import pytest

from outlive.sim.clock import UNITS_PER_SECOND, Clock
from outlive.sim.loop import Loop, Process
from outlive.types import ReplicaId


class Machine:
    """A process on a clock, and the errors that nobody caught there."""

    def __init__(self, drift: float = 0.0) -> None:
        self.clock = Clock()
        self.errors: list[BaseException] = []
        self.loop = Loop(ReplicaId(1), self.clock, random.Random(1), drift, refuse, self.errors.append)  # type: ignore[abstract]

    def run(self, main: Callable[[], Awaitable[object]], seconds: float = 10) -> None:
        self.loop.call_soon(self.loop.create_task, main())
        self.pass_time(seconds)

    def pass_time(self, seconds: float) -> None:
        self.clock.run_until(self.clock.now + round(seconds * UNITS_PER_SECOND))


def refuse(loop: Loop, factory: object, host: str) -> tuple[asyncio.Transport, asyncio.BaseProtocol]:
    raise ConnectionRefusedError("nobody listens")


def test_sleeping_takes_virtual_time_and_never_less() -> None:
    machine, seen = Machine(), []

    async def sleeps() -> None:
        for seconds in (0, 0.25, 1 / 3):
            before = machine.loop.time()
            await asyncio.sleep(seconds)
            seen.append(machine.loop.time() - before - seconds)

    machine.run(sleeps)
    assert len(seen) == 3
    assert all(-1e-9 < late < 2 / UNITS_PER_SECOND for late in seen)


def test_a_clock_may_go_wrong() -> None:
    slow = Machine(drift=0.5)
    slow.pass_time(3)
    assert slow.loop.time() == pytest.approx(2)


def test_timeouts_tasks_threads_and_refused_connections_are_as_everywhere() -> None:
    machine = Machine()
    seen: list[float] = []

    async def main() -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1):
                await asyncio.Event().wait()
        seen.extend(await asyncio.gather(asyncio.to_thread(int, "7"), asyncio.to_thread(int, "8")))
        with pytest.raises(ValueError, match="invalid literal"):
            await asyncio.to_thread(int, "seven")
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection("service", 80)
        seen.append(machine.loop.time())

    machine.run(main)
    assert seen[:2] == [7, 8]
    assert 1 < seen[2] < 1.1


def test_what_nobody_catches_is_told_whether_somebody_waits_for_it_or_not() -> None:
    machine = Machine()

    async def main() -> None:
        machine.loop.call_soon(int, "callback")
        task = asyncio.create_task(asyncio.to_thread(int, "task"))
        await asyncio.wait([task])

    machine.run(main)
    assert sorted(str(error)[-10:] for error in machine.errors) == ["'callback'", "10: 'task'"]


def test_a_stopped_process_finds_what_it_missed_in_order_and_a_dead_one_nothing() -> None:
    process, seen = Process(), []
    process.happen(lambda: seen.append(1))
    process.stop()
    process.happen(lambda: seen.append(2))
    process.happen(lambda: seen.append(3))
    assert (seen, process.stopped) == ([1], True)
    process.go_on()
    assert seen == [1, 2, 3]
    process.stop()
    process.happen(lambda: seen.append(4))
    process.kill()
    process.go_on()
    process.happen(lambda: seen.append(5))
    assert seen == [1, 2, 3]


def test_no_finally_is_run_for_a_killed_process_until_it_is_buried() -> None:
    machine, seen = Machine(), []

    async def main() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            asyncio.get_running_loop().create_task(main())  # it is never begun
            seen.append("awaits")
            await asyncio.Event().wait()
            seen.append("never")

    machine.run(main, seconds=1)
    machine.loop.kill()
    machine.pass_time(10)
    assert seen == []
    machine.loop.bury()
    machine.pass_time(10)
    assert seen == ["awaits"]
    assert machine.errors == []
