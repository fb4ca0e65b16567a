"""Dead letters at a sidecar's admin listener, over a real replica that is alone: what is told, and what is done."""

import asyncio
import contextlib
from base64 import b64decode
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from structlog.testing import capture_logs
from tests.ops.test_view import READY
from tests.ordering.cluster import Cluster, Host, until
from tests.replica.parts import WORLD, Process, Request, TinyService, batch_of, command, hang

from outlive import limits
from outlive.ops import view
from outlive.ops.deadletters import DeadLetters
from outlive.protocols.fields import HttpLimits
from outlive.protocols.requests import Request as Parsed
from outlive.protocols.requests import RequestParser
from outlive.replica.agreement import Agreement
from outlive.replica.drill_verdict import INCOMPLETE
from outlive.replica.letters import AFTER_A_RESTORE, AFTER_AN_OMISSION, Letter
from outlive.replica.majority import MajorityOptions, Trouble
from outlive.replica.notes import Note, Resume, SetAside, Unrepeatable, note_command, note_of
from outlive.replica.options import CopyOptions
from outlive.replica.wiring import Copy
from outlive.types import Batch, Call, Outcome, ReplicaId, Reply
from outlive.wire import decode_batch

ME = ReplicaId(1)
POISON = Call(b"POST", b"POST /poison?token=secret HTTP/1.1\r\nHost: app\r\nContent-Length: 8\r\n", b"password")
HARMLESS = Call(b"POST", b"POST /orders HTTP/1.1\r\nHost: app\r\nContent-Length: 3\r\n", b"tea")

NOTHING: dict[str, Any] = {
    "dead_letters": 0,
    "undecided": 0,
    "long_open": 0,
    "ends_later": False,
    "had_failed": False,
    "writes_refused": None,
    "blocking_letters": [],
    "copies_differ": False,
    "snapshots_suspected": False,
    "omission_suspected": False,
}


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "TICK_SECONDS", 0.01)
    monkeypatch.setattr(limits, "SWEEP_SECONDS", 0.01)
    monkeypatch.setattr(limits, "REPROPOSE_SECONDS", 0.02)
    monkeypatch.setattr(limits, "UNDECIDED_SECONDS", 0.02)
    monkeypatch.setattr(limits, "BACKOFF_SECONDS_MIN", 0.01)


class Desk:
    """The pages of a replica whose service ends at a POST to /poison, until it is mended."""

    def __init__(self, host: Host, answers: Path, *, first_life: bool) -> None:
        self.host = host
        self.mended = False
        self.tiny = TinyService()
        self.tiny.answer = self.answer
        self.process = Process(self.tiny)
        self.dying: list[asyncio.Task[None]] = []
        options = CopyOptions(
            cluster="bank",
            me=ME,
            address=self.tiny.address,
            answers=answers,
            http=HttpLimits(),
            majority=MajorityOptions(first_life=first_life),
        )
        self.copy = Copy(host.ordering, host.mesh, self.process, options, None, WORLD, lambda seconds: None)
        self.letters = DeadLetters(self.copy, local=True)
        self.living = [asyncio.create_task(duty) for duty in self.copy.duties()]

    async def answer(self, request: Request, writer: asyncio.StreamWriter) -> None:
        if "/poison" in request.line and not self.mended:
            self.dying.append(asyncio.create_task(self.process.kill()))
        else:
            await self.tiny.count(request, writer)

    async def submit(self, call: Call) -> Reply:
        await until(lambda: self.copy.recovery.ready)
        replies: list[Reply] = []
        self.copy.desk.submit(call, None, b"", asyncio.get_running_loop().time() + 20, replies.append)
        await until(lambda: replies)
        return replies[0]

    async def ask(self, line: str, *fields: str) -> tuple[int, dict[str, Any]]:
        """Ask as curl would on this machine, unless `fields` say otherwise."""
        answers: list[Outcome] = []
        self.letters.handle(parsed(line, *(fields or ["Host: 127.0.0.1:9001"])), lambda *each: answers.append(each[0]))
        await until(lambda: answers)
        return answers[0].status, msgspec.json.decode(answers[0].body)

    async def rows(self) -> list[dict[str, Any]]:
        status, document = await self.ask("GET /deadletters")
        assert status == 200
        letters: list[dict[str, Any]] = document["letters"]
        return letters

    def notes(self, kind: type[Note]) -> int:
        """Count the notes of a kind in the log."""
        self.host.pull()
        commands = [one for entry in self.host.read for one in decode_batch(entry.batch)]
        return sum(isinstance(note_of(one), kind) for one in commands)

    async def close(self) -> None:
        for task in self.living:
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task
        await self.copy.close()


