"""Writes all the time: a byte somewhere in `large`, a new file, and one fewer of the old ones."""

import itertools
import os
import socket
import time
from pathlib import Path

LARGE = Path("large")

with socket.create_server(("127.0.0.1", int(os.environ["PORT"]))), LARGE.open("r+b", buffering=0) as large:
    for number in itertools.count():
        large.seek(number * 997 % LARGE.stat().st_size)
        large.write(os.urandom(1))
        Path(f"new{number}").write_bytes(b"new")
        Path(f"new{number - 5}").unlink(missing_ok=True)
        time.sleep(0.005)
