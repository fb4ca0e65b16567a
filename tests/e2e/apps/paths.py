"""Names files by their whole paths: POST adds a line to the file that it names, or to one whose path is answered."""

import os
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        path = self.rfile.read(int(self.headers["Content-Length"])).decode() or str(Path("lines").absolute())
        with Path(path).open("a+") as file:
            file.write("line\n")
            file.seek(0)
            answer = f"{len(file.readlines())} {path}".encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    def log_message(self, *words: object) -> None:
        """Say nothing."""


HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
