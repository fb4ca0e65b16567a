"""A request that ends its service, and one that takes too long: one gap for everybody else, once, and no way back."""

import re
import subprocess
import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.e2e.harness import Client, Cluster, PersistentClient, eventually
from tests.e2e.test_deadletters import letters
from tests.services.harness import WRITES_PER_SECOND, Gap, Load, Services, comeback, node_modules, rebuild, states

from outlive.replica.fatal_reads import HELD_BACK
from outlive.replica.samples import GIVEN_UP

CALL_SECONDS = 5.0
"""What one call may take, by default."""
EXTRA_SECONDS_MAX = 2.0
"""Beyond the start of the service and the replay: to find out, to agree, and to go on."""


@pytest.mark.timeout(240)
@pytest.mark.parametrize(
    ("path", "call_seconds", "copies_needed"),
    [("/audits", 0.0, 3), ("/interest?seconds=40", CALL_SECONDS, 2)],
    ids=["kills", "hangs"],
)
def test_it_costs_the_others_one_gap(
    services: Services, capsys: pytest.CaptureFixture[str], path: str, call_seconds: float, copies_needed: int
) -> None:
    """Writes go on with two copies. A request that kills needs the third too, which tries it alone and dies again."""
    bank = services.uvicorn("bank", "--snapshot", "http", "--snapshot-entries", "1000")
    with Load(bank.urls(), "/deposits", lambda name: {"account": name, "amount": 1}) as load:
        load.go_on(3 * WRITES_PER_SECOND)
        before = len(load.gaps())
        with ThreadPoolExecutor() as pool:
            comebacks = pool.map(comeback, bank.status().replicas)
            assert_set_aside(bank, path)
            load.go_on(3 * WRITES_PER_SECOND)
        gaps = load.gaps()[before:]
        rebuild(bank)
        load.go_on(WRITES_PER_SECOND)
    # Start and replay are those within this gap: two rebuilds differ by seconds, and replay different stretches.
    last = letters(bank)[0]["index"] - 1
    awaited = sorted(comebacks, key=lambda one: one.reached(last))[copies_needed - 1]
    start_seconds, replay_seconds = awaited.listening - awaited.started, awaited.reached(last) - awaited.listening
    extra_seconds = longest(gaps) - start_seconds - replay_seconds - call_seconds
    with capsys.disabled():
        print(
            f"\n{path}: {len(gaps)} gap, {longest(gaps):.1f} s = start {start_seconds:.1f}"
            f" + replay {replay_seconds:.1f} + call {call_seconds:.1f} + rest {extra_seconds:.1f}"
        )
    assert len(gaps) <= 1
    assert extra_seconds <= EXTRA_SECONDS_MAX
    bank.settled()
    assert states(bank, "/accounts") == [dict.fromkeys(load.answered, 1)] * 3
    assert f"POST {path.partition('?')[0]}" in dead_letters(bank)


@pytest.mark.slow
@pytest.mark.timeout(180)
def test_one_that_ends_the_sidecar_too_is_set_aside(services: Services) -> None:
    bank = services.uvicorn("bank")
    with PersistentClient(bank.urls()) as client:
        assert client.write("/deposits", {"account": "before", "amount": 1}).status == 201
        assert client.write("/forecasts", None, 120).code == "set_aside"
        assert client.write("/deposits", {"account": "after", "amount": 1}).status == 201
    bank.settled()
    assert states(bank, "/accounts") == [{"before": 1, "after": 1}] * 3
    assert "POST /forecasts" in dead_letters(bank)


def assert_set_aside(cluster: Cluster, path: str) -> None:
    """Send the request, and again to each replica, as a client does that trusts no answer: all are the same."""
    key = f'"{uuid.uuid4()}"'
    urls = cluster.urls()
    with PersistentClient(urls) as client:
        answer = client.write(path, None, Idempotency_Key=key)
    assert (answer.status, answer.code) == (502, "set_aside")
    for url in urls:
        with PersistentClient([url]) as client:
            again = client.write(path, None, Idempotency_Key=key)
        assert (again.status, again.code) == (502, "set_aside")


def longest(gaps: list[Gap]) -> float:
    return max((gap.seconds for gap in gaps), default=0.0)


def dead_letters(cluster: Cluster) -> str:
    command = [sys.executable, "-m", "outlive", "deadletter", "list", "--data-dir", str(cluster.data_dir)]
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=30).stdout


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_one_that_ends_the_service_after_its_answer_is_left_to_the_operator(services: Services) -> None:
    """It was answered, so nobody may undo it alone; and no copy gets past it. More had been answered by then."""
    project = services.project("node/orders.js")
    (project / "node_modules").symlink_to(node_modules())
    shop = services.start(("node", "orders.js"), project=project)
    early, late = [f"{number}@early" for number in range(30)], [f"{number}@late" for number in range(30)]
    for mail in early:
        order(shop, mail)
    guilty = order(shop, "nowhere")
    with ThreadPoolExecutor(3) as pool:
        ordering = [pool.submit(order, shop, mail) for mail in late]
        (letter,) = eventually(lambda: letters(shop), 120, "it is named")
        assert (letter["index"], letter["request"], letter["cause"]) == (guilty, "POST /orders", "ends later")
        assert "undoes it at all copies" in shop.cli("deadletter", "drop", str(guilty)).stderr
        assert shop.cli("deadletter", "drop", "--force", str(guilty)).returncode == 0
    for one in ordering:
        one.result()
    shop.settled()
    eventually(lambda: len({str(orders) for orders in states(shop, "/orders")}) == 1, 60, "all copies are equal")
    (orders, *_) = states(shop, "/orders")
    assert isinstance(orders, list)
    assert sorted(orders) == sorted([*early, *late])


@pytest.mark.slow
@pytest.mark.timeout(180)
def test_a_read_that_ends_the_service_after_its_answer_is_not_repeated_for_ever(services: Services) -> None:
    """It is a sample read, so checkpoints and restores send it.

    Not every copy has to name it. One whose service ends while it is sampled drops the read at once, and says
    so in other words. If no peer has heard of the read by then, that is all.
    """
    project = services.project("node/orders.js")
    (project / "node_modules").symlink_to(node_modules())
    shop = services.start(("node", "orders.js"), "--snapshot", "http", "--snapshot-entries", "6", project=project)
    with Client(shop.urls()[0]) as client:
        assert client.ask("GET", "/report").status == 200
    mails: list[str] = []

    def all_outlive_their_checkpoints() -> bool:
        """For longer than it takes to tell peers of the read, and for the read to end a service."""
        before, until = len(shop.log()), time.monotonic() + 3
        while time.monotonic() < until:
            mails.append(f"{len(mails)}@shop")
            order(shop, mails[-1])
        since = shop.log()[before:]
        takers = set(re.findall(r"^(r\d) .* checkpoint room=", since, re.MULTILINE))
        return len(takers) == 3 and "no address: the boss" not in since

    eventually(lambda: all_outlive_their_checkpoints() and all_outlive_their_checkpoints(), 120, "no service ends")
    told = [line for line in shop.log().splitlines() if HELD_BACK in line or GIVEN_UP in line]
    assert "GET /report" in told[0]
    shop.settled()
    assert states(shop, "/orders") == [mails] * 3


def order(shop: Cluster, mail: str) -> int:
    """Order until that is answered; return the index of the order."""
    with PersistentClient(shop.urls()) as client:
        answer = client.write("/orders", {"mail": mail}, 150)
    assert answer.status == 201
    return int(answer.headers["outlive-index"])
