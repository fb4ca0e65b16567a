"""State drivers: how the state of a service is taken out of it, and put back.

    http        GET a path of the service for its state, PUT it there to replace it
    directory   the service's own directory, as a tar archive: see `directory_driver`
    command     one program writes the state to its standard output, another reads it from its standard input

A driver works while no write is under way to the service, in a thread of its own, and blocks. The state is opaque.
Where equal states give equal bytes, snapshots of different replicas have chunks in common.

What goes wrong on the service's side is `Misbehaviour`, on the disk's OSError. A restore that failed leaves a service,
or a directory, of which nothing is known: it has to be replaced by a fresh one.
"""

import contextlib
import http.client
import io
import itertools
import os
import re
import select
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO, Protocol

from outlive import limits
from outlive.addresses import split_address
from outlive.errors import Misbehaviour
from outlive.replica.processes import MARK, Processes

NO_ROUTE_HINT = "add a GET that gives out all state, and a PUT that takes it back: see docs/new-version.md"
SLOW_RESTORE_HINT = "if the restore needs more time, raise start_seconds above that"
LOADING_HINT = "if the service is still loading then, give it a --ready path"
COUNT_HINT = "count bytes, not characters"
RESTORE_SECONDS = 60.0
"""The least time that a restore gets. Unlike the limits of a capture, it is the same for a stand-in. Otherwise the log
would be cut at a snapshot that no living copy can restore."""
TYPE_SECONDS = 10.0
"""How long a restore waits for the empty service to name its media type. That is the same for a stand-in, too."""
PIECE_BYTES = 64 * 1024
_NO_END = (ConnectionError, TimeoutError, http.client.IncompleteRead)
_CHUNK_SIZE = re.compile(rb"([0-9a-fA-F]{1,16})[ \t]*(?:;.*)?\r?\n")


class Unavailable(Misbehaviour):
    """The service has refused its state with a 503. It may take it once it has loaded."""


class Sink(Protocol):
    """Takes the state; raises `Misbehaviour` when it is too large."""

    def write(self, data: bytes, /) -> object:
        """Take the next piece."""
        ...


class StateDriver(Protocol):
    """How a service's state gets out and in. All calls block."""

    name: str
    """Stands in the manifest: a state is put back the way it was taken."""
    offline: bool
    """The service must not run while its state is restored."""

    def capture(self, sink: Sink) -> None:
        """Write the present state to `sink`."""
        ...

    def restore(self, size: int, pieces: Iterator[bytes]) -> None:
        """Replace the state by `size` bytes, given in pieces."""
        ...


def restore_seconds(start_seconds: float) -> float:
    """Return how long a restore may take. It can be raised, since the log before the snapshot may be gone."""
    return max(RESTORE_SECONDS, start_seconds)


class Deadline:
    """The end of a capture that begins now, or of a restore that has `seconds`."""

    def __init__(self, seconds: float | None = None) -> None:
        self._hint = SLOW_RESTORE_HINT if seconds else ""
        self._seconds = seconds or limits.CAPTURE_SECONDS_MAX
        self._at = time.monotonic() + self._seconds

    @property
    def left(self) -> float:
        """Seconds that are left."""
        return self._at - time.monotonic()

    def check(self) -> None:
        """Raise `Misbehaviour` if it has passed."""
        if self.left <= 0:
            raise Misbehaviour(f"the state takes longer than {self._seconds:g} s", self._hint)

    def watch(self, pieces: Iterator[bytes]) -> Iterator[bytes]:
        """Pass on pieces until it has passed."""
        for piece in pieces:
            self.check()
            yield piece


# --- http ------------------------------------------------------------------------------------------------------------


class _WholeLines(io.BufferedReader):
    """Python's client takes a line that is cut off for a whole one: half of the length 05 would be an empty state."""

    def readline(self, size: int | None = -1, /) -> bytes:
        line = super().readline(size)
        if line and not line.endswith(b"\n") and len(line) != size:
            raise http.client.IncompleteRead(line)
        return line


