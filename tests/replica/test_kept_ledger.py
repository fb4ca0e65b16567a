"""The ledger on disk: what a process that is killed leaves to the next one, and what a power cut may take."""

import os
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from structlog.testing import capture_logs
from tests.replica.crowd import Crowd
from tests.replica.parts import no_room

from outlive.errors import StorageBroken
from outlive.replica import kept_ledger
from outlive.replica.answers import (
    DIGEST_BYTES,
    NOT_EXECUTED,
    SAID_503,
    UNKNOWN,
    AnswerDigest,
    Ledger,
    is_undone,
    matches,
    to_request,
)
from outlive.replica.kept_ledger import Held, KeptLedger, cut_file
from outlive.sim.power import Power
from outlive.types import Outcome

KIND = b"k" * 16


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "ledger"


def digests(*numbers: int) -> bytes:
    return b"".join(number.to_bytes(DIGEST_BYTES, "big") for number in numbers)


def opened(file: Path, *, kind: bytes = KIND, first_life: bool = False) -> KeptLedger:
    return KeptLedger(file, kind, first_life=first_life)


def held(ledger: Ledger) -> tuple[int, bytes]:
    return ledger.first, ledger.run(ledger.first, ledger.last)


def test_what_was_kept_is_there_after_the_process_was_killed(file: Path) -> None:
    first = opened(file, first_life=True)
    first.put(1, digests(1, 2, 3))
    first.write(2)
    first.put(4, digests(4))
    second = opened(file)
    assert (held(second), second.agreed_at_start, second.forgotten_until) == ((1, digests(1, 2, 3)), 2, 0)


def test_a_file_that_can_neither_be_written_nor_put_aside_ends_the_replica(file: Path) -> None:
    ledger = opened(file, first_life=True)
    file.mkdir()
    file.with_suffix(".outdated").touch()
    with pytest.raises(StorageBroken, match="replace this replica"):
        ledger.write(0)


STEPS = st.lists(
    st.tuples(st.sampled_from(["put", "cut", "forget", "write"]), st.integers(0, 12), st.lists(st.integers(1, 9)))
)


@settings(deadline=None, max_examples=60)
@given(steps=STEPS)
def test_whatever_changed_the_file_tells_it(
    tmp_path_factory: pytest.TempPathFactory, steps: list[tuple[str, int, list[int]]]
) -> None:
    file = tmp_path_factory.mktemp("kept") / "ledger"
    ledger, plain = opened(file, first_life=True), Ledger(1)
    for what, place, numbers in steps:
        for one in (ledger, plain):
            if what == "put":
                one.put(min(one.first + place, one.last + 1), digests(*numbers))
            elif what == "cut":
                one.cut(place)
            elif what == "forget":
                one.forget(place)
        if what == "write":
            ledger.write(place)
            assert held(opened(file)) == held(plain)
    assert held(ledger) == held(plain)


def three_changes(file: Path) -> tuple[KeptLedger, list[bytes]]:
    """Return the ledger, and the file after each."""
    ledger, stages = opened(file, first_life=True), []
    for number in (1, 2, 3):
        ledger.put(number, digests(number))
        ledger.write(0)
        stages.append(file.read_bytes())
    return ledger, stages


def test_a_change_that_a_kill_has_cut_short_is_not_taken(file: Path) -> None:
    _, (_, before, whole) = three_changes(file)
    file.write_bytes(before + whole[len(before) : -1])
    assert (held(opened(file)), opened(file).forgotten_until) == ((1, digests(1, 2)), None)


