"""Signs of life of a service: that it listens, that it is ready, and that it still reacts.

That a connection is accepted proves little, for the kernel accepts it: a service that was stopped, or hangs, listens as
before. So whoever asks wants to see the process act. Where it has a path that says whether it is ready, it is up once
GET of that is answered with 2xx. From then on the heartbeat takes any status for a sign of life.

Any other service is told on a new connection that nothing more will come, and closes it if it lives. That is no
request, so it changes nothing and stands in no access log. A service that never closes it (one on hypercorn) can't be
judged like that, and is not suspected. `wiring.Copy._sign_is_due` has a table of when a busy one is asked.
A write that waits shows a hang by itself: see `failures`.

    who asks                       when                       with a ready path   without one
    `lack`                         at a start                 2xx                 a hang-up, or a malformed request
    `ChildService.has_ended`       after a dropped call       2xx                 either of the two
    `Heartbeat.is_silent_now`      if it has not ended then   any status          either, until it has given a sign
    `Heartbeat`, by `gives_sign`   once a second              any status          a hang-up
"""

import asyncio
import contextlib
import errno
import socket
from collections.abc import Callable

import structlog

from outlive import limits
from outlive.addresses import join_address, split_address

log = structlog.get_logger(room="replica")

PIECE_BYTES = 64 * 1024
LOOK_SECONDS = 0.02
"""Pause between looks whether a starting service listens."""
ASK_SECONDS = 0.2
"""Pause between questions whether it is ready, each of which may stand in its log."""
EARLY_TRIES = 3
"""So often a new service is asked for its first sign though none is due. Else a busy one would never be missed."""
NO_ANSWER = f"gets no answer within {limits.SERVICE_SIGN_SECONDS_MAX:g} s"
_BAD_REQUEST = "GET /.well-known/outlive/alive ?"
_BAD_LENGTH = "Content-Length: none\r\n"


async def listens(host: str, port: int) -> bool | None:
    """Say whether somebody accepts connections there; None when it can't be told (no descriptors left, no route)."""
    try:
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except OSError:
        return None
    answers = [await _accepts(str(address[0]), port) for *_, address in found]
    return True if True in answers else None if None in answers else False


