"""State drivers: real services, programs and directories give their state, and get it back."""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import re
import socket
import sqlite3
import stat
import subprocess
import sys
import tarfile
import tomllib
from collections.abc import Callable, Iterator
from io import BytesIO
from pathlib import Path

import pytest
from tests.apps.service import running
from tests.free_ports import free_port
from tests.replica.parts import Answer, Request, TinyService, free_address, hang, hang_up, http, raw

from outlive import limits
from outlive.errors import Misbehaviour
from outlive.replica.drivers import CommandDriver, DirectoryDriver, HttpDriver, StateDriver, _target
from outlive.replica.processes import processes_of

STATE = random.Random(1).randbytes(300_000)


class Taken:
    """A sink that keeps what it gets."""

    def __init__(self) -> None:
        self.data = b""

    def write(self, data: bytes) -> None:
        self.data += data


def captured(driver: StateDriver) -> bytes:
    sink = Taken()
    driver.capture(sink)
    return sink.data


def restore(driver: StateDriver, data: bytes, piece: int = 50_000) -> None:
    driver.restore(len(data), (data[start : start + piece] for start in range(0, len(data), piece)))


@pytest.fixture
def hasty(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "CAPTURE_SECONDS_MAX", 0.2)
    monkeypatch.setattr(limits, "STATE_SILENCE_SECONDS_MAX", 0.2)


# --- http ------------------------------------------------------------------------------------------------------------


def test_a_real_service_gives_its_state_and_gets_it_back() -> None:
    with running("log") as one, running("log") as other:
        for number in range(50):
            one.ask("POST", "/insert", b"line %d" % number)
        state = captured(HttpDriver(f"127.0.0.1:{one.port}", "/snapshot", "/snapshot"))
        restore(HttpDriver(f"127.0.0.1:{other.port}", "/snapshot", "/snapshot"), state)
        assert other.ask("GET", "/snapshot").body == one.ask("GET", "/snapshot").body == state


async def test_a_large_state_goes_both_ways(service: TinyService) -> None:
    driver = HttpDriver(service.address, "/state", "/put")
    service.answer = raw(http(STATE))
    assert await asyncio.to_thread(captured, driver) == STATE
    await asyncio.to_thread(restore, driver, STATE)
    assert (service.got[-1].line, service.got[-1].body) == ("PUT /put HTTP/1.1", STATE)


async def test_a_state_goes_back_as_what_it_came(service: TinyService) -> None:
    """Express reads no body of another type than it was told to expect."""
    service.answer = raw(b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}")
    await asyncio.to_thread(restore, HttpDriver(service.address, "/", "/"), b"{}")
    assert service.got[-1].fields["content-type"] == "application/json"


@pytest.mark.parametrize(("state", "media_type"), [(b"{}", "application/json"), (b"\0", "application/octet-stream")])
async def test_the_type_of_an_error_page_is_not_taken(service: TinyService, state: bytes, media_type: str) -> None:
    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        is_get = request.line.startswith("GET")
        writer.write(b"HTTP/1.1 404 \r\nContent-Type: text/html\r\nContent-Length: 0\r\n\r\n" if is_get else http(b""))

    service.answer = respond
    await asyncio.to_thread(restore, HttpDriver(service.address, "/", "/"), state)
    assert (service.got[-1].fields["content-type"], service.got[-1].body) == (media_type, state)


async def test_an_empty_service_may_hang_up_when_it_is_asked_for_its_state(service: TinyService) -> None:
    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        await (hang_up if request.line.startswith("GET") else raw(http(b"")))(request, writer)

    service.answer = respond
    await asyncio.to_thread(restore, HttpDriver(service.address, "/", "/"), b"{}")
    assert service.got[-1].body == b"{}"


@pytest.mark.parametrize(("status", "why"), [(413, "is answered with 413"), (200, "of the service fails")])
async def test_a_service_may_answer_before_it_has_read_a_large_state(status: int, why: str) -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(http(b"", status))
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", port := free_port()):
        with pytest.raises(Misbehaviour, match=f"PUT / {why}"):
            await asyncio.to_thread(restore, HttpDriver(f"127.0.0.1:{port}", "/", "/"), STATE * 100)