def test_a_power_cut_may_take_what_was_not_synced(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    _, (synced, _, whole) = three_changes(file)
    monkeypatch.setattr(kept_ledger, "cache_id", lambda directory: "x" * 36)
    for length in range(len(synced), len(whole)):
        for rest in (b"", bytes(len(whole) - length)):
            file.write_bytes(whole[:length] + rest)
            assert held(opened(file)) in ((1, digests(1)), (1, digests(1, 2)))


@pytest.mark.parametrize("power_cut", [False, True])
def test_any_other_damage_is_refused(file: Path, monkeypatch: pytest.MonkeyPatch, power_cut: bool) -> None:
    """Without the answers behind it, this copy could help another answer to a majority."""
    ledger, _ = three_changes(file)
    if power_cut:
        ledger.sync()
        ledger.write(0)
        monkeypatch.setattr(kept_ledger, "cache_id", lambda directory: "x" * 36)
    whole = file.read_bytes()
    for at, byte in enumerate(whole):
        for rest in (b"", bytes(len(whole) - at), bytes([byte ^ 1]) + whole[at + 1 :]):
            file.write_bytes(whole[:at] + rest)
            with pytest.raises(StorageBroken, match="damaged"):
                opened(file)


def test_an_idle_ledger_comes_to_rest(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ledger, _ = three_changes(file)
    ledger.sync()
    ledger.write_agreed(0)
    monkeypatch.setattr(kept_ledger, "fsync_path", lambda path: pytest.fail("synced again"))
    monkeypatch.setattr(kept_ledger, "_append", lambda *_: pytest.fail("written again"))
    ledger.sync()
    ledger.write_agreed(0)


def test_a_sync_that_fails_during_an_append_is_not_forgotten(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ledger, _ = three_changes(file)
    ledger.put(4, digests(4))
    monkeypatch.setattr(kept_ledger, "fsync_path", no_room)
    monkeypatch.setattr(kept_ledger, "_append", lambda *_: ledger.sync())  # and the kernel drops what was written
    ledger.write(0)
    monkeypatch.undo()
    ledger.write(0)
    assert held(opened(file)) == (1, digests(1, 2, 3, 4))


def test_the_file_of_an_earlier_build_is_read(file: Path) -> None:
    """Its head has neither lengths nor a checksum."""
    _, (*_, whole) = three_changes(file)
    file.write_bytes(whole[:60] + whole[80:])
    assert (held(opened(file)), opened(file).forgotten_until) == ((1, digests(1, 2, 3)), 0)


def test_damage_after_a_clean_stop_does_not_pass_for_a_kill(file: Path) -> None:
    ledger = opened(file, first_life=True)
    ledger.put(1, digests(1))
    ledger.close(1)
    file.write_bytes(file.read_bytes()[:-1])
    with pytest.raises(StorageBroken, match="damaged"):
        opened(file)


def test_a_failure_is_on_the_disk_before_anybody_is_told(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """No replay gives it again. The request would succeed then, and take the place of a write that was answered."""
    power = Power()
    for name in ("cache_id", "fsync_path", "replace_file"):
        monkeypatch.setattr(kept_ledger, name, getattr(power, name))
    ledger = opened(file, first_life=True)
    for index, digest in enumerate((digests(1), SAID_503, digests(3)), 1):
        ledger.put(index, digest)
        ledger.write(0)
    power.cut([file.parent])
    assert held(opened(file)) == (1, digests(1) + SAID_503)


def test_a_file_that_is_put_aside_stays_so_after_a_power_cut(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It was settled, so it would pass for all that this copy has answered."""
    opened(file, first_life=True).close(0)
    on_disk: list[str] = []
    monkeypatch.setattr(kept_ledger, "replace_file", no_room)
    monkeypatch.setattr(kept_ledger, "fsync_path", lambda path: on_disk.extend(one.name for one in path.iterdir()))
    opened(file).write(0)
    assert on_disk == ["ledger.outdated"]


def test_no_answer_is_told_while_the_disk_may_not_know_that(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    opened(file, first_life=True).close(0)
    for name in ("replace_file", "fsync_path"):
        monkeypatch.setattr(kept_ledger, name, no_room)
    (ledger := opened(file)).write(0)
    assert ledger.awaits_disk
    monkeypatch.undo()
    ledger.write(0)
    assert not ledger.awaits_disk


def test_after_a_power_cut_answers_may_be_missing(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ledger = opened(file, first_life=True)
    ledger.put(1, digests(1))
    ledger.write(1)
    monkeypatch.setattr(kept_ledger, "cache_id", lambda directory: "x" * 36)
    after = opened(file)
    assert (held(after), after.forgotten_until) == ((1, digests(1)), None)
    after.bound_forgotten(7)
    after.write(1)
    assert opened(file).forgotten_until == 7, "the next life knows no more about the first one"


def test_after_a_clean_end_the_machine_may_be_restarted(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ledger = opened(file, first_life=True)
    ledger.put(1, digests(1))
    ledger.close(1)
    monkeypatch.setattr(kept_ledger, "cache_id", lambda directory: "x" * 36)
    after = opened(file)
    assert (held(after), after.forgotten_until) == ((1, digests(1)), 0)
    after.write(1)
    monkeypatch.setattr(kept_ledger, "cache_id", lambda directory: "y" * 36)
    assert opened(file).forgotten_until is None


def test_what_an_earlier_life_left_is_in_the_file_that_replaces_it(file: Path) -> None:
    first = opened(file, first_life=True)
    first.put(1, digests(1))
    first.close(1)
    opened(file).write(1)
    assert held(opened(file)) == (1, digests(1))


def test_the_file_is_never_replaced_by_one_that_the_disk_lacks(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A power cut would take all answers then, not just the last ones."""
    synced: list[int] = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append(os.fstat(descriptor).st_ino))
    ledger = opened(file, first_life=True)
    ledger.put(1, digests(1))
    for until in (0, 1):
        synced.clear()
        ledger.bound_forgotten(until)
        ledger.write(1)
        assert file.stat().st_ino in synced


def test_digests_that_left_out_other_fields_say_nothing_of_the_fields(file: Path) -> None:
    ledger = opened(file, first_life=True)
    ledger.put(1, b"\1" * DIGEST_BYTES * 2)
    ledger.write(1)
    after = opened(file, kind=b"other" + bytes(11))
    assert held(after) == (1, (b"\1" * 2 + bytes(6) + b"\1" * 8) * 2), "a peer may have counted the second"
    assert (after.agreed_at_start, after.forgotten_until) == (1, None)


@pytest.mark.parametrize(("ignored", "may_lead_elsewhere"), [("Set-Cookie", False), ("Location", True)])
def test_they_still_tell_where_a_redirect_leads(file: Path, ignored: str, may_lead_elsewhere: bool) -> None:
    """A form that is refused in a replay leads to the login page, and nothing else shows that."""
    before, now = AnswerDigest(), AnswerDigest([ignored])
    saved, refused = (Outcome(302, b"Location: %b\r\nSet-Cookie: a\r\n" % to, b"") for to in (b"/notes", b"/login"))
    ledger = opened(file, kind=before.kind, first_life=True)
    ledger.put(1, to_request(b"id", before(saved)))
    ledger.write(1)
    agreed = opened(file, kind=now.kind).get(1)
    assert matches(to_request(b"id", now(saved)), agreed)
    assert matches(to_request(b"id", now(refused)), agreed) == may_lead_elsewhere
    assert is_undone(agreed, before(refused), before.parts(refused))


def test_a_file_that_tells_too_little_still_tells_what_it_had(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A later life must not take it for all there was. Nor may it do without: it would not know what had failed."""
    ledger = opened(file, first_life=True)
    ledger.put(1, digests(1))
    ledger.write(0)
    with monkeypatch.context() as full, capture_logs() as logs:
        full.setattr(os, "pwrite", refuse)
        full.setattr(kept_ledger, "replace_file", refuse)
        for number in (2, 3):
            ledger.put(number, digests(number))
            ledger.write(0)
        assert (held(opened(file)), opened(file).forgotten_until) == ((1, digests(1)), None)
        assert ledger.failure == "No space left on device"
        full.undo()
        ledger.close(0)
    assert ([entry["event"] for entry in logs], ledger.failure) == (["answers can't be kept"], "")
    ledger.write(0)
    assert held(opened(file)) == (1, digests(1, 2, 3))


def refuse(*_: object) -> int:
    raise OSError(28, "No space left on device")


@pytest.mark.parametrize(("last", "left"), [(9, (1, 2, 3)), (2, (1, 2)), (0, ())])
def test_a_rescue_keeps_the_agreed_answers_up_to_an_index(file: Path, last: int, left: tuple[int, ...]) -> None:
    first = opened(file, first_life=True)
    first.put(1, digests(1, 2, 3, 4))
    first.close(3)
    first.outvoted.touch()
    cut_file(file, KIND, Held(last), lambda index: None)
    again = opened(file)
    assert (held(again), again.agreed_at_start, again.forgotten_until) == ((1, digests(*left)), len(left), None)


@pytest.mark.parametrize(("voted", "last"), [(b"abcd", 4), (b"abxd", 2), (b"xbcd", 0), (b"ab", 2), (b"a", 1)])
def test_a_rescue_keeps_the_answers_to_what_was_voted_for(file: Path, voted: bytes, last: int) -> None:
    """The disk learns late that a slot is chosen. A failure does not tell its request, and stays if there is one."""
    created = (201).to_bytes(2, "big").ljust(DIGEST_BYTES, b"\1")
    first = opened(file, first_life=True)
    first.put(1, to_request(b"aa", created) + SAID_503 + to_request(b"cc", created) + SAID_503)
    first.close(4)
    marks: list[int] = []
    cut_file(file, KIND, Held(0, [bytes([letter]) * 16 for letter in voted]), marks.append)
    assert opened(file).last == last
    assert marks == [failure for failure in (2, 4) if failure > last][:1]


@pytest.mark.parametrize("before", [NOT_EXECUTED, UNKNOWN])
def test_a_rescue_keeps_a_failure_after_a_command_without_an_answer(file: Path, before: bytes) -> None:
    """It would be executed, though its client was told that it had failed."""
    first = opened(file, first_life=True)
    first.put(1, before + SAID_503 + NOT_EXECUTED)
    first.close(3)
    cut_file(file, KIND, Held(0, [b"aa", b"aa", b"bb"]), lambda index: None)
    assert opened(file).last == 2


def test_a_rescue_makes_up_for_a_missing_file(file: Path) -> None:
    marks: list[int] = []
    cut_file(file, KIND, Held(3), marks.append)
    assert (file.exists(), marks) == (True, [1])


def test_a_rescue_says_that_it_drops_a_damaged_file(file: Path) -> None:
    first = opened(file, first_life=True)
    first.put(1, digests(1, 2, 3))
    first.close(3)
    file.write_bytes(file.read_bytes()[:-1] + b"x")
    marks: list[int] = []
    with capture_logs() as said:
        cut_file(file, KIND, Held(3), marks.append)
    assert file.exists()
    assert opened(file).last == 0
    assert marks == [1]
    assert [line["why"].startswith("damaged") for line in said] == [True]


def test_an_answer_that_peers_have_agreed_on_first_is_on_file_before_it_leaves() -> None:
    """Else a rescue of this replica would execute a command that its client has seen fail."""
    with Crowd() as crowd:
        crowd.order(2)
        *quick, late = crowd.copies.values()
        late.known = 2
        crowd.pass_time(0.01)
        for copy in quick:
            copy.execute()
        crowd.pass_time(0.003)
        late.execute()
        assert late.agreement.may_leave == 2
        late.restart()
        assert late.agreement.agreed == 2
