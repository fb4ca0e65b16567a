"""The cross-check: a service that is restarted from its export has to behave as one that never was.

A drill takes two snapshots, and a service with few writes may not have them for months. Yet each restart and each
deploy rests on its export. Sample reads only show what clients have read lately.

So two stand-ins execute the same log, and one is restarted from its export on the way and at the end. A counter that
the export forgets shows in what the next write answers or stores, and a name that was taken in a refusal that turns
into a success. Other data shows when both are *probed*: by the sample reads, and a GET of the paths that were written
to, or that answers lead to. No living copy gets that GET, for some handlers take any method for a write.

The one that was never restarted also has to come to the last snapshot's state. Nothing else checks that snapshot, and
it may be wrong at all copies alike: a service that got SIGTERM with its sidecar may have closed its store already.

No write is made up, and no stand-in gets one twice. The service could pass it on to the world outside.
"""

import asyncio
import contextlib
import functools
import re
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

import msgspec

from outlive import limits
from outlive.errors import Misbehaviour, OutliveError
from outlive.ordering import Delivered
from outlive.protocols.fields import METHOD_OVERRIDES
from outlive.replica.answers import is_lasting_refusal
from outlive.replica.apply import OUTCOME_FORGOTTEN
from outlive.replica.broken_off import service_status
from outlive.replica.difference import CLOCK, Difference, is_cut_short, summary
from outlive.replica.drill_verdict import (
    DrillReport,
    failed_commands,
    like_living,
    living_outcomes,
    no_result,
    not_taken_back,
    status_at,
)
from outlive.replica.misread import STORED_OTHERWISE
from outlive.replica.samples import PUT_OFF, UNANSWERED, place_of
from outlive.replica.stand_in import NotRestored, Replay, StandIn, Unanswered, commands_of
from outlive.storage.snapshot_file import Snapshot
from outlive.types import Command, Index, Outcome

KINDS_MAX = 32
"""Of writes whose paths are probed."""
PARENTS_MAX = 3
"""So many paths above each are probed, too."""
RESTARTS_MAX = 2
"""On the way. Each adds a start of the service to the start of a run."""
SWITCHES_MAX = 2
"""So many more restarts may lie between two kinds of writes."""
WEEDING_SECONDS_MAX = 8.0
"""Probes without an answer must not use up the time of the whole check."""
NEITHER_IS_WHOLE = (
    "%s (the export forgets state, so mend it: a restore changes %s; but a replay answers %s otherwise than clients"
    " were told: --trust snapshot keeps those answers, and --trust log what is forgotten)"
)
RESTARTS_CHANGE_TOO_MUCH = "restarts change too many places to look at the rest"
_FOR_THE_WRITE = re.compile(
    rb"^(?:content-[\w-]+|if(?:-[\w-]+)?|range|prefer|%b):.*\n" % b"|".join(METHOD_OVERRIDES), re.I | re.M
)
"""With a write's conditions, a probe would get 304 or 412 whatever the service holds. With its method it is no read."""
_IN_THE_SNAPSHOT = {"one": " (the snapshot has less)", "other": " (the snapshot has more)", "": ""}
_AN_ID = re.compile(rb"/[^/]*\d[^/]*")
_LOCATION = re.compile(rb"^location: *(?:(?:https?:)?//[^/?#\s]*)?+(/(?!\?)[^#\x00- \x7f-\xff]+)[#\r]", re.I | re.M)
"""Finds the path and query that an answer leads to, unless that is relative, the root, or not ASCII."""
Straight = tuple[Replay, Sequence[bytes]]
"""A replay without a restart, and the probes that it answered."""


class _CutShort(Misbehaviour):
    """The export could not be checked to its end."""


class Kind(NamedTuple):
    """Writes that have succeeded, with the same method and the same path but for its ids."""

    last: Command
    first_batch: Index
    last_batch: Index
    """The indices after which the batches of the first and the last one begin."""
    refusal_batch: Index = 0
    """The same for the last such write that was refused after a success; 0 if there is none."""
    switch_batch: Index = 0
    """The same for the last one that came right after a write of another kind, in an earlier batch."""
    location: bytes = b""
    """The path that the answer to the last one leads to. An upload may show nowhere else."""