def parsed(line: str, *fields: str) -> Parsed:
    parser = RequestParser(HttpLimits())
    parser.feed("".join(f"{each}\r\n" for each in (f"{line} HTTP/1.1", *fields, "")).encode())
    request = parser.next_event()
    assert isinstance(request, Parsed)
    return request


@pytest.fixture
async def host(tmp_path: Path) -> AsyncIterator[Host]:
    """A replica that will lead itself."""
    cluster = Cluster(tmp_path, size=1)
    yield cluster.make(ME)
    await cluster.stop()


@pytest.fixture
async def desk(host: Host, tmp_path: Path) -> AsyncIterator[Desk]:
    desk = Desk(host, tmp_path / "answers", first_life=True)
    await host.ordering.start()
    yield desk
    await desk.close()


async def test_nothing_was_set_aside(desk: Desk) -> None:
    assert (await desk.submit(HARMLESS)).outcome.status == 200
    assert await desk.rows() == []
    assert desk.letters.summary() == NOTHING


async def test_the_list_keeps_secrets_and_one_letter_is_shown_whole(desk: Desk) -> None:
    refused = await desk.submit(POISON)
    assert refused.outcome.status == 502
    (row,) = await desk.rows()
    assert row.pop("time").endswith("Z")
    told = {"index": refused.index, "request": "POST /poison", "cause": "ended", "differing": "", "body_bytes": 8}
    assert row == told
    assert desk.letters.summary()["dead_letters"] == 1
    status, whole = await desk.ask(f"GET /deadletters/{refused.index}")
    assert (status, whole["head"].encode(), b64decode(whole["body"])) == (200, POISON.head, POISON.body)


async def test_what_still_ends_the_service_is_set_aside_again_and_what_is_mended_is_executed(desk: Desk) -> None:
    first = (await desk.submit(POISON)).index
    await until(lambda: desk.copy.recovery.ready)
    status, refusal = await desk.ask(f"POST /deadletters/{first}/retry")
    assert (status, refusal["code"]) == (502, "set_aside")
    (second,) = (row["index"] for row in await desk.rows())
    assert second > first
    assert f"it is letter {second} now" in refusal["hint"]

    desk.mended = True
    await until(lambda: desk.copy.recovery.ready)
    status, answer = await desk.ask(f"POST /deadletters/{second}/retry")
    assert (status, answer["status"], b64decode(answer["body"]), answer["dropped"]) == (200, 200, b"1", True)
    assert answer["index"] > second
    assert desk.tiny.bodies() == [POISON.body]
    assert await desk.rows() == []


