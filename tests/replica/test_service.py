"""The service's process: real children, killed and restarted."""

import asyncio
import contextlib
import errno
import os
import re
import resource
import signal
import sys
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest
from structlog.testing import capture_logs
from tests.replica.parts import TinyService, free_address, until

from outlive import limits
from outlive.addresses import split_address
from outlive.errors import Misuse, NetworkRefused, StorageBroken
from outlive.replica.heartbeat import LOOK_SECONDS, listens
from outlive.replica.place import Place
from outlive.replica.processes import processes_of
from outlive.replica.service import NOT_UP, ChildService

LISTEN = """
import os, socket
server = socket.create_server(("127.0.0.1", int(os.environ["PORT"])))
while True:
    server.accept()[0].close()
"""
WITH_HELPER = (
    """
import os, subprocess, sys
helper = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(1000)"])
open(os.environ["HELPER"], "w").write(str(helper.pid))
"""
    + LISTEN
)
IN_A_SESSION = """
import os, subprocess, sys
server = subprocess.Popen([sys.executable, "-c", os.environ["SERVER"]], start_new_session=True)
open(os.environ["PID"], "w").write(str(server.pid))
server.wait()
sys.stdin.read()
"""
NODE_CLUSTER = """
const cluster = require("cluster")
if (cluster.isPrimary) {
  cluster.on("exit", () => cluster.fork())
  cluster.fork()
} else {
  require("fs").writeFileSync(process.env.PID, String(process.pid))
  require("http").createServer((request, response) => response.end()).listen(process.env.PORT, "127.0.0.1")
}
"""
DIES_AT_FIRST = (
    """
import os, pathlib
starts = pathlib.Path(os.environ["STARTS"])
starts.open("a").write("x")
if len(starts.read_text()) < 3:
    raise SystemExit(1)
"""
    + LISTEN
)
DEAF = "import time; time.sleep(1000)"
ELSEWHERE = LISTEN.replace('int(os.environ["PORT"])', "0")
ON_IPV6 = LISTEN.replace('(("127.0.0.1",', '(family=socket.AF_INET6, address=("::1",')
UNREADY = r"""
import os, socket
server = socket.create_server(("127.0.0.1", int(os.environ["PORT"])))
asked = 0
while True:
    with server.accept()[0] as client:
        line = client.makefile().readline()
        if line:
            asked += 1
            open(os.environ.get("ASKED", os.devnull), "a", newline="").write(line)
            status = "204 Fine" if asked == int(os.environ.get("READY_AT", "0")) else "503 Busy"
            client.sendall(f"HTTP/1.1 {status}\r\n\r\n".encode())
"""
GIVES_UP = """
import os, socket, time
with socket.create_server(("127.0.0.1", int(os.environ["PORT"]))) as server:
    server.accept()
time.sleep(0.6)
raise SystemExit(3)
"""
FORKS = """
import os, socket, time
loader = os.fork()
if not loader:
    time.sleep(1000)
server = socket.create_server(("127.0.0.1", int(os.environ["PORT"])))
worker = os.fork()
if not worker:
    time.sleep(1000)
open(os.environ["PIDS"], "w").write(f"{loader} {worker}")
while True:
    server.accept()[0].close()
"""


def nothing() -> None:
    """Leave the child as it is."""


