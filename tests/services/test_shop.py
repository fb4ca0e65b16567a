"""Copies that can't give an old answer again: it had failed for a moment, or they hold something else."""

import re
import shutil
from pathlib import Path

import pytest
from tests.e2e.harness import Cluster, PersistentClient, eventually
from tests.e2e.test_deadletters import letters
from tests.services.harness import Services, states


@pytest.fixture
def lock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a file that locks the database at all copies."""
    monkeypatch.setenv("SHOP_LOCK", str(tmp_path / "lock"))
    return tmp_path / "lock"


@pytest.fixture
def prices(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the file that a service reads at its start. Without it, its prices are drawn by chance."""
    monkeypatch.setenv("SHOP_PRICES", str(tmp_path / "prices"))
    (tmp_path / "prices").write_text("spring")
    return tmp_path / "prices"


def sell(client: PersistentClient, what: str) -> int:
    return client.write(f"/sales?what={what}", None).status


def test_what_failed_for_a_moment_at_all_copies_stops_no_writes(services: Services, lock: Path, prices: Path) -> None:
    """A copy that is rebuilt would do it now. It goes on without, as the others did."""
    shop = services.uvicorn("shop")
    with PersistentClient(shop.urls()) as client:
        assert sell(client, "tea") == 201
        shop.settled()  # the third copy must meet the lock at the same request as the others
        lock.touch()
        assert sell(client, "milk") == 500
        shop.settled()
        lock.unlink()
        assert sell(client, "sugar") == 201
        shop.kill("r1", "app")
        shop.wait_ready()
        assert sell(client, "salt") == 201
    truth = [f"{what} as in spring" for what in ("tea", "sugar", "salt")]
    eventually(lambda: states(shop, "/sales") == [truth] * 3, 30, "all copies are equal")
    shop.settled()
    assert letters(shop) == []


def test_copies_are_equal_once_an_operator_has_writes_go_on(services: Services, lock: Path, prices: Path) -> None:
    """Some have lived on since the prices changed, and hold the old ones. Where prices go by chance, none are equal."""
    shop = services.uvicorn("shop")
    with PersistentClient(shop.urls()) as client:
        assert sell(client, "tea") == 201
        assert client.write("/receipts", None).body == b'{"sale":"tea as in spring"}'
        prices.unlink()
        shop.kill("r1", "app")
        index = refused_because_of(shop, "POST /receipts")
        assert shop.cli("deadletter", "drop", index).returncode == 0
        eventually(lambda: "copies still differ" in shop.log(), 60, "they are rebuilt, and differ")
        assert refused_because_of(shop, "POST /receipts") == index
        prices.write_text("summer")
        assert shop.cli("deadletter", "drop", index).returncode == 0
        eventually(lambda: sell(client, "milk") == 201, 60, "writes go on")
    shop.settled()
    truth = ["tea as in summer", "milk as in summer"]
    assert states(shop, "/sales") == [truth] * 3
    assert letters(shop) == []


def test_copies_whose_ledgers_disagree_are_found_without_a_write(services: Services, lock: Path, prices: Path) -> None:
    """Two ledgers are set back, and their copies sell what had failed. The third holds what the client was told."""
    shop = services.uvicorn("shop")
    shop.settled()
    empty = ledger_of(shop, "r1").read_bytes()
    with PersistentClient(shop.urls()) as client:
        lock.touch()
        assert sell(client, "milk") == 500
    shop.settled()
    lock.unlink()
    shop.command("r3", "pause")
    for name in ("r1", "r2"):
        shop.command(name, "pause")
        ledger_of(shop, name).write_bytes(empty)
    for name in ("r1", "r2"):
        shop.kill(name, "sidecar")
    eventually(lambda: {shop.replica(name).state for name in ("r1", "r2")} == {"ready"}, 60, "two serve again")
    shop.command("r3", "resume")
    ends = "most copies gave other answers"
    eventually(lambda: len(re.findall(rf"r3 \|.*{ends}", shop.log())) > 1, 60, "r3 ends, and does so again")
    assert not re.search(r"r3 \|.*state=ready", shop.log().partition(ends)[2])


def test_a_replica_whose_ledger_is_gone_stays_away(services: Services, lock: Path, prices: Path) -> None:
    """Together with one that was behind, it would agree anew on what had failed."""
    shop = services.uvicorn("shop")
    with PersistentClient(shop.urls()) as client:
        for name in ("tea", "milk", "salt"):
            sell(client, name)
            shop.settled()
    shop.command("r1", "pause")
    shutil.rmtree(ledger_of(shop, "r1").parent)
    shop.kill("r1", "sidecar")
    eventually(lambda: re.search(r"r1 \|.*record of answers is gone", shop.log()), 60, "r1 says why it ends")


def ledger_of(cluster: Cluster, name: str) -> Path:
    return cluster.data_dir / name / "data" / "answers" / "ledger"


def refused_because_of(cluster: Cluster, request: str) -> str:
    """Return the number of the letter because of which writes are refused, once a copy that is up can tell."""
    row = eventually(lambda: next((row for row in letters(cluster) if row["request"] == request), None), 60, "listed")
    assert row["cause"] == "differs"
    return str(row["index"])
