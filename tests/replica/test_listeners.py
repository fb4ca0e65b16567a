"""Who of a service's processes listens, and how their end is learnt."""

import asyncio
import os
import signal
import socket
import sys
from contextlib import ExitStack
from pathlib import Path

import psutil
import pytest
import uvloop
from structlog.testing import capture_logs
from tests.replica.parts import free_address, until
from tests.replica.test_service import LISTEN, no_descriptors_left, nothing

from outlive.replica.listeners import Lives, listening, open_addresses, siblings, sockets_at
from outlive.replica.place import Place
from outlive.replica.processes import processes_of
from outlive.replica.service import UNWATCHED, ChildService

TWO = """
import os, socket, sys
servers = [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]
ports = [server.getsockname()[1] for server in servers]
child = os.fork()
if child:
    servers.pop().close()
    print(child, *ports, flush=True)
sys.stdin.read()
"""


async def start(program: str) -> asyncio.subprocess.Process:
    """End it with `communicate`: `wait` may return while its pipes are open, and a later test would get the warning."""
    command = (sys.executable, "-c", program)
    pipe = asyncio.subprocess.PIPE
    return await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, start_new_session=True)


async def test_each_process_is_known_by_where_it_listens() -> None:
    process = await start(TWO)
    assert process.stdout is not None
    child, *ports = map(int, (await process.stdout.readline()).split())
    one, two = (("127.0.0.1", port) for port in ports)
    assert listening([process.pid, child]) == {process.pid: {one}, child: {one, two}}
    os.killpg(process.pid, signal.SIGKILL)
    await process.communicate()
    assert listening([process.pid]) == {}


@pytest.mark.parametrize("port", [1, 2])
async def test_only_who_shares_a_socket_with_a_child_is_a_master(port: int) -> None:
    """Another may have started a database, and its later children are no workers."""
    known, late = (
        await start("input()"),
        await start("import socket; s = socket.create_server(('127.0.0.1', 0)); input()"),
    )
    await until(lambda: listening([late.pid]))
    found = siblings({os.getpid(): {("127.0.0.1", 1)}, known.pid: {("127.0.0.1", port)}})
    await asyncio.gather(known.communicate(b"\n"), late.communicate(b"\n"))
    assert (late.pid in found) == (port == 1)


POOLED = """
import os, socket, sys
server = socket.create_server(("127.0.0.1", 0))
if not os.fork() and (pool := os.fork()) and (job := os.fork()):
    print(os.getpid(), pool, job, flush=True)
sys.stdin.read()
"""


async def test_a_worker_that_has_a_process_pool_is_no_master() -> None:
    """The end of each job that it forks would be the end of the service."""
    master = await start(POOLED)
    assert master.stdout is not None
    worker, pool, job = map(int, (await master.stdout.readline()).split())
    assert listening([job])
    found = siblings(listening([master.pid, worker, pool]))
    os.killpg(master.pid, signal.SIGKILL)
    await master.communicate()
    assert found == {}


async def test_who_lives_is_known_when_descriptors_have_run_out() -> None:
    """It is asked when an answer comes, which an error would lose."""
    process = await start("input()")
    lives = Lives()
    lives.add(process.pid)
    lives.settle()
    with no_descriptors_left():
        assert not lives.any_dying()
        process.kill()
        await process.communicate()
        assert lives.any_dying()


async def test_a_start_script_may_become_its_last_command() -> None:
    """`server & seed; exec worker` would be started again for ever."""
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec("sh", "-c", "echo; read _; exec cat", stdin=pipe, stdout=pipe)
    assert process.stdin is not None
    assert process.stdout is not None
    await process.stdout.readline()
    lives = Lives()
    lives.add(process.pid)
    lives.settle()
    process.stdin.write(b"\nby cat\n")
    assert (await process.stdout.readline(), lives.any_dying()) == (b"by cat\n", False)
    await process.communicate(b"")
    assert lives.any_dying()


