"""A service with ids and times of its own outlives its machine: one replica executes it, the others have its files."""

import asyncio
import filecmp
import itertools
import mmap
import os
import shlex
import shutil
import signal
import socket
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from tests.files.test_image import tree
from tests.files.trio import ONE, THREE, TWO, Command, Life, Trio, notebook
from tests.ordering.cluster import until

from outlive import limits
from outlive.errors import LogsDiffer, StorageBroken
from outlive.files.copy import OUTVOTED
from outlive.files.entries import NOTHING
from outlive.files.keyed_gate import IN_MEMORY, WRITES_JUDGED
from outlive.ordering.embedded import EmbeddedOrdering
from outlive.replica.service import Service
from outlive.types import ReplicaId

EVENTS_MAX = int(Path("/proc/sys/fs/inotify/max_queued_events").read_text())
PAUSE_SECONDS_MAX = 0.5
"""On a busy machine. Followers elect somebody else after not much more."""


def kill_service(life: Life) -> Service:
    service = life.copy.executor.service
    assert service.pid is not None
    os.kill(service.pid, signal.SIGKILL)
    return service


def takes(somebody: socket.socket, port: int) -> bool:
    try:
        somebody.bind(("127.0.0.1", port))
    except OSError:
        return False
    return True


async def test_what_was_answered_is_there_after_each_replica_was_lost(trio: Trio) -> None:
    await trio.start()
    told = []
    for turn in range(3):
        for at in tuple(trio.lives):
            await trio.ask("POST", f"{turn} at {at}", at)
            told.append(f"{turn} at {at}")
        lost = trio.executing()
        await trio.stop(lost)
        assert await trio.ask("GET") == told
        await trio.start(lost)
    assert [path.name for path in trio.own.iterdir()] == ["readme"], "nothing of the user's is written to"
    await until(lambda: len({life.copy.mirror.reign for life in trio.lives.values()}) == 1)
    one, *others = (tree(life.copy.mirror.image.files) for life in trio.lives.values())
    assert "notes.db" in one
    assert others == [one, one]


async def test_an_answer_says_how_far_the_log_was(trio: Trio) -> None:
    """Not how far the replica is that the client has asked."""
    await trio.start()
    request = b"POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 1\r\n\r\n1"
    answers = [await trio.exchange(request, at) for _ in range(10) for at in trio.lives]
    told = [int(answer.partition(b"Outlive-Index: ")[2].split()[0]) for answer in answers]
    assert told == sorted({*told})


async def test_a_service_that_dies_alone_goes_on_with_its_files(trio: Trio) -> None:
    await trio.start()
    await trio.ask("POST", "one")
    reign = trio.lives[trio.executing()].copy.mirror.reign.began
    service = kill_service(trio.lives[trio.executing()])
    await until(lambda: service.restarts)
    async with asyncio.timeout(20):
        while True:
            try:
                assert await trio.ask("GET") == ["one"]
                break
            except ConnectionError:
                await asyncio.sleep(0.1)
    assert trio.lives[trio.executing()].copy.mirror.reign.began == reign


@pytest.mark.parametrize("broken", ["#!/nowhere", "#!/bin/false"])
async def test_a_service_that_fails_on_one_machine_is_executed_on_another(trio: Trio, broken: str) -> None:
    """It can't be started there, or ends at once."""
    trio.command = lambda work, port: [str(work.parent / "server")]
    whole = f"#!/bin/sh\nexec {shlex.join(notebook(Path(), 0))}"
    servers = {me: trio.home / f"files{me}" / "server" for me in (ONE, TWO, THREE)}
    for server in servers.values():
        server.parent.mkdir()
        server.write_text(broken)
        server.chmod(0o700)
    await trio.start()
    mirror = trio.lives[ONE].copy.mirror
    await until(lambda: mirror.reign.began)
    first = mirror.reign.replica
    for me in servers.keys() - {first}:
        servers[me].write_text(whole)
    await trio.ask("POST", "one")
    second = trio.executing()
    assert second != first
    servers[first].write_text(whole)
    servers[second].write_text(broken)
    kill_service(trio.lives[second])
    await until(lambda: not trio.lives[second].executes)
    assert await trio.ask("GET") == ["one"]


