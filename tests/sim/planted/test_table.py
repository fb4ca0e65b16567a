"""Every planted bug is caught, by the invariant that it is meant to break."""

import pytest

from outlive.sim.kits import PAXOS
from outlive.sim.planted import table
from outlive.sim.planted.table import PLANTED, Catch, bent, hunt, main, run_planted, told
from outlive.sim.world import World

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("name", PLANTED)
def test_a_planted_bug_is_caught(name: str) -> None:
    catch = hunt(name)
    assert catch.seed
    assert catch.broken in PLANTED[name].caught_by


def test_clients_that_wait_need_no_sessions_while_nothing_is_forwarded_twice() -> None:
    name = "proposal forwarded twice by ex-leader"
    planted = PLANTED[name]
    with bent(planted):
        assert World(planted.swarm(hunt(name).seed), PAXOS).run().failure == ""


def test_a_bug_that_gets_away_is_named(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    lines = told({"one": Catch(3, "no exceptions"), "two": Catch(0, "")})
    assert lines[0].split() == ["one", "seed", "3", "no", "exceptions"]
    assert lines[1].split() == ["two", "MISSED"]
    assert lines[-1] == "FAILED: missed two"
    assert told({"one": Catch(3, "no exceptions")})[-1] == "all 1 caught"
    monkeypatch.setattr(table, "spread", lambda work, tasks, at_once: [Catch(0, "")] * len(tasks))
    assert main() == 1
    assert "MISSED" in capsys.readouterr().out


def test_a_hunted_seed_replays_byte_for_byte() -> None:
    name = "lease read after pause"
    seed = hunt(name).seed
    assert run_planted(name, seed) == run_planted(name, seed)
