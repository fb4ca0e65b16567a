"""A cluster's membership by way of its supervisor, or of any one sidecar."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.ops.conftest import Outlive
from tests.ops.running import Running, all_in

from outlive.errors import Misuse
from outlive.ops.memberships import Supervised, Unsupervised, refuse_if_needed, why_not_ready

PICKED = "127.0.0.1:1"
"""Where nobody listens: a newcomer that is never started."""


@pytest.fixture
def run(tmp_path: Path) -> Iterator[Running]:
    running = Running(tmp_path, "--replicas", "2")
    running.wait(all_in("ready"))
    yield running
    running.kill()


def names(cluster: Supervised | Unsupervised) -> list[str]:
    return [member["name"] for member in cluster.members()["members"]]


def test_a_sidecar_is_as_good_as_a_supervisor(run: Running, outlive: Outlive) -> None:
    supervised = Supervised(run.directory.living())
    url = run.rows()["r2"]["admin_url"]
    unsupervised = Unsupervised(url + "/", PICKED, None)
    assert names(unsupervised) == names(supervised) == ["r1", "r2"]

    assert unsupervised.add() == "r3"
    assert names(supervised) == ["r1", "r2", "r3"]
    with pytest.raises(Misuse, match="replica 3 is still catching up"):
        unsupervised.add()
    assert [member["name"] for member in unsupervised.remove("r3")["members"]] == ["r1", "r2"]
    assert unsupervised.add() == "r4", "ids are never given again"
    unsupervised.remove("r4")

    listed = outlive("members", "list", "--admin", url)
    assert [line.split()[0] for line in listed.out.splitlines()[1:]] == ["r1", "r2"]
    unwanted = outlive("members", "remove", "r9", "--admin", url)
    assert (unwanted.code, unwanted.err.splitlines()) == (2, [unwanted.err.strip()])
    assert "replica 9 is no member" in unwanted.err


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (("add", "--admin", "http://127.0.0.1:1"), "where does the newcomer listen"),
        (("replace", "r4", "--admin", "http://127.0.0.1:1"), "where does the newcomer listen"),
        (("add", "--address", PICKED), "go with --admin"),
        (("list", "--tls", "tls"), "go with --admin"),
        (("remove", "one", "--admin", "http://127.0.0.1:1"), "is no replica's name"),
    ],
)
def test_what_makes_no_sense_is_refused_before_anybody_is_asked(
    outlive: Outlive, arguments: tuple[str, ...], why: str
) -> None:
    done = outlive("members", *arguments)
    assert done.code == 2
    assert why in done.err


def rows(states: str, answers: str | None) -> list[dict[str, object]]:
    return [
        {"name": f"r{i}", "state": state, "answers": None if state == "starting" else answers}
        for i, state in enumerate(states.split(), 1)
    ]


@pytest.mark.parametrize("states", ["ready lagging down", "ready ready starting", "ready ready ready paused replaying"])
def test_a_replica_is_needed_if_writes_would_wait_for_a_service(states: str) -> None:
    with pytest.raises(Misuse, match="without r1 too few copies could answer"):
        refuse_if_needed("r1", rows(states, "majority"))


@pytest.mark.parametrize(
    ("states", "answers"),
    [
        ("ready ready ready down", "majority"),
        ("down down ready", "majority"),
        ("paused down ready", "majority"),
        ("ready ready down", "first"),
        ("ready ready replaying", None),  # by files
    ],
)
def test_a_replica_is_not_needed_otherwise(states: str, answers: str | None) -> None:
    refuse_if_needed("r1", rows(states, answers))


def test_a_replica_that_may_break_a_tie_stays_while_it_replays() -> None:
    """Once it is gone, nobody can tell what it had answered, and an operator has to decide."""
    first, second, third = rows("replaying ready ready", "majority")
    refuse_if_needed("r1", [first, second, third])
    refuse_if_needed("r1", [first | {"state": "down"}, second | {"long_open": 7}, third])
    with pytest.raises(Misuse, match="writes wait for command 7, and r1 may settle it"):
        refuse_if_needed("r1", [first, second | {"long_open": 7}, third])


def test_a_newcomer_that_is_not_ready_says_why() -> None:
    assert why_not_ready({"state": "ready", "why_rebuilt": "old news"}) == ""
    assert why_not_ready({"state": "replaying", "why_rebuilt": ""}) == "it is replaying"
    assert why_not_ready({"state": "down", "why_rebuilt": "command 3: body"}) == "it is rebuilt: command 3: body"
    assert why_not_ready({"state": "starting", "why_not_up": "exit 1"}) == "its service does not come up: exit 1"
