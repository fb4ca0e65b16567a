"""Restoring: which snapshot a copy begins with, and how it gets into the service.

It is the newest one here that can be read, all of it, and that the service has not refused: then the one before it has
its turn, and at last the log from its beginning, if that is still there. Where the log starts after even that, there
is a gap that only a peer's snapshot can close, and that is waited for. A snapshot of a place beyond the known order is
made the beginning of the log before it is used; it was durable before that. That is the last resort, for the log before
it is gone then, though no drill may have tried the snapshot.

There are five ways to an earlier start. Each has the store doubt the snapshot, so that `newest` passes it over:

    when                                                   where       is it a `failure`?
    the driver can't put it in, at two starts in a row     `restore`   yes
    the copy did not get ready in RESTORES_MAX starts      `restore`   if `charges` finds so
    the service keeps ending after one command             `go_back`   if `charges` finds so; `inquest` calls it
    the service does not show the snapshot's state         `confirm`   see the table there
    a command keeps getting a wrong answer after it        `go_back`   if `charges` finds so

An error in place of a success leads to the second row or the last, whichever comes first. `Rebuilds` calls `go_back`
once its pause has grown to LOADING_SECONDS_MAX. A service that starts quickly has had RESTORES_MAX starts long before.
Only a 503 always waits for `go_back`, since it has the count of starts begin anew.

The snapshot before may well lack the same, and five more pauses for each would take minutes. So if the error in the
second row is unlike loading, the copy *leaps*: it tries the earliest start, by `start_early`. If that goes wrong,
`Recovery` counts no difference, and the skipped snapshots have their turn.

    the first row that holds, and has a sound start   the next start
    a snapshot closes a gap in the log                the newest snapshot
    a snapshot gets a second try (see `charges`)      that one; if it fails, the start that had caught up
    a `recheck` or a leap has called `start_early`    that one, unless it skips a disputed command; the recheck wins
    a command is disputed (see `charges`)             the newest before that command, unless answers are missing here
    anything else                                     the newest snapshot

`start_early` doubts none, and holds for one start only. In a `recheck` it is the counterpart of `go_back`:

                     the snapshot lacks state, and was given to    the agreed answer is    what follows
    `go_back`        this copy, which is outvoted since then       right                   it serves from before that
    `start_early`    most of the others, which outvote this one    wrong                   all writes are refused
"""

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any, Literal, NamedTuple, NoReturn

import structlog

from outlive import limits
from outlive.errors import OutliveError, StorageBroken
from outlive.ordering import Ordering
from outlive.paths import exists
from outlive.replica.charges import Charges, Evidence
from outlive.replica.drivers import StateDriver, Unavailable
from outlive.replica.notes import FOR_EVER
from outlive.replica.sessions import SessionTable
from outlive.storage.snapshot_file import Snapshot
from outlive.storage.snapshots import ALL_PROVEN, SnapshotStore
from outlive.types import Index, Slot

log = structlog.get_logger(room="replica")

UNCONFIRMED = "the state may differ from its snapshot, and no earlier start here is known to suit the service"
UNCONFIRMED_HINT = (
    "check its data now, unless that is a migration; if a deploy has lost something, mend it and run with --keep-log"
    " --trust log; if the last version's export left something out, run that version once more (after a deploy, in"
    " DATA_DIR/before-N), and then this one with --keep-log"
)
OLD_VERSION_LACKS = "the version that took this snapshot left state out, so an earlier start is tried"
ROLLED_BACK = "a later version took this snapshot, so this one starts from its own and executes the writes since"
LACKS_STATE = "a start from a snapshot changes the answer to %s, and an earlier start does not: mend the export"
MAY_LACK_STATE = "%s kept getting a wrong answer after a restore: check the export, unless a passing fault explains it"
MAY_BE_MENDED = (
    "another version took that snapshot, so an earlier start is tried: if this one has mended the export, and the log"
    " is still whole, all is well once its first drill has passed"
)
MAY_BE_AN_ACCIDENT = "that was from an earlier start, and may be an accident"
SHORT_LOG = "its newest snapshot is at command %d, and no peer has sent the log or the answers up to there yet"
SHORT_LOG_HINT = "start the other replicas; if all run and their logs are from a backup, put a newer log back"
TWO_VERSIONS_BACK = (
    "the last version's snapshots have failed, and this one is of a version before that: if the last version migrated"
    " the state and this one does not, old and new data are mixed now"
)

