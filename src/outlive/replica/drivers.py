"""State drivers: how the state of a service is taken out of it, and put back.

    http        GET a path of the service for its state, PUT it there to replace it
    directory   the service's own directory, as a tar archive; put back while the service does not run
    command     one program writes the state to its standard output, another reads it from its standard input

A driver works while no write is under way to the service, in a thread of its own, and blocks. The state is opaque.
Where equal states give equal bytes, snapshots of different replicas have chunks in common; the archive sees to that by
order and metadata that are the same everywhere.

What goes wrong on the service's side is `Misbehaviour`, on the disk's OSError. A restore that failed leaves a service,
or a directory, of which nothing is known: it has to be replaced by a fresh one.
"""

import contextlib
import http.client
import itertools
import os
import select
import shutil
import signal
import stat
import subprocess
import tarfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import IO, Protocol, cast

from outlive import limits
from outlive.addresses import split_address
from outlive.durable import attributes, below, fsync_path, real_path, remove_tree, walk
from outlive.errors import Misbehaviour
from outlive.paths import exists
from outlive.replica.processes import MARK, Processes

NO_ROUTE_HINT = "add a GET that gives out all state, and a PUT that takes it back: see docs/new-version.md"
SLOW_RESTORE_HINT = "if the restore needs more time, raise start_seconds above that"
LOADING_HINT = "if the service is still loading then, give it a --ready path"
RESTORE_SECONDS = 60.0
"""The least time that a restore gets. Unlike the limits of a capture, it is the same for a stand-in. Otherwise the log
would be cut at a snapshot that no living copy can restore."""
TYPE_SECONDS = 10.0
"""How long a restore waits for the empty service to name its media type. That is the same for a stand-in, too."""
PIECE_BYTES = 64 * 1024
NAME_BYTES_MAX = 3800
"""Of a path in a directory's state. Linux allows 4,095, which has to hold the directory of a restore or a drill too."""
_ABSOLUTE = "OUTLIVE.absolute"
"""Marks a link that has to be absolute again: a relative one leads elsewhere once the service moves it."""
_AS_WRITTEN = "as written"
"""Its value where the link leads up to the directory, and goes on by the service's very text. Else that was tidied."""
_SAME_AS = "OUTLIVE.same_as"
"""Has the first name of a symbolic link with several. As tar's own hard link, it would escape the check of its text."""
_ATTRIBUTE = "OUTLIVE.xattr."
"""Begins the key of an extended attribute in an archive. Name and value are in hex, for they may be any bytes."""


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


