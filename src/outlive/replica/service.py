"""The service's process: started, watched and restarted as our child.

A child dies with its sidecar, and so does its process group (see `tripwire`). It may be several processes, and the end
of any that listened once it was ready is its end (see `listeners`): on its own port, or on any if its state may be in
memory. All that it has started is killed with it (see `processes`), by the next sidecar if need be. Otherwise whoever
still listens on the port could be taken for the fresh service.
"""

import asyncio
import contextlib
import errno
import itertools
import math
import subprocess
import time
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Protocol

import structlog

from outlive import limits
from outlive.addresses import join_address, split_address
from outlive.errors import Misuse, NetworkRefused
from outlive.replica.heartbeat import ASK_SECONDS, LOOK_SECONDS, NO_ANSWER, lack, listens
from outlive.replica.listeners import (
    LATE_WORKER_SECONDS,
    OPEN_ADDRESS,
    UNSEEN,
    Listeners,
    Lives,
    has_late_sibling,
    has_several_workers,
    late_children,
    late_servers,
    listening,
    open_addresses,
    sockets_at,
)
from outlive.replica.place import Place
from outlive.replica.processes import MARK, Processes, is_busy, signal_name
from outlive.replica.sockets import listening_sockets
from outlive.replica.strangers import Strangers
from outlive.replica.tripwire import Tripwire

log = structlog.get_logger(room="replica")

NOT_UP = "service does not come up"
LOOPBACK_ONLY = "have it listen at $HOST: a write that comes this way reaches one copy only, so the copies part"
ONE_WORKER = "if its state is in memory, run just one: each has its own, so writes are lost"
UNWATCHED = "a process that may be a worker came after the service was up, and is not watched"
START_WORKER = "if it holds state in memory, give --ready a path that only the worker answers"
TELL_PORT = "have it read HOST and PORT, or give it {port} in its command"
QUICK_PATH = "give --ready a quicker path; if the service is still loading, raise start_seconds"
STRANGER = "somebody else listens on its port"
CLOSED = "it has closed its port again"
SHARED_PORT = "somebody else listens on a port of the service, and may have got some of its requests"
OWN_PORTS = "end that process; if it is another copy, give each its own ports"
BACKEND_SECONDS_MAX = 10.0
"""How long a start waits for busy processes to listen. Some never do."""
GIVE_UP_SECONDS = 2.0
"""A service that has closed its port during its start gets so long to end, for its exit code says more."""
EXIT_SECONDS_MAX = 10.0
"""A service that drops a call, and then neither reacts nor ends for so long, is taken to live."""
Prepare = Callable[[], Awaitable[None]]
"""Puts the service's directory in order while nothing of the service runs."""


class Service(Protocol):
    """The process behind the upstream connections."""

    pid: int | None
    restarts: int
    why_not_up: str
    """Why the last start came to nothing, and what to do about it; empty once the service is up."""
    is_proxied: bool
    """A watched process listens on another port only, as an application server does behind nginx."""

    async def start_fresh(self, prepare: Prepare | None = None, *, anew: bool = False) -> None:
        """Return once the service runs, knows nothing of the past but what `prepare` left it, and is ready.

        One that keeps its own state has that, unless it starts `anew`. What `prepare` raises is passed on.
        """
        ...

    def reset_backoff(self) -> None:
        """Have the next start come soon: the service is not to blame for its end, so a longer pause would not help."""
        ...

    async def wait_listening(self) -> None:
        """Return once a service is ready, fresh or not."""
        ...

    async def has_ended(self) -> bool:
        """Say whether the process has died, waiting a moment for a death in progress to show."""
        ...

    def is_dying(self) -> bool:
        """Say whether the process has died, is just about to, or shares its port with a stranger.

        A yes is final: from then on the service counts as ended, until it is started again.
        """
        ...

    async def wait_ended(self) -> None:
        """Return once the process has died."""
        ...

    def send_kill(self) -> None:
        """Have it execute nothing from now on, without waiting for its end."""
        ...

    async def end(self) -> None:
        """Return once the process runs no more: whatever it was sent, it will not execute."""
        ...

    async def close(self) -> None:
        """Let go of the process; a child ends with us."""
        ...


