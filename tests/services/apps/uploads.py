"""The size of the last upload, in a file with its index: a `contract` service. Like Django, it checks no length.

gunicorn -c uploads.py uploads:app
"""

import json
import os
import socket
import time
from pathlib import Path

STORED = Path(os.environ["OUTLIVE_STATE_DIR"]) / "stored.json"


def when_ready(server):
    """With Ethernet's segments, an upload does not fit into the kernel's buffers."""
    server.LISTENERS[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1460)


def app(environ, start_response):
    if environ["REQUEST_METHOD"] == "POST":
        while (Path(environ["HTTP_X_BUSY"]) / os.environ["PORT"]).exists():
            time.sleep(0.005)
        stored = {"size": len(environ["wsgi.input"].read()), "index": int(environ["HTTP_LOG_INDEX"])}
        STORED.write_text(json.dumps(stored))
    body = STORED.read_bytes() if STORED.exists() else b'{"index": 0}'
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]
