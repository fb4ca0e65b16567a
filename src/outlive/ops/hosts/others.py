"""The other hosts, as their admin listeners show them. All use the same ports."""

import asyncio
import contextlib
import functools
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from outlive import __version__, limits
from outlive.addresses import join_address
from outlive.config import RunConfig
from outlive.errors import OutliveError
from outlive.ops import client
from outlive.ops.checks import Finding, Level, finding
from outlive.ops.hosts.settings import accepts
from outlive.transport.tls import Credentials

Row = dict[str, Any]
"""What a host has answered. If it has not, its `state` is "silent", and `why` says more."""

ASK_SECONDS_MAX = 2.0
CLOCKS_APART_SECONDS_MAX = 5.0
NEW_SETTINGS = "give every host the new host.hosts, as in its newest archive, and restart one at a time"
OTHER_CLUSTER = "two clusters have one name, or share a host: set all hosts up from the same archives or release"


class Others:
    """Asks with this host's own certificate. Raises Misuse if that is no good."""

    def __init__(self, run: RunConfig) -> None:
        self._run = run
        self.credentials = Credentials(run.host.certificates) if run.host.admin_has_tls else None
        self._threads = ThreadPoolExecutor(2 * limits.REPLICAS_MAX)
        """Not the loop's own, which writes wait for: a dead host holds a thread for seconds."""

    def peer_address(self, host: str) -> str:
        """Return where a host listens for its peers."""
        return join_address(host, self._run.host.peer_port)

    async def ask(self, host: str, path: str, **options: Any) -> Row:
        """Ask one host. For the options, and what is raised, see `client.ask`."""
        tls = None
        if self.credentials is not None:
            self.credentials.refresh()
            tls = self.credentials.client
        url = f"{'https' if tls else 'http'}://{join_address(host, self._run.admin_port)}{path}"
        call = functools.partial(client.ask, url, tls=tls, **options)
        return await asyncio.get_running_loop().run_in_executor(self._threads, call)

    async def rows(self, hosts: Iterable[str], path: str = "/status", seconds: float = ASK_SECONDS_MAX) -> list[Row]:
        """Ask some hosts at once."""
        return await asyncio.gather(*(self._row(host, path, seconds) for host in hosts))

    async def _row(self, host: str, path: str, seconds: float) -> Row:
        try:
            async with asyncio.timeout(seconds):  # looking up the name has no time limit of its own
                return await self.ask(host, path, seconds=seconds) | {"host": host}
        except (OutliveError, TimeoutError) as error:
            why = error.what if isinstance(error, OutliveError) else f"no answer at port {self._run.admin_port}"
            return {"host": host, "state": "silent", "why": why}

    async def check(
        self, hosts: Iterable[str], cluster: str = "", rules: str = "", away: Level = "failure"
    ) -> list[Finding]:
        """Check that these hosts can be reached, and agree with this one in cluster, clock and versions."""
        each = await asyncio.gather(*(self._check(host, cluster, rules, away) for host in hosts))
        return [one for found in each for one in found]

    async def _check(self, host: str, cluster: str, rules: str, away: Level) -> list[Finding]:
        row, name = await self._row(host, "/status", ASK_SECONDS_MAX), f"peer {host}"
        if "seat" not in row:
            why = row.get("why", "it is not run by `outlive serve`")
            return [Finding(name, away, why, _hint(why))]
        theirs = row["seat"]["cluster"]
        if row["seat"]["name"] != self._run.host.cluster or (cluster and theirs and theirs != cluster):
            return [Finding(name, "failure", f"it belongs to cluster {theirs or row['seat']['name']}", OTHER_CLUSTER)]
        apart, version = row["time"] - time.time(), row["version"]
        near = abs(apart) <= CLOCKS_APART_SECONDS_MAX
        ports = [self._run.host.peer_port, *[self._run.host.gate_port] * bool(self._run.files)]
        return [
            finding(f"{name} clock", f"{apart:+.1f} s from ours", "run NTP on both", ok=near, otherwise="failure"),
            finding(f"{name} version", version, f"we have {__version__}: use one version", ok=version == __version__),
            *self._other_service(name, row, rules),
            *await asyncio.gather(*(_port(host, port) for port in ports if row["state"] != "joining")),
        ]

    def _other_service(self, name: str, row: Row, rules: str) -> list[Finding]:
        """Two versions may answer writes alike and store them differently, unless the operator has vouched for one."""
        if not rules or row["rules"] == rules:
            return []
        level: Level = "warning" if row.get("accepted") or accepts(self._run, rules) else "failure"
        what = "another version than here, or another http.key_scope"
        return [Finding(f"{name} service", level, what, "give all hosts the same")]


def _hint(why: str) -> str:
    if "expired" in why or "not yet valid" in why:
        return "check both clocks, and see `outlive tls renew`"
    return OTHER_CLUSTER if "CERTIFICATE" in why else "see whether it runs, and whether a firewall closes the port"


async def _port(host: str, port: int) -> Finding:
    check = f"peer {host} port {port}"
    try:
        async with asyncio.timeout(ASK_SECONDS_MAX):
            with contextlib.suppress(ConnectionResetError):  # a follower's gate does that at once
                transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, host, port)
                transport.close()
    except OSError:
        return Finding(check, "failure", "closed, though the host is up", "open it in the firewall")
    return Finding(check, "ok", "open")
