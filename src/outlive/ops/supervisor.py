"""`outlive run`: a whole cluster on one machine, kept alive until it is told to stop.

It gives every replica its ports, directory and settings file, starts one sidecar process each, restarts what dies,
watches their status, and answers for the whole on the admin listener. It decides nothing about requests or order: take
it away and the sidecars would go on, were they not told to end with it.

Stopping: the first SIGINT, SIGTERM or POST /stop asks every sidecar to drain; the second, or DRAIN_SECONDS_MAX, kills
what is left. `run` returns 0 after a clean drain, 1 when something had to be killed, and a sidecar's own exit code when
every replica ended for good by itself. If a stop would lose state, one more SIGINT is needed: the first only warns.
"""

import asyncio
import contextlib
import os
import signal
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import msgspec

from outlive import limits
from outlive.addresses import split_address
from outlive.config import RunConfig, SidecarConfig
from outlive.durable import replace_file
from outlive.errors import Misuse, OutliveError, StorageBroken
from outlive.files.own import claim, refuse_without_room
from outlive.intercept.server import HttpServer
from outlive.ops import client, layout, ports
from outlive.ops.admission import Admission
from outlive.ops.changes import Changes
from outlive.ops.child import FINAL_CODES, Child
from outlive.ops.control import Control
from outlive.ops.layout import files_directory, refuse_missing_program
from outlive.ops.mounts import HOME, OWN, may_mount
from outlive.ops.ports import HOST, PortPlan, ReplicaPorts
from outlive.ops.project import Project
from outlive.ops.resumption import Resumption, restore_settings
from outlive.ops.rundir import ClusterInfo, RunDirectory, RunInfo, Trust
from outlive.ops.version import HIDDEN_CHANGED, Version, keep_file_times, replace_project
from outlive.ops.view import Display, snapshots_may_lack_state
from outlive.ops.waiting import Waiting
from outlive.paths import matching
from outlive.replica.letters import LACKS_STATE_PAGE
from outlive.replica.processes import kill_leftovers
from outlive.strict_toml import dump, refuse_other_than_text

FAILURES_NAMED = 3
"""After so many in a row, the status names a sidecar."""
FIRST_STARTS_MAX = 5
"""A run with an empty log ends once its service has failed to come up so often, at every replica."""
SOON_OUTDATED = {
    *("progress", "falls_behind", "why_rebuilt", "undecided", "long_open"),
    *("writes_refused", "answers_all_reads", "dead_letters", "blocking_letters"),
}
"""What a paused replica last said of these is dropped. Its work stands still, and the others go on without it."""
NOT_TAKEN = "the replicas go on with the files they have; see `outlive exec`, or add --fresh to begin with yours"
STOP_LOSES_STATE = (
    "not stopping: the copies may hold state that no snapshot has, and a stop would lose it; read"
    f" {LACKS_STATE_PAGE}, then press Ctrl-C again"
)


