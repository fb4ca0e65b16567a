"""The answer desk and Idempotency-Key: a request is executed once, and each retry gets its answer."""

from collections.abc import AsyncIterator

import msgspec
import pytest
from tests.replica.desk import Copy, answer, code
from tests.replica.parts import (
    TinyService,
    batch_of,
    command,
    http,
    raw,
    until,
)

from outlive import limits
from outlive.replica.answers import NOT_EXECUTED, AnswerDigest
from outlive.replica.desk import KEY_IN_FLIGHT, NOT_KNOWN_YET
from outlive.replica.letters import OLD_HALT, letter, refusal_for
from outlive.replica.sessions import KEY_REUSED
from outlive.types import Reply

OTHER = b"o" * 16


@pytest.fixture
async def copy(service: TinyService) -> AsyncIterator[Copy]:
    copy = Copy(service)
    yield copy
    await copy.close()


async def test_a_retry_gets_the_stored_answer_at_its_old_index(copy: Copy, service: TinyService) -> None:
    first = await answer(copy.submit(b"a", key=b"k"))
    await answer(copy.submit(b"b"))
    retry = await answer(copy.submit(b"a", key=b"k"))
    assert (retry.outcome, retry.index, retry.request_id) == (first.outcome, 1, first.request_id)
    assert (first.replayed, retry.replayed) == (False, True)
    assert service.bodies() == [b"a", b"b"]
    assert copy.desk.statistics().replayed == 1


@pytest.mark.parametrize(("size", "is_kept"), [(900, True), (15_000, False)])
async def test_little_is_stored_of_fields_that_are_not_compared(
    copy: Copy, service: TinyService, size: int, is_kept: bool
) -> None:
    """They don't count towards the stored bytes, so a service that echoes them could fill the memory."""
    compared = b"Location: /%b\r\nSet-Cookie: a=gone; Expires=Thu, 01 Jan 1970 00:00:00 GMT\r\n" % (b"x" * 2000)
    head = compared + b"Server-Timing: %b\r\n" % (b"x" * size)
    service.answer = raw(http(b"done", 201, head))
    first, retry = [(await answer(copy.submit(key=b"k"))).outcome for _ in range(2)]
    assert (first.head, retry.head) == (head, head if is_kept else compared)
    assert AnswerDigest()(retry) == AnswerDigest()(first)


async def test_a_retry_at_another_replica_gets_the_stored_answer_too(copy: Copy, service: TinyService) -> None:
    first = await answer(copy.submit(b"a", key=b"k"))
    other = Copy(service, copy.ordering.log)
    await until(lambda: other.applier.applied == 1)
    retry = await answer(other.submit(b"a", key=b"k"))
    assert (retry.index, retry.request_id, retry.replayed) == (1, first.request_id, True)
    await other.close()


async def test_a_retry_at_another_replica_that_has_yet_to_apply_the_first_is_told_so(
    copy: Copy, service: TinyService
) -> None:
    first = await answer(copy.submit(b"a", key=b"k"))
    other = Copy(service, copy.ordering.log)
    other.applier.stop()
    replies = other.submit(b"a", key=b"k")
    await until(lambda: other.proposed())
    other.applier.start()
    retry = await answer(replies)
    assert (retry.index, retry.request_id) == (first.index, first.request_id)
    assert (first.replayed, retry.replayed) == (False, True)
    await other.close()


async def test_a_key_is_refused_while_its_first_request_is_under_way(copy: Copy) -> None:
    copy.ordering.chooses = False
    first = copy.submit(key=b"k")
    second = await answer(copy.submit(key=b"k"))
    assert second.outcome == KEY_IN_FLIGHT
    copy.ordering.deliver(*copy.ordering.proposed)
    await until(lambda: copy.proposed())
    copy.ordering.deliver(*copy.ordering.proposed)
    assert (await answer(first)).outcome.status == 200


async def test_a_key_used_for_another_request_is_refused(copy: Copy, service: TinyService) -> None:
    await answer(copy.submit(key=b"k"))
    reply = await answer(copy.submit(key=b"k", fingerprint=OTHER))
    assert reply.outcome == KEY_REUSED
    assert len(service.got) == 1


async def test_an_executed_key_is_not_told_to_come_again_while_writes_are_refused(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SESSION_WINDOW", 2)
    for key in (b"forgotten", b"second", b"third"):
        await answer(copy.submit(key=key))
    copy.applier.sessions.keep(letter(4, command(4), "differs", "body"))
    replies = [await answer(copy.submit(key=key)) for key in (b"forgotten", b"new")]
    assert [*map(code, replies)] == ["dedup_window_expired", "not_deterministic"]


async def test_a_key_that_was_refused_during_a_halt_is_told_when_that_is_over(copy: Copy) -> None:
    halt, sessions = letter(1, command(1), "differs", "body"), copy.applier.sessions
    await answer(copy.submit(key=b"k"))
    sessions.store(1, copy.proposed()[0], refusal_for(halt))
    assert (await answer(copy.submit(key=b"k"))).outcome == refusal_for(halt), "it was executed: the service said that"
    copy.applier.majority.agreement._ledger.put(1, NOT_EXECUTED)
    sessions.keep(halt)
    assert (await answer(copy.submit(key=b"k"))).outcome == refusal_for(halt)
    sessions.drop(1)
    assert (await answer(copy.submit(key=b"k"))).outcome == OLD_HALT


async def test_a_key_used_for_another_request_elsewhere_at_the_same_time_is_refused_in_turn(copy: Copy) -> None:
    copy.ordering.chooses = False
    replies = copy.submit(key=b"k")
    await until(lambda: copy.proposed())
    mine = copy.proposed()[0]
    theirs = msgspec.structs.replace(mine, fingerprint=OTHER, seed=mine.seed ^ 1)
    copy.ordering.deliver(batch_of(theirs), batch_of(mine))
    reply = await answer(replies)
    assert (reply.outcome, reply.index) == (KEY_REUSED, 2)


async def test_the_refusal_of_a_reused_key_is_no_replay(copy: Copy) -> None:
    copy.ordering.chooses = False
    replies = copy.submit(key=b"k")
    await until(lambda: copy.proposed())
    mine = copy.proposed()[0]
    first, twin = msgspec.structs.replace(mine, fingerprint=OTHER), msgspec.structs.replace(mine, seed=mine.seed ^ 1)
    copy.ordering.deliver(batch_of(first), batch_of(twin))
    reply = await answer(replies)
    assert (reply.outcome, reply.replayed) == (KEY_REUSED, False)


async def test_the_same_request_elsewhere_at_the_same_time_is_executed_once(copy: Copy, service: TinyService) -> None:
    copy.ordering.chooses = False
    replies = copy.submit(key=b"k")
    await until(lambda: copy.proposed())
    mine = copy.proposed()[0]
    theirs = msgspec.structs.replace(mine, seed=mine.seed ^ 1)
    copy.ordering.deliver(batch_of(theirs), batch_of(mine))
    reply = await answer(replies)
    await until(lambda: copy.applier.applied == 2)
    assert (reply.index, reply.replayed, len(service.got)) == (1, True, 1)


async def test_the_outcome_of_an_earlier_request_can_be_asked_for(copy: Copy) -> None:
    first = await answer(copy.submit())
    found = copy.desk.outcome(first.request_id)
    assert found == Reply(first.outcome, 1, first.request_id, replayed=True)
    assert copy.desk.outcome(b"?" * 16) is None
    copy.ready = False
    assert (copy.desk.outcome(first.request_id), copy.desk.outcome(b"?" * 16)) == (found, Reply(NOT_KNOWN_YET, 0))
    copy.ready = True
