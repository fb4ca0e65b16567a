"""A background task does not fail in silence."""

import asyncio
import errno
import subprocess
import sys
from typing import Any

import pytest
from tests.replica.parts import free_address

from outlive.errors import Broken, StorageBroken
from outlive.protocols.fields import HttpLimits
from outlive.replica.upstream import Upstream
from outlive.tasks import start_watched


async def reported_after(error: BaseException) -> list[BaseException]:
    """Return what the loop's handler gets of a task that raises `error`."""

    async def work() -> None:
        raise error

    reported: list[BaseException] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: reported.append(context["exception"]))
    await asyncio.wait([start_watched(work())])
    return reported


async def test_a_broken_disk_is_reported_as_it_is() -> None:
    error = StorageBroken("the disk has failed")
    assert await reported_after(error) == [error]


@pytest.mark.parametrize("error", [MemoryError(), OSError(errno.EMFILE, "Too many open files")])
async def test_no_other_failure_looks_like_one_that_passes(error: Exception) -> None:
    (reported,) = await reported_after(error)
    assert (type(reported), reported.__cause__) == (RuntimeError, error)


async def test_a_cancellation_is_no_failure() -> None:
    assert await reported_after(asyncio.CancelledError()) == []


async def test_a_call_whose_connecting_fails_unexpectedly_is_reported() -> None:
    """It would never be answered, and all later writes would wait for it."""
    reported: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
    asyncio.get_running_loop().set_exception_handler(lambda loop, context: reported.put_nowait(context))

    def fail() -> bool:
        raise MemoryError

    lane = Upstream(free_address(), HttpLimits(), 1)
    lane.is_dying = fail
    lane.call(b"GET / HTTP/1.1\r\nHost: app\r\n\r\n", b"GET", print)
    async with asyncio.timeout(5):
        assert isinstance((await reported.get())["exception"].__cause__, MemoryError)
    await lane.close()


def test_a_sidecar_ends_at_a_failure_even_if_it_cannot_log_that() -> None:
    script = """
import asyncio, structlog
from outlive.ops.sidecar import _crash
def fail(*given): raise MemoryError
structlog.configure(processors=[fail])
loop = asyncio.new_event_loop()
loop.set_exception_handler(_crash)
loop.call_soon(fail)
loop.run_until_complete(asyncio.sleep(0))
"""
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (Broken.exit_code, b"")