StartKind = Literal["usual", "early", "leap", "second try"]
"""An "early" start is one that the copy had before, or as near to that as the log allows."""
_AFTER_A_TRIAL: dict[StartKind, str] = {
    "leap": "that was from the earliest start, so a later one is tried",
    "second try": "that was the snapshot's second try, so the earlier start is next",
}


class Doubt(NamedTuple):
    """Why a restored service may not hold the state of its snapshot."""

    why: str
    certain: bool
    """It does not. Else the states could not be compared, only a read differs, or a new version may have migrated."""
    lacking: bool = False
    """The version that took the snapshot is known to leave state out."""
    by_chance: bool = False
    """This version migrates it to something else at each start."""
    unread: bool = False
    """The check broke off, as it does if somebody kills the service."""


class RestoreFailed(Exception):
    """Nothing is known of the service any more: it has to be replaced by a fresh one."""


class PassedOver(RestoreFailed):
    """Another version's snapshot does not suit this one, which is not at fault. An earlier start is tried."""


class Restorer:
    """Brings snapshots of `store` into a service by `driver`.

    `obtain` returns once a snapshot of a slot, or of a later one, has come from a peer. `read_back` says why a
    restored service may not hold a snapshot's state, where that can be checked.
    """

    def __init__(
        self,
        store: SnapshotStore,
        driver: StateDriver,
        ordering: Ordering,
        obtain: Callable[[Slot], Awaitable[None]],
        read_back: Callable[[Snapshot], Awaitable[Doubt | None]] | None = None,
    ) -> None:
        self.offline = driver.offline
        """The service must not run while it gets its state."""
        self.log_is_coming: Callable[[], bool] = lambda: False
        """Whether the log ends before the newest snapshot, and peers will tell the rest."""
        self.awaits_answers: Callable[[Index, int], bool] = lambda index, voters: False
        """See `Agreement.awaits_answers`."""
        self.answers_gap_end: Callable[[], Index] = lambda: 0
        """See `Agreement.gap_end`."""
        self.on_state_missing: Callable[[str], None] = lambda request: None
        """Told of a request that gets its agreed answer only from before a snapshot of this version."""
        self.version = ""
        """Of the service."""
        self.unconfirmed = ""
        """What the service may lack of the last snapshot, with which it serves for want of an earlier start."""
        self.suspicion = ""
        """The last request with a verdict that is not sure. A drill without such a write soon clears the `failure`."""
        self.has_migrated = False
        """Another version took the last snapshot that was restored. It outlasts a rebuild, as `unconfirmed` does."""
        self.why_waiting = ""
        """What a start has long been waiting for."""
        self.rolled_back = False
        """A later version's snapshot did not suit the service, which has started from an earlier one of its own."""
        self.start_kind: StartKind = "usual"
        """It counts until the copy is ready."""
        self.charges = Charges(lambda: asyncio.get_running_loop().time())
        self._store = store
        self._driver = driver
        self._ordering = ordering
        self._obtain = obtain
        self._read_back = read_back
        self._earliest: Slot = 0
        """No snapshot before this slot will do, even if the log leads on from it."""
        self._early: tuple[Slot, StartKind] | None = None
        """Where the next start is, and why, if not at the newest snapshot; 0 for the beginning of the log."""
        self._has_leapt = False
        """Since the copy was last ready."""
        self._to_try_again: Snapshot | None = None
        """The next start, though it was given up."""
        self._failure = ""
        """Why the last restore failed; see `failure` for how long that counts."""
        self._failed_at: Slot = 0
        """The newest snapshot whose restore has failed."""
        self._failed_versions: set[str] = set()
        """Those that took the snapshots which were given up."""
        self._restored: Snapshot | None = None
        """What the present service was given."""
        self._all_failed = False
        """Every snapshot here was given up since a service last took one, so an earlier one is no way out."""
        self._by_chance: dict[bytes, Doubt] = {}
        """Snapshots that this version migrates by chance. They get no second check, which might pass by luck."""
        self._restores: Counter[bytes] = Counter()
        """How often each snapshot was put into a service since `reset_counts`."""
        self._failed_once: set[bytes] = set()
        """Snapshots whose restore or read-back has failed once, since a service last took one."""

    @property
    def failure(self) -> str:
        """Why a restore failed; empty once a snapshot as new was restored, or a newer one has passed a drill."""
        return "" if self._failed_at < self._store.proven_slot < ALL_PROVEN else self._failure

    @property
    def restored_index(self) -> Index:
        """Of the snapshot that the service was given; 0 for none."""
        return 0 if self._restored is None else self._restored.index

    def has_restored_own(self) -> bool:
        """Say whether the service was given a snapshot that its own version took."""
        return self._restored is not None and not self.has_migrated

    async def newest(self) -> Snapshot | None:
        """Return the snapshot to begin with, verified; None if the log tells everything from the beginning."""
        self._store.in_restore = await self._choose()
        return self._store.in_restore

    async def _choose(self) -> Snapshot | None:
        self._restored, self.start_kind = None, "usual"
        await self._wait_for_log()
        point = self._ordering.status().point  # a snapshot beyond it closes a gap in the log, and can't wait
        has_no_gap = all(one.slot <= point for one in self._store.held)
        again, self._to_try_again = self._to_try_again, None
        if again and has_no_gap and self._leads_on(again) and await asyncio.to_thread(self._store.is_sound, again):
            self.start_kind = "second try"
            return again
        early, self._early = self._early, None
        disputed = self.charges.disputed()
        if early is not None and has_no_gap:
            slot, kind = early
            snapshot = await asyncio.to_thread(self._store.newest_sound, slot)
            skips = snapshot is not None and 0 < disputed <= snapshot.index  # the one asked for was given up
            if _slot_of(snapshot) == slot >= self._first_slot and not skips:
                self.start_kind = kind
                return snapshot
        if disputed and has_no_gap and not self.answers_gap_end():
            last = max((one.slot for one in self._store.held if one.index < disputed), default=0)
            snapshot = await asyncio.to_thread(self._store.newest_sound, last)
            if _slot_of(snapshot) >= self._first_slot:
                return snapshot
        while True:
            await self._wait_for_log()
            snapshot = await asyncio.to_thread(self._store.newest_sound)
            if _slot_of(snapshot) >= self._first_slot:
                break
            if any(one.slot >= self._first_slot for one in self._store.held):  # we lack descriptors or memory
                await asyncio.sleep(limits.SNAPSHOT_TELL_SECONDS)
            elif not self.reconsider():
                log.warning("no snapshot here for the beginning of the log", slot=self._first_slot)
                await self._obtain(self._first_slot)
        if snapshot is not None and snapshot.slot > self._ordering.status().point:
            facts = snapshot.manifest.facts
            self._ordering.install(facts.base, facts.membership)
        return snapshot

    async def _wait_for_log(self) -> None:
        loop = asyncio.get_running_loop()
        late_at = loop.time() + limits.LEADERLESS_SECONDS_MAX
        try:
            while self.log_is_coming() or self._answers_are_coming():
                if not self.why_waiting and loop.time() > late_at:
                    self.why_waiting = f"{SHORT_LOG % self.newest_index} - {SHORT_LOG_HINT}"
                    log.warning("the service is not started yet", why=self.why_waiting)
                await asyncio.sleep(limits.SWEEP_SECONDS)
        finally:
            self.why_waiting = ""

    def _answers_are_coming(self) -> bool:
        """A log that stays needs its answers. Without them, a later replay would execute what had failed."""
        ordering, held = self._ordering, self._store.held
        log_stays = held and ordering.base.slot < held[0].slot <= ordering.status().point
        return bool(log_stays) and self.awaits_answers(held[0].index, len(ordering.membership.voters))

    @property
    def _first_slot(self) -> Slot:
        """No start before this one leads to the present state."""
        return max(self._ordering.base.slot, self._earliest)

    def _leads_on(self, snapshot: Snapshot) -> bool:
        return snapshot.slot >= self._first_slot and exists(snapshot.path)

    @property
    def newest_index(self) -> Index:
        """Of the snapshot that a rebuild would start from; 0 for none."""
        return self._store.newest_index

    def start_early(self, since: Index, kind: StartKind = "early") -> None:
        """Have the next start be the oldest from index `since` on. Another version may have executed what is before."""
        starts = (0, 0), *((snapshot.slot, snapshot.index) for snapshot in self._store.held)
        slots = [slot for slot, index in starts if slot >= self._first_slot and index >= since]
        self._early = (min(slots), kind) if slots else None

    def refuse_before(self, index: Index, slot: Slot) -> None:
        """Ban all snapshots before the command at `index`, in `slot`, and take none of that age from a peer."""
        self._earliest = slot
        self._store.ban(0, index - 1)

    def reconsider(self) -> bool:
        """Try the snapshots again that were given up, for they are all there is. False if none was."""
        any_given_up = self._store.reconsider()
        self._all_failed |= any_given_up
        return any_given_up

    async def restore(self, snapshot: Snapshot) -> None:
        """Put the service's state in its place. Raises RestoreFailed."""
        if snapshot.manifest.driver != self._driver.name:
            raise RestoreFailed(f"the snapshot was taken by driver {snapshot.manifest.driver!r}: set that one")
        _refuse_if_put_aside(snapshot)
        if self._restores[snapshot.hash] >= limits.RESTORES_MAX:
            del self._restores[snapshot.hash]
            self._store.doubt(snapshot)
            if snapshot.manifest.version == self.version and self.charges.charge_errors(snapshot):
                self._leap_from(snapshot)
            what = f"snapshot {snapshot.index} was restored {limits.RESTORES_MAX} times, and the copy never got ready"
            raise RestoreFailed(f"{what}: the cause may lie elsewhere (see above), but an earlier start is tried, too")
        loop = asyncio.get_running_loop()
        started_at = loop.time()
        try:
            await self._using(snapshot, _restore_once_loaded, self._driver, snapshot)
        except RestoreFailed as error:
            _refuse_if_put_aside(snapshot)
            self._excuse_once(snapshot, str(error))
            self._pass_over(snapshot)
            self._excuse_rollback(snapshot, str(error))
            self._note_failure(snapshot, str(error))
            raise
        self._restored, self.has_migrated = snapshot, snapshot.manifest.version != self.version
        self._restores[snapshot.hash] += 1
        seconds = round(loop.time() - started_at, 3)
        log.info("service restored", index=snapshot.index, bytes=snapshot.service_size, seconds=seconds)

    def _leap_from(self, snapshot: Snapshot) -> None:
        """Skip the snapshots before this one, if there are any. Only once: some services can't start so early."""
        if not self._has_leapt and any(one.slot > self._first_slot for one in self._before(snapshot)):
            others = (one.index for one in self._store.held if one.manifest.version != self.version)
            self.start_early(max(others, default=0), "leap")
            self._has_leapt = True

    async def confirm(self, snapshot: Snapshot) -> None:
        """Raise RestoreFailed if the running service lacks some of the snapshot; or may, and can start earlier.

        the first line that fits                                   what follows
        there is no doubt                                          it serves
        the check broke off, for the first time                    the same snapshot is tried again
        the doubt is not certain, and there is no earlier start    it serves, `unconfirmed`
        another version took it, and is known to leave state out   PassedOver
        another version took it, and an own one is before it       PassedOver, `rolled_back`
        any other doubt                                            a `failure`
        """
        taken_by = snapshot.manifest.version
        doubt = await self._doubt_about(snapshot)
        if doubt is not None:
            _refuse_if_put_aside(snapshot)
            if doubt.unread:
                self._excuse_once(snapshot, doubt.why)
            if doubt.certain or self._can_start_before(snapshot, lacking=doubt.lacking):
                self._refuse(snapshot, doubt)
        skips_a_version = taken_by != self.version and self._failed_versions - {self.version, taken_by}
        self.unconfirmed = doubt.why if doubt else TWO_VERSIONS_BACK if skips_a_version else ""
        if self.unconfirmed:
            log.warning(UNCONFIRMED, index=snapshot.index, why=self.unconfirmed, hint=UNCONFIRMED_HINT)
        self._all_failed = False
        self._failed_once.clear()
        if snapshot.slot >= self._failed_at:
            self._failure = ""

    def _excuse_once(self, snapshot: Snapshot, why: str) -> None:
        """Raise RestoreFailed, and hold nothing against the snapshot, if this is its first try that fails.

        A kill of the service would cost a replay from an earlier start, and have the next deploy refused.
        """
        if snapshot.hash not in self._failed_once:
            self._failed_once.add(snapshot.hash)
            raise RestoreFailed(f"{why}; snapshot {snapshot.index} is tried once more")

    async def _doubt_about(self, snapshot: Snapshot) -> Doubt | None:
        if self._read_back is None:
            return None
        doubt = self._by_chance.get(snapshot.hash) or await self._read_back(snapshot)
        if doubt is not None and doubt.by_chance:
            self._by_chance[snapshot.hash] = doubt
        return doubt

    def _refuse(self, snapshot: Snapshot, doubt: Doubt) -> NoReturn:
        self._pass_over(snapshot)
        why = doubt.why
        if snapshot.manifest.version != self.version:
            if doubt.lacking:  # no failure of this version, which may have mended that
                raise PassedOver(f"{OLD_VERSION_LACKS}: {doubt.why}")
            self._excuse_rollback(snapshot, doubt.why)
            why += "" if doubt.by_chance else f"; {MAY_BE_MENDED}"
        self._note_failure(snapshot, why)
        raise RestoreFailed(why)

    def _excuse_rollback(self, snapshot: Snapshot, why: str) -> None:
        """Raise PassedOver if a later version took the snapshot. As a failure it would have the next deploy refused."""
        has_own = any(one.manifest.version == self.version for one in self._before(snapshot))
        if has_own and snapshot.manifest.version != self.version:
            self.rolled_back = True
            raise PassedOver(f"{ROLLED_BACK}: {why}")

    def go_back(self, answer: Evidence) -> bool:
        """Have the next start be an earlier one, since a command keeps getting a wrong answer, or ends the service.

        A snapshot that no drill has tried may lack an id counter. Writes would be refused as if the service went by
        chance, and after a restart of all copies they would serve what came of the wrong ids.
        Return False if going back is no use. No snapshot is blamed for this command then.
        """
        snapshot = self._restored if self.has_restored_own() else None
        if snapshot is None or self._store.is_proven(snapshot.hash) or not self._can_start_before(snapshot):
            self.charges.withdraw(answer.command)
            return False
        self._store.doubt(snapshot)
        self.charges.charge(snapshot, answer)
        return True

    def go_forward(self, command: Index, is_error: bool) -> bool:
        """Let a later snapshot have its turn, after `go_back` was no use for a command. Return False if none may.

        A dispute has held it back. That ends now if it is about a later command, or about an error that the earliest
        start gives too. A wrong success at the disputed command is not skipped: it may be the only sign of a loss.
        """
        disputed = self.charges.disputed()
        if disputed > command or (disputed == command and is_error and self._is_earliest):
            self.charges.end_dispute()
            return True
        return is_error and not disputed and self.newest_index >= command

    def note_error(self, answer: Evidence, *, is_first: bool) -> str:
        """Learn of an error in place of the agreed answer. Return why it does not count against the copy yet, if so."""
        self.charges.note_error(self.restored_index, answer, is_first=is_first, is_earliest=self._is_earliest)
        return MAY_BE_AN_ACCIDENT if self.charges.may_be_accident() else ""

    def note_right(self, until: Index) -> None:
        """Learn that this start has given the agreed answers up to a command.

        A second try that has got past its charge is a start like any other: a later wrong answer has to count.
        """
        self.charges.note_right(self.restored_index, until)
        if self.start_kind == "second try" and self._restored and not self.charges.is_charged(self._restored):
            self._store.acquit(self._restored)
            self.start_kind, self._early = "usual", None

    @property
    def after_wrong_answer(self) -> str:
        """Which start is next if this one is only a trial, whose wrong answer does not count against the copy."""
        return _AFTER_A_TRIAL.get(self.start_kind, "")

    @property
    def _is_earliest(self) -> bool:
        return _slot_of(self._restored) <= self._first_slot

    def plan_second_try(self, is_void: Callable[[Index], bool]) -> bool:
        """Learn that the copy has caught up. Say whether a snapshot gets its second try before the copy serves."""
        self.note_right(FOR_EVER)
        has_drills = self._store.proven_slot != ALL_PROVEN
        snapshot = self.charges.to_try_again(self.restored_index, is_void) if has_drills else None
        if snapshot is None or not self._leads_on(snapshot):
            return False
        self._to_try_again = self._store.in_restore = snapshot
        self.start_early(self.restored_index)
        return True

    def note_ready(self, is_void: Callable[[Index], bool]) -> None:
        """Learn that the copy has given the agreed answers. If that took an earlier start, the snapshot is to blame."""
        self.reset_counts()
        self._store.in_restore = self._early = None
        self.start_kind, self._has_leapt = "usual", False
        if (charge := self.charges.verdict(self.restored_index, is_void)) is None:
            return
        why = (LACKS_STATE if charge.is_sure else MAY_LACK_STATE) % charge.answer.request
        log.error("a snapshot seems to leave state out", index=charge.snapshot.index, why=why)
        self._note_failure(charge.snapshot, why)
        self._pass_over(charge.snapshot)
        if charge.is_sure:
            self.on_state_missing(charge.answer.request)
        else:
            self.suspicion = f"command {charge.answer.command} ({charge.answer.request})"

    def reset_counts(self) -> None:
        """Don't count the starts so far against a snapshot: the copy got ready, or something else was to blame."""
        self._restores.clear()

    def _can_start_before(self, snapshot: Snapshot, *, lacking: bool = False) -> bool:
        """A new version may differ from the last on purpose. It need not understand what a still older one took.

        After a rollback it does understand its own.
        """
        begin, taken_by = self._ordering.base.slot, snapshot.manifest.version
        any_version = taken_by == self.version or lacking
        versions = taken_by, self.version
        earlier = any(any_version or other.manifest.version in versions for other in self._before(snapshot))
        return (earlier or not begin) and not self._all_failed

    def _before(self, snapshot: Snapshot) -> list[Snapshot]:
        """Return the earlier snapshots from which the log leads on."""
        return [other for other in self._store.held if self._ordering.base.slot <= other.slot < snapshot.slot]

    def _note_failure(self, snapshot: Snapshot, why: str) -> None:
        self._failure, self._failed_at = why, max(self._failed_at, snapshot.slot)

    def _pass_over(self, snapshot: Snapshot) -> None:
        self._failed_versions.add(snapshot.manifest.version)
        self._store.doubt(snapshot)

    async def sessions(self, snapshot: Snapshot) -> SessionTable:
        """Return the session table as of the snapshot. Raises RestoreFailed."""
        return await self._using(snapshot, SessionTable.load, snapshot.sessions())

    async def _using[T](self, snapshot: Snapshot, work: Callable[..., T], *what: Any) -> T:
        """Do something with a snapshot's contents in a thread; a snapshot that fails in itself is put aside."""
        try:
            return await asyncio.to_thread(work, *what)
        except StorageBroken as error:
            await asyncio.to_thread(self._store.quarantine, snapshot, error.what)
            raise RestoreFailed(str(error)) from error
        except (OutliveError, OSError) as error:
            raise RestoreFailed(str(error)) from error


def _restore_once_loaded(driver: StateDriver, snapshot: Snapshot) -> None:
    """A service that has just started may say 503. If that failed the restore, the next one would be loading too."""
    loaded_by = time.monotonic() + limits.WARM_UP_SECONDS
    while True:
        try:
            return driver.restore(snapshot.service_size, snapshot.service())
        except Unavailable:
            if time.monotonic() > loaded_by:
                raise
        time.sleep(limits.SWEEP_SECONDS)


def _slot_of(snapshot: Snapshot | None) -> Slot:
    return 0 if snapshot is None else snapshot.slot


def _refuse_if_put_aside(snapshot: Snapshot) -> None:
    """A chosen snapshot may turn out damaged, or the log may speak against it. That is no failure of the service."""
    if not exists(snapshot.path):
        raise RestoreFailed(f"snapshot {snapshot.index} was put aside meanwhile, so another start is tried")
