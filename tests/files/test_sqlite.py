"""Databases with a write-ahead log: their images open, and hold what they held at that instant."""

import contextlib
import itertools
import os
import random
import shutil
import signal
import sqlite3
import struct
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.files.pair import Make, Pair

from outlive import limits
from outlive.files import capture
from outlive.files.changes import Write, pieces
from outlive.files.sqlite import FRAME, HEADER, WalFollower

SEEDS = 16
STEPS = 80


@pytest.fixture
def in_this_process(monkeypatch: pytest.MonkeyPatch) -> None:
    """A process loses its locks on a file when it closes that, as a look does. Each checkpoint would be compared."""
    monkeypatch.setattr(WalFollower, "is_in_use", lambda follower: os.path.exists(follower._place + b"-shm"))


class Users:
    """Connections that come and go, and do what SQLite's users do; some of it fails, as databases get locked."""

    def __init__(self, database: Path, draw: random.Random) -> None:
        self._database = database
        self._draw = draw
        self._connections: list[sqlite3.Connection] = []
        self._connect().execute("CREATE TABLE notes (id INTEGER PRIMARY KEY, text BLOB)")

    def act(self) -> None:
        """Do one thing."""
        one = self._draw.choice(self._connections) if self._connections else self._connect()
        deeds = (self._insert, self._delete, self._checkpoint, self._vacuum, self._spill, self._end, self._leave)
        deed = self._draw.choices((*deeds, self._restore), (60, 5, 3, 2, 5, 10, 8, 2))[0]
        with contextlib.suppress(sqlite3.OperationalError):
            deed(one)
        if self._draw.random() < 0.08:
            self._connect()

    def close(self) -> None:
        while self._connections:
            self._connections.pop().close()

    def _connect(self) -> sqlite3.Connection:
        one = sqlite3.connect(self._database, isolation_level=None, timeout=0.005)
        self._connections.append(one)
        with contextlib.suppress(sqlite3.OperationalError):
            one.execute(f"PRAGMA journal_mode={self._draw.choice(['wal'] * 7 + ['delete'])}")
        one.execute(f"PRAGMA wal_autocheckpoint={self._draw.choice([5, 20, 1000])}")
        return one

    def _insert(self, one: sqlite3.Connection) -> None:
        one.execute("INSERT INTO notes (text) VALUES (?)", (self._draw.randbytes(self._draw.choice([9, 300, 9000])),))

    def _delete(self, one: sqlite3.Connection) -> None:
        one.execute("DELETE FROM notes WHERE id % 3 = ?", (self._draw.randrange(3),))

    def _checkpoint(self, one: sqlite3.Connection) -> None:
        one.execute(f"PRAGMA wal_checkpoint({self._draw.choice(['passive', 'restart', 'truncate'])})").fetchall()

    def _vacuum(self, one: sqlite3.Connection) -> None:
        one.execute("VACUUM")

    def _spill(self, one: sqlite3.Connection) -> None:
        """Write much in a transaction that stays open, so that SQLite writes it before the commit."""
        one.execute("PRAGMA cache_size=2")
        one.execute("BEGIN")
        for _ in range(20):
            one.execute("INSERT INTO notes (text) VALUES (?)", (self._draw.randbytes(3000),))

    def _end(self, one: sqlite3.Connection) -> None:
        if one.in_transaction:
            one.execute(self._draw.choice(["COMMIT", "ROLLBACK"]))

    def _restore(self, one: sqlite3.Connection) -> None:
        """Put a backup in the place of the database."""
        backup = self._database.with_name("backup.db")
        backup.unlink(missing_ok=True)
        one.execute("VACUUM INTO ?", (str(backup),))
        self.close()
        backup.rename(self._database)

    def _leave(self, one: sqlite3.Connection) -> None:
        self._connections.remove(one)
        one.close()


def dump(root: Path, home: Path) -> list[str]:
    """Return what a service would find that was started on a copy of these files."""
    shutil.rmtree(home, ignore_errors=True)
    shutil.copytree(root, home, ignore=shutil.ignore_patterns("*-shm"))
    with contextlib.closing(sqlite3.connect(home / "notes.db")) as database:
        assert database.execute("PRAGMA integrity_check").fetchone() == ("ok",)
        return [*database.iterdump()]