async def cross_check(
    stand_in: StandIn,
    start: Snapshot | None,
    end: Snapshot,
    log: Sequence[Delivered],
    errors: Mapping[Index, int],
    later: Snapshot | None = None,
) -> DrillReport:
    """Check the export of a service that executes `log` from `start`, or from the beginning, up to `end`.

    `errors` has the status of each command that failed at the living copies.
    If the check can't tell, a replay from the `later` snapshot may still show that `end` is wrong.
    It can't show that `end` is right: a new member starts further back, and might part.
    """
    try:
        check = _Check(stand_in, start, end, log, living_outcomes(end, errors))
    except (OutliveError, OSError) as error:
        return no_result(error)
    report = await check.report()
    if report.result in {"unclear", "not_restored"} and later is not None:
        rest = [entry for entry in log if entry.point > later.slot]
        with contextlib.suppress(OutliveError, OSError):  # that leaves the first report, which has a reason
            if unlike := await check._replace(start=later, log=rest).unlike_log():
                return DrillReport("unlike_log", unlike)
    return report


async def check_successor(
    stand_in: StandIn, start: Snapshot | None, end: Snapshot, log: Sequence[Delivered], errors: Mapping[Index, int]
) -> DrillReport:
    """Check that a version which takes over another's log answers it alike, and comes to that one's snapshot `end`."""
    try:
        unlike = await _Check(stand_in, start, end, log, living_outcomes(end, errors)).unlike_last_version()
    except (OutliveError, OSError) as error:
        return no_result(error)
    return DrillReport("unlike_log" if unlike else "passed", unlike)