class FinalResponse(http.client.HTTPResponse):
    """Skips interim answers. Python's client skips only 100, and would take 103 Early Hints for the answer."""

    def begin(self) -> None:
        """Read up to the end of the final head."""
        for _ in range(limits.INTERIM_RESPONSES_MAX + 1):
            self.headers = None  # type: ignore[assignment]  # or `begin` thinks that it is done
            super().begin()
            if not http.HTTPStatus.PROCESSING <= self.status < http.HTTPStatus.OK:
                return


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
        with self._exchange("GET", self._get, limits.STATE_SILENCE_SECONDS_MAX) as connection:
            connection.request("GET", self._get)
            response = connection.getresponse()
            if response.status == http.HTTPStatus.NOT_FOUND:
                raise Misbehaviour(f"GET {self._get} is answered with 404", NO_ROUTE_HINT)
            if response.status != http.HTTPStatus.OK:
                raise Misbehaviour(f"GET {self._get} is answered with {response.status}")
            if not response.chunked and response.length is None:
                raise Misbehaviour(f"the answer to GET {self._get} has neither Content-Length nor chunks")
            left = limits.SNAPSHOT_BYTES_MAX + 1 if response.length is None else response.length
            while left and (piece := response.read1(min(left, PIECE_BYTES))):
                deadline.check()
                sink.write(piece)
                left -= len(piece)
            if left and not response.chunked:
                raise Misbehaviour(f"the answer to GET {self._get} broke off, {left} bytes before its end")

    def restore(self, size: int, pieces: Iterator[bytes]) -> None:
        """Send the state to the service. That may be silent for all of the time, as while it parses a large one."""
        first = next(pieces, b"")
        guess = "application/json" if first.startswith((b"{", b"[")) else "application/octet-stream"
        asked, media_type = self._media_type()
        fields = {"Content-Length": str(size), "Content-Type": media_type or guess}
        with self._exchange("PUT", self._put, self._restore_seconds) as connection:
            deadline = Deadline(self._restore_seconds)
            try:
                connection.request("PUT", self._put, deadline.watch(itertools.chain((first,), pieces)), fields)
            except ConnectionError:  # a service may refuse a large body without reading it
                if (response := connection.getresponse()).status // 100 == 2:
                    raise
                raise self._refusal(response.status, asked) from None
            response = connection.getresponse()
            deadline.check()
            _discard_body(response, deadline)
            if response.status // 100 != 2:
                raise self._refusal(response.status, asked)

    def _refusal(self, status: int, asked: int) -> Misbehaviour:
        """If it was still loading when it was `asked` for its type, the guess may have been wrong."""
        what = f"PUT {self._put} is answered with {status}"
        return Unavailable(what, LOADING_HINT) if 503 in (status, asked) else Misbehaviour(what)

    def _media_type(self) -> tuple[int, str]:
        """Return the status of a GET, and the type of the state if it tells one: many frameworks read no other."""
        try:
            with self._exchange("GET", self._get, TYPE_SECONDS) as connection:
                connection.request("GET", self._get)
                response = connection.getresponse()
                _discard_body(response, Deadline(self._restore_seconds))  # little: the service is empty
        except Misbehaviour:  # an empty service may fail at that; if it is broken, the PUT will tell
            return 0, ""
        return response.status, response.getheader("Content-Type", "") if response.status == 200 else ""

    @contextlib.contextmanager
    def _exchange(self, method: str, path: str, silence: float) -> Iterator[http.client.HTTPConnection]:
        connection = http.client.HTTPConnection(self._host, self._port, timeout=silence)
        connection.response_class = FinalResponse
        try:
            was_shared = self.is_port_shared()  # the other may stop listening as soon as it has accepted us
            connection.connect()
            if was_shared or self.is_port_shared():
                raise Misbehaviour(f"{method} {path} is not sent: another program listens on the service's port")
            yield connection
        except TimeoutError as error:
            what = f"{method} {path} of the service is silent for {silence:g} s"
            raise Misbehaviour(what, SLOW_RESTORE_HINT if method == "PUT" else "") from error
        except (ConnectionError, http.client.HTTPException) as error:
            raise Misbehaviour(f"{method} {path} of the service fails: {error!r}") from error
        finally:
            connection.close()


def _discard_body(response: http.client.HTTPResponse, deadline: Deadline) -> None:
    """Read an answer to its end. A plain `read` would wait for ever for one that drips."""
    while response.read1(PIECE_BYTES):
        deadline.check()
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


# --- directory -------------------------------------------------------------------------------------------------------


class DirectoryDriver:
    """The files, directories and inner symbolic links in `directory`, with their modes; owners and times stay out.

    The service must have written all its state to files when it answers a call, and write nothing while it has none.
    What it keeps elsewhere, as `strays` tells, would be lost with the log, so there is no capture then. Hard links
    and the extended attributes of users are kept, sockets and pipes are left out. So are the mode and the attributes of
    `directory` itself.
    """

    name = "directory"
    offline = True

    def __init__(self, directory: Path, strays: Callable[[], Sequence[str]] = tuple, start_seconds: float = 0) -> None:
        self._restore_seconds = restore_seconds(start_seconds)
        self._directory = directory
        self._strays = strays

    def capture(self, sink: Sink) -> None:
        """Write the archive. Raises `Misbehaviour` if a file lies elsewhere, or changes meanwhile (see `_stamps`)."""
        deadline = Deadline()
        if strays := self._strays():
            what = f"the service writes {strays[0]} to its working directory, which no snapshot holds"
            raise Misbehaviour(what, "have it write to OUTLIVE_STATE_DIR, or {dir} on its command line")
        before = _stamps(self._directory)
        names: dict[tuple[int, int], str] = {}
        with tarfile.open(
            fileobj=cast("IO[bytes]", _Output(sink, deadline)),
            mode="w|",
            bufsize=PIECE_BYTES,
            format=tarfile.PAX_FORMAT,
        ) as archive:
            for path in walk(self._directory):
                with contextlib.suppress(FileNotFoundError):
                    _add(archive, path, self._directory, names)
        # All at once, not file by file: SQLite moves what is in its log to the database when the last reader goes.
        if changed := _stamps(self._directory) ^ before:
            raise Misbehaviour(f"the service writes to {min(changed)[0]} between two ordered calls")

    def restore(self, size: int, pieces: Iterator[bytes]) -> None:
        """Make a new directory of the archive, and put it into the place of the old one."""
        fresh = self._directory.with_name(self._directory.name + ".restoring")
        old = self._directory.with_name(self._directory.name + ".replaced")
        for leftover in (fresh, old):
            remove_tree(leftover)
        fresh.mkdir(parents=True)
        try:
            with _archive(Deadline(self._restore_seconds).watch(pieces)) as archive:
                _extract(archive, fresh, self._directory.absolute())
        except tarfile.TarError as error:
            raise Misbehaviour(f"the state is no tar archive: {error}") from error
        if exists(self._directory):
            self._directory.rename(old)
        fresh.rename(self._directory)
        fsync_path(self._directory.parent)
        remove_tree(old)