async def _connect(host: str, port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Our own questions may fill the queue of a service that loads. The kernel would then retry ever more rarely."""
    async with asyncio.timeout(limits.SERVICE_SIGN_SECONDS_MAX):
        return await asyncio.open_connection(host, port)


async def _accepts(address: str, port: int) -> bool | None:
    try:
        _, writer = await _connect(address, port)
    except TimeoutError:  # its queue is full
        return True
    except OSError as error:  # localhost may stand for ::1 as well, though IPv6 is off
        has_no_ipv6 = ":" in address and error.errno in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)
        return False if has_no_ipv6 or isinstance(error, ConnectionRefusedError) else None
    writer.close()
    with contextlib.suppress(OSError):
        await writer.wait_closed()
    return True


async def missing_sign(host: str, port: int, ready: str) -> str:
    """Return which sign of life the service does not give, empty if it does; `ready` is the path to GET, if any.

    Raises OSError if there is no connection to it.
    """
    reader, writer = await _connect(host, port)
    try:
        if not ready:
            return "" if await _hangs_up(reader, writer) else "it does nothing with a new connection"
        status = await _status(reader, writer, join_address(host, port), f"GET {ready}")
        if not (status or reader.at_eof() or reader.exception()):
            return f"GET {ready} {NO_ANSWER}"
        return "" if status.startswith("2") else f"GET {ready} is answered with {status or 'nothing'}"
    finally:
        await cut(writer)


async def cut(writer: asyncio.StreamWriter) -> None:
    """End a connection, and take the error that it may have ended with. One that nobody takes ends the sidecar."""
    writer.transport.abort()
    with contextlib.suppress(OSError):
        await writer.wait_closed()


async def _hangs_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
    """Say whether the service reacts to the news that nothing more will come."""
    try:
        async with asyncio.timeout(limits.SERVICE_SIGN_SECONDS_MAX):
            writer.write_eof()
            await reader.read(1)
    except TimeoutError:
        return False
    except OSError:  # a reset, or ENOTCONN if that came before the hang-up
        return True
    return True


async def _status(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, address: str, request: str, fields: str = ""
) -> str:
    """Return the final status of the answer to a request, as in "GET /"; empty if none comes in time."""
    line = b""
    with contextlib.suppress(TimeoutError, ConnectionError, ValueError):  # the last for a line without an end
        async with asyncio.timeout(limits.SERVICE_SIGN_SECONDS_MAX):
            writer.write(f"{request} HTTP/1.1\r\nHost: {address}\r\n{fields}Connection: close\r\n\r\n".encode())
            line = await reader.readline()
            while line[9:10] == b"1":  # as of 103 Early Hints
                while (await reader.readline()).strip():
                    continue
                line = await reader.readline()
            while await reader.read(PIECE_BYTES):
                continue  # a service that can't send all of its answer might complain in its log
    return line[9:12].decode("latin-1") if line.startswith(b"HTTP/1.") and line[9:10] != b"1" else ""


async def lack(host: str, port: int, ready: str, *, must_react: bool = False) -> str:
    """Say what keeps a starting service from being up, empty if nothing does. Pauses before it says so.

    A master may listen long before it forks the workers, whose deaths would go unnoticed. So a service that holds state
    in memory `must_react`: to a hang-up, or if it is silent by nature, to a malformed request.
    """
    if not await listens(host, port):
        await asyncio.sleep(LOOK_SECONDS)
        return f"it does not listen on port {port}"
    try:
        missing = await missing_sign(host, port, ready)
        if missing and must_react and not ready and await _answers_at_all(host, port):
            return ""
    except TimeoutError:
        missing = "it takes no new connection"
    except OSError as error:
        missing = f"it can't be reached: {error}"
    if missing and (ready or must_react):
        await asyncio.sleep(ASK_SECONDS)
        return missing
    return ""


async def _answers_at_all(host: str, port: int) -> bool:
    """Send what a server refuses before any handler sees it: a word too many, and a length that is no number.

    A handler may take any request for a write, which only this copy would hold. Servers are lenient in different
    places: Python's own takes any length.
    """
    reader, writer = await _connect(host, port)
    try:
        status = await _status(reader, writer, join_address(host, port), _BAD_REQUEST, _BAD_LENGTH)
        return bool(status) or reader.at_eof()
    finally:
        await cut(writer)


async def gives_sign(host: str, port: int, path: str, *, may_be_ending: bool = False) -> bool | None:
    """Say whether the service reacts at all: to a GET of `path`, whatever it answers, or without one to a hang-up.

    None if it can't be asked: we are out of descriptors, or it refuses the connection and `may_be_ending`.
    """
    try:
        reader, writer = await _connect(host, port)
    except TimeoutError:  # a hung service lets clients queue until there is no room
        return False
    except ConnectionRefusedError:
        return None if may_be_ending else False
    except OSError:
        return None
    try:
        if not path:
            return await _hangs_up(reader, writer)
        return bool(await _status(reader, writer, join_address(host, port), f"GET {path}"))
    finally:
        await cut(writer)


class Heartbeat:
    """Asks a service once a second for a sign of life, if one is `due`.

    `silent` says that it gave none, `hung` that it gave none for so long that it has to be started anew. `heard_at`
    tells when it last answered a command or a read, which is as good as a sign.

        the service                  is asked               a missed sign
        has never given one          if due, or it is new   does not count: it may be silent by nature
        has given one                if due                 counts, and a few in a row make it `silent`
        is `silent`, so not ready    every time             counts, and more of them make it `hung`
    """

    def __init__(self, address: str, ready: str, due: Callable[[], bool], heard_at: Callable[[], float]) -> None:
        self._host, self._port = split_address(address)
        self._ready = ready
        self._due = due
        self._heard_at = heard_at
        self._loop = asyncio.get_running_loop()
        self._is_new = asyncio.Event()
        self.reset()

    def reset(self) -> None:
        """Another service is there. Without a ready path it is asked at once, before a read can hang it."""
        if not self._ready:
            self._is_new.set()
        self._gave_one = bool(self._ready)
        """What never gave a sign may be silent by nature: some servers keep half-closed connections."""
        self._early_tries = EARLY_TRIES
        self._missed = 0
        """How many signs were missed in a row."""
        self._missed_since = self._loop.time()
        """When the first of them was."""
        self._sign_at = self._loop.time()

    @property
    def alive_at(self) -> float:
        """When the service last gave a sign or an answer, or came up."""
        return max(self._sign_at, self._heard_at())

    @property
    def silent(self) -> bool:
        """Whether clients should go elsewhere. One sign may be late on a busy machine."""
        return self._missed >= limits.SIGNS_MISSED_SILENT and self._heard_at() < self._missed_since

    @property
    def hung(self) -> bool:
        """Whether it has to be started anew: where all copies hang, no call comes that would show it."""
        return self.silent and self._missed >= limits.SIGNS_MISSED_HUNG

    async def is_silent_now(self) -> bool:
        """Ask at once, and say whether as many signs are missed as make it `silent`.

        One that has given none yet may be silent by nature. Then it has come up by refusing a malformed request.
        """
        if not self._gave_one:
            with contextlib.suppress(OSError):  # then the signs decide
                if await _answers_at_all(self._host, self._port):
                    return False
        for _ in range(limits.SIGNS_MISSED_SILENT):
            if await gives_sign(self._host, self._port, self._ready, may_be_ending=True) is not False:
                return False
        return True

    async def run(self) -> None:
        """Ask for ever; ends by being cancelled."""
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(limits.SERVICE_BEAT_SECONDS):
                    await self._is_new.wait()
            self._is_new.clear()
            if self._due() or self.silent or (self._early_tries and not self._gave_one):
                await self._ask()

    async def _ask(self) -> None:
        asked_at = self._loop.time()
        gives_one = await gives_sign(self._host, self._port, self._ready)
        if asked_at < self._missed_since and not self._missed:
            return  # that was the service before
        if gives_one is None:
            self._missed = 0
        elif gives_one:
            self._gave_one, self._missed, self._sign_at = True, 0, self._loop.time()
        elif not self._gave_one:
            self._early_tries = max(0, self._early_tries - 1)
        elif self._due() or self.silent:
            if not self._missed or self._heard_at() > self._missed_since:
                self._missed, self._missed_since = 0, asked_at
            self._missed += 1
            if self._missed == limits.SIGNS_MISSED_SILENT:
                log.warning("service is silent", since_seconds=round(self._loop.time() - self._missed_since, 1))
