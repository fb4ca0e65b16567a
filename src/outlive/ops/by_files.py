"""A service that one replica executes, and whose files the others get: the rooms of one replica."""

import asyncio
import resource
import socket
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

from outlive import limits
from outlive.addresses import split_address
from outlive.config import FilesConfig, SidecarConfig
from outlive.files.copy import FilesCopy, FilesOptions
from outlive.files.executor import Places
from outlive.files.front import FilesFront
from outlive.files.isolation import Isolation
from outlive.files.leaving import Leaving
from outlive.files.reach import Reach
from outlive.files.strays import LeftFiles
from outlive.intercept.connection import Respond
from outlive.ops import compose
from outlive.ops.hatch import Hatch
from outlive.ops.mounts import mount_points
from outlive.ops.progress import Work, work_of
from outlive.ops.project import own_words, with_port
from outlive.ordering.embedded import EmbeddedOrdering
from outlive.protocols.problems import problem
from outlive.protocols.requests import Request
from outlive.replica.processes import processes_of
from outlive.replica.wiring import MeshChannel
from outlive.transport import Channel, Transport
from outlive.types import ReplicaId

USUAL_LAG = 16
"""Updates that a follower may be behind under load."""
NO_LETTERS = problem(404, "no_such_letter", "A service replicated by its files has no dead letters", "see /status")


class ByFiles:
    """See `Way`. `turned` is called when readiness may have changed."""

    def __init__(
        self,
        config: SidecarConfig,
        files: FilesConfig,
        ordering: EmbeddedOrdering,
        mesh: Transport,
        turned: Callable[[], None],
        has_majority: Callable[[], bool],
    ) -> None:
        self._config = config
        self._files = files
        self._ordering = ordering
        data_dir = Path(config.data_dir)
        processes = processes_of(data_dir)
        self._service = compose.service(config, processes)
        other_path = files.own if config.app.protected else files.shown or files.mounted
        shown = Path(other_path) if other_path else None
        own, work, address = Path(files.own), Path(files.work), split_address(config.app.address)
        places = Places(own, work, address, files.gate, shown, bool(files.shown), files.links, mount_points(config))
        me = ReplicaId(config.replica)
        scope = tuple(config.http.key_scope)
        options = FilesOptions(
            config.cluster, me, data_dir, places, files.protocol == "http", scope, files.own_is_shared
        )
        self._copy = copy = FilesCopy(ordering, mesh, self._service, processes, options)
        copy.on_turn = turned
        self._left = LeftFiles(config.app.place, config.app.template)
        self._leaving = Leaving(MeshChannel(mesh, Channel.LEAVING), lambda: copy.mirror.reign.began)
        copy.holds_requests = self._leaving.holds_requests
        mesh.subscribe(Channel.LEAVING, self._leaving.on_message)
        self._reach = Reach(lambda: copy.mirror.reign, copy.welcome)
        home, root = work.parent, Path(files.project).absolute()
        place = files.shown or config.app.place or str(root)
        self._hatch = Hatch(
            data_dir, copy.errands, lambda words: with_port(own_words(words, home, root, place), config.app.address)
        )
        # A client takes two descriptors, and two peers may bring as many. A quarter is left for the files.
        clients = min(config.http.connections_max, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 8)
        self._front, self._peer_front = FilesFront(copy.client_door, clients), FilesFront(copy.peer_door, 2 * clients)
        self._isolation = Isolation(has_majority, self._front.stop_waiting)
        copy.is_isolated = lambda: self._isolation.lasts

    @property
    def ready(self) -> bool:
        """Whether it is known here who executes the service."""
        return self._copy.leads_somewhere

    @property
    def state(self) -> str:
        """A rolling restart goes on at "ready", so that asks for more than `ready` does."""
        if self.ready and not self._copy.executor.caught_up:
            return "replaying"
        return "ready" if self.ready and self._reach.served else "starting"

    async def open(self) -> None:
        """Open this replica's own front, and the gate to which the others bring their clients."""
        await self._front.listen(self._config.client)
        await self._peer_front.listen(compose.at_host(self._files.gate, self._config.listen))

    async def share(self, address: str, queue: socket.socket | None) -> str:
        """Let clients come by the front that ready replicas share."""
        return await self._front.listen(address, reuse_port=True, queue=queue)

    def leave(self, address: str) -> None:
        """Take no more clients there."""
        self._front.leave(address)

    def duties(self) -> list[Coroutine[Any, Any, None]]:
        """Return what goes on until the end."""
        walks = self._left.run(lambda: self._copy.executor.gate)
        return [self._copy.run(), self._hatch.run(), self._reach.run(), self._isolation.run(), walks]

    def handle(self, request: Request, respond: Respond) -> None:
        """Refuse: there are no dead letters."""
        respond(NO_LETTERS, b"", False)

    def give_up(self) -> None:
        """Cut the clients: the order goes on without this replica."""
        self._front.close()
        self._peer_front.close()

    async def drain(self) -> None:
        """Let clients get their answers, also those that peers have brought; then have another replica take over."""
        gate = self._copy.executor.gate
        brought = [] if gate is None else [self._leaving.quiesce(gate.answered, self._front.closed)]
        await self._leaving.finish(self._front.drain(limits.LAST_ANSWERS_SECONDS_MAX), *brought)
        await self._copy.executor.hand_over()
        await asyncio.sleep(limits.LAST_CHECKPOINT_QUIET_SECONDS)

    async def close(self) -> None:
        """Cut what is left; the service ends with the copy's duties."""
        self.give_up()
        await self._service.close()

    def work(self) -> Work | None:
        """Return the long work that is under way, if any."""
        behind = self._ordering.status().point_known - self._copy.mirror.point
        return work_of(self._copy.transfer, self._copy.mirror.point, behind if behind > USUAL_LAG else 0)

    def status(self) -> dict[str, Any]:
        """Return what /status tells of this replica."""
        mirror, service = self._copy.mirror, self._service
        return {
            "applied": mirror.index,
            "confirmed": mirror.index,
            "digest": None,
            "parted": len(self._copy.logs.parted),
            "log_kept": False,
            "lag": max(0, self._ordering.status().last_index - mirror.index),
            "state_mode": "files",
            "executes": self._copy.executor.gate is not None,
            "not_replicated": self._copy.executor.warnings.files + self._left.files if self._copy.executor.gate else [],
            "app_pid": service.pid,
            "restarts": service.restarts,
            "connections": len(self._front),
            "refused": {},
            "dead_letters": 0,
            "undecided": 0,
            "long_open": 0,
            "ends_later": False,
            "had_failed": False,
            "writes_refused": None,
            "snapshots_suspected": False,
            "omission_suspected": False,
            "snapshots": None,
            **dict.fromkeys(("in_flight", "sessions", "tunnels", "submitted", "proposed", "executed"), 0),
        }
