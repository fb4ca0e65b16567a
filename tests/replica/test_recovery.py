"""Recovery: a service that dies, hangs or answers nonsense is rebuilt from the log, or its answer settled."""

import asyncio
import itertools
from collections.abc import AsyncIterator, Callable

import pytest
from tests.replica.alone import Copy, misbehave_at
from tests.replica.parts import (
    Answer,
    Held,
    Request,
    batch_of,
    command,
    echo,
    hang,
    hang_up,
    http,
    raw,
    until,
)

from outlive import limits
from outlive.replica.answers import SAID_503, AnswerDigest, to_request
from outlive.replica.broken_off import BAD_UPSTREAM, broken_off
from outlive.replica.heartbeat import Heartbeat
from outlive.replica.notes import Resume
from outlive.replica.peers import CODEC, Answers
from outlive.replica.sessions import FAILED_BEFORE
from outlive.replica.voters import Voters
from outlive.types import Outcome, ReplicaId, Slot


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SWEEP_SECONDS", 0.005)
    monkeypatch.setattr(limits, "TICK_SECONDS", 0.005)
    monkeypatch.setattr(limits, "BACKOFF_SECONDS_MIN", 0.01)
    monkeypatch.setattr(limits, "SERVICE_WATCH_SECONDS", 0.01)


@pytest.fixture
async def copy() -> AsyncIterator[Copy]:
    copy = Copy()
    yield copy
    await copy.close()


@pytest.fixture
async def pipelined() -> AsyncIterator[Copy]:
    copy = Copy(depth=4)
    copy.tiny.answer = echo
    yield copy
    await copy.close()


# --- coming up -------------------------------------------------------------------------------------------------------


