"""What a service does past this replica: files that it writes where nobody replicates them, and would be missing at
whoever comes to execute it; and addresses by which clients could get answers that nobody holds back.
"""

import asyncio
import os
import re
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from pathlib import Path

import structlog

from outlive.durable import as_text
from outlive.files.open_files import descriptors, is_hidden
from outlive.replica.listeners import OPEN_ADDRESS, listening, open_addresses
from outlive.replica.place import Place

log = structlog.get_logger(room="files")

LOGS = re.compile(r"/logs?/|\.log(\.\d+)?$")
PASSING = re.compile("/(tmp|var/tmp|run|dev|proc|sys)/")
"""Matches directories whose contents a service can do without."""
MADE_ANEW = re.compile(r"(^|/)(te?mp|\.?cache)/|^(\.next|build|dist|obj|target)/|\.pid$")
"""The same within a project."""
NAMED_MAX = 20
"""A service may open a new file for each request."""
WALK_PAUSE_SECONDS_MIN, WALK_PAUSE_FACTOR = 2.0, 200
"""A pause is so many times as long as the walk before it, so a large project slows nobody down."""
NOT_REPLICATED = "the service writes a file that is not replicated"
ELSEWHERE = "have it write to {files}, or to the relative path that --files names: other paths may lead past its copy"
HIDDEN = "a process of the service can't be inspected: what it writes by mmap would be lost with its machine"
STALE = "the directory was replaced, and what the service writes by this path is no longer replicated"
PAST_US = "have it listen at 127.0.0.1: what it answers by this way may be lost with its machine"
_LAST_STANDARD_STREAM = 2


class Warnings:
    """Names each such file and address in the log, once. For `work` and `shown`, see `strays`."""

    def __init__(self, work: Path, shown: Path | None) -> None:
        self._work = work
        self._shown = shown
        self._named: set[str] = set()
        self.files: list[str] = []
        """The first of the files that were named, as text that JSON can hold."""

    def check(self, pids: Collection[int]) -> None:
        """Look at these processes. Blocks for some milliseconds."""
        if len(self._named) >= NAMED_MAX:
            return
        shown = self._shown and real(self._shown)
        files, addresses = strays(pids, self._work, shown), open_addresses(listening(pids))
        new = map(as_text, sorted(files - self._named))
        self.files = [*self.files, *new][:NAMED_MAX]
        for file in sorted(files - self._named):
            log.warning(NOT_REPLICATED, file=file, hint=ELSEWHERE)
        for address in sorted(addresses - self._named):
            log.warning(OPEN_ADDRESS, address=address, hint=PAST_US)
        if HIDDEN not in self._named and any(map(is_hidden, pids)):
            log.error(HIDDEN, hint="run Outlive as the service's user, or give it the capability SYS_PTRACE")
            self._named.add(HIDDEN)
        if shown and STALE not in self._named and any(_finds_other(pid, self._work, shown) for pid in pids):
            log.warning(STALE, path=str(self._shown), hint="if the service uses that path, restart it")
            self._named.add(STALE)
        self._named |= files | addresses


class LeftFiles:
    """Files that the service has written to its copy of the project. An upload is closed before `strays` sees it."""

    def __init__(self, directory: str | None, template: str | None) -> None:
        self._place = Place(Path(directory), Path(template)) if directory and template else Place()
        self._named: set[str] = set()
        self.files: list[str] = []
        """One for each directory at the top, as of the last walk."""

    async def run(self, executes: Callable[[], object]) -> None:
        """Walk now and then while this replica `executes` the service; ends by being cancelled."""
        while True:
            began = time.monotonic()
            if executes():
                await asyncio.to_thread(self.walk)
            await asyncio.sleep(max(WALK_PAUSE_SECONDS_MIN, (time.monotonic() - began) * WALK_PAUSE_FACTOR))

    def walk(self) -> None:
        """Find them, and name those of a new directory in the log. Blocks."""
        try:
            names = [name for name in self._place.strays() if not (LOGS.search(f"/{name}") or MADE_ANEW.search(name))]
        except FileNotFoundError:
            return  # a file has gone meanwhile, and the next walk will do
        except OSError as error:
            self._warn_once("", "the service's directory can't be searched for stray files", why=str(error))
            return
        found: dict[str, str] = {}
        for name in names:
            if len(found) < NAMED_MAX and os.path.isfile(file := f"{self._place.directory}/{name}"):
                found.setdefault(name.partition("/")[0], as_text(file))
        self.files = [*found.values()]
        for top, file in found.items():
            self._warn_once(top, NOT_REPLICATED, file=file, hint=ELSEWHERE)

    def _warn_once(self, top: str, what: str, **details: str) -> None:
        if top not in self._named and len(self._named) < NAMED_MAX:
            self._named.add(top)
            log.warning(what, **details)


def strays(pids: Iterable[int], work: Path, shown: Path | None = None) -> set[str]:
    """Return the files that these processes have open for writing and that are not below `work`.

    They may know that as `shown`. Beside `work` are the other directories of this copy, wherever they may be.
    """
    elsewhere = {name for pid in pids for name in _outside(pid, work, shown) if not LOGS.search(name)}
    return {name for name in elsewhere if Path(name).is_relative_to(work.parent) or not PASSING.match(name)}


def _outside(pid: int, work: Path, shown: Path | None) -> Iterator[str]:
    inside = (f"{work}/", f"{shown}/") if shown and not _finds_other(pid, work, shown) else (f"{work}/",)
    for one in descriptors([pid]):
        if one.number > _LAST_STANDARD_STREAM and not one.name.startswith(inside):  # those come from us
            yield one.name


def real(path: Path) -> Path:
    """Return where a path leads now. `Path.resolve` would raise at a loop of links."""
    return Path(os.path.realpath(path))


def _finds_other(pid: int, work: Path, shown: Path) -> bool:
    """Say whether a process finds something else than `work` at `shown`."""
    try:
        return not work.samefile(f"/proc/{pid}/root{shown}")
    except OSError:
        return False