class Children:
    """Starts services in a directory of their own; all end with the test."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.address = free_address()
        self.state_dir = directory / "state"
        self.made: list[ChildService] = []

    def make(
        self,
        program: str = LISTEN,
        *,
        lasting: bool = False,
        ready: str = "",
        start_seconds: float = limits.SERVICE_START_SECONDS_MAX,
        **env: str,
    ) -> ChildService:
        environment = {**os.environ, "PORT": self.address.rpartition(":")[2], **env}
        command = (sys.executable, "-c", program)
        place = Place(state_dir=self.state_dir, lasting=lasting)
        child = ChildService(
            command, environment, self.address, nothing, place, processes_of(self.directory), ready, start_seconds
        )
        self.made.append(child)
        return child

    async def listens(self) -> bool | None:
        host, _, port = self.address.partition(":")
        return await listens(host, int(port))


@pytest.fixture
async def children(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Children]:
    monkeypatch.setattr(limits, "BACKOFF_SECONDS_MIN", 0.01)
    children = Children(tmp_path)
    yield children
    for child in children.made:
        await child.close()


async def test_a_fresh_child_listens_when_it_is_said_to(children: Children) -> None:
    child = children.make()
    await child.start_fresh()
    assert await children.listens()
    assert child.pid is not None
    assert psutil.Process(child.pid).is_running()
    assert child.restarts == 0


async def test_a_child_ends_with_us(children: Children) -> None:
    child = children.make()
    await child.start_fresh()
    pid = child.pid
    await child.close()
    assert child.pid is None
    assert not psutil.pid_exists(pid or 0)
    assert not await children.listens()
    await child.start_fresh()
    assert child.restarts == 0, "nothing had failed, so nothing slows it down"


async def test_a_killed_child_is_seen_to_have_ended(children: Children) -> None:
    child = children.make()
    await child.start_fresh()
    assert not await child.has_ended()
    assert child.pid is not None
    os.kill(child.pid, signal.SIGKILL)
    async with asyncio.timeout(10):
        await child.wait_ended()
    assert await child.has_ended()


async def test_a_fresh_start_replaces_the_process(children: Children) -> None:
    child = children.make()
    await child.start_fresh()
    first = child.pid
    await child.start_fresh()
    assert child.pid != first
    assert not psutil.pid_exists(first or 0)
    assert child.restarts == 1


async def test_a_child_that_dies_at_its_start_is_started_again(children: Children) -> None:
    starts = children.directory / "starts"
    child = children.make(DIES_AT_FIRST, STARTS=str(starts))
    await child.start_fresh()
    assert starts.read_text() == "xxx"
    assert child.restarts == 2


async def test_a_crash_loop_slows_down_and_a_long_life_is_forgiven(
    children: Children, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "BACKOFF_SECONDS_MIN", 0.011)
    monkeypatch.setattr(limits, "BACKOFF_SECONDS_MAX", 0.044)
    waited: list[float] = []
    sleep = asyncio.sleep

    async def note(seconds: float) -> None:
        waited.append(seconds)
        await sleep(0)

    child = children.make()
    await child.start_fresh()
    monkeypatch.setattr(asyncio, "sleep", note)
    for _ in range(4):
        await child.start_fresh()
    assert child.keeps_restarting
    child.reset_backoff()
    await child.start_fresh()
    assert not child.keeps_restarting
    monkeypatch.setattr(limits, "BACKOFF_RESET_SECONDS", 0.0)
    await child.start_fresh()
    assert [seconds for seconds in waited if seconds != LOOK_SECONDS] == [0.011, 0.022, 0.044, 0.044, 0.011, 0.011]


@pytest.mark.parametrize(
    ("program", "why", "hint"),
    [
        (DEAF, r"it does not listen on port \d+, 0.5 s after its start", "raise start_seconds"),
        (
            ELSEWHERE,
            r"it listens at 127.0.0.1:\d+, not at 127.0.0.1:\d+",
            "have it read HOST and PORT, or give it {port}",
        ),
        (UNREADY, "GET /ready is answered with 503, 2 s after its start", "see what it waits for"),
        ("raise SystemExit(7)", "it ended with exit code 7", "its last lines"),
        ("import os; os.abort()", "it was ended by SIGABRT", "its last lines"),
        ("import os; os.kill(os.getpid(), 40)", "it was ended by signal 40", "its last lines"),
    ],
)
async def test_a_child_that_does_not_come_up_is_named_and_started_again(
    children: Children, program: str, why: str, hint: str
) -> None:
    child = children.make(program, ready="/ready", start_seconds={DEAF: 0.5, ELSEWHERE: 2, UNREADY: 2}.get(program, 30))
    with capture_logs() as logs:
        starting = asyncio.create_task(child.start_fresh())
        await until(lambda: len(logs) >= 2)
        starting.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await starting
    assert [(line["event"], line["attempt"]) for line in logs[:2]] == [(NOT_UP, 1), (NOT_UP, 2)]
    assert str(logs[0]["port"]) == children.address.rpartition(":")[2]
    assert re.fullmatch(why, logs[0]["why"])
    assert hint in logs[0]["hint"]
    assert child.why_not_up == "{why} - {hint}".format(**logs[-1])


async def test_a_child_that_listens_and_gives_up_is_not_taken_for_a_stranger(children: Children) -> None:
    """As gunicorn does when the application can't be imported."""
    with capture_logs() as logs:
        starting = asyncio.create_task(children.make(GIVES_UP).start_fresh())
        await until(lambda: logs)
        starting.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await starting
    assert logs[0]["why"] == "it ended with exit code 3"