async def test_what_waits_at_every_copy_keeps_none_out_of_service(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients write as fast as they are answered, so that there is always more to do than may take."""
    monkeypatch.setattr(limits, "BEHIND_SECONDS_MAX", 0.2)

    async def take_time(request: Request, writer: asyncio.StreamWriter) -> None:
        asyncio.get_running_loop().call_later(0.02, writer.write, http(request.body))

    names = itertools.count(21)
    copy.tiny.answer = take_time
    copy.deliver(*range(1, 21))
    copy.applier.on_applied = lambda applied: copy.deliver(next(names))
    copy.run()
    await copy.ready(10)


async def test_an_empty_cluster_is_ready_at_once(copy: Copy) -> None:
    assert (copy.recovery.state, copy.recovery.ready) == ("starting", False)
    copy.run()
    await copy.ready()
    assert copy.turns[-1] is True


async def test_a_copy_is_ready_once_it_has_replayed_the_log(copy: Copy) -> None:
    copy.ordering.log = [batch_of(command(n)) for n in range(1, 21)]
    copy.run()
    await copy.ready()
    assert copy.applier.applied == 20


async def test_a_copy_without_a_quorum_is_not_ready(copy: Copy) -> None:
    """It can't know what the cluster has answered meanwhile."""
    copy.ordering.quorum = False
    copy.deliver(1)
    copy.run()
    await until(lambda: copy.applier.applied == 1)
    assert copy.recovery.state == "replaying"
    copy.ordering.answer_barriers()
    await copy.ready()


async def test_a_copy_that_lags_leaves_service_until_it_has_caught_up(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "LAG_MAX", 4)
    copy.run()
    await copy.ready()
    copy.applier.holds = 1
    copy.majority.agreement.agreed = 6
    await until(lambda: copy.recovery.state == "lagging")
    copy.deliver(*range(1, 7))
    assert not copy.recovery.ready
    copy.majority.agreement.agreed = 0
    copy.applier.holds = 0
    copy.applier.advance()
    await copy.ready(6)


async def test_a_copy_leaves_service_whose_answers_come_long_after_the_majoritys(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    """However few they are: a slow service takes long for them."""
    monkeypatch.setattr(limits, "BEHIND_SECONDS_MAX", 0.1)
    copy.run()
    await copy.ready()
    copy.applier.holds = 1
    copy.majority.agreement.agreed = 1
    await until(lambda: copy.recovery.state == "lagging")
    copy.deliver(1)
    await asyncio.wait([asyncio.create_task(copy.ready())], timeout=0.2)
    assert not copy.recovery.ready, "what it is asked now waits for the command before"
    copy.majority.agreement.agreed = 0
    copy.applier.holds = 0
    copy.applier.advance()
    await copy.ready(1)


# --- a service that fails --------------------------------------------------------------------------------------------


async def test_a_killed_service_is_rebuilt_from_the_log(copy: Copy) -> None:
    copy.run()
    copy.deliver(1, 2, 3)
    await copy.ready(3)
    digest = copy.applier.digest
    await copy.process.kill()
    await until(lambda: not copy.recovery.ready)
    await copy.ready(3)
    assert copy.process.lives[0] == copy.tiny.bodies() == [b"1", b"2", b"3"]
    assert copy.applier.digest == digest


async def test_what_is_ordered_while_the_service_is_away_is_applied_when_it_is_back(copy: Copy) -> None:
    copy.run()
    copy.deliver(1)
    await copy.ready(1)
    await copy.process.kill()
    copy.deliver(2, 3)
    await copy.ready(3)
    assert copy.tiny.bodies() == [b"1", b"2", b"3"]


async def test_a_lost_connection_leads_to_one_rebuild(copy: Copy) -> None:
    copy.tiny.answer = misbehave_at(copy, b"2", hang_up)
    copy.run()
    copy.deliver(1, 2, 3)
    await copy.ready(3)
    assert copy.process.restarts == 1
    assert copy.tiny.bodies() == [b"1", b"2", b"3"]


async def test_a_command_that_loses_its_connection_every_time_is_recorded_as_502(copy: Copy) -> None:
    copy.tiny.answer = misbehave_at(copy, b"2", hang_up, times=99)
    copy.run()
    copy.deliver(1, 2, 3)
    await copy.ready(3)
    assert copy.process.restarts == 1
    assert [one.outcome for one in copy.applied if one.index == 2] == [BAD_UPSTREAM]
    assert copy.applied[-1].outcome.status == 200


@pytest.mark.parametrize(
    ("nonsense", "outcome", "restarts"),
    [
        (b"nonsense\r\n\r\n", BAD_UPSTREAM, 1),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nbroken", broken_off(200), 0),
    ],
)
async def test_nonsense_of_a_living_service_is_recorded_as_502(
    copy: Copy, nonsense: bytes, outcome: Outcome, restarts: int
) -> None:
    """On a kept connection it may be the rest of the answer before, so that call is made once more, on its own."""
    copy.tiny.answer = misbehave_at(copy, b"2", raw(nonsense, close=True), times=99)
    copy.run()
    copy.deliver(1, 2, 3)
    await copy.ready(3)
    assert [one.outcome for one in copy.applied if one.index == 2] == [outcome]
    assert copy.process.restarts == restarts


async def test_nobody_waits_behind_an_answer_that_breaks_the_protocol(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else a client who knows how to get one could hold up all others."""

    async def wait_for_a_death_to_show() -> bool:
        await asyncio.Event().wait()
        return True

    monkeypatch.setattr(copy.process, "has_ended", wait_for_a_death_to_show)
    too_large = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % (limits.RESPONSE_BODY_BYTES_MAX + 1)
    copy.tiny.answer = misbehave_at(copy, b"2", raw(too_large))
    copy.run()
    copy.deliver(1, 2, 3)
    await copy.ready(3)
    assert [one.outcome for one in copy.applied if one.index == 2] == [broken_off(200)]
    assert (copy.process.restarts, copy.lane.single_use) == (0, False)


async def test_an_answer_that_broke_off_by_death_is_no_answer(copy: Copy) -> None:
    async def die(_: Request, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nbrok")
        asyncio.get_running_loop().create_task(copy.process.kill())

    copy.tiny.answer = misbehave_at(copy, b"2", die)
    copy.run()
    copy.deliver(1, 2)
    await copy.ready(2)
    assert [one.outcome.status for one in copy.applied if one.index == 2] == [200]


async def test_a_command_that_hangs_in_a_replay_is_named_and_kept(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    copy.deliver(1, 2, 3)
    copy.run()
    await copy.ready(3)
    monkeypatch.setattr(limits, "SERVICE_CALL_SECONDS_MAX", 0.03)
    copy.tiny.answer = misbehave_at(copy, b"2", hang, times=2)
    await copy.process.kill()
    await until(lambda: "to POST /, command 2, which was answered before" in copy.recovery.why_rebuilt)
    await copy.ready(3)
    assert copy.tiny.bodies() == [b"1", b"2", b"3"]


async def test_a_command_that_hangs_the_service_is_set_aside(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SERVICE_CALL_SECONDS_MAX", 1.0)
    copy.tiny.answer = misbehave_at(copy, b"2", hang)
    copy.run()
    copy.deliver(1, 2, 3)
    await copy.ready(3)
    assert copy.process.restarts == 1
    assert copy.tiny.bodies() == [b"1", b"3"]
    assert [(letter.index, letter.cause) for letter in copy.applier.sessions.letters.values()] == [(2, "silent")]


@pytest.mark.parametrize("passing", [False, True])
async def test_a_command_that_waited_behind_others_calls_is_not_set_aside(passing: bool) -> None:
    """Some services do one thing at a time, and a read or a passed call may take long."""
    copy = Copy(call_seconds=1.0)
    copy.tiny.answer = hang
    copy.run()
    await copy.ready()
    copy.recovery.failures.had_other_work_since = lambda since: passing
    if not passing:
        copy.pool.call(b"GET /slow HTTP/1.1\r\nHost: app\r\n\r\n", b"GET", lambda answer: None)
    copy.deliver(1)
    await until(lambda: copy.tiny.bodies())
    copy.tiny.answer = copy.tiny.count
    await copy.ready(1)
    assert copy.process.restarts == 1
    assert copy.tiny.bodies() == [b"1"]
    await copy.close()


async def test_a_command_that_hangs_the_service_is_set_aside_also_on_a_nearly_full_disk(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else it would stop all reads, too."""
    monkeypatch.setattr(limits, "SERVICE_CALL_SECONDS_MAX", 1.0)
    copy.tiny.answer = misbehave_at(copy, b"2", hang)
    copy.run()
    copy.deliver(1, 2, 3)
    copy.ordering.writable = False
    await copy.ready(3)
    assert copy.tiny.bodies() == [b"1", b"3"]


async def test_a_slow_command_that_the_others_have_answered_meanwhile_is_waited_for(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SERVICE_CALL_SECONDS_MAX", 0.3)
    agreement, answered = copy.majority.agreement, asyncio.Event()
    monkeypatch.setattr(agreement, "is_peer_past", lambda index: index <= agreement.agreed or answered.is_set())

    async def dawdle(request: Request, writer: asyncio.StreamWriter) -> None:
        answered.set()
        done_at = asyncio.get_running_loop().time() + 1
        await until(lambda: asyncio.get_running_loop().time() > done_at)
        await copy.tiny.count(request, writer)

    copy.tiny.answer = misbehave_at(copy, b"2", dawdle)
    copy.run()
    copy.deliver(1, 2)
    await copy.ready(2)
    assert copy.process.restarts == 0


async def test_a_command_that_ends_the_service_twice_is_set_aside(copy: Copy) -> None:
    async def die(_: Request, writer: asyncio.StreamWriter) -> None:
        asyncio.get_running_loop().create_task(copy.process.kill())

    copy.tiny.answer = misbehave_at(copy, b"2", die, times=100)
    copy.run()
    copy.deliver(1, 2, 3)
    await copy.ready(3)
    assert copy.process.restarts == 2
    assert {one.index: one.outcome.status for one in copy.applied if one.index <= 3} == {1: 200, 2: 502, 3: 200}
    assert [(letter.index, letter.cause) for letter in copy.applier.sessions.letters.values()] == [(2, "ended")]


async def test_a_command_that_was_at_the_service_when_somebody_killed_it_is_executed(copy: Copy) -> None:
    async def die(_: Request, writer: asyncio.StreamWriter) -> None:
        asyncio.get_running_loop().create_task(copy.process.kill())

    copy.tiny.answer = misbehave_at(copy, b"2", die)
    copy.run()
    copy.deliver(1, 2, 3)
    await copy.ready(3)
    assert copy.process.restarts == 1
    assert copy.tiny.bodies() == [b"1", b"2", b"3"]


async def test_the_service_ends_with_its_recovery(copy: Copy) -> None:
    copy.run()
    await copy.ready()
    await copy.close()
    assert await copy.process.has_ended()


class Undecided(Exception):
    pass


async def test_an_exception_while_catching_up_ends_recovery(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    def raise_undecided(_: Callable[[Slot], None]) -> None:
        raise Undecided

    monkeypatch.setattr(copy.ordering, "read_barrier", raise_undecided)
    copy.run()
    with pytest.raises(Undecided):
        await copy.failed()
    assert await copy.process.has_ended()


# --- several commands at the service ---------------------------------------------------------------------------------


async def test_calls_go_one_by_one_once_a_connection_was_closed_without_an_answer(pipelined: Copy) -> None:
    held = Held()
    first, second = hangs_up_at(b"3"), held.keep

    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        await (second if len(pipelined.process.lives) > 1 else first)(request, writer)

    pipelined.tiny.answer = respond
    pipelined.ordering.log = [batch_of(*(command(n) for n in range(1, 8)))]
    pipelined.run()
    for number in range(1, 8):
        await held.gets(b"%d" % number)
        held.answer_all()
    await pipelined.ready(7)
    assert pipelined.process.restarts == 1
    assert [one.outcome.body for one in pipelined.applied[-7:]] == [b"%d" % n for n in range(1, 8)]


async def test_of_pipelined_commands_only_the_guilty_one_is_recorded_as_502(pipelined: Copy) -> None:
    pipelined.tiny.answer = hangs_up_at(b"3")
    pipelined.ordering.log = [batch_of(*(command(n) for n in range(1, 8)))]
    pipelined.run()
    await pipelined.ready(7)
    assert pipelined.process.restarts == 1
    assert [one.index for one in pipelined.applied if one.outcome == BAD_UPSTREAM] == [3]
    assert pipelined.tiny.bodies() == [b"%d" % n for n in range(1, 8)]


async def test_of_pipelined_commands_only_the_one_that_hangs_is_set_aside() -> None:
    """Its predecessor's answer may be stuck in the service's buffer."""
    copy = Copy(depth=4, call_seconds=1.0)

    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        stuck = request.body == b"2" or copy.applier.in_flight > 1
        await (hang if stuck else echo)(request, writer)

    copy.tiny.answer = respond
    copy.ordering.log = [batch_of(command(1), command(2))]
    copy.run()
    await copy.ready(2)
    assert [(letter.index, letter.cause) for letter in copy.applier.sessions.letters.values()] == [(2, "silent")]
    assert copy.tiny.bodies() == [b"1"]
    await copy.close()


def hangs_up_at(body: bytes) -> Answer:
    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        await (hang_up if request.body == body else echo)(request, writer)

    return answer


# --- what others answered, and signs of life -------------------------------------------------------------------------


async def test_what_failed_at_most_copies_is_not_made_good_later(copy: Copy) -> None:
    """They were ending, or loading, and clients were told so. Whoever fails again does what it did before."""
    digest_of = AnswerDigest()
    answers = SAID_503 * 2 + to_request(command(3).request_id, digest_of(Outcome(200, b"", b"1")))
    copy.majority.agreement.on_message(ReplicaId(2), CODEC.encode(Answers(1, answers, 3, 1, 0, digest_of.kind)))
    copy.run()
    copy.deliver(1, 2, 3)
    await copy.ready(3)
    assert copy.process.restarts == 1
    assert copy.tiny.bodies() == [b"3"]
    assert [one.outcome for one in copy.applied[-3:-1]] == [FAILED_BEFORE] * 2


async def test_a_first_write_that_is_refused_is_believed_soon(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "TICK_SECONDS", 0)  # nothing is missed that is so for a moment
    monkeypatch.setattr(limits, "WARM_UP_SECONDS", 0.96)
    monkeypatch.setattr(limits, "BACKOFF_SECONDS_MIN", 0.06)
    monkeypatch.setattr(limits, "BACKOFF_SECONDS_MAX", 0.96)

    async def refuse(request: Request, writer: asyncio.StreamWriter) -> None:
        writer.write(http(b"closed today", 503))

    copy.tiny.answer = refuse
    copy.run()
    copy.deliver(1)
    await until(lambda: bool(copy.applied))
    await copy.ready(1)
    assert 3 <= copy.process.restarts <= 6, "each start gives it twice the time"


async def test_refusals_far_apart_cost_one_rebuild(copy: Copy) -> None:
    digest_of = AnswerDigest()
    done = {number: digest_of(Outcome(200, b"", b"%d" % (number - number // 3))) for number in range(1, 13)}
    answers = b"".join(to_request(command(at).request_id, done[at]) if at % 3 else SAID_503 for at in done)
    copy.majority.agreement.on_message(ReplicaId(2), CODEC.encode(Answers(1, answers, 12, 1, 0, digest_of.kind)))
    copy.run()
    copy.deliver(*range(1, 13))
    await copy.ready(12)
    assert copy.process.restarts == 1
    assert copy.tiny.bodies() == [b"%d" % number for number in range(1, 13) if number % 3]


async def test_what_failed_everywhere_is_not_made_good_by_one_copy(copy: Copy) -> None:
    """Something that the service needs was away. The others do not hold what this one would do now, and all go on."""
    digest_of = AnswerDigest()
    told = digest_of(Outcome(500, b"", b"")) + digest_of(Outcome(200, b"", b"1"))
    copy.majority.agreement.on_message(ReplicaId(2), CODEC.encode(Answers(1, told, 2, 1, 0, digest_of.kind)))
    copy.run()
    copy.deliver(1, 2)
    await copy.ready(2)
    assert copy.tiny.bodies() == [b"2"]


@pytest.mark.parametrize(("refusals", "executed"), [(1, [b"1"]), (9, [])])
async def test_what_failed_everywhere_is_left_out_only_if_it_is_refused_twice(
    copy: Copy, refusals: int, executed: list[bytes]
) -> None:
    """One refusal may be this copy's own fault. It would lack what the request changed at the others."""

    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        writer.write(http(b"", 409 if copy.process.restarts < refusals else 500))

    copy.tiny.answer = respond
    failed = AnswerDigest()(Outcome(500, b"", b""))
    copy.majority.agreement.on_message(ReplicaId(2), CODEC.encode(Answers(1, failed, 1, 1, 0, AnswerDigest().kind)))
    copy.run()
    copy.deliver(1)
    await copy.ready(1)
    assert (copy.tiny.bodies(), copy.majority.rulings.halting) == (executed, None)


async def test_an_idle_service_without_a_sign_of_life_is_started_anew(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Where all copies hang, no client gets through whose call would show it."""
    monkeypatch.setattr(limits, "SERVICE_BEAT_SECONDS", 0.01)
    monkeypatch.setattr(limits, "SERVICE_SIGN_SECONDS_MAX", 0.05)

    async def hang_in_first_life(request: Request, writer: asyncio.StreamWriter) -> None:
        await (copy.tiny.count if copy.process.restarts else hang)(request, writer)

    copy.tiny.answer = hang_in_first_life
    copy.recovery.failures.heartbeat = Heartbeat(copy.tiny.address, "/ready", lambda: copy.recovery.ready, lambda: 0.0)
    beating = asyncio.create_task(copy.recovery.failures.heartbeat.run())
    copy.run()
    await copy.ready()
    await until(lambda: not copy.recovery.ready)
    await until(lambda: copy.process.restarts)
    await copy.ready()
    beating.cancel()


async def test_a_service_that_is_busy_with_a_read_is_not_started_anew(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SERVICE_BEAT_SECONDS", 0.01)
    monkeypatch.setattr(limits, "SERVICE_SIGN_SECONDS_MAX", 0.05)
    copy.tiny.answer = hang
    heartbeat = copy.recovery.failures.heartbeat = Heartbeat(
        copy.tiny.address, "/ready", lambda: copy.pool.busy, lambda: 0.0
    )
    beating = asyncio.create_task(heartbeat.run())
    copy.run()
    await copy.ready()
    copy.pool.call(b"GET /slow HTTP/1.1\r\nHost: app\r\n\r\n", b"GET", lambda answer: None)
    await until(lambda: len(copy.tiny.got) > 2 * limits.SIGNS_MISSED_HUNG)
    assert (heartbeat.hung, copy.recovery.ready, copy.process.restarts) == (True, False, 0)
    copy.pool.reset()
    await until(lambda: copy.process.restarts)
    beating.cancel()


async def replay_wrongly(copy: Copy, wrong: Callable[[int], bytes]) -> None:
    """Have three commands agreed. From then on the answer to one is wrong, which goes by the number of restarts."""

    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        writer.write(http(b"other" if request.body == wrong(copy.process.restarts) else request.body))

    copy.deliver(1, 2, 3)
    copy.run()
    await copy.ready(3)
    await until(lambda: copy.majority.agreement.confirmed == 3)
    copy.tiny.answer = respond
    await copy.process.kill()


async def test_a_copy_that_differs_somewhere_else_each_time_gives_up(copy: Copy) -> None:
    await replay_wrongly(copy, lambda restarts: (b"2", b"3")[restarts % 2])
    await until(lambda: copy.majority.rulings.halting)


async def test_a_difference_is_forgotten_once_the_copy_is_ready_again(copy: Copy) -> None:
    await replay_wrongly(copy, lambda restarts: b"2" * (restarts % 2))
    await until(lambda: copy.process.restarts == 2 and copy.recovery.ready)
    await copy.process.kill()
    await until(lambda: copy.process.restarts == 4 and copy.recovery.ready)
    assert copy.majority.rulings.halting is None


async def test_a_copy_that_fails_for_a_while_where_others_refused_stops_no_writes(copy: Copy) -> None:
    """Its disk is full, or it is still loading."""

    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        writer.write(http(b"", 500 if copy.process.restarts < 3 else 404))

    copy.tiny.answer = respond
    refused = AnswerDigest()(Outcome(404, b"", b""))
    copy.majority.agreement.on_message(ReplicaId(2), CODEC.encode(Answers(1, refused, 1, 1, 0, AnswerDigest().kind)))
    copy.run()
    copy.deliver(1)
    await copy.ready(1)
    assert (copy.process.restarts, copy.majority.rulings.halting) == (3, None)


async def test_who_fails_where_others_do_not_gives_up_in_the_end(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    """It may be loading; but what the service needs for an old command may also be gone."""
    monkeypatch.setattr(limits, "LOADING_SECONDS_MAX", 0.5)
    copy.tiny.answer = raw(http(b"gone", 500))
    right = AnswerDigest()(Outcome(201, b"", b"ok"))
    copy.majority.agreement.on_message(ReplicaId(2), CODEC.encode(Answers(1, right, 1, 1, 0, AnswerDigest().kind)))
    copy.run()
    copy.deliver(1)
    await until(lambda: copy.majority.rulings.halting)
    assert not copy.recovery.ready, "clients were told that it was done"
    copy.majority.rulings.tell(Resume(1))
    await copy.ready(1)


async def test_what_is_ordered_while_the_service_loads_was_not_answered_before_a_power_cut(copy: Copy) -> None:
    """Else this copy could not report such a command, and only an operator could set it aside."""
    copy.majority.agreement._ledger.forgotten_until = None
    copy.process.start_fresh = lambda *_, **__: asyncio.Event().wait()  # type: ignore[method-assign,assignment]
    copy.deliver(1)
    copy.run()
    await until(lambda: copy.majority.agreement.forgotten_until == 1, 5)


async def test_a_copy_that_has_heard_no_other_clock_does_not_move_the_agreed_time(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its own may be fast, as after a boot, and the agreed time never goes back."""
    beats: list[bytes] = []
    with monkeypatch.context() as patch:
        patch.setattr(Voters, "most_were_heard", False)
        patch.setattr(copy.majority.agreement, "on_message", lambda sender, payload: beats.append(payload))
        copy.run()
        assert copy.majority.rulings.tell(Resume(1, force=False))
        await until(lambda: copy.applier.applied == 1 and len(beats) > 8)
        assert (copy.recovery.ready, copy.applier.time_ms) == (False, 0)
    await copy.ready()
