"""HTTP to the service: one lane for ordered calls, a few connections for those that stay off the log.

A connection has one call at a time, or as many as `depth` says. The next goes out from within the callback that took
the last answer, so the loop is not asked in between. `calls` says how one ends. Nothing is sent twice here, but for a
safe call that found a kept connection closed under it.
"""

import asyncio
import functools
import math
from collections import deque
from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from outlive import limits
from outlive.addresses import split_address
from outlive.protocols.fields import SAFE_METHODS, HttpLimits
from outlive.replica.calls import Answer, CallFailed, Connection, Fate, connect
from outlive.replica.service import Service
from outlive.tasks import start_watched

UNWANTED = CallFailed(Fate.NOT_SENT, "nobody waits for it any more")
RESTARTING = "the service is being restarted"
JUST_WOKEN_SECONDS = 5.0


class _Waiting(msgspec.Struct, frozen=True):
    data: bytes
    method: bytes
    done: Callable[[Answer], None]
    retry: bool
    wanted: Callable[[], bool]


class Upstream:
    """Calls to the service at `address` ("host:port") over at most `connections_max` connections, `depth` on each.

    With one connection, calls are sent in the order in which they are made. With `retry_lost`, a call of a safe method
    (RFC 9110 §9.2.1) that was lost on a kept connection is sent once more on a fresh one. A stream of events is given
    up if it goes on for longer than `events_seconds_max`.
    """

    def __init__(
        self,
        address: str,
        http: HttpLimits,
        connections_max: int,
        *,
        depth: int = 1,
        retry_lost: bool = False,
        seconds_max: float | None = None,
        events_seconds_max: float = math.inf,
    ) -> None:
        self.patient: Callable[[], bool] = lambda: False
        """Whether calls get more time, since the command is known to end: see `Applier._is_patient`."""
        self.is_dying: Callable[[], bool] = lambda: False
        """Whether the service has died, is about to, or shares its port with a stranger: `Service.is_dying`."""
        self.is_proxied: Callable[[], bool] = lambda: False
        """Whether connections lead to a proxy in front of the process with the state."""
        self.gives_way: Callable[[], bool] = lambda: False
        """While this holds, no connection is kept here: some services serve one until it ends, and others wait."""
        self.lets_finish = False
        """Wait until the service closes or is quiet, if it says that it closes, may send more, or gave a bad answer.

        Cut off, its handler would stop elsewhere at each copy.
        """
        self.retries_if_running = True
        """Send a lost call again even if its handler may still be at work. The caller then never learns of that."""
        self.single_use = False
        """Each call gets a connection of its own: the service closes kept ones without an answer."""
        self.host = address.encode()
        """For the Host field of our own calls: a service may refuse any other name."""
        self._address = split_address(address)
        self._http = http
        self._connections_max = connections_max
        self._depth = depth
        self._retry_lost = retry_lost
        self._seconds_max = seconds_max
        self._events_seconds_max = events_seconds_max
        self._loop = asyncio.get_running_loop()
        self._with_room: list[Connection] = []
        """Those that had room when last used, or have become idle. The last is used next. It may have closed or been
        retired since, so `_start` checks; a retired one that is idle is closed, too."""
        self._full: dict[Connection, None] = {}
        """Those without, in the order in which they came to be so."""
        self._connecting: dict[asyncio.Task[None], float] = {}
        """With the time at which each began."""
        self.heard_at = float("-inf")
        """When the service last answered."""
        self.gave_up_at = float("-inf")
        """When a call last got no connection, or was cut off by either side. Its handler may still be at work."""
        self._slow_at = float("-inf")
        """When a call was last seen to take long."""
        self._resets = 0
        """A connection that was asked for before the last reset must carry nothing: its call has been given up."""
        self._queue: deque[_Waiting] = deque()
        """Calls that found no room. They get any that comes free before `done` is called, so no new call overtakes."""
        self._swept_at = self._loop.time()
        self._woke_at = float("-inf")
        self._sweeper = self._loop.call_later(limits.SERVICE_WATCH_SECONDS, self._sweep)

    def watch(self, service: Service) -> None:
        """Take no answer that may come from a successor of this service's process."""
        self.is_dying, self.is_proxied = service.is_dying, lambda: service.is_proxied

    def call(
        self, data: bytes, method: bytes, done: Callable[[Answer], None], wanted: Callable[[], bool] = lambda: True
    ) -> None:
        """Send a request as soon as a connection has room, if it is still `wanted` by then.

        `done` is called once, from a later event.
        """
        self._start(_Waiting(data, method, done, self._retry_lost and method in SAFE_METHODS, wanted))

    @property
    def waiting_seconds(self) -> float:
        """How long the oldest call has waited for a connection, an answer, or the one before it; 0 if there is none."""
        now = self._loop.time()
        sent = (each.seconds_worked(now) for each in (*self._full, *self._with_room) if each.busy)
        return max((*sent, *(now - since for since in self._connecting.values())), default=0.0)

    @property
    def busy(self) -> bool:
        """Whether a call has been sent, and has not ended. One that waits for a connection has `waiting_seconds`."""
        return any(each.busy for each in (*self._full, *self._with_room))

    @property
    def has_just_woken(self) -> bool:
        """Whether the machine stood still a moment ago. A server then finds its kept connections idle for too long."""
        return self._loop.time() - self._woke_at < JUST_WOKEN_SECONDS

    def was_busy_since(self, time: float) -> bool:
        """Say whether a call is on its way, or a slow one was since then."""
        return self.busy or self._slow_at > time

    @property
    def connected(self) -> bool:
        """Whether the service has a connection to look after."""
        return bool(self._full or self._connecting) or any(each.open for each in self._with_room)

    def renew(self) -> None:
        """Have the next call go out on a fresh connection, unless others are on their way."""
        while self._with_room and not self._with_room[-1].busy:
            self._with_room.pop().abort()

    def reset(self) -> None:
        """Drop every connection and every waiting call. None is sent any more; those under way end as in `abort`."""
        self._resets += 1
        waiting, self._queue = self._queue, deque()
        for connection in (*self._full, *self._with_room):
            connection.abort()
        self._with_room.clear()
        self._full.clear()
        for call in waiting:
            call.done(CallFailed(Fate.NOT_SENT, RESTARTING))

    async def close(self) -> None:
        """Drop everything and let go of tasks."""
        self._sweeper.cancel()
        self.reset()
        for task in tuple(self._connecting):
            task.cancel()
        await asyncio.gather(*self._connecting, return_exceptions=True)

    def _sweep(self) -> None:
        """Give up calls that have waited too long; one timer for all of them."""
        self._sweeper = self._loop.call_later(limits.SERVICE_WATCH_SECONDS, self._sweep)
        now = self._loop.time()
        asleep, self._swept_at = now - self._swept_at - limits.SERVICE_WATCH_SECONDS, now
        if asleep > limits.STALL_SECONDS_MAX:
            self._woke_at = now
        seconds_max = self._seconds_allowed()
        gives_way = self.gives_way()
        for connection in (*self._full, *self._with_room):
            if asleep > limits.STALL_SECONDS_MAX and connection.busy:  # an idle one may be about to be closed
                connection.moved_at = min(now, connection.moved_at + asleep)  # the service stood still, too
            connection.expire(now, seconds_max, self._events_seconds_max)
            if gives_way:
                connection.retire()
        if self.waiting_seconds > limits.SERVICE_WATCH_SECONDS:
            self._slow_at = now

    def _seconds_allowed(self) -> float:
        factor = limits.ANSWERED_CALL_FACTOR if self.patient() else 1
        return factor * (self._seconds_max or limits.SERVICE_CALL_SECONDS_MAX)

    def _start(self, waiting: _Waiting) -> None:
        if self.single_use:
            self.renew()
        while self._with_room:
            if not self._with_room[-1].open:
                self._with_room.pop().abort()
            elif self._with_room[-1].room:
                self._send(self._with_room[-1], waiting)
                return
            else:
                self._full[self._with_room.pop()] = None
        if len(self._full) + len(self._connecting) < self._connections_max:
            task = start_watched(self._connect(waiting, self._resets))
            self._connecting[task] = self._loop.time()
            task.add_done_callback(lambda ended: self._connecting.pop(ended, None))
        elif len(self._queue) < limits.IN_FLIGHT_MAX:
            self._queue.append(waiting)
        else:
            self._loop.call_soon(waiting.done, CallFailed(Fate.NOT_SENT, "too many calls wait for the service"))

    async def _connect(self, waiting: _Waiting, resets: int) -> None:
        new = functools.partial(
            Connection,
            self._http,
            self._depth,
            self.is_dying,
            lets_finish=self.lets_finish,
            is_proxied=self.is_proxied(),
        )
        task = asyncio.current_task()
        assert task is not None

        def may_wait() -> bool:
            in_time = self._loop.time() - self._connecting[task] < self._seconds_allowed()
            return in_time and resets == self._resets and waiting.wanted()

        was_dying = self.is_dying()  # a stranger on its port may stop listening as soon as it has accepted us
        connection = await connect(self._address, new, may_wait)
        del self._connecting[task]
        if isinstance(connection, CallFailed) and resets == self._resets:
            self.gave_up_at = self._loop.time()
        if resets != self._resets:
            if isinstance(connection, Connection):
                connection.abort()
            self._start_queued()
            waiting.done(CallFailed(Fate.NOT_SENT, RESTARTING))
        elif isinstance(connection, CallFailed) and not waiting.wanted():  # those behind it may have time left
            self._start_queued()
            waiting.done(connection)
        elif isinstance(connection, CallFailed):
            refused, self._queue = [waiting, *self._queue], deque()
            for call in refused:
                call.done(connection)
        elif was_dying or self.is_dying():  # or another program has taken its place, which knows nothing
            connection.abort()
            self._start_queued()
            waiting.done(CallFailed(Fate.NOT_SENT, "the service has ended, or another program listens on its port"))
        elif not waiting.wanted():
            connection.abort()  # a service that serves one connection at a time would wait on it
            self._start_queued()
            waiting.done(UNWANTED)
        else:
            self._with_room.append(connection)
            self._send(connection, replace(waiting, retry=False))
            while self._drop_unwanted() and self._with_room and self._with_room[-1].open:
                self._send(self._with_room[-1], self._queue.popleft())

    def _start_queued(self) -> None:
        may_start = self._with_room or len(self._full) + len(self._connecting) < self._connections_max
        if may_start and self._drop_unwanted():
            self._start(self._queue.popleft())

    def _drop_unwanted(self) -> bool:
        """Say whether somebody waits in the queue. Who was given up there would keep the service from all others."""
        while self._queue and not self._queue[0].wanted():
            self._queue.popleft().done(UNWANTED)
        return bool(self._queue)

    def _send(self, connection: Connection, waiting: _Waiting) -> None:
        """Send on the last of the connections with room."""
        resets = self._resets
        connection.call(
            waiting.data, waiting.method, lambda answer: self._answered(connection, waiting, answer, resets)
        )
        if not connection.room:
            self._with_room.pop()
            self._full[connection] = None

    def _answered(self, connection: Connection, waiting: _Waiting, answer: Answer, resets: int) -> None:
        if not isinstance(answer, CallFailed) or answer.fate is Fate.MALFORMED:
            self.heard_at = self._loop.time()
        elif not answer.closed_at_once and resets == self._resets:
            self.gave_up_at = self._loop.time()
        if connection in self._full and (connection.room or not connection.busy):  # or a queued call loses its place
            del self._full[connection]
            self._with_room.append(connection)
        if self._queue:
            self._start_queued()
        if waiting.retry and resets == self._resets and isinstance(answer, CallFailed) and self._may_retry(answer):
            self.renew()  # the service may be closing the other kept connections, too
            self._start(replace(waiting, retry=False, done=lambda second: waiting.done(_known(answer, second))))
        else:
            waiting.done(answer)

    def _may_retry(self, failed: CallFailed) -> bool:
        return failed.fate is Fate.LOST and (self.retries_if_running or not failed.may_still_run)


def _known(first: CallFailed, second: Answer) -> Answer:
    """Return what is known of a call that was lost and made again: if not sent the second time, it still was before."""
    return first if isinstance(second, CallFailed) and second.fate is Fate.NOT_SENT else second
