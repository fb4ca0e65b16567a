"""What `outlive doctor` checks on one machine. All of it blocks."""

import ctypes
import os
import resource
import shutil
import statistics
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Literal

import msgspec

from outlive import limits
from outlive.config import RunConfig, data_directory
from outlive.errors import Misuse
from outlive.ops import ports
from outlive.ops.layout import refuse_missing_program
from outlive.ops.project import WORK
from outlive.storage.room import Room, room_at
from outlive.transport.tls import Credentials, TlsFiles

Level = Literal["ok", "warning", "failure"]
SIGNS = {"ok": "√", "warning": "‼", "failure": "×"}
FSYNCS = 9
FSYNC_SECONDS_MAX = 0.02
"""Every write waits for one."""
RENEW_DAYS = 30
_UNSYNCHRONISED = 5
"""TIME_ERROR in adjtimex(2)."""


class Finding(msgspec.Struct, frozen=True):
    """The result of one check."""

    check: str
    level: Level
    what: str
    hint: str = ""
    host: str = ""

    def __str__(self) -> str:
        subject = f"{self.host} {self.check}".strip()
        return f"{SIGNS[self.level]} {subject}: {self.what}" + (f" - {self.hint}" if self.hint else "")


def finding(check: str, what: str, hint: str, *, ok: bool, otherwise: Level = "warning") -> Finding:
    """Return a finding, with the hint only if something is wrong."""
    return Finding(check, "ok", what) if ok else Finding(check, otherwise, what, hint)


def of_machine(run: RunConfig) -> Iterator[Finding]:
    """Check what has to hold both before a start and after it."""
    home = data_directory(run)
    directory = next(path for path in (home, *home.parents) if os.path.exists(path))
    yield from (_clock(), _disk(directory), _fsync(directory), _open_files(run))
    if run.files:
        yield _watches(home / WORK if os.path.exists(home / WORK) else Path(run.files))
    if run.host.tls:
        yield _certificate(run.host.certificates)


def before_start(run: RunConfig) -> Iterator[Finding]:
    """Check the program and the ports, too."""
    yield from of_machine(run)
    if run.command:
        yield from _refusals("command", f"{run.command[0]} is there", lambda: refuse_missing_program(run.command))
    yield from _refusals("ports", "all are free", lambda: ports.refuse_taken(run, range(1, run.replicas + 1)))


def _refusals(check: str, fine: str, refuse: Callable[[], object]) -> Iterable[Finding]:
    try:
        refuse()
    except Misuse as error:
        return [Finding(check, "failure", *line.rsplit(" - ", 1)) for line in str(error).splitlines()]
    return [Finding(check, "ok", fine)]


def _clock() -> Finding:
    kept = ctypes.CDLL(None).adjtimex(ctypes.create_string_buffer(512)) != _UNSYNCHRONISED
    what = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime()) + ("" if kept else ", and nothing keeps it right")
    return finding("clock", what, "run chrony or systemd-timesyncd", ok=kept)


def _disk(directory: Path) -> Finding:
    what = f"{shutil.disk_usage(directory).free >> 20:,} MiB are free at {directory}"
    hint = "the disk is all but full: make room, or give it a larger volume"
    return finding("disk", what, hint, ok=room_at(directory) is Room.OK, otherwise="failure")


def _fsync(directory: Path) -> Finding:
    try:
        with tempfile.TemporaryFile(dir=directory) as file:
            seconds = statistics.median(_time_fsync(file.fileno()) for _ in range(FSYNCS))
    except OSError as error:
        return Finding("fsync", "failure", f"can't write in {directory}: {error.strerror}", "give another data_dir")
    hint = "every write waits so long: put data_dir on a local SSD"
    return finding("fsync", f"{seconds * 1000:.1f} ms", hint, ok=seconds <= FSYNC_SECONDS_MAX)


def _time_fsync(descriptor: int) -> float:
    began = time.monotonic()
    os.pwrite(descriptor, bytes(4096), 0)
    os.fdatasync(descriptor)
    return time.monotonic() - began


def _open_files(run: RunConfig) -> Finding:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed = 2 * run.http.connections_max + limits.RESERVED_DESCRIPTORS
    hint = f"{run.http.connections_max} clients need {needed}: raise LimitNOFILE, or `ulimit -Hn`"
    return finding("open files", f"{most:,} are allowed", hint, ok=most >= needed)


def _watches(files: Path) -> Finding:
    most = int(Path("/proc/sys/fs/inotify/max_user_watches").read_text())
    needed = 2 * sum(1 for _ in os.walk(files))
    hint = "raise fs.inotify.max_user_watches"
    return finding("inotify watches", f"{needed:,} of {most:,} are needed", hint, ok=2 * needed <= most)


def _certificate(files: TlsFiles) -> Finding:
    try:
        days = (Credentials(files).expires_at - time.time()) / (24 * 3600)
    except Misuse as error:
        return Finding("certificate", "failure", error.what, error.hint)
    return finding("certificate", f"good for {days:.0f} days", "see `outlive tls renew`", ok=days > RENEW_DAYS)