def _archive(pieces: Iterator[bytes]) -> tarfile.TarFile:
    source = cast("IO[bytes]", PiecesReader(pieces))
    return tarfile.open(fileobj=source, mode="r|", bufsize=PIECE_BYTES)


def _stamps(directory: Path) -> set[tuple[str, int, int]]:
    """Return name, size and time of each file that holds something; readers of SQLite make and remove the others."""
    stamps = set()
    for path in walk(directory):
        with contextlib.suppress(FileNotFoundError):
            found = path.lstat()
            if stat.S_ISREG(found.st_mode) and found.st_size and not path.name.endswith("-shm"):
                stamps.add((path.relative_to(directory).as_posix(), found.st_size, found.st_mtime_ns))
    return stamps


def _add(archive: tarfile.TarFile, path: Path, root: Path, names: dict[tuple[int, int], str]) -> None:
    """Add what is at `path`. `names` has the first name of each file with several, by its device and inode."""
    found = path.lstat()
    inode = found.st_dev, found.st_ino
    info = tarfile.TarInfo(path.relative_to(root).as_posix())
    if len(os.fsencode(info.name)) > NAME_BYTES_MAX:
        what = f"the state holds a path of more than {NAME_BYTES_MAX} bytes, {info.name[:60]!r}..."
        raise Misbehaviour(what, "remove it: it could not be put back")
    info.mode = stat.S_IMODE(found.st_mode)
    info.pax_headers = {_ATTRIBUTE + name.hex(): value.hex() for name, value in attributes(path).items()}
    if stat.S_ISDIR(found.st_mode):
        info.type = tarfile.DIRTYPE
        archive.addfile(info)
    elif stat.S_ISLNK(found.st_mode):
        info.type, info.mode = tarfile.SYMTYPE, 0o777
        info.linkname = _target(path, root)
        if rest := _untidy_rest(path, root):
            info.linkname, info.pax_headers = os.path.relpath(root, path.parent) + rest, {_ABSOLUTE: _AS_WRITTEN}
        elif path.readlink().is_absolute():
            info.pax_headers = {_ABSOLUTE: "1"}
        if found.st_nlink > 1 and (first := names.setdefault(inode, info.name)) != info.name:
            info.pax_headers = {**info.pax_headers, _SAME_AS: first}
        archive.addfile(info)
    elif inode in names:
        info.type, info.linkname = tarfile.LNKTYPE, names[inode]
        archive.addfile(info)
    elif stat.S_ISREG(found.st_mode):
        info.size = found.st_size
        with path.open("rb") as file:
            archive.addfile(info, file)
        if found.st_nlink > 1:
            names[inode] = info.name


def _set_attributes(path: Path, member: tarfile.TarInfo) -> None:
    for key, value in member.pax_headers.items():
        if key.startswith(_ATTRIBUTE):
            os.setxattr(path, b"user." + bytes.fromhex(key.removeprefix(_ATTRIBUTE)), bytes.fromhex(value))


def _target(link: Path, root: Path) -> str:
    """Return where a link leads, so that it does in another directory too. Raises Misbehaviour if that is elsewhere."""
    target = os.readlink(link)  # pathlib would tidy it, and some services keep data there
    # One that leaves and comes back by the directory's name would lead elsewhere in a restore, which has another.
    leaves = os.path.normpath(link.parent.relative_to(root) / target).partition("/")[0] == ".."
    if leaves or not _ends_inside(link, root):
        raise Misbehaviour(
            f"the state holds a link out of its directory, to {target!r}", "have the service copy the file"
        )
    inside = below(target, str(root))
    return target if inside is None else os.path.relpath(f"{root}{inside}", link.parent)


