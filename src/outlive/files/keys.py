"""Which requests came under an `Idempotency-Key`, and what they were answered: a part of the image.

The newest answers are kept, up to SESSION_BYTES_MAX, and the keys of many more. SQLite holds them, so that they take no
memory and no time at a start. It may be newer than the stored place of the image, as the files may: what is noted again
does no harm.
"""

import sqlite3
import weakref
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import msgspec

from outlive import limits
from outlive.errors import StorageBroken
from outlive.files.changes import Keyed
from outlive.protocols.problems import problem
from outlive.replica.sessions import KEY_REUSED, OUTCOME_OVERHEAD_BYTES, WINDOW_EXPIRED
from outlive.types import Outcome

UNKNOWN = problem(
    504,
    "outcome_unknown",
    "It is not known whether the service has executed the request",
    "the service closed the connection or was lost before it answered; look before you send it again",
)
_TABLES = """
CREATE TABLE IF NOT EXISTS keys (number INTEGER PRIMARY KEY, id BLOB UNIQUE, fingerprint BLOB, answer INTEGER);
CREATE TABLE IF NOT EXISTS answers (ends INTEGER PRIMARY KEY, outcome BLOB);
"""
"""An answer is named by where it would end if all answers ever noted stood in a row."""
_KEY = """
INSERT INTO keys (id, fingerprint, answer) VALUES (?, ?, ?)
ON CONFLICT (id) DO UPDATE SET fingerprint = excluded.fingerprint, answer = excluded.answer
"""
_FIND = "SELECT id, fingerprint, answer, outcome FROM keys LEFT JOIN answers ON ends = answer"
_decode = msgspec.msgpack.Decoder(Outcome).decode


@contextmanager
def _vouched_for() -> Iterator[None]:
    """Have a file that can't be read or written end this replica, like any other of the image."""
    try:
        yield
    except sqlite3.Error as error:
        why = f"the keys of requests can't be read or written: {error}"
        raise StorageBroken(why, "see whether there is room; else let this replica rejoin as a new member") from error


class Keys:
    """What is noted in `file`. All may raise StorageBroken."""

    @_vouched_for()
    def __init__(self, file: Path) -> None:
        self._file = file
        self._connections = ExitStack()
        weakref.finalize(self, self._connections.close)  # a replica never closes its last image: threads may use it
        self._writer, self._reader = self._connect(self._connections), self._connect(self._connections)
        """Two, so that nobody who reads waits for the disk."""
        self._writer.executescript(_TABLES)

    def _connect(self, owner: ExitStack) -> sqlite3.Connection:
        connection = owner.enter_context(closing(sqlite3.connect(self._file, check_same_thread=False)))
        connection.execute("PRAGMA journal_mode = WAL")
        connection.execute("PRAGMA synchronous = NORMAL")  # what was not synced may be lost, but nothing is torn
        return connection

    def close(self) -> None:
        """Let go of the file."""
        self._connections.close()

    @_vouched_for()
    def answer(self, request_id: bytes, fingerprint: bytes) -> Outcome | None:
        """Return what a request is answered whose key has been used; None if it has not."""
        for _, first, answer, outcome in self._reader.execute(f"{_FIND} WHERE id = ?", (request_id,)):
            if first != fingerprint:
                return KEY_REUSED
            if answer is None:
                return UNKNOWN
            return WINDOW_EXPIRED if outcome is None else _decode(outcome)
        return None

    def notes(self) -> Iterator[Keyed]:
        """Yield all that is noted, oldest first; may run in a thread beside `note`."""
        with _vouched_for(), ExitStack() as owner:
            for request_id, fingerprint, answer, outcome in self._connect(owner).execute(f"{_FIND} ORDER BY number"):
                yield Keyed(request_id, fingerprint, None if answer is None else outcome or b"")

    def note(self, notes: Iterable[Keyed]) -> None:
        """Take what has counted, and forget what is too old."""
        with _vouched_for(), self._writer as database:
            for note in notes:
                database.execute(_KEY, (note.id, note.fingerprint, self._keep(note.data)))
            database.execute("DELETE FROM answers WHERE ends <= ?", (self._end - limits.SESSION_BYTES_MAX,))
            database.execute(
                "DELETE FROM keys WHERE number <= (SELECT max(number) FROM keys) - ?", (limits.KEYS_REMEMBERED,)
            )

    def _keep(self, outcome: bytes | None) -> int | None:
        """Return the name of an answer: 0 if it is not kept, None if there was none."""
        if not outcome:
            return outcome if outcome is None else 0
        ends = self._end + OUTCOME_OVERHEAD_BYTES + len(outcome)
        self._writer.execute("INSERT INTO answers VALUES (?, ?)", (ends, outcome))
        return ends

    @property
    def _end(self) -> int:
        (end,) = self._writer.execute("SELECT ifnull(max(ends), 0) FROM answers").fetchone()
        return int(end)
