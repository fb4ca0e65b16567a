"""What a seed brings: the shape of a cluster, and which faults strike it how hard.

Swarm testing (Groce et al. 2012): each class of fault is switched on or off per seed and its rate drawn anew, since a
run with every fault at once never reaches the states that one fault alone would.
"""

import enum
import random
from collections.abc import Iterable
from typing import NamedTuple


class Fault(enum.StrEnum):
    """Every class of fault and of upheaval that the simulator knows. What counts as one hit is said for each."""

    LOSS = "loss"
    """One message lost."""
    DELAY = "delay"
    """One message, and the link behind it, held for up to 10 ticks."""
    DUPLICATE = "duplicate"
    """One message delivered a second time, up to 100 ticks later."""
    STALE = "stale"
    """One message delivered once more when all it speaks of is long past, up to 600 ticks later."""
    REORDER = "reorder"
    """One message sent past the order of its link."""
    SLOW_LINK = "slow-link"
    """One message that a slow link took up to 20 ticks to carry."""
    PARTITION = "partition"
    """One message cut off between two sides of the cluster."""
    ONE_WAY = "one-way"
    """One message cut off, while its answer would have passed."""
    BRIDGE = "bridge"
    """One message cut off between two sides that a single replica still joins."""
    FLAP = "flap"
    """One message cut off by a partition that comes and goes."""
    CRASH = "crash"
    """One process killed at any moment, and its unsynced writes with it."""
    CRASH_AT_COMMIT = "crash-at-commit"
    """One process killed around the commit of a transaction."""
    POWER_CUT = "power-cut"
    """One process killed, together with all others."""
    PAUSE = "pause"
    """One process stopped for up to 5 seconds, then resumed as a zombie."""
    STALL = "stall"
    """One process that did not turn for up to 12 ticks: a collection of garbage, a starved machine."""
    DRIFT = "drift"
    """One replica whose ticks are too long or too short."""
    CLOCK_STEP = "clock-step"
    """One wall clock set forward or back by up to an hour."""
    SLOW_DISK = "slow-disk"
    """One commit that took up to 40 ticks."""
    COMMIT_ERROR = "commit-error"
    """One commit that failed, which ends the process; it may have reached the platter all the same."""
    LOST_WRITE = "lost-write"
    """One Persist lost by a crash: not drawn, but what crashes are for."""
    DISK_FULL = "disk-full"
    """One look at a disk that found no room."""
    FLIPPED = "flipped"
    """One record of a chosen slot found damaged at the start of a process."""
    MISDIRECTED = "misdirected"
    """One record of a chosen slot found filed under another: both slots are damaged."""
    HELICAL = "helical"
    """One damaged record, while every other replica has another one."""
    META_DAMAGE = "meta-damage"
    """One disk that can't be vouched for any more: open votes, or what tells of them, are damaged."""
    WIPED = "wiped"
    """One disk emptied, and taken into use by the same replica."""
    ROLLED_BACK = "rolled-back"
    """One disk set back to an older copy."""
    SNAPSHOT_DAMAGED = "snapshot-damaged"
    """One replica that found its newest snapshot damaged when it started."""
    CHUNK_DAMAGED = "chunk-damaged"
    """One chunk of a snapshot damaged on its way."""
    TRANSFER_CUT = "transfer-cut"
    """One process killed while it fetched a snapshot."""
    ADDED = "added"
    """One replica that came while the cluster worked."""
    REMOVED = "removed"
    """One replica that went."""
    DISTURBED = "disturbed"
    """One message of a removed replica that goes on as if it were a member."""
    UNLAWFUL = "unlawful"
    """One change of membership asked for that must be refused, and was."""
    HAND_OVER = "hand-over"
    """One leader told to lead no longer."""
    SERVICE_KILLED = "service-killed"
    """One service killed, while its sidecar lives on."""
    SERVICE_STOPPED = "service-stopped"
    """One service that did nothing for up to 5 seconds."""
    SLOW_CALL = "slow-call"
    """One call that a service took up to 2 seconds for."""
    CLOSES = "closes"
    """One connection that a service closed after an answer that said so."""
    CLOSES_SILENTLY = "closes-silently"
    """One connection that a service closed after an answer that did not say so."""
    LOST_CALL = "lost-call"
    """One call that a service did not answer but by closing the connection, whether it has executed it or not."""
    BROKEN_ANSWER = "broken-answer"
    """One answer that broke off in the middle."""
    WARM_UP = "warm-up"
    """One write that a service answered with 503 since it had only been started."""
    ASTRAY = "astray"
    """One write that one copy of the service executed otherwise than the rest."""
    RAISES = "raises"
    """One execution of a write that the service answers with 500."""
    CUTS_OFF = "cuts-off"
    """One execution of a write that the service answers by closing the connection."""
    POISON = "poison"
    """One execution of a write that ends the service."""
    HANGS = "hangs"
    """One execution of a write that the service never answers."""
    CHANCE = "chance"
    """One execution of a write whose answer is drawn by chance."""
    DRIVER_FAILS = "driver-fails"
    """One time that a service did not give or take its state."""
    ENDS_LATER = "ends-later"
    """One execution of a write that ends the service a moment after its answer."""
    OUTAGE = "outage"
    """One write that failed since something that all copies need was away, for up to 2 seconds."""
    REWORDED = "reworded"
    """One new version of the service that does the same, and answers in other words."""
    STRICTER = "stricter"
    """One new version of the service that refuses some of the writes which the old one took."""


