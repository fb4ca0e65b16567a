"""Calls to services that behave, and to those that do not."""

import asyncio
import errno
import socket
import time
from collections.abc import Callable
from typing import Any

import pytest
from tests.replica.parts import (
    Answer,
    Held,
    Request,
    TinyService,
    echo,
    free_address,
    hang,
    hang_up,
    http,
    raw,
    until,
)

from outlive import limits
from outlive.protocols.fields import HttpLimits
from outlive.replica import calls, upstream
from outlive.replica.calls import CallFailed, Fate
from outlive.replica.upstream import Upstream
from outlive.types import Outcome

GET = b"GET / HTTP/1.1\r\nHost: app\r\n\r\n"


def post(body: bytes) -> bytes:
    return b"POST / HTTP/1.1\r\nHost: app\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)


POST = post(b"x")

Connect = Callable[..., Upstream]


async def ask(one: Upstream, data: bytes = GET) -> calls.Answer:
    answered: asyncio.Future[calls.Answer] = asyncio.get_running_loop().create_future()
    one.call(data, data.split()[0], answered.set_result)
    async with asyncio.timeout(20):
        return await answered


async def fate(one: Upstream, data: bytes = GET) -> Fate:
    answer = await ask(one, data)
    assert isinstance(answer, CallFailed), answer
    return answer.fate


async def test_an_answer_is_an_outcome(service: TinyService, connect: Connect) -> None:
    service.answer = raw(http(b"teapot", 418, b"X-Pot: yes\r\n"))
    assert await ask(connect(service)) == Outcome(418, b"X-Pot: yes\r\n", b"teapot")


async def test_calls_share_a_connection(service: TinyService, connect: Connect) -> None:
    one = connect(service)
    for number in range(5):
        assert await ask(one, POST) == Outcome(200, b"", b"%d" % (number + 1))
    assert service.connections == 1


async def test_a_lane_takes_one_call_at_a_time_in_order(service: TinyService, connect: Connect) -> None:
    one = connect(service)
    answers = await asyncio.gather(*(ask(one, POST) for _ in range(20)))
    assert [answer.body for answer in answers if isinstance(answer, Outcome)] == [b"%d" % n for n in range(1, 21)]
    assert service.connections == 1


async def test_a_pool_uses_its_connections_and_no_more(service: TinyService, connect: Connect) -> None:
    waiting: list[asyncio.StreamWriter] = []

    async def keep(_: Request, writer: asyncio.StreamWriter) -> None:
        waiting.append(writer)

    service.answer = keep
    one = connect(service, 3)
    asked = asyncio.gather(*(ask(one) for _ in range(7)))
    answered = 0
    while answered < 7:
        await until(lambda: len(waiting) == min(3, 7 - answered))  # noqa: B023
        answered += len(waiting)
        for writer in waiting:
            writer.write(http(b""))
        waiting.clear()
    assert await asked == [Outcome(200, b"", b"")] * 7
    assert service.connections == 3


async def test_nobody_listens(connect: Connect) -> None:
    assert await fate(connect(free_address())) is Fate.NOT_SENT


async def test_calls_that_wait_are_refused_with_the_one_that_found_nobody(connect: Connect) -> None:
    one = connect(free_address())
    assert await asyncio.gather(*(fate(one) for _ in range(5))) == [Fate.NOT_SENT] * 5


async def test_a_call_made_by_one_that_was_just_refused_is_answered_too(connect: Connect) -> None:
    one = connect(free_address())
    answers: list[calls.Answer] = []

    def again(answer: calls.Answer) -> None:
        answers.append(answer)
        if len(answers) < 3:
            one.call(GET, b"GET", again)

    one.call(GET, b"GET", again)
    await until(lambda: len(answers) == 3)
    assert fates(answers) == [Fate.NOT_SENT] * 3


