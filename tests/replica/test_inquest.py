"""The inquest: the one command that a service does not outlive is named, and none is when something else ends it."""

import asyncio
import math
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from tests.replica import copies
from tests.replica.alone import Copy
from tests.replica.parts import WORLD, Answer, Request, call, hang, http, until

from outlive import limits
from outlive.replica.failures import READS_HINT
from outlive.replica.halts import Ruling
from outlive.replica.inquest import SEARCHING, Inquest
from outlive.replica.notes import Report, SetAside
from outlive.replica.peers import CODEC, Answers
from outlive.replica.reads import Read, Reads
from outlive.types import Outcome, ReadMode, ReplicaId

ENDING: set[asyncio.Task[None]] = set()
LIVES = 12
"""Enough for an inquest to begin, to come to a single command, and to try that."""


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SWEEP_SECONDS", 0.005)
    monkeypatch.setattr(limits, "TICK_SECONDS", 0.005)
    monkeypatch.setattr(limits, "REST_SECONDS", 0.2)


@pytest.fixture
async def copy() -> AsyncIterator[Copy]:
    copy = Copy()
    yield copy
    await copy.close()


def ends_later(copy: Copy, guilty: bytes, seconds: float) -> Answer:
    """Answer like a good service, which ends some time after it was given `guilty`."""

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        await copy.tiny.count(request, writer)
        if request.body == guilty:
            end_later(copy, seconds)

    return answer


def end_later(copy: Copy | copies.Copy, seconds: float) -> None:
    """End the service of this life in so many seconds, if that has not happened by then."""
    life = len(copy.process.lives)

    def end() -> None:
        if len(copy.process.lives) == life:
            ENDING.add(task := asyncio.create_task(copy.process.end()))
            task.add_done_callback(ENDING.discard)

    asyncio.get_running_loop().call_later(seconds, end)


async def begins(copy: Copy, life: int) -> None:
    """Return once the service was started so often."""
    await until(lambda: len(copy.process.lives) >= life)


@pytest.mark.parametrize("seconds", [0.0, 0.03, 0.1])
async def test_a_command_that_ends_the_service_later_is_named_and_can_be_undone(copy: Copy, seconds: float) -> None:
    """Others have been answered by then."""
    copy.tiny.answer = ends_later(copy, b"7", seconds)
    copy.deliver(*range(1, 31))
    copy.run()
    await until(lambda: SEARCHING in copy.recovery.why_rebuilt, 60)
    await until(lambda: copy.majority.rulings.fatal, 60)
    fatal = copy.majority.rulings.fatal
    assert fatal is not None
    assert (fatal.index, fatal.cause, fatal.body) == (7, "ends later", b"7")
    copy.majority.rulings.tell(SetAside(7, has_retrial=True))
    await copy.ready(30)
    assert copy.tiny.bodies() == [b"%d" % number for number in range(1, 31) if number != 7]
    assert copy.majority.rulings.fatal is None


async def test_it_is_named_though_all_that_follows_is_set_aside(copy: Copy) -> None:
    """The search would end at such a command as if an operator had dropped it, and begin again after each end."""
    copy.tiny.answer = ends_later(copy, b"2", 0.03)
    copy.deliver(1, 2, 3, 4)
    copy.majority.rulings.halts.begin(3, Ruling(3, "differs"))
    copy.majority.ahead.on_begin = lambda: None  # or the halt is forgotten, since no note stands for it
    copy.run()
    await until(lambda: copy.majority.rulings.fatal, 20)
    fatal = copy.majority.rulings.fatal
    assert fatal is not None
    assert fatal.index == 2


async def test_a_ruling_on_another_command_cuts_no_rest_short(copy: Copy) -> None:
    """The commands before it would be cleared untested."""
    inquest, loop = Inquest(copy.applier, copy.pool), asyncio.get_running_loop()
    copy.deliver(1, 2, 3, 4)
    copy.run()
    await copy.ready(4)
    inquest._last, began_at = 4, loop.time()
    copy.majority.rulings.halts.begin(4, Ruling(4, "differs"))
    await inquest._rest(2, limits.REST_SECONDS)
    assert loop.time() - began_at >= limits.REST_SECONDS