RATES: dict[Fault, tuple[float, float]] = {
    # per message
    Fault.LOSS: (0.005, 0.3),
    Fault.DELAY: (0.002, 0.05),
    Fault.DUPLICATE: (0.005, 0.2),
    Fault.STALE: (0.002, 0.02),
    Fault.REORDER: (0.01, 0.3),
    Fault.CHUNK_DAMAGED: (0.05, 0.3),
    # beginnings per tick
    Fault.SLOW_LINK: (1 / 300, 1 / 60),
    Fault.PARTITION: (1 / 300, 1 / 60),
    Fault.ONE_WAY: (1 / 300, 1 / 60),
    Fault.BRIDGE: (1 / 300, 1 / 60),
    Fault.FLAP: (1 / 300, 1 / 100),
    Fault.CRASH: (1 / 300, 1 / 40),
    Fault.POWER_CUT: (1 / 400, 1 / 150),
    Fault.PAUSE: (1 / 300, 1 / 60),
    Fault.STALL: (1 / 100, 1 / 20),
    Fault.CLOCK_STEP: (1 / 200, 1 / 50),
    Fault.DISK_FULL: (1 / 300, 1 / 100),
    Fault.FLIPPED: (1 / 300, 1 / 60),
    Fault.MISDIRECTED: (1 / 300, 1 / 60),
    Fault.SNAPSHOT_DAMAGED: (1 / 300, 1 / 60),
    Fault.HELICAL: (1 / 500, 1 / 200),
    Fault.META_DAMAGE: (1 / 600, 1 / 150),
    Fault.WIPED: (1 / 600, 1 / 150),
    Fault.ROLLED_BACK: (1 / 300, 1 / 100),
    Fault.ADDED: (1 / 300, 1 / 60),
    Fault.REMOVED: (1 / 300, 1 / 60),
    Fault.UNLAWFUL: (1 / 100, 1 / 30),
    Fault.HAND_OVER: (1 / 200, 1 / 40),
    # per commit
    Fault.CRASH_AT_COMMIT: (0.005, 0.05),
    Fault.COMMIT_ERROR: (0.001, 0.02),
    Fault.SLOW_DISK: (0.005, 0.1),
    # per snapshot fetched
    Fault.TRANSFER_CUT: (0.3, 0.8),
    # per removal
    Fault.DISTURBED: (0.3, 1.0),
    # as a share of the length of a second
    Fault.DRIFT: (0.05, 0.4),
    # beginnings per tick
    Fault.SERVICE_KILLED: (1 / 300, 1 / 60),
    Fault.SERVICE_STOPPED: (1 / 300, 1 / 60),
    # per call of a service
    Fault.SLOW_CALL: (0.001, 0.01),
    Fault.CLOSES: (0.001, 0.1),
    Fault.CLOSES_SILENTLY: (0.001, 0.05),
    Fault.LOST_CALL: (0.001, 0.005),
    Fault.BROKEN_ANSWER: (0.0005, 0.002),
    Fault.ASTRAY: (0.0005, 0.002),
    # per start of a service
    Fault.WARM_UP: (0.2, 1.0),
    # per write
    Fault.RAISES: (0.01, 0.1),
    Fault.CUTS_OFF: (0.002, 0.01),
    Fault.POISON: (0.002, 0.005),
    Fault.HANGS: (0.002, 0.005),
    Fault.CHANCE: (0.002, 0.005),
    # per snapshot taken or restored
    Fault.DRIVER_FAILS: (0.1, 0.5),
    # per write
    Fault.ENDS_LATER: (0.001, 0.003),
    # beginnings per tick
    Fault.OUTAGE: (1 / 600, 1 / 200),
    Fault.REWORDED: (1 / 600, 1 / 200),
    Fault.STRICTER: (1 / 600, 1 / 200),
}
"""The least and the highest rate a seed may draw for each fault."""

