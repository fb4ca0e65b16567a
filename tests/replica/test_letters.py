"""Dead letters: what the operator finds, and what the sender of a command is told that was set aside."""

import json
import re

import pytest
from tests.replica.parts import ALONE, MemoryOrdering, TinyService, agreeing, batch_of, command, until

from outlive import limits
from outlive.protocols.fields import HttpLimits
from outlive.replica.apply import Applied, Applier
from outlive.replica.halts import Ruling
from outlive.replica.letters import AFTER_A_RESTORE, AFTER_AN_OMISSION, blames_snapshot, letter, refusal_for
from outlive.replica.notes import Cause
from outlive.replica.upstream import Upstream
from outlive.types import Command


def payment() -> Command:
    head = b"POST /payments?card=4111 HTTP/1.1\r\nHost: shop\r\n"
    return Command(bytes(16), 0, 1234, 0, b"", b"POST", head, b"secret")


def test_a_letter_holds_the_request_and_names_it_without_its_query() -> None:
    one = letter(7, payment(), "ended")
    assert (one.index, one.time_ms, one.method, one.body) == (7, 1234, b"POST", b"secret")
    assert one.request == "POST /payments"


@pytest.mark.parametrize(
    ("cause", "why"),
    [("ended", "ended the service"), ("silent", "took longer than it may"), ("operator", "by an operator")],
)
def test_the_sender_is_told_why_and_never_to_send_it_again(cause: Cause, why: str) -> None:
    one = letter(7, payment(), cause)
    answer = refusal_for(one)
    told = json.loads(answer.body)
    assert (answer.status, told["code"], told["retryable"]) == (502, "set_aside", False)
    assert why in told["title"]
    assert "outlive deadletter show 7" in told["hint"]
    assert not one.halts


@pytest.mark.parametrize(
    ("differing", "likely"),
    [
        ("Set-Cookie, body", "random session ids"),
        ("body", "clocks, random numbers or ids"),
        ("a header field (among ETag)", "changed code, or else a clock"),
        ("a header field (among ETag) and the body", "changed code, or else a clock"),
        ("status", "a fault"),
        ("status 200, not 401", "state that a snapshot"),
    ],
)
def test_writes_are_refused_by_naming_the_request_whose_answers_differ(differing: str, likely: str) -> None:
    one = letter(7, payment(), "differs", differing)
    answer = refusal_for(one)
    told = json.loads(answer.body)
    assert (answer.status, told["code"], one.halts) == (503, "not_deterministic", True)
    assert "POST /payments" in told["title"]
    assert differing in told["title"]
    assert likely in told["hint"]
    assert "outlive deadletter drop 7" in told["hint"]
    assert "if a new version began this, go back to the old one" in told["hint"]
    assert ("ignore the field" in told["hint"]) != ("body" in differing or "status" in differing), "that cures neither"


@pytest.mark.parametrize("why", [AFTER_A_RESTORE, AFTER_AN_OMISSION])
def test_a_drop_that_has_to_be_forced_is_named_so(why: str) -> None:
    answer = refusal_for(letter(7, payment(), "differs", f"the body{why}"))
    assert "`outlive deadletter drop --force 7`" in json.loads(answer.body)["hint"]


def test_a_long_path_does_not_cost_the_stored_refusal_its_code() -> None:
    long = Command(bytes(16), 0, 0, 0, b"", b"POST", b"POST /%b HTTP/1.1\r\n" % (b"x" * 8000), b"")
    answer = refusal_for(letter(7, long, "differs", "Set-Cookie"))
    assert len(answer.head) + len(answer.body) <= limits.REFUSAL_BYTES_KEPT
    assert re.fullmatch(r".* POST /x+\.\.\.x+: Set-Cookie", json.loads(answer.body)["title"])


@pytest.mark.parametrize("why", ["ETag", "status 200, not 401", "the body", AFTER_A_RESTORE, AFTER_AN_OMISSION])
def test_each_hint_leaves_room_for_a_title(why: str) -> None:
    """Only the title is cut to make a refusal fit, so with too long a hint that would never end."""
    answer = refusal_for(letter(2**63, payment(), "differs", why))
    assert len(json.dumps(json.loads(answer.body) | {"title": ""})) + len(answer.head) < limits.REFUSAL_BYTES_KEPT - 100


def test_all_copies_tell_the_same() -> None:
    assert refusal_for(letter(7, command(1), "ended")) == refusal_for(letter(7, command(1), "ended"))


async def test_a_write_that_is_refused_because_of_another_gets_no_letter(service: TinyService) -> None:
    """A copy that has executed the one that differs has no letter of it before its rebuild, and still goes on."""
    ordering, lane = MemoryOrdering(), Upstream(service.address, HttpLimits(), 1)
    applier = Applier(ordering, lane, agreeing(ordering), 1, ALONE)
    applied: list[Applied] = []
    applier.on_applied, ordering.on_delivered = applied.append, applier.majority.ahead.look
    applier.start()
    ordering.deliver(batch_of(command(1)))
    await until(lambda: applied)
    applier.majority.rulings.halts.begin(1, Ruling(1, "differs", "body"))
    ordering.deliver(batch_of(command(2)))
    await lane.close()
    assert not applier.sessions.letters
    assert "`outlive deadletter drop 1`" in json.loads(applied[1].outcome.body)["hint"]


@pytest.mark.parametrize(
    "as_logged", ["the body, alike after each start from a snapshot", "/id: state that the snapshot leaves out"]
)
def test_a_halt_in_an_older_log_still_blames_the_snapshot(as_logged: str) -> None:
    assert blames_snapshot(as_logged)
    assert not blames_snapshot("the body")


@pytest.mark.parametrize("differing", ["status-id", "the field body", "the field status", "ETag, X-body"])
def test_a_field_is_not_taken_for_the_status_or_the_body_by_its_name(differing: str) -> None:
    halt = letter(7, payment(), "differs", differing)
    assert b"mend it or ignore the field" in refusal_for(halt).body