class _Check(NamedTuple):
    """The replays of one stretch of the log. `living` has what the copies had answered, as far as that is known."""

    stand_in: StandIn
    start: Snapshot | None
    end: Snapshot
    log: Sequence[Delivered]
    living: Mapping[Index, Outcome]

    async def report(self) -> DrillReport:
        """Return the verdict, or why there is none."""
        try:
            return await self._verdict()
        except (NotRestored, _CutShort) as error:
            with contextlib.suppress(OutliveError, OSError):  # an emptied snapshot may be taken where a full one is not
                if unlike := await self.unlike_log():
                    return DrillReport("unlike_log", f"{unlike} (nor could the export be checked: {error})")
            return DrillReport("not_restored" if isinstance(error, NotRestored) else "unclear", str(error))
        except (OutliveError, OSError) as error:
            return no_result(error)

    async def _verdict(self) -> DrillReport:
        kinds = kinds_of_writes(self.log, self.end.index, self.living)
        wanted = [*(sample.head for sample in self.end.manifest.samples), *probes_for(kinds)]
        restarts = [*restarts_for(kinds, self._middle()), self.end.index]
        await asyncio.to_thread(self.stand_in.find_nothing)
        if not kinds:  # no write has succeeded, but the service may still refuse its own export
            await self.stand_in.carry_on(self.end)
        straight, probes = await self._without_failures(wanted)
        replay = functools.partial(
            self.stand_in.carry_on, self.start, self.log, self.end, straight.left_out, restarts=restarts
        )
        try:
            restarted = await replay(probes=probes)
        except NotRestored:
            raise
        except Misbehaviour as error:
            return await self._report_loss(await self._blame_restarts(error, straight, replay), straight)
        if lost := await self._changed_by(replay, straight, restarted, probes, on_the_way=len(restarts) > 1):
            return await self._report_loss(lost, straight)
        if self.stand_in.between(straight.state, self.end) and (unlike := await self.unlike_log()):
            return DrillReport("unlike_log", unlike)
        untried = [*self._went_otherwise(straight).values(), *(head for head in wanted if head not in probes)]
        untried += _put_off_after_restart(straight, restarted, probes)
        return DrillReport("passed", summary([place_of(head, "") for head in untried], str))

    async def _report_loss(self, lost: Difference, straight: Replay) -> DrillReport:
        """The copies go back to the log for that. Not unasked if they have answered writes without the lost state."""
        wrong = self.stand_in.misexecuted(straight, self.living, self.log)
        if wrong and (places := self.stand_in.all_between(straight.state, self.end)):
            with contextlib.suppress(OutliveError, OSError):  # the loss is proven, so all places count then
                again = await self._repeat(straight)
                by_chance = {place.where for place in self.stand_in.all_between(straight.state, again.state)}
                places = [place for place in places if place.where not in by_chance]
            if places:
                return DrillReport("unlike_log", NEITHER_IS_WHOLE % (places[0], lost, wrong[min(wrong)].where))
        return not_taken_back(lost)

    async def _repeat(self, replay: Replay) -> Replay:
        """Return the same replay once the clock has moved on, to see which places vary by themselves.

        If other writes fail in it, what they store would pass for chance. So it gets a second try then.
        """
        await asyncio.sleep(limits.CLOCK_STEP_SECONDS)
        for _ in range(2):
            again = await self.stand_in.carry_on(self.start, self.log, self.end, replay.left_out)
            if _errors(again) == _errors(replay):
                break
        return again

    def _middle(self) -> Index:
        """Return the index after which the second half of the batches with a successful write begins; else 0."""
        starts = [one.first_index - 1 for one in self.log if kinds_of_writes([one], self.end.index, self.living)]
        return starts[len(starts) // 2] if len(starts) > 1 else 0

    async def unlike_log(self) -> str:
        """Say where `end` differs from what the log leads to, if it does. Raises Misbehaviour if no replay can tell.

        the first row that holds                                            the result
        the replay comes to `end`                                           ""
        it also gave other answers than the copies                          Misbehaviour
        all places differ between two replays too, or a restore mends all   "", unless some were not looked at,
                                                                            or other writes failed in those two
        the others may all go by the clock                                  Misbehaviour
        anything else                                                       those others
        """
        stand_in, start, end, log, living = self
        replay_without = functools.partial(stand_in.carry_on, start, log, end)
        replay = await like_living(replay_without, start, living, lambda state: stand_in.between(state, end))
        places = stand_in.all_between(replay.state, end)
        if not places:
            return ""
        if stand_in.misexecuted(replay, living, log):
            raise Misbehaviour(f"it differs in {places[0]}, but the replay also gave other answers than the copies")
        again = await self._repeat(replay)
        by_chance = {*map(str, stand_in.all_between(replay.state, again.state))}
        lasting = stand_in.all_between(replay.state, (await stand_in.carry_on(end)).state)
        is_partial = is_cut_short(places)
        places = [place for place in places if str(place) not in by_chance]
        if not places or {*map(str, lasting)} <= by_chance:
            if is_partial:
                raise Misbehaviour("too many places differ between two replays to look at the rest")
            if by_chance and _errors(again) != _errors(replay):
                raise Misbehaviour("a second copy of the service fails other writes from one replay to the next")
            return ""
        if certain := [place for place in places if place.only_in or place.is_in_bytes or place.cause != CLOCK]:
            return summary(certain, lambda place: f"{place}{_IN_THE_SNAPSHOT[place.only_in]}")
        raise Misbehaviour(f"it differs in {places[0]}, but that may go by the clock")

    async def unlike_last_version(self) -> str:
        """Name an answer or a place that this version changes. Raises Misbehaviour if no replay can tell."""
        stand_in, _, end, log, living = self
        await asyncio.to_thread(stand_in.find_nothing)
        replay, _ = await self._without_failures(())
        if wrong := stand_in.misanswered(replay, living, log):
            return str(wrong[min(wrong)])
        if not (place := stand_in.between(replay.state, end)):
            return ""
        if changed := stand_in.between(end, (await stand_in.carry_on(end)).state):  # it may have mended the export
            raise Misbehaviour(f"it gives the last snapshot back with a change in {changed.where}")
        return str(place)

    async def _without_failures(self, probes: Sequence[bytes]) -> Straight:
        """Return a replay in which nothing succeeds that had failed, even if no export shows its effect.

        It might undo what the export forgets, or have its retry refused, and both stand-ins would agree on that.
        But later writes may need what it did before it failed.

        the first row that holds                                  what is left out
        the service ends or hangs if nothing is left out          all that had failed
        all that had failed does so again                         nothing
        no further write goes otherwise without what succeeds     that; all that had failed, if then more succeeds
        what succeeds had got both 503s and other 5xx             those with 503, which surely had no effect
        anything else                                             nothing
        """
        failed = frozenset(at for at in failed_commands(self.living) if self.start is None or at > self.start.index)
        try:
            plain = await self._straight(frozenset(), probes)
        except Unanswered:  # a retry may end the service, if the attempt before it has succeeded here
            if not failed:
                raise
            return await self._straight(failed, probes)
        if not (made_good := failed - failed_commands(plain[0].outcomes)):
            return plain
        straight, probes = await self._straight(made_good, plain[1])
        if failed - failed_commands(straight.outcomes):  # without one try the next succeeds, and there may be hundreds
            straight, probes = await self._straight(failed, probes)
        if self._went_otherwise(straight).keys() <= self._went_otherwise(plain[0]).keys():
            return straight, probes
        unavailable = frozenset(at for at in made_good if status_at(self.living, at) == 503)
        return plain if unavailable in (frozenset(), made_good) else await self._straight(unavailable, probes)

    def _went_otherwise(self, replay: Replay) -> dict[Index, bytes]:
        """Return the heads of writes that succeeded only at the living copies, or only here: a login may have expired.

        The export was not tried with what those had stored, or with what they have now undone.
        """
        failed_here = {at for at, outcome in replay.outcomes.items() if service_status(outcome) >= 400}
        known = {at: outcome for at, outcome in self.living.items() if outcome != OUTCOME_FORGOTTEN}
        otherwise = {at for at, outcome in known.items() if (service_status(outcome) >= 400) != (at in failed_here)}
        return {at: command.head for at, command in commands_of(self.log) if at in otherwise}

    async def _straight(self, left_out: frozenset[Index], probes: Sequence[bytes]) -> Straight:
        """Return a replay without a restart. A 5xx that the living copies did not give is believed the second time."""
        replay = functools.partial(self.stand_in.carry_on, self.start, self.log, self.end, left_out)
        try:
            for _ in range(2):
                straight, probes = await _weed_out(probes, lambda some: replay(probes=some))
                if failed_commands(straight.outcomes) <= failed_commands(self.living):
                    break
        except NotRestored as error:
            if self.start is not None and self.start.manifest.version != self.end.manifest.version:
                raise Misbehaviour(f"the snapshot before is another version's, and {error}") from error
            raise
        return straight, probes

    async def _changed_by(
        self,
        replay: Callable[..., Awaitable[Replay]],
        straight: Replay,
        restarted: Replay,
        probes: Sequence[bytes],
        *,
        on_the_way: bool,
    ) -> Difference | None:
        """Return an answer that restarts change. If some lie `on_the_way`, it may be a place in the export.

        What tells the time differs too, but two replays without a restart don't tell the same time.
        If two replays of a kind each fail at a write of their own, both may differ without any loss. One is repeated.
        """
        answers = self._other_answers(straight, restarted, probes)
        if not (answers or (on_the_way and self.stand_in.between(straight.state, restarted.state))):
            return None
        straight_again, probes = await self._straight(straight.left_out, probes)
        if _fail_apart(straight, straight_again):
            straight_again, probes = await self._straight(straight.left_out, probes)
        restarted_again = await replay(probes=probes)
        if _fail_apart(restarted, restarted_again):
            restarted_again = await replay(probes=probes)
        answers_again = self._other_answers(straight_again, restarted_again, probes)
        if lost := next((place for both, place in answers.items() if both in answers_again), None):
            return lost
        return await self._stored_otherwise((straight, straight_again), (restarted, restarted_again))

    async def _blame_restarts(
        self, error: Misbehaviour, straight: Replay, replay: Callable[[], Awaitable[Replay]]
    ) -> Difference:
        """Return the write that gets no answer, if once more only the `replay` with restarts fails in that way.

        A handler may end its service where it misses what the export has forgotten. Raises NotRestored for any other
        failure that comes only with restarts, and `error` if it does not come again.
        """
        await self._straight(straight.left_out, ())
        try:
            await replay()
        except Misbehaviour as again:
            if str(again) == str(error):
                if not isinstance(error, Unanswered):
                    raise NotRestored(f"after a start from its export, and only then, {error}") from error
                if lost := self.stand_in.answer_to(dict(commands_of(self.log))[error.index]):
                    return lost
        raise error

    async def _stored_otherwise(self, straight: Sequence[Replay], restarted: Sequence[Replay]) -> Difference | None:
        """Return a place in which the exports of two replays of each kind differ by the restarts on the way.

        Not one that varies anyway, nor one that the last restore alone changes: each copy's read-back sees that.
        """

        def between(one: Replay, other: Replay) -> list[Difference]:
            return self.stand_in.all_between(one.state, other.state)

        first, second = map(between, straight, restarted, strict=True)
        counted = (_patterns(first) & _patterns(second)) - _patterns(between(*straight) + between(*restarted))
        if counted:
            counted -= _patterns(between(straight[0], await self.stand_in.carry_on(straight[0].state)))
        place = next((place for place in first if place.pattern in counted), None)
        if not place and (is_cut_short(first) or is_cut_short(second)):
            raise _CutShort(RESTARTS_CHANGE_TOO_MUCH)
        return place and msgspec.structs.replace(place, cause=STORED_OTHERWISE)

    def _other_answers(self, straight: Replay, restarted: Replay, probes: Sequence[bytes]) -> dict[object, Difference]:
        """Return the requests that a restart changes, each with its answer where there is none."""
        stand_in, found = self.stand_in, dict[object, Difference]()
        for index, place in stand_in.misanswered(restarted, straight.outcomes, self.log).items():
            found[index, stand_in.digests(straight.outcomes[index], restarted.outcomes[index])[0]] = place
        samples = {sample.head for sample in self.end.manifest.samples}
        for head, expected, got in zip(probes, straight.probed, restarted.probed, strict=False):
            if got == UNANSWERED or (expected != got and {expected, got}.isdisjoint((None, PUT_OFF))):
                found[head, expected] = place_of(head, is_sample=head in samples)
        return found


def _fail_apart(one: Replay, other: Replay) -> bool:
    """Say whether each has an error that the other does not."""
    return bool(_errors(one) - _errors(other) and _errors(other) - _errors(one))


def _errors(replay: Replay) -> set[Index]:
    """Return the writes that failed or were refused."""
    return {at for at, outcome in replay.outcomes.items() if outcome != OUTCOME_FORGOTTEN and outcome.status >= 400}


def _put_off_after_restart(straight: Replay, restarted: Replay, probes: Sequence[bytes]) -> list[bytes]:
    """Such a service may miss what its export forgets, or only load for long. So that is told, and proves no loss."""
    answers = zip(probes, straight.probed, restarted.probed, strict=False)
    return [head for head, expected, got in answers if got == PUT_OFF != expected]


def _patterns(places: Sequence[Difference]) -> set[str]:
    return {place.pattern for place in places}


async def _weed_out(probes: Sequence[bytes], replay: Callable[[Sequence[bytes]], Awaitable[Replay]]) -> Straight:
    """Take out each probe that gets no answer, and try the rest at a new stand-in; once time is up, drop those too."""
    last = await replay(probes)
    until = time.monotonic() + WEEDING_SECONDS_MAX
    while UNANSWERED in last.probed:
        at = last.probed.index(UNANSWERED)
        if time.monotonic() > until or at == len(probes) - 1:
            return last, probes[:at]
        probes = [*probes[:at], *probes[at + 1 :]]
        last = await replay(probes)
    return last, probes


def kinds_of_writes(log: Sequence[Delivered], end: Index, living: Mapping[Index, Outcome]) -> list[Kind]:
    """Return the kinds that were written last up to `end`, in that order. An unknown outcome counts as a success."""
    kinds: dict[bytes, Kind] = {}
    seen: set[bytes] = set()  # a command that was proposed twice is executed once
    for entry in log:
        batch = entry.first_index - 1
        for index, command in commands_of([entry]):
            if command.is_note or index > end or command.request_id in seen:
                continue
            seen.add(command.request_id)
            name = command.method + _AN_ID.sub(b"/*", _path(command))
            if index not in living or service_status(living[index]) < 400:
                previous = next(reversed(kinds), name)
                kind = kinds.pop(name, Kind(command, batch, batch))
                if previous != name and kinds[previous].last_batch < batch:
                    kind = kind._replace(switch_batch=batch)
                kinds[name] = kind._replace(last=command, last_batch=batch, location=_location(living.get(index)))
            elif is_lasting_refusal(living[index].status) and name in kinds and kinds[name].first_batch < batch:
                kinds[name] = kinds[name]._replace(refusal_batch=batch)
    return [*kinds.values()][-KINDS_MAX:]


def restarts_for(kinds: Sequence[Kind], middle: Index = 0) -> list[Index]:
    """Return as few places as lie between two writes of each kind.

    If those are too many, the ones for a POST are kept, since that draws ids; and of these the latest.
    If there is room, one lies right before a refusal, which may rest on any earlier write. If there still is, one lies
    in the `middle`: paths don't tell the kinds apart if they hold names, or are all the same, as with GraphQL.
    A few more lie where a POST follows another kind: only a login may show that a new user's password is forgotten.
    """
    is_for_post: dict[Index, bool] = {}
    for kind in sorted(kinds, key=lambda kind: kind.last.method != b"POST"):
        is_covered = any(kind.first_batch < place <= kind.last_batch for place in is_for_post)
        if kind.first_batch < kind.last_batch and not is_covered:
            is_for_post[kind.last_batch] = kind.last.method == b"POST"
    for_refusals = sorted({kind.refusal_batch for kind in kinds} - {0, *is_for_post})
    places = for_refusals + sorted(is_for_post, key=lambda place: (is_for_post[place], place))
    places = [*{middle} - {0, *places}, *places][-RESTARTS_MAX:]
    switches = sorted({kind.switch_batch for kind in kinds if kind.last.method == b"POST"} - {0, *places})
    return sorted(places + switches[:SWITCHES_MAX])  # the earliest: a login comes before what a user does next


def probes_for(kinds: Sequence[Kind]) -> list[bytes]:
    """Return the heads of reads. They have the fields of a write, for they may take the same login.

    A path that an answer leads to is read on top of the others: a login leads to a page that its own fields can't open.
    """
    written = {path: kind for kind in kinds for path in _with_parents(_path(kind.last))}
    led_to = [(kind.location, kind) for kind in kinds if kind.location]
    return [*dict.fromkeys(_probe(target, kind.last) for target, kind in (*written.items(), *led_to))]


def _probe(target: bytes, write: Command) -> bytes:
    return b"GET %b HTTP/1.1\r\n%b" % (target, _FOR_THE_WRITE.sub(b"", write.head.partition(b"\r\n")[2]))


def _location(outcome: Outcome | None) -> bytes:
    found = None if outcome is None else _LOCATION.search(outcome.head)
    return found[1] if found else b""


def _path(command: Command) -> bytes:
    return command.head.split(b" ", 2)[1].partition(b"?")[0]


def _with_parents(path: bytes) -> Iterator[bytes]:
    """Yield `/items/3/like`, `/items/3` and `/items`. The root is left out: it often tells of the process.

    If the path ends in a slash, each comes with and without one: Django and Flask redirect or refuse the wrong form.
    """
    yield path
    slash, path = b"/" * path.endswith(b"/"), path.rstrip(b"/")
    for _ in range(PARENTS_MAX):
        if path := path.rpartition(b"/")[0]:
            yield from (path + slash, path)
