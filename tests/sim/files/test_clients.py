"""What a client over HTTP does with answers, refusals and silence, and what it remembers of them."""

import itertools
import random
from types import SimpleNamespace
from typing import Any

import pytest
from tests.sim.files.test_streams import End

from outlive.files.keys import UNKNOWN
from outlive.protocols.responses import response_bytes
from outlive.sim.checker import UNSEEN, Append, Operation, ReadEntries
from outlive.sim.clients import Surroundings
from outlive.sim.clock import TICK, Clock
from outlive.sim.files.clients import KEYED_OF_TEN, FilesClient
from outlive.sim.invariants import Invariants
from outlive.sim.rules_paxos import PaxosRules
from outlive.sim.swarm import Faults
from outlive.types import Outcome, ReplicaId, founding

KEYED, PLAIN = 1, KEYED_OF_TEN
"""Numbers of writes with a key and without."""
PATIENCE_TICKS = 10


class Replica:
    """Takes down who comes to its door. `client` makes one call, the one with this number."""

    def __init__(self, number: int, *, write: bool = True) -> None:
        self.clock = Clock()
        self.doors: list[End] = []
        rng, judge = random.Random(1), Invariants(founding({}), PaxosRules)
        callers = Surroundings(self.clock, rng, Faults(1, {}), judge, itertools.count(number), PATIENCE_TICKS, 1)
        files = SimpleNamespace(client_door=self._open)
        sidecar = SimpleNamespace(serves=True, loop=End(self.clock), files=files, streams=[])
        machine: Any = SimpleNamespace(gone="", sidecar=sidecar, leads=lambda: True)
        self.client = FilesClient(1, iter([write]), {ReplicaId(1): machine}, 0, callers)
        self.history: list[Operation] = []
        self.client.history = self.history
        self.client.call()
        self.ticks(1)

    def _open(self) -> End:
        self.doors.append(End(self.clock))
        return self.doors[-1]

    def ticks(self, count: int) -> None:
        self.clock.run_until(self.clock.now + count * TICK)

    def answer(self, status: int, body: bytes) -> Operation | None:
        """Answer who came last; return what the client remembers."""
        self.doors[-1].stream.write(response_bytes(Outcome(status, b"", body), b"", head_only=False, close=False))
        self.ticks(1)
        return self.history[-1]._replace(called=0, returned=None) if self.history else None


def test_an_answer_is_remembered() -> None:
    assert Replica(PLAIN).answer(200, b"3") == Operation(1, "list", Append(b"%d" % PLAIN), 3, 0, None)
    assert Replica(1, write=False).answer(200, b"4 5") == Operation(1, "list", ReadEntries(), (b"4", b"5"), 0, None)


def test_a_write_without_a_key_is_sent_once_and_then_unknown() -> None:
    replica = Replica(PLAIN)
    replica.ticks(5 * PATIENCE_TICKS)
    assert len(replica.doors) == 1
    assert (replica.history[0].answer, replica.history[0].returned) == (UNSEEN, None)


def test_it_is_sent_again_when_it_was_not_executed() -> None:
    replica = Replica(PLAIN)
    assert replica.answer(503, b"not_proposed") is None
    replica.ticks(PATIENCE_TICKS)
    assert len(replica.doors) == 2


@pytest.mark.parametrize("write", [True, False])
def test_with_a_key_and_for_reads_it_is_sent_until_it_is_answered(write: bool) -> None:
    replica = Replica(KEYED, write=write)
    replica.ticks(5 * PATIENCE_TICKS)
    assert len(replica.doors) > 3
    assert replica.answer(200, b"3") is not None


def test_an_unknown_outcome_is_remembered_as_such() -> None:
    replica = Replica(KEYED)
    replica.answer(504, UNKNOWN.body)
    assert (replica.history[0].answer, replica.history[0].returned) == (UNSEEN, None)
