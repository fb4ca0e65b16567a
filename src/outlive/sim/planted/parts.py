"""Bugs in what ships around a core, each as an alteration of the part that has it; and broken doors and disks."""

import asyncio
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import msgspec

from outlive import limits
from outlive.consensus.core import Send
from outlive.ordering import embedded
from outlive.ordering.embedded import EmbeddedOrdering
from outlive.ordering.history import History
from outlive.replica.agreement import Agreement
from outlive.replica.apply import Applier
from outlive.replica.broken_off import BAD_UPSTREAM
from outlive.replica.checkpoints import Checkpoints
from outlive.replica.chunk_requests import ChunkRequests
from outlive.replica.desk import AnswerDesk
from outlive.replica.failures import Failures
from outlive.replica.notes import Resume
from outlive.replica.reads import Read, Reads
from outlive.replica.rulings import Rulings
from outlive.replica.sessions import EXECUTE, SessionTable, Verdict
from outlive.sim.altered import altered
from outlive.sim.disk import Image
from outlive.sim.machine import Machine
from outlive.storage.manifest import Facts
from outlive.types import Batch, Call, Command, Index, ReplicaId, Reply, Slot, founding


class Altered(NamedTuple):
    """A module or class, and what takes the place of some of its attributes."""

    place: Any
    values: dict[str, Any]


# --- ordering --------------------------------------------------------------------------------------------------------

SENDS_EARLY = Altered(embedded, {"_CARRY_OUT": embedded._CARRY_OUT | {Send: EmbeddedOrdering._transmit}})
"""The driver lets messages out before their state is durable."""


def _append_forgetfully(self: History, slot: Slot, batch: Batch, stored: Slot) -> None:
    with altered(limits, {"DELIVERY_CACHE_BYTES": 0}):  # with a larger cache it takes minutes to show
        _append(self, slot, batch, slot)


_append = History.append
FORGETS_THE_UNSTORED = Altered(History, {"append": _append_forgetfully})
"""Batches leave memory before they are on disk."""


def _install_nothing(self: EmbeddedOrdering, base: object, membership: object) -> None:
    """Keep it from the core."""


HIDES_SNAPSHOTS = Altered(EmbeddedOrdering, {"install": _install_nothing})
"""The core is not told of a snapshot that leads further than its log."""

# --- applying --------------------------------------------------------------------------------------------------------


def _judge_nothing(self: SessionTable, index: Index, command: Command) -> Verdict:
    return EXECUTE


EXECUTES_DUPLICATES = Altered(SessionTable, {"judge": _judge_nothing})
"""What is ordered twice is executed twice."""


def _submit_without_key(
    self: AnswerDesk, call: Call, key: bytes | None, fingerprint: bytes, deadline: float, done: Callable[[Reply], None]
) -> None:
    _submit(self, call, None, fingerprint, deadline, done)


_submit = AnswerDesk.submit
IGNORES_KEYS = Altered(AnswerDesk, {"submit": _submit_without_key})
"""A retry at another replica is another request."""

# --- reads -----------------------------------------------------------------------------------------------------------


def _on_barrier_at_once(self: Reads, barred: list[Read], point: Slot) -> None:
    _on_barrier(self, barred, 0)


def _on_barrier_for_all(self: Reads, barred: list[Read], point: Slot) -> None:
    late, self._barred = self._barred, []
    _on_barrier(self, barred + late, point)


_on_barrier = Reads._on_barrier
READS_BEFORE_APPLYING = Altered(Reads, {"_on_barrier": _on_barrier_at_once})
"""A read does not wait until its barrier is applied."""
SHARES_OLD_BARRIERS = Altered(Reads, {"_on_barrier": _on_barrier_for_all})
"""A read takes the answer to a barrier that was asked for before it came."""

# --- snapshots -------------------------------------------------------------------------------------------------------


def _dump_nothing(self: SessionTable) -> Iterator[bytes]:
    return iter(())


LEAVES_OUT_SESSIONS = Altered(SessionTable, {"dump": _dump_nothing})
"""Snapshots do not tell what was executed."""


def _facts_without_members(self: Applier) -> Facts:
    return msgspec.structs.replace(_facts(self), membership=founding({}))


def _facts_of_a_slot_later(self: Applier) -> Facts:
    facts = _facts(self)
    return msgspec.structs.replace(facts, base=facts.base._replace(slot=facts.base.slot + 1))


_facts = Applier.facts
LEAVES_OUT_MEMBERS = Altered(Applier, {"facts": _facts_without_members})
"""Snapshots do not say who the members are."""
COMPACTS_ONE_TOO_MANY = Altered(Applier, {"facts": _facts_of_a_slot_later})
"""A snapshot says that it holds one slot more than it does."""


def _begin_while_writing(self: Checkpoints, stretch: int) -> None:
    facts = self._applier.facts()
    self._applier.resume(stretch)
    self._task = asyncio.create_task(self._take(facts, stretch))


WRITES_DURING_CAPTURE = Altered(Checkpoints, {"_begin": _begin_while_writing})
"""Commands go on to the service while its state is taken."""


def _expire_never(self: ChunkRequests, now: float) -> None:
    """Wait for ever."""


NEVER_ASKS_AGAIN = Altered(ChunkRequests, {"expire": _expire_never})
"""A piece of a snapshot that was lost on its way is not asked for again."""

# --- recovery --------------------------------------------------------------------------------------------------------


async def _record_every_failure(self: Failures) -> str:
    while True:
        await self._failed.get()
        self._applier.settle(BAD_UPSTREAM)


RECORDS_EVERY_FAILURE = Altered(Failures, {"judge_calls": _record_every_failure})
"""A call that was lost with its service counts as refused by it."""

# --- dead letters ----------------------------------------------------------------------------------------------------


def _refuse_no_drop(self: Rulings, note: Resume) -> bool:
    return False


def _excuse_as_lost(self: Agreement, first: Index, last: Index, *, lost: bool) -> None:
    _excuse(self, first, last, lost=True)


_excuse = Agreement.excuse
DROPS_WITHOUT_FORCE = Altered(Rulings, {"ignores": _refuse_no_drop})
"""A plain drop has writes go on, though most copies refuse one that was acknowledged."""
EXCUSES_ANY_STATUS = Altered(Agreement, {"excuse": _excuse_as_lost})
"""Where another body is accepted, a success may become a refusal too."""


# --- machines --------------------------------------------------------------------------------------------------------


class CutsDamage(Machine):
    """Drops a damaged record and all behind it, as if a crash had torn the tail of its log."""

    def boot(self) -> None:
        """Cut the log first."""
        image = self.disk.image
        if image.damaged:
            image.chosen = min(image.damaged) - 1
            image.votes = {slot: vote for slot, vote in image.votes.items() if slot <= image.chosen}
            image.damaged.clear()
        super().boot()


class BelievesAnyDisk(Machine):
    """Lets in whoever names a member's id, whatever became of that member's disk."""

    def believes(self, peer: ReplicaId, image: Image) -> bool:
        """Believe it."""
        return True
