"""State `contract`: a service that keeps its own state, and tells how far it got."""

import asyncio
import math
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest
from tests.replica import copies
from tests.replica.alone import Copy
from tests.replica.parts import (
    Answer,
    Request,
    batch_of,
    call,
    command,
    echo,
    hang,
    http,
    raw,
    until,
)

from outlive import limits
from outlive.errors import LogsDiffer, Misuse
from outlive.replica.answers import UNKNOWN, AnswerDigest, WrongAnswer, to_request
from outlive.replica.apply import OUTCOME_FORGOTTEN, Applied
from outlive.replica.halts import Ruling
from outlive.replica.heartbeat import Heartbeat
from outlive.replica.majority import Trouble
from outlive.replica.notes import Report, Resume, SetAside, Unrepeatable
from outlive.replica.reads import Read, Reads
from outlive.replica.starter import StateMode
from outlive.replica.wrong_mark import HALF_BUILT
from outlive.types import NOOP, Outcome, ReadMode, ReplicaId


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SWEEP_SECONDS", "TICK_SECONDS", "BACKOFF_SECONDS_MIN", "SERVICE_WATCH_SECONDS"):
        monkeypatch.setattr(limits, name, 0.01)


@pytest.fixture
async def contract() -> AsyncIterator[Copy]:
    copy = Copy("contract")
    yield copy
    await copy.close()


def saves_its_index(copy: Copy, told: Callable[[int], int] = lambda index: index, first: int = 0) -> Answer:
    """A service that keeps the index of its last delivery through every death (K8ShMiR's contract)."""
    saved = [first]

    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("GET /last-index"):
            is_allowed = request.fields["host"].startswith("127.0.0.1:")  # as by Django's ALLOWED_HOSTS
            writer.write(http(b'{"index": %d}' % told(saved[0]), 200 if is_allowed else 400))
            return
        saved[0] = int(request.fields["log-index"])
        await echo(request, writer)

    return respond


async def test_a_command_that_ends_a_contract_service_is_set_aside(contract: Copy) -> None:
    """It says itself that it has not executed it."""
    keeps = saves_its_index(contract)

    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"2":
            asyncio.get_running_loop().create_task(contract.process.kill())
        else:
            await keeps(request, writer)

    contract.tiny.answer = respond
    contract.run()
    contract.deliver(1, 2, 3)
    await contract.ready(3)
    assert [(letter.index, letter.cause) for letter in contract.applier.sessions.letters.values()] == [(2, "ended")]
    assert contract.process.restarts == 2


async def test_a_fatal_command_is_reported_also_if_the_service_tells_less_than_its_snapshot(tmp_path: Path) -> None:
    """It stores no index for a 503, and none for a note. So each start is a restore."""
    copy = copies.Copy(1, tmp_path, copies.Mesh(), mode="contract", depth=1)

    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"11":
            asyncio.get_running_loop().create_task(copy.process.kill())
        elif request.line.startswith("GET /last-index"):
            writer.write(http(b'{"index": 9}' if copy.applier.applied else b'{"index": 0}'))
        else:
            await copy.keeper.serve(request, writer)

    copy.keeper.answer = respond
    copy.run()
    try:
        copy.deliver(*range(1, 11))
        await copy.has_snapshot(10)
        copy.ordering.trim(copy.ordering.base_at(10))
        copy.deliver(11, 12)
        await until(lambda: copy.majority.rulings.reported(11).get(copy.me) == b"")
        await until(lambda: copy.recovery.state == "replaying")
    finally:
        await copy.close()
    assert copy.keeper.puts, "it was restored, and did not go on from its own state"


@pytest.mark.parametrize("mode", ["volatile", "contract"])
async def test_a_log_that_begins_with_a_snapshot_is_of_no_use_without_a_driver(mode: StateMode) -> None:
    copy = Copy(mode)
    copy.tiny.answer = saves_its_index(copy)
    copy.deliver(1, 2, 3)
    copy.ordering.trim(copy.ordering.base_at(2))
    copy.run()
    with pytest.raises(Misuse, match=r"the log begins after command 2, .* - set snapshot\.driver"):
        await copy.failed()
    await copy.close()