@pytest.mark.parametrize("seed", range(SEEDS))
@pytest.mark.usefixtures("in_this_process")
def test_the_image_holds_what_was_committed(seed: int, make: Make, tmp_path: Path) -> None:
    pair, draw = make(), random.Random(seed)
    users = Users(pair.root / "notes.db", draw)
    try:
        for _ in range(STEPS):
            users.act()
            if draw.random() < 0.4:
                pair.look()
                assert dump(pair.image.files, tmp_path / "one") == dump(pair.root, tmp_path / "other")
    finally:
        users.close()


def remove_salts(database: Path, first: int) -> None:
    """Leave the committed frames from `first` on as SQLite 3.40 does. Services have it, whichever this Python has."""
    with open(f"{database}-wal", "r+b", buffering=0) as log:
        size = FRAME.size + HEADER.unpack(log.read(HEADER.size))[2]
        for at in itertools.count(HEADER.size + first * size, size):
            os.pwrite(log.fileno(), bytes(16), at + 8)
            if FRAME.unpack(os.pread(log.fileno(), FRAME.size, at))[1]:
                return


@pytest.mark.parametrize("seen", [True, False])
@pytest.mark.parametrize("checked", [True, False])
@pytest.mark.usefixtures("in_this_process")
def test_frames_committed_without_salts_reach_the_database(
    seen: bool, checked: bool, make: Make, tmp_path: Path
) -> None:
    """Some releases of SQLite write those after a large savepoint was rolled back. Checkpoints take them as others."""
    pair, draw = make(), random.Random(1)
    with contextlib.closing(sqlite3.connect(pair.root / "notes.db", isolation_level=None)) as database:
        database.executescript("PRAGMA journal_mode=WAL; CREATE TABLE notes (text); CREATE TABLE bulk (k PRIMARY KEY)")
        for _ in range(2):
            database.execute("INSERT INTO notes VALUES ('before')")
            pair.look()
        frames = (pair.root / "notes.db-wal").stat().st_size // (FRAME.size + 4096)
        database.executescript("BEGIN; SAVEPOINT import")
        database.executemany("INSERT INTO bulk VALUES (?)", ((draw.randbytes(100).hex(),) for _ in range(12_000)))
        for step in ("ROLLBACK TO import", "RELEASE import", "INSERT INTO notes VALUES ('failed')", "COMMIT"):
            database.execute(step)
        remove_salts(pair.root / "notes.db", frames)
        for step in ("INSERT INTO notes VALUES ('after')", "PRAGMA wal_checkpoint", "INSERT INTO bulk VALUES (1)"):
            if seen:
                pair.look()
            database.execute(step).fetchall()
            if checked and "checkpoint" in step:  # a fail-over may come before the log begins anew
                pair.look()
                assert (pair.image.files / "notes.db").read_bytes() == (pair.root / "notes.db").read_bytes()
        pair.look()
        assert dump(pair.image.files, tmp_path / "one") == [*database.iterdump()]


@pytest.mark.usefixtures("in_this_process")
def test_what_a_rollback_has_left_in_the_log_is_not_sent_with_each_commit(make: Make) -> None:
    """Those frames have no salts either."""
    pair, draw = make(), random.Random(1)
    with contextlib.closing(sqlite3.connect(pair.root / "notes.db", isolation_level=None)) as database:
        database.executescript("PRAGMA journal_mode=WAL; PRAGMA cache_size=5; PRAGMA synchronous=OFF")
        database.executescript("CREATE TABLE notes (text); CREATE TABLE bulk (k PRIMARY KEY); BEGIN")
        database.executemany("INSERT INTO bulk VALUES (?)", ((draw.randbytes(100).hex(),) for _ in range(1000)))
        database.execute("ROLLBACK")
        database.executescript("PRAGMA wal_checkpoint; INSERT INTO notes VALUES (0)")
        pair.look()
        for number in range(100):
            database.execute("INSERT INTO notes VALUES (?)", (number,))
            assert sum(len(change.data) for change in pair.look() if isinstance(change, Write)) < 20_000


