"""The start of a service at a place in the log that is known.

Most services start with nothing, or with the state of a snapshot. One that keeps its own (`contract`) says how far it
got: `last`. It goes on from there, unless one of these holds. Then it is started anew, from the snapshot or empty.

    its last rebuild was broken off                                    `_position`, by the mark HALF_BUILT
    `last` is before the snapshot                                      `_position`
    this replica does not know the agreed answers up to the snapshot   `_position`
    `last` is past the end of the log                                  `_mark_if_ahead`, which sets the mark
    it may differ since a command up to `last`                         `_is_wrong`, by the mark (`wrong_mark`)
    `last` is set aside, or has to be answered anew                    `_is_wrong`
    a command after `known` and up to `last` is set aside              `_is_wrong`

Up to `known`, this replica has seen what became of each command, in this life or an earlier one (`recalled`).
"""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Annotated, Literal, NamedTuple

import msgspec
import structlog

from outlive import limits
from outlive.errors import Misbehaviour, Misuse
from outlive.ordering import Ordering
from outlive.replica.apply import Applier
from outlive.replica.calls import Answer, CallFailed, Fate
from outlive.replica.notes import Cause
from outlive.replica.restore import PassedOver, RestoreFailed, Restorer
from outlive.replica.service import Service
from outlive.replica.upstream import Upstream
from outlive.replica.wrong_mark import FROM_THE_START, HALF_BUILT
from outlive.storage.snapshot_file import Snapshot
from outlive.types import Index, Outcome, Slot

log = structlog.get_logger(room="replica")

NO_INDEX_HINT = 'in state contract a service has to answer it with 200 and {"index": N}, from 0 on, once it has loaded'
NOT_RESTORED_HINT = "this copy serves nobody until a start succeeds, from an earlier snapshot or the log if need be"
BEHIND_SNAPSHOT = "the service is behind the snapshot, so that replaces its own state"
BEHIND_HINT = "what the export forgets is lost here; if the last requests were refused, store their index too"
ANOTHER_LOG = (
    "it holds what another cluster wrote: start it without that, or give this replica its own log back; else it is"
    " rebuilt once the log is that long"
)
SHARED = "have it keep its state in $OUTLIVE_STATE_DIR, or set snapshot.drill = false"

StateMode = Literal["volatile", "contract", "directory"]

LAST_INDEX_CALL = b"GET /last-index HTTP/1.1\r\nHost: %b\r\n\r\n"


class LastIndex(msgspec.Struct, frozen=True):
    """What a contract service answers to GET /last-index."""

    index: Annotated[int, msgspec.Meta(ge=0)]


class Interrupted(NamedTuple):
    """The commands that were at a service when it failed. The rest is as in `Suspects.failed`."""

    first: Index
    last: Index
    cause: Cause
    undisturbed: bool
    tried: bool = False


