"""What runs on a simulated machine: a process, and the asyncio event loop that one of ours has, on virtual time.

The shipped code can't tell the difference: it gets callbacks, tasks, threads and connections. A thread's work is done
in one piece, some time after it was asked for, and a connection leads to the service of the same machine. All else that
a loop may be asked for is refused by asyncio's own base class: no simulated replica does so.

A process that is killed stops where it is, and no `finally` is run for it: whatever was under way is kept, and taken
apart once the world has come to its end.
"""

import asyncio
import contextlib
import math
import random
import socket
from collections.abc import Callable
from contextvars import Context
from functools import partial
from typing import Any

from outlive.sim.clock import UNITS_PER_SECOND, Clock
from outlive.types import ReplicaId

THREAD_UNITS_MAX = 200
"""A thread's work is done within 10 ms."""

Connect = Callable[["Loop", Callable[[], asyncio.BaseProtocol], str], tuple[asyncio.Transport, asyncio.BaseProtocol]]
"""Opens a connection to a host; raises ConnectionRefusedError."""


class Process:
    """Lives until it is killed. What happens to it while it is stopped waits until it goes on."""

    def __init__(self) -> None:
        self.alive = True
        self._missed: list[Callable[[], object]] | None = None
        """What happened since it was stopped, in order; None while it runs."""

    @property
    def stopped(self) -> bool:
        """Whether it is stopped."""
        return self._missed is not None

    def happen(self, action: Callable[[], object]) -> None:
        """Let something happen to it, now or when it goes on; never if it is dead."""
        if self._missed is not None:
            self._missed.append(action)
        elif self.alive:
            action()

    def stop(self) -> None:
        """Stop it as SIGSTOP does."""
        self._missed = self._missed or []

    def go_on(self) -> None:
        """Let it find what it missed."""
        missed, self._missed = self._missed or [], None
        for action in missed:
            self.happen(action)

    def kill(self) -> None:
        """End it as SIGKILL does."""
        self.alive = False
        self._missed = None


class Loop(Process, asyncio.AbstractEventLoop):
    """The event loop of one process of ours, a replica's.

    `drift` is how much longer a second takes by its clock. `connect` leads to others; `on_error` is told of every
    exception that nobody caught.
    """

    def __init__(
        self,
        me: ReplicaId,
        clock: Clock,
        rng: random.Random,
        drift: float,
        connect: Connect,
        on_error: Callable[[BaseException], None],
    ) -> None:
        super().__init__()
        self.me = me
        self._clock = clock
        self._rng = rng
        self._units = UNITS_PER_SECOND * (1 + drift)
        """Of virtual time, in one second of this process."""
        self._connect = connect
        self._on_error = on_error
        self.late_units_max = 0
        """So long after a thread's work the loop may hear of it."""
        self._left: set[asyncio.Task[Any]] = set()
        """Tasks that were under way when the process was killed."""

    def happen(self, action: Callable[[], object]) -> None:
        """Let something happen within this loop."""
        if self.alive:
            self._within(super().happen, action)

    def _within[T](self, do: Callable[[T], None], what: T) -> None:
        before = asyncio._get_running_loop()
        asyncio._set_running_loop(self)
        try:
            do(what)
        finally:
            asyncio._set_running_loop(before)

    def kill(self) -> None:
        """End the process."""
        super().kill()
        self._left = asyncio.all_tasks(self)

    def bury(self) -> None:
        """Take apart what was under way. The world has ended: what a `finally` still does changes nothing any more."""
        self.kill()
        for task in self._left:
            self._within(_close, task.get_coro())  # a `finally` may ask for the running loop
        self._left.clear()

    # --- asyncio.AbstractEventLoop -----------------------------------------------------------------------------------

    def time(self) -> float:
        """Return the seconds since the world began, as this process counts them."""
        return self._clock.now / self._units

    def call_soon(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.Handle:
        """Call something as soon as what came before it is done."""
        handle = asyncio.Handle(callback, args, self, context)
        self._clock.after(0, partial(self._call, handle))
        return handle

    def call_later(  # type: ignore[override]
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        """Call something when `delay` seconds have passed, and never sooner."""
        handle = asyncio.TimerHandle(self.time() + delay, callback, args, self, context)
        self._clock.after(max(0, math.ceil(delay * self._units - 1e-6)), partial(self._call, handle))
        return handle

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        """Call something at a time of this loop."""
        return self.call_later(when - self.time(), callback, *args, context=context)

    def _call(self, handle: asyncio.Handle) -> None:
        if self.stopped:
            super().happen(partial(self._call, handle))  # it may be cancelled before this goes on
        elif not handle.cancelled():
            self.happen(handle._run)

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Leave a cancelled timer where it is, until it is due."""

    def create_future(self) -> asyncio.Future[Any]:
        """Return a future of this loop."""
        return asyncio.Future(loop=self)

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        """Run a coroutine. Whatever it raises is told of, also where somebody waits for it."""
        task = asyncio.Task(coro, loop=self, **options)
        task.add_done_callback(self._ended)
        if not self.alive:
            coro.close()  # what still runs on the way down begins nothing
        return task

    def _ended(self, task: asyncio.Task[Any]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self._on_error(error)

    def run_in_executor[T](self, executor: object, func: Callable[..., T], *args: Any) -> asyncio.Future[T]:  # type: ignore[override]
        """Have a thread do something."""
        done: asyncio.Future[T] = self.create_future()
        self._clock.after(
            self._rng.randint(1, THREAD_UNITS_MAX), lambda: self.happen(lambda: self._work(done, func, args))
        )
        return done

    def _work[T](self, done: asyncio.Future[T], func: Callable[..., T], args: tuple[Any, ...]) -> None:
        tell = _told(done, func, args)
        if self.late_units_max:
            self._clock.after(self._rng.randint(1, self.late_units_max), lambda: self.happen(tell))
        else:
            tell()

    async def create_connection(  # type: ignore[override]
        self, protocol_factory: Callable[[], asyncio.BaseProtocol], host: str, port: int, **_: Any
    ) -> tuple[asyncio.Transport, asyncio.BaseProtocol]:
        """Connect to the service of the same machine, or to another one."""
        return self._connect(self, protocol_factory, host)

    async def getaddrinfo(self, host: Any, port: Any, **_: Any) -> list[Any]:
        """Return the address as it is."""
        return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (host, port))]

    def get_debug(self) -> bool:
        """Say no."""
        return False

    def is_running(self) -> bool:
        """Say whether anything happens here any more."""
        return self.alive

    def is_closed(self) -> bool:
        """Say whether the process is dead."""
        return not self.alive

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Tell of an exception that a callback raised."""
        if self.alive:
            self._on_error(context.get("exception") or RuntimeError(context["message"]))


def _close(coroutine: Any) -> None:
    while coroutine.cr_frame is not None:
        with contextlib.suppress(Exception):  # one that awaits something in its `finally` objects to its end
            coroutine.close()


def _told[T](done: asyncio.Future[T], func: Callable[..., T], args: tuple[Any, ...]) -> Callable[[], None]:
    """Do a thread's work; return what tells the loop of it."""
    try:
        result = func(*args)
    except Exception as error:
        return partial(_unless_cancelled, done, partial(done.set_exception, error))
    return partial(_unless_cancelled, done, partial(done.set_result, result))


def _unless_cancelled[T](done: asyncio.Future[T], tell: Callable[[], None]) -> None:
    if not done.cancelled():
        tell()
