"""A notebook in SQLite, with ids and times of its own: no two copies that execute the same requests would agree."""

import json
import os
import select
import sqlite3
import sys
import threading
import time
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

LOCK = threading.Lock()
DATABASE = sqlite3.connect("notes.db", check_same_thread=False, isolation_level=None)
DATABASE.execute("PRAGMA journal_mode=WAL")
DATABASE.execute("CREATE TABLE IF NOT EXISTS notes (id TEXT PRIMARY KEY, text TEXT, at REAL)")


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        with LOCK:
            rows = DATABASE.execute("SELECT text FROM notes").fetchall()
        self.answer(200, [text for (text,) in rows])

    def do_POST(self) -> None:
        text = self.rfile.read(int(self.headers["Content-Length"])).decode()
        note = str(uuid.uuid4())
        with LOCK:
            DATABASE.execute("INSERT INTO notes VALUES (?, ?, ?)", (note, text, time.time()))
        while self.path == "/wait" and not Path("../go").exists():  # told to go on by a test
            time.sleep(0.01)
            if select.select([self.connection], [], [], 0)[0]:
                return  # its client is gone, so nobody wants the answer
        done_at = time.monotonic() + 2
        while self.path == "/slow" and time.monotonic() < done_at:  # longer than a replica without clients stays
            time.sleep(0.01)
        if self.path == "/half":  # of an answer that ends with its connection
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b"half")
            threading.Event().wait()
        self.answer(201, note)

    def answer(self, status: int, value: object) -> None:
        body = json.dumps(value).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *args: object) -> None:
        pass


class Server(ThreadingHTTPServer):
    daemon_threads = True
    allow_reuse_port = "SHARES_PORT" in os.environ


Server((sys.argv[1] if sys.argv[1:] else "127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
