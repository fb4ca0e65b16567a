"""What follows from a reset of the connection. The other verdicts show in the rebuilds of `test_recovery`."""

import asyncio
import math
import socket
import struct

import pytest
from structlog.testing import capture_logs
from tests.replica.alone import Copy, misbehave_at
from tests.replica.parts import Answer, Request, batch_of, call, command, hang, hang_up, http, until
from tests.replica.test_starter import saves_its_index

from outlive.replica import calls
from outlive.replica.answers import UNKNOWN, WrongAnswer
from outlive.replica.reads import Read, Reads
from outlive.types import ReadMode, Reply


async def reset(_: Request, writer: asyncio.StreamWriter) -> None:
    writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    writer.transport.abort()


@pytest.mark.parametrize("is_kept", [False, True])
@pytest.mark.parametrize("size", [10, 5000])
@pytest.mark.parametrize(("resets", "executed", "set_aside"), [(1, 2, 0), (99, 0, 2)])
async def test_a_call_that_is_reset_is_tried_again_or_set_aside_and_never_counts_as_failed(
    size: int, resets: int, executed: int, set_aside: int, is_kept: bool
) -> None:
    """The handler may have succeeded, and later writes would rest on that until a replay leaves it out."""
    copy, body = Copy(), b"x" * size
    copy.tiny.answer = misbehave_at(copy, body, reset, times=resets)
    copy.run()
    copy.deliver(*[9] * is_kept)
    for name in (1, 2):
        copy.ordering.deliver(batch_of(command(name, body=body)))
    copy.deliver(3)
    try:
        await copy.ready(3 + is_kept)
        assert (copy.tiny.bodies().count(body), len(copy.applier.sessions.letters)) == (executed, set_aside)
    finally:
        await copy.close()


@pytest.mark.parametrize("is_kept", [False, True])
@pytest.mark.parametrize(("end", "late_from", "restarts"), [(reset, 60, 1), (hang_up, 0, 1), (hang_up, 60, 0)])
async def test_no_write_follows_a_contract_read_whose_handler_may_still_store_its_index(
    end: Answer, late_from: float, restarts: int, is_kept: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(calls, "SERVER_TIMEOUT_SECONDS_MIN", late_from)
    copy, ends, replies = Copy("contract"), [end], list[Reply]()
    reads, serve = Reads(copy.ordering, copy.applier, copy.pool, copy.pool, exclusive=True), saves_its_index(copy)

    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        await (ends.pop() if "/report" in request.line and ends else serve)(request, writer)

    copy.tiny.answer = respond
    copy.run()
    try:
        await copy.ready()
        copy.pool.renew()
        if is_kept:
            reads.take(Read(call(method=b"GET"), ReadMode.STALE, 0, math.inf, replies.append))
            await until(lambda: replies)
        reads.take(Read(call(method=b"GET", path=b"/report"), ReadMode.STALE, 0, math.inf, replies.append))
        copy.deliver(1)
        await copy.ready(1)
        assert (copy.process.restarts, copy.pool.single_use) == (restarts, is_kept and restarts > 0)
    finally:
        await copy.close()


@pytest.mark.parametrize("is_kept", [False, True])
async def test_a_contract_service_whose_call_is_reset_is_not_believed_though_no_peer_has_answered_yet(
    is_kept: bool,
) -> None:
    """FastAPI answers such a hang-up with a 400 that nobody hears, and the index of a refusal is stored."""
    copy, index, kept, resets = Copy("contract"), [0], list[bytes](), [b"2"]

    def empty() -> None:
        index[0], kept[:] = 0, []

    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        index[0] = int(request.fields.get("log-index", index[0]))
        if request.body in resets:
            resets.clear()
            await reset(request, writer)
            return
        if request.line.startswith("POST"):
            kept.append(request.body)
        writer.write(http(b'{"index": %d}' % index[0], fields=b"" if is_kept else b"Connection: close\r\n"))

    copy.tiny.answer, copy.process.forget, copy.recovery.starter.can_be_emptied = respond, empty, lambda: True
    copy.run()
    copy.deliver(1, 2, 3)
    try:
        await copy.ready(3)
        assert kept == [b"1", b"2", b"3"]
    finally:
        await copy.close()


@pytest.mark.parametrize(("body", "status"), [(b"", 404), (b'{"index": -1}', 200)])
async def test_a_contract_service_that_does_not_tell_its_index_is_named_once(body: bytes, status: int) -> None:
    copy = Copy("contract")

    async def lacks_the_route(request: Request, writer: asyncio.StreamWriter) -> None:
        writer.write(http(body, status))

    copy.tiny.answer = lacks_the_route
    try:
        with capture_logs() as logs:
            copy.run()
            await until(lambda: len(copy.tiny.got) >= 3)
        assert f"GET /last-index is answered with {status}" in copy.recovery.starter.why_stuck
        assert sum("/last-index" in line["event"] for line in logs) == 1
        copy.tiny.answer = saves_its_index(copy)
        await copy.ready(0)
        assert not copy.recovery.starter.why_stuck
    finally:
        await copy.close()


async def test_a_hang_in_a_scan_is_not_held_against_the_sample_reads() -> None:
    """The service is in a state that no living copy had."""
    copy, told = Copy(call_seconds=0.2), list[str]()

    async def hang_in_a_scan(request: Request, writer: asyncio.StreamWriter) -> None:
        copy.applier.majority.agreement.scanning = WrongAnswer(0, UNKNOWN, UNKNOWN), 1
        await hang(request, writer)

    copy.tiny.answer, copy.recovery.failures.on_service_failed = hang_in_a_scan, lambda: told.append("failed")
    copy.deliver(1)
    copy.run()
    try:
        await until(lambda: copy.process.restarts)
        assert not told
    finally:
        await copy.close()


async def test_what_was_sent_with_an_undecided_command_holds_no_passed_calls_up() -> None:
    """The copy does not get to those commands before an operator has decided."""
    copy = Copy()
    copy.applier.alone_until = 2
    assert copy.applier.is_trying
    copy.applier.majority.suspects.undecided = 1
    assert not copy.applier.is_trying


async def test_a_service_is_killed_before_its_call_is_cut_short(monkeypatch: pytest.MonkeyPatch) -> None:
    """A handler that sees its request end early may store what it has got."""
    copy, was_connected = Copy(), list[bool]()
    copy.tiny.answer = misbehave_at(copy, b"1", hang)
    monkeypatch.setattr(copy.process, "send_kill", lambda: was_connected.append(copy.lane.waiting_seconds > 0))
    copy.run()
    copy.deliver(1)
    try:
        await until(lambda: copy.tiny.got and copy.lane.waiting_seconds > 0)
        copy.recovery.starter.overtaken.set()
        await until(lambda: copy.process.restarts)
        assert was_connected == [True]
    finally:
        await copy.close()
