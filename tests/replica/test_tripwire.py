"""A process group ends with its sidecar, and never sees that hang up."""

import signal
import subprocess
import sys

from outlive.replica.tripwire import Tripwire

SIDECAR = """
import os, signal, socket, subprocess
from outlive.replica.tripwire import Tripwire

os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})  # a worker that is woken then runs before this one is gone
for _ in range(200):
    if os.fork():
        os.wait()
        continue
    tripwire = Tripwire()
    theirs, ours = socket.socketpair()
    script = "(echo >&0; read line; echo saw the hang-up); exit"
    child = subprocess.Popen(["sh", "-c", script], stdin=theirs, process_group=0)
    tripwire.aim(child.pid)
    ours.recv(1)
    os.kill(os.getpid(), signal.SIGKILL)
"""


def test_a_worker_is_killed_before_it_sees_its_connection_end() -> None:
    ended = subprocess.run([sys.executable, "-c", SIDECAR], capture_output=True, text=True, check=True, timeout=60)
    assert (ended.stdout, ended.stderr) == ("", "")


def test_it_kills_one_group_after_another() -> None:
    tripwire = Tripwire()
    tripwire.trip()  # not aimed yet
    for _ in range(2):
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE, process_group=0) as child:
            tripwire.aim(child.pid)
            tripwire.trip()
            assert child.wait(10) == -signal.SIGKILL
