"""The answer desk: every call is answered once, and what a refusal says is true (P6)."""

import asyncio
from collections.abc import AsyncIterator

import msgspec
import pytest
from tests.replica.desk import Copy, answer, code, passed
from tests.replica.parts import (
    FINGERPRINT,
    Held,
    TinyService,
    batch_of,
    call,
    command,
    hang,
    http,
    raw,
    until,
)

from outlive import limits
from outlive.replica.answers import NOT_EXECUTED, UNKNOWN, to_request
from outlive.replica.desk import NOT_KNOWN_YET, NOT_READY, OVERLOADED
from outlive.replica.notes import FOR_EVER, Resume, SetAside, Unrepeatable, note_command
from outlive.replica.peers import CODEC, Answers
from outlive.replica.sessions import KEY_REUSED, SessionTable
from outlive.replica.tunnels import Upgrade
from outlive.types import Ballot, Batch, Outcome, ReadMode, ReplicaId, Reply
from outlive.wire import decode_batch, encode_batch

OTHER = b"o" * 16


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SWEEP_SECONDS", 0.01)
    monkeypatch.setattr(limits, "REPROPOSE_SECONDS", 0.05)
    monkeypatch.setattr(limits, "UNPROPOSED_SECONDS_MAX", 0.1)


@pytest.fixture
async def copy(service: TinyService) -> AsyncIterator[Copy]:
    copy = Copy(service)
    yield copy
    await copy.close()


# --- the usual way ---------------------------------------------------------------------------------------------------


async def test_a_call_is_ordered_executed_and_answered(copy: Copy, service: TinyService) -> None:
    reply = await answer(copy.submit(b"hello"))
    assert (reply.outcome.status, reply.outcome.body, reply.index, reply.replayed) == (200, b"1", 1, False)
    assert service.got[0].fields["outlive-request-id"] == reply.request_id.hex()
    assert service.bodies() == [b"hello"]
    assert len(copy.latencies) == 1


async def test_calls_of_one_turn_of_the_loop_share_a_batch(copy: Copy) -> None:
    asked = [copy.submit(b"%d" % n) for n in range(20)]
    for replies in asked:
        await answer(replies)
    assert len(copy.ordering.proposed) == 1
    assert [(await answer(replies)).outcome.body for replies in asked] == [b"%d" % n for n in range(1, 21)]


async def test_a_command_bears_what_must_be_decided_once(copy: Copy) -> None:
    await answer(copy.submit(b"first"))
    await answer(copy.submit(b"second", key=b"k"))
    first, second = copy.proposed()
    assert (first.stamp, second.stamp) == (0, 1)
    assert first.request_id != second.request_id
    assert first.seed != second.seed
    assert 0 < first.time_ms <= second.time_ms
    assert (first.fingerprint, second.fingerprint) == (b"", FINGERPRINT)


async def test_a_command_of_another_replica_answers_nobody_here(copy: Copy) -> None:
    copy.ordering.deliver(batch_of(command(1)))
    await until(lambda: copy.applier.applied == 1)
    assert (await answer(copy.submit())).index == 2
    assert len(copy.latencies) == 1


async def test_an_order_that_is_settled_within_its_proposal_takes_each_command_once(copy: Copy) -> None:
    """The refusal of a reused key is told while the batch that holds it is still being proposed."""
    copy.ordering.at_once = True
    copy.ordering.leads = False
    reused = copy.submit(key=b"k")
    fresh = [copy.submit(b"%d" % n) for n in range(3)]
    await until(lambda: copy.ordering.refused)
    mine = decode_batch(copy.ordering.refused[0])[0]
    copy.ordering.deliver(batch_of(msgspec.structs.replace(mine, fingerprint=OTHER)))
    await until(lambda: copy.applier.applied == 1)
    copy.ordering.leads = True
    assert (await answer(reused)).outcome == KEY_REUSED
    for replies in fresh:
        assert (await answer(replies)).outcome.status == 200
    assert [one.body for one in copy.proposed()] == [b"", b"0", b"1", b"2"]
    assert copy.desk.statistics().proposed == 4


