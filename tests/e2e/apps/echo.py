"""A service that remembers how each request was delivered to it; GET /deliveries lists them, oldest first."""

import json
import os
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

DELIVERIES: list[dict[str, str]] = []
LOCK = threading.Lock()


class Echo(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        with LOCK:
            self.answer(json.dumps(DELIVERIES).encode())

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", "0")))
        with LOCK:
            DELIVERIES.append({name.lower(): value for name, value in self.headers.items()} | {"body": body.decode()})
            self.answer(b'{"delivered":%d}' % len(DELIVERIES))

    def answer(self, content: bytes) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *args: object) -> None:
        """Say nothing per request."""


if __name__ == "__main__":
    ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Echo).serve_forever()
