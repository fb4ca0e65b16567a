"""State drivers: real services and programs give their state, and get it back."""

import asyncio
import os
import random
import re
import sys
import tomllib
from pathlib import Path

import pytest
from tests.apps.service import running
from tests.free_ports import free_port
from tests.replica.parts import Answer, Request, TinyService, free_address, hang, hang_up, http, raw

from outlive import limits
from outlive.errors import Misbehaviour
from outlive.replica import drivers
from outlive.replica.drivers import CommandDriver, HttpDriver, StateDriver, Unavailable
from outlive.replica.processes import processes_of

STATE = random.Random(1).randbytes(300_000)
CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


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
    monkeypatch.setattr(drivers, "RESTORE_SECONDS", 0.2)
    monkeypatch.setattr(drivers, "TYPE_SECONDS", 0.2)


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


async def test_a_restore_may_be_answered_with_a_204_that_announces_chunks(service: TinyService) -> None:
    service.answer = raw(b"HTTP/1.1 204 No Content\r\nTransfer-Encoding: chunked\r\n\r\n", close=True)
    await asyncio.to_thread(restore, HttpDriver(service.address, "/", "/"), b"state")
    assert service.got[-1].body == b"state"


@pytest.mark.parametrize("method", ["GET", "PUT"])
async def test_a_503_to_a_restore_may_pass_though_it_breaks_off(service: TinyService, method: str) -> None:
    async def loading(request: Request, writer: asyncio.StreamWriter) -> None:
        writer.write(http(b"loading", 503)[:-2] if request.line.startswith(method) else http(b"", 415))
        writer.close()

    service.answer = loading
    with pytest.raises(Unavailable):
        await asyncio.to_thread(restore, HttpDriver(service.address, "/", "/"), b"state")


async def test_the_answer_to_a_restore_needs_no_length(service: TinyService) -> None:
    """`http.server` gives none by itself, and keeps the connection until its client ends it."""
    service.answer = raw(b"HTTP/1.1 200 OK\r\n\r\n")
    async with asyncio.timeout(drivers.TYPE_SECONDS):
        await asyncio.to_thread(restore, HttpDriver(service.address, "/", "/"), b"state")
    assert service.got[-1].body == b"state"


async def test_an_empty_state_is_taken(service: TinyService) -> None:
    service.answer = raw(http(b""))
    assert await asyncio.to_thread(captured, HttpDriver(service.address, "/", "/")) == b""