async def test_a_process_that_becomes_another_program_has_ended() -> None:
    """It keeps its number, and the kernel tells nobody."""
    process = await start("import os, sys; input(); os.execv(sys.executable, [sys.executable, '-c', 'input()'])")
    assert process.stdin is not None
    lives = Lives()
    lives.add(process.pid)
    lives.settle()
    assert not lives.any_dying()
    process.stdin.write(b"now\n")
    async with asyncio.timeout(10):
        while not lives.any_dying():
            await asyncio.sleep(0.01)
    assert lives.ended.is_set()
    process.kill()
    await process.communicate()


MOVES = """
import socket
server = socket.create_server(("127.0.0.1", 0))
print(server.getsockname()[1], flush=True)
twin = input() or server.dup()
print(server.close(), flush=True)
print(input() or twin.close(), flush=True)
input()
"""


async def test_a_socket_is_gone_only_with_its_last_descriptor() -> None:
    process = await start(MOVES)
    assert process.stdin is not None
    assert process.stdout is not None
    lives = Lives()
    lives.add(process.pid)
    lives.settle(sockets_at(int(await process.stdout.readline()), [process.pid]))
    for gone in (False, True):
        process.stdin.write(b"\n")
        await process.stdout.readline()
        assert lives.any_dying() == gone
    process.kill()
    await process.communicate()


async def watch_two() -> None:
    """Watch two processes, of which the second one ends."""
    one, two = await start("input()"), await start("input()")
    lives = Lives()
    for process in (one, two, one):
        lives.add(process.pid)
    assert not lives.ended.is_set()
    two.kill()
    async with asyncio.timeout(10):
        await lives.ended.wait()
    await two.communicate()
    late = Lives()
    late.add(two.pid)
    assert late.ended.is_set()
    one.kill()
    await one.communicate()
    lives.close()


