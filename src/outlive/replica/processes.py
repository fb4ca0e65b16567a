"""All processes of a service as one, to be killed to the last, or stopped for a moment: some servers start others in
sessions of their own.

    ControlGroup    the kernel's own list (cgroup v2), which no process leaves by itself, and a freezer nobody notices
    Family          where there is no control group to write to: whoever bears the service's mark, or descends from one
                    who does. The mark is a limit that means nothing to Linux, and that children inherit. It is in the
                    environment too, for kernels that refuse the limit; but many servers write the title that `ps` shows
                    over their environment.

Either finds what an earlier sidecar has left running. A group does so only below the same parent: see `kill_leftovers`.

A stop takes effect when a thread leaves the kernel. So no write is half done, and the service's files are as a crash at
that moment would leave them.
"""

import asyncio
import contextlib
import ctypes
import itertools
import os
import resource
import signal
import time
import weakref
from collections.abc import Iterable, Iterator
from hashlib import blake2b
from pathlib import Path
from typing import Protocol

import psutil

from outlive import limits

MARK = "OUTLIVE_SERVICE"
"""Names the service in the environment of its processes."""
_RLIMIT_LOCKS = 10
"""How many files a process may lock: ignored since Linux 2.4.25, see getrlimit(2)."""
_LIST_BYTES = 2048
"""Of the members that are read at once. The kernel gives no more than a page, so this has to be less."""
_EVENTS_BYTES = 256
_PR_SET_CHILD_SUBREAPER = 36
_LIBC = ctypes.CDLL(None, use_errno=True)
_STANDING = b"TtZX"
"""States of a thread in which it executes nothing."""


class Processes(Protocol):
    """The processes of one service."""

    name: str
    still: asyncio.Lock
    """Held by whoever starts one of them, or has all stand still for a moment. One that is stopped before it has its
    program stops its starter, too: uvloop waits for it without letting any other thread go on."""

    def enter(self) -> None:
        """Make the calling process one of them; safe between fork and exec."""
        ...

    def pids(self) -> list[int]:
        """Return who they are, and `reap_orphans`. Blocks for some milliseconds."""
        ...

    def reap_orphans(self) -> None:
        """Have those disappear that have ended as children of this process, and that nobody here waits for."""
        ...

    def started(self) -> list[int]:
        """Return at least those that come from this sidecar. Quick enough to be asked before each answer."""
        ...

    def kill(self) -> None:
        """End all, and return once they are gone. Blocks."""
        ...

    def stopped(self) -> contextlib.AbstractContextManager[None]:
        """Have all stand still for the length of a block."""
        ...


def processes_of(home: Path, *, adopts: bool = True) -> Processes:
    """Return the processes of the service whose sidecar keeps its data in `home`.

    A container may have the same path for other data, and its processes can be seen from the host.
    Whoever only kills them `adopts` no orphans: it would never ask how they have ended.
    """
    where = os.readlink("/proc/self/ns/pid") + os.path.realpath(home)
    name = f"outlive-{blake2b(os.fsencode(where), digest_size=8).hexdigest()}"
    parent = _own_group()
    if parent is not None:
        with contextlib.suppress(OSError):  # it is not ours to write to
            return ControlGroup(parent / name)
    return Family(name, adopts=adopts)


def kill_leftovers(home: Path) -> None:
    """Kill what is left of a service, also if it was started in another login, whose control group is another.

    It would go on writing to the directories of the next one.
    """
    processes = processes_of(home, adopts=False)
    processes.kill()
    Family(processes.name, adopts=False).kill()


def _own_group() -> Path | None:
    """Return the directory of this process's control group, version 2; None if there is none."""
    groups = Path("/proc/self/cgroup").read_text().splitlines()
    own = next((line.removeprefix("0::/") for line in groups if line.startswith("0::/")), None)
    lines = os.fsdecode(Path("/proc/self/mountinfo").read_bytes()).split("\n")  # a name need not be text
    mounts = (line.split(" ") for line in lines if line)
    place = next((fields[4] for fields in mounts if fields[fields.index("-") + 1] == "cgroup2"), None)
    return None if own is None or place is None else Path(place) / own


