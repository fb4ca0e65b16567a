"""Requests that no copy can execute, or that each answers otherwise, and the operator who sees to them."""

import json
import sys
from pathlib import Path
from typing import Any

import pytest
from tests.e2e.harness import Client, Cluster, Clusters, eventually

UVICORN = (sys.executable, "-m", "uvicorn", "--port", "{port}", "orders:app")
OPTIONS = ("--ready", "/orders", "--request-seconds", "50")
"""Requests without a key wait through several starts of the service."""
PROJECT = Path(__file__).parent / "apps"


def letters(cluster: Cluster) -> list[dict[str, Any]]:
    listed = cluster.cli("deadletter", "list", "-o", "json")
    assert listed.returncode == 0, listed.stderr
    rows: list[dict[str, Any]] = json.loads(listed.stdout)
    return rows


def orders(cluster: Cluster) -> list[object]:
    return [json.loads(answer.body) for answer in cluster.ask_apps("/orders")]


def order(cluster: Cluster, what: str) -> None:
    """Place an order, at a replica that is ready."""
    cluster.wait_ready()
    with Client(cluster.urls()[0]) as client:
        answer = client.ask("POST", f"/orders?what={what}")
    assert answer.status == 201, answer


@pytest.mark.slow
@pytest.mark.timeout(240)
def test_an_operator_sees_to_what_was_set_aside(clusters: Clusters) -> None:
    cluster = clusters.start(UVICORN, *OPTIONS, project=PROJECT)
    order(cluster, "tea")

    with Client(cluster.urls()[1], seconds_max=60) as client:
        answer = client.ask("POST", "/imports?token=secret", {"password": "secret"}, Authorization="secret")
    assert (answer.status, answer.code) == (502, "set_aside")
    (letter,) = eventually(lambda: letters(cluster), 10, "it is listed")
    assert (letter["request"], letter["cause"]) == ("POST /imports", "ended")
    assert "secret" not in cluster.cli("deadletter", "list").stdout
    shown = cluster.cli("deadletter", "show", str(letter["index"])).stdout
    assert shown.startswith("POST /imports?token=secret HTTP/1.1\n")
    assert shown.endswith('\n\n{"password": "secret"}\n')

    order(cluster, "milk")
    retried = cluster.cli("deadletter", "retry", str(letter["index"]))
    assert (retried.returncode, retried.stdout) == (2, ""), retried.stderr
    assert retried.stderr.startswith("error: The request ended the service or its connection, and was set aside - ")
    (again,) = eventually(lambda: letters(cluster), 10, "it is set aside again")
    assert again["index"] > letter["index"]

    def old_letter() -> str:
        return cluster.cli("deadletter", "show", str(letter["index"])).stderr  # a client's 502 still names that one

    eventually(lambda: f"`outlive deadletter show {again['index']}`" in old_letter(), 10, "it leads to the new one")
    assert cluster.cli("deadletter", "drop", str(again["index"])).returncode == 0
    assert letters(cluster) == []
    order(cluster, "sugar")
    eventually(lambda: orders(cluster) == [["tea", "milk", "sugar"]] * 3, 30, "all copies hold all that was answered")


@pytest.mark.slow
@pytest.mark.timeout(240)
def test_writes_are_refused_until_an_operator_has_seen_why(clusters: Clusters) -> None:
    cluster = clusters.start(UVICORN, *OPTIONS, project=PROJECT)
    order(cluster, "tea")
    with Client(cluster.urls()[0], seconds_max=60) as client:
        answer = client.ask("POST", "/tickets")
        assert (answer.status, answer.code) == (503, "not_deterministic")
        cluster.wait_ready()
        assert client.ask("POST", "/orders?what=milk").code == "not_deterministic"
        assert client.ask("GET", "/orders").body == b'["tea"]', "reads go on"

    told = cluster.cli("status").stdout
    assert "writes are refused: The copies of the service differ after POST /tickets: body\n" in told
    (letter,) = letters(cluster)
    assert (letter["request"], letter["cause"], letter["differing"]) == ("POST /tickets", "differs", "body")
    retried = cluster.cli("deadletter", "retry", str(letter["index"]))
    assert retried.returncode == 2
    assert f"`outlive deadletter drop {letter['index']}`" in retried.stderr

    dropped = cluster.cli("deadletter", "drop", str(letter["index"]))
    assert (dropped.returncode, dropped.stderr) == (0, f"{letter['index']}: dropped\n")
    cluster.settled()
    order(cluster, "milk")
    eventually(lambda: orders(cluster) == [["tea", "milk"]] * 3, 30, "all copies are equal")


@pytest.mark.slow
@pytest.mark.timeout(240)
def test_the_status_does_not_repeat_the_last_words_of_a_paused_replica(clusters: Clusters) -> None:
    cluster = clusters.start(UVICORN, *OPTIONS, project=PROJECT)
    with Client(cluster.urls()[0], seconds_max=60) as client:
        assert client.ask("POST", "/tickets").code == "not_deterministic"
    with Client(cluster.admin_url) as admin:
        eventually(lambda: admin.ask("GET", "/status").body.count(b"after POST /tickets") == 3, 30, "all tell of it")
    cluster.wait_ready()
    (letter,) = letters(cluster)
    cluster.command("r3", "pause")

    assert cluster.cli("deadletter", "drop", str(letter["index"])).returncode == 0

    eventually(lambda: "writes are refused" not in cluster.cli("status").stdout, 20, "the halt is over")
    assert "paused" in cluster.cli("status").stdout
    assert "dead letters" not in cluster.cli("status").stdout


@pytest.mark.slow
def test_what_may_differ_and_how_long_a_call_may_take_are_for_the_operator_to_say(clusters: Clusters) -> None:
    settings = ("--ignored-fields", "X-Ticket", "--call-seconds", "0.5")
    cluster = clusters.start(UVICORN, *settings, *OPTIONS, project=PROJECT)
    with Client(cluster.urls()[0], seconds_max=60) as client:
        assert client.ask("POST", "/visits").status == 200
        answer = client.ask("POST", "/reports?months=12")
    assert (answer.status, answer.code) == (502, "set_aside")
    (letter,) = eventually(lambda: letters(cluster), 10, "it is listed")
    assert letter["cause"] == "silent"
