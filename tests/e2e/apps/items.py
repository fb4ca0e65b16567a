"""A list in a file of the state directory: POST adds an item and answers its number, GET returns all.

It fails with 500 while the file that LOCKED names is there. With a second word on its command line, it renames the file
of that name at its start, as a migration would. The item "hang up" has it drop the connection, and hang.
"""

import json
import os
import signal
import socket
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

FILE, *OLDER = (Path(os.environ["OUTLIVE_STATE_DIR"], name) for name in sys.argv[1:])


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.answer(200, items())

    def do_POST(self) -> None:
        item = self.rfile.read(int(self.headers["Content-Length"])).decode()
        if item == "hang up":
            self.connection.shutdown(socket.SHUT_RDWR)
            signal.pause()
        if os.path.exists(os.environ.get("LOCKED", "")):
            self.answer(500, "locked")
        else:
            FILE.write_text(json.dumps([*items(), item]))
            self.answer(201, len(items()))

    def answer(self, status: int, value: object) -> None:
        body = json.dumps(value).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def items() -> list[str]:
    return [*json.loads(FILE.read_text())] if FILE.exists() else []


for older in filter(Path.exists, OLDER):
    older.rename(FILE)
HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
