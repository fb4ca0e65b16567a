"""Chance in a service: in what it answers, and in what it only stores. And a copy that differs from the others."""

import json
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from tests.e2e.harness import Answer, Client, Cluster, PersistentClient, eventually, kill
from tests.e2e.test_deadletters import letters
from tests.services.harness import UVICORN, Services, rebuild, refused, states

SNAPSHOTS = ("--snapshot", "http", "--snapshot-entries", "50")
FOUND_SECONDS_MAX = 90.0
"""Until what is stored by chance is found out, in a service that is written to all the time."""


def add(client: PersistentClient, number: int) -> Answer:
    return client.write(f"/numbers?number={number}", None)


def served(reader: Client, path: str) -> Answer | None:
    """Read; a copy that is being rebuilt refuses."""
    answer = reader.ask("GET", path)
    return answer if answer.status == 200 else None


def is_read_alike(lottery: Cluster) -> bool:
    answers = set()
    for url in lottery.urls():
        with Client(url) as reader:
            answer = served(reader, "/numbers")
            answers.add(answer and answer.body)
    return len(answers) == 1 and None not in answers


def ticket(lottery: Cluster, client: PersistentClient, **fields: Any) -> float:
    """Buy one early in a period of 5 s, so that all copies say the same; return until when it is valid."""
    eventually(lambda: time.time() % 5 < 2, 15, "a period has just begun")
    answer = client.write("/tickets?number=7", None, **fields)
    assert answer.status == 201
    lottery.settled()
    return float(json.loads(answer.body)["valid_until"])


def test_chance_in_an_answer_is_refused_and_named(services: Services) -> None:
    lottery = services.uvicorn("lottery")
    with PersistentClient(lottery.urls()) as client:
        for number in range(5):
            assert add(client, number).status == 201
        assert refused(client.write("/draws", None), "POST", "/draws", "body")
        assert refused(add(client, 5), "POST", "/draws", "body")
    truth = [0, 1, 2, 3, 4]
    eventually(lambda: states(lottery, "/numbers") == [truth] * 3, 30, "all copies are equal again")
    for url in lottery.urls():
        with Client(url) as reader:
            answer = eventually(lambda: served(reader, "/numbers"), 30, "reads go on")
            assert answer.body == b"[0.0,1.0,2.0,3.0,4.0]"


def test_a_split_is_decided_though_the_third_copy_never_gets_there(services: Services, tmp_path: Path) -> None:
    """So it goes with PocketBase, if a second ends while the copies make a login's token."""
    lottery, odds = services.uvicorn("lottery"), tmp_path / "odds"
    odds.write_text("3:1")
    with PersistentClient(lottery.urls()) as client:
        assert client.write(f"/bets?number=7&odds_file={odds}", None).status == 201
        lottery.settled()
        odds.write_text("2:1")
        lottery.kill("r3", "app")
        assert client.write("/draws", None, seconds_max=50).code == "not_deterministic"


def test_the_sender_and_the_operator_are_told_before_the_copies_are_rebuilt(services: Services) -> None:
    slow = ("sh", "-c", 'sleep 4 && exec "$@"', "sh", *UVICORN, "lottery:app")
    lottery = services.start(slow, project=services.project("lottery.py"))
    with Client(lottery.urls()[0]) as client:
        assert refused(client.ask("POST", "/draws", Idempotency_Key="first"), "POST", "/draws", "body")
    assert [letter["request"] for letter in letters(lottery)] == ["POST /draws"]


def test_an_answer_that_is_too_long_is_not_cut_off_elsewhere_at_each_copy(services: Services) -> None:
    lottery = services.uvicorn("lottery")
    with Client(lottery.urls()[0]) as client:
        assert client.ask("POST", "/printouts?pages=400").code == "bad_upstream"
    lottery.settled()
    assert states(lottery, "/numbers") == [[400]] * 3


def test_a_clock_in_an_answer_takes_no_copy_away_for_ever(services: Services) -> None:
    """Copies that answer in the same moment agree. Rebuilt, they answer something else, and hold the same."""
    lottery = services.uvicorn("lottery")
    with PersistentClient(lottery.urls()) as client:
        valid_until = ticket(lottery, client, Idempotency_Key="first")
    eventually(lambda: time.time() > valid_until, 10, "the next answer would be another one")
    rebuild(lottery)
    for url in lottery.urls():
        with Client(url) as reader:
            assert eventually(lambda: served(reader, "/numbers"), 30, "reads go on").body == b"[7.0]"
            assert reader.ask("POST", "/tickets?number=7", Idempotency_Key="first").code == "outcome_unknown"


