"""`outlive serve`: find this host's seat, then be its sidecar.

Something else starts it again when it ends: systemd, a container engine, or the kubelet.
"""

import asyncio
import contextlib
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec
import structlog

from outlive import __version__
from outlive.addresses import join_address, split_address
from outlive.config import RunConfig, SidecarConfig, data_directory
from outlive.durable import fsync_path, remove_tree, replace_file
from outlive.errors import IdentityRefused, Misuse, OutliveError, StorageBroken
from outlive.intercept.server import HttpServer
from outlive.ops import checks, ports
from outlive.ops.checks import Finding
from outlive.ops.hosts import joining, settings
from outlive.ops.hosts import seat as seats
from outlive.ops.hosts.others import ASK_SECONDS_MAX, NEW_SETTINGS, Others, Row
from outlive.ops.hosts.pages import Pages, Probes
from outlive.ops.hosts.pods import Pods
from outlive.ops.hosts.settings import REMOVED
from outlive.ops.members import Members
from outlive.ops.sidecar import Sidecar, log_as, run_process
from outlive.ops.version import mark_for_rebuild
from outlive.paths import exists
from outlive.storage.identity import is_in_use
from outlive.storage.room import drop_ballast
from outlive.strict_toml import dump
from outlive.types import ReplicaId

log = structlog.get_logger(room="hosts")

MOVED = "give it that address back; or, if a majority runs elsewhere, `outlive members remove` it, "
JOIN_PAUSE_SECONDS = 0.5
FIRST_CHECK_SECONDS, CHECK_SECONDS = 3.0, 60.0


def serve(run: RunConfig) -> int:
    """Serve until told to end; return the exit code. Raises OutliveError."""
    settings.refuse_wrong(run)
    ports.refuse_taken(run)
    return run_process(Host(run).live(), run.loop, run.host.name)


