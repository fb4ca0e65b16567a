"""The processes of a service: which of them hold its listening socket, and when the first of these ends.

A service may be several processes, and the one that was started need not be the one with the state. A server that forks
workers puts a new one in the place of one that died, without a word and without its state. But all of them hold the
socket on which the service listens: so these are the service, and the end of any is its end. Shells and loaders, which
end when their work is done, hold none.
"""

import asyncio
import contextlib
import ctypes
import glob
import os
import time
from collections.abc import Collection, Iterable, Mapping

import psutil

from outlive.addresses import Address, is_loopback, join_address
from outlive.replica.sockets import listening_descriptors

Listeners = Mapping[int, set[Address]]
"""Where processes listen."""
UNSEEN: Address = ("", 0)
OPEN_ADDRESS = "clients may come to the service past this replica"
_IPV4_MAPPED = "::ffff:"
LATE_WORKER_SECONDS = 0.25
"""How often a service is looked at for new workers. One that is younger may be a short job, and waits a look."""
_NODE_WORKER = "NODE_UNIQUE_ID"
"""In the environment of those that Node's cluster module starts, as pm2 does: the first process listens for them."""
_SHELLS = frozenset({"sh", "bash", "dash", "ash", "ksh", "zsh", "busybox"})
_LIBC = ctypes.CDLL(None, use_errno=True)
_SYS_PIDFD_OPEN = 434


def listening(pids: Iterable[int]) -> dict[int, set[Address]]:
    """Return where each of these processes listens by TCP, of those that do. Blocks for some milliseconds.

    Of one that we may not look at, as of a program with capabilities of its own, that is UNSEEN. So it is of one that
    another listens for.
    """
    found: dict[int, set[Address]] = {}
    for pid in pids:
        try:
            found[pid] = {UNSEEN} if _NODE_WORKER in psutil.Process(pid).environ() else set()
            found[pid] |= {*listening_descriptors(pid).values()}
        except psutil.AccessDenied:
            found[pid] = {UNSEEN}
        except psutil.Error:
            found.pop(pid, None)
    return {pid: addresses for pid, addresses in found.items() if addresses}


def open_addresses(listeners: Listeners) -> set[str]:
    """Return those of their addresses that other machines may reach."""
    addresses = set().union(*listeners.values()) - {UNSEEN}
    hosts = ((host.removeprefix(_IPV4_MAPPED), port) for host, port in addresses)
    return {join_address(host, port) for host, port in hosts if not is_loopback(host)}


def sockets_at(port: int, pids: Iterable[int]) -> list[str]:
    """Return the descriptors, as paths in /proc, by which these processes listen at a port. Blocks."""
    found: list[str] = []
    for pid in pids:
        with contextlib.suppress(psutil.Error):  # it has ended, which `Lives` tells, or we may not look
            found += (f"/proc/{pid}/fd/{one}" for one, (_, at) in listening_descriptors(pid).items() if at == port)
    return found


def has_several_workers(servers: Collection[int]) -> bool:
    """Say whether two of these processes were started by the same one."""
    return len({_stat(pid)[_PARENT] for pid in servers}) < len(servers)


def has_late_sibling(listeners: Listeners, since: float) -> bool:
    """Say whether a server that forks its workers has started another one since that time. Blocks.

    In a graceful reload the new worker, which is empty, answers while the old one still lives.
    """
    return any(_started_at(pid) > since for pid in siblings(listeners))


def siblings(listeners: Listeners) -> Listeners:
    """Return the other workers of a server that forks them. Blocks.

    A master shares a socket with a child. So does a worker that has a process pool, but that is a master's child.
    """
    with contextlib.suppress(psutil.Error):  # one has ended, which `Lives` tells
        parents = ((psutil.Process(pid).ppid(), addresses) for pid, addresses in listeners.items())
        masters = {pid for pid, addresses in parents if pid in listeners and addresses & {UNSEEN, *listeners[pid]}}
        masters -= {pid for pid in masters if psutil.Process(pid).ppid() in masters}
        children = [child for pid in masters for child in psutil.Process(pid).children() if child.pid not in listeners]
        return listening(child.pid for child in children)
    return {}


def late_children(listeners: Listeners) -> tuple[list[int], list[int]]:
    """Return the new children of these processes: those that are workers, and those that may be. Blocks.

    A worker listens, and has an older sibling. Any other child may be meant to end: one of a process pool has only
    inherited the socket, and Node's cluster module also runs single jobs.
    """
    children: list[psutil.Process] = []
    for pid in listeners:
        with contextlib.suppress(psutil.Error):  # it has ended, which `Lives` tells
            children += (child for child in psutil.Process(pid).children() if child.pid not in listeners)
    # Only now: a worker that is born between the two looks would be taken for another child.
    workers = [pid for pid, addresses in siblings(listeners).items() if UNSEEN not in addresses]
    children = [child for child in children if child.pid not in workers]
    held, addresses = set().union(*listeners.values()) - {UNSEEN}, listening(child.pid for child in children)
    born_by = time.clock_gettime(time.CLOCK_BOOTTIME) - LATE_WORKER_SECONDS
    workers = [pid for pid in workers if _started_at(pid) <= born_by]
    return workers, [
        child.pid for child in children if held & addresses.get(child.pid, set()) or _is_node_worker(child)
    ]


