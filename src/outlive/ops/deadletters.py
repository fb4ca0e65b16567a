"""Dead letters at the admin listener of a sidecar: requests that were set aside, and what an operator does about them.

    GET  /deadletters                  which there are, without what may be secret
    GET  /deadletters/{index}          one of them, whole
    POST /deadletters/{index}/retry    submit it anew, and drop it if it was executed
    POST /deadletters/{index}/drop     have all copies forget it; writes that were refused because of it go on.
                                       It takes ?force=true if that may lose an acknowledged write

What a drop does depends on the letter:

    the letter                  the note    done when                   refused if
    undecided                   SetAside    it is a dead letter
    ends later                  SetAside    the same                    not forced: it undoes what was answered
    set aside                   Resume      this copy has forgotten it
    one copy `alone` failed     Resume      the same                    writes are refused because of it by now
    the copies differ           Resume      the log ends the halt       most copies lack a write, the snapshots may
                                                                        lack state, or a replay left out a failed
                                                                        request; unless forced

A SetAside that was sent takes effect even if the command is answered meanwhile; the operator is told that it may.
A lacking write or a changed letter is found in the log (`Rulings.ignores`), since a copy may fail just before the note.

Whoever may read these pages reads what clients sent. So a request that a web page could have sent is refused, and on
loopback one for another host too: a page may have had its own name lead here (DNS rebinding).
"""

import asyncio
import json
import re
from collections.abc import Callable, Coroutine
from datetime import UTC, datetime
from typing import Any

import msgspec
import structlog

from outlive import limits
from outlive.addresses import is_loopback
from outlive.intercept.connection import Respond
from outlive.ops.members import JSON
from outlive.protocols.problems import problem
from outlive.protocols.requests import Request
from outlive.replica.desk import request_id_of
from outlive.replica.halts import Ruling
from outlive.replica.letters import LACKS_STATE_HINT, OMISSION_HINT, Letter, is_halt, is_set_aside, letter
from outlive.replica.notes import Note, Resume, SetAside
from outlive.replica.sessions import WINDOW_EXPIRED
from outlive.replica.wiring import Copy
from outlive.tasks import WatchedTasks
from outlive.types import Call, Index, Outcome, Reply

log = structlog.get_logger(room="ops")

_REBUILT = (
    "dropped, if the copies answer alike when they are rebuilt; they may then hold other values than clients were told,"
    " and what they store is compared only by a later drill, if snapshots are on"
)


