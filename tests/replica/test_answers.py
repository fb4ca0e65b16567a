"""Digests of answers: equal where answers mean the same, and telling which part differs where they don't."""

import itertools
import re
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from outlive import limits
from outlive.replica import answers
from outlive.replica.answers import (
    DIGEST_BYTES,
    NOT_EXECUTED,
    UNKNOWN,
    AnswerDigest,
    Ledger,
    count_until_weakened,
    differing_part,
    excused,
    is_weakened,
    matching_count,
    of_other_requests,
    only_location,
    to_request,
    told_by_majority,
    without_fields,
)
from outlive.replica.broken_off import broken_off
from outlive.types import Outcome

HEAD = b"Content-Type: application/json\r\nLocation: /notes/1\r\n"


def answer(status: int = 201, head: bytes = HEAD, body: bytes = b"{}") -> Outcome:
    return Outcome(status, head, body)


# --- digests ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "noise",
    [b"Date: Thu, 17 Dec 2026 09:39:14 GMT", b"server: uvicorn", b"AGE: 3", b"Outlive-Index: 7", b"log-index: 7"],
)
def test_noise_is_left_out(noise: bytes) -> None:
    digest_of = AnswerDigest()
    assert digest_of(answer(head=noise + b"\r\n" + HEAD)) == digest_of(answer())


@pytest.mark.parametrize("request_id", [bytes(16), b"a" * 16], ids=["zero", "other"])
@pytest.mark.parametrize("status", [201, 303])
def test_a_hash_that_is_zero_does_not_pass_for_a_part_that_is_left_out(
    monkeypatch: pytest.MonkeyPatch, status: int, request_id: bytes
) -> None:
    """A client can search for a key and a `Location` that have such hashes. Its write would never be agreed."""

    def unlucky(text: bytes, *, digest_size: int) -> SimpleNamespace:
        return SimpleNamespace(digest=lambda: (b"\0" if b"/notes/1" in text else b"x") * digest_size)

    monkeypatch.setattr(answers, "blake2b", unlucky)
    digest, other = (
        to_request(request_id, AnswerDigest()(answer(status, head))) for head in (HEAD, b"Location: /\r\n")
    )
    assert not is_weakened(digest)
    assert count_until_weakened(digest) == 1
    assert not matching_count(digest, other)
    assert status == 201 or not matching_count(only_location(digest), other)
    assert of_other_requests(digest, to_request(b"b" * 16, digest))
    assert Ledger(1, digest).last_answer_to([request_id], 0) == 1


def test_when_a_cookie_expires_is_left_out() -> None:
    cookie = b"Set-Cookie: sid=%b; Path=/; Expires=Thu, 24 Dec 2026 0%d:00:00 GMT; HttpOnly\r\n"
    first, later, another = (AnswerDigest()(answer(head=cookie % what)) for what in ((b"a", 3), (b"a", 4), (b"b", 3)))
    assert first == later != another


def test_what_is_noise_can_be_told() -> None:
    digest_of = AnswerDigest(noise=("location",))
    assert digest_of(answer()) == digest_of(answer(head=b"Content-Type: application/json\r\n"))
    assert digest_of(answer(head=HEAD + b"Date: today\r\n")) == digest_of(answer())


@pytest.mark.parametrize(
    ("other", "part"),
    [
        (answer(status=503), "status 503, not 201"),
        (answer(head=HEAD + b"Set-Cookie: session=1\r\n"), "a header field (among Content-Type, Location, Set-Cookie)"),
        (answer(body=b"[]"), "the body"),
    ],
)
def test_two_digests_tell_which_part_differs(other: Outcome, part: str) -> None:
    digest_of = AnswerDigest()
    assert len(digest_of(other)) == DIGEST_BYTES
    assert differing_part(digest_of(other), digest_of(answer()), digest_of.parts(other)) == part


def test_of_a_refusal_only_the_status_counts() -> None:
    digest_of = AnswerDigest()
    long, short = answer(400, body=b"b is wrong, and so is a" * 99), answer(400, b"", b"a is wrong")
    assert digest_of(long) == digest_of(short) != digest_of(answer(409))
    assert digest_of.shared_bytes(long) == digest_of.shared_bytes(short)


