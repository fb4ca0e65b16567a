"""Has the service executed here while this replica is the one to do so, and its answers wait for its files.

One round after the other: take the answers that wait, look at the files, have the log take what has changed, and
let the answers go once that has counted. Where nothing has changed, a read barrier takes its place: it shows that
nobody else executes, and that all earlier changes have counted.
"""

import asyncio
import contextlib
import itertools
import math
import os
import secrets
import time
from collections.abc import Callable, Coroutine, Iterable
from pathlib import Path
from typing import NamedTuple

import structlog

from outlive import limits
from outlive.durable import copy_tree, empty_directory
from outlive.errors import Misuse, StorageBroken
from outlive.files.capture import Capture
from outlive.files.changes import Change, Gone, Keyed, Unread, is_small
from outlive.files.contents import contents, paths_below
from outlive.files.entries import NOTHING, Lead, Name, Update, batch_of, entries_for
from outlive.files.first_image import FirstImage
from outlive.files.gate import Barrier, Gate
from outlive.files.mirror import Mirror, in_thread
from outlive.files.mount_points import MountPoints
from outlive.files.outside import NOT_HERE, UNKNOWN, Replacement, copy_out
from outlive.files.own import own_contents
from outlive.files.reigns import Reign
from outlive.files.strays import Warnings, real
from outlive.ordering import Ordering
from outlive.paths import is_dir
from outlive.replica.processes import Processes
from outlive.replica.service import NOT_UP, Prepare, Service
from outlive.types import Index, ReplicaId, Slot

log = structlog.get_logger(room="files")

OPEN_FILES_SECONDS = 2.0
"""How often the service's open files and sockets are listed."""
SWAP_TICKS_MAX = 20
"""A service that has moved its directory away gets so long to put another there. Then the replica ends."""
MANY_GONE = 32
"""So many deletions in one look may be the start of somebody's `rm -r`."""
REST = 20
"""So many times as long as it reads, whoever compares the service's files with the image rests: 5 % of a disk do."""


class Places(NamedTuple):
    """Directories and addresses of one replica."""

    own: Path
    """The user's files, before there is an image. They are read once and never written."""
    work: Path
    """The working copy, which the service writes."""
    address: tuple[str, int]
    """Of the service."""
    gate: str
    """Where other replicas bring its clients, "host:port"."""
    shown: Path | None = None
    """Where the service finds the working copy, if it has another path for it. Links on that path may change."""
    whole: bool = False
    """`own` is our copy of a whole project."""
    links: tuple[str, ...] = ()
    """By which the service reaches the working copy from its own directory."""
    mount_points: tuple[str, ...] = ()
    """The user's paths at which we mount the working copy for the service."""

    def check_links(self) -> None:
        """Raise StorageBroken if the service has put something else there: nothing in that would be replicated."""
        for link in self.links:
            if not (os.path.islink(link) and os.readlink(link).endswith(f"../{self.work.name}")):
                what = f"the service has replaced {os.path.basename(link)}, which was the link to its files"
                raise StorageBroken(what, "that is undone; give it {files} in its command, which it may replace")


class Me(NamedTuple):
    """Who a `Lead` has to name."""

    replica: ReplicaId
    life: bytes
    """Drawn at each start: what an earlier life of this replica asked for is not for this one. Drawing it
    anew ends a reign, since its `Lead` then names somebody else."""


