"""INC, DEC and GET from eight clients, for a minute or longer, while apps and sidecars die by SIGKILL at random.

Each client sticks to a replica until that fails it, then moves to the next. Most writes bear an Idempotency-Key and are
retried with it until answered; the others are sent once, and a lost connection or a 504 leaves their outcome unknown.
Amounts of those are large and random, so the final value tells which of the unknown took effect: what is left when all
answered writes are accounted for must be the sum of some of them. With that, nothing acknowledged is lost and nothing
took effect twice. Then the whole history, answers included, goes through the linearizability checker.

The seed is printed; OUTLIVE_TEST_SEED sets it, and with it all choices made here (the timing stays the machine's).
"""

import itertools
import os
import random
import threading
import time
import uuid
from collections import Counter as Tally
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.e2e.harness import LOST, Answer, Client, Cluster, NotSent, add, kill

from outlive.sim.checker import UNSEEN, Add, Counter, Operation, Read, check

pytestmark = pytest.mark.slow

SECONDS_MIN = 45.0
CLIENTS = 8
THINK_SECONDS_MAX = 0.05
"""The log stays short enough to rebuild an app from it in seconds, many times."""
BARE_SHARE = 0.25
"""Of a client's turns that end in a write without a key: enough for some to be caught by a kill."""
KILLS_MIN = 15
PAUSE_SECONDS = (1.5, 4.0)
"""Between two kills."""
ANSWERED_MIN = 1000
"""With fewer kills or answers than this the run would prove nothing: it goes on until it has them."""
UNKNOWN_MAX = 16
"""More unknown outcomes than this can't be told apart by their sum."""
STALLED_SECONDS_MAX = 45.0
"""No write may stay unanswered for longer."""

RESPITE_SECONDS = 15.0
"""Nobody is killed while no write was answered for so long. On a busy machine, kills come faster than restarts."""


class Run:
    """What eight clients and the nemesis share."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.cluster = cluster
        self.seed = seed
        self.urls = cluster.urls()
        self.stopping = threading.Event()
        self.history: list[Operation] = []
        self.tally: Tally[str] = Tally()
        self.written_at = time.monotonic()

    def record(self, client: int, action: Read | Add, answer: Answer, called: float) -> None:
        if isinstance(action, Add):
            self.written_at = time.monotonic()
        self.history.append(Operation(client, "counter", action, answer.value, called, time.monotonic()))


class ChaosClient:
    """One client: asks, records what it saw, and moves on to the next replica after an error."""

    def __init__(self, run: Run, number: int) -> None:
        self.run = run
        self.number = number
        self.random = random.Random(f"{run.seed} client {number}")
        self.clients = [Client(url) for url in run.urls]
        self.at = number % len(self.clients)

    def live(self) -> None:
        try:
            while not self.run.stopping.is_set():
                self.random.choice((self.read, self.read, self.keyed_write, self.keyed_write, self.keyed_write))()
                if self.random.random() < BARE_SHARE and self.run.tally["unknown"] <= UNKNOWN_MAX - CLIENTS:
                    self.bare_write()
                time.sleep(self.random.uniform(0, THINK_SECONDS_MAX))
        finally:
            for client in self.clients:
                client.close()

    def read(self) -> None:
        """A read without an answer constrains nothing and is forgotten."""
        called = time.monotonic()
        answer = self.ask("GET")
        if answer is not None:
            assert answer.status == 200, answer
            self.run.record(self.number, Read(), answer, called)

    def keyed_write(self) -> None:
        """Send again with the same key until answered, also when the run is over."""
        action = Add(self.random.choice((-1, 1)) * self.random.randint(1, 99))
        key = f'"{uuid.uuid4()}"'
        called = time.monotonic()
        while (answer := self.ask("POST", action, Idempotency_Key=key)) is None:
            assert time.monotonic() - called < STALLED_SECONDS_MAX, "a write is never answered"
            time.sleep(0.02)
        assert answer.status == 201, answer
        self.run.tally["replayed"] += "idempotency-replayed" in answer.headers
        self.run.record(self.number, action, answer, called)

    def bare_write(self) -> None:
        """Send once; what comes of it may stay unknown."""
        action = Add(self.random.randint(10**6, 10**9))
        called = time.monotonic()
        try:
            answer = self.ask("POST", action)
        except LOST:
            answer = None
        if answer is not None:
            assert answer.status == 201, answer
            self.run.record(self.number, action, answer, called)
        elif self.in_doubt:
            self.run.tally["unknown"] += 1
            self.run.history.append(Operation(self.number, "counter", action, UNSEEN, called, None))

    def ask(self, method: str, action: Add | None = None, **fields: str) -> Answer | None:
        """Return the service's answer, or None after an error; `in_doubt` then says whether it may be executed yet."""
        body = None if action is None else add(action.amount)
        self.in_doubt = False
        try:
            answer = self.clients[self.at].ask(method, "/integer", body, **fields)
        except NotSent:
            self.move_on("refused")
            return None
        except TimeoutError:
            raise AssertionError("neither an answer nor an error within the deadline") from None
        except LOST:
            self.in_doubt = True
            self.move_on("lost")
            return None
        if answer.status not in (409, 503, 504):
            self.run.tally["answered"] += 1
            return answer
        self.in_doubt = answer.status == 504
        self.move_on(f"{answer.status} {answer.code}")
        return None

    def move_on(self, reason: str) -> None:
        self.run.tally[reason] += 1
        self.at = (self.at + 1) % len(self.clients)


