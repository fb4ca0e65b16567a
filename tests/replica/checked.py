"""A small shop and a log of its writes, for tests of the cross-check."""

import asyncio
import itertools
import json
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import msgspec
from tests.replica.parts import Process, Request, TinyService, batch_of, command, http
from tests.storage.made import CLUSTER, made

from outlive.ordering import Delivered
from outlive.protocols.fields import HttpLimits
from outlive.replica.cross_check import (
    cross_check,
)
from outlive.replica.drill_verdict import DrillReport
from outlive.replica.drivers import HttpDriver
from outlive.replica.options import CopyOptions
from outlive.replica.samples import Samples
from outlive.replica.sessions import SessionTable
from outlive.replica.stand_in import ALONE, StandIn
from outlive.storage.snapshot_file import Snapshot
from outlive.storage.snapshots import SnapshotStore
from outlive.types import Outcome


class Shop(TinyService):
    """Orders with ids, which are liked. Its export has sorted keys, and none of those that it `forgets`."""

    def __init__(self) -> None:
        super().__init__()
        self.answer = self.serve
        self.forgets: tuple[str, ...] = ()
        self.clock: Iterator[int] = itertools.repeat(0)
        self.body_bytes_max = 1000
        self.state: dict[str, Any] = {}

    async def start(self) -> None:
        self.empty()
        await super().start()

    def empty(self) -> None:
        self.state = {"orders": [], "last_id": 0, "likes": 0, "used": []}

    async def serve(self, request: Request, writer: asyncio.StreamWriter) -> None:
        writer.write(http(*self.execute(request.line, request.body)))

    def execute(self, line: str, body: bytes = b"") -> tuple[bytes, int, bytes]:
        state, said, status, fields = self.state, None, 200, b""
        match line.split()[:2]:
            case "GET", "/snapshot":
                said = json.loads(json.dumps({k: v for k, v in state.items() if k not in self.forgets}, sort_keys=True))
            case "PUT", "/snapshot" if body == b"broken" or len(body) > self.body_bytes_max:
                status = 500
            case "PUT", "/snapshot":
                state.update(json.loads(body))
            case "POST", "/orders":
                state["last_id"] += 1
                state["orders"].append({"what": body.decode(), "id": state["last_id"]})
            case "POST", path if path.startswith("/coupons/"):
                status = 409 if path in state["used"] else 200
                state["used"].append(path)
            case "POST", "/passes":
                state["last_id"] += 1
                said, fields = state["last_id"], b"Expires: %d\r\n" % next(self.clock)
            case "POST", "/tickets":
                state["last_id"] += 1
                fields = b"Location: /tickets/%d\r\n" % state["last_id"]
            case "GET", "/offer" if state["likes"]:
                status, said = 404, next(self.clock)
            case "POST", "/refused":
                status = 404
            case "POST", "/unlike":
                status, state["likes"] = 200 if state["likes"] else 500, 0
            case "POST", path:
                status = 503 if path == "/busy" else 200
                state["likes"] += 1
            case "GET", "/orders":
                said = [state["orders"], next(self.clock)]
            case "GET", "/orders/2":
                said = state["likes"]
        return json.dumps(said).encode(), status, fields


class Checked:
    """A log of two orders, two likes and a request that was refused; then a snapshot, and one more order."""

    WRITES = (b"/orders", b"/orders", b"/orders/1/like", b"/orders/2/like?twice", b"/refused", b"/orders")

    def __init__(self, directory: Path, writes: Sequence[bytes] = WRITES, refused: int = 5) -> None:
        self.shop, self.directory, sessions = Shop(), directory, SessionTable()
        self.process, self.errors = Process(self.shop), dict[int, int]()
        head = b"POST %b HTTP/1.1\r\nHost: shop\r\nCookie: me\r\nIf-None-Match: *\r\nContent-Length: 1\r\n"
        commands = [msgspec.structs.replace(command(n), head=head % path) for n, path in enumerate(writes, 1)]
        for index, one in enumerate(commands[:-1], 1):
            sessions.store(index, one, Outcome(400 if index == refused else 200, b"", b""))
        self.log = [Delivered(index, index, batch_of(one)) for index, one in enumerate(commands, 1)]
        self.store = SnapshotStore(directory / "given", CLUSTER)
        self._executed, self._sessions = commands[:-1], sessions

    def snapshot(self) -> Snapshot:
        """As a living copy would have taken it."""
        living = Shop()
        living.empty()
        living.forgets = self.shop.forgets
        for one in self._executed:
            living.execute(one.head.decode(), one.body)
        return made(self.store, len(self._executed), living.execute("GET /snapshot")[0], self._sessions.dump())

    async def report(
        self, *ignored: str, start: Snapshot | None = None, later: Snapshot | None = None, end: Snapshot | None = None
    ) -> DrillReport:
        log = self.log[start.slot if start else 0 :]
        return await cross_check(self.stand_in(*ignored), start, end or self.snapshot(), log, self.errors, later)

    def stand_in(self, *ignored: str) -> StandIn:
        address, work = self.shop.address, self.directory / str(len(self.process.lives))
        driver, samples = HttpDriver(address, "/snapshot", "/snapshot"), Samples(address, ignored)
        return StandIn(
            work, self.process, driver, samples, CopyOptions(CLUSTER, ALONE, address, work, HttpLimits()), ignored
        )