async def test_a_retry_that_is_set_aside_after_its_answer_here_takes_the_place_of_its_letter(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its sender hears so before the rebuild, when this copy has no letter of it yet."""
    first = (await desk.submit(POISON)).index
    await until(lambda: desk.copy.recovery.ready)
    desk.mended, majority = True, desk.copy.majority
    rebuild, troubles = majority.on_rebuild, list[Trouble]()
    majority.on_rebuild = troubles.append
    with monkeypatch.context() as patch:
        patch.setattr(Agreement, "may_leave", 0)  # as if the other copies had ended at it
        applied = desk.copy.applier.applied
        retrying = asyncio.create_task(desk.ask(f"POST /deadletters/{first}/retry"))
        await until(lambda: desk.copy.applier.applied > applied)
        majority.rulings.tell(SetAside(applied + 1))
        await until(lambda: troubles and not desk.copy.desk.in_flight())
    rebuild(troubles[0])
    assert f"it is letter {applied + 1} now" in (await retrying)[1]["hint"]
    await until(lambda: desk.copy.recovery.ready and applied + 1 in desk.copy.applier.sessions.letters)
    assert [row["index"] for row in await desk.rows()] == [applied + 1]


async def test_a_retry_that_is_set_aside_says_so_if_its_old_letter_stays(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = (await desk.submit(POISON)).index
    await until(lambda: desk.copy.recovery.ready)
    monkeypatch.setattr(limits, "CHANGE_SECONDS_MAX", -1)
    _, refusal = await desk.ask(f"POST /deadletters/{first}/retry")
    assert f"letter {first} may still be there: drop it" in refusal["hint"]


async def test_a_letter_that_is_not_needed_is_dropped(desk: Desk) -> None:
    index = (await desk.submit(POISON)).index
    await until(lambda: desk.copy.recovery.ready)
    assert await desk.ask(f"POST /deadletters/{index}/drop") == (200, {"index": index, "done": "dropped"})
    assert await desk.rows() == []
    assert (await desk.ask(f"POST /deadletters/{index}/drop"))[0] == 404


async def test_a_dropped_letter_does_not_come_back_during_a_replay(desk: Desk) -> None:
    """Each restart would raise the alarm again."""
    index = (await desk.submit(POISON)).index
    await desk.submit(HARMLESS)
    await desk.ask(f"POST /deadletters/{index}/drop")
    desk.tiny.answer = hang
    await desk.process.kill()
    await until(lambda: desk.copy.applier.current_index > index)
    assert await desk.rows() == []
    assert desk.letters.summary() == NOTHING


async def test_two_who_retry_one_letter_have_it_executed_once(desk: Desk) -> None:
    index = (await desk.submit(POISON)).index
    await until(lambda: desk.copy.recovery.ready)
    desk.mended = True
    with capture_logs() as logs:
        answers = await asyncio.gather(*(desk.ask(f"POST /deadletters/{index}/retry") for _ in range(2)))
    assert {one["letter"] for one in logs if one["event"] == "dead letter retried"} == {index}
    assert {status for status, _ in answers} <= {200, 409}
    assert desk.tiny.bodies() == [POISON.body]
    status, gone = await desk.ask(f"GET /deadletters/{index}")
    assert (status, f"{index} was retried" in gone["title"], gone["hint"]) == (404, True, "its answer had status 200")


async def test_writes_go_on_once_the_letter_is_dropped_that_stands_for_a_difference(desk: Desk) -> None:
    executed = (await desk.submit(HARMLESS)).index
    with capture_logs() as logs:
        desk.copy.majority.rulings.tell(Unrepeatable(ME, executed, b"POST /orders HTTP/1.1", "the body"))
        await until(lambda: ("writes are refused", executed) in [(one["event"], one.get("index")) for one in logs])
    await until(lambda: desk.letters.summary()["dead_letters"])
    why = "A copy of the service does not give the agreed answer to POST /orders: the body"
    halted = {"dead_letters": 1, "writes_refused": why, "blocking_letters": [executed], "copies_differ": True}
    assert desk.letters.summary() == NOTHING | halted
    assert (await desk.submit(HARMLESS)).outcome.status == 503
    assert (await desk.ask(f"POST /deadletters/{executed}/retry"))[1]["code"] == "executed", "once is enough"
    assert (await desk.ask(f"POST /deadletters/{executed}/drop"))[0] == 200
    assert desk.letters.summary()["writes_refused"] is None
    assert (await desk.submit(HARMLESS)).outcome.body == b"2"


async def test_a_copy_that_is_not_there_yet_tells_what_the_log_says(desk: Desk) -> None:
    executed = (await desk.submit(HARMLESS)).index
    desk.copy.majority.rulings.tell(Unrepeatable(ME, executed, HARMLESS.head, "X-Now", body=HARMLESS.body))
    await until(lambda: desk.letters.summary()["dead_letters"])
    (row,) = await desk.rows()
    desk.copy.applier.stop()
    desk.copy.applier.forget()
    assert await desk.rows() == [row | {"time": None}]


async def test_a_copy_that_has_not_come_there_tells_why_writes_are_refused(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Copies may differ in what they answered anew after an operator's word, which is no request."""
    word = note_command(Resume(1), bytes(16), 0, 0)
    executed = (await desk.submit(HARMLESS)).index
    desk.copy.majority.rulings.tell(Unrepeatable(ME, executed, b"", "the body"))
    await until(lambda: desk.letters.summary()["dead_letters"])
    desk.copy.applier.sessions.letters.clear()
    monkeypatch.setattr(desk.copy.applier, "waiting", lambda index: word)
    why = f"The copies of the service differ after one of the requests up to index {executed}: the body"
    assert desk.letters.summary()["writes_refused"] == why


async def test_every_letter_that_blocks_writes_is_named(desk: Desk) -> None:
    """An operator who dropped the one that was named would think that the mend has failed."""
    first, second = (await desk.submit(HARMLESS)).index, (await desk.submit(HARMLESS)).index
    for index in (first, second):
        desk.copy.majority.rulings.tell(Unrepeatable(ME, index, HARMLESS.head, "the body"))
    await until(lambda: desk.letters.summary()["blocking_letters"] == [first, second])
    assert f"`outlive deadletter drop {first} {second}` lets" in view.troubles([READY | desk.letters.summary()])[-1]
    _, answer = await desk.ask(f"POST /deadletters/{first}/drop")
    assert answer["done"] == f"dropped, but writes are still refused because of letter {second}"


async def test_a_lost_word_is_repeated(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    index = (await desk.submit(POISON)).index
    await until(lambda: desk.copy.recovery.ready)
    propose, lost = desk.host.ordering.propose, [False, True]
    monkeypatch.setattr(
        desk.host.ordering, "propose", lambda batch, **how: lost.pop() if lost else propose(batch, **how)
    )
    assert (await desk.ask(f"POST /deadletters/{index}/drop"))[0] == 200
    assert lost == []
    assert desk.notes(Resume) == 1


async def test_without_a_leader_it_is_not_known_what_becomes_of_it(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "CHANGE_SECONDS_MAX", 0.1)
    index = (await desk.submit(POISON)).index
    monkeypatch.setattr(desk.host.ordering, "propose", lambda batch, **how: False)
    status, refusal = await desk.ask(f"POST /deadletters/{index}/drop")
    assert (status, refusal["code"]) == (504, "change_unknown")
    assert [row["index"] for row in await desk.rows()] == [index]


async def test_an_undecided_command_is_set_aside_by_an_operator(
    host: Host, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An earlier life of this replica may have answered it, and nobody else could know."""
    await host.ordering.start()
    await until(host.leads)
    poison = msgspec.structs.replace(command(7), head=POISON.head, body=POISON.body)
    host.ordering.propose(batch_of(poison, command(8)))
    await until(lambda: host.ordering.status().last_index == 2)
    with monkeypatch.context() as patched:  # each rebuild starts the wait over, so the trial has to be over first
        patched.setattr(limits, "UNDECIDED_SECONDS", 60)
        desk = Desk(host, tmp_path / "answers", first_life=False)
        suspects, applier = desk.copy.majority.suspects, desk.copy.applier
        await until(lambda: suspects.awaits_ruling(1) and applier.running and applier.waiting(1))
    await until(lambda: desk.letters.summary()["undecided"])
    assert desk.letters.summary() == NOTHING | {"dead_letters": 1, "undecided": 1}
    assert desk.copy.recovery.serves_stale
    (row,) = await desk.rows()
    assert (row["index"], row["request"], row["cause"]) == (1, "POST /poison", "undecided")
    assert (await desk.ask("POST /deadletters/1/retry"))[1]["code"] == "undecided"
    with monkeypatch.context() as patched:

        def propose(_: Batch, *, while_low: bool) -> bool:
            patched.setattr(limits, "UNDECIDED_SECONDS", 60)
            suspects.undecided = 0
            return True

        patched.setattr(host.ordering, "propose", propose)
        assert (await desk.ask("POST /deadletters/1/drop"))[1]["code"] == "change_unknown", "as in a rebuild"

    await until(lambda: desk.letters.summary()["undecided"] and desk.copy.applier.waiting(1))
    assert await desk.ask("POST /deadletters/1/drop") == (200, {"index": 1, "done": "set aside"})
    await until(lambda: desk.copy.recovery.ready)
    restarts = desk.process.restarts
    assert [row["cause"] for row in await desk.rows()] == ["operator"]
    assert desk.tiny.bodies() == [b"8"]
    desk.copy.majority.rulings.tell(SetAside(1, has_retrial=True))
    assert (await desk.submit(HARMLESS)).outcome.body == b"2"
    assert desk.notes(SetAside) >= 2
    assert desk.process.restarts == restarts, "a word that comes twice changes nothing"
    await desk.close()


async def test_an_acknowledged_write_is_undone_only_by_force(desk: Desk) -> None:
    reply = await desk.submit(HARMLESS)
    rulings = desk.copy.majority.rulings
    rulings.fatal = Letter(reply.index, "ends later", "", 0, HARMLESS.method, HARMLESS.head, HARMLESS.body)
    status, refusal = await desk.ask(f"POST /deadletters/{reply.index}/drop")
    assert (status, refusal["code"], desk.notes(SetAside)) == (409, "would_lose", 0)
    assert (await desk.ask(f"POST /deadletters/{reply.index}/drop?force=true"))[1]["done"] == "set aside"


async def test_a_retry_of_an_acknowledged_write_says_that_it_was_executed(desk: Desk) -> None:
    index, rulings = (await desk.submit(HARMLESS)).index, desk.copy.majority.rulings
    rulings.fatal = Letter(index, "ends later", "", 0, HARMLESS.method, HARMLESS.head, HARMLESS.body)
    status, refusal = await desk.ask(f"POST /deadletters/{index}/retry")
    assert (status, refusal["code"], "--keep-log" in refusal["hint"]) == (409, "executed", True)
    assert desk.tiny.bodies() == [HARMLESS.body]


async def test_a_drop_tells_of_an_answer_that_stands_meanwhile(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    index, rulings = (await desk.submit(HARMLESS)).index, desk.copy.majority.rulings
    rulings.fatal = Letter(index, "ends later", "", 0, HARMLESS.method, HARMLESS.head, HARMLESS.body)
    monkeypatch.setattr(rulings, "tell", lambda note: setattr(rulings, "fatal", None))
    assert (await desk.ask(f"POST /deadletters/{index}/drop?force=true"))[1]["code"] == "answered"


# --- who may ask -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "line",
    [
        "GET /deadletters/7",
        "GET /deadletters/",
        "GET /deadletters/" + "9" * 5000,
        "POST /deadletters",
        "POST /deadletters/7/drop",
        "DELETE /deadletters/7",
    ],
)
async def test_there_are_no_other_pages(desk: Desk, line: str) -> None:
    status, refusal = await desk.ask(line)
    assert (status, refusal["code"]) == (404, "no_such_letter")


@pytest.mark.parametrize(
    ("name", "status"),
    [
        ("localhost", 200),
        ("Localhost:9001", 200),
        ("127.0.0.1", 200),
        ("[::1]:9001", 200),
        ("evil.example", 421),
        ("evil.example:9001", 421),
        ("127.0.0.1.evil.example", 421),
        ("10.0.0.1:9001", 421),
    ],
)
async def test_a_page_whose_name_leads_here_reads_nothing(desk: Desk, name: str, status: int) -> None:
    assert (await desk.ask("GET /deadletters", f"Host: {name}"))[0] == status
    elsewhere = DeadLetters(desk.copy, local=False)
    answers: list[Outcome] = []
    elsewhere.handle(parsed("GET /deadletters", f"Host: {name}"), lambda *each: answers.append(each[0]))
    assert answers[0].status == 200, "on a network names are usual, and certificates ask who it is"


@pytest.mark.parametrize("line", ["GET /deadletters", "POST /deadletters/7/drop"])
async def test_a_web_page_can_do_nothing(desk: Desk, line: str) -> None:
    assert (await desk.ask(line, "Host: 127.0.0.1:9001", "Origin: null"))[0] == 403


async def test_a_retry_that_was_refused_with_all_other_writes_can_be_repeated(desk: Desk) -> None:
    executed = (await desk.submit(HARMLESS)).index
    index = (await desk.submit(POISON)).index
    await until(lambda: desk.copy.recovery.ready)
    desk.mended = True
    desk.copy.majority.rulings.tell(Unrepeatable(ME, executed, HARMLESS.head, "the body"))
    status, refusal = await desk.ask(f"POST /deadletters/{index}/retry")
    assert (status, f"is mended, run `outlive deadletter drop {executed}`" in str(refusal)) == (503, True)
    await desk.ask(f"POST /deadletters/{executed}/drop")
    await until(lambda: desk.copy.recovery.ready and [*desk.copy.applier.sessions.letters] == [index])
    status, answer = await desk.ask(f"POST /deadletters/{index}/retry")
    assert (status, answer["status"]) == (200, 200)
    assert desk.tiny.bodies() == [HARMLESS.body, POISON.body]


async def test_a_refused_retry_says_to_save_the_data_if_a_replay_has_left_out_a_request(desk: Desk) -> None:
    """To mend the service first would rebuild the copies that still hold it."""
    executed = (await desk.submit(HARMLESS)).index
    index = (await desk.submit(POISON)).index
    await until(lambda: desk.copy.recovery.ready)
    desk.copy.majority.rulings.tell(Unrepeatable(ME, executed, HARMLESS.head, f"the body{AFTER_AN_OMISSION}"))
    await until(lambda: desk.copy.applier.sessions.halt)
    status, refusal = await desk.ask(f"POST /deadletters/{index}/retry")
    assert (status, "save the data" in refusal["hint"]) == (503, True)


async def test_a_drop_that_may_lose_an_acknowledged_write_has_to_be_forced(desk: Desk) -> None:
    """The letter may have been a harmless one when the operator read the list."""
    executed = (await desk.submit(HARMLESS)).index
    desk.copy.majority.rulings.tell(Unrepeatable(ME, executed, HARMLESS.head, "status 401, not 200", undone=True))
    await until(lambda: desk.letters.summary()["writes_refused"])
    status, refusal = await desk.ask(f"POST /deadletters/{executed}/drop")
    assert (status, refusal["code"], desk.notes(Resume)) == (409, "would_lose", 0)
    assert (await desk.ask(f"POST /deadletters/{executed}/drop?force=true"))[0] == 200
    await until(lambda: not desk.letters.summary()["writes_refused"])


@pytest.mark.parametrize("why", [f"the body{AFTER_A_RESTORE}", f"their state at /id; the likely cause: {INCOMPLETE}"])
async def test_snapshots_stay_suspected_when_the_copy_that_said_so_tells_of_more(desk: Desk, why: str) -> None:
    first, second = (await desk.submit(HARMLESS)).index, (await desk.submit(HARMLESS)).index
    rulings = desk.copy.majority.rulings
    rulings.tell(Unrepeatable(ReplicaId(2), first, HARMLESS.head, "etag"))
    rulings.tell(Unrepeatable(ME, first, HARMLESS.head, why))
    rulings.tell(Unrepeatable(ME, second, HARMLESS.head, "etag"))
    await until(lambda: ME in rulings.unable and rulings.unable[ME].index == second)
    assert desk.letters.summary()["snapshots_suspected"]
    status, refusal = await desk.ask(f"POST /deadletters/{first}/drop")
    assert (status, "may lack state" in refusal["title"], desk.notes(Resume)) == (409, True, 0)


async def test_a_drop_takes_force_if_a_replay_has_left_out_a_failed_request(desk: Desk) -> None:
    """That may have used up an id. Without it, a later DELETE hits another item."""
    executed = (await desk.submit(HARMLESS)).index
    desk.copy.majority.rulings.tell(Unrepeatable(ME, executed, HARMLESS.head, f"the body{AFTER_AN_OMISSION}"))
    await until(lambda: desk.letters.summary()["dead_letters"])
    assert desk.letters.summary()["omission_suspected"]
    assert b"even an id counter" in (await desk.submit(HARMLESS)).outcome.body
    status, refusal = await desk.ask(f"POST /deadletters/{executed}/drop")
    assert (status, refusal["code"], desk.notes(Resume)) == (409, "would_lose", 0)
    assert (await desk.ask(f"POST /deadletters/{executed}/drop?force=true"))[0] == 200
    assert not desk.copy.majority.rulings.halts.omission_suspected


async def test_a_drop_is_refused_if_writes_stop_because_of_its_letter_meanwhile(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This copy stands still, so only the log tells it of that."""
    executed = (await desk.submit(HARMLESS)).index
    rulings, tell = desk.copy.majority.rulings, desk.copy.majority.rulings.tell
    desk.copy.applier.stop()
    desk.copy.applier.sessions.keep(Letter(executed, "alone", "r3: the body", 0, b"", HARMLESS.head, b""))
    first = Unrepeatable(ME, executed, HARMLESS.head, "the body")
    monkeypatch.setattr(rulings, "tell", lambda note: tell(first) and tell(note))
    status, refusal = await desk.ask(f"POST /deadletters/{executed}/drop")
    assert (status, refusal["code"]) == (409, "letter_changed")
    await until(lambda: desk.notes(Resume))
    assert [row["cause"] for row in await desk.rows()] == ["differs"]


async def test_a_new_letter_about_a_command_is_dropped_though_an_earlier_one_was(desk: Desk) -> None:
    executed = (await desk.submit(HARMLESS)).index
    desk.copy.majority.rulings.tell(Unrepeatable(ME, executed, HARMLESS.head, "the body"))
    await until(lambda: desk.letters.summary()["writes_refused"])
    await desk.ask(f"POST /deadletters/{executed}/drop")
    await until(lambda: desk.copy.recovery.ready and not desk.copy.applier.sessions.letters)
    await desk.submit(HARMLESS)
    desk.copy.applier.sessions.keep(Letter(executed, "alone", "r2: status 401, not 200", 0, b"", HARMLESS.head, b""))
    assert await desk.ask(f"POST /deadletters/{executed}/drop") == (200, {"index": executed, "done": "dropped"})
    assert await desk.rows() == []


async def test_a_copy_that_is_not_ready_says_that_it_may_not_know_all(host: Host, tmp_path: Path) -> None:
    desk = Desk(host, tmp_path / "answers", first_life=True)
    try:
        assert (await desk.ask("GET /deadletters"))[1] == {"letters": [], "may_be_incomplete": True}
        await host.ordering.start()
        await until(lambda: desk.copy.recovery.ready)
        assert (await desk.ask("GET /deadletters"))[1] == {"letters": [], "may_be_incomplete": False}
    finally:
        await desk.close()


async def test_a_letter_stays_if_the_answer_to_its_first_retry_is_forgotten(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """That retry was ordered just as writes were refused, so the service has never seen it."""
    monkeypatch.setattr(limits, "SESSION_WINDOW", 20)
    executed, index = (await desk.submit(HARMLESS)).index, (await desk.submit(POISON)).index
    await until(lambda: desk.copy.recovery.ready)
    desk.mended, applier = True, desk.copy.applier
    applier.holds += 1
    desk.copy.majority.rulings.tell(Unrepeatable(ME, executed, HARMLESS.head, "the body"))
    await until(lambda: desk.copy.majority.rulings.halting)
    end, retrying = desk.host.ordering.last_index, asyncio.create_task(desk.ask(f"POST /deadletters/{index}/retry"))
    await until(lambda: desk.host.ordering.last_index > end)
    applier.holds -= 1
    applier.advance()
    assert (await retrying)[0] == 503
    await desk.ask(f"POST /deadletters/{executed}/drop")
    await until(lambda: desk.copy.recovery.ready and [*applier.sessions.letters] == [index])
    for _ in range(25):
        await desk.submit(HARMLESS)
    status, refusal = await desk.ask(f"POST /deadletters/{index}/retry")
    assert (status, refusal["code"], [*applier.sessions.letters]) == (409, "dedup_window_expired", [index])


async def test_a_wrong_method_does_not_say_that_a_letter_is_gone(desk: Desk) -> None:
    index = (await desk.submit(POISON)).index
    assert (await desk.ask(f"GET /deadletters/{index}/drop"))[1]["code"] == "not_found"


@pytest.mark.parametrize("is_restored", [False, True])
async def test_a_letter_can_be_retried_after_that_of_its_last_retry_was_dropped(
    desk: Desk, monkeypatch: pytest.MonkeyPatch, is_restored: bool
) -> None:
    first, applier = (await desk.submit(POISON)).index, desk.copy.applier
    await until(lambda: desk.copy.recovery.ready)
    with monkeypatch.context() as patch:
        patch.setattr(limits, "CHANGE_SECONDS_MAX", -1)  # so the first letter stays
        await desk.ask(f"POST /deadletters/{first}/retry")
    await until(lambda: desk.copy.recovery.ready and len(applier.sessions.letters) == 2)
    await desk.ask(f"POST /deadletters/{max(applier.sessions.letters)}/drop")
    if is_restored:
        desk.copy.majority.rulings._begin()  # a log that starts after them has no reports
    desk.mended = True
    status, answer = await desk.ask(f"POST /deadletters/{first}/retry")
    assert (status, answer["status"], desk.tiny.bodies()) == (200, 200, [POISON.body])


async def test_a_retry_that_is_ordered_is_not_said_to_have_had_no_effect(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = (await desk.submit(POISON)).index
    await until(lambda: desk.copy.recovery.ready)
    monkeypatch.setattr(limits, "LETTER_SECONDS_MAX", 2.0)
    monkeypatch.setattr(limits, "UNPROPOSED_SECONDS_MAX", 0.1)
    monkeypatch.setattr(desk.tiny, "start", asyncio.Event().wait)  # it stays down
    desk.copy.applier.until = desk.copy.applier.applied
    end, retrying = desk.host.ordering.last_index, asyncio.create_task(desk.ask(f"POST /deadletters/{first}/retry"))
    await until(lambda: desk.host.ordering.last_index > end)
    await desk.process.kill()
    assert (await retrying)[1]["code"] == "outcome_unknown"