class _FinalResponse(http.client.HTTPResponse):
    """Skips interim answers. Python's client skips only 100, and would take 103 Early Hints for the answer."""

    def begin(self) -> None:
        """Read up to the end of the final head."""
        self.fp = _WholeLines(self.fp.detach())
        for _ in range(limits.INTERIM_RESPONSES_MAX + 1):
            self.headers = None  # type: ignore[assignment]  # or `begin` thinks that it is done
            try:
                super().begin()
            except ValueError as error:  # as of a multipart type with an odd boundary
                raise http.client.HTTPException(f"its head can't be read: {error}") from error
            if self.status == http.HTTPStatus.NO_CONTENT:
                self.chunked = False  # it has no body, whatever it announces
            if not http.HTTPStatus.PROCESSING <= self.status < http.HTTPStatus.OK:
                return


@contextlib.contextmanager
def _cut_after(seconds: float, connection: socket.socket) -> Iterator[None]:
    """End a connection if a block takes too long. A head that drips keeps Python's client from ever returning."""

    def cut() -> None:
        with contextlib.suppress(OSError):  # it is closed by now
            connection.shutdown(socket.SHUT_RDWR)

    timer = threading.Timer(seconds, cut)
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
        timer.join()  # or it might cut whatever gets this descriptor next


class HttpDriver:
    """GET `get` of the service at `address` is its state, PUT `put` replaces it; any 2xx to the PUT will do."""

    name = "http"
    offline = False

    def __init__(self, address: str, get: str, put: str, start_seconds: float = 0) -> None:
        self.is_port_shared: Callable[[], bool] = lambda: False
        """Whether another program listens there. It may be gone again by the time that the caller looks."""
        self._host, self._port = split_address(address)
        self._get, self._put = get, put
        self._restore_seconds = restore_seconds(start_seconds)

    def capture(self, sink: Sink) -> None:
        """Write the service's answer to `sink`; an answer of which it can't be told that it is whole is refused."""
        deadline = Deadline()
        with self._exchange("GET", self._get, limits.STATE_SILENCE_SECONDS_MAX, deadline) as connection:
            connection.request("GET", self._get)
            own, response = connection.sock, connection.getresponse()  # that may take the socket away
            deadline.check()
            if response.status == http.HTTPStatus.NOT_FOUND:
                raise Misbehaviour(f"GET {self._get} is answered with 404", NO_ROUTE_HINT)
            if response.status != http.HTTPStatus.OK:
                raise Misbehaviour(f"GET {self._get} is answered with {response.status}")
            if not response.chunked and response.length is None:
                raise Misbehaviour(f"the answer to GET {self._get} has neither Content-Length nor chunks")
            if response.length == 0:
                own.setblocking(False)  # or the look for bytes beyond the end would wait for some
            pieces = self._chunks(response.fp) if response.chunked else self._plain(response, deadline)
            for piece in deadline.watch(pieces):
                sink.write(piece)

    def _plain(self, response: http.client.HTTPResponse, deadline: Deadline) -> Iterator[bytes]:
        """Bytes beyond the announced end are seen only if they come with some before it, as they nearly always do."""
        while len(response.peek()) <= (left := response.length or 0):
            if not left:
                return
            if not (piece := response.read1(min(left, PIECE_BYTES))):
                deadline.check()
                raise Misbehaviour(f"the answer to GET {self._get} broke off, {left} bytes before its end")
            yield piece
        raise Misbehaviour(f"the answer to GET {self._get} is longer than its Content-Length", COUNT_HINT)

    def _chunks(self, body: io.BufferedReader) -> Iterator[bytes]:
        """Python's client does not look at the end of a chunk, so what follows a wrong size may pass for the last."""
        too_long = Misbehaviour(f"a chunk of the answer to GET {self._get} is longer than its size", COUNT_HINT)
        while size := _CHUNK_SIZE.fullmatch(body.readline(limits.RESPONSE_HEAD_BYTES_MAX)):
            if not (left := int(size[1], 16)):
                if _goes_on_after_trailers(body):
                    raise too_long
                return
            while left and (piece := body.read1(min(left, PIECE_BYTES))):
                left -= len(piece)
                yield piece
            if len(end := body.read(2)) == 2 and end != b"\r\n":
                raise too_long
        raise http.client.IncompleteRead(b"")

    def restore(self, size: int, pieces: Iterator[bytes]) -> None:
        """Send the state to the service. That may be silent for all of the time, as while it parses a large one."""
        first = next(pieces, b"")
        guess = "application/json" if first.startswith((b"{", b"[")) else "application/octet-stream"
        asked, media_type = self._media_type()
        fields = {"Content-Length": str(size), "Content-Type": media_type or guess}
        deadline = Deadline(self._restore_seconds)
        with self._exchange("PUT", self._put, self._restore_seconds, deadline) as connection:
            try:
                connection.request("PUT", self._put, deadline.watch(itertools.chain((first,), pieces)), fields)
            except ConnectionError:  # a service may refuse a large body without reading it
                if (response := connection.getresponse()).status // 100 == 2:
                    raise
                raise self._refusal(response.status, asked) from None
            response = connection.getresponse()
            deadline.check()
            if response.status // 100 != 2:
                with contextlib.suppress(*_NO_END):  # the status says enough
                    _discard_body(response, deadline)
                raise self._refusal(response.status, asked)
            _discard_body(response, deadline)

    def _refusal(self, status: int, asked: int) -> Misbehaviour:
        """If it was still loading when it was `asked` for its type, the guess may have been wrong."""
        what = f"PUT {self._put} is answered with {status}"
        return Unavailable(what, LOADING_HINT) if 503 in (status, asked) else Misbehaviour(what)

    def _media_type(self) -> tuple[int, str]:
        """Return the status of a GET, and the type of the state if it tells one: many frameworks read no other."""
        deadline = Deadline(self._restore_seconds)
        try:
            with self._exchange("GET", self._get, TYPE_SECONDS, deadline) as connection:
                connection.request("GET", self._get)
                response = connection.getresponse()
                with contextlib.suppress(*_NO_END):  # the head says enough
                    _discard_body(response, deadline)  # little: the service is empty
        except Misbehaviour:  # an empty service may fail at that; if it is broken, the PUT will tell
            return 0, ""
        return response.status, response.getheader("Content-Type", "") if response.status == 200 else ""

    @contextlib.contextmanager
    def _exchange(
        self, method: str, path: str, silence: float, deadline: Deadline
    ) -> Iterator[http.client.HTTPConnection]:
        connection = http.client.HTTPConnection(self._host, self._port, timeout=silence)
        connection.response_class = _FinalResponse
        try:
            was_shared = self.is_port_shared()  # the other may stop listening as soon as it has accepted us
            connection.connect()
            if was_shared or self.is_port_shared():
                raise Misbehaviour(f"{method} {path} is not sent: another program listens on the service's port")
            with _cut_after(deadline.left + 1, connection.sock):  # a silence that ends then too says more
                yield connection
        except TimeoutError as error:
            what = f"{method} {path} of the service is silent for {silence:g} s"
            raise Misbehaviour(what, SLOW_RESTORE_HINT if method == "PUT" else "") from error
        except (ConnectionError, http.client.HTTPException) as error:
            deadline.check()
            raise Misbehaviour(f"{method} {path} of the service fails: {error!r}") from error
        finally:
            connection.close()