def late_servers(listeners: Listeners, pids: Iterable[int]) -> list[int]:
    """Return those of `pids` that listen where none of the known `listeners` does. Blocks."""
    held = {UNSEEN}.union(*listeners.values())
    return [pid for pid, addresses in listening({*pids} - listeners.keys()).items() if addresses - held]


def _is_node_worker(process: psutil.Process) -> bool:
    with contextlib.suppress(psutil.Error):
        return _NODE_WORKER in process.environ()
    return False


def _started_at(pid: int) -> float:
    """Return when a process started, by CLOCK_BOOTTIME."""
    return int(_stat(pid)[_STARTED]) / os.sysconf("SC_CLK_TCK")


class Lives:
    """Processes of which none may end: `ended` is set as soon as one has. The kernel tells of an exit."""

    def __init__(self) -> None:
        self.ended = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._descriptors: dict[int, int] = {}
        self._stat_files: dict[int, int] = {}
        """Kept open: they are read when an answer comes, and by then clients may have taken all descriptors."""
        self._stacks: dict[int, bytes] = {}
        """Where the stacks of those begin that are up: elsewhere, by chance, as soon as another program takes over."""
        self._sockets: dict[str, str] = {}
        """What descriptors in /proc lead to."""

    def add(self, pid: int) -> None:
        """Watch one more process."""
        if pid in self._descriptors:
            return
        try:
            if pid not in self._stat_files:
                self._stat_files[pid] = os.open(f"/proc/{pid}/stat", os.O_RDONLY)
            descriptor = self._descriptors[pid] = _pidfd_open(pid)
        except FileNotFoundError, ProcessLookupError:
            self.ended.set()
        else:
            self._loop.add_reader(descriptor, self.end)

    def settle(self, sockets: Iterable[str] = ()) -> None:
        """Take them as they are now: one that replaces itself by another program, or by its own anew, has ended.

        So have they once one of these `sockets` is closed: a server that is started again in a thread is as empty.
        Only a shell may become another program, as a start script does with its last command.
        """
        self._sockets = {path: socket for path in sockets if (socket := target(path)).startswith("socket:")}
        self._stacks = {pid: _read_stat(file)[_STACK] for pid, file in self._stat_files.items() if not _is_shell(pid)}

    def any_dying(self) -> bool:
        """Say whether one has ended, or is just about to: its connections close before anybody hears of it."""
        stats = {pid: _read_stat(file) for pid, file in self._stat_files.items()}
        replaced = any(stats[pid][_STACK] != stack for pid, stack in self._stacks.items())
        if replaced:
            self.end()
        self.end_if_socket_lost()
        return self.ended.is_set() or any(map(_is_dying, stats.values()))

    def end_if_socket_lost(self) -> None:
        """Take them for ended if they have closed a listening socket. No event tells of that."""
        if self._has_lost_socket():
            self.end()

    def _has_lost_socket(self) -> bool:
        """Say whether none of them holds a socket any more. A launcher may close its own copy, and that is no end."""
        for path, socket in [*self._sockets.items()]:
            if target(path) != socket:
                del self._sockets[path]
                descriptors = (one for pid in self._descriptors for one in glob.iglob(f"/proc/{pid}/fd/*"))
                holder = next((one for one in descriptors if target(one) == socket), None)
                if holder is None:
                    return True
                self._sockets[holder] = socket
        return False

    def close(self) -> None:
        """Watch no more."""
        self._stacks.clear()
        self._sockets.clear()
        while self._stat_files:
            os.close(self._stat_files.popitem()[1])
        while self._descriptors:
            _, descriptor = self._descriptors.popitem()
            self._loop.remove_reader(descriptor)
            os.close(descriptor)

    def end(self) -> None:
        """Take them for ended."""
        self.close()
        self.ended.set()


def target(descriptor: str) -> str:
    """Return what a descriptor in /proc leads to."""
    try:
        return os.readlink(descriptor)
    except OSError:  # it is closed
        return ""


def _is_shell(pid: int) -> bool:
    return os.path.basename(target(f"/proc/{pid}/exe")) in _SHELLS


def _is_dying(stat: list[bytes]) -> bool:
    return stat[_STATE] in b"ZX" or bool(int(stat[_FLAGS]) & _PF_EXITING)


def _stat(pid: int) -> list[bytes]:
    """Return what the kernel tells of a process, from its state on (proc_pid_stat(5)); that of the dead is X."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            return _read_stat(file.fileno())
    except FileNotFoundError, ProcessLookupError:
        return _DEAD


def _read_stat(file: int) -> list[bytes]:
    try:
        return os.pread(file, _STAT_BYTES, 0).rpartition(b")")[2].split()
    except ProcessLookupError:
        return _DEAD


_STATE, _PARENT, _FLAGS, _STARTED, _STACK = 0, 1, 6, 19, 25
_DEAD = [b"X", *[b"0"] * _STACK]
_STAT_BYTES = 4096
_PF_EXITING = 4
"""A flag of the kernel's (include/linux/sched.h), set before a process lets go of its files."""


def _pidfd_open(pid: int) -> int:
    """A Python that was built for old kernels, as conda's is, lacks `os.pidfd_open`."""
    descriptor: int = _LIBC.syscall(*map(ctypes.c_long, (_SYS_PIDFD_OPEN, pid, 0)))
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor
