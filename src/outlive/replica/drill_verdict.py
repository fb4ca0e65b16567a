"""The verdict of a drill. A stand-in restores one snapshot, executes the log, and has to come to the next.

It also has to answer the commands and the sample reads as the living copy did. Only answers show state that both
snapshots leave out.

    the first line that fits                                       verdict
    a restore changes the export of the first snapshot             failed
    the states are equal, but a read or a write is misanswered     failed
    the states are equal                                           passed
    a restore changes the later snapshot, or the replay's state    failed
    two replays differ, though the same commands failed            parted
    a `contract` service has an excuse                             unclear
    two replays differ                                             parted
    a read before the replay is misanswered                        failed
    so is a write, and it succeeded on either side                 failed
    anything else                                                  parted

`Drill._carry_out` then has the last word: a difference from a peer of another version is unclear, and a pass fails if
`ReadBack` knows that a restore loses state.

Every difference counts, unless the operator has named its place. Nothing here can tell the time of an export from a
time of creation that the restore has lost, or a set from a queue.
"""

import asyncio
import shlex
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Literal, NamedTuple

import msgspec

from outlive import limits
from outlive.errors import DISK_FAULTS, Misbehaviour, OutliveError, StorageBroken
from outlive.ordering import Delivered
from outlive.replica.answers import TRY_LATER, makes_good
from outlive.replica.apply import OUTCOME_FORGOTTEN
from outlive.replica.broken_off import is_broken_off, service_status
from outlive.replica.difference import DAMAGE, Difference, summary
from outlive.replica.letters import MISSING_STATE, request_line
from outlive.replica.misread import STORED_OTHERWISE
from outlive.replica.omissions import ONE_BY_ONE_MAX, choose
from outlive.replica.samples import ANSWER, NO_ANSWER
from outlive.replica.sessions import FAILED_BEFORE, SessionTable
from outlive.replica.stand_in import Replay, StandIn, commands_of
from outlive.storage.snapshot_file import Snapshot
from outlive.types import Index, Outcome

INCOMPLETE = (
    f"{MISSING_STATE}, a read that changes state (give it an ordered route), or copies that had parted before, as by a"
    " write to an app port"
)
LET_THROUGH = "%s, which got %d at first and succeeds in a replay (a limit has to go by Outlive-Time, and be exported)"
REPLAYS_MAX = 8 + ONE_BY_ONE_MAX
MEND = "mend the export or the restore; only if that place holds no state"
NO_END = f"a second copy of the service fails other requests in each of {REPLAYS_MAX} replays"
RESTARTED = "the living copy was restarted meanwhile, and has forgotten which requests failed"
INDEX_NOT_STORED = "the last command did not store its index, and the living copy's index is another, as after a read"


class DrillReport(msgspec.Struct, frozen=True):
    """What a drill found: the snapshot can be used, or can't, or equal commands led to another state."""

    result: Literal["passed", "failed", "parted", "unclear", "not_restored", "unlike_log"]
    """Only a cross-check comes to the last two. For a drill, those are ways to fail or to part."""
    why: str = ""
    """Why it failed, or why nothing follows from a difference; if it passed, what was not compared."""
    difference: Difference | None = None
    """Where states differ that must not, and the likely cause."""


def no_result(error: OutliveError | OSError) -> DrillReport:
    """Return the report of a cross-check that was cut short.

    A service may never allow a verdict, so a deploy goes on without one. A fault of the disk is no such reason.
    """
    is_of_disk = isinstance(error, OSError) and error.errno in DISK_FAULTS
    return DrillReport("failed" if is_of_disk or isinstance(error, StorageBroken) else "unclear", str(error))


ReplayWithout = Callable[[frozenset[Index]], Awaitable[Replay]]
"""Has a new stand-in do the same as the one before, but for these commands."""
CompareAnswers = Callable[[Replay, Mapping[Index, Outcome], Sequence[Delivered]], dict[Index, Difference]]


async def carry_out(
    stand_in: StandIn, start: Snapshot, end: Snapshot, log: Sequence[Delivered], errors: Mapping[Index, int]
) -> DrillReport:
    """Have the stand-in begin with `start`, execute `log` up to `end`, and hold its state beside the one in there.

    `errors` has the status of each command that failed at the living copies.
    """
    try:
        await asyncio.to_thread(stand_in.find_nothing)
        return await _Drill(stand_in, start, end, log, living_outcomes(end, errors)).verdict()
    except (OutliveError, OSError) as error:
        return DrillReport("failed", str(error))


def living_outcomes(end: Snapshot, errors: Mapping[Index, int]) -> dict[Index, Outcome]:
    """Return what is known of the living copy's answers. Large ones push earlier ones out of the session table."""
    failures = {index: Outcome(status, b"", b"") for index, status in errors.items()}
    return failures | SessionTable.load(end.sessions()).outcomes()


class _Drill(NamedTuple):
    """The replays of `log` from one snapshot to the next. `living` has what the copies had answered."""

    stand_in: StandIn
    start: Snapshot
    end: Snapshot
    log: Sequence[Delivered]
    living: Mapping[Index, Outcome]

    async def verdict(self) -> DrillReport:
        """Restore the first snapshot, then replay up to the second."""
        stand_in, start, end, _, living = self
        restored = await stand_in.carry_on(start)
        if lost := stand_in.between(start, restored.state):
            return not_taken_back(lost)
        misread = await _wrong_read(restored, lambda _: stand_in.carry_on(start))
        replay = await like_living(self._replay_without, start, living, lambda state: stand_in.between(state, end))
        if difference := stand_in.between(replay.state, end):
            return await self._explain(difference, replay, misread)
        wrong = misread or await self._wrong_write(replay, stand_in.misanswered)
        wrong = wrong or await _wrong_read(replay, self._replay_without)
        return self._failed(wrong, replay) if wrong else DrillReport("passed")

    async def _explain(self, difference: Difference, replay: Replay, misread: Difference | None) -> DrillReport:
        """Say why a replay came to another state. Only "parted" stops all writes, so all else is ruled out first."""
        stand_in, _, end, log, living = self
        of_living = await stand_in.carry_on(end)
        lost = stand_in.between(end, of_living.state)  # it may be only the export that differs
        if lost := lost or stand_in.between(replay.state, (await stand_in.carry_on(replay.state)).state):
            return not_taken_back(lost)
        await asyncio.sleep(limits.CLOCK_STEP_SECONDS)
        second, excuse = await self._replay_without(replay.left_out), self._why_not_comparable(replay, of_living)
        failed_alike = not (_worse(second.outcomes, replay.outcomes) or _worse(replay.outcomes, second.outcomes))
        if (by_chance := stand_in.between(replay.state, second.state)) and (failed_alike or not excuse):
            return DrillReport("parted", difference=by_chance)
        if excuse:
            return DrillReport("unclear", f"it found a difference in {difference}, but {excuse}")
        if wrong := misread or await self._wrong_write(replay, stand_in.misexecuted):
            report = self._failed(wrong, replay)  # a living copy gave that answer, so the stand-in lacks state
            return msgspec.structs.replace(report, why=f"{report.why}; the states differ too, in {difference}")
        suspect = _let_through(replay, living, log)
        cause = DAMAGE if difference.cause == DAMAGE else f"{suspect}, {INCOMPLETE}" if suspect else INCOMPLETE
        return DrillReport("parted", difference=msgspec.structs.replace(difference, cause=cause))

    def _why_not_comparable(self, replay: Replay, of_living: Replay) -> str:
        """Say why a `contract` service may rightly come to something else than the living copy did, if it may.

        `of_living` has only restored that copy's snapshot, so it tells that copy's index.
        """
        if replay.told_index is None:
            return ""
        if any(self.start.index < index and outcome == OUTCOME_FORGOTTEN for index, outcome in self.living.items()):
            return RESTARTED
        return "" if replay.told_index in (self.end.index, of_living.told_index) else INDEX_NOT_STORED

    async def _replay_without(self, left_out: frozenset[Index]) -> Replay:
        return await self.stand_in.carry_on(self.start, self.log, self.end, left_out)

    async def _wrong_write(self, replay: Replay, compare: CompareAnswers) -> Difference | None:
        """Return the first write to which a replay gave another answer than the living copy.

        That answer may rest on a command that had no effect there. Any 5xx may be one. So a write counts only if it is
        also wrong in the replays without those. Raises Misbehaviour if there is no end of them.
        """
        wrong = compare(replay, self.living, self.log)
        failed = frozenset(at for at in failed_commands(self.living) if at > self.start.index)
        for _ in range(REPLAYS_MAX):  # without one try of a write, the next may succeed
            executed = failed - failed_commands(replay.outcomes) - replay.left_out
            if not (wrong and executed):
                return next(iter(wrong.values()), None)
            replay = await self._replay_without(replay.left_out | executed)
            wrong = {index: place for index, place in compare(replay, self.living, self.log).items() if index in wrong}
        raise Misbehaviour(NO_END)

    def _failed(self, wrong: Difference, replay: Replay) -> DrillReport:
        report = not_taken_back(wrong)
        if suspect := _let_through(replay, self.living, self.log):
            return msgspec.structs.replace(report, why=f"{report.why}; the cause may also be {suspect}")
        return report


def _let_through(replay: Replay, living: Mapping[Index, Outcome], log: Sequence[Delivered]) -> str:
    """Name the first write that the `living` copy had turned away for the moment, and that succeeded in the replay.

    It excuses no difference: a rebuilt copy would execute it too, and the export may have forgotten a lock.
    """
    for index, command in commands_of(log):
        if (status := status_at(living, index)) in TRY_LATER and status_at(replay.outcomes, index) < 400:
            return LET_THROUGH % (request_line(command.head), status)
    return ""


async def like_living(
    replay_without: ReplayWithout,
    start: Snapshot | None,
    living: Mapping[Index, Outcome],
    differs: Callable[[Snapshot], Difference | None],
) -> Replay:
    """Return a replay in which no passing failure sets the state apart from the living copy's.

        a command failed here, and not there      try again: only a failure that comes twice in a row is believed
        a command failed there, and not here      after that: leave it out, if the state `differs`
        it got 503 there, and another 5xx here    the same
        it got 503 there, and no answer here      the stand-in does not get there, and the drill fails
        the server's timeout drops it here        it is tried again; the second time the drill fails in that way

    A living copy is rebuilt in the same cases. Otherwise one locked file would stop all writes. A stand-in is alone,
    so its own `Majority` does not know what the living copies have answered.
    Raises Misbehaviour if there is no end of that.
    """
    left_out = failed_before = frozenset[Index]()
    replayed = {at for at in living if start is None or at > start.index}
    for _ in range(REPLAYS_MAX):
        replay = await replay_without(left_out)
        failed_here = _worse(replay.outcomes, living)
        has_new_failure = not failed_here <= failed_before
        failed_before = failed_here
        if has_new_failure:
            continue
        statuses = [(at, status_at(living, at), status_at(replay.outcomes, at)) for at in replayed - left_out]
        made_good = {at for at, there, here in statuses if makes_good(there, here)}
        if not (made_good and differs(replay.state)):
            return replay
        left_out |= choose({at: status_at(living, at) for at in made_good}, (status_at(living, at) for at in left_out))
    raise Misbehaviour(NO_END)


async def _wrong_read(replay: Replay, replay_without: ReplayWithout) -> Difference | None:
    """Return the read that a replay got wrong. One without an answer is tried again, in case of a kill.

    If it gets none twice, that is a wrong answer, which `misread` holds against this version for good.
    """
    first = replay.misread
    if first is None or first.at != NO_ANSWER:
        return first
    second = (await replay_without(replay.left_out)).misread
    return msgspec.structs.replace(first, at=ANSWER) if second == first else second


def status_at(outcomes: Mapping[Index, Outcome], index: Index) -> int:
    """Return the status of a copy's answer. What was left out changed as little as a 503.

    It is 0 if that is forgotten. In a replay that means a success, for `_keep_error` has all the others.
    """
    outcome = outcomes.get(index, OUTCOME_FORGOTTEN)
    return 0 if outcome == OUTCOME_FORGOTTEN else 503 if outcome == FAILED_BEFORE else service_status(outcome)


def failed_commands(outcomes: Mapping[Index, Outcome]) -> frozenset[Index]:
    """Return the commands that a copy failed, or left out."""
    return frozenset(index for index in outcomes if status_at(outcomes, index) >= 500)


def _worse(outcomes: Mapping[Index, Outcome], others: Mapping[Index, Outcome]) -> frozenset[Index]:
    """Return the commands that went worse than at another copy, as far as its answers are known."""
    refused_or_cut = {at for at, outcome in outcomes.items() if 400 <= outcome.status < 500 or is_broken_off(outcome)}
    no_better = {at for at, other in others.items() if service_status(other) >= 400 or other == outcomes.get(at)}
    return (failed_commands(outcomes) - failed_commands(others)) | (refused_or_cut - no_better)


def not_taken_back(lost: Difference, snapshot: str = "a snapshot", *, more: Sequence[Difference] = ()) -> DrillReport:
    """Return the report on a service that gives out another state than it was given, here and in `more` places."""
    flag = f"--snapshot-ignore {shlex.quote(lost.pattern)}"
    what = what_happens([lost, *more])
    what += "; it is compared byte by byte, so its order must not vary" if lost.is_in_bytes else ""
    what += f"; {lost.cause}" if lost.cause == STORED_OTHERWISE else ""
    return DrillReport("failed", f"a start from {snapshot} {what} ({MEND}, add {flag})", lost)


def what_happens(places: Sequence[Difference]) -> str:
    """Say what a start does to these places, as in "loses /tags; adds /format"."""
    return summary(places, _what_happens_to)


def _what_happens_to(place: Difference) -> str:
    if place.is_one_sided:
        return f"loses {place.where}" if place.only_in == "one" else f"adds {place.where}"
    if place.only_in:  # a list or a table has another length
        unseen = "" if place.at else " (its others are not compared)"  # or a list that grew would look harmless
        return f"loses entries of {place.where}" if place.only_in == "one" else f"adds entries to {place.where}{unseen}"
    return f"changes {place}"
