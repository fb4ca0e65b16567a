"""Several calls to the service on one connection."""

import asyncio

import pytest
from tests.replica.parts import (
    Held,
    TinyService,
    echo,
    hang,
    http,
    raw,
    until,
)
from tests.replica.test_upstream import Connect, ask, post

from outlive import limits
from outlive.replica import calls
from outlive.replica.calls import CallFailed, Fate
from outlive.replica.upstream import Upstream
from outlive.types import Outcome


class Pipeline:
    """Four calls on one connection, and their answers in the order in which they came."""

    def __init__(self, one: Upstream) -> None:
        self.answers: list[tuple[bytes, calls.Answer]] = []
        for body in (b"a", b"b", b"c", b"d"):
            one.call(post(body), b"POST", lambda answer, body=body: self.answers.append((body, answer)))  # type: ignore[misc]

    async def answered(self) -> list[tuple[bytes, bytes | Fate]]:
        """Return what came of each call, once all are answered."""
        await until(lambda: len(self.answers) == 4)
        return [(body, answer.fate if isinstance(answer, CallFailed) else answer.body) for body, answer in self.answers]


async def test_answers_that_come_together_are_matched_in_order(service: TinyService, connect: Connect) -> None:
    held = Held()
    service.answer = held.keep
    pipeline = Pipeline(connect(service, depth=4))
    await held.gets(b"a", b"b", b"c", b"d")
    held.answer_all()
    assert await pipeline.answered() == [(b"a", b"a"), (b"b", b"b"), (b"c", b"c"), (b"d", b"d")]
    assert service.connections == 1