UNREPEATABLE = (Fault.ENDS_LATER, Fault.OUTAGE, Fault.REWORDED, Fault.STRICTER)
"""Those by which a replay goes otherwise than the first time, at all copies.

They never come with a power cut. That may take the last second of answers, which only a replay can bring back."""

ODD = frozenset(
    {
        *UNREPEATABLE,
        *(Fault.CLOSES_SILENTLY, Fault.LOST_CALL, Fault.BROKEN_ANSWER, Fault.WARM_UP, Fault.ASTRAY),
        *(Fault.CUTS_OFF, Fault.POISON, Fault.HANGS, Fault.CHANCE),
    }
)
"""Those by which copies of a service may answer the same request otherwise."""

EVERY_COPY = frozenset(
    {
        *UNREPEATABLE,
        *(Fault.RAISES, Fault.CUTS_OFF, Fault.POISON, Fault.HANGS, Fault.CHANCE, Fault.ASTRAY, Fault.WARM_UP),
        *(Fault.DRIVER_FAILS, Fault.SNAPSHOT_DAMAGED, Fault.HELICAL, Fault.ROLLED_BACK, Fault.TRANSFER_CUT),
    }
)
"""Those that only strike where every copy executes, and keeps snapshots of its state."""

FAULT_SHARE = 0.3
"""Chance that a seed brings a given fault: about ten at once, seldom all or none."""

HITS_PER_SEED_MIN = 0.02
"""A batch in which a class of faults struck more rarely has not put it to the test: 20 times in 1,000 seeds."""


class Swarm(NamedTuple):
    """The options drawn from one seed. Times are in units of `clock.TICK`, lengths in ticks."""

    seed: int
    replicas: int
    """Founders; more come and some go."""
    clients: int
    commands: int
    """Writes of all clients."""
    safety_ticks: int
    think_ticks: int
    """Longest pause of a client between an answer and its next call."""
    wave_ticks: int
    """Clients make their calls at multiples of this: so many come at once."""
    patience_ticks: int
    """How long a client waits before it submits an unanswered command again."""
    read_share: float
    latency: tuple[int, int]
    commit: tuple[int, int]
    checkpoint_commands: int
    """Distance of snapshots."""
    pipeline: int
    """Calls ahead of their answers on the way to a service."""
    offline: bool
    """Whether a service must not run while its state is restored."""
    limits: dict[str, int]
    """Bounds that are so low that a short run comes to them."""
    rates: dict[Fault, float]

    def __str__(self) -> str:
        rates = ", ".join(f"{fault} {rate:.3f}" for fault, rate in self.rates.items())
        return (
            f"{self.replicas} replicas, {self.clients} clients, {self.commands} writes, "
            f"a snapshot each {self.checkpoint_commands}, {self.safety_ticks} ticks of {rates or 'peace'}"
        )


