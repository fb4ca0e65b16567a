"""One seed of a service that is replicated by its files."""

import contextlib
from collections.abc import Iterator

from outlive.files.image import Image
from outlive.sim.altered import altered
from outlive.sim.checker import Operation
from outlive.sim.files import histories
from outlive.sim.files.clients import FilesClient
from outlive.sim.files.images import Images
from outlive.sim.files.platter import Platter
from outlive.sim.files.sidecar import FilesMachine
from outlive.sim.machine import Kit, Machine
from outlive.sim.swarm import Swarm
from outlive.sim.violation import require
from outlive.sim.world import World
from outlive.types import ReplicaId


class FilesWorld(World):
    """See `World`."""

    def __init__(self, swarm: Swarm, kit: Kit) -> None:
        self._history: list[Operation] = []
        self._images = Images(lambda: self.judge.last_index)
        super().__init__(swarm, kit._replace(machine=FilesMachine))
        self._platter = Platter(self._rng)
        own = self._directory / "own"
        own.mkdir()
        (own / "readme").write_text("mine")
        (self._directory / "empty").mkdir()

    def __enter__(self) -> FilesWorld:
        """Begin: the kernel is asked no more to bring an image to the disk."""
        super().__enter__()
        self._lasting.enter_context(contextlib.chdir(self._directory))  # its random name must not get into the log
        self._lasting.enter_context(altered(Image, {"settle": lambda image: self._platter.settle(image)}))
        return self

    def _new_machine(self, me: ReplicaId) -> Machine:
        machine = super()._new_machine(me)
        assert isinstance(machine, FilesMachine)
        machine.images, machine.platter = self._images, self._platter
        return machine

    def _new_client(
        self, name: int, calls: Iterator[bool], machines: dict[ReplicaId, Machine], think_ticks: int
    ) -> FilesClient:
        client = FilesClient(name, calls, machines, think_ticks, self._callers)
        client.history = self._history
        return client

    def _judge_end(self) -> None:
        self.judge.on_end({machine.me: machine.disk.image for machine in self._members()})
        lists = {machine.list_in_image() for machine in self._members() if isinstance(machine, FilesMachine)}
        require(len(lists) == 1, "images end equal", lists)
        kept = all((machine.directory / "files/image/readme").exists() for machine in self._members())
        require(kept, "the first files are kept")
        histories.judge(self._history, lists.pop())