def _ends_inside(link: Path, root: Path) -> bool:
    """Say whether a link leads into `root`. One that can't be followed to its end is judged by its text."""
    if (end := real_path(link)) is not None:
        return Path(end).is_relative_to(os.path.realpath(root))
    return below(os.path.abspath(link.parent / os.readlink(link)), str(root)) is not None


def _untidy_rest(link: Path, root: Path) -> str:
    """Return what follows `root` in the text of a link, if tidying would change it and it stays inside.

    A service may read that text. And ".." may come after a link which is changed later.
    """
    target = os.readlink(link)
    rest = target.removeprefix(str(root)) if target.startswith(f"{root}/") else ""
    leaves = os.path.normpath(f".{rest}").partition("/")[0] == ".."
    return "" if leaves or os.path.normpath(target) == target else rest


def _extract(archive: tarfile.TarFile, root: Path, later: Path) -> None:
    """Make what the archive holds in `root`, which will be called `later`.

    Symbolic links come last, so that nothing is written through one.
    """
    links: list[tarfile.TarInfo] = []
    directories: list[tuple[Path, int]] = [(root, stat.S_IMODE(root.stat().st_mode))]
    for member in archive:
        path = root / _safe_name(member.name)
        if member.isdir():
            path.mkdir()
            _set_attributes(path, member)
            directories.append((path, member.mode))
        elif member.issym():
            links.append(member)
        elif member.islnk():
            path.hardlink_to(root / _safe_name(member.linkname))
        elif member.isreg():
            source = archive.extractfile(member)
            assert source is not None
            _write(path, source, member)
        else:
            raise Misbehaviour(f"the state holds {member.name!r}, which is neither file, directory nor link")
    _make_links(links, root, later)
    _join_links(links, root)
    for path, mode in reversed(directories):
        fsync_path(path)
        path.chmod(mode & 0o7777)


def _make_links(links: Sequence[tarfile.TarInfo], root: Path, later: Path) -> None:
    names = {PurePosixPath(link.name) for link in links}
    for link in links:
        if not names.isdisjoint(PurePosixPath(link.name).parents):
            raise Misbehaviour(f"the state holds {link.name!r}, which would be made through another link")
        (root / link.name).symlink_to(link.linkname)
    for link in links:
        if not _ends_inside(root / link.name, root):
            raise Misbehaviour(f"the state holds a link out of its directory, to {link.linkname!r}")
    for link in links:
        if _ABSOLUTE in link.pax_headers:
            parent = (later / link.name).parent
            target = os.path.normpath(parent / link.linkname)
            if link.pax_headers[_ABSOLUTE] == _AS_WRITTEN:
                target = f"{later}{link.linkname.removeprefix(os.path.relpath(later, parent))}"
            if not Path(os.path.normpath(target)).is_relative_to(os.path.normpath(later)):
                raise Misbehaviour(f"the state holds a link out of its directory, to {link.linkname!r}")
            (root / link.name).unlink()
            (root / link.name).symlink_to(target)


def _join_links(links: Sequence[tarfile.TarInfo], root: Path) -> None:
    """Give a symbolic link its other names back. All texts are checked by now, so none may change by that."""
    texts = {link.name: os.readlink(root / link.name) for link in links}
    for link in links:
        if (first := link.pax_headers.get(_SAME_AS)) is not None:
            if first == link.name or texts.get(first) != texts[link.name]:
                raise Misbehaviour(f"the state holds {link.name!r} as another name of {first!r}, which it can't be")
            (root / link.name).unlink()
            os.link(root / first, root / link.name, follow_symlinks=False)


def _safe_name(name: str) -> PurePosixPath:
    path = PurePosixPath(name)
    if path.is_absolute() or ".." in path.parts or not path.parts:
        raise Misbehaviour(f"the state holds the unsafe name {name!r}")
    return path


def _write(path: Path, source: IO[bytes], member: tarfile.TarInfo) -> None:
    with path.open("xb") as file:
        shutil.copyfileobj(source, file, PIECE_BYTES)
        file.flush()
        _set_attributes(path, member)
        os.fchmod(file.fileno(), member.mode & 0o7777)
        os.fsync(file.fileno())


class _Output:
    """A sink as the file that tarfile writes to, until the deadline."""

    def __init__(self, sink: Sink, deadline: Deadline) -> None:
        self._sink = sink
        self._deadline = deadline

    def write(self, data: bytes) -> int:
        self._deadline.check()
        self._sink.write(data)
        return len(data)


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