@pytest.mark.parametrize(
    ("before", "now", "agree"),
    [
        (answer(), answer(body=b"[]"), (True, True)),
        (answer(), answer(status=200), (False, True)),
        (answer(), answer(status=404), (False, True)),
        (answer(status=502), answer(), (False, False)),
        (broken_off(201), broken_off(201), (True, True)),
        (answer(status=409), answer(), (False, False)),
        (answer(status=500), answer(), (False, False)),
    ],
)
def test_who_is_excused_has_to_answer_with_the_same_status(
    before: Outcome, now: Outcome, agree: tuple[bool, bool]
) -> None:
    """Or it would serve without what clients were told of; what an operator has given up may be lost."""
    digest_of = AnswerDigest()
    held_to = (excused(to_request(b"id", digest_of(before)), lost=lost) for lost in (False, True))
    assert tuple(bool(matching_count(to_request(b"id", digest_of(now)), one)) for one in held_to) == agree


def test_a_field_is_told_by_its_name() -> None:
    parts_of = AnswerDigest().parts
    one, other = (
        parts_of(answer(head=HEAD + b"Date: %d\r\nSet-Cookie: a=1\r\nSet-Cookie: b=%d\r\n" % (number, number)))
        for number in (1, 2)
    )
    assert [*one] == ["status", "Content-Type", "Location", "Set-Cookie", "body"]
    assert [name for name in one if one[name] != other[name]] == ["Set-Cookie"], "the second of two counts too"