class ControlGroup:
    """The members of the control group `group`, which is made if it is not there. Raises OSError if it can't be."""

    def __init__(self, group: Path) -> None:
        self.name = group.name
        group.mkdir(exist_ok=True)
        # All stay open, for descriptors may run out. The first is there since Linux 5.14.
        self.still = asyncio.Lock()
        self._kill = os.open(group / "cgroup.kill", os.O_WRONLY)
        self._members = os.open(group / "cgroup.procs", os.O_RDWR)
        self._freeze = os.open(group / "cgroup.freeze", os.O_WRONLY)
        self._events = os.open(group / "cgroup.events", os.O_RDONLY)
        self._counts = os.open(group / "cgroup.stat", os.O_RDONLY)
        self._group = group
        self._family = Family(self.name, adopts=False)
        descriptors = self._kill, self._members, self._freeze, self._events, self._counts
        weakref.finalize(self, _leave_nothing, group, *descriptors)

    def enter(self) -> None:
        """Join the group, as all children will. The mark is for `kill_leftovers`."""
        self._family.enter()
        os.write(self._members, b"0")

    def pids(self) -> list[int]:
        """Return the members, also those of groups that the service has made below its own."""
        members = piece = os.pread(self._members, _LIST_BYTES, 0)
        while len(piece) == _LIST_BYTES:
            members += (piece := os.pread(self._members, _LIST_BYTES, len(members)))
        if b"nr_descendants 0\n" not in os.pread(self._counts, _EVENTS_BYTES, 0):
            for below, _, _ in itertools.islice(os.walk(self._group), 1, None):
                with contextlib.suppress(OSError):  # it has just been removed, or holds only threads
                    members += Path(below, "cgroup.procs").read_bytes()
        return [int(pid) for pid in members.split()]

    started = pids

    def reap_orphans(self) -> None:
        """Do nothing: this process adopts none."""

    def kill(self) -> None:
        """Kill the group."""
        os.write(self._kill, b"1")
        os.write(self._freeze, b"0")  # a sidecar that died in `stopped` has left it frozen, and who enters would freeze
        while self.pids():
            time.sleep(limits.PROCESS_POLL_SECONDS)

    @contextlib.contextmanager
    def stopped(self) -> Iterator[None]:
        """Freeze the group."""
        os.write(self._freeze, b"1")
        try:
            while b"frozen 1" not in os.pread(self._events, _EVENTS_BYTES, 0):
                time.sleep(0)  # a thread that waits for the disk comes first
                os.write(self._freeze, b"1")  # `kill` may have thawed the group, and we would wait for ever
            yield
        finally:
            os.write(self._freeze, b"0")


def _leave_nothing(group: Path, *descriptors: int) -> None:
    for descriptor in descriptors:
        os.close(descriptor)
    with contextlib.suppress(OSError):  # somebody is still in it, or has removed it
        group.rmdir()


