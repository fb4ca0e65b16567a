"""The service writes before it answers, and knows after a kill what it has answered."""

import random
from pathlib import Path

from outlive.sim.clock import Clock, Transcript
from outlive.sim.files.notebook import Notebook
from outlive.sim.invariants import Invariants
from outlive.sim.rules_paxos import PaxosRules
from outlive.sim.service import Code, Request, Surroundings
from outlive.sim.swarm import Faults
from outlive.types import ReplicaId, founding


def test_a_kill_loses_nothing(tmp_path: Path) -> None:
    clock = Clock()
    judge = Invariants(founding({}), PaxosRules)
    world = Surroundings(clock, random.Random(1), Faults(1, {}), judge, Transcript(clock), Code())
    for number in range(1, 60):
        notebook = Notebook(ReplicaId(1), tmp_path, world, lambda: None)
        assert notebook.serve(Request(b"POST", b"/", 0, b"%d" % number)) == (200, b"%d" % number)
        notebook.kill()
    status, body = Notebook(ReplicaId(1), tmp_path, world, lambda: None).serve(Request(b"GET", b"/", 0, b"")) or (
        0,
        b"",
    )
    assert (status, body.split()) == (200, [b"%d" % number for number in range(1, 60)])
