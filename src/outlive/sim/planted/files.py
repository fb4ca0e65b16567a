"""Bugs in what ships of replication by files: each breaks one rule of the model, tests/files/model.py.

Most rules are a line within a method, so that line is rewritten.
"""

import asyncio
import inspect
import shutil
import textwrap
from collections.abc import Callable
from typing import Any

import msgspec

from outlive import limits
from outlive.files.capture import Capture
from outlive.files.changes import Change, Keyed, Unread, Write, pack, unpack
from outlive.files.copy import FilesCopy
from outlive.files.entries import Update, entries_of
from outlive.files.executor import Executor
from outlive.files.first_image import FirstImage
from outlive.files.gate import Client, Gate
from outlive.files.image import Image
from outlive.files.keyed_gate import Caller, KeyedGate
from outlive.files.mirror import Mirror
from outlive.files.reigns import Reign
from outlive.files.sums import Comparison
from outlive.replica.desk import KEY_IN_FLIGHT
from outlive.sim import world
from outlive.sim.planted.parts import Altered
from outlive.types import Outcome


def rewritten(owner: type[Any], method: str, *lines: tuple[str, str], **names: Any) -> Altered:
    """Return a bug: in this method some text is replaced, which may use more names."""
    function: Callable[..., Any] = getattr(owner, method)
    source = textwrap.dedent(inspect.getsource(function))
    for line, instead in lines:
        assert source.count(line) == 1, f"{method} has changed: {line}"
        source = source.replace(line, instead)
    made: dict[str, Any] = {}
    exec(compile(source, __file__, "exec"), function.__globals__ | names, made)  # noqa: S102 - our own source
    return Altered(owner, made)


# --- updates ---------------------------------------------------------------------------------------------------------

_WAIT = "await self._wait_for(reign, limits.REPROPOSE_SECONDS if taken else limits.TICK_SECONDS)"
_MORE = "await _next(self._progress, limits.TICK_SECONDS)"
"""Proposes again much sooner, which does no harm by itself."""
REIGN = (
    rewritten(Executor, "_round", ("return None  # the image", "pass  #")),  # a second guard, which the model lacks
    rewritten(Reign, "after", ("if entry.name.began != self.began:", "if False:")),
    Altered(world, {"HEALED_TICKS_MAX": 400}),  # whoever executes is stuck: to wait for a minute shows nothing more
)
_PARENT = "entry.parent == self.last"
PARENT = rewritten(Reign, "after", (_PARENT, "True"))
PARENT_HASH = rewritten(Reign, "after", (_PARENT, "entry.parent.number % 2 == self.last.number % 2"))
"""Names come again, as hashes do when the files return to an earlier state."""


def _with_news(executor: Executor, update: Update) -> Update:
    assert executor._capture is not None
    news = [] if executor._capture.idle else [*executor._capture.read(executor._capture.look())]
    return msgspec.structs.replace(update, changes=pack(unpack(update.changes) + news))


AGAIN = rewritten(
    Executor,
    "_count",
    (_WAIT, f"{_MORE}; entry = _with_news(self, entry) if self._capture else entry"),
    _with_news=_with_news,
)

# --- the gate --------------------------------------------------------------------------------------------------------

_COUNT = "reign = await self._count("
EARLY = rewritten(Executor, "_round", (_COUNT, f"gate.release(answers); answers = []; {_COUNT}"))


def _is_chosen(executor: Executor, entry: Update) -> bool:
    ordering = executor._ordering
    return any(
        entry in entries_of(delivered.batch)
        for point in range(ordering.base.slot, executor._mirror.point)
        for delivered in ordering.entries(point)[:1]
    )


CHOSEN = rewritten(
    Executor,
    "_count",
    ("while self._mirror.reign != reign:", "while self._mirror.reign != reign and not _is_chosen(self, entry):"),
    (_WAIT, _MORE),
    _is_chosen=_is_chosen,
)
_LOOK = "changes = await self._look(capture, gate, standstill)"
NOTE_LATE = rewritten(Executor, "_round", (_LOOK, f"{_LOOK}; answers += gate.take_answers()"))


def _look_without_the_newest(self: Capture) -> list[Change | Unread]:
    changes = _look(self)
    return changes[:-1] if changes and isinstance(changes[-1], Write) else changes


_look = Capture.look
MISSED = Altered(Capture, {"look": _look_without_the_newest})
BARRIER_OLD = rewritten(Executor, "_round", ("await self.barrier(gate.barrier_taken)", "pass"))
BARRIER_FIRST = (  # for good: within one round, a whole change of leader is too rare
    rewritten(Gate, "on_input", ("self._barrier = None", "if self._barrier: return")),
    rewritten(Gate, "take_answers", ("self._barrier, None", "self._barrier, self._barrier")),
)
BARRIER_WEAK = rewritten(Executor, "_ask_barrier", ("self._ordering.read_barrier(tell)", "tell(self._mirror.point)"))
BARRIER_WAIT = rewritten(
    Executor, "barrier", ("while self._mirror.point", "while not self.gate and self._mirror.point")
)
BARRIER_REIGN = (  # the reign is looked at in three places, and each alone is nearly always in time
    rewritten(Executor, "_round", ("return None  # the image", "pass  #"), ("return None  # somebody", "pass  #")),
    rewritten(Executor, "_execute", ("if serving.done():", "await asyncio.sleep(1)\n        if serving.done():")),
)