class Supervisor:
    """One run: its children, what is known of them, and its admin listener."""

    def __init__(
        self,
        run: RunConfig,
        directory: RunDirectory,
        display: Display,
        *,
        fresh: bool = False,
        keep_log: bool = False,
        trust: Trust | None = None,
    ) -> None:
        """Claim the directory and the ports; raises IdentityRefused, StorageBroken, NetworkRefused or Misuse.

        With `fresh` the log of earlier runs is dropped, with `keep_log` it is executed by a changed service, too.
        For `trust`, see `resumption`.
        """
        refuse_missing_program(run.command)
        refuse_other_than_text(*run.command, str(directory.path))
        if trust and (run.files or run.state == "contract"):
            hint = "leave it out; to rebuild a copy, use `outlive members replace`"
            raise Misuse("--trust has no effect on a service that goes on from its own files or state", hint)
        directory.claim()
        directory.wait_for_last_sidecars()
        for name in directory.replica_names():  # a service may have outlived the last run, and would hold its port
            kill_leftovers(directory.replica(name) / "data")
        files = files_directory(run)  # a typo is refused before `fresh` drops anything
        if fresh:
            ports.refuse_taken(run, range(1, run.replicas + 1))  # and so is a port that is taken
        cluster = directory.cluster(run.replicas, run.storage, run.consensus, fresh=fresh)
        directory.refuse_if_half_rescued(cluster)
        directory.refuse_if_left_behind(cluster)
        self._own = claim_files(run, directory)
        cluster = directory.keep_to_files(cluster, os.path.relpath(files) if files else "")
        plan = ports.plan(run, cluster.members)  # before the project is copied, which may take its time
        linked = OWN if files == Path.cwd() and may_mount() else None
        self._project = Project(Path.cwd(), large=run.copy, files=files, linked=linked)
        layout.refuse_unreached_files(run, self._project, may_mount=may_mount())
        if files is None:
            self._project.refuse_live_imports(run.command)
        draft = directory.project.with_suffix(".new")  # a run that is refused leaves the files of the one before
        version = Version(run.command, self._project.copy(draft, run.command))
        self._run, self._directory, self._display = run, directory, display
        self._resumption = Resumption(run, directory, display.note, trust)
        self._file_times = {} if files else keep_file_times(draft, version, cluster.file_times)
        self._cluster = self._admit(cluster, version, draft, plan, keep_log=keep_log)
        self._recorded = directory.known_cluster()
        """What the disk has of it. The cross-check may have added a doubt since."""
        hidden = replace_project(directory.project, draft, map(directory.replica, directory.replica_names()))
        if hidden and not files and cluster.versions[:1] == [version]:
            display.note(f"warning: {HIDDEN_CHANGED % hidden}")
        self._shared_port = ports.reserve(plan.front)
        self._front = plan.front
        self.configs = {f"r{c.replica}": c for c in sidecar_configs(run, plan, self._cluster, directory, self._project)}
        self._paths = layout.resolved_paths(run, self._project)
        self.children = {name: self._child(name, config) for name, config in self.configs.items()}
        self.changes = Changes(self)
        self.info = RunInfo(
            os.getpid(), self._cluster.cluster, f"http://{HOST}:{plan.front}", f"http://{HOST}:{plan.admin}"
        )
        self._prepare_to_run()

    def _prepare_to_run(self) -> None:
        self._told: dict[str, dict[str, Any]] = {}
        self._heard: dict[str, int | None] = {}
        self._waiting: list[Callable[[], None]] = []
        self._asked = asyncio.Event()
        self._group: asyncio.TaskGroup
        self._supervising: set[asyncio.Task[None]] = set()
        self._seeing_off: set[asyncio.Task[None]] = set()
        self._clients: Waiting
        self._stop = asyncio.Event()
        self._stop_now = asyncio.Event()
        self._warned_of_stop = False
        self._was_ready = False
        self._failure: OutliveError | None = None

    def _admit(
        self, cluster: ClusterInfo, version: Version, draft: Path, plan: PortPlan, *, keep_log: bool
    ) -> ClusterInfo:
        """Return the cluster with this version on record, and tell the user which data it goes on with."""
        run, directory, note = self._run, self._directory, self._display.note
        ignored, contract = run.snapshot.ignore, run.state == "contract"
        if risk := directory.judge_settings(cluster, run.http.key_scope, contract=contract, keep_log=keep_log):
            note(f"warning: {risk}")
        if not cluster.versions:
            start = f"with a copy of {run.files}" if run.files else "with an empty log"
            note(f"a new cluster begins {start}, and keeps its data in {directory.path}")
        if self._project.whole and cluster.versions:
            if cluster.versions[0].files != version.files:
                note(f"{cluster.versions[0].change_to(version)}: {NOT_TAKEN}")
            return cluster
        keep_log |= bool(run.files)  # by files, nothing that was answered is executed again
        if not run.files:
            cluster = self._resumption.prepare(cluster, version, keep_log=keep_log)
        if keep_log and not run.files:  # also if it is on record: its service may not have come up the first time
            self._resumption.check_kept_log(cluster, version, self._draft_configs(cluster, version, draft, plan))
        admission = Admission(directory)
        cluster = admission.admit(cluster, version, keep_log=keep_log, ignored=ignored, contract=contract)
        if cluster.left_at is not None:
            lacks = f"whatever was written in {directory.path.parent} since, or in another before-N"
            note(f"this data was left at a deploy, and lacks {lacks}")
        if admission.is_rollback:
            note("this version goes on from its own last snapshot; the one in between took no write")
        elif admission.kept is not None:
            note(f"another version goes on; the one before can be run with --data-dir {admission.kept}")
        if admission.kept_earlier is not None:
            note(f"that one took no write; the last that did can be run with --data-dir {admission.kept_earlier}")
        for warning in admission.warnings:
            note(f"warning: {warning}")
        return cluster

    def _draft_configs(
        self, cluster: ClusterInfo, version: Version, draft: Path, plan: PortPlan
    ) -> dict[int, SidecarConfig]:
        """Return each replica's settings for a version that is not admitted yet, and has its files in `draft`."""
        replace = msgspec.structs.replace
        configs = sidecar_configs(self._run, plan, replace(cluster, versions=[version]), self._directory, self._project)
        return {one.replica: replace(one, app=replace(one.app, template=str(draft))) for one in configs}

    async def run(self) -> int:
        """Run until stopped; returns the exit code. Raises OutliveError if a first service never comes up."""
        server = HttpServer(Control(self))
        self._shared_port.setblocking(False)  # see `config.shared_queue`
        self._shared_port.listen(limits.WAITING_CLIENTS_MAX)
        self._clients = Waiting(f"{HOST}:{self._front}", self._shared_port, http=self._run.protocol == "http")
        try:
            await server.listen(self.info.admin_url.removeprefix("http://"))
            asyncio.get_running_loop().add_signal_handler(signal.SIGINT, self._on_ctrl_c)
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, self.stop)
            if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # as under nohup
                # Not `stop`: a terminal that closes may send it twice, and the second would cut the drain short.
                asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, self._stop.set)
            self._directory.publish(self.info)
            self._display.banner(self.info, self.rows())
            async with asyncio.TaskGroup() as group:
                self._group = group
                for child in self.children.values():
                    self._supervise(child)
                watch = group.create_task(self._watch())
                code = await self._until_ended()
                watch.cancel()
            self._display.update(self.rows())
        finally:
            server.close()
            self._directory.release()
            self._clients.close()
        if self._failure is not None:
            raise self._failure
        return code

    def stop(self) -> None:
        """Drain; when draining already, kill what is left."""
        (self._stop_now if self._stop.is_set() else self._stop).set()

    def _on_ctrl_c(self) -> None:
        """Warn once if a stop would lose state. SIGTERM can't wait for an answer: a kill would follow it."""
        if self._warned_of_stop or self._stop.is_set() or not snapshots_may_lack_state(self.rows()):
            self.stop()
        else:
            self._warned_of_stop = True
            self._display.note(STOP_LOSES_STATE)

    def rows(self) -> list[dict[str, Any]]:
        """What is known of each replica: its sidecar's own status, corrected by what the supervisor knows better."""
        return [self._row(name, child) for name, child in self.children.items()]

    def status(self) -> dict[str, Any]:
        """The whole cluster."""
        return {
            "cluster": self.info.cluster,
            "url": self.info.url,
            "admin_url": self.info.admin_url,
            "pid": self.info.pid,
            "data_dir": str(self._directory.path),
            "replicas": self.rows(),
        }

    def when_fresh(self, then: Callable[[], None]) -> None:
        """Call `then` once every sidecar has been asked anew."""
        self._waiting.append(then)
        self._asked.set()

    # --- members that come and go (see `changes.Run`) -----------------------------------------------------------------

    def expect(self, number: int) -> SidecarConfig:
        """Put a newcomer on record, and return its settings. Raises Misuse or StorageBroken."""
        if self._stop.is_set():
            raise Misuse("the run is stopping, so no replica was added", "add it once the cluster runs again")
        if layout.resolved_paths(self._run, self._project) != self._paths:
            what = "a path of the service leads elsewhere than at the start, so a new replica would run other code"
            raise Misuse(what, "put the link or the editable package back as it was, or restart the run")
        peers = {key: address for config in self.configs.values() for key, address in config.peers.items()}
        self._directory.vacate(f"r{number}")
        each = ports.for_newcomer(self._run, number, (split_address(peer)[1] for peer in peers.values()))
        try:
            config = sidecar_config(
                self._run,
                number,
                each,
                self._front,
                peers | {str(number): f"{HOST}:{each.peer}"},
                self._cluster,
                self._directory,
                self._project,
            )
            self._record([*self._cluster.members, number])
        except OSError as error:
            what = f"no replica was added: {error.strerror} - {self._directory.path}"
            raise StorageBroken(what, "check the disk, then add it again") from error
        return config

    def welcome(self, config: SidecarConfig) -> None:
        """Start a newcomer, unless it runs. If a drain has begun meanwhile, the next run starts it."""
        name = f"r{config.replica}"
        if name not in self.children and not self._stop.is_set():
            self.configs[name] = config
            self.children[name] = self._child(name, config)
            self._supervise(self.children[name])

    def dismiss(self, name: str) -> None:
        """Take a replica off the record, and end it if it runs."""
        members = [number for number in self._cluster.members if f"r{number}" != name]
        self._cluster = msgspec.structs.replace(self._cluster, members=members)
        with contextlib.suppress(OSError):  # it has left all the same, and the next poll tries again
            self._record(members)
        self.configs.pop(name, None)
        self._told.pop(name, None)
        child = self.children.pop(name, None)
        if child is not None:
            self._seeing_off.add(task := self._group.create_task(_see_off(child)))
            task.add_done_callback(self._seeing_off.discard)

    def _record(self, members: list[int]) -> None:
        now = msgspec.structs.replace(self._cluster, members=sorted(members))
        self._directory.remember(now)
        self._cluster = self._recorded = now

    def _supervise(self, child: Child) -> None:
        task = self._group.create_task(child.supervise())
        self._supervising.add(task)
        task.add_done_callback(self._supervising.discard)

    def _child(self, name: str, config: SidecarConfig) -> Child:
        file = self._directory.replica(name) / "sidecar.toml"
        try:
            replace_file(file, dump(config).encode())  # the next run's cross-check needs it, however this one ends
        except OSError:  # a full disk has no room for a second file, and must not keep all replicas from starting
            file.write_text(dump(config))
        return Child(name, file, self._display, self._shared_port.fileno(), lambda: self._has_run(config.replica))

    def _has_run(self, number: int) -> bool:
        return self._cluster.has_run(number) or f"r{number}" in self._heard

    def _row(self, name: str, child: Child) -> dict[str, Any]:
        config = self.configs[name]
        known: dict[str, Any] = dict.fromkeys(("role", "leader", "applied", "lag", "digest", "app_pid"))
        told = self._told.get(name, {})
        if told.get("sidecar_pid", child.pid) != child.pid:  # the words of a sidecar that has died since
            told = {}
        row = known | {"state": "starting"} | told
        row |= {
            "name": name,
            "client_url": f"http://{config.client}",
            "admin_url": f"http://{config.admin}",
            "app_url": f"http://{config.app.address}",
            "sidecar_pid": child.pid,
            "starts": child.restarts + 1,
            "keeps_failing": child.failures >= FAILURES_NAMED and child.state != "stopped",
            "foreign_files": [] if config.files else layout.foreign_files(self._directory.replica(name)),
            "differed": self._resumption.differed.get(name, ""),
            "unchecked": self._resumption.unchecked,
            "replays_other_version": self._resumption.replays_other_version,
        }
        if child.state != "running":
            row |= {"state": child.state, "role": None, "app_pid": None, "lost_directory": child.lost_directory}
            row["refused_to_start"] = child.state == "stopped" and child.exit_code in FINAL_CODES
        elif child.paused:
            row = {key: value for key, value in row.items() if key not in SOON_OUTDATED}
            row |= {"state": "paused", "role": None}  # others may lead by now
        return row

    async def _until_ended(self) -> int:
        await _first(self._stop.wait(), self._all_ended())
        if not self._stop.is_set():
            return max(child.exit_code or 0 for child in self.children.values())
        self._display.note("draining")
        self._clients.close()
        for child in self.children.values():
            child.drain()
        await _first(self._stop_now.wait(), asyncio.sleep(limits.DRAIN_SECONDS_MAX), self._all_ended())
        left = [child for child in self.children.values() if child.pid is not None]
        for child in left:
            child.kill("both")
        return 1 if left else 0

    async def _all_ended(self) -> None:
        while self._supervising:
            await asyncio.wait(self._supervising)

    async def _watch(self) -> None:
        """Ask all sidecars, at least every STATUS_POLL_SECONDS, and at once when somebody waits for news."""
        pool = ThreadPoolExecutor(max_workers=limits.REPLICAS_MAX)
        try:
            while True:
                self._asked.clear()
                waiting, self._waiting = self._waiting, []
                await asyncio.gather(*(self._ask(pool, child) for child in tuple(self.children.values())))
                self._display.update(self.rows())
                if not self._stop.is_set():
                    await self._clients.look(ready=any(row["state"] == "ready" for row in self.rows()))
                self._record_news()
                self._stop_if_hopeless()
                for then in waiting:
                    then()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(limits.STATUS_POLL_SECONDS):
                        await self._asked.wait()
        finally:
            pool.shutdown(wait=False, cancel_futures=True)

    def _stop_if_hopeless(self) -> None:
        """Each copy has its own copy of the code, so no mend reaches this run. One that has data goes on trying."""
        rows = self.rows()
        self._was_ready |= any(row["state"] == "ready" for row in rows)
        if not (self._was_ready or self._stop.is_set()) and all(map(_fails_from_the_start, rows)):
            why, _, hint = rows[0]["why_not_up"].partition(" - ")
            self._failure = OutliveError(f"the service did not come up in {FIRST_STARTS_MAX} starts: {why}", hint)
            self._stop.set()

    def _record_news(self) -> None:
        """Write down what the next run has to know."""
        rows, before = self.rows(), self._cluster
        founded = before.founded or self._heard.keys() >= self.children.keys()
        joined = [number for number in before.members if number not in before.founders and self._has_run(number)]
        all_ready = all(row["state"] == "ready" for row in rows)  # only then has each had its restore
        doubted = any(row.get("log_kept") for row in rows) or (before.snapshots_doubted and not all_ready)
        migrated = before.may_have_migrated or any(map(_may_have_migrated, rows))
        now = msgspec.structs.replace(
            before, founded=founded, joined=joined, snapshots_doubted=doubted, may_have_migrated=migrated
        )
        now = msgspec.structs.replace(now, file_times=self._file_times)
        if any(row["state"] == "ready" for row in rows):
            run = self._run
            now = msgspec.structs.replace(now, contract=run.state == "contract", key_scope=run.http.key_scope)
            now = msgspec.structs.replace(now, restore_settings=restore_settings(run))
        if now != self._recorded:
            try:
                self._directory.remember(now)
                self._cluster = self._recorded = now
            except OSError as error:  # a full disk must not end the run; the next poll tries again
                self._display.note(f"can't write to {self._directory.path}: {error.strerror}")

    async def _ask(self, pool: ThreadPoolExecutor, child: Child) -> None:
        name = child.name
        config = self.configs.get(name)
        if child.paused or child.state != "running" or config is None:  # it may have been removed just now
            return
        url = f"http://{config.admin}/status"
        try:
            self._told[name] = await asyncio.get_running_loop().run_in_executor(pool, client.ask, url)
            self._heard[name] = child.pid
            if self._told[name].get("state") == "ready":
                child.failures = 0
        except OutliveError:
            silent = "draining" if self._stop.is_set() else "silent"
            # `outlive stop` goes by this, and must not lose its guard because the machine is busy.
            kept = {"snapshots_suspected": self._told.get(name, {}).get("snapshots_suspected", False)}
            self._told[name] = kept | {"state": silent if self._heard.get(name) == child.pid else "starting"}