async def test_our_own_cut_is_not_the_end_of_the_answer_to_a_restore(
    service: TinyService, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The head comes so late that the cut is due before the silence is too long."""
    monkeypatch.setattr(drivers, "RESTORE_SECONDS", 3.0)
    cut = asyncio.Event()

    async def begin_late(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("PUT"):
            asyncio.get_running_loop().call_later(1.5, writer.write, b"HTTP/1.1 200 OK\r\n\r\n")
            await cut.wait()
        else:
            writer.write(http(b""))

    service.answer = begin_late
    try:
        with pytest.raises(Misbehaviour, match="longer than 3 s"):
            await asyncio.to_thread(restore, HttpDriver(service.address, "/", "/"), b"state")
    finally:
        cut.set()


async def test_a_503_to_a_restore_may_pass_though_its_body_never_comes(service: TinyService, hasty: None) -> None:
    service.answer = raw(http(b"loading", 503)[:-2])
    with pytest.raises(Unavailable):
        await asyncio.to_thread(restore, HttpDriver(service.address, "/", "/"), b"state")


@pytest.mark.parametrize("trailer", [b"", b"X-Sum: 1\r\n"])
async def test_an_answer_in_chunks_is_taken(service: TinyService, trailer: bytes) -> None:
    service.answer = raw(CHUNKED + b"3\r\nabc\r\n2\r\nde\r\n0\r\n%b\r\n" % trailer)
    assert await asyncio.to_thread(captured, HttpDriver(service.address, "/", "/")) == b"abcde"


@pytest.mark.parametrize(
    ("answer", "why"),
    [
        (raw(http(b"", 500)), "answered with 500"),
        (raw(http(b"", 204)), "answered with 204"),
        (raw(http(b"", 404)), "answered with 404 - add a GET"),
        (raw(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nstate", close=True), "broke off, 4 bytes before its end"),
        (raw(CHUNKED + b"9\r\nstate", close=True), "IncompleteRead"),
        (raw(CHUNKED + b"002\r\nst\r\n00", close=True), "IncompleteRead"),
        (raw(http(b"") + b"state"), "longer than its Content-Length"),
        (raw(b"HTTP/1.1 200 OK\r\nContent-Length: 0", close=True), "IncompleteRead"),
        (raw(http(b"Zoe\n").replace(b"Zoe", "Zoë".encode())), "longer than its Content-Length - count bytes"),
        (raw(CHUNKED + b"2\r\nst,10\n\r\n"), "longer than its size"),
        (raw(CHUNKED + b"2\r\nst\r\n0;row\r\n\r\n0\r\n\r\n"), "longer than its size"),
        (raw(CHUNKED + b"2\r\nst\r\n0\r\n", close=True), "IncompleteRead"),
        (raw(b"HTTP/1.1 200 OK\r\n\r\nstate", close=True), "neither Content-Length nor chunks"),
        (raw(b"nonsense\r\n\r\n", close=True), "fails"),
        (raw(http(b"", 200, b"Content-Type: multipart/mixed; boundary*=idna''x\r\n")), "head can't be read"),
        (hang_up, "fails"),
        (hang, "is silent for 0.2 s"),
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


@pytest.mark.parametrize("rest", [b"X: ", b"Content-Length: 100000\r\n\r\n"], ids=["head", "body"])
async def test_an_answer_that_drips_is_given_up(
    service: TinyService, monkeypatch: pytest.MonkeyPatch, rest: bytes
) -> None:
    monkeypatch.setattr(limits, "CAPTURE_SECONDS_MAX", 0.2)
    monkeypatch.setattr(drivers, "RESTORE_SECONDS", 0.2)

    async def drip(_: Request, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 200 OK\r\n" + rest)
        while not writer.is_closing():
            writer.write(b"x")
            await asyncio.sleep(0.02)

    service.answer = drip
    driver = HttpDriver(service.address, "/", "/")
    async with asyncio.timeout(10):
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


async def test_a_stand_in_waits_no_longer_for_the_type_of_a_state(
    service: TinyService, hasty: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It raises the limits of a capture. Living copies would have to guess a type that it has waited for."""

    async def take_only(request: Request, writer: asyncio.StreamWriter) -> None:
        await (raw(http(b"", 415)) if request.line.startswith("PUT") else hang)(request, writer)

    service.answer = take_only
    driver = HttpDriver(service.address, "/", "/", start_seconds=30)
    monkeypatch.setattr(limits, "STATE_SILENCE_SECONDS_MAX", 20)
    with pytest.raises(Misbehaviour, match="415"):
        async with asyncio.timeout(10):
            await asyncio.to_thread(restore, driver, b"x")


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
    monkeypatch.setattr(drivers, "RESTORE_SECONDS", 0.5)
    code = f"import subprocess; subprocess.Popen(['sleep', '20'], start_new_session={own_session}); print('half')"
    try:
        with pytest.raises(Misbehaviour, match="takes longer than"):
            captured(hooks(code, code, tmp_path))
        with pytest.raises(Misbehaviour, match="takes longer than"):
            restore(hooks(code, code, tmp_path), STATE * 10)
    finally:
        processes_of(tmp_path).kill()


@pytest.mark.parametrize(("code", "why"), [("pass", "did not read all"), ("raise SystemExit(3)", "ended with 3")])
def test_a_hook_that_does_not_read_has_failed(tmp_path: Path, code: str, why: str) -> None:
    with pytest.raises(Misbehaviour, match=why):
        restore(hooks(READ, code, tmp_path), STATE * 10)


def test_a_restore_may_take_as_long_as_a_start(tmp_path: Path, hasty: None) -> None:
    slow = CommandDriver((), ("sh", "-c", "cat; sleep 0.5"), dict(os.environ), processes_of(tmp_path), start_seconds=30)
    restore(slow, STATE)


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


@pytest.mark.parametrize(("get", "put", "may_pass"), [(200, 503, True), (503, 415, True), (200, 500, False)])
async def test_a_service_may_still_be_loading(service: TinyService, get: int, put: int, may_pass: bool) -> None:
    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        writer.write(http(b"", get if request.line.startswith("GET") else put))

    service.answer = respond
    with pytest.raises(Misbehaviour, match=f"PUT / is answered with {put}") as raised:
        await asyncio.to_thread(restore, HttpDriver(service.address, "/", "/"), b"{}")
    assert isinstance(raised.value, drivers.Unavailable) == ("--ready" in raised.value.hint) == may_pass