async def test_a_service_may_listen_on_ipv6(children: Children) -> None:
    children.address = children.address.replace("127.0.0.1", "[::1]")
    program = UNREADY.replace('create_server(("127.0.0.1",', 'create_server(family=socket.AF_INET6, address=("::1",')
    child = children.make(program, ready="/ready", READY_AT="1")
    await child.start_fresh()


@pytest.mark.parametrize(("program", "place"), [(ELSEWHERE, r"127.0.0.1:\d+"), (ON_IPV6, r"\[::1\]:\d+")])
async def test_a_child_that_listens_elsewhere_is_told_of_early(
    children: Children, monkeypatch: pytest.MonkeyPatch, program: str, place: str
) -> None:
    """Most services that read no PORT would else look as if they were starting, for half a minute."""
    monkeypatch.setattr(limits, "SERVICE_ELSEWHERE_SECONDS", 2)
    child = children.make(program)
    with capture_logs() as logs:
        starting = asyncio.create_task(child.start_fresh())
        await until(lambda: len(logs) == 1)
        starting.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await starting
    assert re.fullmatch(rf"it listens at {place}, not at {children.address}", logs[0]["why"])
    assert "have it read HOST and PORT" in logs[0]["hint"]


@pytest.mark.parametrize(("is_told", "was_up"), [(False, False), (True, False), (False, True)])
async def test_a_slow_child_is_advised_to_take_its_port_only_if_it_may_not_know_it(
    children: Children, monkeypatch: pytest.MonkeyPatch, is_told: bool, was_up: bool
) -> None:
    monkeypatch.setattr(limits, "SERVICE_ELSEWHERE_SECONDS", 0.1)
    child, knows_port = children.make(DEAF + f" # {children.address}" * is_told), is_told or was_up
    child._up_at = float(was_up)
    with capture_logs() as logs:
        starting = asyncio.create_task(child.start_fresh())
        await until(lambda: logs)
        starting.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await starting
    assert ("{port}" in logs[0]["hint"]) != knows_port


async def test_a_child_is_up_once_it_says_that_it_is_ready(children: Children) -> None:
    asked = children.directory / "asked"
    child = children.make(UNREADY, ready="/ready?deep=1", ASKED=str(asked), READY_AT="3")
    await child.start_fresh()
    assert asked.read_text() == "GET /ready?deep=1 HTTP/1.1\n" * 3
    assert child.restarts == 0


async def test_the_end_of_any_process_that_held_the_socket_is_the_end_of_the_child(children: Children) -> None:
    """As of a worker that a server would replace, without its state."""
    pids = children.directory / "pids"
    child = children.make(FORKS, PIDS=str(pids))
    await child.start_fresh()
    loader, worker = (int(word) for word in pids.read_text().split())
    os.kill(loader, signal.SIGKILL)
    await until(lambda: not runs(loader))
    assert not await child.has_ended(), "it had no part in the service"
    os.kill(worker, signal.SIGKILL)
    async with asyncio.timeout(10):
        await child.wait_ended()
    assert await child.has_ended()
    assert child.pid is not None
    assert runs(child.pid)
    await child.end()
    assert not await children.listens()


async def test_the_end_of_a_worker_that_another_listens_for_is_the_end_of_the_child(children: Children) -> None:
    """It holds the state. Node's cluster module starts another one, without."""
    pid_file, script = children.directory / "pid", children.directory / "cluster.js"
    script.write_text(NODE_CLUSTER)
    child = children.make(f"import os; os.execvp('node', ['node', {str(script)!r}])", PID=str(pid_file))
    await child.start_fresh()
    os.kill(int(pid_file.read_text()), signal.SIGKILL)
    async with asyncio.timeout(10):
        await child.wait_ended()


