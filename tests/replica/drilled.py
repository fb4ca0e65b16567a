"""A small service with an export, and a drill of it."""

import asyncio
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.replica.parts import MemoryOrdering, Process, Request, TinyService, batch_of, command, http
from tests.storage.made import CLUSTER, made

from outlive.ordering import Delivered
from outlive.protocols.fields import HttpLimits
from outlive.replica.drill_verdict import DrillReport, carry_out
from outlive.replica.drivers import HttpDriver, StateDriver
from outlive.replica.majority import MajorityOptions
from outlive.replica.options import CopyOptions
from outlive.replica.samples import Samples
from outlive.replica.stand_in import ALONE, StandIn
from outlive.replica.starter import StateMode
from outlive.storage.snapshot_file import Snapshot
from outlive.storage.snapshots import SnapshotStore

START, END = 3, 70
"""Slots of one command each; more than are handed out at a time."""
ALL = list(range(1, END + 1))


class Notes(TinyService):
    """A service whose state is a JSON document of notes; each test bends it in one way."""

    def __init__(self) -> None:
        super().__init__()
        self.answer = self.serve
        self.notes: list[Any] = []
        self.note: Callable[[bytes], Any] = lambda body: int(body)
        self.given: Callable[[], Any] = lambda: {"notes": self.notes}
        self.status = 200

    async def start(self) -> None:
        self.notes = []
        await super().start()

    async def serve(self, request: Request, writer: asyncio.StreamWriter) -> None:
        method, *_ = request.line.split()
        if method == "POST":
            self.notes.append(self.note(request.body))
        elif method == "PUT" and self.status == 200:
            self.notes = json.loads(request.body)["notes"]
        writer.write(http(json.dumps(self.given()).encode() if method == "GET" else b"", self.status))

    def fail_late_at(self, number: int) -> None:
        """Answer this note with 500, once it is kept."""

        async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
            if request.body == b"%d" % number:
                self.notes.append(number)
                writer.write(http(b"", 500))
            else:
                await self.serve(request, writer)

        self.answer = answer


class Drilled:
    """A drill of `service`, from a state at START to that of a living copy at END, which holds `more` than notes."""

    def __init__(self, directory: Path) -> None:
        self.service = Notes()
        self.process = Process(self.service)
        self.driver: StateDriver = HttpDriver(self.service.address, "/snapshot", "/snapshot")
        self.ordering = MemoryOrdering([batch_of(command(number)) for number in range(1, END + 1)])
        self.store = SnapshotStore(directory / "given", CLUSTER)
        self.work = directory / "work"
        self.more: Callable[[list[Any]], dict[str, Any]] = lambda notes: {}
        self.errors: dict[int, int] = {}
        self.mode: StateMode = "volatile"
        self.majority = MajorityOptions(noise=("X-Request-Id",))
        self.sessions: list[bytes] = []
        """The table of the later snapshot, in slices."""

    def log(self) -> list[Delivered]:
        log: list[Delivered] = []
        while part := self.ordering.entries(log[-1].point if log else START):
            log += part
        return log

    def snapshot(self, slot: int, notes: list[Any]) -> Snapshot:
        sessions = self.sessions if slot == END else []
        return made(self.store, slot, json.dumps({"notes": notes} | self.more(notes)).encode(), sessions)

    def stand_in(self, work: Path, ignored: tuple[str, ...] = ()) -> StandIn:
        address = self.service.address
        options = CopyOptions(CLUSTER, ALONE, address, work, HttpLimits(), self.mode, majority=self.majority)
        return StandIn(work, self.process, self.driver, Samples(address, ignored), options, ignored)

    async def report(self, end: list[Any], *ignored: str) -> DrillReport:
        work = self.work / str(len(self.process.lives))
        self.store = SnapshotStore(work / "given", CLUSTER)
        stand_in = self.stand_in(work, ignored)
        start = self.snapshot(START, [1, 2, 3])
        return await carry_out(stand_in, start, self.snapshot(END, end), self.log(), self.errors)