async def _read_ahead(executor: Executor, gate: Gate, capture: Capture) -> None:
    """Have another round, for reads only, before the update of this one has counted."""
    await asyncio.sleep(limits.TICK_SECONDS)
    if capture.idle:
        answers = gate.take_answers()
        await executor.barrier()
        gate.release(answers)


BARRIER_UPDATES = rewritten(
    Executor, "_round", (_COUNT, f"await _read_ahead(self, gate, capture); {_COUNT}"), _read_ahead=_read_ahead
)

# --- who executes, and on which files --------------------------------------------------------------------------------

SAME_REIGN = Altered(Executor, {"reigns": property(lambda self: self._mirror.reign.replica == self._me.replica)})
START_REPEATS = rewritten(FilesCopy, "__init__", ("rng.randbytes(16)", "bytes(16)"))
KILL = rewritten(Executor, "_end_service", ("await self.service.end()", "self.service.program = None"))
ORPHAN = rewritten(Executor, "run", ("await asyncio.to_thread(self._processes.kill)", "pass"))
RESET = rewritten(
    Executor,
    "_copy_image",
    ("empty_directory(work)", ""),
    ("copy_tree(", "work.exists() or copy_tree("),
)


def _copy_early(executor: Any, reign: Reign) -> None:
    if executor.__dict__.get("copied_in") != reign.began:
        executor.copied_in = reign.began
        executor._copy_image()


_PROPOSE = "self._take_over(reign)"
START_EARLY = (
    rewritten(Executor, "run", (_PROPOSE, f"_copy_early(self, reign); {_PROPOSE}"), _copy_early=_copy_early),
    rewritten(Executor, "_begin_anew", ("await", "if self._capture is None: await")),
)


def _back_to_image(executor: Executor) -> None:
    shutil.copytree(executor._mirror.image.files, executor._places.work, dirs_exist_ok=True)


SERVICE_IMAGE = rewritten(
    Executor,
    "_keep_alive",
    ("await self._start_service()", "_back_to_image(self); await self._start_service()"),
    _back_to_image=_back_to_image,
)
FIRST = rewritten(
    Executor,
    "_serve",
    ("reign = await self._count(reign, first)", "self._mirror.image.apply(0, first)"),
)
FIRST_ANY = Altered(FirstImage, {"may_lead": True, "_refuse_other": lambda self, first: None})

# --- idempotency keys ------------------------------------------------------------------------------------------------

BEGUN = rewritten(KeyedGate, "begin", ("self.key_notes.append(note)", "pass"))


def _forget_at_death(self: Caller, error: Exception | None) -> None:
    if self._note and not self._answered and (error is not None or self._gate.is_dying()):
        self._gate.under_way.discard(self._note.id)
        self._gate.key_notes[:] = [note for note in self._gate.key_notes if note.id != self._note.id]
        self._note, self._left = None, True
        Client.cut(self)
    else:
        _connection_lost(self, error)


_connection_lost = Caller.connection_lost
BEGUN_CRASH = Altered(Caller, {"connection_lost": _forget_at_death})
KEYS_EARLY = rewritten(Executor, "_look", ("changes, keys_seen = await", "changes, _ = await"))
KEYS_LATE = rewritten(Executor, "_look", ("changes += ", "keys_seen = len(gate.key_notes); changes += "))
KEYS_BARRIER = rewritten(
    Executor, "_round", ("if changes:", "if not all(isinstance(change, Keyed) for change in changes):")
)


def _known_at_once(self: KeyedGate, note: Keyed) -> Outcome | None:
    known = _known(self, note)
    told = [held.data for held in self.key_notes if held.id == note.id and held.data]
    return msgspec.msgpack.decode(told[0], type=Outcome) if known is KEY_IN_FLIGHT and told else known


_known = KeyedGate.known
REPEAT = Altered(KeyedGate, {"known": _known_at_once})

# --- the image on disk -----------------------------------------------------------------------------------------------

IMAGE_ALONE = rewritten(Image, "contents", ("yield from self.keys.notes()", ""))
COPY = rewritten(Image, "__init__", ("self._put_back(stored)", "self.forget(1 << 62)"))
"""An image is taken as a crash has left it."""
TRIM = rewritten(Mirror, "_store", ("self.image.settle()", "pass"))
COMPARE = rewritten(Comparison, "_is_whole", ("if image is self._mirror.image:", "return True\n    if False:"))