async def test_a_service_that_becomes_contract_does_not_keep_the_files_of_before(contract: Copy) -> None:
    """It has stored no index with them, so it would be given every write again."""
    before = Copy("volatile")
    before.run()
    before.deliver(1)
    await before.ready(1)
    await before.close()
    contract.majority.wrong.set(before.majority.wrong.at)  # as it is read from the disk
    emptied = asyncio.Event()
    contract.tiny.answer, contract.process.forget = saves_its_index(contract), emptied.set
    contract.run()
    contract.deliver(1)
    await contract.ready(1)
    assert emptied.is_set()


async def test_a_contract_service_that_differs_does_not_serve(contract: Copy) -> None:
    """It starts with what it holds, and no snapshot can take the place of that."""
    contract.tiny.answer = saves_its_index(contract)
    contract.run()
    contract.deliver(1, 2)
    await contract.ready(2)
    right = AnswerDigest()(Outcome(200, b"", b"another"))
    contract.majority.agreement._found_wrong(WrongAnswer(2, AnswerDigest()(Outcome(200, b"", b"2")), right))
    await until(lambda: contract.process.restarts > 1)
    assert not contract.recovery.ready


async def test_a_contract_service_found_to_differ_while_it_was_away_does_not_serve(contract: Copy) -> None:
    """It brings its state back, and with it what the others have not."""
    contract.tiny.answer = saves_its_index(contract)
    contract.run()
    contract.deliver(1, 2)
    await contract.ready(2)
    end = contract.process.end

    async def told_meanwhile() -> None:
        contract.majority.on_rebuild(Trouble(2, "the body", blame="copy"))
        await end()

    contract.process.end = told_meanwhile  # type: ignore[method-assign]
    await contract.process.kill()
    await until(lambda: contract.process.restarts > 1)
    assert not contract.recovery.ready


async def test_a_service_that_stores_commands_and_ends_is_not_made_to_wait_ever_longer(contract: Copy) -> None:
    """It gets further with each start. A replay of a few such commands would keep all copies down for minutes."""
    stored = [0]

    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        stored[0] = int(request.fields.get("log-index", stored[0]))
        if request.body in (b"", b"4"):
            writer.write(http(b'{"index": %d}' % stored[0]))

    contract.tiny.answer = respond
    contract.majority.agreement._skip(3)  # as in a replay
    contract.deliver(1, 2, 3, 4)
    contract.run()
    for index in (1, 2, 3):
        await until(lambda index=index: stored[0] == index)  # type: ignore[misc]
        await contract.process.kill()
    await contract.ready(4)
    assert contract.process.backoff_resets == 3


def hear_of_an_answer(copy: Copy) -> None:
    agreement, copy.recovery.starter.can_be_emptied = copy.majority.agreement, lambda: True
    agreement.is_peer_past = lambda index: True  # type: ignore[method-assign]  # there is no peer here
    agreement.peers_answers = lambda index: [AnswerDigest()(Outcome(200, b"", b"2"))]  # type: ignore[method-assign]


@pytest.mark.parametrize(("a_peer_answered", "can_be_emptied"), [(True, True), (False, True), (True, False)])
async def test_a_command_that_always_hangs_once_it_is_stored_holds_nothing_up(
    a_peer_answered: bool, can_be_emptied: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "ANSWERED_CALL_FACTOR", 1)
    monkeypatch.setattr(limits, "REST_SECONDS", 0.01)
    contract, index = Copy("contract", call_seconds=0.5), [0]
    if a_peer_answered:
        hear_of_an_answer(contract)
    contract.recovery.starter.can_be_emptied = lambda: can_be_emptied

    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        index[0] = int(request.fields.get("log-index", index[0]))
        if request.body != b"2":
            writer.write(http(b'{"index": %d}' % index[0]))

    contract.tiny.answer, contract.process.forget = respond, lambda: index.__setitem__(0, 0)
    contract.run()
    contract.deliver(1, 2, 3)
    await contract.ready(3)
    assert [*contract.applier.sessions.letters] == ([2] if a_peer_answered and can_be_emptied else [])
    await contract.close()


