"""One sidecar: the composition root, where the names of a configuration become objects, and the life of the process.

It comes up from the disk outwards (store, core, order, service, front door) and goes down the other way. SIGTERM and
SIGINT drain: the shared front is left, calls under way are answered, then everything is closed and the exit code is
0. A broken invariant or a failed disk ends the process at once, without any goodbye that could vouch for something.
"""

import asyncio
import contextlib
import errno
import gc
import os
import resource
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from pathlib import Path
from typing import Any, NoReturn, TextIO, cast

import msgspec
import structlog
from prometheus_client import CollectorRegistry

from outlive import limits
from outlive.config import SidecarConfig, load_sidecar, shared_queue, supervisor_pid
from outlive.errors import Broken, IdentityRefused, OutliveError
from outlive.intercept.server import HttpServer
from outlive.ops import compose
from outlive.ops.admin import Admin, commit_latency
from outlive.ops.by_requests import ByRequests
from outlive.ops.members import Members
from outlive.ops.mounts import show_home
from outlive.ops.procs import die_with_parent
from outlive.ops.progress import Progress
from outlive.ops.way import Way
from outlive.paths import exists
from outlive.replica.processes import kill_leftovers
from outlive.replica.quorum_watch import QuorumWatch
from outlive.storage.identity import MARKER_NAME
lazy from outlive.ops.by_files import ByFiles

OUT_OF_DESCRIPTORS = (errno.EMFILE, errno.ENFILE)

log = structlog.get_logger(room="sidecar")


def main(file: Path, *, insecure: bool = False, has_run: bool = False) -> int:
    """Be the sidecar that `file` describes until told to end; returns the exit code. Raises ConfigRefused.

    With `insecure`, as if the file had said so. One that `has_run` is refused if its data is gone.
    """
    config = load_sidecar(file)
    config = msgspec.structs.replace(config, insecure=config.insecure or insecure)
    parent = supervisor_pid()
    if parent is not None:
        die_with_parent(signal.SIGTERM, parent)
    if config.app.home is not None:
        show_home(Path(config.app.home))
    try:
        log_as(f"r{config.replica}")  # `run_process` would do that too late for a refusal
        if has_run:
            _refuse_lost_data(config)
        return run_process(_live(config), config.loop, f"r{config.replica}")
    except OutliveError as error:
        log.error("ended", error=error.what, hint=error.hint, exit_code=error.exit_code)
        return error.exit_code


def _refuse_lost_data(config: SidecarConfig) -> None:
    """Peers would refuse it too. But a lone founder needs none of them to begin a second log, and to take writes."""
    if not exists(Path(config.data_dir, MARKER_NAME)):
        raise IdentityRefused(
            f"this replica has run before, and its data is gone - {config.data_dir}",
            f"`outlive members replace r{config.replica}`; if a majority has lost theirs, `outlive members rescue`;"
            " if all have, start anew with --fresh",
        )


async def _live(config: SidecarConfig) -> int:
    sidecar = Sidecar(config)
    with contextlib.closing(HttpServer(sidecar.admin)) as admin:
        await admin.listen(config.admin, tls=compose.admin_context(config, sidecar.certificates))
        return await sidecar.live()


