"""A list of things to do, kept in a file of the working directory: POST adds one, GET returns all."""

import json
import os
import sqlite3
from http.server import BaseHTTPRequestHandler, HTTPServer

database = sqlite3.connect("todo.db")
database.execute("CREATE TABLE IF NOT EXISTS todo (what TEXT)")


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.answer([row[0] for row in database.execute("SELECT what FROM todo")])

    def do_POST(self) -> None:
        what = self.rfile.read(int(self.headers["Content-Length"])).decode()
        with database:
            database.execute("INSERT INTO todo VALUES (?)", (what,))
        self.answer(what)

    def answer(self, value: object) -> None:
        body = json.dumps(value).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *words: object) -> None:
        """Say nothing."""


HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
