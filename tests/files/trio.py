"""Three replicas of a service by its files, in one process; the service and what it writes are real."""

import asyncio
import contextlib
import json
import os
import shutil
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from tests.free_ports import free_port
from tests.ordering.cluster import Cluster, Host, on_disk

from outlive.files.copy import FilesCopy, FilesOptions
from outlive.files.executor import Places
from outlive.replica.place import Place
from outlive.replica.processes import Processes, processes_of
from outlive.replica.service import ChildService
from outlive.types import ReplicaId

ONE, TWO, THREE = map(ReplicaId, (1, 2, 3))
Command = Callable[[Path, int], list[str]]
"""Returns how a service is started, given its working copy and its port."""


def notebook(work: Path, port: int) -> list[str]:
    return [sys.executable, str(Path(__file__).parent / "apps" / "notes.py")]


class Life(NamedTuple):
    """One life of one replica."""

    host: Host
    copy: FilesCopy
    address: tuple[str, int]
    """Where clients come."""
    servers: list[asyncio.Server]
    running: asyncio.Task[None]

    @property
    def executes(self) -> bool:
        return self.copy.executor.gate is not None


class Trio:
    """Replicas 1 to 3 of a service, which begins with the files in `own`."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.command: Command = notebook
        self.own = home / "own"
        self.own.mkdir()
        self.other_own: dict[ReplicaId, Path] = {}
        """Of replicas that start from another directory."""
        self.lives: dict[ReplicaId, Life] = {}
        self.processes: list[Processes] = []
        """Of all lives: what is left of one would take the control group of the next along."""
        self._cluster = Cluster(home, on_disk)

    async def start(self, *who: ReplicaId) -> None:
        """Start these replicas, or all."""
        made = [self._make(me) for me in who or (ONE, TWO, THREE)]
        self.lives |= {host.me: await self._open(host, copy, gate) for host, copy, gate in made}
        await asyncio.gather(*(host.ordering.start() for host, _, _ in made))

    async def stop(self, *who: ReplicaId) -> None:
        """Take these replicas away, or all: nobody is told, and nothing is handed over."""
        for me in who or tuple(self.lives):
            life = self.lives.pop(me)
            for server in life.servers:
                server.close()
            life.running.cancel()
            try:
                with contextlib.suppress(asyncio.CancelledError):
                    await life.running
            finally:
                await self._cluster.stop(me)

    def back_up(self, me: ReplicaId) -> Path:
        """Copy the disk of a replica, and return where to. It runs, so what it is writing may be gone at once."""
        backup = self.home / "backup"
        for directory in (self._cluster.directory_of(me), self.home / f"files{me}"):
            shutil.copytree(directory, backup / directory.name, ignore=shutil.ignore_patterns("*.new"))
        return backup

    def put_back(self, backup: Path) -> None:
        """Set a disk back."""
        for directory in backup.iterdir():
            shutil.rmtree(self.home / directory.name)
            directory.rename(self.home / directory.name)

    def executing(self) -> ReplicaId:
        """Return who executes the service."""
        (me,) = (me for me, life in self.lives.items() if life.executes)
        return me

    async def ask(
        self, method: str, text: str = "", at: ReplicaId | None = None, path: str = "/", **fields: str
    ) -> Any:
        """Return the answer to one HTTP request. Raises ConnectionError if there is none."""
        head = {"Host": "service", "Connection": "close", "Content-Length": str(len(text)), **fields}
        lines = "".join(f"{name.replace('_', '-')}: {value}\r\n" for name, value in head.items())
        answer = await self.exchange(f"{method} {path} HTTP/1.1\r\n{lines}\r\n{text}".encode(), at)
        _, _, body = answer.partition(b"\r\n\r\n")
        if not body:
            raise ConnectionResetError("no answer")
        return json.loads(body)

    async def exchange(self, data: bytes, at: ReplicaId | None = None) -> bytes:
        """Send bytes to a replica, and return all that comes until the connection ends."""
        life = self.lives[at] if at else next(iter(self.lives.values()))
        reader, writer = await asyncio.open_connection(*life.address)
        try:
            writer.write(data)
            return await reader.read()
        finally:
            writer.close()

    def _make(self, me: ReplicaId) -> tuple[Host, FilesCopy, int]:
        host, home = self._cluster.make(me), self.home / f"files{me}"
        port, gate = free_port(), free_port()
        processes, place = processes_of(home), Place(home / "work", lasting=True)
        self.processes.append(processes)
        environment = {**os.environ, "PORT": str(port)}
        command = self.command(home / "work", port)
        service = ChildService(command, environment, f"127.0.0.1:{port}", lambda: None, place, processes)
        places = Places(self.other_own.get(me, self.own), home / "work", ("127.0.0.1", port), f"127.0.0.1:{gate}")
        options = FilesOptions("bank", me, home, places)
        return host, FilesCopy(host.ordering, host.mesh, service, processes, options), gate

    async def _open(self, host: Host, copy: FilesCopy, gate: int) -> Life:
        loop, address = asyncio.get_running_loop(), ("127.0.0.1", free_port())
        servers = [
            await loop.create_server(copy.client_door, *address),
            await loop.create_server(copy.peer_door, "127.0.0.1", gate),
        ]
        return Life(host, copy, address, servers, loop.create_task(copy.run()))