class Sidecar:
    """One replica: the order, how the service is replicated by it, and the life of the process."""

    def __init__(self, config: SidecarConfig) -> None:
        asyncio.get_running_loop().set_exception_handler(_crash)
        self.before_drain: Callable[[], Awaitable[None]] | None = None
        """Awaited while this replica still votes."""
        self._config = config
        self._started_at = time.monotonic()
        self._metrics = CollectorRegistry()
        self.certificates = compose.credentials(config)
        self.ordering, self.mesh = compose.ordering(config, self.certificates, self._on_broken)
        kill_leftovers(Path(config.data_dir))  # the store has its lock now, so they are no living sidecar's
        self._turned = asyncio.Event()
        """Set when readiness may have changed, so that the shared front is joined or left."""
        self._quorum = quorum = QuorumWatch(self.ordering, self._turned.set)
        descriptors = _all_descriptors()
        self._way: Way
        if config.files is None:
            observe = commit_latency(self._metrics)
            self._way = ByRequests(config, self.ordering, self.mesh, descriptors, self._turned.set, observe)
        else:
            self._way = ByFiles(
                config, config.files, self.ordering, self.mesh, self._turned.set, lambda: bool(quorum.there)
            )
        members = Members(self.ordering, config.peers)
        members.on_leaving = self._announce_removal
        self._leaving: asyncio.TimerHandle | None = None
        """While its removal is announced: brings it back to the shared front if that is refused."""
        self.admin = Admin(self.status, members, self._way.handle, self._metrics)
        self._progress = Progress(self._way.work)
        self._shared: str | None = None
        self._queue = shared_queue()
        self._draining = asyncio.Event()
        self._dismissed: IdentityRefused | None = None
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, self._draining.set)

    async def live(self, *beside: asyncio.Task[Any]) -> int:
        """Come up, serve until told to drain or until a task `beside` fails, and go down."""
        await self._serve(beside)
        if self._dismissed is not None:
            raise self._dismissed
        return 0

    async def _serve(self, beside: Sequence[asyncio.Task[Any]]) -> None:
        if not await self._start_ordering():
            await self._close()
            return
        await self._way.open()
        duties = (self._draining.wait(), self._share(), self._quorum.run(), self._progress.run(), *self._way.duties())
        tasks = [*beside, *(asyncio.create_task(duty) for duty in duties)]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
            log.info("draining")
            if self.before_drain is not None and self._dismissed is None:
                await self.before_drain()
            if self._queue is not None:
                self._queue.close()  # who comes now is refused once the others have closed it too
            await self._way.drain()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await self._close()

    async def _start_ordering(self) -> bool:
        """Take part in the order; False if this replica was told to end first. A damaged log may wait for peers."""
        starting, ending = (asyncio.create_task(each) for each in (self.ordering.start(), self._draining.wait()))
        await asyncio.wait((starting, ending), return_when=asyncio.FIRST_COMPLETED)
        ending.cancel()
        if starting.done():
            starting.result()
            return True
        starting.cancel()
        await asyncio.gather(starting, return_exceptions=True)
        return False

    async def _close(self) -> None:
        """Let go of everything."""
        await self._way.close()
        await self.ordering.close()

    def _on_broken(self, error: Broken) -> None:
        """End; at once, unless it is only that this replica is no longer wanted: what it knows is sound."""
        if not isinstance(error, IdentityRefused):
            _end(error)
        log.error("dismissed", error=error.what, hint=error.hint)
        self._dismissed = error
        self._way.give_up()
        self._draining.set()

    def _announce_removal(self) -> None:
        """Leave the shared front: once removed, this replica can't tell what became of its clients' writes."""
        if self._leaving is not None:
            self._leaving.cancel()
        self._leaving = asyncio.get_running_loop().call_later(limits.CHANGE_SECONDS_MAX, self._forget_removal)
        self._turned.set()

    def _forget_removal(self) -> None:
        self._leaving = None
        self._turned.set()

    async def _share(self) -> None:
        """Be part of the shared front while ready."""
        while self._config.shared is not None:
            await self._turned.wait()
            self._turned.clear()
            ready = self._way.ready and self._quorum.there and not (self._draining.is_set() or self._leaving)
            if ready and self._shared is None:
                self._shared = await self._way.share(self._config.shared, self._queue)
            elif not ready and self._shared is not None:
                self._way.leave(self._shared)
                self._shared = None
        await asyncio.Event().wait()

    def status(self) -> dict[str, Any]:
        """Return the document of /status."""
        order, config = self.ordering.status(), self._config
        return {
            "name": f"r{config.replica}",
            "cluster": config.cluster,
            "role": order.role,
            "leader": order.leader,
            "state": self._state(),
            "chosen": order.point,
            "log_begins": self.ordering.base.index,
            "consensus": config.consensus,
            "writable": self.ordering.writable,
            "members": [f"r{member}" for member in self.ordering.membership.members],
            "learners": [f"r{member}" for member in self.ordering.membership.learners],
            "unreached": self._unreached(),
            "progress": self._progress.line if self._way.work() else "",  # it may have ended since the last sample
            "falls_behind": self._progress.falls_behind,
            "storage": config.storage,
            "client_url": f"http://{config.client}",
            "admin_url": f"http://{config.admin}",
            "app_url": f"http://{config.app.address}",
            "sidecar_pid": os.getpid(),
            "dropped_messages": self.ordering.dropped_messages,
            "uptime_seconds": round(time.monotonic() - self._started_at, 3),
            **self._way.status(),
        }

    def _unreached(self) -> dict[str, str]:
        """Return the names and addresses of the peers to which there is no connection."""
        reached, given = {self._config.replica, *self.mesh.connected()}, self._config.peers
        addresses = self.ordering.membership.addresses
        return {f"r{peer}": given.get(str(peer), address) for peer, address in addresses if peer not in reached}

    def _state(self) -> str:
        if self._draining.is_set():
            return "draining"
        if self._way.ready and not self._quorum.there:
            return "starting" if self._quorum.there is None else "isolated"
        if self._way.ready and self._config.replica not in self.ordering.membership.voters:
            return "joining"  # whoever waits for "ready" may stop another replica next
        return self._way.state


