"""All processes of a service, wherever they went, by either way to know them."""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
import pytest
from tests.replica.parts import free_address, until
from tests.replica.test_service import LISTEN, nothing

from outlive.replica import processes
from outlive.replica.place import Place
from outlive.replica.processes import MARK, ControlGroup, Family, Processes, processes_of
from outlive.replica.service import ChildService

THREE = """
import subprocess, sys, time
if sys.argv[1:]:
    subprocess.Popen([sys.executable, "-c", "import time; time.sleep(1000)"], start_new_session=True)
else:
    subprocess.Popen([sys.executable, sys.orig_argv[1], sys.orig_argv[2], "again"], start_new_session=True)
print("here", flush=True)
time.sleep(1000)
"""

TITLED = """
import ctypes, time
start, end = map(int, open("/proc/self/stat").read().rpartition(")")[2].split()[47:49])
ctypes.memset(start, 0, end - start)
print("here", flush=True)
time.sleep(1000)
"""
"""Overwrites its environment, as servers do for a title in the list of processes."""

HEADLESS = """
import ctypes, threading, time
def go_on():
    while open("/proc/self/stat").read().rpartition(")")[2].split()[0] != "Z":
        time.sleep(0.01)
    print("here", flush=True)
    time.sleep(1000)
threading.Thread(target=go_on).start()
ctypes.CDLL(None).pthread_exit(None)
"""

ORPHANS = """
import os, time
print("here", flush=True)
for _ in range(1000):
    if os.fork():
        os._exit(0)
    time.sleep(0.001)
"""
"""Each is the only child of one that ends at once."""


@pytest.fixture(params=[processes_of, lambda home: Family(home.name)], ids=["group", "family"])
def some(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Processes]:
    make: Callable[[Path], Processes] = request.param
    made = make(tmp_path)
    yield made
    made.kill()


def start(some: Processes, program: str = THREE, count: int = 2) -> subprocess.Popen[str]:
    """Start a program; return once it has said "here" so many times."""
    command = [sys.executable, "-c", program]
    started = subprocess.Popen(command, env={MARK: some.name}, preexec_fn=some.enter, stdout=subprocess.PIPE, text=True)
    assert started.stdout is not None
    for _ in range(count):
        assert started.stdout.readline() == "here\n"
    return started


def test_all_are_found_and_killed(some: Processes) -> None:
    """Two of the three have sessions of their own."""
    started = start(some)
    found = some.pids()
    assert started.pid in found
    assert len(found) == 3
    some.kill()
    assert not some.pids()
    with started:
        assert started.wait() < 0


@pytest.mark.slow  # it needs the right to make control groups
def test_one_in_a_control_group_below_is_found_too(tmp_path: Path) -> None:
    some = processes_of(tmp_path)
    assert isinstance(some, ControlGroup)
    below = some._group / "worker"
    below.mkdir()
    with start(some, TITLED, 1) as started:
        try:
            (below / "cgroup.procs").write_text(str(started.pid))
            assert some.pids() == [started.pid]
        finally:
            some.kill()
    below.rmdir()