class Starter:
    """Starts one copy of the service, and has the applier stand where that stands."""

    def __init__(
        self,
        mode: StateMode,
        service: Service,
        ordering: Ordering,
        applier: Applier,
        lane: Upstream,
        restorer: Restorer | None,
    ) -> None:
        self.overtaken = asyncio.Event()
        """A snapshot came that leads further than this copy."""
        self.began_with: Index = 0
        """Of the snapshot that the service was started with; 0 for none."""
        self.interrupted: Interrupted | None = None
        """What was at a `contract` service when it failed: it will say if it has that."""
        self.may_share_state = False
        """It is a stand-in for a `contract` service, which may find the living copy's state and must not replace it."""
        self.can_be_emptied: Callable[[], bool] = lambda: False
        """Whether a `contract` service can begin anew without an operator."""
        self.has_kept_state = False
        """The present service went on from its own state."""
        self.why_stuck = ""
        """Says so while a `contract` service has to begin anew and does not, or does not tell its index."""
        self._choosing = True
        """The snapshot to begin with is being chosen or restored: another one comes too late for this start."""
        self._has_asked_peers = False
        """How far the log is, since this sidecar started."""
        self._mode = mode
        self._service = service
        self._ordering = ordering
        self._applier = applier
        self._majority = applier.majority
        self._lane = lane
        self._restorer = restorer
        if mode == "contract":
            self._majority.recalled.keep()

    def begin_again(self) -> None:
        """Start over from the newest snapshot, for it leads further than going on; say it again until it helped."""
        if not self._choosing:
            self.overtaken.set()

    async def start(self) -> bool:
        """Get a service whose place in the log is known; False if that failed and has to be tried again.

        Raises Misuse if it never can, for want of a driver.
        """
        self.overtaken.clear()
        self._choosing = True
        try:
            if is_placed := await self._position():
                self.why_stuck = ""
                self._majority.recalled.release()
        except RestoreFailed as error:
            if isinstance(error, PassedOver):
                log.info("snapshot passed over", why=str(error))
            else:
                log.error("service can't be restored", why=str(error), hint=NOT_RESTORED_HINT)
                await self._service.has_ended()  # this waits a moment: a server may print why only after its 500
            await self._service.end()
            return False
        finally:
            self._choosing = False
        return is_placed

    async def _position(self) -> bool:
        if self._restorer is None and (base := self._ordering.base.index):
            what = f"the log begins after command {base}, with a snapshot, and no driver is there to put that back"
            raise Misuse(what, 'set snapshot.driver, or state = "directory", as before')
        self._mark_if_weakened()
        snapshot = None if self._restorer is None else await self._restorer.newest()
        self.began_with = 0 if snapshot is None else snapshot.index
        if self._mode == "contract" and self._majority.wrong.at != HALF_BUILT:
            last = await self.told_index()
            # `agreed` is before the snapshot if that came from a peer. Then this copy's answers up to there were never
            # compared, and its service may hold a write that failed at most copies.
            if self.began_with <= min(last, self._majority.agreement.agreed):
                return await self._go_on(last, snapshot)
            if 0 < last < self.began_with:
                log.warning(BEHIND_SNAPSHOT, last_index=last, snapshot=self.began_with, hint=BEHIND_HINT)
            self._suspect_interrupted(self.began_with)  # or a command that ends it would be sent for ever
        await self._rebuild(snapshot)
        return True

    async def _go_on(self, last: Index, snapshot: Snapshot | None) -> bool:
        """Go on after `last`, up to where a `contract` service says it got, unless it holds something else."""
        known = max(self._applier.applied, self._majority.recalled.until)
        is_behind = snapshot is not None and self._applier.point < snapshot.slot  # not by index: a slot may be empty
        if is_behind or self._applier.applied > last or self._majority.agreement.differs:
            await self._remember(snapshot)  # what `Applier.stop` has kept does not fit this service
        else:  # the applier stands where it stood, but a 503 that got no answer has to be decided on
            self._majority.agreement.omissions.restart(self.began_with)
        self._choosing = False
        if not await self._log_reaches(last):
            return False
        self._suspect_interrupted(last)
        if not self.can_be_emptied():
            self._leave_out_failures(last)
        # Asked at each step: a ruling that comes meanwhile rebuilds only a copy whose applier has got to the command.
        while not self._is_wrong(last, known):
            self._majority.mark_sound_until(last)  # the service has not kept what was in doubt
            if self._applier.assume_applied(last):
                self.has_kept_state = True
                log.info("the service goes on from its own state", last_index=last)
                return True
            await asyncio.sleep(0)
        await self._rebuild(snapshot)
        return True

    def _leave_out_failures(self, last: Index) -> None:
        """Spare the service the commands right after `last` that it has failed with a 5xx, and stored no index for.

        One may succeed now. No rebuild could take that back, and after a restart all copies would be down.
        """
        agreement, seen = self._majority.agreement, range(last + 1, self._majority.recalled.failed + 1)
        errors = agreement.server_errors(last + 1, seen.stop - 1)
        for index in seen:
            if self._majority.broke_off_before(index):
                continue  # it may have failed after it sent the status
            if not (index in errors or agreement.is_agreed_error(index) or agreement.was_not_executed(index)):
                break  # a success that the service lacks: it has lost some of its state
            if index in errors:
                agreement.omissions.leave_out(index, errors[index])
                log.info("a command that the service has failed is not sent again", index=index)

    async def _log_reaches(self, last: Index) -> bool:
        """Wait until the log is known as far as the service; False if a snapshot leads further meanwhile.

        After a kill the disk does not know that its last slots are chosen. A ruling may be among them, which the
        service has obeyed. Without it, the command would be taken as executed, and the service rebuilt for that.
        """
        order = self._ordering.status
        if last > order().last_index or not self._has_asked_peers:
            barrier: list[Slot] = []
            self._ordering.read_barrier(barrier.append)
            if not await self._until(lambda: bool(barrier) and barrier[0] <= order().point):
                return False
            self._has_asked_peers = True
            self._majority.reached.note_end(order().point)
            self._mark_if_ahead(last, barrier[0])
        return await self._until(lambda: last <= order().last_index and self._majority.ahead.caught_up)

    async def _until(self, holds: Callable[[], bool]) -> bool:
        while not (holds() or self.overtaken.is_set()):
            await asyncio.sleep(limits.SWEEP_SECONDS)
        return holds()

    def _mark_if_weakened(self) -> None:
        """Only a rebuild has a `contract` service answer anew. One that can't be emptied would stay down for that."""
        first, self._majority.first_weakened = self._majority.first_weakened, 0
        if first and self.can_be_emptied():
            self._majority.wrong.set(first)

    def _mark_if_ahead(self, last: Index, barrier: Slot) -> None:
        """No copy has executed more than a later barrier tells. It would be believed once the log had grown so far."""
        if barrier >= self._ordering.base.slot and (end := self._ordering.base_at(barrier).index) < last:
            log.error("the service is ahead of the log", last_index=last, log_end=end, hint=ANOTHER_LOG)
            self._majority.wrong.set(FROM_THE_START)

    def _suspect_interrupted(self, last: Index) -> None:
        """Have an interrupted command looked into, unless the service has it and is believed: it will get it again."""
        calls, self.interrupted = self.interrupted, None
        believed = min(last, self._majority.wrong.at - 1) if self._majority.wrong.at else last
        if calls is not None and calls.first <= believed:
            self._service.reset_backoff()  # it gets further with each start
        if calls is not None and believed < calls.last:
            first = max(calls.first, believed + 1)
            self._majority.suspects.failed(first, calls.cause, undisturbed=calls.undisturbed, tried=calls.tried)

    def _is_wrong(self, last: Index, known: Index) -> bool:
        """Say whether a `contract` service, which has executed up to `last`, may hold what the majority does not.

        This copy does not know what became of commands after `known`: it may have executed them before a power cut.
        The rulings know nothing of those before the snapshot; its dead letters do.
        """
        rulings = self._majority.rulings
        set_aside = rulings.of(last) is not None or rulings.next_set_aside(known + 1) <= last
        set_aside |= any(known < index <= last for index in self._applier.sessions.letters)
        return set_aside or rulings.has_to_answer_anew(last) or 0 < self._majority.wrong.at <= last

    async def _rebuild(self, snapshot: Snapshot | None) -> None:
        """Start a service that holds nothing but the state of the snapshot, if there is one."""
        # If this is broken off, the index that a service tells means nothing. In other modes the mark stays: a later
        # run in `contract` would find this run's files with index 0, and execute every write a second time.
        self._majority.wrong.set(HALF_BUILT)
        self.has_kept_state = False
        if snapshot is not None and self._restorer is not None:
            await self._start_with(snapshot, self._restorer)
        elif self._mode == "contract":
            await self._start_over()
        else:
            await self._service.start_fresh()
        if self._mode == "contract":
            self._majority.recalled.note_server_error(0)  # this service has seen none
            self._majority.reached.reset()
            # This clears a mark that was set meanwhile. A dropped snapshot has a retrial, which the next start sees.
            self._majority.mark_sound_until(self.began_with)
        await self._remember(snapshot)

    async def _start_with(self, snapshot: Snapshot, restorer: Restorer) -> None:
        if restorer.offline:  # the settings allow no such driver in state `contract`, so its directories are new
            await self._service.start_fresh(lambda: restorer.restore(snapshot))
        else:
            await self._service.start_fresh(anew=True)  # an import may only add to what a `contract` service has
            if self.may_share_state and (last := await self.told_index()):
                raise Misbehaviour(f"a second copy of the service tells index {last} in empty directories", SHARED)
            await restorer.restore(snapshot)
        await restorer.confirm(snapshot)

    async def _start_over(self) -> None:
        """Have a `contract` service execute the log from its beginning. Raises RestoreFailed if it knows some of it."""
        await self._service.start_fresh(anew=True)
        if last := await self.told_index():
            if self._restorer is not None:
                self._restorer.reconsider()  # a restore may replace what can't be emptied
            what = (
                f"the service has to begin anew, since it may hold what the others do not, and still tells index {last}"
            )
            hint = "have it keep its state in $OUTLIVE_STATE_DIR, or empty that yourself while this replica runs"
            self.why_stuck = f"{what}: {hint}"
            raise RestoreFailed(self.why_stuck)

    async def _remember(self, snapshot: Snapshot | None) -> None:
        """Have the applier stand where the snapshot was taken."""
        if snapshot is None or self._restorer is None:
            self._applier.forget()
        else:
            self._applier.load(snapshot.manifest.facts, await self._restorer.sessions(snapshot))

    async def told_index(self) -> Index:
        """Return how far a `contract` service got, once it runs and says so."""
        last = None
        while last is None:
            await self._service.wait_listening()
            last = await self._last_index()
        return last

    async def _last_index(self) -> Index | None:
        """Ask a contract service how far it got; None if it does not say."""
        answered: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()

        def on_answer(answer: Answer) -> None:
            if not answered.done():
                answered.set_result(answer)

        self._lane.call(LAST_INDEX_CALL % self._lane.host, b"GET", on_answer)
        answer = await answered
        if isinstance(answer, CallFailed) and answer.fate is Fate.SILENT:
            await self._service.end()
        with contextlib.suppress(msgspec.MsgspecError):
            if isinstance(answer, Outcome) and answer.status == 200:
                return msgspec.json.decode(answer.body, type=LastIndex).index
        self._tell_of_no_index(answer)
        await asyncio.sleep(limits.BACKOFF_SECONDS_MIN)
        return None

    def _tell_of_no_index(self, answer: Answer) -> None:
        """It is asked ten times a second, so the log tells only of a change."""
        what = f"is answered with {answer.status}, and no index" if isinstance(answer, Outcome) else "gets no answer"
        why = f"GET /last-index {what} - {NO_INDEX_HINT}"
        if why != self.why_stuck:
            log.warning("no usable answer to GET /last-index", answer=str(answer)[:200], hint=NO_INDEX_HINT)
        self.why_stuck = why
