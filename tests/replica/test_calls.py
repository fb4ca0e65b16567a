"""What counts as an answer when its connection ends: by a reset during a large request, or since the answer says so."""

import asyncio
import functools
import socket
import struct

import pytest
from tests.replica.parts import http, until
from tests.replica.test_upstream import post

from outlive.protocols.fields import HttpLimits
from outlive.replica.calls import Answer, CallFailed, Connection, Fate, connect
from outlive.types import Outcome


async def answer_before_reset(sent: bytes, body_bytes: int = 1 << 20) -> Answer:
    """The loop does not turn between the reset and the write, so it is the write that meets it."""
    answered: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        connection = await connection_to(listener, depth=1)
        with listener.accept()[0] as served:
            served.sendall(sent)
            served.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.call(post(b"x" * body_bytes), b"POST", answered.set_result)
    async with asyncio.timeout(20):
        return await answered


async def test_a_refusal_of_a_call_without_a_body_is_cut_by_a_reset() -> None:
    answer = await answer_before_reset(b"HTTP/1.1 404 Not Found\r\n\r\nhalf", body_bytes=0)
    assert answer == CallFailed(Fate.BROKEN, "the answer was cut off", 404)


async def connection_to(listener: socket.socket, *, depth: int) -> Connection:
    new = functools.partial(Connection, HttpLimits(), depth, lambda: False, lets_finish=True)
    connection = await connect(listener.getsockname(), new)
    assert isinstance(connection, Connection)
    return connection


@pytest.mark.parametrize("fields", [b"", b"Server: SimpleHTTP/0.6 Python/3.11.2\r\n"])
async def test_its_refusal_counts(fields: bytes) -> None:
    assert await answer_before_reset(http(b"no", 400, fields)) == Outcome(400, fields, b"no")


@pytest.mark.parametrize(
    ("sent", "fate"), [(b"", Fate.CUT_OFF), (http(b"half")[:-2], Fate.BROKEN), (b"nonsense\r\n\r\n", Fate.MALFORMED)]
)
async def test_anything_else_fails_as_if_it_had_been_read_first(sent: bytes, fate: Fate) -> None:
    answer = await answer_before_reset(sent)
    assert isinstance(answer, CallFailed)
    assert answer.fate is fate


@pytest.mark.parametrize("body_bytes", [10, 5000])
async def test_a_reset_is_not_taken_for_a_failure_of_the_handler(body_bytes: int) -> None:
    answer = await answer_before_reset(b"", body_bytes)
    assert isinstance(answer, CallFailed)
    assert answer.fate is Fate.CUT_OFF


MADE_UP = http(b"made up", 201)


@pytest.mark.parametrize(
    "head",
    [
        b"204 No Content\r\nContent-Length: %d" % len(MADE_UP),
        b"304 Not Modified\r\nTransfer-Encoding: chunked",
        b"200 OK\r\nConnection: close\r\nContent-Length: 0",
    ],
)
async def test_what_follows_a_last_answer_is_not_the_next_one(head: bytes) -> None:
    """It may be a body that the first client has chosen."""
    answers: list[Answer] = []
    with socket.create_server(("127.0.0.1", 0)) as listener:
        connection = await connection_to(listener, depth=2)
        with listener.accept()[0] as served:
            for _ in range(2):
                connection.call(post(b""), b"POST", answers.append)
            served.sendall(b"HTTP/1.1 %b\r\n\r\n%b" % (head, MADE_UP))
            await until(lambda: len(answers) == 2)
    assert [isinstance(answer, CallFailed) and answer.fate for answer in answers] == [Fate.LOST] * 2


@pytest.mark.parametrize(
    "head",
    [
        b"HTTP/1.0 200 OK\r\nServer: BaseHTTP/0.6 Python/3.11.2\r\nContent-Length: 0",
        b"HTTP/1.0 200 OK\r\nServer: WSGIServer/0.2 CPython/3.11.2\r\nContent-Length: 0",
        b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0",
        b"HTTP/1.1 204 No Content\r\nContent-Length: 3",
    ],
)
async def test_a_handler_that_sends_more_after_a_last_answer_is_not_cut_off(head: bytes) -> None:
    """Its next write would raise, at some copies and not at others, and what it stores after that would be missing."""
    answers: list[Answer] = []
    with socket.create_server(("127.0.0.1", 0)) as listener:
        connection = await connection_to(listener, depth=1)
        with listener.accept()[0] as served:
            connection.call(post(b""), b"POST", answers.append)
            for piece in (head + b"\r\n\r\n", b"o", b"k", b"\n"):
                served.sendall(piece)
                await asyncio.sleep(0.01)
        await until(lambda: answers)
    assert [type(answer) for answer in answers] == [Outcome]


async def test_an_answer_that_comes_before_the_call_is_its_answer() -> None:
    """A server may shed load as it accepts, and uvloop may read that before the call is made."""
    answers: list[Answer] = []
    with socket.create_server(("127.0.0.1", 0)) as listener:
        connection = await connection_to(listener, depth=1)
        with listener.accept()[0] as served:
            served.sendall(http(b"busy", 503, b"Connection: close\r\n"))
        await until(lambda: connection._early or not connection.open)
        connection.call(post(b""), b"POST", answers.append)
        await until(lambda: answers)
    assert answers == [Outcome(503, b"", b"busy")]


async def test_the_next_call_has_its_own_time_while_an_answer_is_held_back() -> None:
    """The H may be the start of the next answer. Two calls in one limit would have a sound service taken for hung."""
    answers: list[Answer] = []
    with socket.create_server(("127.0.0.1", 0)) as listener:
        connection = await connection_to(listener, depth=2)
        with listener.accept()[0] as served:
            for _ in range(2):
                connection.call(post(b""), b"POST", answers.append)
            connection.moved_at = sent_at = connection.moved_at - 1  # uvloop's clock counts only milliseconds
            served.sendall(http(b"HIGH"))
            await until(lambda: connection.moved_at > sent_at)
            assert not answers
            served.sendall(http(b"LOW"))
            await until(lambda: len(answers) == 2)
    assert [isinstance(answer, Outcome) and answer.body for answer in answers] == [b"HIGH", b"LOW"]
