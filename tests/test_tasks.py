"""A background task does not fail in silence."""

import asyncio
import errno

import pytest

from outlive.errors import StorageBroken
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
