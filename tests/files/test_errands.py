"""An operator moves the service's files out and in, and runs commands on them, while clients write."""

import asyncio
import os
import sqlite3
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest
from tests.files.test_image import tree
from tests.files.trio import Trio
from tests.ordering.cluster import until

from outlive import limits
from outlive.errors import Misuse
from outlive.files.errands import LOST, Errands
from outlive.files.outside import UNKNOWN, Elsewhere, Replacement
from outlive.files.reigns import Reign
from outlive.types import Index, ReplicaId

WRITE = (
    "import sqlite3; sqlite3.connect('notes.db', isolation_level=None).execute('INSERT INTO notes VALUES (1, 2, 3)')"
)


def notes(directory: Path) -> list[str]:
    """Return what a notebook has, whose database must be sound."""
    with closing(sqlite3.connect(directory / "notes.db")) as database:
        assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return [text for (text,) in database.execute("SELECT text FROM notes")]


def notebook(directory: Path, *texts: str) -> Path:
    """Make files for the service."""
    directory.mkdir()
    with closing(sqlite3.connect(directory / "notes.db")) as database, database:
        database.execute("CREATE TABLE notes (id TEXT PRIMARY KEY, text TEXT, at REAL)")
        database.executemany("INSERT INTO notes VALUES (?, ?, 0)", [(text, text) for text in texts])
    return directory


@pytest.fixture
def nothing() -> Iterator[list[int]]:
    """Standard streams of a command that neither reads nor writes."""
    with Path(os.devnull).open("r+b") as file:
        yield [file.fileno()] * 3


def errands(trio: Trio, at: ReplicaId) -> Errands:
    return trio.lives[at].copy.errands


@asynccontextmanager
async def writing(trio: Trio) -> AsyncIterator[list[str]]:
    """Have a client write all the while; yield what was answered."""
    told: list[str] = []
    ending = asyncio.Event()

    async def write() -> None:
        while not ending.is_set():
            text = f"note {len(told)}"
            await trio.ask("POST", text)
            told.append(text)

    client = asyncio.create_task(write())
    try:
        yield told
    finally:
        ending.set()
        await client


async def test_each_replica_gives_out_all_that_was_answered(trio: Trio, tmp_path: Path) -> None:
    await trio.start()
    async with writing(trio) as told:
        for at in trio.lives:
            await until(lambda: len(told) > 10 * at)  # noqa: B023
            before = [*told]
            await errands(trio, at).take_out(to := tmp_path / f"out{at}")
            found = notes(to)
            assert found[: len(before)] == before
            assert (to / "readme").read_text() == "mine"
            with pytest.raises(Misuse, match="something is there already"):
                await errands(trio, at).take_out(to)
    assert {name for name in os.listdir(tmp_path) if name.startswith(".")} == set()


async def test_other_files_take_the_place_of_the_services_and_those_are_kept(trio: Trio, tmp_path: Path) -> None:
    await trio.start()
    assert await trio.ask("POST", "old")
    at = trio.executing()
    others = [me for me in trio.lives if me != at]
    source, before = notebook(tmp_path / "new", "new"), tmp_path / "before"
    with pytest.raises(Elsewhere):
        await errands(trio, others[0]).replace(source, before)
    with pytest.raises(Misuse, match="can't write there"):
        await errands(trio, at).replace(source, tmp_path / "no" / "before")
    assert await trio.ask("GET") == ["old"]
    at = trio.executing()
    await errands(trio, at).replace(source, before)
    assert await trio.ask("GET", at=others[0]) == ["new"]
    assert notes(before) == ["old"]
    assert notes(source) == ["new"]
    await trio.stop(trio.executing())
    assert await trio.ask("GET") == ["new"]
    one, two = (tree(life.copy.mirror.image.files) for life in trio.lives.values())
    assert "readme" not in one
    await until(lambda: one == two)


async def test_an_import_that_comes_just_as_a_reign_begins_waits_for_its_own(trio: Trio, tmp_path: Path) -> None:
    """It ends that reign, which must not begin it: the operator would hear that the outcome is unknown."""
    await trio.start()
    await trio.ask("POST", "old")
    executor = errands(trio, trio.executing())._executor
    done: asyncio.Future[Index | Misuse] = asyncio.get_running_loop().create_future()

    async def serve_after_import(reign: Reign) -> None:
        del vars(executor)["_serve"]
        executor.begin_with(Replacement(notebook(tmp_path / "new", "new"), tmp_path / "before", done))
        await executor._serve(reign)

    vars(executor)["_serve"] = serve_after_import
    executor._me = executor._me._replace(life=b"another reign")
    await until(done.done)
    assert isinstance(done.result(), int)
    assert await trio.ask("GET") == ["new"]


async def test_who_dies_while_it_replaces_files_leaves_the_old_ones(trio: Trio, tmp_path: Path) -> None:
    """Half of the new ones are in the log by then."""
    await trio.start()
    await trio.ask("POST", "old")
    at = trio.executing()
    source = notebook(tmp_path / "new", "new")
    (source / "large").write_bytes(os.urandom(10 * limits.PIECE_BYTES))
    replacing = asyncio.create_task(errands(trio, at).replace(source, tmp_path / "before"))
    await until(lambda: trio.lives[at].copy.mirror.reign.parts > 2)
    await trio.stop(at)
    with pytest.raises(Misuse, match=UNKNOWN.what):
        await replacing
    assert await trio.ask("GET") == ["old"]
    assert notes(tmp_path / "before") == ["old"]
    await errands(trio, trio.executing()).replace(source, tmp_path / "again")
    assert await trio.ask("GET") == ["new"]


async def test_what_a_command_has_written_is_everywhere_once_it_has_ended(trio: Trio, nothing: list[int]) -> None:
    await trio.start()
    await trio.ask("POST", "one")
    at = trio.executing()
    with pytest.raises(Elsewhere):
        await errands(trio, next(me for me in trio.lives if me != at)).start(["true"], nothing)
    command = await errands(trio, at).start([sys.executable, "-c", WRITE], nothing)
    assert await command.wait() == 0
    await trio.stop(at)
    assert await trio.ask("GET") == ["one", "2"]
    with pytest.raises(Misuse, match="can't be started: No such file"):
        await errands(trio, trio.executing()).start(["nothing"], nothing)


async def test_a_command_whose_replica_is_lost_has_no_exit_code(trio: Trio, nothing: list[int]) -> None:
    await trio.start()
    await trio.ask("POST", "one")
    at = trio.executing()
    command = await errands(trio, at).start(["sh", "-c", "echo >made; sleep 1000"], nothing)
    ending = asyncio.create_task(command.wait())
    await until((trio.home / f"files{at}" / "work" / "made").exists)
    await trio.stop(at)
    with pytest.raises(Misuse, match=LOST.what):
        await ending


async def test_an_export_without_a_majority_fails_in_time(
    trio: Trio, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await trio.start()
    await trio.ask("POST", "one")
    alone = trio.executing()
    await trio.stop(*trio.lives.keys() - {alone})
    monkeypatch.setattr(limits, "LEADERLESS_SECONDS_MAX", 0.2)
    with pytest.raises(Elsewhere, match="no majority answers"):
        await trio.lives[alone].copy.errands.take_out(tmp_path / "backup")
    assert not (tmp_path / "backup").exists()
