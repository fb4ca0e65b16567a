"""A service that keeps notes in an SQLite database in its own directory, with a write-ahead log beside it.

With `--requeue` each start changes the notes "running" to "queued", as a job queue does after a crash.
"""

import os
import sqlite3
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path


class Rows(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        text = self.rfile.read(int(self.headers["Content-Length"])).decode()
        with database:
            database.execute("INSERT INTO notes (text) VALUES (?)", (text,))
        self.send_response(201)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *args: object) -> None:
        """Say nothing per request."""


if __name__ == "__main__":
    database = sqlite3.connect(Path(os.environ["OUTLIVE_STATE_DIR"]) / "notes.db")
    database.execute("PRAGMA journal_mode = WAL")
    database.execute("CREATE TABLE IF NOT EXISTS notes (id INTEGER PRIMARY KEY, text TEXT)")
    if "--requeue" in sys.argv:
        with database:
            database.execute("UPDATE notes SET text = 'queued' WHERE text = 'running'")
    HTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Rows).serve_forever()
