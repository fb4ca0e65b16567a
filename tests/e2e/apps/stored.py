"""Notes in an SQLite database, by the contract: each request's `log-index` is stored, that of a read too.

No answer to a write shows what it holds.
"""

import json
import os
import sqlite3
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer
from threading import Lock

lock = Lock()


class Stored(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def serve(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        with lock, database:
            if self.headers["log-index"]:
                database.execute("UPDATE place SET last = ?", (int(self.headers["log-index"]),))
            content = json.dumps(self.execute(body)).encode()
        self.send_response(500 if self.path == "/fail" else 200)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_POST = do_PUT = serve  # noqa: N815 - the names that http.server calls

    def execute(self, body: bytes) -> object:
        if self.command == "POST" and self.path != "/fail":
            database.execute("INSERT INTO notes VALUES (?)", (body.decode(),))
            return {"ok": True}
        if self.command == "PUT":
            state = json.loads(body)
            database.execute("DELETE FROM notes")
            database.executemany("INSERT INTO notes VALUES (:text)", state["notes"])
            database.execute("UPDATE place SET last = :index", state)
        notes = [{"text": text} for (text,) in database.execute("SELECT text FROM notes ORDER BY rowid")]
        (index,) = database.execute("SELECT last FROM place").fetchone()
        return notes if self.path == "/notes" else {"index": index, "notes": notes}

    def log_message(self, *args: object) -> None:
        """Say nothing per request."""


if __name__ == "__main__":
    database = sqlite3.connect(Path(os.environ["OUTLIVE_STATE_DIR"]) / "notes.db", check_same_thread=False)
    database.executescript(
        "PRAGMA synchronous = OFF;"
        "CREATE TABLE IF NOT EXISTS notes (text TEXT); CREATE TABLE IF NOT EXISTS place AS SELECT 0 AS last;"
    )
    # An HTTPServer would look up its own name, which takes 5 s where no name server is in reach.
    ThreadingTCPServer.allow_reuse_address = ThreadingTCPServer.daemon_threads = True
    ThreadingTCPServer((os.environ["HOST"], int(os.environ["PORT"])), Stored).serve_forever()