@pytest.mark.parametrize("loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_the_end_of_any_is_told(loop: object) -> None:
    with asyncio.Runner(loop_factory=loop) as runner:  # type: ignore[arg-type]
        runner.run(watch_two())


async def test_the_end_of_a_backend_is_the_end_of_a_service_with_its_state_in_memory(tmp_path: Path) -> None:
    """It listens on another port, behind a front that would start it again, empty."""
    backend = "import os, socket, time\nwith socket.create_server(('127.0.0.1', 0)): os.fork() or time.sleep(1000)"
    address, command = free_address(), [sys.executable, "-c", backend + LISTEN]
    variables = {"PORT": address.rpartition(":")[2]}
    service = ChildService(command, variables, address, nothing, Place(), processes_of(tmp_path), by_requests=True)
    try:
        await service.start_fresh()
        psutil.Process(service.pid).children()[0].kill()
        await until(service.is_dying)
    finally:
        await service.close()


IN_A_THREAD = """
const { Worker } = require("worker_threads");
const server = 'require("http").createServer((_, answer) => answer.end()).listen(process.env.PORT, "127.0.0.1")';
let worker;
const start = () => (worker = new Worker(server, { eval: true }).on("exit", start));
process.on("SIGUSR2", () => worker.terminate());
start();
"""


async def test_a_server_that_is_started_again_within_its_process_has_ended(tmp_path: Path) -> None:
    address, command = free_address(), ["node", "-e", IN_A_THREAD]
    variables = {"PORT": address.rpartition(":")[2], "PATH": os.environ["PATH"]}
    service = ChildService(command, variables, address, nothing, Place(), processes_of(tmp_path), by_requests=True)
    try:
        await service.start_fresh()
        process = psutil.Process(service.pid)
        assert not service.is_dying()
        process.send_signal(signal.SIGUSR2)
        await until(service.is_dying)
        assert process.status() != psutil.STATUS_ZOMBIE
    finally:
        await service.close()


ON_DEMAND = """
import http.server, os, signal
server = http.server.HTTPServer(("127.0.0.1", int(os.environ["PORT"])), http.server.BaseHTTPRequestHandler)
signal.signal(signal.SIGUSR1, lambda *_: os.fork())
os.fork() or server.serve_forever()
while True:
    signal.pause()
"""
"""A master with a router, as uWSGI's. At a signal it starts a worker."""


async def test_the_end_of_a_worker_that_came_later_is_the_end_of_the_service(tmp_path: Path) -> None:
    address, command = free_address(), [sys.executable, "-c", ON_DEMAND]
    variables = {"PORT": address.rpartition(":")[2]}
    service = ChildService(command, variables, address, nothing, Place(), processes_of(tmp_path), by_requests=True)
    try:
        service.watches_late_workers = True
        await service.start_fresh()
        master = psutil.Process(service.pid)
        before, ending = master.children(), asyncio.create_task(service.wait_ended())
        master.send_signal(signal.SIGUSR1)
        await until(lambda: len(master.children()) > len(before))
        (worker,) = {*master.children()} - {*before}
        await until(lambda: worker.pid in service._lives._descriptors)
        assert not ending.done(), "a worker that comes is no end"
        worker.kill()
        await until(ending.done)
        assert [child.status() for child in master.children()].count(psutil.STATUS_ZOMBIE) == 1
    finally:
        await service.close()


NODE_ON_DEMAND = """
const cluster = require("cluster")
if (cluster.isPrimary) require("http").createServer().listen(process.env.PORT, "127.0.0.1")
process.on("SIGUSR1", () => cluster.fork())
"""


async def test_a_late_worker_of_node_is_named_and_may_end(tmp_path: Path) -> None:
    """It may run a single job."""
    (tmp_path / "server.js").write_text(NODE_ON_DEMAND)
    address, command = free_address(), ["node", str(tmp_path / "server.js")]
    variables = {"PORT": address.rpartition(":")[2], "PATH": os.environ["PATH"]}
    service = ChildService(command, variables, address, nothing, Place(), processes_of(tmp_path), by_requests=True)
    try:
        service.watches_late_workers = True
        await service.start_fresh()
        master, ending = psutil.Process(service.pid), asyncio.create_task(service.wait_ended())
        with capture_logs() as logs:
            master.send_signal(signal.SIGUSR1)
            await until(lambda: logs)
        (worker,) = master.children()
        assert [(line["event"], line["pid"]) for line in logs] == [(UNWATCHED, worker.pid)]
        worker.kill()
        await until(lambda: not master.children())
        assert not service.is_dying()
        master.kill()
        await ending
    finally:
        await service.close()


BEHIND_A_PROXY = """
import http.server, os, signal, socket
signal.signal(signal.SIGUSR1, lambda *_: os.fork())
ready, tell = os.pipe()
if not os.fork():
    listener = socket.create_server(("127.0.0.1", 0))
    signal.signal(signal.SIGUSR2, lambda *_: listener.close())
    if os.environ["HAS_WORKER"] and not os.fork():
        signal.pause()
    os.write(tell, b"up")
    while True:
        signal.pause()
os.read(ready, 2)
http.server.HTTPServer(("127.0.0.1", int(os.environ["PORT"])), http.server.BaseHTTPRequestHandler).serve_forever()
"""
"""A master on another port than the service's, as uWSGI is behind nginx. Signals add a worker, or close it."""


@pytest.mark.parametrize("has_worker", [True, False])
async def test_a_late_worker_behind_a_proxy_is_watched_or_named(tmp_path: Path, has_worker: bool) -> None:
    """The first child of a master can't be told from one of a process pool, whose end means nothing."""
    address, command = free_address(), [sys.executable, "-c", BEHIND_A_PROXY]
    variables = {"PORT": address.rpartition(":")[2], "HAS_WORKER": "yes" * has_worker}
    service = ChildService(command, variables, address, nothing, Place(), processes_of(tmp_path), by_requests=True)
    try:
        service.watches_late_workers = True
        await service.start_fresh()
        (master,) = psutil.Process(service.pid).children()
        before, ending = master.children(), asyncio.create_task(service.wait_ended())
        with capture_logs() as logs:
            master.send_signal(signal.SIGUSR1)
            await until(lambda: len(master.children()) > len(before))
            (worker,) = {*master.children()} - {*before}
            await until(lambda: logs or worker.pid in service._lives._descriptors)
        assert [(line["event"], line["pid"]) for line in logs] == ([] if has_worker else [(UNWATCHED, worker.pid)])
        assert (worker.pid in service._lives._descriptors) == has_worker
        master.kill()
        await ending
    finally:
        await service.close()


async def test_a_server_behind_a_proxy_has_ended_once_it_closes_its_socket(tmp_path: Path) -> None:
    """Its process lives on, and may start another server, which is empty."""
    address, command = free_address(), [sys.executable, "-c", BEHIND_A_PROXY]
    variables = {"PORT": address.rpartition(":")[2], "HAS_WORKER": ""}
    service = ChildService(command, variables, address, nothing, Place(), processes_of(tmp_path), by_requests=True)
    try:
        await service.start_fresh()
        assert service.is_proxied
        assert not service.is_dying()
        psutil.Process(service.pid).children()[0].send_signal(signal.SIGUSR2)
        await until(service.is_dying)
    finally:
        await service.close()


CLOSES = """
import contextlib, os, signal, socket
signal.signal(signal.SIGUSR1, signal.default_int_handler)
with contextlib.suppress(KeyboardInterrupt), socket.create_server(("127.0.0.1", int(os.environ["PORT"]))) as server:
    while True:
        server.accept()[0].close()
signal.pause()
"""


@pytest.mark.parametrize("is_watched", [True, False])
async def test_a_server_that_closes_its_port_and_lives_on_has_ended(tmp_path: Path, is_watched: bool) -> None:
    """Otherwise only a write would show it, and all reads would be refused until then."""
    address, command = free_address(), [sys.executable, "-c", CLOSES]
    variables = {"PORT": address.rpartition(":")[2]}
    service = ChildService(command, variables, address, nothing, Place(), processes_of(tmp_path), by_requests=True)
    try:
        await service.start_fresh()
        first = psutil.Process(service.pid)
        first.send_signal(signal.SIGUSR1)
        await until(lambda: not listening({first.pid}))
        async with asyncio.timeout(10):
            await (service.wait_ended() if is_watched else service.wait_listening())
        assert (service.pid == first.pid) == is_watched
    finally:
        await service.close()


LATE_BACKEND = """
import os, signal, socket, sys, time
if not os.fork():
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    if sys.argv[1] == "pauses":
        signal.sigwait([signal.SIGUSR1])
    while sys.argv[1] == "loads" and time.process_time() < 0.5:
        pass
    listener = socket.create_server(("127.0.0.1", 0))
    signal.pause()
"""


@pytest.mark.parametrize("backend", ["loads", "pauses"])
async def test_a_server_that_listens_after_its_proxy_is_watched_or_named(tmp_path: Path, backend: str) -> None:
    address, command = free_address(), [sys.executable, "-c", LATE_BACKEND + LISTEN, backend]
    variables = {"PORT": address.rpartition(":")[2]}
    service = ChildService(command, variables, address, nothing, Place(), processes_of(tmp_path), by_requests=True)
    try:
        service.watches_late_workers = True
        await service.start_fresh()
        (server,) = psutil.Process(service.pid).children()
        ending = asyncio.create_task(service.wait_ended())
        if backend == "pauses":
            with capture_logs() as logs:
                server.send_signal(signal.SIGUSR1)
                await until(lambda: logs)
            assert [(line["event"], line["pid"]) for line in logs] == [(UNWATCHED, server.pid)]
        (server if backend == "loads" else psutil.Process(service.pid)).kill()
        await until(ending.done)
    finally:
        await service.close()


def test_addresses_are_found_that_others_may_reach() -> None:
    with ExitStack() as sockets:
        ports = {}
        for host in ("127.0.0.1", "::ffff:127.0.0.1", "0.0.0.0"):
            server = sockets.enter_context(socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET))
            server.bind((host, 0))
            server.listen()
            ports[host] = str(server.getsockname()[1])
        found = open_addresses(listening([os.getpid(), 1 << 30]))
    assert {host: port for host, port in ports.items() if any(one.endswith(f":{port}") for one in found)} == {
        "0.0.0.0": ports["0.0.0.0"]
    }