async def test_an_answer_in_chunks_is_taken(service: TinyService) -> None:
    service.answer = raw(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n")
    assert await asyncio.to_thread(captured, HttpDriver(service.address, "/", "/")) == b"abcde"


@pytest.mark.parametrize(
    ("answer", "why"),
    [
        (raw(http(b"", 500)), "answered with 500"),
        (raw(http(b"", 204)), "answered with 204"),
        (raw(http(b"", 404)), "answered with 404 - add a GET"),
        (raw(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nstate", close=True), "broke off, 4 bytes before its end"),
        (raw(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n9\r\nstate", close=True), "IncompleteRead"),
        (raw(b"HTTP/1.1 200 OK\r\n\r\nstate", close=True), "neither Content-Length nor chunks"),
        (raw(b"nonsense\r\n\r\n", close=True), "fails"),
        (hang_up, "fails"),
        (hang, "fails"),
    ],
)
async def test_a_bad_answer_is_no_state(
    service: TinyService, answer: object, why: str, request: pytest.FixtureRequest
) -> None:
    if answer is hang:
        request.getfixturevalue("hasty")
    service.answer = answer  # type: ignore[assignment]
    with pytest.raises(Misbehaviour, match=why):
        await asyncio.to_thread(captured, HttpDriver(service.address, "/", "/"))


@pytest.mark.parametrize("rest", [b"Content-Length: 9\r\n\r\nok", b"Transfer-Encoding: chunked\r\n\r\n9\r\nok"])
async def test_a_restore_whose_answer_breaks_off_has_failed(service: TinyService, rest: bytes) -> None:
    service.answer = raw(b"HTTP/1.1 200 OK\r\n" + rest, close=True)
    with pytest.raises(Misbehaviour, match=r"PUT / .*IncompleteRead"):
        await asyncio.to_thread(HttpDriver(service.address, "/", "/").restore, 1, iter([b"x"]))


async def test_an_answer_that_drips_is_given_up(service: TinyService, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "CAPTURE_SECONDS_MAX", 0.2)

    async def drip(_: Request, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 100000\r\n\r\n")
        while not writer.is_closing():
            writer.write(b"x")
            await asyncio.sleep(0.02)

    service.answer = drip
    driver = HttpDriver(service.address, "/", "/")
    with pytest.raises(Misbehaviour, match=r"longer than 0.2 s"):
        await asyncio.to_thread(captured, driver)
    with pytest.raises(Misbehaviour, match=r"longer than 0.2 s"):
        await asyncio.to_thread(driver.restore, 1, iter([b"x"]))


@pytest.mark.parametrize("answer", [raw(http(b"", 422)), hang_up, hang])
async def test_a_service_that_does_not_take_its_state_is_told_of(
    service: TinyService, answer: Answer, hasty: None
) -> None:
    async def refuse(request: Request, writer: asyncio.StreamWriter) -> None:
        await (answer if request.line.startswith("PUT") else raw(http(b"")))(request, writer)

    service.answer = refuse
    with pytest.raises(Misbehaviour, match="PUT /"):
        await asyncio.to_thread(restore, HttpDriver(service.address, "/", "/"), STATE)


def test_a_service_that_does_not_listen_has_no_state() -> None:
    with pytest.raises(Misbehaviour, match="refused"):
        captured(HttpDriver(free_address(), "/", "/"))


# --- command ---------------------------------------------------------------------------------------------------------

READ = "import os, shutil, sys; shutil.copyfileobj(open(os.environ['KEPT'], 'rb'), sys.stdout.buffer)"
WRITE = """
import os, sys
data = sys.stdin.buffer.read()
if len(data) != int(os.environ["OUTLIVE_SNAPSHOT_BYTES"]):
    sys.exit("cut short")
open(os.environ["KEPT"], "wb").write(data)
print("restored " * 100_000)
"""
TAKES_LONG = "import sys, time; sys.stdout.write('some'); sys.stdout.flush(); time.sleep(1000)"


def hooks(capture: str, restore: str, kept: Path) -> CommandDriver:
    env = {**os.environ, "KEPT": str(kept)}
    return CommandDriver((sys.executable, "-c", capture), (sys.executable, "-c", restore), env, processes_of(kept))


def test_hooks_give_and_take_the_state(tmp_path: Path) -> None:
    kept = tmp_path / "kept"
    kept.write_bytes(STATE)
    driver = hooks(READ, WRITE, kept)
    state = captured(driver)
    kept.unlink()
    restore(driver, state)
    assert kept.read_bytes() == state == STATE


def test_a_hook_can_tell_that_its_input_was_cut_short(tmp_path: Path) -> None:
    with pytest.raises(Misbehaviour, match="ended with 1"):
        hooks(READ, WRITE, tmp_path / "kept").restore(10, iter([b"short"]))
    assert not (tmp_path / "kept").exists()


@pytest.mark.parametrize(
    ("code", "why"),
    [("print('half'); raise SystemExit(3)", "ended with 3"), (TAKES_LONG, "takes longer than 0.5 s")],
)
def test_a_hook_that_fails_gives_no_state(tmp_path: Path, code: str, why: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "CAPTURE_SECONDS_MAX", 0.5 if code == TAKES_LONG else 60)
    with pytest.raises(Misbehaviour, match=why):
        captured(hooks(code, WRITE, tmp_path))


@pytest.mark.parametrize("own_session", [False, True])
def test_a_hook_fails_in_time_if_a_child_holds_its_pipe(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, own_session: bool
) -> None:
    """The hook itself ends well, but the state may be cut short."""
    monkeypatch.setattr(limits, "CAPTURE_SECONDS_MAX", 0.5)
    code = f"import subprocess; subprocess.Popen(['sleep', '20'], start_new_session={own_session}); print('half')"
    try:
        with pytest.raises(Misbehaviour, match="takes longer than"):
            captured(hooks(code, code, tmp_path))
        with pytest.raises(Misbehaviour, match="takes longer than"):
            restore(hooks(code, code, tmp_path), STATE * 10)
    finally:
        processes_of(tmp_path).kill()


def test_a_hook_that_does_not_read_has_failed(tmp_path: Path) -> None:
    with pytest.raises(Misbehaviour, match="did not read all"):
        restore(hooks(READ, "pass", tmp_path), STATE * 10)


def test_hooks_run_where_the_service_does(tmp_path: Path) -> None:
    (tmp_path / "todo.db").write_text("state")
    driver = CommandDriver(("cat", "todo.db"), ("tee", "restored"), dict(os.environ), processes_of(tmp_path), tmp_path)
    assert captured(driver) == b"state"
    driver.restore(5, iter([b"state"]))
    assert (tmp_path / "restored").read_text() == "state"


async def test_the_hooks_in_the_documents_give_and_take_the_state(service: TinyService, tmp_path: Path) -> None:
    """Most small servers read a body by its length alone."""
    page = (Path(__file__).parents[2] / "docs" / "snapshots.md").read_text()
    example = re.findall(r"^    ((?:capture|restore) = .*)$", page, re.MULTILINE)
    told = tomllib.loads("\n".join(example))
    host, port = service.address.split(":")
    driver = CommandDriver(
        told["capture"], told["restore"], {**os.environ, "HOST": host, "PORT": port}, processes_of(tmp_path)
    )
    service.answer = raw(http(STATE))
    assert await asyncio.to_thread(captured, driver) == STATE
    await asyncio.to_thread(restore, driver, STATE)
    assert (service.got[-1].line, service.got[-1].body) == ("PUT /snapshot HTTP/1.1", STATE)


def test_a_hook_that_is_not_there_is_told_of(tmp_path: Path) -> None:
    with pytest.raises(Misbehaviour, match="can't be started"):
        captured(CommandDriver((str(tmp_path / "none"),), (), {}, processes_of(tmp_path)))


# --- directory -------------------------------------------------------------------------------------------------------


@pytest.fixture
def place(tmp_path: Path) -> Path:
    place = tmp_path / "state"
    place.mkdir()
    return place


def test_state_beside_the_directory_is_no_snapshot(place: Path) -> None:
    with pytest.raises(Misbehaviour, match=r"writes todo\.db to its working directory.*OUTLIVE_STATE_DIR"):
        captured(DirectoryDriver(place, lambda: ["todo.db"]))


def fill(place: Path, order: int = 1) -> None:
    """Make a directory of all kinds of things; `order` is the one in which they are made."""
    (place / "deep" / "er").mkdir(parents=True)
    names = ["a", "b\n", "deep/er/ü" + "x" * 120, "deep/z", "empty", ".hidden"][::order]
    for name in names:
        (place / name).write_bytes(b"" if name == "empty" else name.encode() * 9000)
    (place / "a").chmod(0o750)
    (place / "link").symlink_to("deep/z")
    (place / "deep" / "up").symlink_to("../a")


def described(place: Path) -> dict[str, tuple[object, bytes | None]]:
    return {
        path.relative_to(place).as_posix(): (
            str(path.readlink()) if path.is_symlink() else stat.S_IMODE(path.stat().st_mode),
            path.read_bytes() if path.is_file() and not path.is_symlink() else None,
        )
        for path in place.rglob("*")
    }


def test_a_directory_is_taken_and_put_back(place: Path) -> None:
    fill(place)
    driver = DirectoryDriver(place)
    before, state = described(place), captured(driver)
    (place / "a").unlink()
    (place / "later").write_text("half a write")
    restore(driver, state)
    assert described(place) == before
    assert [path.name for path in place.parent.iterdir()] == ["state"]


def test_equal_directories_give_equal_bytes(tmp_path: Path) -> None:
    """Whoever made them, when, and in which order."""
    states = []
    for order in (1, -1):
        place = tmp_path / str(order)
        place.mkdir()
        fill(place, order)
        os.utime(place / "a", (order + 5, order + 5))
        states.append(captured(DirectoryDriver(place)))
    assert states[0] == states[1]


def test_a_restore_needs_no_directory_before_it(place: Path) -> None:
    fill(place)
    state = captured(DirectoryDriver(place))
    other = place.parent / "elsewhere" / "state"
    restore(DirectoryDriver(other), state)
    assert described(other) == described(place)


def test_a_link_by_its_whole_path_leads_to_the_same_file_elsewhere(place: Path) -> None:
    fill(place)
    (place / "deep" / "current").symlink_to(place / "a")
    state = captured(DirectoryDriver(place))
    other = place.parent / "elsewhere"
    restore(DirectoryDriver(other), state)
    assert (other / "deep" / "current").resolve() == (other / "a").resolve()
    assert captured(DirectoryDriver(other)) == state
    assert (other / "deep" / "current").rename(other / "moved").resolve() == (other / "a").resolve()


@pytest.mark.parametrize("rest", ["current/../notes", "current/..", "releases/1/", "./releases//1", ""])
def test_a_whole_path_is_kept_to_the_letter_from_the_directory_on(place: Path, rest: str) -> None:
    """The service may read it, or point `current` elsewhere later."""
    (place / "releases" / "1").mkdir(parents=True)
    (place / "current").symlink_to("releases/1")
    (place / "releases" / "link").symlink_to(f"{place}/{rest}")
    other = place.parent / "elsewhere"
    restore(DirectoryDriver(other), captured(DirectoryDriver(place)))
    assert os.readlink(other / "releases" / "link") == f"{other}/{rest}"


def test_the_text_of_a_link_is_kept_to_the_letter(place: Path) -> None:
    texts = {"short": "https://example.com/./docs/", "long": "a//" * 100}
    for name, text in texts.items():
        os.symlink(text, place / name)
    restore(DirectoryDriver(place), captured(DirectoryDriver(place)))
    assert {name: os.readlink(place / name) for name in texts} == texts


def test_a_chain_of_more_links_than_linux_follows_is_kept(place: Path) -> None:
    """A client may have the service unpack one. To follow it to its end would overflow the stack."""
    texts = {f"c{n}": f"c{n + 1}" for n in range(1100)} | {"whole": f"{place}/c0", "detour": "missing/../c0"}
    for name, text in texts.items():
        os.symlink(text, place / name)
    restore(DirectoryDriver(place), captured(DirectoryDriver(place)))
    assert {name: os.readlink(place / name) for name in texts} == texts


def test_a_link_to_a_loop_out_of_the_directory_is_no_state(place: Path) -> None:
    (place.parent / "loop").symlink_to("loop")
    (place / "link").symlink_to(place.parent / "loop")
    with pytest.raises(Misbehaviour, match="a link out of its directory"):
        captured(DirectoryDriver(place))


def test_a_link_out_of_the_directory_is_no_state(place: Path) -> None:
    """It could not be put back, and by then the log would be gone."""
    (place / "config").symlink_to("../config")
    with pytest.raises(Misbehaviour, match="a link out of its directory"):
        captured(DirectoryDriver(place))


def test_no_snapshot_is_taken_with_a_link_that_leaves_and_comes_back(place: Path) -> None:
    (place / "link").symlink_to(f"../{place.name}/file")
    with pytest.raises(Misbehaviour, match="a link out of its directory"):
        captured(DirectoryDriver(place))


def test_no_snapshot_is_taken_with_a_path_that_is_too_long_to_be_put_back(place: Path) -> None:
    deep = place.joinpath(*["d" * 200] * 19)
    deep.mkdir(parents=True)
    (deep / ("f" * (4094 - len(str(deep))))).touch()
    with pytest.raises(Misbehaviour, match="a path of more than"):
        captured(DirectoryDriver(place))


def test_hard_links_are_kept_and_sockets_stay_out(place: Path) -> None:
    (place / "one").write_bytes(b"same")
    (place / "two").hardlink_to(place / "one")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(place / "socket"))
        state = captured(DirectoryDriver(place))
    restore(DirectoryDriver(place), state)
    assert {name: data for name, (_, data) in described(place).items()} == {"one": b"same", "two": b"same"}
    assert (place / "one").samefile(place / "two")


@pytest.mark.parametrize("target", ["one", "{place}/one", "{place}/./one"])
def test_two_names_of_one_symbolic_link_stay_so(place: Path, target: str) -> None:
    target = target.format(place=place)
    (place / "folder").mkdir()
    for name in ("link", "alike"):
        (place / name).symlink_to(target)
    os.link(place / "link", place / "folder/link", follow_symlinks=False)
    restore(DirectoryDriver(place), captured(DirectoryDriver(place)))
    links = [place / name for name in ("link", "folder/link", "alike")]
    assert [(os.readlink(link), link.lstat().st_nlink) for link in links] == [(target, 2), (target, 2), (target, 1)]


@pytest.mark.parametrize("first", ["../beside", "missing", "folder/up", "b"])
def test_a_link_can_only_be_another_name_of_an_equal_one(place: Path, first: str) -> None:
    """The text of `folder/up` stays inside only from where that is."""
    second = member("b", tarfile.SYMTYPE, "folder")
    second.pax_headers = {"OUTLIVE.same_as": first}
    state = archive(member("folder", tarfile.DIRTYPE), member("folder/up", tarfile.SYMTYPE, "../beside"), second)
    with pytest.raises(Misbehaviour, match="another name"):
        restore(DirectoryDriver(place), state)


@pytest.mark.slow  # it takes root
def test_files_of_two_file_systems_are_no_links_to_each_other(place: Path) -> None:
    with contextlib.ExitStack() as mounts:
        for volume in (place / "a", place / "b"):
            volume.mkdir()
            subprocess.run(["mount", "-t", "tmpfs", "tmpfs", volume], check=True)
            mounts.callback(subprocess.check_call, ["umount", volume])
            (volume / "one").write_text(volume.name)
            (volume / "two").hardlink_to(volume / "one")
        assert (place / "a/one").stat().st_ino == (place / "b/one").stat().st_ino
        state = captured(DirectoryDriver(place))
    restore(DirectoryDriver(place), state)
    assert [path.read_text() for path in sorted(place.glob("*/*"))] == ["a", "a", "b", "b"]


def test_extended_attributes_are_kept(place: Path) -> None:
    (place / "folder").mkdir()
    (place / "file").touch()
    for path in place.iterdir():
        os.setxattr(path, "user.a=b", b"\xff\0")
    restore(DirectoryDriver(place), captured(DirectoryDriver(place)))
    assert [os.getxattr(path, "user.a=b") for path in place.iterdir()] == [b"\xff\0"] * 2


def test_a_file_that_changes_meanwhile_is_no_state(place: Path) -> None:
    (place / "log").write_bytes(STATE)

    class Disturbing(Taken):
        def write(self, data: bytes) -> None:
            with (place / "log").open("ab") as file:
                file.write(b"more")

    with pytest.raises(Misbehaviour, match="writes to log"):
        DirectoryDriver(place).capture(Disturbing())


def test_a_database_that_takes_over_its_log_meanwhile_is_no_state(place: Path) -> None:
    """No file changes while it is read itself: the database does before its log is, which is gone then."""
    database = sqlite3.connect(place / "notes.db", isolation_level=None)
    database.execute("PRAGMA journal_mode=WAL")
    database.execute("CREATE TABLE notes (text)")
    (place / "notes.db-backup").write_bytes(STATE)

    class Closing(Taken):
        def write(self, data: bytes) -> None:
            if STATE[:9] in data:
                database.close()

    with pytest.raises(Misbehaviour, match=r"writes to notes\.db"):
        DirectoryDriver(place).capture(Closing())


def test_a_capture_takes_only_so_long(place: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fill(place)
    monkeypatch.setattr(limits, "CAPTURE_SECONDS_MAX", 1e-9)
    with pytest.raises(Misbehaviour, match="longer than"):
        captured(DirectoryDriver(place))


def archive(*members: tarfile.TarInfo) -> bytes:
    file = BytesIO()
    with tarfile.open(fileobj=file, mode="w") as made:
        for member in members:
            made.addfile(member, BytesIO(b"x" * member.size))
    return file.getvalue()


def member(name: str, kind: bytes = tarfile.REGTYPE, link: str = "", size: int = 0) -> tarfile.TarInfo:
    info = tarfile.TarInfo(name)
    info.type, info.linkname, info.size = kind, link, size
    return info


HOSTILE: dict[str, Callable[[], bytes]] = {
    "absolute": lambda: archive(member("/etc/passwd")),
    "parent": lambda: archive(member("../beside")),
    "inner parent": lambda: archive(member("a", tarfile.DIRTYPE), member("a/../../beside")),
    "no name": lambda: archive(member(".")),
    "link out": lambda: archive(member("out", tarfile.SYMTYPE, "../beside")),
    "absolute link": lambda: archive(member("out", tarfile.SYMTYPE, "/etc/passwd")),
    "links in a row": lambda: archive(
        member("d", tarfile.DIRTYPE), member("x", tarfile.SYMTYPE, "y/../../beside"), member("y", tarfile.SYMTYPE, "d")
    ),
    "link in a link": lambda: archive(member("up", tarfile.SYMTYPE, ".."), member("up/beside", tarfile.SYMTYPE, ".")),
    "hard link": lambda: archive(member("b", tarfile.LNKTYPE, "../beside")),
    "device": lambda: archive(member("null", tarfile.CHRTYPE)),
    "pipe": lambda: archive(member("pipe", tarfile.FIFOTYPE)),
    "no archive": lambda: b"nonsense" * 1000,
    "cut": lambda: archive(member("a", size=100_000))[:60_000],
}


@pytest.mark.parametrize("name", HOSTILE)
def test_an_unsafe_archive_changes_nothing(place: Path, name: str) -> None:
    fill(place)
    before = described(place)
    with pytest.raises(Misbehaviour):
        restore(DirectoryDriver(place), HOSTILE[name]())
    assert described(place) == before
    assert not (place.parent / "beside").exists()


@pytest.mark.parametrize("second", [member("a"), member("a/b"), member("a", tarfile.DIRTYPE)])
def test_a_name_that_comes_twice_changes_nothing(place: Path, second: tarfile.TarInfo) -> None:
    fill(place)
    before = described(place)
    with pytest.raises(OSError, match="a"):
        restore(DirectoryDriver(place), archive(member("a"), second))
    assert described(place) == before


def test_nothing_is_written_through_a_link(place: Path) -> None:
    """A link is made after everything else, so what lies behind its name is not there yet."""
    state = archive(member("d", tarfile.DIRTYPE), member("l", tarfile.SYMTYPE, "d"), member("l/file"))
    with pytest.raises(OSError, match="l/file"):
        restore(DirectoryDriver(place), state)


def test_what_an_interrupted_restore_left_is_in_nobodys_way(place: Path) -> None:
    fill(place)
    driver = DirectoryDriver(place)
    before, state = described(place), captured(driver)

    def stops_half_way() -> Iterator[bytes]:
        yield state[:100_000]
        raise OSError("the disk is gone")

    with pytest.raises(OSError, match="the disk is gone"):
        driver.restore(len(state), stops_half_way())
    assert described(place) == before
    restore(driver, state)
    assert described(place) == before
    assert [path.name for path in place.parent.iterdir()] == ["state"]


def test_an_absolute_link_to_a_link_still_leads_by_that(tmp_path: Path) -> None:
    (tmp_path / "stable").symlink_to(tmp_path / "1")
    (tmp_path / "latest").symlink_to(tmp_path / "stable")
    assert _target(tmp_path / "latest", tmp_path) == "stable"


@pytest.mark.parametrize("looks", [(True, False), (False, True)], ids=["it leaves at once", "it has just come"])
def test_nothing_is_asked_at_a_port_that_another_program_shares(looks: tuple[bool, bool]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        driver = HttpDriver(f"127.0.0.1:{listener.getsockname()[1]}", "/snapshot", "/snapshot")
        driver.is_port_shared = iter(looks).__next__
        with pytest.raises(Misbehaviour, match="another program listens"):
            captured(driver)
        with listener.accept()[0] as served:
            assert served.recv(1) == b""