class ChildService:
    """A service started by `command`; `before_exec` runs in the child and ties its life to ours.

    Args: `place` is where it runs, prepared before each start; `processes` are all that belong to it, or are left of an
    earlier sidecar's; `ready` is a path, if any, that answers 2xx once the service is, within `start_seconds`. If it is
    replicated `by_requests`, its state may be in memory. Then the end of any process that listens is its end, and it
    `must_react` (see `lack`).
    """

    def __init__(
        self,
        command: Sequence[str],
        env: Mapping[str, str],
        address: str,
        before_exec: Callable[[], None],
        place: Place,
        processes: Processes,
        ready: str = "",
        start_seconds: float = limits.SERVICE_START_SECONDS_MAX,
        *,
        by_requests: bool = False,
    ) -> None:
        self.pid: int | None = None
        self.restarts = 0
        self.is_proxied = False
        self.several_workers = False
        self._is_open = False
        """The operator has been told that it listens where other machines may reach it."""
        self.why_not_up = ""
        self.watches_late_workers = False
        """Some servers start their worker only for the first request, and it holds the state from then on."""
        self._started_at: float | None = None
        self._backoff = limits.BACKOFF_SECONDS_MIN
        self._command = command
        self._by_requests = by_requests
        self._env = {**env, MARK: processes.name}
        self._host, self._port = split_address(address)
        self._before_exec = before_exec
        self._place = place
        self._processes = processes
        self._ready = ready
        self._start_seconds = start_seconds
        self._process: asyncio.subprocess.Process | None = None
        self._tripwire = Tripwire()
        self._lives = Lives()
        self._servers: list[int] = []
        """The processes that listened on the service's port when it came up."""
        self._listeners: Listeners = {}
        """Those that listened anywhere, as an application server does behind nginx."""
        self._strangers: list[Strangers] = []
        """For each port by which requests reach the state."""
        self._told_unwatched = False
        self._up_at = 0.0

    async def start_fresh(self, prepare: Prepare | None = None, *, anew: bool = False) -> None:
        """Start the process again. The pause before that doubles, unless the last start is long ago."""
        for attempt in itertools.count(1):
            await self._back_off()
            await self._start(prepare, anew=anew)
            lacking = await self._comes_up(attempt)
            may_be_loading = self._by_requests and not lacking and not self._ready
            listeners = await (self._listening_once_loaded() if may_be_loading else self._listening())
            if not lacking and not self._at_our_port(listeners):
                lacking = CLOSED if await listens(self._host, self._port) is False else STRANGER
                await self._reap(GIVE_UP_SECONDS if lacking == CLOSED else limits.SERVICE_EXIT_GRACE_SECONDS)
            if not lacking:
                await self._watch(listeners)
                return
            self._tell_not_up(attempt, lacking, await self._elsewhere(listeners))

    def _at_our_port(self, listeners: Listeners) -> list[int]:
        return [pid for pid in listeners if {port for _, port in listeners[pid]} & {self._port, UNSEEN[1]}]

    async def _listening_once_loaded(self) -> Listeners:
        """Return who listens once no process is busy but those at our port: nginx is up before what is behind it."""
        loop = asyncio.get_running_loop()
        until = loop.time() + min(BACKEND_SECONDS_MAX, self._start_seconds)
        while True:
            busy = {*filter(is_busy, self._processes.started())}
            listeners = await self._listening()
            if not listeners or busy <= {*self._at_our_port(listeners)} or loop.time() > until:
                return listeners
            await asyncio.sleep(ASK_SECONDS)

    async def _watch(self, listeners: Listeners) -> None:
        """Take those that listen now for the service."""
        servers = self._at_our_port(listeners)
        behind = {pid: at for pid, at in listeners.items() if pid not in servers and self._by_requests}
        for pid in (*servers, *behind):
            self._lives.add(pid)
        holders = {port: [*behind] for at in behind.values() for _, port in at} | {self._port: servers}
        sockets = (path for port, pids in holders.items() for path in sockets_at(port, pids))
        self._lives.settle(await asyncio.to_thread(list, sockets) if self._by_requests else ())
        self._strangers = [Strangers(port, self._processes.started) for port in holders]
        self.several_workers, self.why_not_up = False, ""
        self._look_for_several(servers)
        if self._by_requests and not self._is_open and (addresses := open_addresses(listeners)):
            self._is_open = True
            log.warning(OPEN_ADDRESS, address=min(addresses), hint=LOOPBACK_ONLY)
        self._servers, self._listeners, self.is_proxied = servers, listeners, bool(behind)
        self._up_at = time.clock_gettime(time.CLOCK_BOOTTIME)

    def _look_for_several(self, servers: Sequence[int]) -> None:
        if self._by_requests and not self.several_workers and has_several_workers(servers):
            self.several_workers = True
            log.warning("the service has several workers", hint=ONE_WORKER)

    async def _reap(self, seconds: float) -> None:
        """Wait for the end of a process that is just ending: some listen first, and then find that they can't serve."""
        assert self._process is not None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._process.wait()

    async def _listening(self) -> Listeners:
        assert self._process is not None
        return await asyncio.to_thread(listening, {self._process.pid, *self._processes.pids()})

    async def _back_off(self) -> None:
        now = asyncio.get_running_loop().time()
        if self._started_at is not None:
            self.restarts += 1
            if now - self._started_at > limits.BACKOFF_RESET_SECONDS:
                self.reset_backoff()
            await asyncio.sleep(self._backoff)
            self._backoff = min(self._backoff * 2, limits.BACKOFF_SECONDS_MAX)
        self._started_at = asyncio.get_running_loop().time()

    @property
    def keeps_restarting(self) -> bool:
        """Whether several lives in a row were short, and the present one has yet to last longer."""
        age = asyncio.get_running_loop().time() - (self._started_at or 0.0)
        return self._backoff >= limits.BACKOFF_SECONDS_MAX and age <= limits.BACKOFF_RESET_SECONDS

    def reset_backoff(self) -> None:
        """Have the next start come after the shortest pause."""
        self._backoff = limits.BACKOFF_SECONDS_MIN

    async def wait_listening(self) -> None:
        """Start the process if it does not run; return once it is ready."""
        if self._process is None or self._lives.any_dying():
            await self.start_fresh()

    async def has_ended(self) -> bool:
        """Say whether the process has died. It is waited for while it does not react: an exit may take seconds."""
        if self._process is None:
            return True
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(limits.SERVICE_EXIT_GRACE_SECONDS):
                await self._lives.ended.wait()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(EXIT_SECONDS_MAX):
                while not self.is_dying() and not await self._reacts():
                    continue
        return self.is_dying()

    async def _reacts(self) -> bool:
        """A 503 at the ready path is no reaction here, for that is how many services begin their exit.

        A listening socket that is closed resets whoever waits there, which looks like one.
        """
        lacking = await lack(self._host, self._port, self._ready, must_react=True)
        return not lacking and await listens(self._host, self._port) is not False

    def is_dying(self) -> bool:
        """Say whether one of its processes has died, or is just about to. A stranger on its port is as bad."""
        if self._lives.any_dying():
            return True
        if shared := next((one.port for one in self._strangers if one.found()), None):
            log.error(SHARED_PORT, port=shared, hint=OWN_PORTS)
            self._lives.end()
        return shared is not None

    def is_port_shared(self) -> bool:
        """Say whether a stranger listens where it does. Unlike `is_dying`, this may be asked in any thread."""
        return any(one.found() for one in self._strangers)

    def has_new_worker(self) -> bool:
        """Say whether a worker has come that was not there from the start. Blocks."""
        return has_late_sibling(self._listeners, self._up_at + limits.WORKERS_START_SECONDS)

    async def wait_ended(self) -> None:
        """Return once the process has died, or another that held the service's socket, or that socket is closed.

        Looks for workers meanwhile, and reaps orphans.
        """
        lives, seen = self._lives, deque[set[int | str]](maxlen=2)
        while self._by_requests and self._process is not None and not lives.ended.is_set():
            with contextlib.suppress(OSError):  # descriptors may have run out: the next look tries again
                lives.end_if_socket_lost()
                self._processes.reap_orphans()
                if self.watches_late_workers:
                    seen.append(await self._watch_late_workers(lives, seen))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(LATE_WORKER_SECONDS):
                    await lives.ended.wait()
        if self._process is not None:
            await lives.ended.wait()

    async def _watch_late_workers(self, lives: Lives, seen: Sequence[set[int | str]]) -> set[int | str]:
        """Look for workers unless processes and sockets are those `seen` twice before; return those that there are.

        At the first look, a new one may not have become its own program yet.
        """
        pids = self._processes.started()
        now: set[int | str] = {*pids, *(listening_sockets() if {*pids} - self._listeners.keys() else ())}
        if seen.count(now) == 2:
            return now
        late, unwatched = await asyncio.to_thread(late_children, self._listeners)
        unwatched += await asyncio.to_thread(late_servers, self._listeners, {*pids} - {*late})
        if lives is self._lives and self._process is not None and not lives.ended.is_set():
            for pid in late:
                lives.add(pid)
            if late:
                self._look_for_several([*self._servers, *late])
            if unwatched and not self._told_unwatched:
                self._told_unwatched = True
                log.warning(UNWATCHED, pid=unwatched[0], hint=START_WORKER)
        return now

    def send_kill(self) -> None:
        """Kill the group that the child leads, whether we may look at it or not, and even if the child has ended."""
        self._tripwire.trip()

    async def end(self) -> None:
        """Kill all that belongs to it, and reap the child."""
        if self._process is not None:
            self.send_kill()
            await asyncio.to_thread(self._processes.kill)
            await self._process.wait()
        self._lives.close()
        self._process, self.pid, self._strangers = None, None, []

    async def close(self) -> None:
        """End the process. It did not fail, so whoever starts it again need not wait."""
        await self.end()
        self._started_at = None

    async def _start(self, prepare: Prepare | None, *, anew: bool) -> None:
        await self.end()
        await asyncio.to_thread(self._processes.kill)  # an earlier sidecar may have left some
        await self._wait_port_free()
        await asyncio.to_thread(self._place.prepare, anew=anew)
        if prepare is not None:
            await prepare()
        self._process = await self._spawn()
        self.pid = self._process.pid
        self._tripwire.aim(self.pid)
        self._lives = Lives()
        self._lives.add(self.pid)

    async def start_beside(self, command: Sequence[str], streams: Sequence[int]) -> asyncio.subprocess.Process:
        """Start another command where the service runs, as one of its processes: it ends with the service, too.

        `streams` are its standard ones. Raises Misuse if it can't be started.
        """
        try:
            return await self._start_process(command, *streams)
        except (OSError, subprocess.SubprocessError) as error:
            why = error.strerror if isinstance(error, OSError) else error
            raise Misuse(f"can't be started: {why} - {command[0]}", "see what it is called there") from error

    async def _start_process(
        self,
        command: Sequence[str],
        stdin: int = subprocess.DEVNULL,
        stdout: int | None = None,
        stderr: int | None = None,
    ) -> asyncio.subprocess.Process:
        async with self._processes.still:
            return await asyncio.create_subprocess_exec(
                *command,
                env=self._env,
                cwd=self._place.directory,
                stdin=stdin,
                stdout=stdout,
                stderr=stderr,
                preexec_fn=self._enter,
                start_new_session=True,
            )

    async def _spawn(self) -> asyncio.subprocess.Process:
        """Start the command, as soon as the machine has room for one more process."""
        while True:
            try:
                return await self._start_process(self._command)
            except OSError as error:
                if error.errno not in (errno.EAGAIN, errno.ENOMEM, errno.EMFILE, errno.ENFILE):
                    hint = f"check the command {self._command[0]!r}"
                    raise Misuse(f"the service can't be started: {error}", hint) from error
                log.warning("the service can't be started yet", why=error.strerror)
            except subprocess.SubprocessError:
                log.warning("the service can't be started yet", why="its control group or its mounts can't be entered")
            await asyncio.sleep(limits.BACKOFF_SECONDS_MAX)

    def _enter(self) -> None:
        """Run in the child, between fork and exec."""
        self._processes.enter()
        self._before_exec()

    async def _wait_port_free(self) -> None:
        """Return once nobody listens where the service will: a process that was killed may take a moment to go.

        Raises NetworkRefused if the port stays taken, unless this copy has served by requests: its votes are needed.
        """
        try:
            async with asyncio.timeout(limits.SERVICE_PORT_SECONDS_MAX):
                await self._port_freed()
        except TimeoutError:
            address = f"{join_address(self._host, self._port)}, the address of the service"
            what, hint = f"somebody else listens on {address}", "end that process"
            if await listens(self._host, self._port) is None:
                what, hint = f"{address}, can't be reached", "check its host, and the limit on open files"
            if not (self._by_requests and self._up_at):
                raise NetworkRefused(what, hint) from None
            self.why_not_up = f"{what} - {hint}"
            log.error(NOT_UP, port=self._port, why=what, hint=hint)
            await self._port_freed(ASK_SECONDS)

    async def _port_freed(self, pause: float = LOOK_SECONDS) -> None:
        while await listens(self._host, self._port) is not False:
            await asyncio.sleep(pause)

    async def _comes_up(self, attempt: int) -> str:
        """Wait until the service is up; return what it lacked if it ended before that, or took too long."""
        assert self._process is not None
        lacking = "nothing was seen of it"
        look_at = asyncio.get_running_loop().time() + limits.SERVICE_ELSEWHERE_SECONDS
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._start_seconds):
                while lacking and self._process.returncode is None:
                    lacking = await lack(self._host, self._port, self._ready, must_react=self._by_requests)
                    if lacking and asyncio.get_running_loop().time() > look_at:
                        look_at = math.inf
                        await self._tell_if_elsewhere(attempt)
        return lacking

    async def _tell_if_elsewhere(self, attempt: int) -> None:
        """Name another place that it listens at: most often nobody told it which, and waiting won't help."""
        if elsewhere := await self._elsewhere(await self._listening()):
            self._tell_not_up(attempt, "", elsewhere)
        elif await listens(self._host, self._port) is False:
            knows_port = self._up_at or any(str(self._port) in word for word in self._command)
            hint = "it may only be slow; if that lasts, " + ("see what it waits for" if knows_port else TELL_PORT)
            log.warning("nobody listens on the service's port yet", port=self._port, hint=hint)

    async def _elsewhere(self, listeners: Listeners) -> str:
        """Name where its processes listen, if it can't be reached at its own address; the port may be the right one."""
        seen = set().union(*listeners.values()) - {UNSEEN}
        if self._port in {port for _, port in seen} and await listens(self._host, self._port) is not False:
            return ""
        return ", ".join(join_address(*place) for place in sorted(seen))

    def _tell_not_up(self, attempt: int, lacking: str, elsewhere: str) -> None:
        why, hint = self._explain(lacking, elsewhere)
        self.why_not_up = f"{why} - {hint}"
        log.error(NOT_UP, port=self._port, attempt=attempt, why=why, hint=hint)

    def _explain(self, lacking: str, elsewhere: str) -> tuple[str, str]:
        """Say why the service is not up, and what to do about it."""
        assert self._process is not None
        code = self._process.returncode
        if code is not None:
            how = f"was ended by {signal_name(-code)}" if code < 0 else f"ended with exit code {code}"
            quiet_end = "keep it in the foreground, as in a container, and have it listen on the port in PORT"
            crash = "its last lines may say why; if they name a port in use, have it read PORT"
            return f"it {how}", crash if code else quiet_end
        if elsewhere:
            why = f"it listens at {elsewhere}, not at {join_address(self._host, self._port)}"
            return why, TELL_PORT
        if lacking == CLOSED:
            return lacking, "its last lines may say why"
        if lacking == STRANGER:
            return lacking, "end that process; the service has to listen itself, not one that it starts elsewhere"
        hint = QUICK_PATH if lacking.endswith(NO_ANSWER) else "see what it waits for, or raise start_seconds"
        return f"{lacking}, {self._start_seconds:g} s after its start", hint