async def test_a_service_that_takes_no_connection_counts_as_refused(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SERVICE_CONNECT_SECONDS_MAX", 0.05)
    monkeypatch.setattr(limits, "SERVICE_CALL_SECONDS_MAX", 0.05)
    with socket.create_server(("127.0.0.1", 0), backlog=0) as deaf:
        queue = [socket.socket() for _ in range(4)]
        for waiting in queue:
            waiting.setblocking(False)
            waiting.connect_ex(deaf.getsockname())
        assert await fate(connect(f"127.0.0.1:{deaf.getsockname()[1]}")) is Fate.NOT_SENT
        for waiting in queue:
            waiting.close()


async def test_calls_beyond_the_bound_are_refused(
    service: TinyService, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "IN_FLIGHT_MAX", 3)
    held = Held()
    service.answer = held.keep
    one = connect(service)
    asked = [asyncio.create_task(ask(one, POST)) for _ in range(6)]
    await until(lambda: sum(task.done() for task in asked) == 2)
    assert fates([task.result() for task in asked[4:]]) == [Fate.NOT_SENT] * 2
    await held.gets(b"x")
    service.answer = echo
    held.answer_all()
    assert await asyncio.gather(*asked[:4]) == [Outcome(200, b"", b"x")] * 4


@pytest.mark.parametrize(
    ("answer", "fresh", "kept"),
    [
        (hang_up, Fate.UNANSWERED, Fate.LOST),
        (raw(b"", close=True), Fate.UNANSWERED, Fate.LOST),
        (raw(b"HTTP/1.1 200 OK\r\nContent-Le", close=True), Fate.BROKEN, Fate.BROKEN),
        (raw(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab", close=True), Fate.BROKEN, Fate.BROKEN),
        (raw(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nab", close=True), Fate.BROKEN, Fate.BROKEN),
        (raw(b'{"body": "of a 204"}', close=True), Fate.BROKEN, Fate.LOST),
        (raw(b'{"body": "of a 204"}' + http(b"")), Fate.MALFORMED, Fate.LOST),
        (raw(b"HTTP/1.1 200 OK\r\nno field\r\n"), Fate.MALFORMED, Fate.MALFORMED),
        (raw(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\na"), Fate.MALFORMED, Fate.MALFORMED),
        (raw(b"HTTP/1.1 200 OK\r\nContent-Length: 1001\r\n\r\n"), Fate.MALFORMED, Fate.MALFORMED),
        (raw(b"HTTP/1.1 200 OK\r\n\r\n" + bytes(1001)), Fate.MALFORMED, Fate.MALFORMED),
        (raw(b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\n\r\n"), Fate.MALFORMED, Fate.MALFORMED),
        (raw(b"HTTP/1.1 100 Go on\r\n\r\n" * (limits.INTERIM_RESPONSES_MAX + 1)), Fate.MALFORMED, Fate.MALFORMED),
        (raw(b"HTTP/1.1 200 OK\r\nX: " + b"x" * limits.RESPONSE_HEAD_BYTES_MAX), Fate.MALFORMED, Fate.MALFORMED),
    ],
)
async def test_what_is_known_of_a_call_that_failed(
    service: TinyService, connect: Connect, answer: Answer, fresh: Fate, kept: Fate
) -> None:
    """On a kept connection, what has no status line may be the rest of the answer before."""
    service.answer = answer
    one = connect(service)
    assert await fate(one) is fresh
    service.answer = service.count
    assert await ask(one, POST) == Outcome(200, b"", b"1")
    service.answer = answer
    assert await fate(one) is kept
    assert service.connections == 2


async def test_a_malformed_answer_to_an_ordered_call_may_finish(
    service: TinyService, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(calls, "FINISH_SECONDS", 0.5)
    sent = []

    async def trickle(request: Request, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 200 OK\r\nno field\r\n")
        for piece in range(20):
            await asyncio.sleep(0.04)
            writer.write(b"more")
            await writer.drain()
            sent.append(piece)

    service.answer = trickle
    one = connect(service)
    one.lets_finish = True
    assert await fate(one, POST) is Fate.MALFORMED
    assert len(sent) == 20


async def test_the_wait_for_its_end_is_not_held_against_the_service(service: TinyService) -> None:
    service.answer = raw(b"HTTP/1.1 200 OK\r\nno field\r\n")
    one = Upstream(service.address, HttpLimits(), 1, seconds_max=calls.FINISH_SECONDS / 2)
    one.lets_finish = True
    assert await fate(one, POST) is Fate.MALFORMED
    await one.close()


async def test_a_malformed_answer_may_not_go_on_for_ever(service: TinyService) -> None:
    async def endless(request: Request, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 200 OK\r\nno field\r\n")
        while not writer.is_closing():
            writer.write(b"more")
            await asyncio.sleep(0.04)

    troubles: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda loop, context: troubles.append(context))
    service.answer = endless
    one = Upstream(service.address, HttpLimits(), 1, seconds_max=0.3)
    one.lets_finish = True
    assert await fate(one, POST) is Fate.SILENT
    await one.close()
    await asyncio.sleep(0)
    assert troubles == []


@pytest.mark.parametrize("ordered", [False, True])
@pytest.mark.parametrize(
    ("method", "status", "server"),
    [(b"GET", 204, b"BaseHTTP/0.6 Python/3.13.0rc1+"), (b"DELETE", 204, b"gunicorn"), (b"HEAD", 200, b"any")],
)
async def test_a_body_behind_an_answer_that_has_none_is_nobodys(
    service: TinyService, connect: Connect, ordered: bool, method: bytes, status: int, server: bytes
) -> None:
    used: list[asyncio.StreamWriter] = []

    async def late_body(request: Request, writer: asyncio.StreamWriter) -> None:
        """That body is late: it comes once the next call has left by the same connection."""
        if used:
            writer.write(http(b"forged" if writer in used else b"true"))
        else:
            writer.write(b"HTTP/1.1 %d .\r\nServer: %b\r\n\r\n" % (status, server))
        used.append(writer)

    service.answer = late_body
    one = connect(service)
    one.lets_finish = ordered
    await ask(one, GET.replace(b"GET", method))
    assert await ask(one) == Outcome(200, b"", b"true")


def fates(answers: list[calls.Answer]) -> list[Fate]:
    return [answer.fate for answer in answers if isinstance(answer, CallFailed)]


async def test_an_answer_that_ends_with_the_connection(service: TinyService, connect: Connect) -> None:
    service.answer = raw(b"HTTP/1.0 200 OK\r\n\r\nall of it", close=True)
    one = connect(service)
    assert await ask(one) == Outcome(200, b"", b"all of it")
    assert await ask(one) == Outcome(200, b"", b"all of it")


async def test_it_is_not_whole_if_we_ended_that(service: TinyService, connect: Connect) -> None:
    service.answer = raw(b"HTTP/1.0 200 OK\r\n\r\nhalf of")
    one = connect(service)
    asking = asyncio.create_task(fate(one))
    await until(lambda: any(connection._parser.status for connection in one._full))
    one.reset()
    assert await asking is Fate.BROKEN


async def test_a_service_that_closes_after_each_answer_is_connected_to_anew(
    service: TinyService, connect: Connect
) -> None:
    service.answer = raw(http(b"", fields=b"Connection: close\r\n"), close=True)
    one = connect(service)
    assert [await ask(one) for _ in range(3)] == [Outcome(200, b"", b"")] * 3
    assert service.connections == 3


@pytest.mark.parametrize(("data", "connections"), [(GET, 1), (POST, 2)])
async def test_nothing_follows_a_refused_body_on_its_connection(
    service: TinyService, connect: Connect, data: bytes, connections: int
) -> None:
    """The service may not have read it."""
    service.answer = raw(http(b"", 404))
    one = connect(service)
    assert [await ask(one, data) for _ in range(2)] == [Outcome(404, b"", b"")] * 2
    assert service.connections == connections


async def test_bytes_beyond_an_answer_are_not_taken_for_the_next(service: TinyService, connect: Connect) -> None:
    service.answer = raw(http(b"mine") + http(b"whose?"))
    one = connect(service)
    assert [await ask(one) for _ in range(2)] == [Outcome(200, b"", b"mine")] * 2
    assert service.connections == 2


async def test_an_answer_in_single_bytes_is_one_answer(service: TinyService, connect: Connect) -> None:
    async def dribble(_: Request, writer: asyncio.StreamWriter) -> None:
        for byte in http(b"slowly"):
            writer.write(bytes([byte]))
            await writer.drain()
            await asyncio.sleep(0)

    service.answer = dribble
    assert await ask(connect(service)) == Outcome(200, b"", b"slowly")


async def test_a_service_that_sends_the_head_by_itself_need_not_wait(service: TinyService, connect: Connect) -> None:
    """Its kernel holds the body back until the head is acknowledged, which ours puts off for 40 ms."""

    async def apart(_: Request, writer: asyncio.StreamWriter) -> None:
        writer.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 0)
        head, end, body = http(b"fine").partition(b"\r\n\r\n")
        writer.write(head + end)
        await asyncio.sleep(0)
        writer.write(body)

    service.answer = apart
    one, took = connect(service), []
    for _ in range(30):
        began_at = time.monotonic()
        await ask(one, POST)
        took.append(time.monotonic() - began_at)
    assert sorted(took)[15] < 0.02


async def test_a_hung_call_is_given_up(service: TinyService, connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SERVICE_CALL_SECONDS_MAX", 0.1)
    monkeypatch.setattr(limits, "SERVICE_WATCH_SECONDS", 0.02)
    service.answer = hang
    one = connect(service)
    assert await fate(one) is Fate.SILENT
    monkeypatch.undo()
    service.answer = service.count
    assert isinstance(await ask(one), Outcome)
    assert service.connections == 2


async def test_time_in_which_the_machine_stood_still_does_not_count(
    service: TinyService, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SERVICE_CALL_SECONDS_MAX", 0.3)
    monkeypatch.setattr(limits, "SERVICE_WATCH_SECONDS", 0.02)
    monkeypatch.setattr(limits, "STALL_SECONDS_MAX", 0.1)
    held = Held()
    service.answer = held.keep
    asked = asyncio.create_task(ask(connect(service)))
    await until(lambda: service.got)
    for _ in range(5):
        time.sleep(0.1)  # noqa: ASYNC251 - as a sidecar does that is stopped together with its service
    for _ in range(5):
        await asyncio.sleep(0.01)
        assert not asked.done()
    held.answer_all()
    assert isinstance(await asked, Outcome)


async def test_an_idle_connection_is_replaced_before_the_service_closes_it(
    service: TinyService, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    one = connect(service)
    await ask(one)
    monkeypatch.setattr(limits, "SERVICE_IDLE_SECONDS_MAX", 0.0)
    await ask(one)
    assert service.connections == 2


async def test_an_idle_connection_makes_room_for_others(
    service: TinyService, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Some services serve one connection after the other."""
    monkeypatch.setattr(limits, "SERVICE_WATCH_SECONDS", 0.01)
    monkeypatch.setattr(limits, "SERVICE_IDLE_SECONDS_MAX", 0.05)
    await ask(connect(service))
    assert service.open
    await until(lambda: not service.open)


@pytest.mark.parametrize(("retry_lost", "calls", "last"), [(True, 2, Fate.UNANSWERED), (False, 1, Fate.LOST)])
async def test_only_safe_calls_are_sent_again_and_only_after_a_kept_connection_failed(
    service: TinyService, connect: Connect, retry_lost: bool, calls: int, last: Fate
) -> None:
    one = connect(service, retry_lost=retry_lost)
    await ask(one)
    before = len(service.got)
    service.answer = hang_up
    assert await fate(one) is last
    assert len(service.got) - before == calls


async def test_a_call_that_may_have_ended_the_service_is_not_called_unsent(
    service: TinyService, connect: Connect
) -> None:
    one = connect(service, retry_lost=True)
    await ask(one)
    dying: list[asyncio.Task[None]] = []

    async def die(_: Request, writer: asyncio.StreamWriter) -> None:
        dying.append(asyncio.create_task(service.stop()))

    service.answer = die
    assert await fate(one) is Fate.LOST
    await asyncio.gather(*dying)


async def test_a_safe_call_is_sent_again_on_a_fresh_connection(service: TinyService, connect: Connect) -> None:
    """A service that closes its kept connections closes all of them."""
    one = connect(service, 2, retry_lost=True)
    held = Held()
    service.answer = held.keep
    asked = [asyncio.create_task(ask(one)) for _ in range(2)]
    await held.gets(b"", b"")
    held.answer_all()
    await asyncio.gather(*asked)
    kept = service.connections

    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        await (hang_up if service.connections == kept else echo)(request, writer)

    service.answer = respond
    assert isinstance(await ask(one), Outcome)


async def test_want_of_descriptors_is_not_the_fault_of_the_service(
    service: TinyService, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SERVICE_CONNECT_SECONDS_MAX", 0.05)
    monkeypatch.setattr(limits, "SWEEP_SECONDS", 0.01)
    loop = asyncio.get_running_loop()

    async def create_connection(*args: Any, **options: Any) -> Any:
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(loop, "create_connection", create_connection)
    asked = asyncio.create_task(ask(connect(service)))
    await asyncio.wait([asked], timeout=0.2)
    assert not asked.done()
    monkeypatch.undo()
    assert isinstance(await asked, Outcome)


async def test_a_safe_call_is_not_sent_again_after_a_fresh_connection_failed(
    service: TinyService, connect: Connect
) -> None:
    service.answer = hang_up
    assert await fate(connect(service, retry_lost=True)) is Fate.UNANSWERED
    assert len(service.got) == 1


async def test_a_safe_call_is_not_sent_again_after_a_reset(service: TinyService, connect: Connect) -> None:
    one = connect(service, retry_lost=True)
    await ask(one)
    service.answer = hang
    answers: list[calls.Answer] = []
    one.call(GET, b"GET", answers.append)
    await until(lambda: len(service.got) == 2)
    one.reset()
    await until(lambda: answers)
    assert isinstance(answers[0], CallFailed)
    assert len(service.got) == 2


async def test_a_reset_fails_what_is_under_way_and_what_waits(service: TinyService, connect: Connect) -> None:
    service.answer = hang
    one = connect(service)
    asked = asyncio.gather(*(fate(one) for _ in range(3)))
    await until(lambda: service.got)
    one.reset()
    assert await asked == [Fate.UNANSWERED, Fate.NOT_SENT, Fate.NOT_SENT]
    assert len(service.got) == 1


@pytest.mark.parametrize("turns", [0, 1])
async def test_a_call_given_up_while_connecting_is_never_sent(
    service: TinyService, connect: Connect, turns: int
) -> None:
    one = connect(service)
    answers: list[calls.Answer] = []
    one.call(POST, b"POST", answers.append)
    for _ in range(turns):
        await asyncio.sleep(0)
    one.reset()
    await until(lambda: answers)
    assert fates(answers) == [Fate.NOT_SENT]
    assert await ask(one) == Outcome(200, b"", b"0")
    assert service.bodies() == []


async def test_a_call_that_nobody_waits_for_any_more_is_not_sent(service: TinyService, connect: Connect) -> None:
    """Else a service that was overloaded once does nothing but what was given up."""
    held = Held()
    service.answer = held.keep
    lane = connect(service)
    answers: list[calls.Answer] = []
    lane.call(post(b"first"), b"POST", answers.append)
    await held.gets(b"first")
    lane.call(post(b"given up"), b"POST", answers.append, lambda: False)
    lane.call(post(b"wanted"), b"POST", answers.append)
    held.answer_all()
    await held.gets(b"wanted")
    held.answer_all()
    await until(lambda: len(answers) == 3)
    assert [isinstance(answer, CallFailed) for answer in answers].count(True) == 1


async def test_a_call_given_up_while_it_connects_is_not_sent(service: TinyService, connect: Connect) -> None:
    lane, answers = connect(service), list[calls.Answer]()
    lane.call(post(b"given up"), b"POST", answers.append, lambda: False)
    await until(lambda: answers)
    assert answers == [upstream.UNWANTED]


async def test_a_connection_given_up_that_fails_later_is_nobodys_fault(
    service: TinyService, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A hung service takes no more connections, and is replaced by one that does."""
    real, asked, timed_out = calls.connect, [], asyncio.Event()

    async def slow(*how: Any) -> Any:
        asked.append(how)
        if len(asked) > 1:
            return await real(*how)
        await timed_out.wait()
        return CallFailed(Fate.NOT_SENT, "timed out")

    monkeypatch.setattr(upstream, "connect", slow)
    lane = connect(service)
    old = asyncio.create_task(ask(lane))
    await until(lambda: asked)
    lane.reset()
    new = asyncio.create_task(ask(lane))
    await asyncio.sleep(0)
    timed_out.set()
    assert isinstance(await new, Outcome)
    assert isinstance(await old, CallFailed)


async def test_calls_made_after_others_were_given_up_are_sent_in_their_order(
    service: TinyService, connect: Connect
) -> None:
    service.answer = echo
    one = connect(service)
    answers: list[calls.Answer] = []

    def then_d(answer: calls.Answer) -> None:
        answers.append(answer)
        one.call(post(b"d"), b"POST", answers.append)

    one.call(post(b"a"), b"POST", then_d)
    await asyncio.sleep(0)
    one.reset()
    for body in (b"b", b"c"):
        one.call(post(body), b"POST", answers.append)
    await until(lambda: len(answers) == 4)
    assert fates(answers[:1]) == [Fate.NOT_SENT]
    assert service.bodies() == [b"b", b"c", b"d"]


async def test_an_answer_may_lead_to_the_next_call(service: TinyService, connect: Connect) -> None:
    one = connect(service)
    answers: list[calls.Answer] = []

    def again(answer: calls.Answer) -> None:
        answers.append(answer)
        if len(answers) < 50:
            one.call(POST, b"POST", again)

    one.call(POST, b"POST", again)
    await until(lambda: len(answers) == 50)
    assert service.connections == 1


@pytest.mark.parametrize("framing", [b"Connection: close", b"Content-Length: 300000"])
@pytest.mark.parametrize(("status", "taken"), [(400, 400), (200, Fate.BROKEN)])
async def test_only_a_refusal_may_end_by_a_reset(status: int, taken: object, framing: bytes) -> None:
    """Node resets the connection if it has not read all of a body that it refuses, and else closes it."""
    answers: list[calls.Answer] = []
    connection = calls.Connection(HttpLimits(), 1, lambda: False, lets_finish=True)
    connection.call(post(b"a"), b"POST", answers.append)
    connection.data_received(b"HTTP/1.1 %d Any\r\n%b\r\n\r\nhalf" % (status, framing))
    connection.connection_lost(ConnectionResetError())
    assert (answers[0].fate if isinstance(answers[0], CallFailed) else answers[0].status) == taken


@pytest.mark.parametrize(("is_proxied", "taken"), [(False, 200), (True, Fate.LOST)])
async def test_a_proxy_may_end_an_answer_in_good_form_whose_worker_has_died(is_proxied: bool, taken: object) -> None:
    answers: list[calls.Answer] = []
    dying = iter((False, True)).__next__
    connection = calls.Connection(HttpLimits(), 1, dying, lets_finish=False, is_proxied=is_proxied)
    connection.call(post(b"a"), b"POST", answers.append)
    connection.data_received(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n")
    connection.data_received(b"0\r\n\r\n")
    assert (answers[0].fate if isinstance(answers[0], CallFailed) else answers[0].status) == taken