@pytest.mark.long(short_form="test_a_form_that_leads_to_the_login_page_in_a_replay_takes_one_copy_away")
def test_no_copy_serves_without_what_was_written_under_a_session_that_has_expired(services: Services) -> None:
    """The first answer that differs is harmless, the next one is a refusal of what had succeeded."""
    lottery = services.uvicorn("lottery")
    with PersistentClient(lottery.urls()) as client:
        valid_until = ticket(lottery, client)
        eventually(lambda: time.time() > valid_until, 10, "a new period of time begins")
        valid_until = ticket(lottery, client)
        assert client.write(f"/admissions?number=8&valid_until={valid_until}", None).status == 201
    eventually(lambda: time.time() > valid_until, 10, "the session has expired")
    for replica in lottery.status().replicas:
        kill(replica.app_pid)
    eventually(lambda: lottery.log().count("status 401, not 201") >= 6, 60, "all copies have tried it twice")
    for url in lottery.urls():
        with Client(url) as reader:
            assert reader.ask("GET", "/numbers").status == 503


def test_a_form_that_leads_to_the_login_page_in_a_replay_takes_one_copy_away(services: Services) -> None:
    lottery, valid_until = services.uvicorn("lottery"), time.time() + 4
    with PersistentClient(lottery.urls()) as client:
        assert client.write(f"/forms?number=7&valid_until={valid_until}", None).headers["location"] == "/numbers"
        lottery.settled()
        eventually(lambda: time.time() > valid_until, 10, "the session has expired")
        lottery.kill("r3", "app")
        (letter,) = eventually(lambda: letters(lottery), 60, "it is named")
        assert letter["cause"] == "alone"
        assert add(client, 8).status == 201
    assert lottery.replica("r3").state != "ready"


def test_copies_with_a_later_snapshot_begin_before_the_request_like_the_others(
    services: Services, tmp_path: Path
) -> None:
    """No drill is held, so all snapshots count as proven. Those of r1, r2 and r3 are at 30, 10 and 20."""
    (project := services.project("lottery.py")).joinpath("outlive.toml").write_text("snapshot.drill = false")
    lottery = services.start(
        (*UVICORN, "lottery:app"), "--snapshot", "http", "--snapshot-entries", "30", project=project
    )
    (odds := tmp_path / "odds").write_text("1")
    with PersistentClient(lottery.urls()) as client:
        for number in range(22):
            path = f"/stakes?stake_file={odds}" if number == 14 else f"/numbers?number={number}"
            assert client.write(path, None).status == 201
        eventually(lambda: [*lottery.data_dir.glob("r3/data/snapshots/*.snapshot")], 20, "r3 has a snapshot")
        odds.write_text("2")
        lottery.kill("r2", "app")
        letter = eventually(partial(halting_letter, lottery, "body"), 60, "writes are refused")
        # To a restored copy, a file that has changed looks like state that its snapshot lacks.
        assert "may lack state" in lottery.cli("deadletter", "drop", str(letter["index"])).stderr
        assert lottery.cli("deadletter", "drop", "--force", str(letter["index"])).returncode == 0
        eventually(lambda: add(client, 99).status == 201, 60, "writes go on")
    lottery.settled()
    one, *others = states(lottery, "/numbers")
    assert others == [one, one]