async def test_a_server_in_a_session_of_its_own_belongs_to_the_child(children: Children) -> None:
    """As programs under supervisord or pm2: their end is that of the copy, and nobody else would kill them."""
    pid_file = children.directory / "pid"
    child = children.make(IN_A_SESSION, SERVER=LISTEN, PID=str(pid_file))
    await child.start_fresh()
    server = int(pid_file.read_text())
    assert runs(server)
    await child.end()
    assert not runs(server)
    await child.start_fresh()
    os.kill(int(pid_file.read_text()), signal.SIGKILL)
    async with asyncio.timeout(10):
        await child.wait_ended()


async def test_what_a_child_started_dies_with_it(children: Children) -> None:
    helper = children.directory / "helper"
    child = children.make(WITH_HELPER, HELPER=str(helper))
    await child.start_fresh()
    pid = int(helper.read_text())
    await child.end()
    await until(lambda: not runs(pid))


async def test_what_an_earlier_sidecars_service_left_is_killed(children: Children) -> None:
    """The service outlived its sidecar, which could not end it."""
    old = children.make()
    await old.start_fresh()
    left = old.pid
    new = children.make()
    await new.start_fresh()
    assert left is not None
    assert not runs(left)
    assert await children.listens()


async def test_an_address_that_somebody_else_holds_is_refused(
    children: Children, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SERVICE_PORT_SECONDS_MAX", 0.1)
    stranger = TinyService(children.address)
    await stranger.start()
    with pytest.raises(NetworkRefused, match="somebody else listens"):
        await children.make().start_fresh()
    await stranger.stop()


async def test_a_stranger_that_is_quicker_on_the_port_is_not_taken_for_the_service(
    children: Children, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SERVICE_PORT_SECONDS_MAX", 0.1)
    starting = asyncio.create_task(children.make(DEAF).start_fresh())
    await until(lambda: children.made[0].pid)
    stranger = TinyService(children.address)
    await stranger.start()
    with pytest.raises(NetworkRefused, match="somebody else listens"):
        await starting
    await stranger.stop()


async def test_a_machine_with_no_room_for_one_more_process_is_not_the_fault_of_the_command(
    children: Children, monkeypatch: pytest.MonkeyPatch
) -> None:
    real, asked = asyncio.create_subprocess_exec, []

    async def no_room_at_first(*command: Any, **how: Any) -> asyncio.subprocess.Process:
        asked.append(command)
        if len(asked) == 1:
            raise BlockingIOError(errno.EAGAIN, "Resource temporarily unavailable")
        return await real(*command, **how)

    monkeypatch.setattr(asyncio, "create_subprocess_exec", no_room_at_first)
    monkeypatch.setattr(limits, "BACKOFF_SECONDS_MAX", 0.01)
    await children.make().start_fresh()
    assert len(asked) == 2


async def test_a_command_that_does_not_exist_is_misuse(children: Children) -> None:
    child = ChildService(
        ("/no/such/program",), {}, children.address, nothing, Place(), processes_of(children.directory)
    )
    with pytest.raises(Misuse, match="can't be started"):
        await child.start_fresh()


@pytest.mark.parametrize("lasting", [True, False])
async def test_the_state_directory_is_emptied_where_the_log_rebuilds_it(children: Children, lasting: bool) -> None:
    children.state_dir.mkdir()
    (children.state_dir / "old").write_text("state")
    await children.make(lasting=lasting).start_fresh()
    assert (children.state_dir / "old").exists() is lasting


async def test_the_directory_is_prepared_before_every_attempt_while_nothing_runs(children: Children) -> None:
    """An attempt that died may have written to it."""
    starts = children.directory / "starts"
    child = children.make(DIES_AT_FIRST, STARTS=str(starts))
    prepared: list[tuple[list[str], int | None]] = []

    async def prepare() -> None:
        prepared.append(([path.name for path in children.state_dir.iterdir()], child.pid))
        (children.state_dir / "restored").write_text("state")

    await child.start_fresh(prepare)
    assert prepared == [([], None)] * 3
    assert (children.state_dir / "restored").exists()


async def test_a_running_child_is_not_started_again_to_be_waited_for(children: Children) -> None:
    child = children.make()
    await child.wait_listening()
    pid = child.pid
    await child.wait_listening()
    assert child.pid == pid


def runs(pid: int) -> bool:
    try:
        status: str = psutil.Process(pid).status()
    except psutil.NoSuchProcess:
        return False
    return status != str(psutil.STATUS_ZOMBIE)


# --- whether somebody listens ----------------------------------------------------------------------------------------


@contextlib.contextmanager
def no_descriptors_left() -> Iterator[None]:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


async def test_only_a_refused_connection_proves_that_nobody_listens(service: TinyService) -> None:
    host, _, port = service.address.partition(":")
    assert await listens(host, int(port)) is True
    with no_descriptors_left():
        assert await listens(host, int(port)) is None
    await service.stop()
    assert await listens(host, int(port)) is False


async def test_a_port_of_which_nothing_can_be_told_is_not_taken_for_free(
    children: Children, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SERVICE_PORT_SECONDS_MAX", 0.1)
    child = children.make()
    with no_descriptors_left(), pytest.raises(NetworkRefused):
        await child.start_fresh()


async def test_a_host_that_is_not_known_is_not_said_to_be_taken(
    children: Children, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SERVICE_PORT_SECONDS_MAX", 0.1)
    children.address = "no-such-host.invalid:3000"
    with pytest.raises(NetworkRefused, match="can't be reached"):
        await children.make().start_fresh()


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
async def test_an_address_that_refuses_everywhere_has_no_listener(host: str) -> None:
    assert await listens(host, int(free_address().rpartition(":")[2])) is False


async def test_a_service_whose_mounts_fail_is_tried_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail_once() -> None:
        if not (tmp_path / "tried").exists():
            (tmp_path / "tried").touch()
            raise OSError(errno.ENOMEM, "no room for a namespace")

    monkeypatch.setattr(limits, "BACKOFF_SECONDS_MAX", 0.01)
    address, command = free_address(), [sys.executable, "-c", LISTEN]
    environment = {**os.environ, "PORT": address.rpartition(":")[2]}
    service = ChildService(command, environment, address, fail_once, Place(), processes_of(tmp_path))
    await service.start_fresh()
    assert service.pid is not None
    await service.close()


async def test_a_service_is_not_started_on_a_directory_that_cannot_be_emptied(tmp_path: Path) -> None:
    not_a_directory = tmp_path / "state"
    not_a_directory.write_text("old")
    command = [sys.executable, "-c", LISTEN]
    place = Place(state_dir=not_a_directory)
    service = ChildService(command, dict(os.environ), free_address(), nothing, place, processes_of(tmp_path))
    with pytest.raises(StorageBroken, match="can't be made anew"):
        await service.start_fresh()
    assert service.pid is None


DROPS_A_CALL = """
import os, socket, time
server = socket.create_server(("127.0.0.1", int(os.environ["PORT"])))
while True:
    with server.accept()[0] as client:
        asked = client.recv(4)
    if asked == b"exit":
        time.sleep(0.6)
        break
"""


@pytest.mark.parametrize("asked", [b"exit", b"fail"])
async def test_a_slow_exit_after_a_dropped_call_is_waited_for(children: Children, asked: bytes) -> None:
    """Freeing a large heap takes long. The request would count as answered, and end the service in every replay."""
    child = children.make(DROPS_A_CALL)
    await child.start_fresh()
    reader, writer = await asyncio.open_connection(*split_address(children.address))
    writer.write(asked)
    await reader.read()
    writer.close()
    assert await child.has_ended() == (asked == b"exit")


async def test_an_address_that_this_machine_lacks_has_no_listener(monkeypatch: pytest.MonkeyPatch) -> None:
    """Where IPv6 is off, localhost may still stand for ::1 as well."""

    async def lacking(*_: object) -> None:
        raise OSError(errno.EADDRNOTAVAIL, "Cannot assign requested address")

    monkeypatch.setattr(asyncio, "open_connection", lacking)
    assert await listens("::1", 80) is False
