"""A counter in a mapped file, of which inotify reports nothing. With "private" it never reaches the file."""

import mmap
import os
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer

file = os.open("counter", os.O_RDWR | os.O_CREAT)
os.ftruncate(file, 1)
counter = mmap.mmap(file, 1, mmap.MAP_PRIVATE if "private" in sys.argv else mmap.MAP_SHARED)


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        counter[0] += 1
        self.do_GET()

    def do_GET(self) -> None:
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n%d" % counter[0])


HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
