"""A write with an `Idempotency-Key` is executed once, whoever is lost, and a repeat gets the first answer."""

import asyncio
import contextlib
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple, cast

import msgspec
import pytest
from tests.files.test_copy import kill_service
from tests.files.trio import Trio

from outlive import limits
from outlive.errors import StorageBroken
from outlive.files.changes import Keyed
from outlive.files.gate import reset
from outlive.files.keys import UNKNOWN, Keys
from outlive.replica.sessions import KEY_REUSED, OUTCOME_OVERHEAD_BYTES, WINDOW_EXPIRED
from outlive.types import Outcome, ReplicaId

DONE = Outcome(201, b"A: b\r\n", b"done")
ANSWER = msgspec.msgpack.encode(DONE)


@pytest.fixture
def keys(tmp_path: Path) -> Iterator[Keys]:
    keys = Keys(tmp_path / "keys")
    yield keys
    keys.close()


def test_a_key_is_begun_and_then_answered(keys: Keys) -> None:
    assert keys.answer(b"a", b"1") is None
    keys.note([Keyed(b"a", b"1")])
    assert keys.answer(b"a", b"1") == UNKNOWN
    keys.note([Keyed(b"a", b"1", ANSWER)])
    assert keys.answer(b"a", b"1") == DONE
    assert keys.answer(b"a", b"2") == KEY_REUSED


