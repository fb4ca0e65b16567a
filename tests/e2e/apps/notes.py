"""A service that keeps notes in memory, and all of them in its snapshot; it answers {"ok":true} to each.

With `--ids`, each note gets a random id, which no answer shows. With `--limit N` a body of more than N bytes is
refused, as web frameworks do by default. With `--forget`, notes that are restored have lost their text.
With `--stamp`, they get the time of the restore. With `--slow N`, a restore takes N seconds.
`GET /last` tells the last note, which no snapshot holds. Nor does one hold the likes that `POST /like` counts.
"""

import argparse
import json
import os
import threading
import time
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

OPTIONS = argparse.ArgumentParser()
OPTIONS.add_argument("--ids", action="store_true")
OPTIONS.add_argument("--forget", action="store_true")
OPTIONS.add_argument("--stamp", action="store_true")
OPTIONS.add_argument("--slow", type=int, default=0)
OPTIONS.add_argument("--limit", type=int, default=1 << 30)

notes: list[dict[str, str]] = []
last: dict[str, str] = {}
likes: list[dict[str, str]] = []
lock = threading.Lock()


class Notes(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        with lock:
            self.answer(200, last if self.path == "/last" else notes)

    def do_POST(self) -> None:
        note = {"text": self.body().decode()}
        if self.path == "/like":
            likes.append(note)
            self.answer(200, {"likes": len(likes)})
            return
        if options.ids:
            note["id"] = str(uuid.uuid4())
        with lock:
            notes.append(note)
            last.update(note)
            self.answer(200, {"ok": True})

    def do_PUT(self) -> None:
        state = self.body()
        if len(state) > options.limit:
            self.answer(413, {"error": "request entity too large"})
            return
        for _ in range(options.slow):
            time.sleep(1)
        with lock:
            notes[:] = [{"text": ""} if options.forget else note for note in json.loads(state)]
            for note in notes if options.stamp else ():
                note.setdefault("created", str(int(time.time())))
            self.answer(200, {"ok": True})

    def body(self) -> bytes:
        return self.rfile.read(int(self.headers["Content-Length"]))

    def answer(self, status: int, value: object) -> None:
        content = json.dumps(value).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *args: object) -> None:
        """Say nothing per request."""


if __name__ == "__main__":
    options = OPTIONS.parse_args()
    ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Notes).serve_forever()
