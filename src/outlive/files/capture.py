"""A look at the service's files: what has changed since the last one, as changes that make the same of the image.

The service stands still for it, so what is found is the directory at one instant. Nothing is lost between two looks:
the kernel has told of each write before it returned, and so before any answer that follows it.

The exceptions are writes by `mmap` or Linux AIO, and those under way, which `unreported` finds. As a last resort all
files are looked through now and then, beside the service, and what `seems_different` is compared at the next look.

Files are compared with the image, block by block. That is always right, and takes as long as the file is large. A file
that was renamed is compared with what the image has under the former name. Which that is, the inode tells; if it is
wrong, as inodes are used again, more has to be sent. Of SQLite's databases only the log is read, where they have one
(see `sqlite`). Of a file that is open for appending only the end is read (see `appends`).
"""

import contextlib
import os
import re
import stat
from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

import structlog

from outlive import limits
from outlive.durable import below
from outlive.files.appends import Appends
from outlive.files.changes import Change, File, Folder, Gone, Link, Moved, Path, Permit, Rights, Size, Unread, Write
from outlive.files.compare import differences
from outlive.files.contents import CHANGED, is_left_out, is_too_long, paths_below, rights_of
from outlive.files.open_files import Pids
from outlive.files.opens import ANY
from outlive.files.sqlite import LOG, WalFollower, follow, uses_log
from outlive.files.unreported import Unreported
from outlive.files.watch import Watch

log = structlog.get_logger(room="files")

MISSED = "a change was missed, and leaves only now"
LARGE = "a large file is read whole each time it is changed in place, and answers wait for that"
LARGE_BYTES = 256 * 1024 * 1024
_LINK_BYTES_MAX = 1023
"""Any file system takes so much. A link that no replica can make would end them all, at each start."""
_UNNAMED = re.compile(rb"#(\d+)$")
"""The kernel calls a file by its inode if it was opened with O_TMPFILE, even after it got a name."""
_KINDS = (stat.S_IFDIR, stat.S_IFLNK, stat.S_IFREG)
"""Sockets and pipes are names without contents: whoever uses them makes them anew."""


class _Found(NamedTuple):
    """What has a name."""

    inode: int
    kind: int
    rights: Rights
    is_shared: bool
    """It is a file that has other names, too."""
    size: int
    modified: int

    def is_like(self, other: _Found | None) -> bool:
        """Say whether nothing differs but the time, which is not replicated."""
        return other is not None and self == other._replace(modified=self.modified)


_NOTHING = _Found(0, 0, Rights(-1, -1, -1), False, 0, 0)