def test_old_answers_go_before_their_keys(keys: Keys, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SESSION_BYTES_MAX", 2 * (OUTCOME_OVERHEAD_BYTES + len(ANSWER)))
    monkeypatch.setattr(limits, "KEYS_REMEMBERED", 4)
    for number in range(6):
        keys.note([Keyed(b"%d" % number, b"", ANSWER)])
    found = [keys.answer(b"%d" % number, b"") for number in range(6)]
    assert found == [None, None, WINDOW_EXPIRED, WINDOW_EXPIRED, DONE, DONE]


def test_a_copy_knows_the_same(keys: Keys, tmp_path: Path) -> None:
    """Also one that was ahead of what it is told again."""
    keys.note([Keyed(b"begun", b""), Keyed(b"answered", b"", ANSWER), Keyed(b"too long", b"", b"")])
    copy = Keys(tmp_path / "copy")
    for _ in range(2):
        copy.note([Keyed(b"answered", b"")])
        copy.note(keys.notes())
        assert [copy.answer(key, b"") for key in (b"begun", b"answered", b"too long")] == [
            UNKNOWN,
            DONE,
            WINDOW_EXPIRED,
        ]
    copy.close()
    keys.close()
    again = Keys(tmp_path / "keys")
    assert again.answer(b"answered", b"") == DONE
    again.close()


def test_a_damaged_file_ends_the_replica(tmp_path: Path) -> None:
    (tmp_path / "keys").write_bytes(b"nonsense" * 1000)
    with pytest.raises(StorageBroken, match="not a database"):
        Keys(tmp_path / "keys")


class Answer(NamedTuple):
    status: int
    replayed: bool
    value: Any

    @property
    def code(self) -> tuple[int, str]:
        return self.status, self.value["code"]


def request(text: str, path: str = "/", key: str = "k", **fields: str) -> bytes:
    """Return one that writes a note under a key; its answer is an id that the service draws."""
    fields = {"Host": "a", "Connection": "close", "Idempotency-Key": key, "Content-Length": str(len(text)), **fields}
    lines = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
    return f"POST {path} HTTP/1.1\r\n{lines}\r\n{text}".encode()


def understood(answer: bytes) -> Answer:
    head, _, body = answer.partition(b"\r\n\r\n")
    if not body:
        raise ConnectionResetError("no answer")
    return Answer(int(head.split()[1]), b"\r\nIdempotency-Replayed: true" in head, json.loads(body))


async def post(trio: Trio, text: str, at: ReplicaId | None = None, path: str = "/", **fields: str) -> Answer:
    return understood(await trio.exchange(request(text, path, **fields), at))


async def begin(trio: Trio) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Have a write wait in the service. It came by a follower, and its note is in the files of all replicas."""
    await trio.ask("GET")
    follower = next(life for life in trio.lives.values() if not life.executes)
    reader, writer = await asyncio.open_connection(*follower.address)
    writer.write(request("one", "/wait"))
    while await trio.ask("GET") != ["one"]:
        await asyncio.sleep(0.01)
    return reader, writer


def go_on(trio: Trio) -> None:
    for home in trio.home.glob("files?"):
        (home / "go").touch()


async def test_a_repeat_gets_the_first_answer_whoever_was_lost(trio: Trio) -> None:
    await trio.start()
    first = await post(trio, "one")
    assert first.status == 201
    assert not first.replayed
    again = first._replace(replayed=True)
    for at in trio.lives:
        assert await post(trio, "one", at) == again
    lost = trio.executing()
    await trio.stop(lost)
    assert await post(trio, "one") == again
    await trio.stop()
    await trio.start()
    assert await post(trio, "one") == again
    assert await trio.ask("GET") == ["one"]


async def test_a_key_is_for_one_request_of_one_client(trio: Trio) -> None:
    await trio.start()
    first = await post(trio, "one")
    assert (await post(trio, "two")).code == (422, "key_reused")
    assert (await post(trio, "one", path="/other")).code == (422, "key_reused")
    assert (await post(trio, "one", key="no key")).code == (400, "bad_request")
    other = await post(trio, "one", Authorization="somebody else")
    assert (other.status, other.replayed) == (201, False)
    assert other.value != first.value
    assert await trio.ask("GET") == ["one", "one"]


async def test_a_repeat_waits_for_the_first_answer(trio: Trio) -> None:
    await trio.start()
    _, writer = await begin(trio)
    reset(cast(asyncio.Transport, writer.transport))  # its client has to ask again
    for _ in range(5):
        assert (await post(trio, "one", path="/wait")).code == (409, "key_in_flight")
    go_on(trio)
    while (answer := await post(trio, "one", path="/wait")).status == 409:
        await asyncio.sleep(0.01)
    assert (answer.status, answer.replayed) == (201, True)
    assert await trio.ask("GET") == ["one"]


@pytest.mark.parametrize("alone", [True, False])
async def test_what_was_begun_is_never_executed_again(trio: Trio, alone: bool) -> None:
    """The service dies alone, or its whole machine is lost."""
    await trio.start()
    reader, writer = await begin(trio)
    lost = trio.executing()
    if alone:
        kill_service(trio.lives[lost])
    else:
        await trio.stop(lost)
    go_on(trio)
    assert understood(await reader.read()).code == (504, "outcome_unknown")
    writer.close()
    for at in trio.lives:
        assert (await post(trio, "one", at, path="/wait")).code == (504, "outcome_unknown")
    assert await trio.ask("GET") == ["one"]


@pytest.mark.parametrize("keyed", [True, False])
async def test_half_an_answer_of_a_dying_service_does_not_pass_for_a_whole_one(trio: Trio, keyed: bool) -> None:
    """It ends with its connection, as it should if it were whole."""
    await trio.start()
    reader, writer = await asyncio.open_connection(*trio.lives[ReplicaId(1)].address)
    writer.write(request("one", "/half") if keyed else request("one", "/half").replace(b"Idempotency", b"X"))
    if not keyed:
        await reader.readuntil(b"half")
    while await trio.ask("GET") != ["one"]:
        await asyncio.sleep(0.01)
    kill_service(trio.lives[trio.executing()])
    if keyed:
        assert understood(await reader.read()).code == (504, "outcome_unknown")
    else:
        with pytest.raises(ConnectionResetError):
            await reader.read()
    writer.close()


@pytest.mark.slow
async def test_nothing_is_done_twice_by_clients_who_ask_until_they_know(trio: Trio) -> None:
    await trio.start()
    told: dict[str, int] = {}
    enough = asyncio.Event()

    async def live(client: int) -> None:
        while not enough.is_set():
            name = f"{client}-{len(told)}"
            while told.get(name, 503) in (409, 503):
                with contextlib.suppress(ConnectionError):
                    told[name] = (await post(trio, name, key=name)).status

    async with asyncio.TaskGroup() as group:
        for client in range(4):
            group.create_task(live(client))
        for loss in range(1, 5):
            while len(told) < 40 * loss:
                await asyncio.sleep(0.01)
            lost = trio.executing()
            if loss % 2:
                kill_service(trio.lives[lost])
            else:
                await trio.stop(lost)
                await trio.start(lost)
        enough.set()
    notes = await trio.ask("GET")
    assert len(notes) == len({*notes})
    assert {name for name, status in told.items() if status == 201} <= {*notes}
    assert {*told.values()} <= {201, 504}