@pytest.mark.long(short_form="test_a_command_that_fails_after_its_other_body_was_accepted_gets_a_new_letter")
def test_a_loss_can_be_accepted_after_another_answer_to_the_same_request_was(
    services: Services, tmp_path: Path
) -> None:
    lottery, odds = services.uvicorn("lottery"), tmp_path / "odds"
    odds.write_text("3:1")
    with PersistentClient(lottery.urls()) as client:
        assert client.write(f"/bets?number=7&odds_file={odds}", None).status == 201
        for number, (now, differing) in enumerate((("2:1", "body"), ("closed", "status 200, not 201")), 1):
            lottery.settled()
            odds.write_text(now)
            for replica in lottery.status().replicas:
                kill(replica.app_pid)
            letter = eventually(partial(halting_letter, lottery, differing), 60, f"writes are refused: {differing}")
            dropped = lottery.cli("deadletter", "drop", str(letter["index"]))
            if now == "closed":
                assert "--force" in dropped.stderr
                dropped = lottery.cli("deadletter", "drop", str(letter["index"]), "--force")
            assert dropped.returncode == 0
            eventually(lambda: add(client, number).status == 201, 60, "writes go on")  # noqa: B023
    lottery.settled()
    assert states(lottery, "/numbers") == [[1, 2]] * 3


def halting_letter(lottery: Cluster, differing: str) -> dict[str, Any] | None:
    found = (letter for letter in letters(lottery) if letter["cause"] == "differs" and differing in letter["differing"])
    return next(found, None)


def test_the_first_answer_is_enough_where_the_operator_says_so(services: Services) -> None:
    (services.project() / "outlive.toml").write_text('answers = "first"\n')
    lottery = services.uvicorn("lottery")
    with PersistentClient(lottery.urls()) as client:
        assert client.write("/draws", None).status == 201


@pytest.mark.parametrize(("method", "path"), [("POST", "/sealed-draws"), ("GET", "/visits")])
def test_what_is_stored_and_not_answered_is_found(services: Services, method: str, path: str) -> None:
    """Every copy answers the same, and holds something else."""
    lottery = services.uvicorn("lottery", *SNAPSHOTS)
    told = written_beside(lottery, method, path)
    answer = eventually(lambda: next(told), FOUND_SECONDS_MAX, "a write is refused")
    assert answer.status == 503


@pytest.mark.long(short_form="test_copies_are_equal_once_an_operator_has_writes_go_on")
def test_copies_that_had_parted_are_equal_again_once_the_service_is_mended(services: Services) -> None:
    lottery = services.uvicorn("lottery", *SNAPSHOTS)
    told = written_beside(lottery, "POST", "/sealed-draws")
    eventually(lambda: next(told), FOUND_SECONDS_MAX, "a write is refused")
    first, second, _ = states(lottery, "/numbers")
    assert first != second
    eventually(lambda: is_read_alike(lottery), 30, "one copy answers the reads of all replicas")
    lottery.stop()
    program = services.project() / "lottery.py"
    program.write_text(program.read_text().replace("random.random()", "0.5"))
    lottery = services.start((*UVICORN, "lottery:app"), *SNAPSHOTS, "--keep-log", project=services.project())
    (letter,) = letters(lottery)
    assert lottery.cli("deadletter", "drop", str(letter["index"])).returncode == 0
    with PersistentClient(lottery.urls()) as client:
        eventually(lambda: add(client, 7).status == 201, 60, "this replica has heard of the drop, too")
    lottery.settled()  # the answer came from a majority, and the third copy may still replay
    first, *others = states(lottery, "/numbers")
    assert others == [first] * 2


def written_beside(lottery: Cluster, method: str, path: str) -> Iterator[Answer | None]:
    """Make the copies differ, and go on writing; yield the answer that says so, and None for every other."""
    with PersistentClient(lottery.urls()) as client, Client(lottery.urls()[0]) as visitor:
        number = 0
        while True:
            assert visitor.ask(method, path).status in (200, 201, 503)
            number += 1
            answer = add(client, number)
            yield answer if answer.code == "not_deterministic" else None


def test_a_copy_that_differs_is_outvoted_and_rebuilt(services: Services) -> None:
    """Somebody writes to the service of r2, past its sidecar."""
    bank = services.uvicorn("bank")
    deposit = {"account": "ann", "amount": 1}
    with PersistentClient(bank.urls(), first=1) as client:
        assert client.write("/deposits", deposit).body == b'{"balance":1}'
        with Client(bank.replica("r2").app_url) as intruder:
            assert intruder.ask("POST", "/deposits", {"account": "ann", "amount": 100}).body == b'{"balance":101}'
        assert client.write("/deposits", deposit).body == b'{"balance":2}'
    eventually(lambda: states(bank, "/accounts") == [{"ann": 2}] * 3, 30, "all copies are equal again")
    bank.settled()
