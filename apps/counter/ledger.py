"""The counter as most services are: its state is a SQLite database, and each change gets an id and a time of its own.

    GET  /integer    -> 200 {"value":n}
    POST /integer    {"op":"INC"|"DEC","value":k} -> 201 {"value":n}, n being the new value

The database is `data/ledger.db`. It needs nothing but Python, and knows nothing of replication.
"""

import json
import os
import sqlite3
import threading
import uuid
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

database = sqlite3.connect("data/ledger.db", check_same_thread=False)
database.execute("PRAGMA journal_mode = WAL")
database.execute("CREATE TABLE IF NOT EXISTS changes (id TEXT PRIMARY KEY, at TEXT, step INTEGER)")
writing = threading.Lock()


def value() -> int:
    """Return the sum of all changes."""
    (total,) = database.execute("SELECT COALESCE(SUM(step), 0) FROM changes").fetchone()
    return int(total)


class Ledger(BaseHTTPRequestHandler):
    """One client."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        with writing:
            self.answer(200, value())

    def do_POST(self) -> None:
        change = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        step = change["value"] if change["op"] == "INC" else -change["value"]
        with writing, database:
            database.execute(
                "INSERT INTO changes VALUES (?, ?, ?)", (str(uuid.uuid4()), datetime.now(UTC).isoformat(), step)
            )
            total = value()
        self.answer(201, total)

    def answer(self, status: int, total: int) -> None:
        body = json.dumps({"value": total}).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *words: object) -> None:
        """Say nothing of each request."""


address = os.environ.get("HOST", "127.0.0.1"), int(os.environ.get("PORT", "3000"))
ThreadingHTTPServer(address, Ledger).serve_forever()