class Capture:
    """Looks at the directory `root`, which at first holds the same as `image`. The service may know it as `shown`."""

    def __init__(self, root: bytes, image: bytes, pids: Pids, shown: bytes = b"") -> None:
        self._root = root
        self._shown = shown or root
        self._image = image
        self._watch = Watch(root)
        self._appends = Appends(root, pids)
        self.unreported = Unreported(root, pids)
        self._mapped: set[Path] = set()
        """Files that were mapped for writing at the last look."""
        self._room = 0
        """Bytes that this look may still read into memory."""
        self._logs: dict[Path, WalFollower] = {}
        """By the path of the log. Neither these nor their databases are compared."""
        self._known: dict[Path, _Found] = {}
        """What is in the image, or will be once the last changes are applied."""
        self.suspects: set[Path] = set()
        """To be compared at the next look, though the kernel may tell nothing of them."""
        self._known = self._find({b"", *self._watch.add(b"")})
        self._follow_logs(self._known)
        for path, found in self._known.items():
            self._warn_if_large(path, found.size)

    @property
    def idle(self) -> bool:
        """Whether nothing has changed since the last look."""
        self.unreported.on_opened(self._watch.opens.read())
        if self.suspects or self._mapped or not self._watch.idle or ANY in self.unreported.polled:
            return False
        # The kernel is asked again: a mapping that has ended meanwhile shows there, as a file that was closed.
        return not (self.unreported.mapped() or self._modified()) and self._watch.idle

    @property
    def has_just_gone(self) -> bool:
        """Whether the directory itself is missing, while the image still has its files."""
        return len(self._known) > 1 and not os.path.isdir(self._root)

    @property
    def left_unread(self) -> bool:
        """Whether the last look found too much to hold in memory. Then the files must not change before `read` ends."""
        return self._room < 0

    def close(self) -> None:
        """Look no more."""
        self._watch.close()
        self._appends.close()
        while self._logs:
            self._logs.popitem()[1].close()

    def look(self) -> list[Change | Unread]:
        """Return what has changed. The service must stand still, and the image hold all that earlier looks found."""
        self._room = limits.UNSHIPPED_BYTES_MAX
        changed = self._changed()
        still_open = changed.keys() - self._watch.closed
        reported = {*changed}
        untold = self._add_unreported(changed)
        there, looked_up = self._find(changed), {*changed}
        untold -= self._other_names(reported, there)
        changed |= dict.fromkeys(self._other_names(changed, there), False)
        closed = self._watch.closed | self._other_names(self._watch.closed, there)
        for path in closed:
            self._appends.forget(path)
        changes: list[Change | Unread] = [*self._read_logs(changed, closed)]
        if more := changed.keys() - looked_up:
            there |= self._find(more)
        gone = sorted(path for path in changed if path and path in self._known and path not in there)
        sources = self._sources(gone, there)
        for path, found in there.items():
            changes += map(self._bounded, self._look_at(path, found, sources))
        for path in gone:
            del self._known[path]
            if self._is(stat.S_IFDIR, os.path.dirname(path)):  # else it went with that
                changes.append(Gone(path))
        self._follow_logs(there)
        self.unreported.open |= {path for path in still_open if self._is(stat.S_IFREG, path)}
        for path in sorted(untold & {change.path for change in changes}):
            log.error(
                MISSED, file=os.fsdecode(path), hint="see whether another program writes to it, or the disk fails"
            )
        return changes

    def read(self, changes: Iterable[Change | Unread]) -> Iterator[Change]:
        """Yield what a look has found, with the bytes that it left in the files."""
        for change in changes:
            if isinstance(change, Unread):
                with open(os.path.join(self._root, change.path), "rb", buffering=0) as file:
                    data = os.pread(file.fileno(), change.length, change.at)
                yield Write(change.path, change.at, data)
            else:
                yield change

    def paths(self) -> set[Path]:
        """Return what there is, or has been; may run beside the service, and beside `look`."""
        return {*paths_below(self._root), *paths_below(self._image), *tuple(self._known)} - {b""}

    def seems_different(self, path: Path) -> bool:
        """Say whether the image has something else there. It may only be about to get it, if the service writes."""
        if self._is_damaged(path):
            return True
        found = _find_below(self._root, path)
        if self._is_followed(path):  # the image folds a log later than SQLite does, so only a look can tell
            return found is not None and path not in self._logs and found.size < LARGE_BYTES
        if found is None:
            return path in self._known
        if not found.is_like(self._known.get(path)):
            return True
        try:
            if found.kind == stat.S_IFLNK:
                theirs, ours = (os.readlink(os.path.join(root, path)) for root in (self._image, self._root))
                return theirs not in (ours, self._target(path))
            return found.kind == stat.S_IFREG and next(self._compare(path, path), None) is not None
        except OSError as error:
            if error.errno not in CHANGED:
                raise
            return True

    def _is_damaged(self, path: Path) -> bool:
        """Say whether the image has lost or gained this name, or changed its kind or those rights that `sums` cover."""
        known, found = self._known.get(path), _find_below(self._image, path)
        if known is None or found is None:
            return known != found
        return found.kind != known.kind or bool((found.rights.mode ^ known.rights.mode) & (stat.S_IRWXG | stat.S_IRWXO))

    # --- where to look -----------------------------------------------------------------------------------------------

    def _changed(self) -> dict[Path, bool]:
        """Return what may have changed, and whether something else may have the name now, or nothing."""
        changed, lost = self._watch.read()
        if lost:
            changed |= dict.fromkeys([*self._watch.add(b""), *self._known], True)
        if any(renamed and self._is(stat.S_IFDIR, path) for path, renamed in changed.items()):
            for path in sorted(self._known):  # the kernel tells of the directory alone
                if changed.get(os.path.dirname(path)):
                    changed[path] = True
        return changed

    def _add_unreported(self, changed: dict[Path, bool]) -> set[Path]:
        """Add what may have changed without an event. Return those where a change would have been missed."""
        if self._watch.moved or any(renamed and path not in self._watch.closed for path, renamed in changed.items()):
            self.unreported.reset()  # a file may have been mapped elsewhere, and then moved in
        was_mapped, self._mapped = self._mapped, self.unreported.mapped()
        modified = self._modified() - changed.keys() - was_mapped - self._mapped
        unreported = was_mapped | self._mapped | modified
        suspects, self.suspects = self.suspects, set()
        suspects |= self._send_anew({*filter(self._is_damaged, suspects)})
        for database in (path.removesuffix(LOG) if path in self._logs else path for path in suspects):
            if follower := self._logs.pop(database + LOG, None):
                follower.close()
                unreported |= {database, database + LOG}
        untold = (suspects - changed.keys() - unreported) | self.unreported.not_open(modified)
        for path in {*unreported, *suspects, *filter(changed.get, changed)}:
            changed.setdefault(path, False)
            self._appends.forget(path)
        return untold

    def _send_anew(self, damaged: set[Path]) -> set[Path]:
        """Have these names, and all below them, sent whole or as gone: that is right whatever an image has there.

        Where only the rights differ, only those are sent.
        """
        alike = {path for path in damaged if (found := _find_below(self._image, path)) and self._is(found.kind, path)}
        for path in alike:
            self._known[path] = self._known[path]._replace(rights=_NOTHING.rights)
        damaged = damaged - alike
        if folders := tuple(path + b"/" for path in damaged if self._is(stat.S_IFDIR, path)):
            damaged = damaged | {path for path in self._known if path.startswith(folders)}
        for path in damaged:
            self._known[path] = self._known.get(path, _NOTHING)._replace(kind=_NOTHING.kind)
        return damaged

    def _modified(self) -> set[Path]:
        """Return the open files whose modification time has moved since they were looked at."""
        modified = set()
        for path in self.unreported.polled:
            if self._is(stat.S_IFREG, path) and not self._is_followed(path):
                with contextlib.suppress(OSError):  # it is gone, which the kernel reports
                    if os.lstat(self._root + b"/" + path).st_mtime_ns != self._known[path].modified:
                        modified.add(path)
        return modified

    def _find(self, paths: Collection[Path]) -> dict[Path, _Found]:
        """Return what has these names now, directories first. What is behind a link is not in the directory."""
        there: dict[Path, _Found] = {}
        for path in sorted({b"", *paths}):
            above = os.path.dirname(path)
            folder = (there if above in paths else self._known).get(above)
            if not path or (folder and folder.kind == stat.S_IFDIR):
                found = _find_below(self._root, path)
                if found is not None:
                    there[path] = found
        return there

    def _other_names(self, changed: Collection[Path], there: dict[Path, _Found]) -> set[Path]:
        """Return what else the files are called that have changed: the kernel tells of a write by one name."""
        found = (names.get(path) for path in changed for names in (self._known, there))
        inodes = {one.inode for one in found if one and one.is_shared}
        inodes |= {int(match[1]) for match in map(_UNNAMED.search, changed) if match}
        if not inodes:
            return set()
        return {path for path, known in self._known.items() if known.inode in inodes and path not in changed}

    def _sources(self, gone: list[Path], there: dict[Path, _Found]) -> dict[int, Path]:
        """Return by their inodes what files were called that may have another name now.

        Not those from a directory that is none any more: what took its place has already come when they are asked for.
        """
        folders = {path for path, found in there.items() if found.kind != stat.S_IFDIR and self._is(stat.S_IFDIR, path)}
        ended = tuple(path + b"/" for path in folders)
        files = (path for path in gone if self._is(stat.S_IFREG, path) and not path.startswith(ended))
        return {self._known[path].inode: path for path in files}

    def _is(self, kind: int, path: Path) -> bool:
        """Say whether the image has something of this kind there."""
        known = self._known.get(path)
        return known is not None and known.kind == kind

    # --- what is there -----------------------------------------------------------------------------------------------

    def _look_at(self, path: Path, found: _Found, sources: dict[int, Path]) -> Iterator[Change]:
        """Yield what makes the same of what the image has under this name, or has had under another."""
        if found.kind == stat.S_IFLNK:
            target = self._target(path)
            if not self._is(stat.S_IFLNK, path) or os.readlink(os.path.join(self._image, path)) != target:
                yield Link(path, target)
        else:
            source = path if self._is(found.kind, path) else None
            to_compare = found.kind == stat.S_IFREG and not self._is_followed(path)
            if to_compare:
                source = sources.pop(found.inode, source)
            if source is None:
                yield (Folder if found.kind == stat.S_IFDIR else File)(path, found.rights)
            elif source != path:
                yield Moved(path, source)
            if to_compare:
                start = self._unchanged_bytes(path, found)
                yield from self._compare(path, source, start)
                if not start and source is not None and self._known[source].size < LARGE_BYTES:
                    self._warn_if_large(path, found.size)
            if source is not None and self._known[source].rights != found.rights:
                yield Permit(path, found.rights)
        self._known[path] = found

    def _target(self, link: Path) -> bytes:
        """Return where a link leads. At another replica an absolute path would lead back into this one's files."""
        target = os.readlink(place := os.path.join(self._root, link))
        found = (below(os.fsdecode(target), os.fsdecode(root)) for root in (self._root, self._shown))
        inside = next((rest for rest in found if rest is not None), None)
        if inside is None:
            return target
        relative = os.path.relpath(self._root + os.fsencode(inside), os.path.dirname(place))
        return relative if len(relative) <= max(len(target), _LINK_BYTES_MAX) else target

    def _unchanged_bytes(self, path: Path, found: _Found) -> int:
        if found.is_shared:  # it may have been closed by another name
            self._appends.forget(path)
            return 0
        return self._appends.unchanged_bytes(path, found.inode, found.size)

    def _bounded(self, change: Change) -> Change | Unread:
        if not isinstance(change, Write):
            return change
        self._room -= len(change.data)
        return Unread(change.path, change.at, len(change.data)) if self.left_unread else change

    def _warn_if_large(self, path: Path, size: int) -> None:
        if size >= LARGE_BYTES and not uses_log(os.path.join(self._root, path)):
            log.warning(LARGE, file=os.fsdecode(path), mib=size >> 20, hint="with SQLite, set journal_mode=WAL")

    def _compare(self, path: Path, source: Path | None, start: int = 0) -> Iterator[Change]:
        """Yield what makes the file that the image has as `source`, or an empty one, like the one that is there."""
        with contextlib.ExitStack() as stack:
            new = stack.enter_context(open(os.path.join(self._root, path), "rb", buffering=0)).fileno()
            old = None
            if source is not None:
                old = stack.enter_context(open(os.path.join(self._image, source), "rb", buffering=0)).fileno()
            size = os.fstat(new).st_size
            if size != (0 if old is None else os.fstat(old).st_size):
                yield Size(path, size)
            yield from differences(path, new, old, start)

    # --- SQLite ------------------------------------------------------------------------------------------------------

    def _is_followed(self, path: Path) -> bool:
        return path in self._logs or path + LOG in self._logs

    def _read_logs(self, changed: dict[Path, bool], closed: set[Path]) -> list[Change]:
        """Return what is new in the logs. Where one may not tell all, it and its database are to be compared."""
        changes = []
        for log, follower in [*self._logs.items()]:
            pair = {log, log.removesuffix(LOG)}
            if pair.isdisjoint(changed):
                continue
            # Whoever has closed the database may not have been SQLite, and may have written past the log.
            in_doubt = any(changed.get(path) for path in pair) or log.removesuffix(LOG) in closed
            # While no SQLite has them open, they are files like any other.
            news = None if in_doubt or not follower.is_in_use() else follower.look()
            if follower.is_unsound and log.removesuffix(LOG) in changed:
                news = None
            if news is None:
                self._logs.pop(log).close()
                changed |= {path: changed.get(path, False) for path in pair}
            changes += news or []
        return changes

    def _follow_logs(self, paths: Iterable[Path]) -> None:
        """Follow the logs among these files from now on, when the image has the same of them and of their databases."""
        for log in paths:
            database = log.removesuffix(LOG)
            if (
                log in self._logs
                or database == log
                or not all(self._is(stat.S_IFREG, path) for path in (log, database))
            ):
                continue
            follower = follow(self._root, database)
            if follower is not None:
                self._logs[log] = follower


def _find_below(root: bytes, path: Path) -> _Found | None:
    """Return what has a name now, if that is to be kept."""
    if is_too_long(path):
        return None
    try:
        found = os.lstat(place := os.path.join(root, path))
    except OSError as error:
        if error.errno not in CHANGED:
            raise
        return None
    kind = stat.S_IFMT(found.st_mode)
    is_file = kind == stat.S_IFREG
    if kind not in _KINDS or (is_file and is_left_out(place)):
        return None
    return _Found(
        found.st_ino,
        kind,
        rights_of(found),
        is_file and found.st_nlink > 1,
        found.st_size * is_file,
        found.st_mtime_ns,
    )
