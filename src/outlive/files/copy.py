"""One replica of a service whose files are replicated: its image, the service if it is executed here, and two doors."""

import asyncio
import random
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

from outlive.addresses import split_address
from outlive.durable import remove_tree
from outlive.files.catch_up import CatchUp, reach
from outlive.files.door import Door
from outlive.files.errands import Errands
from outlive.files.executor import Executor, Me, Places
from outlive.files.first_image import FirstImage
from outlive.files.gate import Client, Gate, Guest, Passage, welcome_of
from outlive.files.http_door import HttpDoor
from outlive.files.keyed_gate import KeyedGate
from outlive.files.mirror import MIRROR_NAME, Mirror
from outlive.files.sums import Comparison
from outlive.ordering import Ordering
from outlive.replica.histories import Logs
from outlive.replica.notes import Electorate
from outlive.replica.other_log import refuse_if_outvoted
from outlive.replica.processes import Processes
from outlive.replica.service import Service
from outlive.replica.transfer import Transfer
from outlive.replica.wiring import MeshChannel
from outlive.storage.snapshots import DIRECTORY_NAME, SnapshotStore
from outlive.transport import Channel, Transport
from outlive.types import ReplicaId

NOWHERE = ("", Passage(("", 0)))
OUTVOTED = "outvoted"
CHANCE = random.SystemRandom()


class FilesOptions(NamedTuple):
    """What an operator decides about one replica."""

    cluster: str
    me: ReplicaId
    data: Path
    """Directory of the sidecar."""
    places: Places
    http: bool = True
    """Clients speak HTTP/1.1."""
    key_scope: tuple[str, ...] = ("Authorization",)
    """Fields that tell whose an `Idempotency-Key` is."""
    own_is_shared: bool = False
    """All replicas start from the very same directory."""


class FilesCopy:
    """One replica. It lives while `run` does."""

    def __init__(
        self,
        ordering: Ordering,
        mesh: Transport,
        service: Service,
        processes: Processes,
        options: FilesOptions,
        rng: random.Random = CHANCE,
    ) -> None:
        self.on_turn: Callable[[], None] = lambda: None
        """Told when somebody else may have come to execute the service."""
        self.is_isolated: Callable[[], bool] = lambda: False
        """Says whether no majority has answered for long."""
        self.holds_requests: Callable[[], bool] = lambda: False
        """Says whether the executor is leaving, so that new requests wait for the next."""
        self.welcome = welcome_of(options.cluster)
        self._ordering = ordering
        refuse_if_outvoted(options.data / OUTVOTED)
        self.mirror = mirror = Mirror(ordering, options.data / MIRROR_NAME, ordering.membership.origin)
        mirror.on_lead = self._follow_lead
        me = Me(options.me, rng.randbytes(16))
        own = None if options.own_is_shared else options.places.own
        self._first = FirstImage(options.me, own, options.data, ordering, mirror, MeshChannel(mesh, Channel.ANSWERS))
        self.executor = Executor(me, ordering, mirror, self._first, service, processes, options.places, self._open_gate)
        self.executor.on_open = lambda: self.on_turn()
        self.errands = Errands(mirror, self.executor)
        self.executor.no_room = self._no_room
        if not mirror.stored.base.slot:
            remove_tree(options.data / DIRECTORY_NAME)  # it may hold the image that was discarded
        store = SnapshotStore(options.data / DIRECTORY_NAME, options.cluster, asyncio.get_running_loop().time)
        channel = MeshChannel(mesh, Channel.STATE)
        self.transfer = Transfer(channel, store, ordering, lambda: reach(mirror, ordering), rng)
        mesh.subscribe(Channel.STATE, self.transfer.on_message)
        mesh.subscribe(Channel.ANSWERS, self._first.on_message)
        self._catch_up = CatchUp(options.cluster, ordering, mirror, store, self.transfer)
        self._catch_up.check_image = self.executor.find_missed
        self._comparison = Comparison(options.me, ordering, mirror, lambda: self.executor.gate is not None)
        self.executor.confirm_image = self._comparison.confirm
        self.logs = self._compare_logs(mesh, options)
        self._log_channel = MeshChannel(mesh, Channel.LOG)
        self._options = options
        self._passage = NOWHERE
        """To the gate of whoever executes the service, and that gate's address."""

    def _compare_logs(self, mesh: Transport, options: FilesOptions) -> Logs:
        """Logs differ if disks were set back. Each side would pass over the other's updates, and both would answer."""
        mirror, marker = self.mirror, options.data / OUTVOTED
        logs = Logs(options.me, lambda: Electorate(self._ordering.membership.voters), self.transfer.live, marker)
        mirror.on_slot = lambda: logs.record(mirror.point, mirror.history)
        mirror.on_slot()
        mesh.subscribe(Channel.LOG, logs.on_message)
        return logs

    async def run(self) -> None:
        """Execute the service when it is this replica's turn, and keep the image; ends by being cancelled."""
        parts = (self.mirror, self.executor, self.transfer, self._catch_up, self._comparison)
        tasks = [asyncio.create_task(part.run()) for part in parts]
        checks = self._first.check(), self.logs.run(self._log_channel), self.logs.end_if_split()
        tasks += map(asyncio.create_task, checks)
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
            for task in done:
                task.result()  # a TaskGroup would wrap what went wrong, and its exit code would be lost
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    @property
    def leads_somewhere(self) -> bool:
        """Whether a client who comes here is brought to the service."""
        return self.executor.gate is not None or self.mirror.reign.replica not in (0, self._options.me)

    def _no_room(self) -> bool:
        """Say whether so many disks are all but full that the others are no majority."""
        voters = self._ordering.membership.voters
        full = self.transfer.full() | (set() if self._ordering.writable else {self._options.me})
        return 2 * len(full.intersection(voters)) >= len(voters)

    def _follow_lead(self) -> None:
        """Leave any other gate than the new one: a replica that hangs does not end the connections of its clients."""
        if self._passage[0] != self.mirror.reign.gate:
            self._passage[1].close()
            self._passage = NOWHERE
        self.executor.turned.set()
        self.on_turn()

    def _open_gate(self) -> Gate:
        address = self._options.places.address
        gate = Gate(address)
        if self._options.http:
            scope = [name.lower().encode() for name in self._options.key_scope]
            gate = KeyedGate(address, lambda *request: self.mirror.image.keys.answer(*request), scope)
        gate.log_index = lambda: self.mirror.index
        gate.is_dying = self.executor.service.is_dying
        return gate

    def client_door(self) -> Door | HttpDoor:
        """Return a door for a client."""
        if self._options.http:
            return HttpDoor(self._bring_anywhere, self._no_room, self.holds_requests)
        return Door(self._bring_anywhere)

    def peer_door(self) -> Door:
        """Return a door for a client that another replica brings: it is not sent on."""
        return Door(partial(self._bring_here, guest=True), patience=0, welcome=self.welcome)

    async def _bring_here(self, client: asyncio.Transport, *, guest: bool = False) -> Client | None:
        return None if self.executor.gate is None else await self.executor.gate.take(client, guest=guest)

    async def _bring_anywhere(self, client: asyncio.Transport) -> Client | None:
        reign = self.mirror.reign
        if self.is_isolated() or self.holds_requests():
            return None
        if reign.replica == self._options.me or not reign.gate:
            return await self._bring_here(client)
        if self._passage[0] != reign.gate:
            self._passage = reign.gate, Passage(split_address(reign.gate), partial(Guest, self.welcome))
        return await self._passage[1].take(client)