class DeadLetters:
    """Answers requests for /deadletters. `local` says that the listener is on loopback."""

    def __init__(self, copy: Copy, *, local: bool) -> None:
        self._desk = copy.desk
        self._applier = copy.applier
        self._recovery = copy.recovery
        self._rulings = copy.applier.majority.rulings
        self._suspects = copy.applier.majority.suspects
        self._local = local
        self._loop = asyncio.get_running_loop()
        self._tasks = WatchedTasks()

    def summary(self) -> dict[str, Any]:
        """Return what /status tells."""
        letters = self._letters()
        halts = [each for each in letters if each.halts]
        return {
            "dead_letters": len(letters),
            "long_open": self._long_open,
            "undecided": self._awaits_operator,
            "ends_later": self._rulings.fatal is not None,
            "had_failed": self._applier.majority.agreement.has_server_error(self._awaits_operator),
            "writes_refused": halts[0].why if halts else None,
            "blocking_letters": [each.index for each in halts],
            "copies_differ": self._rulings.halts.copies_differ,
            "snapshots_suspected": self._rulings.halts.snapshots_suspected,
            "omission_suspected": self._rulings.halts.omission_suspected,
        }

    def handle(self, request: Request, respond: Respond) -> None:
        """Answer one request."""
        if (refusal := self._refusal(request)) is not None:
            respond(refusal, b"", True)
            return
        letters = {str(each.index): each for each in self._letters()}
        path, _, query = request.target.partition(b"?")
        match request.method, path.decode("ascii").split("/")[2:]:
            case ((b"GET" | b"HEAD"), []):
                rows = [self._row(each) for each in letters.values()]
                respond(_json({"letters": rows, "may_be_incomplete": not self._recovery.ready}), b"", False)
            case ((b"GET" | b"HEAD"), [index]) if index in letters:
                found = letters[index]
                whole = self._row(found) | {"head": found.head.decode("latin-1"), "body": found.body}
                respond(_json(whole), b"", False)
            case b"POST", [index, "retry"] if index in letters:
                self._answer_later(self._retry(letters[index]), respond)
            case b"POST", [index, "drop"] if index in letters:
                self._answer_later(self._drop(letters[index], force=query == b"force=true"), respond)
            case _, [index, *_] if index in letters:
                respond(_NO_SUCH_VERB, b"", False)
            case _, [index, *_] if re.fullmatch(r"[0-9]{1,20}", index):
                respond(self._what_became_of(int(index)), b"", False)
            case _:
                respond(_NO_SUCH_LETTER, b"", False)

    def _what_became_of(self, index: Index) -> Outcome:
        """Say that there is no such letter; and whether it was retried, for its client is sent here to learn that."""
        if 0 < index == self._long_open:
            hint = "writes wait for it, and it gets one if the replicas can't settle it; ask again later"
            return problem(404, "no_such_letter", f"Command {index} has no dead letter yet", hint)
        retry, agreement = self._applier.sessions.find(request_id_of(_key_for(index))), self._applier.majority.agreement
        if retry is None or retry.index > agreement.confirmed:
            return _NO_SUCH_LETTER
        title = f"Dead letter {index} was retried as command {retry.index}"
        if agreement.was_not_executed(retry.index):
            hint = f"that was set aside too; see `outlive deadletter show {retry.index}`"
            return problem(404, "no_such_letter", title, hint)
        return problem(404, "no_such_letter", title, f"its answer had status {retry.outcome.status}")

    def _refusal(self, request: Request) -> Outcome | None:
        if request.get(b"origin") is not None:
            return problem(
                403, "browser_refused", "Requests from web pages are refused", "use the command line or curl"
            )
        host = re.sub(r":[0-9]*$", "", (request.get(b"host") or b"").decode("ascii").lower()).strip("[]")
        if self._local and not is_loopback(host):
            return problem(421, "foreign_host", "This listener is not that host", "address it as 127.0.0.1")
        return None

    def _answer_later(self, doing: Coroutine[Any, Any, Outcome], respond: Respond) -> None:
        async def answer() -> None:
            respond(await doing, b"", False)

        self._tasks.start(answer())

    # --- what there is -----------------------------------------------------------------------------------------------

    @property
    def _awaits_operator(self) -> Index:
        """The command that only an operator can decide about, answered or not; 0 if there is none."""
        if self._rulings.fatal is not None:
            return self._rulings.fatal.index
        index = self._suspects.undecided
        return index if index > self._applier.majority.agreement.agreed else 0

    @property
    def _long_open(self) -> Index:
        """The command that writes have been waiting for, unless they wait for an operator; 0 if there is none."""
        index = self._suspects.long_open
        return index if index > self._applier.majority.agreement.agreed and not self._awaits_operator else 0

    def _letters(self) -> list[Letter]:
        """Return all, the oldest first; an undecided command as if an operator had set it aside."""
        kept, halting = {**self._applier.sessions.letters}, self._rulings.halting
        if halting is not None and (halting.blamed not in kept or kept[halting.blamed].cause == "alone"):
            kept[halting.blamed] = self._unreached(halting)  # this copy may never get to where writes stop
        applied = self._applier.applied  # a replay meets old letters again, long before their drops
        letters = [each for each in kept.values() if not self._rulings.is_dropped_after(each.index, applied)]
        if self._rulings.fatal is not None:
            return [*letters, self._rulings.fatal]
        index = self._awaits_operator
        command = self._applier.majority.ahead.command_at(index) if index else None
        if command is None:
            return letters
        found = letter(index, command, "operator")
        return [*letters, msgspec.structs.replace(found, head=b"", body=b"") if command.is_note else found]

    def _unreached(self, halting: Ruling) -> Letter:
        """Return the letter of a command that this copy does not get to, as the log tells; maybe without a time."""
        if (last := self._applier.majority.last_set_aside) is not None and last.index == halting.blamed:
            return last
        command = self._applier.waiting(halting.blamed)
        notes = [note for note in self._rulings.unable.values() if note.index == halting.blamed]
        if command is not None and not command.is_note:
            time_ms, head, body = command.time_ms, command.head, command.body
        else:
            time_ms, head, body = next(((0, note.request, note.body) for note in notes), (0, b"", b""))
        since = halting.since if notes else 0
        return Letter(halting.blamed, halting.cause, halting.differing, time_ms, b"", head, body, since)

    def _row(self, each: Letter) -> dict[str, Any]:
        return {
            "index": each.index,
            "request": each.request,
            "cause": "undecided" if each.index == self._awaits_operator and each.cause == "operator" else each.cause,
            "differing": each.differing,
            "time": datetime.fromtimestamp(each.time_ms // 1000, UTC) if each.time_ms else None,
            "body_bytes": len(each.body),
        }

    # --- what is done about it ---------------------------------------------------------------------------------------

    async def _retry(self, kept: Letter) -> Outcome:
        """Return what the service answers now, or the refusal if it was not executed this time either.

        the retry                             the old letter
        is executed                           is dropped
        is set aside, and gets a letter       is dropped
        is refused with all other writes      stays
        is not ordered, or not in time        stays
        repeats one whose answer is gone      stays

        If it repeats one that was not executed and has no letter, it is sent again under a new key.
        """
        if kept.index == self._awaits_operator:
            return _UNDECIDED if self._rulings.fatal is None else _ENDS_LATER
        if kept not in self._letters():  # an undecided one may have been answered since this request came
            return _NO_SUCH_LETTER
        if not kept.method:
            return _EXECUTED
        reply = await self._submit(kept, kept.index)
        while reply.replayed and self._is_dead_end(reply):
            reply = await self._submit(kept, reply.index)
        if self._is_halted(reply) and (halt := self._applier.sessions.halt) is not None:
            # Not the halt's own hint, which tells clients to retry.
            hint = f"once the service is mended, run `outlive deadletter drop {halt.index}`"
            hint = OMISSION_HINT if self._rulings.halts.omission_suspected else hint
            hint = LACKS_STATE_HINT if self._rulings.halts.snapshots_suspected else hint
            return problem(503, "not_deterministic", f"All writes are refused. {halt.why}", hint)
        if not reply.index or reply.outcome is WINDOW_EXPIRED:
            return reply.outcome
        set_aside = self._is_set_aside(reply)
        if set_aside and not self._has_letter(reply):
            return reply.outcome
        dropped = await self._order(Resume(kept.index, force=False), self._still_kept(kept))
        if set_aside:
            told, hint = json.loads(reply.outcome.body), f"it is letter {reply.index} now; mend the service first"
            hint += "" if dropped else f"; letter {kept.index} may still be there: drop it"
            return problem(reply.outcome.status, told["code"], told["title"], hint)
        status, head, body = reply.outcome.status, reply.outcome.head.decode("latin-1"), reply.outcome.body
        log.info("dead letter retried", letter=kept.index, index=reply.index, status=status)
        return _json({"index": reply.index, "status": status, "head": head, "body": body, "dropped": dropped})

    def _is_dead_end(self, reply: Reply) -> bool:
        """Say whether that key would get the same refusal for ever, and no other letter holds the request."""
        return self._is_halted(reply) or (self._is_set_aside(reply) and not self._has_letter(reply))

    def _is_set_aside(self, reply: Reply) -> bool:
        """A ruling from before this copy's snapshot shows only in the stored answer."""
        was_executed = self._applier.majority.agreement.has_answer(reply.index)
        return self._rulings.of(reply.index) is not None or (is_set_aside(reply.outcome) and not was_executed)

    def _has_letter(self, reply: Reply) -> bool:
        """Say whether a retry that was set aside has a letter of its own, or gets one when this copy is rebuilt."""
        ruling = self._rulings.of(reply.index)
        gets_one = not reply.replayed and ruling is not None and ruling.blamed == reply.index
        return gets_one or reply.index in self._applier.sessions.letters

    def _is_halted(self, reply: Reply) -> bool:
        """Say whether a retry came while all writes were refused."""
        was_executed = self._applier.majority.agreement.has_answer(reply.index)
        return is_halt(reply.outcome) and not was_executed and reply.index not in self._applier.sessions.letters

    async def _submit(self, kept: Letter, refused_at: Index) -> Reply:
        """Have the request executed, once only. Its key lets us ask again while copies are rebuilt because of it."""
        key = _key_for(refused_at)
        deadline = self._loop.time() + limits.LETTER_SECONDS_MAX
        reply, may_be_ordered = await self._submit_once(kept, key, deadline), False
        while reply.outcome.status in _IN_A_MOMENT and not reply.index:
            if self._loop.time() >= deadline or self._applier.sessions.halt is not None:
                is_untrue = may_be_ordered and reply.outcome.status == 503  # that says that it was not executed
                return Reply(_RETRY_UNKNOWN, 0) if is_untrue else reply
            may_be_ordered |= reply.outcome.status != 503
            await asyncio.sleep(limits.SWEEP_SECONDS)
            reply = await self._submit_once(kept, key, deadline)
        return reply

    async def _submit_once(self, kept: Letter, key: bytes, deadline: float) -> Reply:
        answered: asyncio.Future[Reply] = self._loop.create_future()

        def done(reply: Reply) -> None:
            if not answered.done():
                answered.set_result(reply)

        call = Call(kept.method, kept.head, kept.body)
        self._desk.submit(call, key, key.ljust(16), deadline, done)
        return await answered

    async def _drop(self, kept: Letter, *, force: bool) -> Outcome:
        """Forget a letter, which ends its halt if it has one; or set a command aside that awaits the operator.

        That one may be undecided, or end the service after its answer: then an acknowledged write is taken back.
        """
        index = kept.index
        if kept.halts and self._rulings.halts.snapshots_suspected and not force:
            return _WOULD_RESTORE
        if kept.halts and self._rulings.halts.omission_suspected and not force:
            return _WOULD_OMIT
        if index != self._awaits_operator:
            return await self._forget(kept, force=force)
        if self._rulings.fatal is not None and not force:
            return _WOULD_UNDO
        if not await self._order(SetAside(index, has_retrial=True), lambda: index == self._awaits_operator):
            return _UNKNOWN
        if self._rulings.of(index):
            return _json({"index": index, "done": "set aside"})
        # A command also stops awaiting the operator while this copy is rebuilt.
        return _ANSWERED if index <= self._applier.majority.agreement.agreed else _UNKNOWN

    async def _forget(self, kept: Letter, *, force: bool) -> Outcome:
        note, still_kept = Resume(kept.index, for_good=kept.cause != "alone", force=force), self._still_kept(kept)
        done = await self._order(note, lambda: still_kept() and not self._rulings.ignores(note))
        if self._rulings.ignores(note):
            is_of_snapshots = self._rulings.halts.snapshots_suspected
            return _CHANGED if not note.for_good else _WOULD_RESTORE if is_of_snapshots else _WOULD_LOSE
        return _json({"index": kept.index, "done": self._after_drop(kept)}) if done else _UNKNOWN

    def _after_drop(self, kept: Letter) -> str:
        if (halting := self._rulings.halting) is not None and halting.blamed != kept.index:
            return f"dropped, but writes are still refused because of letter {halting.blamed}"
        return _REBUILT if self._halt_is_over(kept) else "dropped"

    def _halt_is_over(self, kept: Letter) -> bool:
        return kept.halts and self._rulings.halts.is_over(kept.index)

    def _still_kept(self, dead_letter: Letter) -> Callable[[], bool]:
        """Return what says whether the letter is still there; a copy that is rebuilt meanwhile may not have it yet."""
        index = dead_letter.index
        since = self._applier.majority.ahead.known  # not what is applied: that is 0 while this copy is down

        def kept() -> bool:
            if self._halt_is_over(dead_letter):
                return False  # that takes as long as they need to execute the log
            halting = self._rulings.halting
            known = index in self._applier.sessions.letters or (halting is not None and halting.blamed == index)
            return known or self._applier.applied < since

        return kept

    async def _order(self, note: Note, wanted: Callable[[], bool]) -> bool:
        """Tell all copies, again and again, until that is not wanted any more; False if it takes too long."""
        told_at, deadline = float("-inf"), self._loop.time() + limits.CHANGE_SECONDS_MAX
        while wanted():
            now = self._loop.time()
            if now > deadline:
                return False
            if now - told_at > limits.REPROPOSE_SECONDS and self._rulings.tell(note):
                told_at = now
            await asyncio.sleep(limits.SWEEP_SECONDS)
        return True


def _key_for(refused_at: Index) -> bytes:
    """Return the Idempotency-Key of a retry. No client can send it.

    `refused_at` is the letter's index, or that of an earlier retry which was not executed. So the keys form a chain.
    """
    return b"\0letter %d" % refused_at


def _json(document: dict[str, Any]) -> Outcome:
    """Return a page; bytes are in base64."""
    return Outcome(200, JSON, msgspec.json.encode(document) + b"\n")


_IN_A_MOMENT = (409, 503, 504)
"""Status of refusals that say nothing of the request: it is under way, or this copy is not up, or was not."""
_NO_SUCH_LETTER = problem(
    404,
    "no_such_letter",
    "No such dead letter",
    "if there was one, it may have been dropped, or retried, which `outlive logs` tells; `outlive deadletter list` or"
    " GET /deadletters shows those that are left, but a copy that is catching up knows only the older ones",
)
_NO_SUCH_VERB = problem(
    404, "not_found", "A dead letter has no such page", "use GET /deadletters/N, or POST to that with /retry or /drop"
)
_UNDECIDED = problem(
    409, "undecided", "It is not known yet whether the request was executed", "drop it, which sets it aside, or wait"
)
_EXECUTED = problem(
    409, "executed", "The request was executed, and the copies differ since", "drop it once the service is mended"
)
_ENDS_LATER = problem(
    409,
    "executed",
    "The request was executed, and the service ends soon after it",
    "mend the service and run it with --keep-log, or replace this replica if the service ends only here",
)
_ANSWERED = problem(
    409,
    "answered",
    "The request was answered while it was being dropped",
    "the drop may still be ordered, and take it back: see in a few seconds whether GET /deadletters has it",
)
_WOULD_LOSE = problem(
    409,
    "would_lose",
    "Most copies have failed at an acknowledged write when they executed it again",
    "mend that first, or the write is lost; it is mended if `outlive status` shows all replicas ready again; then"
    " drop it with --force (?force=true)",
)
_WOULD_RESTORE = problem(
    409,
    "would_lose",
    "A drop rebuilds all copies from a snapshot, and that may lack state",
    f"{LACKS_STATE_HINT}; once that is mended or ruled out, drop it with --force (?force=true)",
)
_WOULD_OMIT = problem(
    409,
    "would_lose",
    "A drop rebuilds all copies, and they may again leave out a request that had failed",
    f"{OMISSION_HINT}; then drop it with --force (?force=true)",
)
_WOULD_UNDO = problem(
    409,
    "would_lose",
    "The request was answered, and a drop undoes it at all copies",
    "mend the service and run it with --keep-log, or replace this replica if the service ends only here; to undo the"
    " request, drop it with --force (?force=true)",
)
_RETRY_UNKNOWN = problem(
    504, "outcome_unknown", "It is not known whether the retry was executed", "retry it again: it is executed only once"
)
_CHANGED = problem(
    409,
    "letter_changed",
    "More copies have failed at this request meanwhile, and writes are refused",
    "look at `outlive deadletter list` again",
)
_UNKNOWN = problem(
    504,
    "change_unknown",
    "It was not ordered in time, and may yet be",
    "this copy may be in a rebuild; else a majority is not up, or has no room on its disks; look at GET /deadletters",
)
