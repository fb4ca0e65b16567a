"""The state driver for a service that keeps its state in a directory: a tar archive of that.

Order and metadata are the same everywhere, so that equal states give equal bytes, and snapshots of different replicas
have chunks in common. It is put back while the service does not run. `drivers` has what holds for all drivers.
"""

import contextlib
import os
import shutil
import stat
import tarfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path, PurePosixPath
from typing import IO, cast

from outlive.durable import attributes, below, fsync_path, real_path, remove_tree, walk
from outlive.errors import Misbehaviour
from outlive.paths import exists, name_in
from outlive.replica.drivers import PIECE_BYTES, Deadline, PiecesReader, Sink, restore_seconds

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


class DirectoryDriver:
    """The files, directories and inner symbolic links in `directory`, with their modes; owners and times stay out.

    The service must have written all its state to files when it answers a call, and write nothing while it has none.
    What it keeps elsewhere, as `strays` tells, would be lost with the log, so there is no capture then. Hard links
    and the extended attributes of users are kept. Left out are sockets, pipes, and the mode and the attributes of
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
                stamps.add((name_in(directory, path), found.st_size, found.st_mtime_ns))
    return stamps


def _add(archive: tarfile.TarFile, path: Path, root: Path, names: dict[tuple[int, int], str]) -> None:
    """Add what is at `path`. `names` has the first name of each file with several, by its device and inode."""
    found = path.lstat()
    inode = found.st_dev, found.st_ino
    info = tarfile.TarInfo(name_in(root, path))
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
    inside = below(target, str(root))
    leaves = inside is None if os.path.isabs(target) else _leaves(link.parent, target, root)
    if leaves or not _ends_inside(link, root):
        raise Misbehaviour(
            f"the state holds a link out of its directory, to {target!r}", "have the service copy the file"
        )
    return target if inside is None else os.path.relpath(f"{root}{inside}", link.parent)


def _leaves(start: Path, way: str, root: Path) -> bool:
    """Say whether a relative `way` from `start` leads out of `root`, if only to come back by its name.

    It would lead elsewhere in a restore, which has another name. `here/..` leaves if `here` is a link to `root`.
    """
    if os.path.normpath(start.relative_to(root) / way).partition("/")[0] == "..":
        return True
    steps = (real_path(start / step) for step in PurePosixPath(way).parents if step.name == "..")
    return any(step and not Path(step).is_relative_to(os.path.realpath(root)) for step in steps)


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
    return "" if _leaves(root, f".{rest}", root) or os.path.normpath(target) == target else rest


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