async def test_a_service_whose_port_is_taken_is_executed_on_another_machine(trio: Trio) -> None:
    ports = {}

    def command(work: Path, port: int) -> list[str]:
        ports[work.parent.name] = port
        return notebook(work, port)

    trio.command = command
    await trio.start()
    await trio.ask("POST", "one")
    lost = trio.executing()
    with capture_logs() as logs, socket.socket() as somebody:
        somebody.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        kill_service(trio.lives[lost])
        await until(lambda: takes(somebody, ports[f"files{lost}"]))
        somebody.listen()
        await until(lambda: not trio.lives[lost].executes)
        assert await trio.ask("GET") == ["one"]
    assert trio.executing() != lost
    (told,) = (line for line in logs if line["log_level"] == "error")
    assert "somebody else listens" in told["why"]
    assert told["hint"] == "end that process"


async def test_nobody_looks_while_a_process_is_started(trio: Trio) -> None:
    await trio.start()
    await trio.ask("GET")
    async with trio.processes[trio.executing() - 1].still:
        asking = asyncio.create_task(trio.ask("POST", "one"))
        await asyncio.wait([asking], timeout=0.3)
        assert not asking.done()
    await asking


async def test_changes_of_which_the_kernel_has_lost_count_are_replicated(trio: Trio) -> None:
    await trio.start()
    await trio.ask("GET")
    me = trio.executing()
    work = trio.home / f"files{me}" / "work"
    async with trio.processes[me - 1].still:  # nobody looks meanwhile
        for _ in range(EVENTS_MAX // 2 + 1):
            (work / "one").touch()  # events in a row that are the same are one
            (work / "other").touch()
        (work / "lost").write_text("all the same")
    assert await trio.ask("GET") == []
    files = [life.copy.mirror.image.files / "lost" for life in trio.lives.values()]
    await until(lambda: all(file.exists() and file.read_text() == "all the same" for file in files))


async def test_a_copy_whose_image_lacks_a_change_ends(trio: Trio) -> None:
    await trio.start()
    await trio.ask("POST", "one")
    broken = next(me for me, life in trio.lives.items() if not life.executes)
    mirror = trio.lives[broken].copy.mirror
    async with mirror.changing:
        shutil.rmtree(mirror.image.files)
    await trio.ask("POST", "two")
    await until(trio.lives[broken].running.done)
    with pytest.raises(StorageBroken, match="the image can't be changed"):
        await trio.stop(broken)


async def write(trio: Trio, text: str) -> None:
    answer = await trio.ask("POST", text)
    assert isinstance(answer, str), f"the id of a note, and no refusal: {answer}"


async def give_two_logs(trio: Trio) -> tuple[ReplicaId, ReplicaId]:
    """Have two replicas go on without writes that the third has. Return the third, and who missed them."""
    await trio.start()
    await trio.ask("POST", "before")
    first = trio.executing()
    absent, set_back = (me for me in trio.lives if me != first)
    backup = trio.back_up(set_back)
    await trio.stop(absent)
    for number in range(5):
        await write(trio, f"lost {number}")
    await trio.stop()
    trio.put_back(backup)
    await trio.start(absent, set_back)
    for number in range(30):  # so many that the first one can't tell by their count that commits are missing
        await write(trio, f"kept {number}")
    await trio.stop(set_back)  # it tells that count as it was at its start
    await trio.start(set_back)
    await trio.ask("POST", "kept", Idempotency_Key="again")
    return first, absent


async def test_a_replica_that_a_disk_set_back_has_left_with_another_log_ends_and_stays_away(trio: Trio) -> None:
    first, _ = await give_two_logs(trio)
    await trio.start(first)
    await until(trio.lives[first].running.done)
    with pytest.raises(LogsDiffer, match="most replicas have another log than this one"):
        await trio.stop(first)
    with pytest.raises(LogsDiffer, match="to have that checked again"):
        await trio.start(first)
    await write(trio, "the others go on")


async def test_two_replicas_with_different_logs_do_not_go_on_without_the_third(
    trio: Trio, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, third = await give_two_logs(trio)
    await trio.stop(third)
    monkeypatch.setattr(limits, "PEER_AWAY_SECONDS", 1.0)
    await trio.start(first)
    await until(lambda: any(life.running.done() for life in trio.lives.values()))
    for me, life in [*trio.lives.items()]:
        life.running.cancel()
        (end,) = await asyncio.gather(trio.stop(me), return_exceptions=True)
        assert end is None or "without it there is no majority" in str(end)
    assert not [*trio.home.glob(f"*/{OUTVOTED}")], "either may have the same as the third"


async def test_a_large_update_is_whole_though_its_pieces_get_lost_or_come_twice(
    trio: Trio, monkeypatch: pytest.MonkeyPatch
) -> None:
    propose, turns = EmbeddedOrdering.propose, itertools.cycle((0, 2))
    monkeypatch.setattr(
        EmbeddedOrdering, "propose", lambda *what, **how: all(propose(*what, **how) for _ in range(next(turns)))
    )
    monkeypatch.setattr(limits, "REPROPOSE_SECONDS", 0.1)
    (trio.own / "large").write_bytes(os.urandom(4 * limits.PIECE_BYTES))
    await trio.start()
    await until(lambda: any(life.executes for life in trio.lives.values()), 60)  # a slow disk gets many more repeats
    assert await trio.ask("GET") == []
    await until(lambda: all(life.copy.mirror.reign.last != NOTHING for life in trio.lives.values()))
    for life in trio.lives.values():
        assert (life.copy.mirror.image.files / "large").read_bytes() == (trio.own / "large").read_bytes()


async def test_a_replica_that_can_not_start_its_service_again_ends(trio: Trio, monkeypatch: pytest.MonkeyPatch) -> None:
    await trio.start()
    await trio.ask("GET")
    at = trio.executing()
    life = trio.lives[at]

    async def fail(*what: object) -> None:
        raise StorageBroken("the disk is gone")

    monkeypatch.setattr(life.copy.executor.service, "start_fresh", fail)
    kill_service(life)
    await until(life.running.done)
    with pytest.raises(StorageBroken):
        await trio.stop(at)
    assert await trio.ask("GET") == []


async def longest_pause(condition: Callable[[], object]) -> float:
    """Return for how long nothing else could happen here, at most, before the condition held."""
    longest = 0.0
    async with asyncio.timeout(100):
        while not condition():
            began = time.monotonic()
            await asyncio.sleep(0.001)
            longest = max(longest, time.monotonic() - began)
    return longest


@pytest.mark.slow
async def test_a_large_directory_holds_up_no_heartbeat(trio: Trio) -> None:
    (trio.own / "large").write_bytes(os.urandom(4096) * (150 * 256))
    await trio.start()
    assert await longest_pause(lambda: any(life.executes for life in trio.lives.values())) < PAUSE_SECONDS_MAX
    assert await trio.ask("GET") == []
    mirrors = [life.copy.mirror for life in trio.lives.values()]
    await until(lambda: all(mirror.reign.last != NOTHING for mirror in mirrors))
    assert all(filecmp.cmp(trio.own / "large", mirror.image.files / "large", shallow=False) for mirror in mirrors)


@pytest.mark.slow
async def test_a_large_file_that_changes_holds_up_no_heartbeat(trio: Trio) -> None:
    await trio.start()
    await trio.ask("GET")
    size = 1024**3
    with (trio.home / f"files{trio.executing()}" / "work" / "large").open("wb") as file:
        file.truncate(size)  # all of it is read, but for zeros nothing has to be sent
    images = [life.copy.mirror.image.files / "large" for life in trio.lives.values()]
    assert (
        await longest_pause(lambda: all(image.exists() and image.stat().st_size == size for image in images))
        < PAUSE_SECONDS_MAX
    )


async def test_a_change_that_the_kernel_did_not_tell_of_is_found(trio: Trio) -> None:
    """And nothing else is taken for one, though a client writes meanwhile. The writer is no process of the service."""
    await trio.start()
    await trio.ask("POST", "one")
    life = trio.lives[trio.executing()]
    images = [each.copy.mirror.image.files / "readme" for each in trio.lives.values()]
    readme = trio.home / f"files{life.host.me}" / "work" / "readme"
    with capture_logs() as logs, readme.open("r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        memory[:] = b"late"
        comparing = asyncio.create_task(life.copy.executor.compare())
        while not comparing.done():
            await trio.ask("POST", "more")
        await until(lambda: all(image.read_bytes() == b"late" for image in images))
        await life.copy.executor.compare()
    assert [line["file"] for line in logs if line["log_level"] == "error"] == ["readme"]


def mapped(*how: str) -> Command:
    return lambda work, port: [sys.executable, str(Path(__file__).parent / "apps" / "mapped.py"), *how]


async def test_what_a_service_writes_by_mmap_is_kept(trio: Trio) -> None:
    trio.command = mapped()
    await trio.start()
    with capture_logs() as logs:
        assert [await trio.ask("POST") for _ in range(WRITES_JUDGED)][-1] == WRITES_JUDGED
    assert IN_MEMORY not in [line["event"] for line in logs]
    await trio.stop(trio.executing())
    assert await trio.ask("GET") == WRITES_JUDGED


async def test_a_service_that_keeps_its_state_in_memory_is_named_once(trio: Trio) -> None:
    trio.command = mapped("private")
    await trio.start()
    with capture_logs() as logs:
        for _ in range(2 * WRITES_JUDGED):
            await trio.ask("POST")
    assert [line["event"] for line in logs].count(IN_MEMORY) == 1


async def test_the_service_waits_while_too_much_is_unshipped(trio: Trio, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "UNSHIPPED_BYTES_MAX", 100_000)
    await trio.start()
    await trio.ask("POST", "one")
    life = trio.lives[trio.executing()]
    large, data = trio.home / f"files{life.host.me}" / "work" / "large", os.urandom(300_000)
    proposed: list[object] = []
    with monkeypatch.context() as slow_log:
        slow_log.setattr(life.host.ordering, "propose", lambda batch, while_low: proposed.append(batch))
        async with trio.processes[life.host.me - 1].still:
            large.write_bytes(data)
        await until(lambda: proposed)
        asking = asyncio.create_task(trio.ask("GET"))
        await until(lambda: len(proposed) > 6)
        gate = life.copy.executor.gate
        assert gate is not None
        assert not gate.held.is_set(), "it would have answered by now"
    assert await asking == ["one"]
    assert (life.copy.mirror.image.files / "large").read_bytes() == data


async def test_a_working_copy_that_somebody_deletes_is_not_deleted_elsewhere(trio: Trio) -> None:
    await trio.start()
    await trio.ask("POST", "one")
    wiped = trio.executing()
    (trio.home / f"files{wiped}" / "work").rename(trio.home / "trash")
    await until(trio.lives[wiped].running.done)
    with pytest.raises(StorageBroken, match="was deleted"):
        await trio.stop(wiped)
    assert await trio.ask("GET") == ["one"]


async def test_an_exit_code_waits_for_a_majority_though_nothing_has_changed(trio: Trio) -> None:
    await trio.start()
    await trio.ask("GET")
    alone = trio.executing()
    gate = trio.lives[alone].copy.executor.gate
    assert gate is not None
    assert await gate.settled(exit_code=True)
    for other in trio.lives.keys() - {alone}:
        await trio.stop(other)
    done, _ = await asyncio.wait([gate.settled(exit_code=True)], timeout=0.5)
    assert not done