WRITER = """
import random, sqlite3, sys
database = sqlite3.connect(sys.argv[1], isolation_level=None)
for setting in ("journal_mode=WAL", "synchronous=OFF", "cache_size=5", "wal_autocheckpoint=60"):
    database.execute("PRAGMA " + setting)
database.execute("CREATE TABLE notes (id INTEGER PRIMARY KEY, text BLOB)")
print(flush=True)
while True:
    database.execute("BEGIN")
    for _ in range(random.choice([1, 1, 1, 20])):
        database.execute("REPLACE INTO notes VALUES (abs(random() % 200), randomblob(?))", (random.choice([9, 9000]),))
    database.execute(random.choice(["COMMIT", "COMMIT", "COMMIT", "ROLLBACK"]))
"""


def test_a_writer_may_stand_still_anywhere(make: Make, tmp_path: Path) -> None:
    pair = make()
    command = [sys.executable, "-c", WRITER, str(pair.root / "notes.db")]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as writer:
        try:
            assert writer.stdout is not None
            writer.stdout.readline()
            for _ in range(50):
                writer.send_signal(signal.SIGSTOP)
                os.waitpid(writer.pid, os.WUNTRACED)
                pair.look()
                assert dump(pair.image.files, tmp_path / "one") == dump(pair.root, tmp_path / "other")
                writer.send_signal(signal.SIGCONT)
                time.sleep(random.random() * 0.002)
        finally:
            writer.kill()


def told(pair: Pair) -> int:
    return sum(len(change.data) for change in pair.look() if isinstance(change, Write))


STATEMENTS = """
import sqlite3, sys
database = sqlite3.connect(sys.argv[1], isolation_level=None)
for line in sys.stdin:
    database.executescript(line)
    print(flush=True)
"""


@pytest.mark.parametrize("locking", ["NORMAL", "EXCLUSIVE"])
def test_a_row_costs_the_same_in_a_large_database(make: Make, locking: str) -> None:
    def cost(statements: str) -> int:
        assert service.stdin is not None
        assert service.stdout is not None
        service.stdin.write(f"{statements}\n".encode())
        assert service.stdout.readline()
        return told(pair)

    pair = make()
    command = [sys.executable, "-c", STATEMENTS, str(pair.root / "notes.db")]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as service:
        cost(
            f"PRAGMA locking_mode={locking}; PRAGMA journal_mode=WAL; PRAGMA wal_autocheckpoint=0;"
            " CREATE TABLE notes (text); INSERT INTO notes VALUES (randomblob(20000000))"
        )
        assert cost("INSERT INTO notes VALUES ('small')") < 20_000
        assert cost("PRAGMA wal_checkpoint(RESTART)") < 20_000
        if locking == "NORMAL":  # without a wal-index nothing tells what was committed, and the pages are sent
            assert cost("INSERT INTO notes VALUES ('the log begins anew')") < 20_000


@pytest.mark.usefixtures("in_this_process")
def test_a_frame_whose_page_is_still_to_come_is_not_committed(make: Make, tmp_path: Path) -> None:
    """SQLite writes a frame's header first. Where the log has begun anew, an old page lies behind it."""
    names, states = ("notes.db", "notes.db-wal", "notes.db-shm"), []
    with contextlib.closing(sqlite3.connect(tmp_path / names[0], isolation_level=None)) as database:
        database.execute("PRAGMA journal_mode=WAL")
        database.execute("CREATE TABLE notes (text)")
        for number in range(9):
            database.execute("INSERT INTO notes VALUES (?)", (number,))
        database.execute("PRAGMA wal_checkpoint(RESTART)").fetchall()
        for number in range(3):
            database.execute("INSERT INTO notes VALUES (?)", (f"late {number}",))
            states.append([(tmp_path / name).read_bytes() for name in names])
    pair = make(lambda root: [(root / name).write_bytes(data) for name, data in zip(names, states[0], strict=True)])
    (_, before, index), (_, after, _) = states[:2]
    page = HEADER.size + 2 * FRAME.size + 4096
    halfway = [states[0][0], after[:page] + before[page:], index]
    assert before != halfway[1] != after
    for state in (halfway, *states[1:]):
        for name, data in zip(names, state, strict=True):
            with (pair.root / name).open("r+b") as file:
                file.write(data)
        pair.look()
        assert dump(pair.image.files, tmp_path / "one") == dump(pair.root, tmp_path / "other")


