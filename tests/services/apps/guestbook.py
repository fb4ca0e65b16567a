"""Lines in memory, on the standard library's own server; a body that is not JSON is an exception there.
So is a POST while the file that its `X-Lock` names is there. While the one in `X-Cut` is, its answer lacks the body.

python guestbook.py PORT [HTTP/1.1]
"""

import json
import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

entries = []


class Handler(BaseHTTPRequestHandler):
    protocol_version = sys.argv[2] if sys.argv[2:] else "HTTP/1.0"

    def do_PUT(self):
        self.answer(200, "its body is not read")

    def do_GET(self):
        self.answer(200, entries)

    def do_POST(self):
        if os.path.exists(self.headers.get("X-Lock", "")):
            raise OSError("locked")
        entries.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self.answer(201, len(entries))

    def answer(self, status, content):
        body = json.dumps(content).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if not os.path.exists(self.headers.get("X-Cut", "")):
            self.wfile.write(body)


ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