# --- the process -----------------------------------------------------------------------------------------------------


def run_process(living: Coroutine[Any, Any, int], loop: str, name: str) -> int:
    """Log as `name`, and run on the loop that was asked for; `auto` takes uvloop where it is installed."""
    log_as(name)
    gc.freeze()  # or each full collection looks again at all that was imported: 40 ms in which nobody is answered
    if loop == "asyncio":
        return asyncio.run(living)
    try:
        import uvloop
    except ImportError:
        if loop == "uvloop":
            living.close()
            raise OutliveError("uvloop is not installed", "pip install 'outlive[fast]'") from None
    else:
        return uvloop.run(living)
    return asyncio.run(living)  # within the handler, each traceback would begin with the ImportError


def _end(error: Broken) -> NoReturn:
    """End at once: what this process knows is no longer vouched for."""
    _exit(error.exit_code, "ended", error=error.what, hint=error.hint, exit_code=error.exit_code)


def _exit(code: int, event: str, **fields: object) -> NoReturn:
    """Log why, and exit even if that fails. Without memory it does, and the event loop would swallow that error."""
    try:
        log.critical(event, **fields)
        sys.stderr.flush()
    finally:
        os._exit(code)


def _crash(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """An exception nobody expected is a broken invariant: recovery is the handler, not this process."""
    error = context.get("exception")
    if isinstance(error, Broken):
        _end(error)
    if isinstance(error, OSError) and error.errno in OUT_OF_DESCRIPTORS:
        log.error("out of file descriptors", what=context.get("message"))  # the loop tries again
        return
    _exit(Broken.exit_code, "invariant broken", what=context.get("message"), exc_info=error)


def _all_descriptors() -> int:
    """Let this process open as many files as it is allowed to at all; return how many that are."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    return most


class _Stderr:
    """Standard error that may fail: neither a dead supervisor nor a full disk must hold up a sidecar."""

    def write(self, text: str) -> None:
        with contextlib.suppress(OSError):
            sys.stderr.write(text)

    def flush(self) -> None:
        with contextlib.suppress(OSError):
            sys.stderr.flush()


def log_as(replica: str) -> None:
    """Log in JSON from now on, with this name in every line."""
    stderr = cast("TextIO", _Stderr())
    structlog.configure(
        processors=[
            lambda logger, level, line: {"replica": replica, **line},
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.format_exc_info,
            structlog.processors.JSONRenderer(default=str),
        ],
        wrapper_class=structlog.BoundLogger,
        logger_factory=structlog.WriteLoggerFactory(stderr),  # a line in one write: the service shares the pipe
    )
