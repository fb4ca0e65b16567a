"""How far long work has got: a replay, a snapshot, or a transfer."""

import asyncio
import math
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

import structlog

from outlive import limits
from outlive.replica.apply import Applier
from outlive.replica.letters import request_line
from outlive.replica.transfer import Transfer
from outlive.replica.upstream import Upstream

log = structlog.get_logger(room="sidecar")

SAMPLE_SECONDS = 1.0
SAMPLES = 5
"""The rate is measured over so many, and one of so many is logged."""
MIB = 1024 * 1024
SMALL_CHUNKS = 2
"""A tiny snapshot has so many. A routine fetch of one only waits for a peer, and its rate would look like a fault."""
REPLAY = "replays the log"


class Work(NamedTuple):
    """What a replica is busy with."""

    what: str
    unit: str
    done: float
    """From any origin: only its growth counts."""
    left: float
    """0 if that is not known."""
    waits_for: str = ""
    """What holds the work up, such as a request that is taking long. No rate says anything then."""


def work_of(
    transfer: Transfer | None, applied: int, behind: int, *, serves: bool = False, waits_for: str = ""
) -> Work | None:
    """Return the work that holds a replica up the most. One that `serves` fetches only for a drill, or to trim."""
    if transfer is not None:
        if (chunks := transfer.statistics().chunks_missing) > (SMALL_CHUNKS if serves else 0):
            missing = chunks * limits.SNAPSHOT_CHUNK_BYTES / MIB
            what = "serves, and fetches a snapshot for a routine drill or trim" if serves else "fetches a snapshot"
            return Work(what, "MiB", -missing, missing)
        if written := transfer.store.written:
            expected = max((snapshot.size for snapshot in transfer.store.held), default=0)
            # Less than a MiB counts as not known: two looks may have seen two small snapshots, and their rate is none.
            return Work("takes a snapshot", "MiB", written / MIB, max(0, expected - written) // MIB)
    return Work(REPLAY, "commands", applied, behind, waits_for) if behind else None


def obstacle(applier: Applier, lane: Upstream) -> str:
    """Say what keeps a replay from going on, if anything does."""
    if lane.waiting_seconds > limits.STALL_SECONDS_MAX and applier.current_command:
        return f"the service is busy with {request_line(applier.current_command.head)}"
    if applier.majority.suspects.is_in_question(index := applier.applied + 1):
        later = f"if none comes in {limits.UNDECIDED_SECONDS:g} s, it is left to an operator"
        return f"command {index} waits for a decision by the replicas ({later})"
    return ""


class Progress:
    """Samples `look`, and keeps a line about it."""

    def __init__(self, look: Callable[[], Work | None]) -> None:
        self.line = ""
        """Empty unless the same work was seen twice in a row."""
        self.falls_behind = False
        """For all of the samples, a replay has gone on, and new commands came at least as fast."""
        self._look = look
        self._samples: deque[tuple[float, Work]] = deque(maxlen=SAMPLES)

    async def run(self) -> None:
        """Sample for ever; ends by being cancelled."""
        while True:
            for _ in range(SAMPLES):
                await asyncio.sleep(SAMPLE_SECONDS)
                self.sample(asyncio.get_running_loop().time())
            if self.line:
                log.info("progress", work=self.line)

    def sample(self, now: float) -> None:
        """Look once."""
        work, self.line, self.falls_behind = self._look(), "", False
        if work is None or any(old.what != work.what or old.done > work.done for _, old in self._samples):
            self._samples.clear()
        if work is not None:
            if self._samples:
                then, first = self._samples[0]
                rate = (work.done - first.done) / (now - then)
                gain = (first.left - work.left) / (now - then) if work.what == REPLAY else rate  # the log grows
                self.line = _line(work, rate, gain)
                self.falls_behind = len(self._samples) == SAMPLES and gain <= 0 < rate and not work.waits_for
            self._samples.append((now, work))


def _line(work: Work, rate: float, gain: float) -> str:
    left = f", {math.ceil(work.left):,} {work.unit} left" if work.left else ""
    if work.waits_for:
        return f"{work.what}: {work.waits_for}{left}"
    time = ""
    if work.left and rate:
        time = f", about {work.left / gain:,.0f} s" if gain > 0 else ", and new ones come at least as fast"
    return f"{work.what}: {rate:,.1f} {work.unit}/s{left}{time}"
