"""Errands reach a replica by a Unix socket, and only from who runs it."""

import asyncio
import os
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import cast

import pytest

from outlive.errors import Misuse
from outlive.files.errands import Errands
from outlive.files.outside import NOT_HERE
from outlive.ops.hatch import NAME, Done, Export, Hatch, Import, Refused, Spot, hand_in
from outlive.types import Index


class Clerk:
    """Does as a replica would."""

    async def take_out(self, to: Path) -> Index:
        if to.name == "taken":
            raise Misuse("something is there already", "name another")
        return 7

    async def replace(self, source: Path, before: Path) -> Index:
        raise NOT_HERE


def spot(name: str) -> Spot:
    return Spot.of(Path(name))


@pytest.fixture
async def directory(tmp_path: Path) -> AsyncIterator[Path]:
    """Have a replica whose data directory has a longer path than a socket may."""
    directory = tmp_path / ("d" * 120)
    directory.mkdir()
    (directory / NAME).touch()  # left over by a sidecar that was killed
    running = asyncio.create_task(Hatch(directory, cast(Errands, Clerk()), lambda words: words).run())
    while not (directory / NAME).is_socket():
        await asyncio.sleep(0.01)
    yield directory
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


async def test_an_errand_is_done_or_refused_in_the_words_of_the_replica(directory: Path) -> None:
    assert await asyncio.to_thread(hand_in, directory, Export(spot("new"))) == Done(7)
    refused = Refused("something is there already", "name another", elsewhere=False)
    assert await asyncio.to_thread(hand_in, directory, Export(spot("taken"))) == refused
    assert await asyncio.to_thread(hand_in, directory, Import(spot("a"), spot("b"))) == Refused(
        NOT_HERE.what, NOT_HERE.hint, True
    )


async def test_a_path_that_leads_to_another_disk_for_the_caller_is_refused(directory: Path) -> None:
    """The backup would land below the mount point, on the disk that it is a backup of."""
    mounted_later = Spot(str(directory / "backup"), Spot.of(Path("/proc")).found)
    answer = await asyncio.to_thread(hand_in, directory, Export(mounted_later))
    assert isinstance(answer, Refused)
    assert "see another disk" in answer.what


async def test_nonsense_ends_its_own_connection_alone(directory: Path) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as caller:
        descriptor = os.open(directory, os.O_RDONLY)
        caller.connect(f"/proc/self/fd/{descriptor}/{NAME}")
        os.close(descriptor)
        caller.send(b"[1]")
        assert await asyncio.to_thread(caller.recv, 1) == b""
    assert await asyncio.to_thread(hand_in, directory, Export(spot("new"))) == Done(7)


def test_a_replica_that_does_not_live_leaves_it_to_the_others(tmp_path: Path) -> None:
    answer = hand_in(tmp_path, Export(spot("new")))
    assert isinstance(answer, Refused)
    assert answer.elsewhere


@pytest.mark.slow  # it takes root to be somebody else
async def test_nobody_else_is_heard(directory: Path) -> None:
    os.chmod(directory / NAME, 0o777)
    ask = (
        "import os, socket, sys; os.chdir(sys.argv[1]); os.setuid(65534)\n"
        "with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as caller:\n"
        f"    caller.connect('{NAME}'); print(caller.recv(1))"
    )
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", ask, directory, stdout=subprocess.PIPE)
    assert (await process.communicate())[0] == b"b''\n"
