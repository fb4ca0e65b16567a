"""What replicas print: from pipe bytes to bounded lines, into a log file of bounded size, and back out for `logs`.

A replica's sidecar and service share one pipe, which outlives them both, so nothing is lost over a restart. Sidecars
write JSON lines; services write what they like. Lines are kept as they came and made readable only when shown.
"""

import asyncio
import contextlib
import json
import re
import time
from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from outlive import limits
from outlive.errors import encodable
from outlive.paths import exists
from outlive.replica.service import NOT_UP

FOLLOW_SECONDS = 0.2
LAST_WORDS = 5
"""Lines of a service that may say why it does not come up."""
TRACE_LINES_MAX = 60
_ERROR = re.compile(rb"[\w.]*(?:Error|Exception)\b|panic:")
"""Node, Java and Go name an error first, and a long trace follows. That line is told with the last ones."""


class LineSplitter(asyncio.Protocol):
    """Cuts a pipe's bytes into lines of at most LOG_LINE_BYTES_MAX and hands each on, without its end."""

    def __init__(self, on_line: Callable[[bytes], None]) -> None:
        self.ended = asyncio.Event()
        """All who wrote into the pipe have closed it."""
        self._on_line = on_line
        self._rest = b""

    def data_received(self, data: bytes) -> None:
        """Hand on every line that is complete, and what is too long to wait for."""
        *lines, self._rest = (self._rest + data).split(b"\n")
        for line in lines:
            for start in range(0, max(len(line), 1), limits.LOG_LINE_BYTES_MAX):
                self._on_line(line[start : start + limits.LOG_LINE_BYTES_MAX])
        while len(self._rest) >= limits.LOG_LINE_BYTES_MAX:
            self._on_line(self._rest[: limits.LOG_LINE_BYTES_MAX])
            self._rest = self._rest[limits.LOG_LINE_BYTES_MAX :]

    def eof_received(self) -> None:
        """Hand on what was left without an end."""
        if self._rest:
            self._on_line(self._rest)
        self.ended.set()


class LogFile:
    """Appends lines to a file and, once it is full, turns it into the one old file that is kept."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._file = path.open("ab", buffering=0)

    def write(self, line: bytes) -> None:
        """Append one line; it is readable at once. A full disk loses it, since the pipe must go on being read."""
        with contextlib.suppress(OSError):
            self._file.write(line + b"\n")
        if self._file.tell() >= limits.LOG_FILE_BYTES_MAX:
            self._file.close()
            self._path.replace(self._path.with_name(self._path.name + ".1"))
            self._file = self._path.open("ab", buffering=0)

    def close(self) -> None:
        """End the file."""
        self._file.close()


def last_lines(path: Path, count: int) -> list[bytes]:
    """The last `count` lines of a log file; empty when there is none."""
    try:
        with path.open("rb") as file:
            return list(deque((line.rstrip(b"\n") for line in file), maxlen=count))
    except FileNotFoundError:
        return []


def follow(paths: dict[str, Path], alive: Callable[[], bool]) -> Iterator[tuple[str, bytes]]:
    """Yield (name, line) as lines are appended, until `alive` says no more will come. Blocks between them."""
    positions = {name: path.stat().st_size if exists(path) else 0 for name, path in paths.items()}
    while True:
        more_to_come = alive()
        for name, path in paths.items():
            for line in _read_on(path, positions, name):
                yield name, line
        if not more_to_come:
            return
        time.sleep(FOLLOW_SECONDS)


def _read_on(path: Path, positions: dict[str, int], name: str) -> Iterator[bytes]:
    """Complete lines after the known position; a file that became shorter was replaced and is read from its start."""
    if not exists(path):
        return
    with path.open("rb") as file:
        if file.seek(0, 2) < positions[name]:
            positions[name] = 0
        file.seek(positions[name])
        for line in file:
            if not line.endswith(b"\n"):
                return
            positions[name] += len(line)
            yield line.rstrip(b"\n")


class LastWords:
    """Listens to a replica, and tells what its service said last when the sidecar finds that it does not come up."""

    def __init__(self) -> None:
        self._lines: deque[bytes] = deque(maxlen=TRACE_LINES_MAX)

    def take(self, line: bytes) -> list[str]:
        """Take the next line; return what is to be told now, if anything.

        Of many attempts in a row, ever fewer are told of.
        """
        fields = _fields(line)
        match fields:
            case {"event": event, "attempt": int(attempt), "why": why, "hint": hint} if event == NOT_UP:
                last = self._take_last()  # also if they are not told, or they would pass for the next attempt's
                return [f"{NOT_UP}: {why} - {hint}", *last] if attempt.bit_count() == 1 else []
        if not fields:
            self._lines.append(line)
        return []

    def _take_last(self) -> list[str]:
        lines = [*self._lines]
        self._lines.clear()
        last = [*filter(_ERROR.match, lines[:-LAST_WORDS])][-1:] + lines[-LAST_WORDS:]
        return [f"  {readable(one)}" for one in last]


def readable(line: bytes) -> str:
    """A line for people: a sidecar's JSON as `time level event key=value`, anything else as it is."""
    fields = _fields(line)
    if not fields:
        return line.decode(errors="replace")
    clock = str(fields.pop("timestamp", ""))[11:19]
    level = str(fields.pop("level", "info"))
    event = str(fields.pop("event"))
    rest = (f"{key}={value}" for key, value in fields.items() if key not in ("replica", "cluster"))
    text = " ".join(filter(None, [clock, f"{level:<7}", event, *rest]))
    return encodable(text)


def _fields(line: bytes) -> dict[str, Any]:
    """Return what a sidecar logged in a line; empty for a line of somebody else's."""
    with contextlib.suppress(ValueError, RecursionError):
        fields = json.loads(line) if line.startswith(b"{") else None
        if isinstance(fields, dict) and fields.keys() >= {"event", "room"}:
            return fields
    return {}
