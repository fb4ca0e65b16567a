"""The hatch: where errands are handed in to one replica (see `files/errands.py`), by whoever runs it.

It is a Unix socket in the replica's data directory, and no page of the admin listener: any user of the machine reaches
that one, and could have commands run in our name. Here the kernel says who comes, and only this user and root are
heard. A command gets its caller's own standard streams, so a terminal is one to it, too.

A message is one packet: first the errand, then, from the caller, numbers of signals for the command; the answer ends
it. Who goes away ends the command as a terminal does that is closed.
"""

import asyncio
import contextlib
import os
import signal
import socket
import struct
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from types import FrameType

import msgspec

from outlive import limits
from outlive.errors import Misuse
from outlive.files.errands import Command, Errands
from outlive.files.outside import Elsewhere

NAME = "hatch"
_PEER = struct.Struct("3i")
"""Process, user and group (unix(7), SO_PEERCRED)."""
_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGQUIT)


class Spot(msgspec.Struct, frozen=True):
    """A path, and what the caller finds there. A replica has mounts of its own, and may find another disk."""

    path: str
    found: tuple[int, int]
    """Device and inode: its own, or those of the nearest directory above it."""

    @classmethod
    def of(cls, path: Path) -> Spot:
        """Return it as this process sees it."""
        whole = Path(os.path.abspath(path))
        found = next(os.stat(each) for each in (whole, *whole.parents) if os.path.exists(each))
        return cls(str(whole), (found.st_dev, found.st_ino))

    def here(self) -> Path:
        """Return the path. Raises Misuse if this process finds something else there."""
        if Spot.of(Path(self.path)) != self:
            what = f"the replicas see another disk there than this command, as after a later mount - {self.path}"
            raise Misuse(what, "name a directory that they see too, and move the files yourself")
        return Path(self.path)


class Export(msgspec.Struct, frozen=True, tag=True):
    """Take the service's files out."""

    to: Spot


class Import(msgspec.Struct, frozen=True, tag=True):
    """Have others take their place."""

    source: Spot
    before: Spot


class Execute(msgspec.Struct, frozen=True, tag=True):
    """Run a command on them."""

    command: list[str]


class Done(msgspec.Struct, frozen=True, tag=True):
    """It has been done."""

    value: int
    """Where in the log, or the command's exit code."""


class Refused(msgspec.Struct, frozen=True, tag=True):
    """It has not, or nobody knows."""

    what: str
    hint: str
    elsewhere: bool
    """Another replica may do it."""


Errand = Export | Import | Execute
_errand: msgspec.json.Decoder[Errand] = msgspec.json.Decoder(Errand)
_answer: msgspec.json.Decoder[Done | Refused] = msgspec.json.Decoder(Done | Refused)


class Hatch:
    """The one in `directory`; `own_words` returns a command as it has to be said at this replica."""

    def __init__(self, directory: Path, errands: Errands, own_words: Callable[[list[str]], list[str]]) -> None:
        self._directory = directory
        self._errands = errands
        self._own_words = own_words

    async def run(self) -> None:
        """Take errands, many at a time; ends by being cancelled."""
        loop = asyncio.get_running_loop()
        with _listening(self._directory) as listener:
            async with asyncio.TaskGroup() as serving:
                while True:
                    caller, _ = await loop.sock_accept(listener)
                    serving.create_task(self._serve(caller))

    async def _serve(self, caller: socket.socket) -> None:
        streams: list[int] = []
        with caller, contextlib.suppress(OSError, msgspec.MsgspecError):  # it is gone, or none of ours
            if _user(caller) not in (0, os.geteuid()):
                return
            try:
                errand, streams = await asyncio.to_thread(_receive, caller)
                answer: Done | Refused = Done(await self._do(errand, streams, caller))
            except Misuse as error:
                answer = Refused(error.what, error.hint, isinstance(error, Elsewhere))
            finally:
                for stream in streams:
                    os.close(stream)
            await asyncio.get_running_loop().sock_sendall(caller, msgspec.json.encode(answer))

    async def _do(self, errand: Errand, streams: Sequence[int], caller: socket.socket) -> int:
        if isinstance(errand, Export):
            return await self._errands.take_out(errand.to.here())
        if isinstance(errand, Import):
            return await self._errands.replace(errand.source.here(), errand.before.here())
        command = await self._errands.start(self._own_words(errand.command), streams)
        passing = asyncio.create_task(_pass_signals(caller, command))
        try:
            return await command.wait()
        finally:
            passing.cancel()


async def _pass_signals(caller: socket.socket, command: Command) -> None:
    with contextlib.suppress(OSError):
        while data := await asyncio.get_running_loop().sock_recv(caller, 1):
            command.send_signal(data[0])
    command.send_signal(signal.SIGHUP)


def _listening(directory: Path) -> socket.socket:
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with _reached(directory) as path:
        Path(path).unlink(missing_ok=True)
        listener.bind(path)
    listener.listen()
    listener.setblocking(False)
    return listener


def _user(caller: socket.socket) -> int:
    _, user, _ = _PEER.unpack(caller.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size))
    return int(user)


def _receive(caller: socket.socket) -> tuple[Errand, list[int]]:
    caller.settimeout(limits.STATUS_SECONDS_MAX)
    try:
        data, streams, _, _ = socket.recv_fds(caller, limits.STATUS_BYTES_MAX, 3)
    finally:
        caller.setblocking(False)
    return _errand.decode(data), streams


# --- the other side --------------------------------------------------------------------------------------------------


def hand_in(directory: Path, errand: Errand) -> Done | Refused:
    """Have the replica with this data directory do an errand."""
    streams = (0, 1, 2) if isinstance(errand, Execute) else ()
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as replica:
        try:
            with _reached(directory) as path:
                replica.connect(path)
        except OSError as error:
            return Refused(f"no replica answers: {error.strerror} - {directory}", "see `outlive status`", True)
        with contextlib.suppress(ConnectionError):
            socket.send_fds(replica, [msgspec.json.encode(errand)], streams)
            with _passed_on(replica if streams else None):
                if data := replica.recv(limits.STATUS_BYTES_MAX):
                    return _answer.decode(data)
    what = "the replica has ended in the middle of it"
    return Refused(what, "see what there is of it before you try again: all, nothing, or of a command a part", False)


@contextlib.contextmanager
def _passed_on(replica: socket.socket | None) -> Iterator[None]:
    """Have signals that are for a command reach it: its terminal knows this process alone."""

    def pass_on(number: int, frame: FrameType | None) -> None:
        if replica is not None:
            replica.send(bytes([number]))

    before = {number: signal.signal(number, pass_on) for number in _SIGNALS} if replica is not None else {}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


@contextlib.contextmanager
def _reached(directory: Path) -> Iterator[str]:
    """Yield a path to the socket in a directory whose own may be too long for one: 107 bytes are the most."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{descriptor}/{NAME}"
    finally:
        os.close(descriptor)