@pytest.mark.parametrize("memory", [1_000_000, limits.UNSHIPPED_BYTES_MAX])
@pytest.mark.usefixtures("in_this_process")
def test_a_large_transaction_fits_memory_and_the_entries_of_the_log(
    memory: int, make: Make, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "UNSHIPPED_BYTES_MAX", memory)
    pair = make()
    with contextlib.closing(sqlite3.connect(pair.root / "notes.db", isolation_level=None)) as database:
        database.execute("PRAGMA journal_mode=WAL")
        database.execute("CREATE TABLE notes (text)")
        pair.look()
        for size in (3_000_000, 9, 3_000_000, 9):
            database.execute("INSERT INTO notes VALUES (randomblob(?))", (size,))
            changes = pair.look()
            assert pair.capture.left_unread == (size > memory)
            assert max(map(len, pieces(changes))) < limits.COMMAND_BYTES_MAX
        assert dump(pair.image.files, tmp_path / "one") == dump(pair.root, tmp_path / "other")


def test_a_database_may_be_overwritten_while_a_crash_has_left_its_log(make: Make, tmp_path: Path) -> None:
    with contextlib.closing(sqlite3.connect(tmp_path / "notes.db", isolation_level=None)) as database:
        database.execute("PRAGMA journal_mode=WAL")
        database.execute("CREATE TABLE notes (text)")
        pair = make(lambda root: [shutil.copy(file, root) for file in tmp_path.glob("notes.db*")])
    shutil.copy(tmp_path / "notes.db", pair.root)
    pair.look()
    assert (pair.image.files / "notes.db").read_bytes() == (tmp_path / "notes.db").read_bytes()


def with_notes(database: Path) -> sqlite3.Connection:
    """Return a connection to a database whose 50 rows are all in its log."""
    connection = sqlite3.connect(database, isolation_level=None)
    connection.executescript("PRAGMA journal_mode=WAL; CREATE TABLE notes (text)")
    connection.executemany("INSERT INTO notes VALUES (?)", [(f"note {number}",) for number in range(50)])
    return connection


@pytest.mark.parametrize("preallocated", [False, True])
@pytest.mark.usefixtures("in_this_process")
def test_a_log_that_is_unpacked_after_its_index_arrives_whole(preallocated: bool, make: Make, tmp_path: Path) -> None:
    pair = make()
    with contextlib.closing(with_notes(tmp_path / "notes.db")) as backup:
        for name in ("notes.db", "notes.db-shm"):
            shutil.copy(tmp_path / name, pair.root)
        with (tmp_path / "notes.db-wal").open("rb") as source, (pair.root / "notes.db-wal").open("wb", 0) as log:
            log.truncate(preallocated * os.fstat(source.fileno()).st_size)
            while log.write(source.read(10_240)):
                pair.look()
        assert dump(pair.image.files, tmp_path / "opened") == [*backup.iterdump()]


def test_the_comparison_of_all_files_mends_a_database_too(make: Make, tmp_path: Path) -> None:
    pair = make()
    with contextlib.closing(with_notes(pair.root / "notes.db")) as database:
        pair.look()
        os.truncate(pair.image.files / "notes.db-wal", 50_000)
        pair.capture.suspects |= {*filter(pair.capture.seems_different, pair.capture.paths())}
        pair.look()
        assert dump(pair.image.files, tmp_path / "opened") == [*database.iterdump()]