def test_heads_that_never_come_again_are_not_kept_for_ever(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("outlive.replica.answers._HEADS_MAX", 10)
    digest_of = AnswerDigest()
    before = [digest_of(answer(head=b"Location: /%d\r\n" % number)) for number in range(25)]
    assert len(digest_of._heads) <= 10
    assert before == [digest_of(answer(head=b"Location: /%d\r\n" % number)) for number in range(25)]
    assert len(set(before)) == 25


def test_digests_of_other_requests_show_another_log() -> None:
    one, other = (to_request(bytes([name]) * 16, AnswerDigest()(answer())) for name in (1, 2))
    failed = to_request(bytes([3]) * 16, AnswerDigest()(answer(503)))
    assert of_other_requests(one + one, one + other)
    for same in (one, failed, NOT_EXECUTED, UNKNOWN):
        assert not of_other_requests(one + one, one + same)


# --- ledgers ---------------------------------------------------------------------------------------------------------


def digests(*numbers: int) -> bytes:
    return b"".join(number.to_bytes(DIGEST_BYTES, "big") for number in numbers)


def test_a_ledger_holds_consecutive_digests() -> None:
    ledger = Ledger(5)
    assert ledger.last == 4
    ledger.put(5, digests(5, 6, 7))
    ledger.put(7, digests(70, 8))
    assert (ledger.first, ledger.last) == (5, 8)
    assert ledger.get(7) == digests(70)
    assert ledger.get(4) == ledger.get(9) == UNKNOWN
    assert ledger.run(6, 7) == digests(6, 70)
    assert ledger.run(8, 1 << 62) == digests(8)
    assert ledger.run(9, 9) == b""


Kept = dict[int, int]
STEPS = st.lists(
    st.tuples(st.sampled_from(["put", "cut", "forget"]), st.integers(0, 12), st.lists(st.integers(1, 9), max_size=4))
)


@given(STEPS)
def test_a_ledger_is_a_dictionary_without_gaps(steps: list[tuple[str, int, list[int]]]) -> None:
    ledger = Ledger(1)
    first, kept = 1, Kept()
    for what, place, numbers in steps:
        if what == "put":
            start = min(first + place, first + len(kept))
            ledger.put(start, digests(*numbers))
            kept |= dict(enumerate(numbers, start))
        elif what == "cut":
            ledger.cut(place)
            kept = {index: number for index, number in kept.items() if index <= place}
        else:
            ledger.forget(place)
            first = max(first, place + 1)
            kept = {index: number for index, number in kept.items() if index > place}
        assert (ledger.first, ledger.last) == (first, first + len(kept) - 1)
        assert ledger.run(first, ledger.last) == digests(*(kept[index] for index in sorted(kept)))


def test_only_the_order_of_fields_with_one_name_counts() -> None:
    """Some servers keep their fields in a hash map. That stopped all writes, and no field could be named."""
    heads = b"A: 1\r\na: 2\r\nB: 3\r\n", b"B: 3\r\nA: 1\r\na: 2\r\n", b"a: 2\r\nA: 1\r\nB: 3\r\n"
    one, moved, swapped = (AnswerDigest()(Outcome(200, head, b"")) for head in heads)
    assert one == moved != swapped


def test_a_failure_has_no_part_but_its_status() -> None:
    """Error pages name the time. The same refusal twice would look like chance, and its snapshot go unsuspected."""
    parts_of = AnswerDigest().parts
    assert parts_of(answer(409, body=b"at noon")) == parts_of(answer(409, b"", b"at one")) != parts_of(answer(404))


def test_no_field_is_blamed_where_fields_are_not_compared() -> None:
    digest_of = AnswerDigest()
    assert differing_part(digest_of(answer(body=b"1")), without_fields(digest_of(answer())), ["Location"]) == "the body"


def test_no_answer_is_agreed_to_be_forgotten_while_a_copy_tells_it() -> None:
    done, failed = AnswerDigest()(answer()), AnswerDigest()(answer(500))
    for told in itertools.permutations([done + UNKNOWN, done + UNKNOWN, done + failed]):
        assert told_by_majority(told, 2) == done
    assert told_by_majority([UNKNOWN * 3, UNKNOWN * 3, UNKNOWN * 2 + failed], 2) == UNKNOWN * 2
    assert told_by_majority([done + UNKNOWN, done + UNKNOWN, done], 2) == done + UNKNOWN


@pytest.mark.parametrize("name", ["status", "body"])
def test_a_field_is_not_taken_for_the_part_with_its_name(name: str) -> None:
    one, other = (AnswerDigest().parts(answer(head=f"{name}: {value}\r\n".encode())) for value in "12")
    assert [part for part in one if one[part] != other[part]] == [f"the field {name}"]


def test_an_answer_that_only_names_the_directory_of_a_copy_counts_towards_the_stored_bytes() -> None:
    digest = AnswerDigest(copy_paths=re.compile(rb"/run/r\d+"))
    short, long = (Outcome(200, b"", path * 1000) for path in (b"/run/r1", b"/run/r12"))
    assert digest.shared_bytes(short) == digest.shared_bytes(long) >= len(long.body)


def test_an_answer_made_of_a_short_directory_fits_the_stored_bytes() -> None:
    outcome = Outcome(200, b"", b"/app" * (limits.RESPONSE_BODY_BYTES_MAX // 4))
    assert AnswerDigest(copy_paths=re.compile(rb"/app")).shared_bytes(outcome) < limits.SESSION_BYTES_MAX


@pytest.mark.parametrize(
    "head",
    [
        b"Set-Cookie: a=1; expires=%b; Path=/\r\n" % (b"x" * 2000),
        b"Set-Cookie: a=1%b\r\n" % (b"; expires=x" * 200),
        b"Set-Cookie: a=1; expires=%b\r\n" % (b"x" * 50) * 800,
        b"Date: 1\r\n" * 800,
        b"a: b\r\n" * 10_000,
    ],
    ids=["a long expiry", "many expiries", "many cookies", "much noise", "many fields"],
)
def test_a_stored_answer_is_at_most_a_kibibyte_more_than_it_counts_for(head: bytes) -> None:
    digest, given = AnswerDigest(), Outcome(200, head, b"")
    stored = digest.to_store(given)
    assert len(stored.head) <= digest.shared_bytes(given) + 1024
    assert digest(stored) == digest(given)
