"""Parts of a replica that show the judge what passes through them, and change nothing of it."""

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from outlive.consensus.core import (
    ChangeAnswered,
    ChangeRequested,
    Core,
    Deliver,
    Effect,
    Event,
    Installed,
    ReadReady,
    ReadRequested,
    Status,
    Trace,
)
from outlive.replica.agreement import Agreement
from outlive.replica.answers import UNKNOWN, WrongAnswer
from outlive.sim.clock import Transcript
from outlive.sim.invariants import Invariants
from outlive.sim.swarm import Faults
from outlive.sim.violation import require
from outlive.storage.snapshot_file import Partial, Snapshot
from outlive.storage.snapshots import SnapshotStore, SnapshotWriter
from outlive.types import Index, ReplicaId, Slot, Vote
from outlive.wire import MessageCodec


class JudgedCore:
    """A core in one life of a replica."""

    def __init__(self, core: Core, me: ReplicaId, life: int, judge: Invariants, transcript: Transcript) -> None:
        self.accepts_proposals = core.accepts_proposals
        self._core = core
        self._me = me
        self._life = life
        self._judge = judge
        self._transcript = transcript
        self._barriers: dict[int, Index] = {}
        """Those that are asked for, and what clients had seen by then."""
        self._changes: set[int] = set()
        self.leads = False

    def step(self, event: Event) -> list[Effect]:
        """Take one event and return its effects."""
        if isinstance(event, ReadRequested):
            self._barriers[event.token] = self._judge.observed
        elif isinstance(event, ChangeRequested):
            self._changes.add(event.token)
        elif isinstance(event, Installed):
            self._judge.on_install(self._me, event.base)
        effects = self._core.step(event)
        for effect in effects:
            self._see(effect)
        return effects

    def _see(self, effect: Effect) -> None:
        if isinstance(effect, Deliver):
            self._transcript.note(self._me, "delivers", effect, effect.batch.payload)
            self._judge.on_deliver(self._me, effect.slot, effect.batch)
        elif isinstance(effect, ReadReady):
            observed = self._barriers.pop(effect.token, None)
            require(observed is not None, "barriers are answered once", "replica", self._me, effect)
            self._judge.on_barrier(self._me, observed or 0, effect.slot)
        elif isinstance(effect, Trace) and effect.what in ("elected", "step_down"):
            self.leads = effect.what == "elected"
            if self.leads:
                self._judge.on_leader(self._me, self._life, effect.detail["ballot"])
        elif isinstance(effect, ChangeAnswered):
            require(effect.token in self._changes, "changes are answered once", "replica", self._me, effect)
            self._changes.discard(effect.token)

    def status(self) -> Status:
        """Return what an operator wants to see."""
        return self._core.status()

    def chosen_message(self, first: Slot, votes: Sequence[Vote]) -> Any:
        """Wrap chosen values."""
        return self._core.chosen_message(first, votes)


class JudgedCodec(MessageCodec):
    """A core's messages, as they leave and arrive."""

    def __init__(self, messages: Any, me: ReplicaId, judge: Invariants, transcript: Transcript) -> None:
        super().__init__(messages)
        self._me = me
        self._judge = judge
        self._transcript = transcript

    def encode(self, message: Any) -> bytes:
        """Return the bytes of a message that leaves now."""
        self._judge.on_send(self._me, message)
        data = super().encode(message)
        self._transcript.note(self._me, "sends", message, data)
        return data

    def decode(self, data: bytes) -> Any:
        """Return a message that has arrived."""
        message = super().decode(data)
        self._transcript.tell(self._me, "receives", message)
        return message


class JudgedSnapshots(SnapshotStore):
    """The snapshots of one life of a replica."""

    def __init__(
        self, directory: Path, cluster: str, me: ReplicaId, judge: Invariants, on_fetch: Callable[[], None]
    ) -> None:
        super().__init__(directory, cluster, asyncio.get_running_loop().time)
        self._me = me
        self._judge = judge
        self._on_fetch = on_fetch
        """Told when a snapshot begins to be fetched."""
        self._writers: list[SnapshotWriter] = []

    def writer(self) -> SnapshotWriter:
        """Begin to write one."""
        self._writers.append(super().writer())
        return self._writers[-1]

    def bury(self) -> None:
        """Close the files that were open when the replica died."""
        for writer in self._writers:
            writer.abandon()

    def begin(self, data: bytes) -> Partial:
        """Begin to fetch one."""
        self._on_fetch()
        return super().begin(data)

    def adopt(self, snapshot: Snapshot) -> None:
        """Give a durable file its place."""
        super().adopt(snapshot)
        self._judge.on_snapshot(self._me, snapshot.manifest.facts)


def judge_differences(agreement: Agreement, me: ReplicaId, faults: Faults) -> None:
    """Hold it against the copy of `me` if it differs from the majority, and nothing has struck that explains it."""
    heed = agreement.on_wrong_answer

    def on_wrong_answer(difference: WrongAnswer) -> None:
        explained = UNKNOWN in difference or faults.odd()
        require(explained, "copies differ only where a service fails", "replica", me, difference)
        heed(difference)

    agreement.on_wrong_answer = on_wrong_answer