@pytest.mark.parametrize("name", ["notes.db-wal", "another name"])
def test_an_older_log_that_is_written_as_a_plain_file_replaces_the_newer(make: Make, tmp_path: Path, name: str) -> None:
    pair = make()
    (pair.root / "notes.db-wal").touch()
    if not (pair.root / name).exists():
        (pair.root / name).hardlink_to(pair.root / "notes.db-wal")
    with contextlib.closing(with_notes(tmp_path / "notes.db")):
        shutil.copy(tmp_path / "notes.db", pair.root)
        log = (tmp_path / "notes.db-wal").read_bytes()
    for version in (log, log[: HEADER.size + 3 * (FRAME.size + 4096)]):
        (pair.root / name).write_bytes(version)
        pair.look()
        assert (pair.image.files / "notes.db-wal").read_bytes() == version


@pytest.mark.parametrize(("written", "mode"), [("notes.db", "wb"), ("notes.db-wal", "ab")])
def test_a_stored_database_with_its_log_is_a_plain_file_while_no_sqlite_has_it(
    make: Make, tmp_path: Path, written: str, mode: str
) -> None:
    pair = make()
    with contextlib.closing(with_notes(tmp_path / "notes.db")):
        for name in ("notes.db", "notes.db-wal"):
            shutil.copy(tmp_path / name, pair.root)
    pair.look()
    with (pair.root / written).open(mode, buffering=0) as file:
        file.write(b"a new upload")
        pair.look()
        assert (pair.image.files / written).read_bytes() == (pair.root / written).read_bytes()


VISITS = """
import sqlite3, sys
kept = sqlite3.connect(sys.argv[1], isolation_level=None)
kept.executescript("PRAGMA journal_mode=WAL; CREATE TABLE notes (text)")
for line in sys.stdin:
    visit = sqlite3.connect(sys.argv[1], isolation_level=None)
    visit.execute("INSERT INTO notes VALUES (1)")
    visit.close()
    print(flush=True)
"""


def test_a_connection_for_each_request_costs_no_comparison(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    pair = make()
    command = [sys.executable, "-c", VISITS, str(pair.root / "notes.db")]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as service:
        assert service.stdin is not None
        assert service.stdout is not None
        for _ in range(3):
            service.stdin.write(b"\n")
            service.stdout.readline()
            assert pair.look()
            monkeypatch.setattr(capture, "differences", lambda *_: pytest.fail("a file is read whole"))


def test_a_database_with_two_names_is_the_same_under_both(make: Make, tmp_path: Path) -> None:
    pair = make()
    with contextlib.closing(with_notes(pair.root / "notes.db")) as database:
        for file in [*pair.root.iterdir()]:
            (pair.root / f"twin-{file.name}").hardlink_to(file)
        pair.look()
        database.execute("INSERT INTO notes VALUES ('one more')")
        pair.look()
        assert (pair.image.files / "twin-notes.db-wal").read_bytes() == (pair.root / "notes.db-wal").read_bytes()


@pytest.mark.parametrize("create", [os.mkdir, os.mkfifo])
def test_something_else_may_have_the_name_of_the_wal_index(
    make: Make, tmp_path: Path, create: Callable[[Path], None]
) -> None:
    pair = make()
    with contextlib.closing(sqlite3.connect(tmp_path / "db")) as database:
        database.executescript("PRAGMA journal_mode=WAL; CREATE TABLE notes (text)")
        for name in ("db", "db-wal"):
            shutil.copy(tmp_path / name, pair.root)
    create(pair.root / "db-shm")
    pair.look()
    assert (pair.image.files / "db-wal").read_bytes() == (pair.root / "db-wal").read_bytes()


def test_a_log_with_an_absurd_page_size_is_a_plain_file(make: Make) -> None:
    pair = make()
    (pair.root / "x-shm").write_bytes(struct.pack("=16xI28x", 2**32 - 1) * 2)
    (pair.root / "x-wal").write_bytes(log := HEADER.pack(0x377F0682, 3007000, 2**32 - 1, 0, 0, 0, 0, 0))
    (pair.root / "x").write_bytes(b"SQLite format 3\0\x10\0\2\2")
    pair.look()
    assert (pair.image.files / "x-wal").read_bytes() == log
