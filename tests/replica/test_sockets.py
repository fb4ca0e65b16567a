"""The kernel tells where a process listens, by sock_diag or else by /proc."""

import os
import socket
import subprocess

import psutil
import pytest

from outlive.replica import sockets
from outlive.replica.sockets import listening_descriptors


@pytest.mark.parametrize("has_diag", [True, False])
def test_only_descriptors_that_listen_are_told(monkeypatch: pytest.MonkeyPatch, has_diag: bool) -> None:
    if not has_diag:
        monkeypatch.setattr(sockets, "_listening", lambda port: {})
    with (
        socket.create_server(("127.0.0.2", 0)) as old,
        socket.create_server(("::1", 0), family=socket.AF_INET6) as new,
        socket.create_connection(old.getsockname()) as client,
    ):
        found = listening_descriptors(os.getpid())
        assert [found.get(one.fileno()) for one in (old, new, client)] == [
            old.getsockname(),
            new.getsockname()[:2],
            None,
        ]


def test_a_process_that_is_gone_is_told_as_such() -> None:
    with subprocess.Popen(["true"]) as gone:
        pass
    with socket.create_server(("127.0.0.1", 0)), pytest.raises(psutil.NoSuchProcess):
        listening_descriptors(gone.pid)