async def test_large_calls_are_spread_over_batches(copy: Copy) -> None:
    asked = [copy.submit(b"x" * (limits.BATCH_BYTES_MAX // 2)) for _ in range(4)]
    for replies in asked:
        await answer(replies)
    assert all(len(batch.payload) < 2 * limits.BATCH_BYTES_MAX for batch in copy.ordering.proposed)
    assert len(copy.ordering.proposed) > 1


# --- refusals that tell the truth ------------------------------------------------------------------------------------


async def test_what_found_no_leader_was_not_proposed_and_never_is(copy: Copy, service: TinyService) -> None:
    copy.ordering.leads = False
    reply = await answer(copy.submit())
    assert (reply.outcome.status, code(reply)) == (503, "not_proposed")
    copy.ordering.leads = True
    await answer(copy.submit(b"next"))
    assert [one.body for one in copy.proposed()] == [b"next"]
    assert service.bodies() == [b"next"]


async def test_what_finds_a_leader_late_is_executed(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "UNPROPOSED_SECONDS_MAX", 60)
    copy.ordering.leads = False
    replies = copy.submit()
    await until(lambda: copy.ordering.refused)
    copy.ordering.leads = True
    assert (await answer(replies)).outcome.status == 200


async def test_what_left_this_replica_has_an_unknown_outcome(copy: Copy) -> None:
    copy.ordering.chooses = False
    reply = await answer(copy.submit(seconds=0.05))
    assert (reply.outcome.status, code(reply)) == (504, "outcome_unknown")
    assert msgspec.json.decode(reply.outcome.body)["request_id"] == reply.request_id.hex()
    copy.ordering.deliver(copy.ordering.proposed[0])
    await until(lambda: copy.desk.outcome(reply.request_id))


async def test_a_lost_command_is_proposed_again_under_its_id(copy: Copy, service: TinyService) -> None:
    copy.ordering.chooses = False
    replies = copy.submit()
    await until(lambda: len(copy.ordering.proposed) >= 2)
    assert len({one.request_id for one in copy.proposed()}) == 1
    copy.ordering.deliver(*copy.ordering.proposed[:2])
    assert (await answer(replies)).index == 1
    await until(lambda: copy.applier.applied >= 2)
    assert len(service.got) == 1


async def test_a_call_without_a_key_is_no_replay_though_a_snapshot_held_its_answer(copy: Copy) -> None:
    copy.ordering.chooses = False
    replies = copy.submit()
    await until(lambda: copy.proposed())
    tell_desk, copy.applier.on_applied = copy.applier.on_applied, lambda _: None  # a restore tells the desk nothing
    copy.ordering.deliver(copy.ordering.proposed[0])
    await until(lambda: copy.applier.applied == 1)
    copy.applier.on_applied = tell_desk
    copy.ordering.deliver(copy.ordering.proposed[0])
    reply = await answer(replies)
    assert (reply.index, reply.replayed) == (1, False)


async def test_a_command_that_went_to_who_led_before_is_proposed_again_to_who_leads_now(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    """At once, and once: also if it is the same replica, which forgot it when it died."""
    monkeypatch.setattr(limits, "REPROPOSE_SECONDS", 3600)
    copy.ordering.chooses = False
    replies = copy.submit()
    await until(lambda: len(copy.ordering.proposed) == 1)
    copy.ordering.leads = False
    await passed(5 * limits.SWEEP_SECONDS)
    assert len(copy.ordering.proposed) == 1
    copy.ordering.leads, copy.ordering.leadership = True, Ballot(2, ReplicaId(1))
    await until(lambda: len(copy.ordering.proposed) == 2)
    await passed(5 * limits.SWEEP_SECONDS)
    copy.ordering.deliver(*copy.ordering.proposed)
    assert (await answer(replies)).index == 1
    assert len(copy.ordering.proposed) == 2


async def test_a_command_that_waits_for_its_turn_is_not_proposed_again(copy: Copy, service: TinyService) -> None:
    copy.applier.holds = 1
    replies = copy.submit()
    await passed(3 * limits.REPROPOSE_SECONDS)
    assert len(copy.ordering.proposed) == 1
    copy.applier.holds = 0
    copy.applier.advance()
    await answer(replies)
    assert len(service.got) == 1


async def test_a_command_is_not_proposed_again_while_earlier_ones_keep_coming(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a narrow link, each second copy would make more commands late."""
    monkeypatch.setattr(limits, "REPROPOSE_SECONDS", 0.5)
    copy.ordering.chooses = False
    for _ in range(9):
        copy.submit()
        copy.desk._flush()
    for batch in copy.ordering.proposed[:8]:
        await passed(limits.REPROPOSE_SECONDS / 5)
        copy.ordering.deliver(batch)
    assert len(copy.ordering.proposed) == 9
    await until(lambda: len(copy.ordering.proposed) == 10)  # the last one is lost


async def test_a_command_that_was_proposed_twice_still_counts_as_earlier(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Or all that were taken between its two offers would seem overtaken."""
    copy.ordering.chooses = False
    replies = copy.submit(b"first")
    copy.submit(b"second")
    first, second = copy.desk._waiters.values()
    await until(lambda: len(copy.proposed()) > 2)
    monkeypatch.setattr(limits, "REPROPOSE_SECONDS", 60)
    first.born_at = second.born_at = second.offered_at = first.offered_at - 60
    copy.ordering.deliver(encode_batch([first.command]))
    await answer(replies)
    assert not copy.desk._may_be_lost(second, asyncio.get_running_loop().time())


async def test_an_unready_copy_refuses_all_but_passed_calls(copy: Copy) -> None:
    copy.ready = False
    assert (await answer(copy.submit())).outcome == NOT_READY
    for mode in (ReadMode.LINEARIZABLE, ReadMode.STALE):
        assert (await answer(copy.read(mode))).outcome == NOT_READY
    assert (await answer(copy.read(ReadMode.PASS))).outcome.status == 200


async def test_what_a_service_answered_that_is_gone_is_told_to_nobody(copy: Copy) -> None:
    """The majority answered otherwise, and the copy was rebuilt from a snapshot that stands for the command."""
    agreement = copy.majority.agreement
    agreement._differs_at = 1
    replies = copy.submit()
    await until(lambda: copy.applier.applied == 1)
    facts = copy.applier.facts()
    copy.applier.lose()
    copy.applier.load(facts, SessionTable())
    assert agreement.confirmed == 1
    agreement.on_agreed()
    assert not replies


async def test_a_copy_rebuilt_from_a_snapshot_answers_what_that_holds(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Though nothing is executed after it that would bring its command up."""
    with monkeypatch.context() as cut_off:
        cut_off.setattr(copy.majority.agreement, "_count", lambda first, last: b"")
        replies = copy.submit(b"hello")
        await until(lambda: copy.applier.applied == 1)
        facts, sessions = copy.applier.facts(), SessionTable.load(copy.applier.sessions.dump())
        copy.applier.lose()
    copy.applier.load(facts, sessions)
    copy.applier.start()
    assert (await answer(replies)).outcome.body == b"1"


async def test_a_command_that_was_executed_is_never_called_not_proposed(copy: Copy, service: TinyService) -> None:
    """Its first try came by way of another replica, and no majority has answered it yet."""
    copy.ordering.leads = False
    copy.majority.agreement.on_agreed = lambda: None
    never_agreed(copy)
    replies = copy.submit(b"hello", b"key", seconds=0.2)
    (waiter,) = copy.desk._waiters.values()
    copy.ordering.deliver(Batch(1, waiter.command))
    assert code(await answer(replies)) == "outcome_unknown"


async def test_clients_that_gave_up_leave_nothing_behind(copy: Copy) -> None:
    never_agreed(copy)
    calls = [copy.submit(b"hello", seconds=0.05), copy.read(seconds=0.1)]
    for replies in calls:
        await answer(replies)
    await until(lambda: not copy.desk._unagreed and not copy.desk._reads._unconfirmed)


async def test_who_bears_a_key_does_not_wait_for_a_copy_that_is_rebuilt(copy: Copy) -> None:
    """Another replica has the answer by then."""
    never_agreed(copy)
    keyed, plain = copy.submit(b"one", b"key"), copy.submit(b"two", seconds=1.5)
    copy.ready = False
    assert code(await answer(keyed)) == "outcome_unknown"
    assert not plain
    assert code(await answer(plain)) == "outcome_unknown"


async def test_an_earlier_outage_does_not_shorten_the_wait_of_a_new_command(copy: Copy) -> None:
    """The copy is ready for so short a time that no sweep sees it."""
    never_agreed(copy)
    now, copy.ready = asyncio.get_running_loop().time, False
    down_at = now()
    await until(lambda: now() - down_at > limits.UNPROPOSED_SECONDS_MAX)
    copy.ready, sent_at = True, now()
    keyed = copy.submit(b"one", b"key")
    copy.ready = False
    assert code(await answer(keyed)) == "outcome_unknown"
    assert now() - sent_at > limits.UNPROPOSED_SECONDS_MAX


async def test_nobody_waits_for_a_copy_that_has_given_up(copy: Copy) -> None:
    never_agreed(copy)
    plain = copy.submit(b"one", seconds=600)
    await until(lambda: copy.applier.applied == 1)
    copy.ready = False
    copy.majority.rebuilds_failed = True
    assert code(await answer(plain)) == "outcome_unknown"


async def test_an_outcome_that_waits_for_a_majority_is_not_called_unknown(copy: Copy) -> None:
    never_agreed(copy)
    copy.submit()
    await until(lambda: copy.applier.applied == 1)
    assert copy.desk.outcome(copy.proposed()[0].request_id) == Reply(NOT_KNOWN_YET, 0)


def never_agreed(copy: Copy) -> None:
    """Leave this copy without a majority that answers."""
    copy.majority.agreement._count = lambda first, last: b""  # type: ignore[method-assign]


async def test_a_copy_that_stands_before_a_command_serves_stale_reads(copy: Copy) -> None:
    copy.ready, copy.serves_stale = False, True
    assert (await answer(copy.read(ReadMode.STALE))).outcome.status == 200
    assert (await answer(copy.read(ReadMode.LINEARIZABLE))).outcome == NOT_READY


async def test_calls_past_the_bound_are_refused(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "IN_FLIGHT_MAX", 3)
    copy.ordering.chooses = copy.ordering.quorum = False
    held = [copy.submit(), copy.submit(), copy.read()]
    assert (await answer(copy.submit())).outcome == OVERLOADED
    assert (await answer(copy.read())).outcome == OVERLOADED
    assert not any(held)
    assert copy.desk.in_flight() == 3


async def test_reads_that_wait_leave_room_for_writes(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    """Any client can make them wait, by naming an index that is far ahead."""
    monkeypatch.setattr(limits, "IN_FLIGHT_MAX", 4)
    *held, last = (copy.read(at_least=10**9) for _ in range(4))
    assert (await answer(copy.submit())).outcome.status == 200
    assert (await answer(last)).outcome == OVERLOADED
    assert not any(held)


async def test_the_bodies_of_waiting_reads_are_bounded(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "IN_FLIGHT_BYTES_MAX", 1000)
    first = copy.read(ReadMode.STALE, at_least=1, body=bytes(2000))
    assert (await answer(copy.read(body=b"x"))).outcome == OVERLOADED
    assert (await answer(copy.read())).outcome.status == 200
    assert (await answer(copy.submit())).outcome.status == 200
    await answer(first)
    assert (await answer(copy.read(body=b"x"))).outcome.status == 200


async def test_passed_calls_past_their_bound_leave_room_for_what_they_ask(
    copy: Copy, service: TinyService, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "PASSED_MAX", 2)
    held = Held()
    service.answer = held.keep
    passed = [copy.read(ReadMode.PASS), copy.read(ReadMode.PASS)]
    await until(lambda: len(held.waiting) == 2)
    assert (await answer(copy.read(ReadMode.PASS))).outcome == OVERLOADED
    service.answer = service.count
    assert (await answer(copy.submit())).outcome.status == 200
    assert (await answer(copy.read())).outcome.status == 200
    held.answer_all()
    assert [(await answer(one)).outcome.status for one in passed] == [200, 200]


async def test_upgrades_past_the_bound_are_refused_and_a_closed_replica_takes_none(
    copy: Copy, service: TinyService
) -> None:
    service.answer = raw(http(b"", 401))
    answers: list[tuple[Outcome, Upgrade | None]] = []

    def upgrade() -> None:
        copy.desk.upgrade(call(method=b"GET"), b"", float("inf"), lambda *answer: answers.append(answer))

    upgrade()
    upgrade()
    assert answers == [(OVERLOADED, None)]
    assert copy.desk.statistics().tunnels == 1
    await until(lambda: len(answers) == 2 and not copy.desk.statistics().tunnels)
    assert answers[1][0].status == 401
    copy.desk.close()
    upgrade()
    assert answers[2] == (NOT_READY, None)


async def test_no_stream_begins_while_a_command_is_in_question(copy: Copy) -> None:
    """It could keep the service from the command's trial."""
    answers: list[Outcome] = []
    copy.applier.majority.suspects.failed(1, "ended")
    copy.desk.upgrade(call(method=b"GET"), None, float("inf"), lambda outcome, _: answers.append(outcome))
    assert answers == [NOT_READY]


async def test_a_stream_counts_as_other_work_also_once_it_is_over(copy: Copy, service: TinyService) -> None:
    service.answer = raw(http(b"", 401))
    since, was_busy = asyncio.get_running_loop().time(), copy.tunnels.was_busy_since
    assert not was_busy(since)
    copy.desk.upgrade(call(method=b"GET"), None, float("inf"), lambda *_: None)
    assert was_busy(since)
    await until(lambda: not copy.desk.statistics().tunnels)
    assert was_busy(since)
    assert not was_busy(asyncio.get_running_loop().time())


async def test_bytes_past_the_bound_are_refused_until_there_is_room(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "IN_FLIGHT_BYTES_MAX", 1000)
    copy.ordering.chooses = False
    first = copy.submit(b"x" * 2000)
    assert (await answer(copy.submit())).outcome == OVERLOADED
    await until(lambda: copy.ordering.proposed)
    copy.ordering.chooses = True
    copy.ordering.deliver(*copy.ordering.proposed)
    await answer(first)
    assert copy.desk.statistics().in_flight_bytes == 0
    assert (await answer(copy.submit())).outcome.status == 200


async def test_a_closed_replica_still_answers_what_is_under_way(copy: Copy) -> None:
    copy.ordering.chooses = False
    under_way = copy.submit()
    await until(lambda: copy.ordering.proposed)
    copy.desk.close()
    assert (await answer(copy.submit())).outcome == NOT_READY
    assert (await answer(copy.read(ReadMode.PASS))).outcome == NOT_READY
    copy.ordering.deliver(copy.ordering.proposed[0])
    assert (await answer(under_way)).outcome.status == 200


async def test_a_read_without_a_quorum_is_refused_at_its_deadline(copy: Copy) -> None:
    copy.ordering.quorum = False
    assert code(await answer(copy.read(seconds=0.03))) == "no_quorum"
    assert copy.desk.in_flight() == 0


@pytest.mark.parametrize("mode", [ReadMode.LINEARIZABLE, ReadMode.STALE, ReadMode.PASS])
async def test_a_read_that_is_given_up_before_its_deadline_has_timed_out(
    copy: Copy, service: TinyService, monkeypatch: pytest.MonkeyPatch, mode: ReadMode
) -> None:
    """`request_seconds` may be more than a call gets. The service has neither ended nor hung up then."""
    monkeypatch.setattr(limits, "SERVICE_CALL_SECONDS_MAX", 0.05)
    service.answer = hang
    assert code(await answer(copy.read(mode))) == "read_timeout"


async def test_the_statistics_add_up(copy: Copy) -> None:
    for _ in range(3):
        await answer(copy.submit(key=b"k"))
    await answer(copy.submit())
    statistics = copy.desk.statistics()
    assert (statistics.submitted, statistics.proposed, statistics.executed) == (2, 2, 2)
    assert (statistics.replayed, statistics.sessions, statistics.in_flight) == (2, 2, 0)


async def test_a_retry_is_not_refused_for_the_age_of_the_first_try(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SESSION_WINDOW", 2)
    copy.ordering.deliver(batch_of(command(1), command(2)))
    await until(lambda: copy.applier.applied == 2)
    copy.ordering.chooses = False
    replies = copy.submit(key=b"k")
    await until(copy.proposed)
    retry = copy.proposed()[0]
    copy.ordering.deliver(batch_of(msgspec.structs.replace(retry, stamp=0, seed=0), retry))
    reply = await answer(replies)
    assert (reply.index, reply.outcome.body) == (4, b"3")


async def test_an_answer_in_a_retrial_leaves_only_once_that_is_compared(copy: Copy) -> None:
    """Such answers are excused one by one, so this copy would not notice that the others gave another."""
    copy.applier.until = 0
    copy.ordering.deliver(batch_of(command(1)))
    replies = copy.submit(key=b"k")
    await until(lambda: copy.ordering.last_index == 2)
    copy.ordering.deliver(batch_of(note_command(SetAside(1, has_retrial=True), OTHER, 0, 0)))
    copy.applier.until = 2
    copy.applier.advance()
    await until(lambda: copy.majority.agreement.confirmed == 2)
    assert (replies, copy.desk.outcome(copy.proposed()[0].request_id)) == ([], Reply(NOT_KNOWN_YET, 0))
    copy.applier.until = FOR_EVER
    copy.applier.advance()
    assert (await answer(replies)).outcome.body == b"1"


async def test_an_answer_in_a_retrial_leaves_though_the_peers_have_compared_that_first(copy: Copy) -> None:
    """Nothing new is agreed when this copy comes to the note, and no client waits for that. It got a 504."""
    copy.applier.until = 0
    copy.ordering.deliver(batch_of(command(1)))
    replies = copy.submit()
    await until(lambda: copy.ordering.last_index == 2)
    copy.ordering.deliver(batch_of(note_command(SetAside(1, has_retrial=True), OTHER, 0, 0)))
    theirs = Answers(1, NOT_EXECUTED + 2 * UNKNOWN, 3, 1, 0, copy.majority.digest_of.kind)
    copy.majority.agreement.on_message(ReplicaId(2), CODEC.encode(theirs))
    assert copy.majority.agreement.agreed == 3
    copy.applier.until = FOR_EVER
    copy.applier.advance()
    assert (await answer(replies)).outcome.body == b"1"


async def test_a_refusal_that_is_left_out_has_the_digest_of_one_that_is_executed(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An excused digest tells nothing of the request. A retrial hashes the bytes, and equal copies would differ."""
    refused, taken = copy.majority.digest_of(Outcome(404, b"", b"")), list[bytes]()
    monkeypatch.setattr(copy.majority.agreement, "failure_if_left_out", lambda index: refused)
    monkeypatch.setattr(copy.majority.agreement, "record", lambda index, digest, more: taken.append(digest))
    copy.ordering.deliver(batch_of(msgspec.structs.replace(command(1), request_id=OTHER)))
    assert taken == [to_request(OTHER, refused)]


async def test_an_answer_that_a_replay_may_have_changed_is_kept_back_until_the_drop(copy: Copy) -> None:
    earlier, changed = await answer(copy.submit(key=b"earlier")), await answer(copy.submit(key=b"changed"))
    unrepeatable = Unrepeatable(ReplicaId(1), changed.index, command(1).head, "the body")
    copy.ordering.deliver(batch_of(note_command(unrepeatable, OTHER, 0, 0)))
    await until(lambda: copy.applier.applied == 3)
    assert (await answer(copy.submit(key=b"earlier"))).outcome == earlier.outcome
    kept_back = await answer(copy.submit(key=b"changed"))
    assert (code(kept_back), b"an operator" in kept_back.outcome.body) == ("outcome_unknown", True)
    assert copy.desk.outcome(changed.request_id) == Reply(NOT_KNOWN_YET, 0)
    copy.ordering.deliver(batch_of(note_command(Resume(changed.index), bytes(16), 0, 0)))
    await until(lambda: not copy.majority.may_have_changed(changed.index))
    later = msgspec.structs.replace(unrepeatable, index=5)
    copy.ordering.deliver(batch_of(command(5), note_command(later, b"x" * 16, 0, 0)))
    await until(lambda: copy.majority.rulings.halting)
    assert not copy.majority.may_have_changed(changed.index), "a later halt has nothing to do with it"


async def test_a_retry_is_not_said_to_be_in_flight_after_a_failed_retrial(copy: Copy) -> None:
    changed = await answer(copy.submit(key=b"k"))
    notes = Unrepeatable(ReplicaId(1), changed.index, command(1).head, "the body"), Resume(changed.index)
    copy.applier.until = 2
    copy.ordering.deliver(batch_of(note_command(notes[0], OTHER, 0, 0), note_command(notes[1], bytes(16), 0, 0)))
    await until(lambda: copy.majority.rulings.retrials)
    assert code(await answer(copy.submit(key=b"k"))) == "key_in_flight"
    copy.majority.rulings.halts.reinstate(3)
    assert code(await answer(copy.submit(key=b"k"))) == "outcome_unknown"


async def test_an_answer_of_which_only_the_status_was_compared_does_not_leave(copy: Copy) -> None:
    """Most copies may have given another id."""
    await answer(copy.submit())
    copy.applier.until = 1
    replies = copy.submit()
    await until(lambda: copy.ordering.last_index == 2)
    unrepeatable = Unrepeatable(ReplicaId(1), 1, command(1).head, "the body")
    copy.ordering.deliver(batch_of(note_command(unrepeatable, OTHER, 0, 0)))
    await until(lambda: copy.majority.rulings.halting)
    copy.applier.until = FOR_EVER
    copy.applier.advance()
    assert code(await answer(replies)) == "outcome_unknown"
