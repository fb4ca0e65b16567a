"""FastAPI on uvicorn: exceptions in handlers, a slow restore, a service that hangs."""

import json
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from tests.e2e.harness import Answer, Client, PersistentClient, Replica, eventually, kill
from tests.services.harness import (
    UVICORN,
    WRITES_PER_SECOND,
    Load,
    Services,
    is_ready,
    kill_in_turn,
    listens,
    states,
)

LEAVES_SECONDS_MAX = 3.0
"""Until a replica whose service hangs takes no more clients of the shared front."""
SLOW_RESTORE = ("env", "SECONDS_PER_ACCOUNT=0.02", *UVICORN, "bank:app")


def deposit(account: str) -> dict[str, object]:
    return {"account": account, "amount": 1}


@pytest.mark.parametrize(("path", "status"), [("/withdrawals", 500), ("/statements", 202)])
def test_an_exception_costs_no_deposit(services: Services, path: str, status: int) -> None:
    """uvicorn closes the connection after the answer, in a handler's exception and in a background task's."""
    bank = services.uvicorn("bank")
    with PersistentClient(bank.urls()) as client:
        for number in range(10):
            assert client.write("/deposits", deposit("ann")).status == 201
            if number == 4:
                assert client.write(path, deposit("nobody")).status == status
    kill_in_turn(bank, lambda: states(bank, "/accounts") == [{"ann": 10}] * 3)


@pytest.mark.timeout(180)
@pytest.mark.long(short_form="test_two_exceptions_cost_others_nothing")
def test_an_exception_a_second_costs_others_nothing(services: Services) -> None:
    bank = services.uvicorn("bank")
    with Load(bank.urls(), "/deposits", deposit) as load, PersistentClient(bank.urls()) as client:
        for _ in range(5):
            load.go_on(WRITES_PER_SECOND)
            assert client.write("/withdrawals", deposit("nobody")).status == 500
        load.go_on(WRITES_PER_SECOND)
        assert load.gaps() == []
    kill_in_turn(bank, lambda: states(bank, "/accounts") == [dict.fromkeys(load.answered, 1)] * 3)


def test_nothing_is_read_from_a_service_that_is_being_restored(services: Services) -> None:
    """Reads of r1 wait for a majority; it returns when another service listens there, which holds little yet."""
    project = services.project("bank.py")
    bank = services.start(SLOW_RESTORE, "--snapshot", "http", "--snapshot-entries", "50", project=project)
    with Load(bank.urls(), "/deposits", deposit) as load:
        load.go_on(200)
    truth = dict.fromkeys(load.answered, 1)
    reader = bank.settled().replicas[0]
    for name in ("r2", "r3"):
        bank.command(name, "pause")
    with ThreadPoolExecutor(12) as pool:
        reading = [pool.submit(read, reader.client_url) for _ in range(12)]
        eventually(lambda: in_flight(reader) == len(reading), 5, "all reads have arrived")
        kill(reader.app_pid)
        eventually(lambda: not listens(reader.app_url), 5, "the service is gone")
        eventually(lambda: listens(reader.app_url), 10, "another one listens")
        for name in ("r2", "r3"):
            bank.command(name, "resume")
        answers = [asked.result() for asked in reading]
    assert {answer.status for answer in answers} <= {200, 503, 504}
    assert all(json.loads(answer.body) == truth for answer in answers if answer.status == 200), answers
    bank.settled()
    assert states(bank, "/accounts") == [truth] * 3


def in_flight(replica: Replica) -> int:
    """Return how many calls of clients the replica has not answered yet."""
    with Client(replica.admin_url) as admin:
        return int(json.loads(admin.ask("GET", "/status").body)["in_flight"])


def read(url: str) -> Answer:
    with Client(url) as client:
        return client.ask("GET", "/accounts")


def test_an_idle_service_that_hangs_leaves_the_shared_front_too(services: Services) -> None:
    """Nobody writes: only that it gives no sign of life tells."""
    bank = services.uvicorn("bank", "--ready", "/accounts")
    hung = bank.replica("r2")
    assert hung.app_pid is not None
    os.kill(hung.app_pid, signal.SIGSTOP)
    eventually(lambda: not is_ready(hung), 10, "r2 has left the shared front")
    eventually(lambda: is_ready(hung), 20, "it was started anew")


def test_a_service_that_hangs_while_clients_only_read_leaves_the_shared_front(services: Services) -> None:
    """It is never idle, and no write shows that its peers are further."""
    hung = services.uvicorn("bank", "--ready", "/accounts").replica("r2")
    assert hung.app_pid is not None
    with Client(hung.client_url) as client:
        assert client.ask("GET", "/accounts").status == 200
        os.kill(hung.app_pid, signal.SIGSTOP)
        client.connection.request("GET", "/accounts")
        eventually(lambda: not is_ready(hung), 15, "r2 has left the shared front")
    os.kill(hung.app_pid, signal.SIGCONT)
    eventually(lambda: is_ready(hung), 20, "it is back")


def test_a_hung_service_leaves_the_shared_front(services: Services) -> None:
    bank = services.uvicorn("bank")
    hung = bank.replica("r2")
    others = [url for url in bank.urls() if url != hung.client_url]
    shared = bank.status().url
    assert hung.app_pid is not None
    with Load(others, "/deposits", deposit) as load:
        load.go_on(WRITES_PER_SECOND)
        os.kill(hung.app_pid, signal.SIGSTOP)
        eventually(lambda: not is_ready(hung), LEAVES_SECONDS_MAX, "r2 has left the shared front")
        for number in range(60):
            with Client(shared, seconds_max=2) as client:
                assert client.ask("POST", "/deposits", deposit(f"shared-{number}")).status == 201
        with suppress(ProcessLookupError):
            os.kill(hung.app_pid, signal.SIGCONT)
        assert load.gaps() == []
    bank.settled()
    truth = dict.fromkeys([*load.answered, *(f"shared-{number}" for number in range(60))], 1)
    assert states(bank, "/accounts") == [truth] * 3


def remove(at: Replica, name: str) -> Answer:
    with Client(at.admin_url) as admin:
        version = admin.ask("GET", "/members").headers["etag"]
        return admin.ask("POST", "/members", {"remove": {"replica": int(name[1:])}}, If_Match=version)


@pytest.mark.slow
def test_most_voters_are_not_removed_while_the_rest_may_lack_an_answer(services: Services) -> None:
    """The leader can't know that the two who go have not agreed on the slow write, and told its client."""
    bank = services.uvicorn("bank", "--call-seconds", "30")
    leader = bank.leader()
    first, second = (replica.name for replica in bank.status().replicas if replica.name != leader.name)
    with ThreadPoolExecutor() as pool, Client(leader.client_url) as client:
        paid = pool.submit(client.ask, "POST", "/interest?seconds=4")
        eventually(lambda: bank.replica(leader.name).lag, 3, "the write is ordered")
        assert remove(leader, first).status == 200
        refusals = []
        while (answer := remove(leader, second)).status != 200:
            refusals.append(json.loads(answer.body)["title"])
        assert bank.replica(leader.name).lag == 0
        assert paid.result().status == 200
    assert f"replica {second[1:]} may have answers that the others still lack; ask again" in refusals
