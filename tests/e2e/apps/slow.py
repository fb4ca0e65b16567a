"""A service that takes 20 ms for every write, one after the other; each answer is the number of writes so far."""

import os
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

WRITE_SECONDS = 0.02
LOCK = threading.Lock()
NEVER = threading.Event()


class Slow(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    writes = 0

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", "0")))
        with LOCK:
            NEVER.wait(WRITE_SECONDS)
            Slow.writes += 1
            self.answer()

    def do_GET(self) -> None:
        self.answer()

    def answer(self) -> None:
        content = b"%d" % Slow.writes
        self.send_response(200)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *args: object) -> None:
        """Say nothing per request."""


if __name__ == "__main__":
    ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Slow).serve_forever()