@pytest.mark.parametrize(("stores_index", "hangs"), [(True, False), (False, False), (True, True)])
async def test_a_contract_service_that_drops_a_call_is_not_taken_to_have_done_it(
    stores_index: bool, hangs: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its handler fails once. The server closes the connection for that, or says nothing."""
    monkeypatch.setattr(limits, "ANSWERED_CALL_FACTOR", 1)
    contract = Copy("contract", call_seconds=0.5)
    hear_of_an_answer(contract)
    kept: list[bytes] = []
    index, faults = [0], [b"2"]

    def empty() -> None:
        kept.clear()
        index[0] = 0

    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("GET /last-index"):
            writer.write(http(b'{"index": %d}' % index[0]))
        elif request.body in faults:
            faults.clear()
            index[0] += stores_index
            if not hangs:
                writer.close()
        else:
            index[0] = int(request.fields["log-index"])
            kept.append(request.body)
            await echo(request, writer)

    contract.tiny.answer, contract.process.forget = respond, empty
    contract.run()
    contract.deliver(1, 2, 3)
    await contract.ready(3)
    assert kept == [b"1", b"2", b"3"]
    assert contract.tiny.bodies() == (kept if stores_index else kept[1:]), "it begins anew only if it has to"
    await contract.close()


async def test_nor_is_one_that_the_heartbeat_ends_while_it_has_a_call() -> None:
    contract = Copy("contract")
    hear_of_an_answer(contract)
    heartbeat = contract.recovery.failures.heartbeat = Heartbeat(contract.tiny.address, "", lambda: False, lambda: 0.0)
    index = [0]

    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("GET /last-index"):
            writer.write(http(b'{"index": %d}' % index[0]))
            return
        index[0] = int(request.fields["log-index"])
        if request.body == b"2" and not contract.process.restarts:
            heartbeat._missed = limits.SIGNS_MISSED_HUNG
        else:
            await echo(request, writer)

    contract.tiny.answer, contract.process.forget = respond, lambda: index.__setitem__(0, 0)
    contract.run()
    contract.deliver(1, 2, 3)
    await contract.ready(3)
    assert contract.tiny.bodies() == [b"1", b"2", b"3"]
    await contract.close()


async def test_a_contract_service_goes_on_after_its_own_last_index(contract: Copy) -> None:
    contract.tiny.answer = saves_its_index(contract)
    contract.run()
    contract.deliver(1, 2, 3)
    await contract.ready(3)
    await contract.process.kill()
    contract.deliver(4)
    await contract.ready(4)
    assert contract.process.lives[0] == [b"1", b"2", b"3"]
    assert contract.tiny.bodies() == [b"4"]


@pytest.mark.parametrize(("last", "serves"), [(1, True), (3, False)])
async def test_a_contract_service_that_may_hold_what_was_set_aside_does_not_serve(
    contract: Copy, last: int, serves: bool
) -> None:
    """The power went before this replica's own word reached the disk: it can't tell whether it executed the second."""
    contract.tiny.answer = saves_its_index(contract, first=last)
    contract.deliver(1, 2, 3)
    contract.majority.rulings.tell(SetAside(2, has_retrial=True))
    contract.run()
    if serves:
        await contract.ready(4)
        assert contract.tiny.bodies() == [b"3"]
    else:
        await until(lambda: contract.process.restarts > 1)
        assert not contract.recovery.ready


@pytest.mark.parametrize("excused", [False, True])
async def test_a_contract_service_does_not_keep_what_it_answered_in_an_earlier_life_and_is_set_aside(
    contract: Copy, excused: bool
) -> None:
    """It is not its last command, and the ledger knows all of them."""
    contract.tiny.answer = saves_its_index(contract, first=3)

    def forget() -> None:
        contract.tiny.answer = saves_its_index(contract)

    contract.process.forget = forget
    contract.deliver(1, 2, 3)
    agreement = contract.majority.agreement
    for index in (1, 2, 3):
        answer = AnswerDigest()(Outcome(200, b"", b"%d" % index))
        agreement._ledger.put(index, UNKNOWN if excused else to_request(command(index).request_id, answer))
    contract.majority.recalled.until = agreement.agreed = 3
    contract.majority.rulings.tell(SetAside(2, has_retrial=True))
    contract.run()
    await contract.ready(4)
    assert contract.tiny.bodies() == [b"1", b"3"]


async def test_a_contract_service_does_not_keep_what_is_set_aside_while_the_log_is_passed_over(contract: Copy) -> None:
    last = 3 * limits.DELIVERY_SLOTS_MAX
    contract.tiny.answer = saves_its_index(contract, first=last)

    def forget() -> None:
        contract.tiny.answer = saves_its_index(contract)

    def rule_early(applied: Applied) -> None:
        if applied.index == 1 and applied.outcome == OUTCOME_FORGOTTEN:
            contract.majority.rulings.tell(Report(last, ReplicaId(1), b"", "ended", {}, b""))

    contract.process.forget, contract.applier.on_applied = forget, rule_early
    contract.deliver(*range(1, last + 1))
    contract.run()
    await contract.ready(last + 1)
    assert contract.tiny.bodies() == [b"%d" % name for name in range(1, last)]


async def test_a_contract_service_without_a_snapshot_executes_the_log_from_its_beginning(contract: Copy) -> None:
    """All copies may hold what is set aside, so nobody else could help."""
    contract.tiny.answer = saves_its_index(contract, first=3)

    def forget() -> None:
        contract.tiny.answer = saves_its_index(contract)

    contract.process.forget = forget
    contract.deliver(1, 2, 3)
    contract.majority.rulings.tell(SetAside(2, has_retrial=True))
    contract.run()
    await contract.ready(4)
    assert contract.tiny.bodies() == [b"1", b"3"]


async def test_a_contract_service_that_was_away_when_all_were_to_answer_anew_does_so(contract: Copy) -> None:
    """It may hold what came of the old answers."""
    contract.tiny.answer = saves_its_index(contract, first=3)

    def forget() -> None:
        contract.tiny.answer = saves_its_index(contract)

    contract.process.forget = forget
    contract.deliver(1, 2, 3)
    contract.majority.rulings.tell(Unrepeatable(ReplicaId(1), 2, b"POST / HTTP/1.1", "the body"))
    contract.majority.rulings.tell(Resume(2))
    contract.run()
    await contract.ready(5)
    assert contract.tiny.bodies() == [b"1", b"2", b"3"]


async def test_a_contract_service_that_has_to_begin_anew_stays_down_until_it_is_emptied(contract: Copy) -> None:
    contract.tiny.answer = saves_its_index(contract, first=2)
    contract.majority.wrong.set(HALF_BUILT)
    contract.deliver(1, 2)
    contract.run()
    await until(lambda: "still tells index 2" in contract.recovery.starter.why_stuck)
    contract.tiny.answer = saves_its_index(contract)
    await contract.ready(2)
    assert (contract.tiny.bodies(), contract.recovery.starter.why_stuck) == ([b"1", b"2"], "")


async def test_a_contract_service_that_lost_some_gets_them_again(contract: Copy) -> None:
    contract.tiny.answer = saves_its_index(contract, lambda index: min(index, 1))
    contract.run()
    contract.deliver(1, 2, 3)
    await contract.ready(3)
    await contract.process.kill()
    await until(lambda: not contract.recovery.ready)
    await contract.ready(3)
    assert contract.tiny.bodies() == [b"2", b"3"]


async def test_a_contract_service_ahead_of_the_known_order_is_waited_for(contract: Copy) -> None:
    contract.tiny.answer = saves_its_index(contract, lambda index: max(index, 2))
    contract.ordering.log, contract.ordering.quorum = [batch_of(command(1))], False
    contract.run()
    await until(lambda: contract.ordering.barriers_waiting)
    assert not contract.recovery.ready
    contract.ordering.deliver(batch_of(command(2)), NOOP, batch_of(command(3)))
    contract.ordering.quorum = True
    contract.ordering.answer_barriers()
    await contract.ready(3)
    assert contract.tiny.bodies() == [b"3"]


async def test_a_contract_service_is_not_believed_if_the_log_has_become_shorter(contract: Copy) -> None:
    """Disks were set back, and another request has the index that it tells."""
    contract.majority.reached.note(2, b"lost")
    contract.tiny.answer = saves_its_index(contract, first=1)
    contract.deliver(1)
    contract.run()
    with pytest.raises(LogsDiffer, match="lacks what it had up to slot 2"):
        await contract.failed()


async def test_a_contract_service_ahead_of_a_barrier_is_never_believed(contract: Copy) -> None:
    """It can't have executed what is ordered after that: it holds another cluster's state."""
    contract.tiny.answer = saves_its_index(contract, first=2)
    contract.run()
    await until(lambda: contract.majority.wrong.at)
    contract.deliver(1, 2, 3)
    await until(lambda: contract.process.restarts > 1)
    assert (contract.recovery.ready, contract.tiny.bodies()) == (False, [])


async def test_the_first_refusal_of_a_contract_service_is_believed(contract: Copy) -> None:
    """It has told its last index, so it does not load; and it keeps the command, so that another try comes too late."""
    saved = [0]

    async def refuse(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("GET /last-index"):
            writer.write(http(b'{"index": %d}' % saved[0]))
        else:
            saved[0] = int(request.fields["log-index"])
            writer.write(http(b"sold out", 503))

    contract.tiny.answer = refuse
    contract.run()
    contract.deliver(1)
    await until(lambda: contract.majority.agreement.confirmed == 1)
    assert contract.process.restarts == 0


@pytest.mark.parametrize("status", [500, 503])
async def test_a_service_that_can_not_be_emptied_is_not_sent_again_what_it_has_failed(
    contract: Copy, status: int
) -> None:
    """It would succeed now, and nothing could take that back."""
    stores, faults = saves_its_index(contract), [b"2"]

    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body in faults:
            faults.clear()
            writer.write(http(b"busy", status))
        else:
            await stores(request, writer)

    contract.tiny.answer = respond
    contract.run()
    contract.deliver(1, 2)
    await until(lambda: contract.majority.agreement.confirmed == 2)
    await contract.process.kill()
    await until(lambda: contract.process.restarts)
    contract.deliver(3)
    await contract.ready(3)
    assert contract.tiny.bodies() == [b"3"]


@pytest.mark.parametrize(("answer", "again"), [(http(b"", 502), []), (http(b"cut off")[:-1], [b"2"])])
async def test_nor_what_it_has_failed_after_a_502(contract: Copy, answer: bytes, again: list[bytes]) -> None:
    """A success that broke off is sent again, for peers may have stored it."""
    stores, faults = saves_its_index(contract), {b"2": answer, b"3": http(b"", 503)}

    async def respond(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body in faults:
            writer.write(faults[request.body])
            writer.close()
        else:
            await stores(request, writer)

    contract.tiny.answer = respond
    contract.run()
    contract.deliver(1, 2, 3)
    await until(lambda: contract.majority.agreement.confirmed == 3)
    del faults[b"3"]
    await contract.process.kill()
    await until(lambda: contract.process.restarts)
    contract.deliver(4)
    await contract.ready(4)
    assert contract.tiny.bodies() == [*again, b"4"]


async def test_a_read_does_not_bear_the_index_of_a_command_that_is_set_aside(contract: Copy) -> None:
    """The service may store it. At its next start it would be taken to hold that command."""
    reads = Reads(contract.ordering, contract.applier, contract.pool, contract.pool, exclusive=True)
    contract.tiny.answer, contract.applier.until = saves_its_index(contract), 2
    contract.deliver(1, 2)
    contract.majority.rulings.tell(Report(2, ReplicaId(1), b"", "ended"))
    contract.recovery._inquest.begin = lambda: None  # type: ignore[method-assign]  # it would lift `until`
    contract.run()
    await until(lambda: contract.applier.applied == 2)
    reads.take(Read(call(method=b"GET"), ReadMode.STALE, 0, math.inf, lambda reply: None))
    await until(lambda: contract.tiny.got[-1].line.startswith("GET / "))
    assert contract.tiny.got[-1].fields["log-index"] == "1"


async def test_but_it_does_if_the_service_has_executed_that_command(contract: Copy) -> None:
    """A lower index would pass for proof that it has not, and the copy would keep the write in silence."""
    reads = Reads(contract.ordering, contract.applier, contract.pool, contract.pool, exclusive=True)
    contract.tiny.answer = saves_its_index(contract)
    contract.deliver(1, 2)
    contract.run()
    await contract.ready(2)
    contract.majority.rulings.halts.begin(2, Ruling(2, "differs"))  # as just before the rebuild
    reads.take(Read(call(method=b"GET"), ReadMode.STALE, 0, math.inf, lambda reply: None))
    await until(lambda: contract.tiny.got[-1].line.startswith("GET / "))
    assert contract.tiny.got[-1].fields["log-index"] == "2"


async def test_a_command_that_a_contract_service_took_before_it_died_is_not_repeated(contract: Copy) -> None:
    saved = [0]

    async def die_after_saving(request: Request, writer: asyncio.StreamWriter) -> None:
        saved[0] = max(saved[0], int(request.fields.get("log-index", "0")))
        if request.body == b"2":
            asyncio.get_running_loop().create_task(contract.process.kill())
        else:
            writer.write(http(b'{"index": %d}' % saved[0]))

    contract.tiny.answer = die_after_saving
    contract.run()
    contract.deliver(1, 2, 3)
    await contract.ready(3)
    given = contract.process.lives[0] + contract.tiny.bodies()
    assert given == [b"1", b"2", b"3"]
    outcome = next(one.outcome for one in contract.applied if one.index == 2)
    assert outcome == OUTCOME_FORGOTTEN


@pytest.mark.parametrize("bad", [http(b"{}"), http(b"none", 404), http(b'{"index": "three"}'), b"nonsense\r\n\r\n"])
async def test_a_contract_service_that_does_not_say_is_asked_until_it_does(contract: Copy, bad: bytes) -> None:
    contract.tiny.answer = raw(bad, close=True)
    contract.deliver(1)
    contract.run()
    await until(lambda: len(contract.tiny.got) >= 3)
    assert contract.tiny.bodies() == []
    contract.tiny.answer = saves_its_index(contract)
    await contract.ready(1)
    assert contract.tiny.bodies() == [b"1"]


async def test_a_contract_service_that_hangs_when_asked_is_restarted(
    contract: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SERVICE_CALL_SECONDS_MAX", 0.05)
    contract.tiny.answer = hang
    contract.run()
    await until(lambda: contract.process.restarts)
    contract.tiny.answer = saves_its_index(contract)
    contract.deliver(1)
    await contract.ready(1)


async def test_recovery_may_end_while_it_waits_for_the_last_index(contract: Copy) -> None:
    """The answer that comes all the same, for the service dies, is nobody's any more."""
    contract.tiny.answer = hang
    contract.run()
    await until(lambda: contract.tiny.got)
    await contract.close()
    assert await contract.process.has_ended()


async def test_a_contract_service_comes_back_after_the_command_that_it_hung_in_was_set_aside(contract: Copy) -> None:
    saves = saves_its_index(contract)
    contract.tiny.answer = lambda request, writer: (hang if request.body == b"2" else saves)(request, writer)
    contract.run()
    contract.deliver(1, 2)
    await until(lambda: b"2" in contract.tiny.bodies())
    contract.majority.rulings.tell(SetAside(2, has_retrial=True))
    await until(lambda: contract.process.restarts)
    await contract.ready(3)
