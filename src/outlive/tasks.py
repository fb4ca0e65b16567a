"""Tasks that work in the background, and that nobody awaits until the end.

asyncio reports a task's exception only when the task is collected. So one that is kept in an attribute dies in silence,
and the process goes on without its work.
"""

import asyncio
from collections.abc import Coroutine
from typing import Any

from outlive.errors import Broken


def start_watched(work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Start a task whose failure goes to the loop's exception handler at once. In a sidecar that ends the process."""
    task = asyncio.get_running_loop().create_task(work)
    task.add_done_callback(_raise_failure)
    return task


class WatchedTasks(set[asyncio.Task[None]]):
    """Those that still work. The loop does not keep its tasks alive."""

    def start(self, work: Coroutine[Any, Any, None]) -> None:
        """Start one more, as `start_watched` does."""
        self.add(task := start_watched(work))
        task.add_done_callback(self.discard)


def _raise_failure(task: asyncio.Task[None]) -> None:
    if task.cancelled() or (error := task.exception()) is None:
        return
    if isinstance(error, Broken):
        raise error
    raise RuntimeError("a background task has failed") from error  # the handler forgives some OSErrors