def _goes_on_after_trailers(body: io.BufferedReader) -> bool:
    """Read up to the blank line that ends an answer in chunks, and say whether more bytes came with it."""
    while rest := body.peek():
        if not (line := body.readline(limits.RESPONSE_HEAD_BYTES_MAX)).strip():
            return len(rest) > len(line)
    raise http.client.IncompleteRead(b"")


def _discard_body(response: http.client.HTTPResponse, deadline: Deadline) -> None:
    """Read an answer to its end. A plain `read` would wait for ever for one that drips."""
    if response.length is None and not response.chunked:  # it ends with the connection, which `http.server` keeps
        with contextlib.suppress(OSError), socket.socket(fileno=os.dup(response.fileno())) as own:
            own.shutdown(socket.SHUT_WR)
    while response.read1(PIECE_BYTES):
        deadline.check()
    deadline.check()  # `_cut_after` ends an answer without a length just as the service would
    if response.length:  # `read1` raises that by itself only for chunks
        raise http.client.IncompleteRead(b"", response.length)


# --- command ---------------------------------------------------------------------------------------------------------


class CommandDriver:
    """Hooks of the operator: `capture_command` writes the state to its standard output, `restore_command` reads it.

    Both run in `directory`, by default ours, and get `env`; the latter also OUTLIVE_SNAPSHOT_BYTES, by which it can
    tell an input that was cut short. Exit code 0 means success. A hook that takes too long is killed, with its
    process group.

    Hooks are among the service's `processes`, which are killed before it starts. A hook that outlived its sidecar would
    put an old state into the next service.
    """

    name = "command"
    offline = False

    def __init__(
        self,
        capture_command: Sequence[str],
        restore_command: Sequence[str],
        env: Mapping[str, str],
        processes: Processes,
        directory: Path | None = None,
        before_exec: Callable[[], None] = lambda: None,
        start_seconds: float = 0,
    ) -> None:
        self._restore_seconds = restore_seconds(start_seconds)
        self._before_exec = before_exec
        self._capture_command = list(capture_command)
        self._restore_command = list(restore_command)
        self._env = {**env, MARK: processes.name}
        self._processes = processes
        self._directory = directory

    def capture(self, sink: Sink) -> None:
        """Write what the hook prints to `sink`."""
        deadline = Deadline()
        with self._running(self._capture_command, self._env, subprocess.DEVNULL, subprocess.PIPE, deadline) as process:
            assert process.stdout is not None
            while piece := os.read(_once_ready(process.stdout, select.POLLIN, deadline), PIECE_BYTES):
                sink.write(piece)

    def restore(self, size: int, pieces: Iterator[bytes]) -> None:
        """Feed the hook."""
        env, deadline = self._env | {"OUTLIVE_SNAPSHOT_BYTES": str(size)}, Deadline(self._restore_seconds)
        with self._running(self._restore_command, env, subprocess.PIPE, subprocess.DEVNULL, deadline) as process:
            assert process.stdin is not None
            os.set_blocking(process.stdin.fileno(), False)
            is_whole = True
            try:
                for piece in pieces:
                    rest = memoryview(piece)
                    while rest:
                        rest = rest[os.write(_once_ready(process.stdin, select.POLLOUT, deadline), rest) :]
            except BrokenPipeError:  # its exit code comes first: that tells more
                is_whole = False
            process.stdin.close()
        if not is_whole:
            raise Misbehaviour(f"hook {self._restore_command[0]!r} did not read all of the state")

    def _enter(self) -> None:
        """Run in the hook, between fork and exec."""
        self._processes.enter()
        self._before_exec()

    @contextlib.contextmanager
    def _running(
        self, command: list[str], env: Mapping[str, str], stdin: int, stdout: int, deadline: Deadline
    ) -> Iterator[subprocess.Popen[bytes]]:
        """Run a hook and see to its end, good or bad."""
        try:
            process = subprocess.Popen(
                command,
                env=env,
                cwd=self._directory,
                stdin=stdin,
                stdout=stdout,
                start_new_session=True,
                preexec_fn=self._enter,
            )
        except (OSError, subprocess.SubprocessError) as error:
            raise Misbehaviour(f"hook {command[0]!r} can't be started: {error}") from error
        with process:
            try:
                yield process
                while process.returncode is None:
                    deadline.check()
                    with contextlib.suppress(subprocess.TimeoutExpired):
                        process.wait(deadline.left)
            finally:
                if process.returncode is None:
                    with contextlib.suppress(ProcessLookupError):
                        os.killpg(process.pid, signal.SIGKILL)
        if process.returncode != 0:
            raise Misbehaviour(f"hook {command[0]!r} ended with {process.returncode}")


def _once_ready(pipe: IO[bytes], event: int, deadline: Deadline) -> int:
    """Return the descriptor of a pipe that can be read or written. Raises `Misbehaviour` if that is too late.

    To kill the hook would not do: a child in a session of its own may hold the other end for ever.
    """
    waiting = select.poll()
    waiting.register(pipe, event)
    while True:
        deadline.check()
        if waiting.poll(max(0, deadline.left) * 1000):
            return pipe.fileno()


# --- pieces as a file -------------------------------------------------------------------------------------------------


class PiecesReader:
    """Pieces of any length as a file to read from."""

    def __init__(self, pieces: Iterator[bytes]) -> None:
        self._pieces = pieces
        self._rest = b""

    def read(self, size: int) -> bytes:
        """Return the next `size` bytes, or what is left."""
        while len(self._rest) < size:
            piece = next(self._pieces, None)
            if piece is None:
                break
            self._rest += piece
        data, self._rest = self._rest[:size], self._rest[size:]
        return data
