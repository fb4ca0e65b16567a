"""Three replicas' views of one log and of each other, without services: a test says what each of them answered."""

import asyncio
import functools
from pathlib import Path

from tests.replica.parts import WORLD, MemoryOrdering, batch_of, command

from outlive.replica.answers import AnswerDigest
from outlive.replica.majority import Majority, MajorityOptions, Trouble
from outlive.replica.sessions import SessionTable
from outlive.types import Batch, Index, Outcome, ReplicaId, Slot

ONE, TWO, THREE = map(ReplicaId, (1, 2, 3))
digest_of = AnswerDigest()


def answer(status: int, body: bytes = b"") -> bytes:
    return digest_of(Outcome(status, b"", body))


class Three:
    """Replicas 1 to 3 over one log, which holds `length` commands of clients."""

    def __init__(self, home: Path, length: int) -> None:
        self.log: list[Batch] = [batch_of(command(name)) for name in range(1, length + 1)]
        self.home = home
        self.noise: tuple[str, ...] = ()
        """The fields that sidecars ignore which start from now on."""
        self.orderings: dict[ReplicaId, MemoryOrdering] = {}
        self.views: dict[ReplicaId, Majority] = {}
        self.troubles: dict[ReplicaId, list[Trouble]] = {}
        for me in (ONE, TWO, THREE):
            self.start(me)

    def start(
        self, me: ReplicaId, point: Slot = 0, sessions: SessionTable | None = None, *, first_life: bool = True
    ) -> Majority:
        """Start another sidecar of replica `me`, and its service from a snapshot if `point` is not 0."""
        if me in self.views:
            self.views[me].close()
        ordering = self.orderings[me] = MemoryOrdering(self.log)
        ordering.leads = me == ONE
        ordering.propose = self.order  # type: ignore[method-assign]  # whoever proposes, all are told
        options, new_id = (
            MajorityOptions(noise=self.noise, first_life=first_life),
            functools.partial(WORLD.rng.randbytes, 16),
        )
        directory = self.home / f"r{me}"
        view = self.views[me] = Majority(me, ordering, Way(self, me), directory, WORLD.now_ms, new_id, options)
        self.troubles[me] = []
        view.on_rebuild = self.troubles[me].append
        ordering.on_delivered = view.ahead.look
        view.restart(point, point, ordering.membership, SessionTable() if sessions is None else sessions)
        return view

    def order(self, batch: Batch, *, while_low: bool = False) -> bool:
        self.log.append(batch)
        for ordering in self.orderings.values():
            asyncio.get_running_loop().call_soon(ordering.on_delivered)
        return True

    def answer(self, me: ReplicaId, index: Index, body: bytes = b"same", status: int = 200) -> None:
        """Have the copy of `me` answer the next command."""
        outcome = Outcome(status, b"", body)
        self.views[me].record(index, command(index), outcome, digest_of(outcome), more=False)


class Way:
    """One replica's way to the others."""

    def __init__(self, three: Three, me: ReplicaId) -> None:
        self.three = three
        self.me = me

    def peers(self) -> tuple[ReplicaId, ...]:
        return tuple(peer for peer in (ONE, TWO, THREE) if peer != self.me)

    def send(self, to: tuple[ReplicaId, ...], payload: bytes) -> None:
        for peer in to:
            if peer in self.three.views:
                asyncio.get_running_loop().call_soon(self.three.views[peer].agreement.on_message, self.me, payload)


def failed_at_most(tmp_path: Path) -> Three:
    """Return replicas of which two have failed at the first command, and done the second."""
    three = Three(tmp_path, 2)
    for me in (ONE, TWO):
        three.answer(me, 1, status=500)
        three.answer(me, 2)
    return three


def causes(three: Three, index: int = 1) -> list[str | None]:
    rulings = [view.rulings.of(index) for view in three.views.values()]
    return [None if ruling is None else ruling.cause for ruling in rulings]