def draw(seed: int) -> Swarm:
    """Draw the options of `seed`, always the same."""
    rng = random.Random(f"swarm {seed}")
    drawn = _draw_rates(rng, [fault for fault in RATES if fault not in UNREPEATABLE])
    if Fault.POWER_CUT not in drawn:
        drawn |= _draw_rates(random.Random(f"replays {seed}"), UNREPEATABLE)
    clients, safety_ticks, commands = rng.choice((10, 15, 40)), rng.randint(300, 700), rng.randint(400, 480)
    think_ticks = clients * safety_ticks // commands
    return Swarm(
        seed=seed,
        replicas=rng.choice((1, 2, 3, 3, 3, 3, 5, 5)),
        clients=clients,
        commands=commands,
        safety_ticks=safety_ticks,
        think_ticks=think_ticks,
        wave_ticks=rng.choice((1, think_ticks // 2, think_ticks)),
        patience_ticks=rng.randint(10, 60),
        read_share=rng.choice((0.1, 0.3)),
        latency=(rng.randint(10, 50), rng.randint(60, 400)),
        commit=(rng.randint(5, 50), rng.randint(60, 400)),
        checkpoint_commands=rng.choice((30, 60, 100)),
        pipeline=rng.choice((1, 1, 4, 16)),
        offline=rng.random() < 0.5,
        limits={
            "SNAPSHOT_CHUNK_BYTES": rng.choice((256, 1024)),
            "SNAPSHOT_LEAD_ENTRIES": rng.choice((50, 150, 10_000)),
            "LEARN_BYTES": rng.choice((2_000, 20_000, 1_000_000)),
            "DELIVERY_CACHE_BYTES": rng.choice((1_000, 10_000, 1_000_000)),
            "UNDECIDED_SECONDS": 15,
            "LOADING_SECONDS_MAX": 10,
        },
        rates={Fault.CHUNK_DAMAGED: 0.15} | drawn,  # in every seed: snapshots are seldom sent, and have few chunks
    )


def _draw_rates(rng: random.Random, faults: Iterable[Fault]) -> dict[Fault, float]:
    return {fault: rng.uniform(*RATES[fault]) for fault in faults if rng.random() < FAULT_SHARE}


def draw_for_files(seed: int) -> Swarm:
    """Draw the options for a service that is replicated by its files: three replicas begin."""
    drawn, rng = draw(seed), random.Random(f"files {seed}")
    return drawn._replace(
        replicas=3,
        limits=drawn.limits
        | {
            "IMAGE_STORE_SECONDS": 1,
            "LOG_KEPT_BYTES": rng.choice((2_000, 20_000, 1_000_000)),
            "COMPARE_SECONDS": 2,
        },
        rates={fault: rate for fault, rate in drawn.rates.items() if fault not in EVERY_COPY},
    )


class Faults:
    """The dice of a running world: they decide when a fault strikes, and count every hit.

    Each fault has dice of its own, so that the others fall as before in a replay without it.
    """

    def __init__(self, seed: int, rates: dict[Fault, float]) -> None:
        self._dice = {fault: random.Random(f"{fault} {seed}") for fault in rates}
        self._rates = dict(rates)
        self.hits = dict.fromkeys(rates, 0)

    def rate(self, fault: Fault) -> float:
        """Return the rate of `fault` as it is now, 0 if this seed does not bring it."""
        return self._rates.get(fault, 0.0)

    def falls(self, fault: Fault) -> bool:
        """Throw the dice for one message or commit."""
        return fault in self._rates and self._dice[fault].random() < self._rates[fault]

    def hit(self, fault: Fault) -> None:
        """Count a hit."""
        self.hits[fault] = self.hits.get(fault, 0) + 1

    def odd(self) -> bool:
        """Say whether copies may differ by what has struck so far."""
        return any(self.hits.get(fault) for fault in ODD)

    def strikes(self, fault: Fault) -> bool:
        """Throw the dice, and count a hit at once if they fall badly."""
        if not self.falls(fault):
            return False
        self.hit(fault)
        return True

    def end(self, *faults: Fault) -> None:
        """End these faults for good."""
        for fault in faults:
            self._rates.pop(fault, None)

    def heal(self) -> None:
        """End all faults for good."""
        self._rates.clear()