async def test_a_rest_begins_with_the_answer(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    loop, answered_at = asyncio.get_running_loop(), list[float]()

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        answered_at.append(loop.time())
        writer.write(http(b""))

    copy.tiny.answer = answer
    copy.run()
    await copy.ready(0)
    monkeypatch.setattr(limits, "SWEEP_SECONDS", 0.1)
    loop.call_later(0.19, copy.deliver, 1)
    await Inquest(copy.applier, copy.pool)._rest(1, 0.15)
    assert loop.time() - answered_at[0] >= 0.15


async def test_a_service_that_ended_before_its_replay_has_no_command_blamed(copy: Copy) -> None:
    """With one peer's report, this copy's would set the command aside untried."""
    copy.deliver(1)
    copy.majority.rulings.tell(Report(1, ReplicaId(2), b"", "ended", {}, copy.majority.agreement.kind))
    copy.recovery._rebuilds.pause = 60
    copy.run()
    await until(lambda: copy.process.lives and not copy.recovery.starter._choosing)
    copy.recovery._rebuilds.pause = 0
    await copy.process.kill()
    await until(lambda: copy.applier.applied)
    assert copy.tiny.bodies() == [b"1"]


async def test_a_copy_that_differs_is_not_ready_while_it_tries_later_commands(copy: Copy) -> None:
    """It succeeds where peers got a 500, and its rebuild waits until it has seen what else that changes."""

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"1":
            writer.write(http(b""))

    copy.tiny.answer, agreement = answer, copy.majority.agreement
    copy.run()
    await copy.ready(0)
    with pytest.MonkeyPatch.context() as patient:
        patient.setattr(limits, "STALL_SECONDS_MAX", 600)
        patient.setattr(limits, "BEHIND_SECONDS_MAX", 600)
        copy.deliver(1, 2)
        digests = b"".join(copy.majority.digest_of(Outcome(status, b"", b"")) for status in (500, 200))
        agreement.on_message(ReplicaId(2), CODEC.encode(Answers(1, digests, 2, 1, WORLD.now_ms(), agreement.kind)))
        await until(lambda: not copy.recovery.ready)
    assert (agreement.differs, copy.recovery.state) == (True, "lagging")


async def test_a_service_that_got_the_request_for_nothing_never_serves(copy: Copy) -> None:
    """A handler may take it for a write, which no other copy has."""
    probed: list[int] = []
    ends = ends_later(copy, b"1", 0.03)

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("GET"):
            probed.append(len(copy.process.lives))
            copy.majority.rulings.tell(SetAside(1, has_retrial=True))
        await ends(request, writer)

    copy.tiny.answer = answer
    copy.deliver(1)
    copy.run()
    await until(lambda: probed, 60)
    await copy.ready(2)
    assert len(copy.process.lives) > probed[-1]


@pytest.mark.parametrize(("method", "answers"), [("GET", False), ("OPTIONS", True)])
async def test_a_command_is_named_though_one_dummy_ends_the_service_too(copy: Copy, method: str, answers: bool) -> None:
    ends = ends_later(copy, b"1", 0.03)

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if is_fatal := request.line.startswith(method):
            end_later(copy, 0)
        if answers or not is_fatal:
            await ends(request, writer)

    copy.tiny.answer = answer
    copy.deliver(1)
    copy.run()
    await until(lambda: copy.majority.rulings.fatal, 30)


async def test_no_command_follows_the_request_for_nothing(copy: Copy) -> None:
    """A service that takes it for a write would answer otherwise, and all writes would be refused for that."""

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        writer.write(http(b"%d" % len(copy.tiny.got)))
        if request.body and len(copy.process.lives) <= 3:
            end_later(copy, 0.05)

    copy.tiny.answer = answer
    copy.deliver(1)
    copy.run()
    await begins(copy, 4)
    await until(lambda: copy.recovery.ready or copy.majority.rulings.halting)
    assert copy.majority.rulings.halting is None
    assert len(copy.process.lives) == 5


async def test_a_contract_service_gets_no_request_for_nothing() -> None:
    """It would keep what a handler makes of it."""
    copy, methods = Copy("contract"), set[str]()

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        methods.add(request.line.split()[0])
        writer.write(http(b'{"index": 0}'))
        if request.body:
            end_later(copy, 0.03)

    copy.tiny.answer = answer
    copy.deliver(1)
    copy.run()
    try:
        await until(lambda: copy.majority.rulings.fatal, 60)
        assert methods == {"GET", "POST"}
    finally:
        await copy.close()


@pytest.mark.parametrize("only_restored", [True, False])
async def test_an_earlier_start_is_tried_before_a_command_is_blamed(tmp_path: Path, only_restored: bool) -> None:
    """The operator would be told to undo an acknowledged write, where a faulty restore is the cause."""
    copy, restored = copies.Copy(1, tmp_path, copies.Mesh(), replicas=1), set[int]()
    copy.store.proven_slot = 0

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        await copy.keeper.serve(request, writer)
        life = len(copy.process.lives)
        if request.line.startswith("PUT"):
            restored.add(life)
        elif request.body == b"11" and (life in restored if only_restored else life > 1):
            end_later(copy, 0.03)

    copy.keeper.answer = answer
    copy.run()
    try:
        await copy.ready()
        copy.deliver(*range(1, 12))
        await copy.has_snapshot(10)
        await copy.ready(11)
        await copy.process.kill()
        await until(lambda: copy.majority.rulings.fatal or (len(copy.process.lives) > 4 and copy.recovery.ready), 60)
        assert (copy.majority.rulings.fatal is None) == bool(copy.restorer.failure) == only_restored
    finally:
        await copy.close()


async def test_a_command_is_named_after_which_the_service_ends_in_good_order(copy: Copy) -> None:
    """It stops listening first, so the next command is refused before the end shows."""

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        guilty = request.body == b"2"
        if guilty:
            copy.tiny.stop_listening()
            end_later(copy, 0.05)
        writer.write(http(b"", 200, b"Connection: close\r\n" * guilty))

    copy.tiny.answer = answer
    copy.deliver(1, 2, 3)
    copy.run()
    await until(lambda: copy.majority.rulings.fatal, 60)
    fatal = copy.majority.rulings.fatal
    assert fatal is not None
    assert (fatal.index, fatal.cause) == (2, "ends later")


async def test_passed_calls_are_refused_while_the_service_rests(copy: Copy) -> None:
    """One that ends the service once a write is in would have that write blamed."""
    copy.tiny.answer = ends_later(copy, b"1", 0.03)
    copy.deliver(1)
    copy.run()
    await begins(copy, 3)
    await until(lambda: copy.applier.running)
    assert copy.applier.is_trying
    copy.majority.rulings.tell(SetAside(1, has_retrial=True))
    await copy.ready(2)
    assert not copy.applier.is_trying


async def test_whoever_kills_the_service_as_soon_as_it_is_up_has_no_command_blamed(copy: Copy) -> None:
    """As a read does that its clients send again and again."""
    copy.deliver(1, 2, 3)
    copy.run()
    for _ in range(LIVES):
        await copy.ready(3)
        await copy.process.kill()
        await until(lambda: not copy.recovery.ready)
        assert copy.majority.rulings.fatal is None
    await copy.ready(3)


@pytest.mark.parametrize("seconds", [0.05, 0.3, 0.7])
async def test_a_service_that_ends_by_itself_after_each_start_has_no_command_blamed(copy: Copy, seconds: float) -> None:
    copy.deliver(1, 2, 3)
    copy.run()
    for life in range(1, LIVES):
        await begins(copy, life)
        end_later(copy, seconds)
        assert copy.majority.rulings.fatal is None


async def test_a_service_that_ends_while_it_rests_is_sent_nothing_more(copy: Copy) -> None:
    """The next command would count as interrupted, though the service never got it."""
    copy.deliver(1)
    copy.run()
    for life in (1, 2, 3):
        await begins(copy, life)
        await until(lambda: copy.applier.applied == 1 and copy.applier.running)
        await copy.process.kill()
    await until(lambda: len(copy.process.lives) == 4 and copy.applier.running)
    executions = copy.applier.executions
    await copy.process.kill()
    await begins(copy, 5)
    await copy.ready(1)
    assert copy.applier.executions == executions + 1


@pytest.mark.parametrize(("counted", "seconds"), [(("",), 0.0), (("GET", "POST"), 0.03)])
async def test_a_service_that_ends_after_so_many_requests_has_no_command_blamed(
    copy: Copy, counted: tuple[str, ...], seconds: float
) -> None:
    """As gunicorn's workers do with --max-requests. A handler in Go never sees `OPTIONS *`."""

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        await copy.tiny.count(request, writer)
        if sum(one.line.startswith(counted) for one in copy.tiny.got) == 5:
            end_later(copy, seconds)

    copy.tiny.answer = answer
    copy.deliver(*range(1, 9))
    copy.run()
    for life in range(1, LIVES):
        await begins(copy, life)
        assert copy.majority.rulings.fatal is None


@pytest.mark.parametrize(("status", "fault"), [(503, "hangs"), (503, "ends"), (500, "hangs")])
@pytest.mark.parametrize(("times", "executed"), [(1, [b"1", b"2", b"3"]), (99, [b"1", b"3"])])
async def test_a_command_that_had_failed_is_left_out_if_a_replay_twice_gets_no_answer(
    status: int, fault: str, times: int, executed: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The service did not get as far as its fault at first. Once may be a kill."""
    if status != 503:  # only that one gets no more time in a replay
        monkeypatch.setattr(limits, "ANSWERED_CALL_FACTOR", 1)
    copy = Copy(call_seconds=1.0)

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"2" and 1 < len(copy.process.lives) <= 1 + times:
            if fault == "ends":
                end_later(copy, 0)
            await hang(request, writer)
        else:
            writer.write(http(b"", status if request.body == b"2" else 200))

    copy.tiny.answer = answer
    copy.deliver(1, 2, 3)
    copy.run()
    try:
        await copy.ready(3)
        await copy.process.kill()
        await until(lambda: len(copy.process.lives) > 2 and copy.recovery.ready)
        assert copy.tiny.bodies() == executed
    finally:
        await copy.close()


async def test_a_contract_service_that_goes_on_from_its_own_state_has_it_left_out_too() -> None:
    copy, stored = Copy("contract", call_seconds=0.3), [0]

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"2":
            if len(copy.process.lives) > 1:
                await hang(request, writer)
            else:
                writer.write(http(b"", 503))
            return
        if request.body:
            stored[0] = int(request.fields["log-index"])
        writer.write(http(b"" if request.body else b'{"index": %d}' % stored[0]))

    copy.tiny.answer = answer
    copy.recovery.starter.can_be_emptied = lambda: True  # else it is spared the command without a try
    copy.deliver(1, 2, 3)
    copy.run()
    try:
        await copy.ready(3)
        stored[0] = 0  # it has lost its state, and then keeps it again
        await copy.process.kill()
        await until(lambda: len(copy.process.lives) > 2 and copy.recovery.ready)
        assert (stored, copy.majority.first_left_out) == ([3], 2)
    finally:
        await copy.close()


async def test_streams_do_not_keep_a_hanging_command_that_got_503_from_being_left_out() -> None:
    """Their clients come back at each start, and the service's silence could be their doing."""
    copy = Copy(call_seconds=1.0)
    streamed_at = -math.inf

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        nonlocal streamed_at
        if request.body == b"1" and len(copy.process.lives) > 1:
            if not copy.applier.is_trying:
                streamed_at = asyncio.get_running_loop().time()
            await hang(request, writer)
        else:
            writer.write(http(b"", 503 if request.body == b"1" else 200))

    copy.tiny.answer, copy.majority.loading.says_when_loaded = answer, True
    copy.recovery.failures.had_other_work_since = lambda time: streamed_at > time
    copy.deliver(1, 2)
    copy.run()
    try:
        await copy.ready(2)
        await copy.process.kill()
        await until(lambda: "POST /" in copy.recovery.why_rebuilt)
        await until(lambda: copy.recovery.ready)
        assert copy.tiny.bodies() == [b"2"]
        assert not copy.applier.is_trying
    finally:
        await copy.close()


@pytest.mark.parametrize("busy", [500, 503])
async def test_a_failure_that_came_of_one_before_it_is_not_left_out_with_that(copy: Copy, busy: int) -> None:
    """The third changes something, and fails for want of the second. It has to do so again."""

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        is_busy = request.body == b"2" and len(copy.process.lives) == 1
        lacks = request.body == b"3" and (len(copy.process.lives) == 1 or b"2" not in copy.tiny.bodies())
        writer.write(http(b"", busy if is_busy else 500 if lacks else 200))

    copy.tiny.answer = answer
    copy.deliver(1, 2, 3, 4)
    copy.run()
    await copy.ready(4)
    await copy.process.kill()
    await until(lambda: len(copy.process.lives) > 2 and copy.recovery.ready)
    assert copy.tiny.bodies() == [b"1", b"3", b"4"]


async def test_two_accidents_at_a_command_that_got_500_do_not_add_up(copy: Copy) -> None:
    """It changes something before it fails, and did so again in between."""

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        failure = 409 if len(copy.process.lives) in (2, 4) else 500
        writer.write(http(b"", failure if request.body == b"2" else 200))

    copy.tiny.answer = answer
    copy.deliver(1, 2, 3)
    copy.run()
    await copy.ready(3)
    for life in (3, 5):
        await copy.process.kill()
        await begins(copy, life)
        await copy.ready(3)
    assert copy.tiny.bodies() == [b"1", b"2", b"3"]


async def test_in_a_pipeline_only_the_command_that_hangs_is_left_out() -> None:
    """The answer before it is held up too, as by a service that writes its answers together."""
    copy = Copy(depth=4, call_seconds=1.0)

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        is_with_the_hanging_one = request.body in (b"2", b"3") and copy.applier.last_sent >= 3
        if is_with_the_hanging_one and len(copy.process.lives) > 1:
            await hang(request, writer)
        else:
            writer.write(http(b"", 200 if request.body == b"1" else 503))

    copy.tiny.answer = answer
    copy.deliver(1)
    copy.run()
    try:
        await copy.ready(1)
        copy.majority.loading.says_when_loaded = True
        copy.deliver(2, 3)
        await copy.ready(3)
        await copy.process.kill()
        await until(lambda: len(copy.process.lives) > 2 and copy.recovery.ready, 60)
        assert copy.tiny.bodies() == [b"1", b"2"]
    finally:
        await copy.close()


async def test_a_read_that_hangs_the_service_is_named(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    """The write behind it is innocent, and a peer has answered that."""
    reads = Reads(copy.ordering, copy.applier, copy.pool, copy.pool, exclusive=False)
    copy.deliver(1)
    copy.run()
    await copy.ready(1)
    monkeypatch.setattr(limits, "SERVICE_CALL_SECONDS_MAX", 2.0)
    monkeypatch.setattr(limits, "ANSWERED_CALL_FACTOR", 2)
    copy.tiny.answer = hang
    await copy.process.kill()
    await until(lambda: len(copy.process.lives) > 1 and copy.applier.in_flight)
    with capture_logs() as logs:
        reads.take(Read(call(method=b"GET"), ReadMode.STALE, 0, math.inf, lambda reply: None))
        await until(lambda: READS_HINT in copy.recovery.why_rebuilt)
    assert [one["request"] for one in logs if one["event"] == "a read got no answer"] == ["GET /"]


async def test_a_read_that_ends_the_service_is_named(copy: Copy) -> None:
    reads = Reads(copy.ordering, copy.applier, copy.pool, copy.pool, exclusive=False)
    copy.run()
    await copy.ready(0)

    async def end(request: Request, writer: asyncio.StreamWriter) -> None:
        end_later(copy, 0)
        await hang(request, writer)

    copy.tiny.answer = end
    with capture_logs() as logs:
        reads.take(Read(call(method=b"GET"), ReadMode.STALE, 0, math.inf, lambda reply: None))
        await begins(copy, 2)
    assert [one["request"] for one in logs if one["event"] == "a read got no answer"] == ["GET /"]


async def test_a_hang_is_told_for_a_sample_read_may_have_caused_it() -> None:
    copy, told = Copy(call_seconds=0.2), list[str]()
    copy.tiny.answer, copy.recovery.failures.on_service_failed = hang, lambda: told.append("failed")
    copy.deliver(1)
    copy.run()
    try:
        await until(lambda: told)
    finally:
        await copy.close()


async def test_a_slow_command_is_not_named_for_the_timer_of_an_earlier_one(copy: Copy) -> None:
    """That timer outlasts the usual rests, and then always fires while the slow one is executed."""
    with_timer = ends_later(copy, b"1", 1.1)

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"2":
            asyncio.get_running_loop().call_later(1, writer.write, http(b""))
        else:
            await with_timer(request, writer)

    copy.tiny.answer = answer
    copy.deliver(1, 2)
    with capture_logs() as said:
        copy.run()
        await until(lambda: copy.majority.rulings.fatal or any("by itself" in one["event"] for one in said), 30)
    assert copy.majority.rulings.fatal is None


async def test_a_read_that_was_given_up_is_not_forgotten_over_a_later_answer(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It may hold a lock that only some commands take. So the one that hangs is tried alone."""
    monkeypatch.setattr(limits, "SERVICE_CALL_SECONDS_MAX", 0.5)
    copy.run()
    await copy.ready(0)
    copy.pool.gave_up_at = asyncio.get_running_loop().time()
    copy.deliver(1)
    await copy.ready(1)
    copy.tiny.answer = hang
    copy.deliver(2)
    await until(lambda: copy.recovery.why_rebuilt)
    copy.tiny.answer = copy.tiny.count
    await copy.ready(2)
    assert copy.tiny.bodies() == [b"1", b"2"]


async def test_commands_that_were_cut_short_together_go_one_by_one() -> None:
    """Node sends no answer before it has executed all that came with it."""
    copy = Copy(depth=16)

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if copy.applier.in_flight > 1 or request.body == b"8":
            end_later(copy, 0)
        else:
            await copy.tiny.count(request, writer)

    copy.tiny.answer = answer
    copy.deliver(*range(1, 9))
    copy.run()
    try:
        await until(lambda: copy.applier.applied >= 7)
        assert len(copy.process.lives) <= 3
    finally:
        await copy.close()