class Executor:
    """Executes the service here in each reign of this replica, and asks for one while it leads the consensus."""

    def __init__(
        self,
        me: Me,
        ordering: Ordering,
        mirror: Mirror,
        first: FirstImage,
        service: Service,
        processes: Processes,
        places: Places,
        open_gate: Callable[[], Gate],
    ) -> None:
        self.gate: Gate | None = None
        """Open while the service is executed here."""
        self.caught_up = False
        """The image has all that was ordered before this replica started."""
        self.service = service
        self._me = me
        self._ordering = ordering
        self._mirror = mirror
        self._first = first
        self._processes = processes
        self._places = places
        self._open_gate = open_gate
        self.replacement: Replacement | None = None
        """Of the service's files, with which the next reign here begins."""
        self._numbers = itertools.count()
        """Of updates."""
        self._capture: Capture | None = None
        self._mount_points = MountPoints(places.mount_points)
        self.warnings = Warnings(places.work, places.shown)
        self._progress = asyncio.Event()
        """Set when more of the log was applied."""
        mirror.on_progress = self._progress.set
        mirror.is_awaited = lambda: self.reigns
        self.turned = asyncio.Event()
        """Set when another reign may have begun."""
        self.on_open: Callable[[], None] = lambda: None
        """Told when clients are served here, or no more."""
        self.no_room: Callable[[], bool] = lambda: False
        """Says whether the disks of most replicas are all but full: then none is better than this one."""
        self.confirm_image: Callable[[], Coroutine[None, None, None]]
        """Returns once a majority has the same image."""

    async def run(self) -> None:
        """Execute the service whenever it is this replica's turn; ends by being cancelled."""
        try:
            await asyncio.to_thread(self._processes.kill)  # an earlier sidecar may have left it running
            await self.barrier()  # until then the image may be older in one file than in another
            self.caught_up = True
            while True:
                reign = self._mirror.reign
                if self.reigns:
                    await self._execute(reign)
                elif self._ordering.status().role == "leader":
                    self._take_over(reign)
                elif self.replacement is not None and reign.replica != self._me.replica:
                    self._end_replacement(NOT_HERE)
                await _next(self._progress, limits.TICK_SECONDS if self.replacement else limits.REPROPOSE_SECONDS)
        finally:
            await self._end_service()

    @property
    def reigns(self) -> bool:
        """Whether the service is to be executed here."""
        return (self._mirror.reign.replica, self._mirror.reign.life) == self._me

    def begin_with(self, replacement: Replacement) -> None:
        """End this reign, and begin another with other files: nothing from before it can count any more."""
        self.replacement = replacement
        self._me = self._me._replace(life=secrets.token_bytes(16))
        self._progress.set()
        self.turned.set()

    def _take_over(self, reign: Reign) -> None:
        """Ask to be the next, or have another replica lead: one that has the first files, or room for new ones."""
        if self._first.is_elsewhere or not (self._ordering.writable or self.no_room()):
            self._ordering.hand_over()
        elif self._first.may_lead:
            lead = Lead(*self._me, reign.began, self._places.gate, self._first.source)
            self._ordering.propose(batch_of(lead), while_low=True)

    # --- one reign ---------------------------------------------------------------------------------------------------

    async def _execute(self, reign: Reign) -> None:
        """Serve until another reign has begun."""
        log.info("executes", since=reign.began)
        serving = asyncio.create_task(self._serve(reign))
        try:
            while self.reigns and self._mirror.reign.began == reign.began and not serving.done():
                await _next(self.turned, limits.SWEEP_SECONDS)
            if serving.done():
                serving.result()
        finally:
            log.info("executes no more", since=reign.began)
            serving.cancel()
            await asyncio.gather(serving, return_exceptions=True)
            await self._end_service()

    async def _serve(self, reign: Reign) -> None:
        """Serve as long as nothing counts but what is proposed here: `reign` is what holds after that."""
        if reign.last == NOTHING:
            own = self._places.own
            # The copy of a project has no links that lead out of it but to its libraries, which stay where they are.
            first = contents(os.fsencode(own)) if self._places.whole else own_contents(own)
            reign = await self._count(reign, first)
        if not self.reigns:
            return  # an import has just ended this reign, and would be broken off with it
        if self.replacement is not None:
            reign = await self._replace(self.replacement, reign)
        await self._start_on_image(fresh=reign.last.began == reign.began)
        capture = self._capture
        assert capture is not None
        await asyncio.to_thread(capture.unreported.find_open)
        self.gate = gate = self._open_gate()
        self.on_open()
        duties = (self._keep_alive(), self._watch_open_files(capture), self._compare_now_and_then())
        beside = [asyncio.create_task(duty) for duty in duties]
        try:
            while after := await self._round(reign, gate, capture):
                reign = after
                for task in beside:
                    if task.done():
                        task.result()  # if the service can't be started again, clients must not wait for it here
        finally:
            for task in beside:
                task.cancel()

    async def _replace(self, wanted: Replacement, reign: Reign) -> Reign:
        """Put the service's files aside, and have others take their place; return what holds then."""
        outcome: Index | Misuse = UNKNOWN
        try:
            async with self._mirror.changing:
                await in_thread(copy_out, self._mirror.image.files, wanted.before)
            reign = await self._count(reign, wanted.changes(self._mirror.image.files))
            outcome = self._mirror.index
        except (Misuse, OSError) as error:
            outcome = error if isinstance(error, Misuse) else Misuse(f"can't be read: {error}", "nothing was replaced")
            reign = self._mirror.reign  # parts may have counted
        finally:
            self._end_replacement(outcome)
        return reign

    def _end_replacement(self, outcome: Index | Misuse) -> None:
        assert self.replacement is not None, "it ends once"
        self.replacement.done.set_result(outcome)
        self.replacement = None

    # --- one round ---------------------------------------------------------------------------------------------------

    async def _round(self, reign: Reign, gate: Gate, capture: Capture) -> Reign | None:
        """Release the answers that have arrived, once it is safe. Return what holds then; None if the reign is over."""
        await gate.gather()
        with contextlib.ExitStack() as standstill:
            async with self._mirror.changing:
                if self._mirror.reign != reign:
                    return None  # the image may be another one's
                answers = gate.take_answers()
                changes = await self._look(capture, gate, standstill)
            if changes:
                gate.ask_barrier = None
                reign = await self._count(reign, capture.read(changes), small=is_small(changes))
            elif answers or gate.exit_code_taken:
                gate.ask_barrier = self._ask_barrier
                await self.barrier(gate.barrier_taken)
                if self._mirror.reign != reign:
                    return None  # somebody else may have answered writes since
        gate.release(answers)
        return reign

    async def _look(self, capture: Capture, gate: Gate, standstill: contextlib.ExitStack) -> list[Change | Unread]:
        """Return what the service has changed, with the notes of keys that belong to it.

        The service stands still until `standstill` is closed. That is at once, unless too much is left to read.
        """
        changes: list[Change | Unread] = []
        keys_seen = len(gate.key_notes)
        if self.service.pid is not None:  # between two starts the directory that holds the link is made anew
            self._places.check_links()
        self._mount_points.check()
        if not capture.idle:
            await self._processes.still.acquire()
            standstill.callback(self._processes.still.release)
            changes, keys_seen = await in_thread(self._look_while_stopped, capture, gate.key_notes, standstill)
            if not capture.left_unread:
                standstill.close()
        gate.updates += bool(changes)
        changes += gate.key_notes[:keys_seen]
        del gate.key_notes[:keys_seen]
        return changes

    def _look_while_stopped(
        self, capture: Capture, notes: list[Keyed], standstill: contextlib.ExitStack
    ) -> tuple[list[Change | Unread], int]:
        """Return also how many notes there are. Now the files hold nothing of any request that is not among them, and
        all of those that have been answered."""
        with contextlib.ExitStack() as moment:
            moment.enter_context(self._processes.stopped())
            for _ in range(SWAP_TICKS_MAX):  # it may be between the two renames by which it swaps its directory
                if not capture.has_just_gone:
                    break
                moment.close()
                time.sleep(limits.TICK_SECONDS)
                moment.enter_context(self._processes.stopped())
            changes = capture.look()
            self._refuse_wipe(changes)
            if capture.left_unread:
                standstill.enter_context(moment.pop_all())
            return changes, len(notes)

    def _refuse_wipe(self, changes: list[Change | Unread]) -> None:
        """Raise StorageBroken if the working copy itself is being deleted. The others must not follow.

        The service stands still, so files that go on vanishing are somebody else's doing: wait to see how that ends.
        """
        gone, before = sum(isinstance(change, Gone) for change in changes), math.inf
        while gone >= MANY_GONE and (now := sum(1 for _ in paths_below(bytes(self._places.work)))) < before:
            before = now
            time.sleep(limits.TICK_SECONDS)
        if gone and not is_dir(self._places.work):
            raise StorageBroken(
                f"{self._places.work} was deleted", "another replica goes on with the files as they were"
            )

    async def _count(self, reign: Reign, changes: Iterable[Change], *, small: bool = False) -> Reign:
        """Return what holds once these changes have counted.

        If another reign begins they never do, and `_execute` cancels this.
        """
        entry = None
        entries = entries_for(Name(reign.began, next(self._numbers)), reign.last, changes)
        while not isinstance(entry, Update):
            # That may have to read and pack a lot.
            entry = next(entries) if small else await asyncio.to_thread(next, entries)
            reign = reign.after(self._mirror.index, entry)
            while self._mirror.reign != reign:  # one who leads no longer may drop what it was given
                taken = self._ordering.propose(batch_of(entry), while_low=True)  # the service has done it already
                await self._wait_for(reign, limits.REPROPOSE_SECONDS if taken else limits.TICK_SECONDS)
        return reign

    async def _wait_for(self, reign: Reign, seconds: float) -> None:
        """Wait until this holds, or so long. To propose again at any other entry would double all that follow."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while self._mirror.reign != reign:
                    self._progress.clear()
                    await self._progress.wait()

    # --- the service -------------------------------------------------------------------------------------------------

    async def _start_on_image(self, *, fresh: bool) -> None:
        """Start the service. Unless this reign has just written all of the image, have that confirmed meanwhile."""
        confirming = asyncio.create_task(asyncio.sleep(0) if fresh else self.confirm_image())
        try:
            await self._start_service(self._begin_anew)
            await confirming
        finally:
            confirming.cancel()

    async def _start_service(self, prepare: Prepare | None = None) -> None:
        """Return once the service is up. It is tried here until then, or until another replica executes it."""
        starts = itertools.count()

        async def prepare_again() -> None:
            if next(starts):  # the one before has failed, and the service has said why
                await self._give_way()
            if prepare is not None:
                await prepare()

        for attempt in itertools.count(1):
            try:
                await self.service.start_fresh(prepare_again)
                return
            except Misuse as error:  # its port is taken on this machine, or its command is missing
                log.error(NOT_UP, attempt=attempt, why=error.what, hint=error.hint)
                await self._give_way()

    async def _give_way(self) -> None:
        """Ask another replica to lead, and so to execute the service: it may come up there. Wait for that a moment."""
        log.info("asks another replica to execute the service")
        await self.hand_over()
        await asyncio.sleep(limits.REPROPOSE_SECONDS)

    async def hand_over(self) -> None:
        """Ask another replica to lead, once all have what was missed here."""
        try:
            async with asyncio.timeout(limits.LAST_COMPARISON_SECONDS_MAX):
                await self.compare()
        except TimeoutError:
            log.warning("hands over before all files were compared", seconds=limits.LAST_COMPARISON_SECONDS_MAX)
        self._ordering.hand_over()

    async def _keep_alive(self) -> None:
        """Start the service again when it dies alone: on its files as they are, as on a single machine."""
        while True:
            await self.service.wait_ended()
            log.warning("the service has ended")
            self._places.check_links()
            await self._start_service()

    async def _watch_open_files(self, capture: Capture) -> None:
        while True:
            await asyncio.to_thread(lambda: self.warnings.check(self._processes.pids()))
            await asyncio.sleep(OPEN_FILES_SECONDS)
            await asyncio.to_thread(capture.unreported.find_open)

    async def _compare_now_and_then(self) -> None:
        while True:
            await asyncio.sleep(limits.COMPARE_SECONDS)
            await self.compare(REST)

    async def compare(self, rest: float = 0) -> None:
        """As `find_missed`; return once what it found has counted."""
        if (gate := self.gate) is not None:
            await self.find_missed(rest)
            await asyncio.wait([gate.settled()])

    async def find_missed(self, rest: float = 0) -> None:
        """Compare all that the service has with the image, if it runs here. The next round ships what differs.

        After each file, rest so many times as long as that has taken.
        """
        capture, loop = self._capture, asyncio.get_running_loop()
        if self.gate is None or capture is None:
            return
        for path in sorted(await asyncio.to_thread(capture.paths)):
            began = loop.time()
            if await asyncio.to_thread(capture.seems_different, path):
                async with self._mirror.changing:
                    if await in_thread(capture.seems_different, path):  # no look has found it meanwhile
                        capture.suspects.add(path)
            await asyncio.sleep((loop.time() - began) * rest)

    async def _begin_anew(self) -> None:
        """Make the working copy like the image, while nobody writes there."""
        await in_thread(self._copy_image)

    def _copy_image(self) -> None:
        self._end_capture()  # of an attempt to start that failed
        work, image = self._places.work, self._mirror.image.files
        try:
            empty_directory(work)
            copy_tree(image, work)
        except OSError as error:
            raise StorageBroken(f"the image can't be copied to {work}: {error}", "see whether there is room") from error
        self._mount_points.hold()
        shown = os.fsencode(real(self._places.shown) if self._places.shown else "")
        self._capture = Capture(os.fsencode(work), os.fsencode(image), self._processes.started, shown)

    async def _end_service(self) -> None:
        """End the service with all that it has started, and drop what it answered."""
        if self.gate is not None:
            self.gate.close()
            self.gate = None
            self.on_open()
        await self.service.end()
        self._end_capture()

    def _end_capture(self) -> None:
        self._mount_points.release()
        if self._capture is not None:
            self._capture.close()
            self._capture = None

    # --- the log -----------------------------------------------------------------------------------------------------

    async def barrier(self, asked: Barrier | None = None) -> None:
        """Return once all is applied here that was delivered anywhere by now, or by the time of the barrier `asked`."""
        point = await (asked or self._ask_barrier())
        while self._mirror.point < point:
            await _next(self._progress, limits.REPROPOSE_SECONDS)

    def _ask_barrier(self) -> Barrier:
        barrier: Barrier = asyncio.get_running_loop().create_future()

        def tell(point: Slot) -> None:
            if not barrier.cancelled():
                barrier.set_result(point)

        self._ordering.read_barrier(tell)
        return barrier


async def _next(event: asyncio.Event, seconds: float) -> None:
    """Wait until the event is set anew, or so long."""
    event.clear()
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()