@pytest.mark.parametrize("length", [b"Content-Length: 0\r\n", b""])
async def test_a_refusal_that_ends_the_connection_is_not_taken_for_the_first_answer(
    service: TinyService, connect: Connect, length: bytes
) -> None:
    """So uvicorn refuses a method that it does not know, while it has not answered the calls before."""
    service.answer = raw(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n%b\r\n" % length, close=True)
    assert (await Pipeline(connect(service, depth=4)).answered())[0] == (b"a", Fate.LOST)


async def test_nor_for_the_body_of_an_answer_that_has_begun(service: TinyService, connect: Connect) -> None:
    held = Held()
    service.answer = held.keep
    pipeline = Pipeline(connect(service, depth=4))
    await held.gets(b"a", b"b", b"c", b"d")
    _, writer = held.waiting[0]
    writer.write(http(b"ticket").removesuffix(b"ticket") + http(b"Invalid HTTP request received.", 400))
    assert (await pipeline.answered())[0] == (b"a", Fate.LOST)


async def test_an_answer_may_say_what_that_refusal_says(service: TinyService, connect: Connect) -> None:
    service.answer = raw(http(said := b"Invalid HTTP request received."))
    assert [answer for _, answer in await Pipeline(connect(service, depth=4)).answered()] == [said] * 4


@pytest.mark.parametrize(
    "short",
    [
        *(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % length for length in (1, 12, len(http(b"b")))),
        http(b"half")[:-2],
        b"HTTP/1.1 200 OK\r\n\r\n",
        b"HTTP/1.1 102 Processing\r\n\r\n",
    ],
)
async def test_a_short_answer_is_not_made_whole_by_the_next(
    service: TinyService, connect: Connect, short: bytes
) -> None:
    """All copies would be shifted alike, and so agree on another client's answer."""
    held = Held()
    service.answer = held.keep
    pipeline = Pipeline(connect(service, depth=4))
    await held.gets(b"a", b"b", b"c", b"d")
    _, writer = held.waiting[0]
    writer.write(short + http(b"b") + http(b"c") + http(b"d"))
    writer.close()
    assert all(isinstance(answer, Fate) for _, answer in await pipeline.answered())


@pytest.mark.parametrize("said", [b'"GET / HTTP/1.1" 200 5\r\n', b'{"text": "HTTP/1.1 200 OK\\r\\n"}', b"HTTP/1.1"])
async def test_an_answer_may_speak_of_http(service: TinyService, connect: Connect, said: bytes) -> None:
    service.answer = raw(http(said))
    assert [answer for _, answer in await Pipeline(connect(service, depth=4)).answered()] == [said] * 4


async def test_what_http_server_makes_of_an_unread_body_is_nobodys_answer(
    service: TinyService, connect: Connect
) -> None:
    refusal = b"HTTP/1.1 404 Not Found\r\nServer: BaseHTTP/0.6 Python/3.11.2\r\nContent-Length: 2\r\n\r\nno"
    service.answer = raw(refusal + http(b"smuggled"))
    answers = [answer for _, answer in await Pipeline(connect(service, depth=4)).answered()]
    assert answers == [Fate.LOST] * 4


async def test_a_call_that_http_server_leaves_unanswered_does_not_get_the_next_answer(
    service: TinyService, connect: Connect
) -> None:
    held = Held()
    service.answer = held.keep
    pipeline = Pipeline(connect(service, depth=4))
    await held.gets(b"a", b"b", b"c", b"d")
    _, writer = held.waiting[0]
    writer.write(http(b"b", fields=b"Server: BaseHTTP/0.6 Python/3.11.2\r\n"))
    assert (await pipeline.answered())[0] == (b"a", Fate.LOST)


async def test_no_more_calls_are_on_a_connection_than_its_depth(service: TinyService, connect: Connect) -> None:
    held = Held()
    service.answer = held.keep
    pipeline = Pipeline(connect(service, depth=3))
    await held.gets(b"a", b"b", b"c")
    held.answer_all()
    await held.gets(b"d")
    held.answer_all()
    assert await pipeline.answered() == [(b"a", b"a"), (b"b", b"b"), (b"c", b"c"), (b"d", b"d")]


@pytest.mark.parametrize(
    ("last", "second"),
    [
        (http(b"b", fields=b"Connection: close\r\n"), Fate.LOST),
        (b"HTTP/1.1 200 OK\r\n\r\nb", Fate.LOST),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nb", Fate.BROKEN),
        (b"nonsense\r\n", Fate.LOST),
        (b"", Fate.LOST),
    ],
)
async def test_what_is_known_of_calls_behind_the_end_of_a_connection(
    service: TinyService, connect: Connect, last: bytes, second: Fate
) -> None:
    held = Held()
    service.answer = held.keep
    pipeline = Pipeline(connect(service, depth=4))
    await held.gets(b"a", b"b", b"c", b"d")
    _, writer = held.waiting[0]
    writer.write(http(b"a") + last)
    writer.close()
    assert await pipeline.answered() == [(b"a", b"a"), (b"b", second), (b"c", Fate.LOST), (b"d", Fate.LOST)]


async def test_calls_behind_an_answer_that_ends_a_fresh_connection_are_lost(
    service: TinyService, connect: Connect
) -> None:
    held = Held()
    service.answer = held.keep
    pipeline = Pipeline(connect(service, depth=4))
    await held.gets(b"a", b"b", b"c", b"d")
    _, writer = held.waiting[0]
    writer.write(b"HTTP/1.1 200 OK\r\n\r\na")
    writer.close()
    assert await pipeline.answered() == [(body, Fate.LOST) for body in (b"a", b"b", b"c", b"d")]


async def test_a_call_behind_the_head_of_a_last_answer_takes_the_next_connection(
    service: TinyService, connect: Connect
) -> None:
    held = Held()
    service.answer = held.keep
    lane = connect(service, depth=4)
    first = asyncio.create_task(ask(lane, post(b"a")))
    await held.gets(b"a")
    _, writer = held.waiting.pop()
    head, _, body = http(b"a", fields=b"Connection: close\r\n").partition(b"\r\n\r\n")
    writer.write(head + b"\r\n\r\n")
    await until(lambda: not lane._with_room[0].room)
    second = asyncio.create_task(ask(lane, post(b"b")))
    await asyncio.sleep(0)
    writer.write(body)
    assert await first == Outcome(200, b"", b"a")
    await held.gets(b"b")
    held.answer_all()
    assert await second == Outcome(200, b"", b"b")


async def test_only_the_first_of_hung_calls_was_silent(
    service: TinyService, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SERVICE_CALL_SECONDS_MAX", 0.1)
    monkeypatch.setattr(limits, "SERVICE_WATCH_SECONDS", 0.02)
    service.answer = hang
    pipeline = Pipeline(connect(service, depth=4))
    assert await pipeline.answered() == [(b"a", Fate.SILENT), *((body, Fate.LOST) for body in (b"b", b"c", b"d"))]


@pytest.mark.parametrize("method", [b"GET", b"DELETE"])
async def test_a_body_that_nobody_expects_is_the_last_thing_on_its_connection(
    service: TinyService, connect: Connect, method: bytes
) -> None:
    """A service that does not read it would execute it as a request of its own, and at one copy alone."""
    one = connect(service, depth=4)
    service.answer = echo
    calls = post(b"1"), post(b"2").replace(b"POST", method), post(b"3"), post(b"4")
    answers = await asyncio.gather(*(ask(one, call) for call in calls))
    assert answers == [Outcome(200, b"", request.body) for request in service.got], "in their order"
    assert [request.fields.get("connection") for request in service.got] == [None, "close", None, None]
    assert service.connections == 2


@pytest.mark.parametrize(("ordered", "said"), [(True, None), (False, "close")])
async def test_a_service_is_not_told_to_close_on_a_large_body_of_a_write(
    service: TinyService, connect: Connect, ordered: bool, said: str | None
) -> None:
    """With some of it unread that would be a reset, which cuts a large answer at some copies."""
    one = connect(service, depth=4)
    one.lets_finish, service.answer = ordered, echo
    await asyncio.gather(ask(one, post(bytes(100_000)).replace(b"POST", b"DELETE")), ask(one, post(b"1")))
    assert [request.fields.get("connection") for request in service.got] == [said, None]
    assert service.connections == 2