def _fails_from_the_start(row: dict[str, Any]) -> bool:
    has_data = row["applied"] or row["lag"] or row.get("confirmed")
    return bool(row.get("why_not_up")) and row["restarts"] >= FIRST_STARTS_MAX and not has_data


def _may_have_migrated(row: dict[str, Any]) -> bool:
    """Say whether a copy may serve with another state than its snapshot's.

    Nobody reads that back without drills, nor where a `contract` service goes on from its own.
    """
    drill = (row.get("snapshots") or {}).get("drill", {})
    unread = drill.get("result") == "off" or (drill and row["state_mode"] == "contract")
    return row["state"] == "ready" and bool(row.get("may_lack") or row.get("rolled_back") or unread)


def sidecar_configs(
    run: RunConfig, plan: PortPlan, cluster: ClusterInfo, directory: RunDirectory, project: Project
) -> list[SidecarConfig]:
    """The settings of every sidecar of a run; makes the replicas' directories."""
    peers = {str(number): f"{HOST}:{each.peer}" for number, each in plan.replicas.items()}
    return [
        sidecar_config(run, number, each, plan.front, peers, cluster, directory, project)
        for number, each in plan.replicas.items()
    ]


def sidecar_config(
    run: RunConfig,
    number: int,
    each: ReplicaPorts,
    front: int,
    peers: dict[str, str],
    cluster: ClusterInfo,
    directory: RunDirectory,
    project: Project,
) -> SidecarConfig:
    """The settings of one sidecar; makes its directory."""
    home = directory.replica(f"r{number}")
    home.mkdir(parents=True, exist_ok=True)
    seen = HOME if may_mount() else home
    return layout.sidecar_config(
        run,
        layout.Layout(home, seen, project, directory.project, may_mount=may_mount()),
        each.app,
        f"{HOST}:{each.gate}",
        cluster=cluster.cluster,
        replica=number,
        peers=peers,
        # Once a founder has left, the rest must not found anything: they would count as a cluster of their own.
        founders=cluster.founders if all(str(founder) in peers for founder in cluster.founders) else [],
        epoch=cluster.epoch,
        version=next((version.digest for version in cluster.versions), ""),
        client=f"{HOST}:{each.client}",
        shared=f"{HOST}:{front}",
        admin=f"{HOST}:{each.admin}",
    )


def claim_files(run: RunConfig, directory: RunDirectory) -> int | None:
    """Keep other runs from the directory that is replicated, if one is; refuse it if it can't be copied."""
    own = files_directory(run)
    if own is None:
        return None
    if not any(matching(directory.path, "r*/data/files/place")):  # else there is an image, and it is not read again
        refuse_without_room(own, directory.path, run.replicas)
    return claim(own)


async def _see_off(child: Child) -> None:
    """Drain a replica that is a member no more; kill what is left of it in the end."""
    child.drain()
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(limits.DRAIN_SECONDS_MAX):
            while child.pid is not None:
                await asyncio.sleep(limits.SWEEP_SECONDS)
    if child.pid is not None:
        child.kill("both")


async def _first(*waits: Coroutine[Any, Any, object]) -> None:
    """Return when one of `waits` has; the others are given up."""
    tasks = [asyncio.create_task(wait) for wait in waits]
    await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in tasks:
        task.cancel()
