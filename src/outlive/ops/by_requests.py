"""A service that every copy executes: the rooms of one replica, and what operators are told of them."""

import asyncio
import socket
from collections.abc import Callable, Coroutine
from typing import Any

from outlive import limits
from outlive.addresses import is_loopback, split_address
from outlive.config import SidecarConfig
from outlive.intercept.connection import Respond
from outlive.ops import compose
from outlive.ops.deadletters import DeadLetters
from outlive.ops.drill import why_not
from outlive.ops.progress import Work, obstacle, work_of
from outlive.ordering.embedded import EmbeddedOrdering
from outlive.protocols.requests import Request
from outlive.replica.service import ChildService
from outlive.transport import Transport

CLIENTS_FIRST_SECONDS = limits.LAST_CHECKPOINT_SECONDS_MAX - 2
"""For so long a drain waits for clients. Then it takes the last checkpoint, whoever is still there."""
CLIENTS_CUT_SECONDS = limits.LAST_CHECKPOINT_SECONDS_MAX + 0.5
"""Then the last connections are cut, well before the sidecar would be killed."""


class ByRequests:
    """See `Way`. `turned` is called when readiness may have changed, `observe` is given commit latencies."""

    def __init__(
        self,
        config: SidecarConfig,
        ordering: EmbeddedOrdering,
        mesh: Transport,
        descriptors: int,
        turned: Callable[[], None],
        observe: Callable[[float], None],
    ) -> None:
        self._config = config
        self._ordering = ordering
        shares = compose.shares(config, descriptors)
        self._copy = compose.copy(config, ordering, mesh, shares, observe)
        self._copy.recovery.on_ready = lambda ready: turned()
        self._front = compose.front(config, self._copy.desk, shares)
        local = is_loopback(split_address(config.admin)[0])
        self._dead_letters = DeadLetters(self._copy, local=local)

    @property
    def ready(self) -> bool:
        """Whether this copy may serve clients."""
        return self._copy.recovery.ready

    @property
    def state(self) -> str:
        """Where this copy stands."""
        return self._copy.recovery.state

    async def open(self) -> None:
        """Open this replica's own front."""
        await self._front.listen(self._config.client)

    async def share(self, address: str, queue: socket.socket | None) -> str:
        """Let clients come by the front that ready replicas share."""
        return await self._front.listen(address, reuse_port=True, queue=queue)

    def leave(self, address: str) -> None:
        """Take no more clients there."""
        self._front.leave(address)

    def duties(self) -> list[Coroutine[Any, Any, None]]:
        """Return what goes on until the end."""
        return self._copy.duties()

    def handle(self, request: Request, respond: Respond) -> None:
        """Answer a request about dead letters."""
        self._dead_letters.handle(request, respond)

    def give_up(self) -> None:
        """Answer those who wait for the order: it goes on without this replica."""
        self._copy.desk.give_up()

    async def drain(self) -> None:
        """Answer the calls under way, and take a last checkpoint. A client that stalls costs neither."""
        late = asyncio.get_running_loop().time() + limits.LAST_CHECKPOINT_SECONDS_MAX
        self._ordering.hand_over()
        async with asyncio.TaskGroup() as tasks:
            clients = tasks.create_task(self._front.drain(CLIENTS_CUT_SECONDS))
            await asyncio.wait([clients], timeout=CLIENTS_FIRST_SECONDS)
            self._copy.desk.close()
            await self._rest_until(late)
            await asyncio.wait([clients], timeout=late - asyncio.get_running_loop().time())
            self._copy.desk.give_up()  # a 504 with the request id tells more than a connection that is cut

    async def _rest_until(self, late: float) -> None:
        try:
            async with asyncio.timeout_at(late):
                await self._copy.rest()
        except TimeoutError:
            if self._copy.checkpoints is not None:
                self._copy.checkpoints.give_up_last(self._ordering.last_index)

    async def close(self) -> None:
        """Cut what is left."""
        self._front.close()
        await self._copy.close()

    # --- what operators are told -------------------------------------------------------------------------------------

    def work(self) -> Work | None:
        """Return the long work that is under way, if any."""
        copy, recovery = self._copy, self._copy.recovery
        replays = recovery.state in ("replaying", "lagging")  # else it waits for its service
        behind, why = recovery.lag if replays else 0, obstacle(copy.applier, copy.lane)
        return work_of(copy.transfer, copy.applier.applied, behind, serves=recovery.ready, waits_for=why)

    def status(self) -> dict[str, Any]:
        """Return what /status tells of this copy."""
        copy, server, letters = self._copy, self._front.statistics(), self._dead_letters.summary()
        several_workers = isinstance(copy.service, ChildService) and copy.service.several_workers
        return {
            "applied": copy.applier.applied,
            "confirmed": copy.majority.agreement.confirmed,
            "digest": copy.applier.known_digest.hex() or None,
            "parted": len(copy.majority.histories.parted | copy.majority.logs.parted),
            "log_kept": bool(copy.snapshot_doubt),
            "log_kept_why": copy.snapshot_doubt,
            "lag": copy.recovery.lag,
            "state_mode": self._config.state,
            "answers": self._config.answers,
            "app_pid": copy.service.pid,
            "restarts": copy.service.restarts,
            "catch_ups": copy.recovery.catch_ups,
            "keeps_restarting": isinstance(copy.service, ChildService) and copy.service.keeps_restarting,
            "several_workers": several_workers and self._config.state != "directory",
            "why_not_up": copy.why_not_up,
            "may_lack": copy.unconfirmed,
            "migrated": copy.has_migrated,
            "rolled_back": copy.rolled_back,
            "may_be_lost": copy.majority.may_be_lost,
            "why_not_recorded": copy.majority.why_not_recorded,
            "first_left_out": copy.majority.first_left_out,
            "outvoted": copy.recovery.recheck.warning if copy.recovery.recheck else "",
            "wrong_after_restore": copy.recovery.suspicion,
            "answers_all_reads": copy.one_copy.answers_all,
            "why_rebuilt": copy.recovery.why_rebuilt,
            "single_use": copy.lane.single_use,
            "connections": server.connections,
            "refused": server.refused,
            **letters,
            "snapshots_suspected": letters["snapshots_suspected"] or copy.may_hold_more,
            **copy.desk.statistics()._asdict(),
            "snapshots": self._saved(),
        }

    def _saved(self) -> dict[str, Any] | None:
        """What /status tells of snapshots."""
        checkpoints, transfer = self._copy.checkpoints, self._copy.transfer
        if checkpoints is None or transfer is None:
            return None
        told = {**checkpoints.statistics()._asdict(), **transfer.statistics()._asdict()}
        return told | {"drill": self._drilled()}

    def _drilled(self) -> dict[str, Any]:
        """What /status tells of restore drills."""
        if self._copy.drill is None:
            return {"result": "off", "why": why_not(self._config)}
        return self._copy.drill.statistics()._asdict()