class Family:
    """Whoever bears the mark `name`, and their descendants."""

    def __init__(self, name: str, *, adopts: bool = True) -> None:
        self.name = name
        self.still = asyncio.Lock()
        self._mark = f"{MARK}={name}".encode()
        self._limit = int.from_bytes(blake2b(name.encode(), digest_size=7).digest())
        # Whoever loses their parent becomes a child of this process, where `stopped` finds them.
        if adopts and _LIBC.prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
            raise OSError(ctypes.get_errno(), "prctl(PR_SET_CHILD_SUBREAPER) failed")

    def enter(self) -> None:
        """Take the mark. The hard limit names this process, which its starter waits for, and which is no orphan."""
        with contextlib.suppress(OSError, ValueError):  # then the environment has to do
            resource.setrlimit(_RLIMIT_LOCKS, (self._limit, self._limit + os.getpid()))

    def pids(self) -> list[int]:
        """Return all who bear the mark, and their descendants."""
        marked = [pid for pid in psutil.pids() if self._is_marked(pid)]
        self.reap_orphans()
        return sorted({*marked, *_descendants(marked)})

    def started(self) -> list[int]:
        """Return who is below this process, as all orphans are."""
        found = [*filter(self._is_marked, _children(os.getpid()))]
        for pid in found:
            found += _children(pid)
        return found

    def kill(self) -> None:
        """Kill all while none is born, again until none is left: those of an earlier sidecar don't stand still."""
        while True:
            with self.stopped():
                left = self.pids()
                for pid in left:
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(pid, signal.SIGKILL)
            if not left:
                return
            time.sleep(limits.PROCESS_POLL_SECONDS)

    @contextlib.contextmanager
    def stopped(self) -> Iterator[None]:
        """Stop all who are below this process, as all orphans are."""
        seen: set[int] = set()
        stopped: list[int] = []
        try:
            # A new child here, dead or alive, may have lost its parent meanwhile, and have left children itself.
            while new := {*_children(os.getpid())} - seen:
                seen |= new
                for pid in filter(self._is_marked, new):
                    _stop(pid, stopped)
            yield
        finally:
            for pid in reversed(stopped):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGCONT)

    def reap_orphans(self) -> None:
        """Ask how orphans have ended, as nobody else will: the dead would become ever more, and each stop slower."""
        for pid in _children(os.getpid()):
            with contextlib.suppress(OSError):
                if _has_limit(pid, self._limit) and not _has_limit(pid, self._limit + pid):
                    os.waitpid(pid, os.WNOHANG)

    def _is_marked(self, pid: int) -> bool:
        try:
            if _has_limit(pid, self._limit):
                # The dead keep their limits until somebody has asked how they ended. The first thread may end alone.
                return any(_state(status) not in b"ZX" for status in _of_threads(pid, "stat"))
            return self._mark in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
        except OSError:  # it is gone, or somebody else's
            return False


def _has_limit(pid: int, limit: int) -> bool:
    return b"%d" % limit in Path(f"/proc/{pid}/limits").read_bytes().split()


def _descendants(pids: Iterable[int]) -> set[int]:
    found = set()
    for pid in pids:
        with contextlib.suppress(psutil.Error):
            found |= {child.pid for child in psutil.Process(pid).children(recursive=True)}
    return found


def _children(pid: int) -> list[int]:
    return [int(child) for children in _of_threads(pid, "children") for child in children.split()]


def _of_threads(pid: int, name: str) -> Iterator[bytes]:
    """Yield a file in /proc of each thread of a process. One that ends meanwhile must not hide the others."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                yield Path(f"/proc/{pid}/task/{thread}/{name}").read_bytes()


def is_busy(pid: int) -> bool:
    """Say whether a thread of a process runs, would if it could, or waits for the disk."""
    return any(_state(status) in b"RD" for status in _of_threads(pid, "stat"))


def signal_name(number: int) -> str:
    """Return what a signal is called. Most real-time signals have only a number."""
    return next((known.name for known in signal.Signals if known == number), f"signal {number}")


def _stop(pid: int, stopped: list[int]) -> None:
    """Stop a process before its children are listed, so that none is born unseen."""
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGSTOP)
        stopped.append(pid)
        while not _stands(pid):
            time.sleep(0)
            os.kill(pid, signal.SIGSTOP)  # the end of a pause may have woken it, and we would wait for ever
    for child in _children(pid):
        _stop(child, stopped)


def _stands(pid: int) -> bool:
    """Say whether no thread of a process executes anything, nor is in a system call."""
    return all(_state(status) in _STANDING for status in _of_threads(pid, "stat"))


def _state(status: bytes) -> bytes:
    """Return the letter for what a thread does, see proc_pid_stat(5)."""
    return status.rpartition(b")")[2].split()[0]