class Nemesis:
    """Kills apps and sidecars; a sidecar only while both others are there, so that a majority is not gone for long."""

    def __init__(self, run: Run) -> None:
        self.run = run
        self.random = random.Random(f"{run.seed} nemesis")
        self.kills: Tally[str] = Tally()

    def rage(self) -> None:
        end = time.monotonic() + SECONDS_MIN
        try:
            while time.monotonic() < end or not self.suffices():
                time.sleep(self.random.uniform(*PAUSE_SECONDS))
                if time.monotonic() - self.run.written_at < RESPITE_SECONDS:
                    self.strike()
        finally:
            self.run.stopping.set()

    def suffices(self) -> bool:
        return self.kills.total() >= KILLS_MIN and self.run.tally["answered"] >= ANSWERED_MIN

    def strike(self) -> None:
        replicas = self.run.cluster.status().replicas
        victim = self.random.choice(replicas)
        others = [replica for replica in replicas if replica is not victim]
        what = self.random.choice(("app", "sidecar", "sidecar", "both"))
        if any(other.state in ("down", "restarting", "stopped") for other in others):
            what = "app"
        pids = {"app": [victim.app_pid], "sidecar": [victim.sidecar_pid], "both": [victim.app_pid, victim.sidecar_pid]}
        if None in pids[what]:
            return
        for pid in pids[what]:
            kill(pid)
        self.kills[f"{what} of {victim.role or 'unknown'}"] += 1


def executed(unknown: list[Operation], total: int) -> list[Operation]:
    """Return the only subset of `unknown` whose amounts add up to `total`."""
    subsets = [
        subset
        for size in range(len(unknown) + 1)
        for subset in itertools.combinations(unknown, size)
        if amounts(subset) == total
    ]
    assert subsets, f"no subset of the unknown writes adds up to {total}: a write was lost, or took effect twice"
    assert len(subsets) == 1, "unknown writes can't be told apart by their sum"
    return list(subsets[0])


def amounts(history: Sequence[Operation]) -> int:
    return sum(operation.action.amount for operation in history if isinstance(operation.action, Add))


@pytest.mark.timeout(300)
def test_chaos(counter: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    def say(line: str) -> None:
        with capsys.disabled():
            print(line)

    seed = int(os.environ.get("OUTLIVE_TEST_SEED") or random.randrange(2**32))
    say(f"\nOUTLIVE_TEST_SEED={seed}")
    run = Run(counter, seed)
    nemesis = Nemesis(run)
    with ThreadPoolExecutor(CLIENTS + 1) as pool:
        living = [pool.submit(ChaosClient(run, number).live) for number in range(CLIENTS)]
        pool.submit(nemesis.rage).result()
        for client in living:
            client.result()
    say(f"{nemesis.kills.total()} kills {dict(nemesis.kills)}, answers {dict(run.tally)}")

    counter.settled()
    final = read_everywhere(counter, run)
    answered = [operation for operation in run.history if operation.returned is not None]
    unknown = [operation for operation in run.history if operation.returned is None]
    assert len(unknown) <= UNKNOWN_MAX
    took_effect = executed(unknown, final - amounts(answered))
    say(f"{len(answered)} operations answered; of {len(unknown)} unknown {len(took_effect)} took effect; value {final}")
    end = max(operation.called for operation in answered)
    verdict = check([*answered, *(operation._replace(returned=end) for operation in took_effect)], Counter())
    assert verdict.linearizable, verdict.reason


def read_everywhere(cluster: Cluster, run: Run) -> int:
    """Read at each replica, as the last operations of the history, and past the sidecars: one value."""
    values = cluster.app_values()
    for url in run.urls:
        called = time.monotonic()
        with Client(url) as client:
            answer = client.ask("GET", "/integer")
        run.record(-1, Read(), answer, called)
        values.append(answer.value)
    assert len(set(values)) == 1, values
    return values[0]
