"""A service that refuses a large request and closes, while the body is still being sent."""

from __future__ import annotations

import asyncio
import functools
import socket
import struct

import pytest
from tests.replica.parts import http
from tests.replica.test_upstream import post

from outlive.protocols.fields import HttpLimits
from outlive.replica.calls import READ_WITH_HEAD_BYTES, Answer, CallFailed, Connection, Fate, connect
from outlive.types import Outcome


async def answer_before_reset(sent: bytes, body_bytes: int = 1 << 20) -> Answer:
    """The loop does not turn between the reset and the write, so it is the write that meets it."""
    answered: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        new = functools.partial(Connection, HttpLimits(), 1, lambda: False, lets_finish=True)
        connection = await connect(listener.getsockname(), new)
        assert isinstance(connection, Connection)
        with listener.accept()[0] as served:
            served.sendall(sent)
            served.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.call(post(b"x" * body_bytes), b"POST", answered.set_result)
    async with asyncio.timeout(20):
        return await answered


@pytest.mark.parametrize("fields", [b"", b"Server: SimpleHTTP/0.6 Python/3.11.2\r\n"])
async def test_its_refusal_counts(fields: bytes) -> None:
    assert await answer_before_reset(http(b"no", 400, fields)) == Outcome(400, fields, b"no")


@pytest.mark.parametrize(
    ("sent", "fate"), [(b"", Fate.RESET), (http(b"half")[:-2], Fate.BROKEN), (b"nonsense\r\n\r\n", Fate.MALFORMED)]
)
async def test_anything_else_fails_as_if_it_had_been_read_first(sent: bytes, fate: Fate) -> None:
    answer = await answer_before_reset(sent)
    assert isinstance(answer, CallFailed)
    assert answer.fate is fate


async def test_a_reset_that_no_unread_body_explains_is_not_taken_for_a_failure_of_the_handler() -> None:
    answer = await answer_before_reset(b"", body_bytes=READ_WITH_HEAD_BYTES)
    assert isinstance(answer, CallFailed)
    assert answer.fate is Fate.CUT_OFF
