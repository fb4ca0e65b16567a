"""Ports of a run: which listener gets which, and who holds one that is taken.

From the three bases P, A and S, replica i gets its own front P+i, its admin listener A+i and its service S+i; P itself
is the front shared by all ready replicas, and A the admin listener of the whole. A base of 0 has free ports picked
instead, and so does a replica that comes later. Peer listeners are always picked: nobody but the replicas needs to know
them, and each start writes them anew.

Ports are picked below the kernel's ephemeral range: a port inside it may be taken as the near end of some outgoing
connection while its replica is down, and the replica could not come back. A run picks no port of another: each
claims all of its own, by a socket that other programs take no notice of.
"""

import contextlib
import errno
import random
import socket
from collections import deque
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

import psutil

from outlive.config import RunConfig
from outlive.errors import NetworkRefused

HOST = "127.0.0.1"
_PICK_FROM = 10_000
_PICKS_MAX = 1000
_CLAIMS_MAX = 200
"""Of one process. A restore drill needs its ports no longer when the next ones begin."""
_claims: deque[socket.socket] = deque()


class ReplicaPorts(NamedTuple):
    """The listeners of one replica and its service."""

    client: int
    admin: int
    app: int
    peer: int
    gate: int
    """For replication by files."""


class PortPlan(NamedTuple):
    """The listeners of a whole run."""

    front: int
    admin: int
    replicas: dict[int, ReplicaPorts]
    """By number."""


def plan(run: RunConfig, numbers: Sequence[int]) -> PortPlan:
    """Give every listener of the replicas of these numbers its port.

    Raises NetworkRefused naming each port that is taken, and its holder.
    """
    refuse_taken(run, numbers)
    given = {*_of_run(run, numbers)}
    for each in given:  # another run would find it free while its replica starts, or is down
        _claim(each)
    free = iter(_free_ports(2 + 5 * len(numbers), avoid=given))

    def port(base: int, i: int) -> int:
        return base + i if base else next(free)

    return PortPlan(
        port(run.port, 0),
        port(run.admin_port, 0),
        {
            i: ReplicaPorts(port(run.port, i), port(run.admin_port, i), port(run.app_port, i), next(free), next(free))
            for i in numbers
        },
    )


def for_newcomer(run: RunConfig, number: int, peer_ports: Iterable[int]) -> ReplicaPorts:
    """Return the ports that it will have in the next run, or free ones where those are taken. Raises NetworkRefused.

    Its settings name `peer_ports`, also of members that have left. A sidecar refuses an address that is given twice.
    """
    picked, bases = pick(), {"client": run.port, "admin": run.admin_port, "app": run.app_port}
    others = {*picked, *peer_ports, *_of_run(run, range(1, number))}  # a replica that is down keeps its ports
    usual = {name: base + number for name, base in bases.items() if base and base + number not in others}
    return picked._replace(**{name: port for name, port in usual.items() if port <= 65_535 and _is_free(port)})


def pick() -> ReplicaPorts:
    """Pick free ports for one more replica. Raises NetworkRefused."""
    return ReplicaPorts(*_free_ports(5, avoid=set()))


def reserve(port: int) -> socket.socket:
    """Hold a shared port without listening on it, so that no stranger takes it while no replica is ready."""
    holder = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    try:
        holder.bind((HOST, port))
    except OSError as error:
        holder.close()
        what = f"port {port} is taken by {holders_of([port])[port]} - --port"
        raise NetworkRefused(what, "choose another") from error
    return holder


def holders_of(ports: Sequence[int]) -> dict[int, str]:
    """Name and pid of the process that holds each of these TCP ports, as far as we may see it."""
    found: dict[int, str] = {}
    for connection in psutil.net_connections(kind="tcp") if ports else ():  # slow where there are many processes
        port, pid = connection.laddr.port if connection.laddr else 0, connection.pid
        if port in ports and port not in found and pid:
            with contextlib.suppress(psutil.Error):  # it may have ended by now
                found[port] = f"{psutil.Process(pid).name()} (pid {pid})"
    return {port: found.get(port, "a process of another user") for port in ports}


def refuse_taken(run: RunConfig, numbers: Sequence[int] = ()) -> None:
    """Raise NetworkRefused, with a line for each taken port of a host, or of these replicas of a run."""
    options, at = (_of_host(run), run.host.listen) if run.host.name else (_of_run(run, numbers), HOST)
    way_out = "end it, or choose another" if run.host.name else "end it, choose another, or give 0"
    holders = holders_of([port for port in options if not _is_free(port, at)])
    problems = [f"port {port} is taken by {holder} - {options[port]} - {way_out}" for port, holder in holders.items()]
    if problems:
        raise NetworkRefused("\n".join(problems))


def _of_host(run: RunConfig) -> dict[int, str]:
    """Return the ports of a host's sidecar, each with the setting that moves it."""
    pairs = {run.admin_port: "admin_port", run.host.peer_port: "host.peer_port"}
    return {run.port: "port"} | {base + i: key for base, key in pairs.items() for i in (0, 1)}


def _of_run(run: RunConfig, numbers: Sequence[int]) -> dict[int, str]:
    fronts = ((run.port, "--port"), (run.admin_port, "--admin-port"))
    options = {base + i: option for base, option in fronts if base for i in (0, *numbers)}
    return options | {run.app_port + i: "--app-port" for i in numbers if run.app_port}


def _is_free(port: int, host: str = HOST, *, lingering: bool = True) -> bool:
    """Say whether nobody listens there. Unless `lingering`, no connection that has ended may linger there either."""
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, lingering)
        try:
            probe.bind((host, port))
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                return False
            raise NetworkRefused(f"port {port}: {error.strerror}", "choose another port") from error
    return True


def _free_ports(count: int, avoid: set[int]) -> list[int]:
    found: set[int] = set()
    for _ in range(_PICKS_MAX):
        port = random.randrange(_PICK_FROM, _ephemeral_start())
        if port not in avoid and port not in found and _is_free(port, lingering=False) and _claim(port):
            found.add(port)
        if len(found) == count:
            return list(found)
    raise NetworkRefused("too few free ports", "end some listeners, or set --port, --admin-port and --app-port")


def _claim(port: int) -> bool:
    """Claim a port for as long as this process lives; say whether no other run has."""
    claim = socket.socket(socket.AF_UNIX)
    try:
        claim.bind(f"\0outlive-port-{port}")  # an abstract name: no file is left behind
    except OSError:
        claim.close()
        return False
    _claims.append(claim)
    if len(_claims) > _CLAIMS_MAX:
        _claims.popleft().close()
    return True


def _ephemeral_start() -> int:
    """First port the kernel gives to outgoing connections; a machine without a gap below it gets the usual one."""
    try:
        first = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    except OSError, ValueError:
        return 32_768
    return first if first > _PICK_FROM + 1000 else 32_768