class Host:
    """One host: its seat, its listeners for operators and probes, and its sidecar once it is a member."""

    def __init__(self, run: RunConfig) -> None:
        self._run = run
        self._data = data_directory(run) / "data"
        self._others = Others(run)
        self._earlier = joining.EarlierNewcomer(self._others, run.host.lost_after)
        self._pods = Pods(run.host) if run.host.stateful_set else None
        self._hosts = run.host.hosts
        """Who is asked until the members are known."""
        self._sidecar: Sidecar | None = None
        self._waits_for = ""
        self._pages = Pages(self._status, self._checks, self._gather)
        with _on_disk(self._data):
            if is_in_use(self._data):  # before anything is replaced there
                raise IdentityRefused(f"in use by another sidecar - {self._data}", "end that one first")
            drop_ballast(self._data)
            self._seat = seats.load(self._data, run.host.cluster)

    def _prepare(self) -> None:
        with _on_disk(self._data):
            if not self._seat.replica and any(exists(self._data.with_name(own)) for own in ("app", "place")):
                mark_for_rebuild(self._data.parent)  # a `contract` service would be believed, with another history
                self._put_aside("app", "place")
            self._layout, self._served = settings.lay_out(self._run, self._seat)
        self._facts: Row = {"version": __version__, "rules": self._served.rules, "hosts": self._run.host.hosts}
        self._facts |= {"consensus": self._run.consensus, "storage": self._run.storage}
        self._facts |= {"accepted": settings.accepts(self._run, self._served.rules)}

    async def live(self) -> int:
        """Join if need be, and serve."""
        if self._seat.replica and joining.was_removed(self._seat, await self._others.rows(self._names())):
            self._give_up_seat()  # first: a log that is given up must not refuse a newer version of the service
        self._prepare()
        await self._listen()
        watching, joined = asyncio.create_task(self._watch()), asyncio.create_task(self._take_seat())
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, joined.cancel)
        await asyncio.wait([joined])
        if joined.cancelled():
            return 0
        log_as(f"r{self._seat.replica}")
        self._sidecar = sidecar = Sidecar(joined.result())
        self._pages.sidecar = sidecar.admin
        if (pods := self._pods) is None:
            return await sidecar.live(watching)
        sidecar.before_drain = lambda: pods.leave(sidecar.ordering, ReplicaId(self._seat.replica))
        return await sidecar.live(watching, asyncio.create_task(pods.heal(sidecar.ordering, sidecar.mesh)))

    async def _listen(self) -> None:
        host, port, credentials = self._run.host.listen, self._run.admin_port, self._others.credentials
        tls = credentials.server if credentials else None
        await HttpServer(self._pages).listen(join_address(host, port), tls=tls)
        await HttpServer(Probes(self._pages)).listen(join_address(host, port + 1))

    # --- the seat ----------------------------------------------------------------------------------------------------

    async def _take_seat(self) -> SidecarConfig:
        while not self._seat.replica:
            await self._try_to_join()
        if not self._facts["accepted"] and settings.has_changed(self._served, self._data):
            await self._wait_until_unused()
        await self._check_address()
        config = settings.sidecar_config(self._run, self._layout, self._seat, self._served)
        with _on_disk(self._data):
            settings.record(self._served, self._data)
            replace_file(self._data.with_name("sidecar.toml"), dump(config).encode(), 0o600)  # for `members rescue`
        return config

    async def _check_address(self) -> None:
        """Raise Misuse if this server was given another's archive. It would pass for that one, by its certificate."""
        name, known_as = self._run.host.name, split_address(self._seat.peers[str(self._seat.replica)])[0]
        if name == known_as:
            return
        (row,) = await self._others.rows([name])
        if "seat" in row and row["seat"]["token"] != self._seat.token:
            what = f"these are the settings of {name}, which is another host; this disk is that of {known_as}"
            raise Misuse(what, "unpack this server's own archive, or set host.name right")
        hint = "see that it has its own archive; else " + MOVED + seats.how_to_rejoin(self._data)
        log.error("the others know this disk by another address", member=self._seat.replica, at=known_as, hint=hint)

    async def _try_to_join(self) -> None:
        try:
            if self._pods is not None:
                self._hosts = await self._pods.hosts()
            seat = await joining.try_to_join(self._seat, self._run.host.name, self._hosts, self._others, self._earlier)
            if self._pods is not None and seat.replica == 1:  # it is about to found the cluster
                await self._pods.refuse_resting_claims(len(seat.founders))
        except OutliveError as error:
            await self._wait(error)
            return
        with _on_disk(self._data):
            self._seat = seat.save(self._data)
        log.info("joined", cluster=seat.cluster, member=f"r{seat.replica}")

    async def _wait_until_unused(self) -> None:
        while True:
            try:
                return joining.refuse_used(self._served.rules, await self._others.rows(self._names()))
            except OutliveError as error:
                await self._wait(error)

    async def _wait(self, error: OutliveError) -> None:
        if error.what != self._waits_for:
            log.info("waits to join", why=error.what, hint=error.hint)
        self._waits_for = error.what
        await asyncio.sleep(JOIN_PAUSE_SECONDS)

    def _give_up_seat(self) -> None:
        """A pod that runs is wanted, so it joins again. A server was removed by its operator, and stays away."""
        what = f"r{self._seat.replica} was removed from the cluster"
        if self._pods is None:
            raise IdentityRefused(f"{what} - {self._data}", seats.how_to_rejoin(self._data))
        log.warning("joins again as a new member", why=what)
        with _on_disk(self._data):
            self._put_aside("data")
            self._seat = seats.load(self._data, self._run.host.cluster)

    def _put_aside(self, *names: str) -> None:
        aside = self._data.with_name(REMOVED)
        for directory in filter(exists, map(self._data.with_name, names)):
            aside.mkdir(exist_ok=True)
            remove_tree(aside / directory.name)
            directory.rename(aside / directory.name)
            fsync_path(directory.parent)

    # --- what operators are told -------------------------------------------------------------------------------------

    def _names(self) -> dict[str, str]:
        """Return the hosts of the cluster as far as they are known, each with the name of its replica."""
        known = self._sidecar.ordering.membership.addresses if self._sidecar else ()
        members = {split_address(address)[0]: f"r{number}" for number, address in known or self._seat.peers.items()}
        return members or {host: host for host in self._hosts}

    def _status(self) -> Row:
        own = {"seat": self._seat, "time": time.time(), **self._facts}
        if self._sidecar is None:
            return own | {"state": "joining", "progress": self._waits_for and f"waits to join: {self._waits_for}"}
        return self._sidecar.status() | own | {"members": Members(self._sidecar.ordering).document()}

    async def _gather(self, path: str) -> Row:
        names = self._names()
        rows = await self._others.rows(names, path, ASK_SECONDS_MAX * (1 if path == "/status" else 4))
        return {"cluster": self._seat.cluster, "replicas": [{"name": names[row["host"]]} | row for row in rows]}

    async def _checks(self) -> list[Finding]:
        others = [host for host in self._names() if host != self._run.host.name]
        here = await asyncio.to_thread(lambda: [*checks.of_machine(self._run)])
        if self._pods is None and (unlisted := sorted({*others} - {*self._hosts})):
            here.append(Finding("settings", "warning", f"host.hosts lacks {', '.join(unlisted)}", NEW_SETTINGS))
        return here + await self._others.check(others, self._seat.cluster, self._served.rules)

    async def _watch(self) -> None:
        """Log what the checks find, once each. Nobody may think of asking the doctor."""
        known: set[tuple[str, str]] = set()
        await asyncio.sleep(FIRST_CHECK_SECONDS)
        while True:
            found = {(one.check, one.hint): one for one in await self._checks() if one.level != "ok"}
            for key in sorted(found.keys() - known):
                log.warning("check failed", check=found[key].check, why=found[key].what, hint=found[key].hint)
            known = {*found}
            if self._sidecar and self._seat.replica in self._sidecar.ordering.membership.voters:
                await asyncio.to_thread(remove_tree, self._data.with_name(REMOVED))
            settled = self._sidecar and all(one.level != "failure" for one in found.values())
            await asyncio.sleep(CHECK_SECONDS if settled else FIRST_CHECK_SECONDS)


@contextlib.contextmanager
def _on_disk(directory: Path) -> Iterator[None]:
    try:
        yield
    except (OSError, msgspec.MsgspecError) as error:
        why = getattr(error, "strerror", None) or error
        raise StorageBroken(f"{why} - {directory}", "make room there, and see that this user may write") from error