def test_a_long_list_of_members_is_read_whole(some: Processes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(processes, "_LIST_BYTES", 4)
    with start(some):
        try:
            assert len([*filter(psutil.pid_exists, some.pids())]) == 3
        finally:
            some.kill()


def test_one_whose_first_thread_has_ended_is_killed_too(some: Processes) -> None:
    with start(some, HEADLESS, 1) as started:
        try:
            some.kill()
            assert started.wait(20) < 0
        finally:
            started.kill()


def test_one_that_is_woken_before_it_was_seen_to_stand_is_stopped_again(monkeypatch: pytest.MonkeyPatch) -> None:
    family, stands, wakings = Family(f"woken-{os.getpid()}"), processes._stands, [signal.SIGCONT]

    def stands_once_woken(pid: int) -> bool:
        if wakings:
            os.kill(pid, wakings.pop())
        return stands(pid)

    monkeypatch.setattr(processes, "_stands", stands_once_woken)
    with start(family, TITLED, 1) as started:
        try:
            with family.stopped():
                assert psutil.Process(started.pid).status() == psutil.STATUS_STOPPED
        finally:
            started.kill()


def test_one_without_an_environment_is_found_too(some: Processes) -> None:
    started = start(some, TITLED, 1)
    assert some.pids() == [started.pid]
    with some.stopped():
        assert isinstance(some, ControlGroup) or psutil.Process(started.pid).status() == psutil.STATUS_STOPPED
    some.kill()
    with started:
        assert started.wait() < 0


def test_orphans_stand_still_too(some: Processes) -> None:
    with start(some, ORPHANS, 1):
        for _ in range(10):
            with some.stopped():
                found = some.pids()
                assert found
                assert some.pids() == found


def test_orphans_that_ended_do_not_pile_up(tmp_path: Path) -> None:
    before = psutil.Process().children()
    family = Family(tmp_path.name)
    with start(family) as service, start(family) as hook:
        family.kill()
        left = {child.pid for child in psutil.Process().children() if child not in before}
        assert left == {service.pid, hook.pid}, "their starter has to learn how they ended"


async def test_jobs_that_a_living_service_has_detached_do_not_stay_as_zombies(tmp_path: Path) -> None:
    family, address = Family(tmp_path.name), free_address()
    script = 'for _ in 1 2 3; do (sleep 60 &); done; exec "$0" -m http.server "$1" -b 127.0.0.1'
    command = "sh", "-c", script, sys.executable, address.rpartition(":")[2]
    before = {*psutil.Process().children()}
    service = ChildService(command, os.environ, address, family.enter, Place(), family, by_requests=True)
    try:
        await service.start_fresh()
        for job in {*psutil.Process().children()} - before - {psutil.Process(service.pid)}:
            job.kill()
        watching = asyncio.create_task(service.wait_ended())
        await until(lambda: {child.pid for child in {*psutil.Process().children()} - before} == {service.pid})
        assert not watching.done()
        watching.cancel()
    finally:
        await service.close()


def test_one_who_comes_later_finds_them_too(tmp_path: Path) -> None:
    """A sidecar that died can't end its service."""
    early, later = processes_of(tmp_path), processes_of(tmp_path)
    started = start(early)
    later.kill()
    with started:
        assert started.wait() < 0


def test_one_who_comes_later_sets_them_going_again(tmp_path: Path) -> None:
    """Its predecessor may have died while they stood still."""
    early, later = processes_of(tmp_path), processes_of(tmp_path)
    with early.stopped():
        later.kill()
        test_all_are_found_and_killed(later)


def test_without_a_control_group_the_mark_has_to_do(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(processes, "_own_group", lambda: tmp_path / "no such mount")
    assert isinstance(processes_of(tmp_path), Family)
    with pytest.raises(OSError, match="cgroup"):
        ControlGroup(tmp_path / "group")


def test_a_mount_whose_name_is_not_utf_8_does_no_harm(tmp_path: Path) -> None:
    odd = tmp_path / os.fsdecode(b"caf\xe9")
    odd.mkdir()
    script = 'mount --bind "$1" "$1"; "$0" -c "$2"'
    program = "from outlive.replica.processes import _own_group; print(_own_group())"
    told = subprocess.check_output(["unshare", "--mount", "sh", "-ec", script, sys.executable, odd, program], text=True)
    assert told == f"{processes._own_group()}\n"


async def test_a_service_is_not_started_while_its_processes_stand_still(tmp_path: Path) -> None:
    processes, command = processes_of(tmp_path), [sys.executable, "-c", LISTEN]
    address = free_address()
    environment = {**os.environ, "PORT": address.rpartition(":")[2]}
    service = ChildService(command, environment, address, nothing, Place(), processes)
    async with processes.still:
        starting = asyncio.create_task(service.start_fresh())
        await asyncio.wait([starting], timeout=0.3)
        assert service.pid is None
    await starting
    assert service.pid is not None
    await service.close()


def test_leftovers_are_found_from_another_group_and_by_another_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    earlier, login, own = processes_of(tmp_path), processes_of(tmp_path / "login"), processes._own_group()
    with start(earlier, TITLED, 1) as started:
        monkeypatch.setattr(processes, "_own_group", lambda: own and own / login.name)
        try:
            processes.kill_leftovers(tmp_path / ".." / tmp_path.name)
            assert started.wait(5)
        finally:
            earlier.kill()
