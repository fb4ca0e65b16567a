"""Dead letters: commands that were set aside or can't be repeated, and what their senders are told.

They are kept for the operator, as part of what all copies agree on, and so of every snapshot.
The newest LETTERS_MAX are kept.
"""

import re

import msgspec

from outlive import limits
from outlive.protocols.problems import problem
from outlive.replica.notes import Cause
from outlive.types import Command, Index, Outcome

# Logs hold these three phrases, and `Halts` looks for them. Reworded, they would miss the halts of older logs.
AFTER_AN_OMISSION = ", after a failed request was left out"
"""Part of `differing` if the replay had passed over a request that may have changed something (`omissions`)."""
MISSING_STATE = "state that the snapshot leaves out"
AFTER_A_RESTORE = ", alike after each start from a snapshot"
"""Ends `differing` if a restored copy gave one wrong answer each time. Chance would not do that; missing state does."""
OMISSION_HINT = (
    "if the request that failed had changed anything, even an id counter, a replay without it changes later writes;"
    " if a new version began this, go back to the old one, else save the data of a copy that was not rebuilt"
)
LACKS_STATE_PAGE = "'If an export forgets state' in docs/snapshots.md"
LACKS_STATE_HINT = (
    "a likely cause is a snapshot that leaves state out, such as a next id, or else a GET that changes state; copies"
    f" that were never restored may still hold that state, so don't stop them before you have read {LACKS_STATE_PAGE}"
)


class Letter(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A command that was set aside, or that was executed and causes trouble since; and why."""

    index: Index
    cause: Cause
    differing: str
    """The parts of the copies' answers that differ, if that is the cause."""
    time_ms: int
    method: bytes
    head: bytes
    body: bytes
    since: Index = 0
    """Copies may hold different states after commands from here on; 0 if they do not."""

    @property
    def request(self) -> str:
        """What to call it."""
        return request_line(self.head) if self.head else f"one of the requests up to index {self.index}"

    @property
    def why(self) -> str:
        """Say why it was set aside, in a sentence without its end."""
        if self.halts and self.since and self.head:  # the copies may still be equal, as after a change of the code
            return f"A copy of the service does not give the agreed answer to {self.request}: {self.differing}"
        if self.halts:
            return f"The copies of the service differ after {self.request}: {self.differing}"
        return _WHY[self.cause]

    @property
    def halts(self) -> bool:
        """Whether all writes are refused until it is dropped."""
        return self.cause == "differs"


_WHY = {
    "ended": "The request ended the service or its connection, and was set aside",
    "silent": "The request took longer than it may, and was set aside",
    "operator": "The request was set aside by an operator",
    "alone": "One copy can't give the agreed answer to the request any more, and stays away",
    "ends later": "The service ends each time it executes the request again, at once or soon after",
}
_LIKELY = {
    "set-cookie": "random session ids",
    "location": "random ids",
    "etag": "times or random ids",
    "status": "a fault at some copies (see their logs), or chance",
}
OR_A_READ = "it may also be a GET that changes state"
_STATUS_OR_BODY = re.compile(r"(^status|(^| )(?<!the field )body)($|[ ,])")
"""To ignore a field cures neither. A field may be named `status-id`, or `body`: that one is "the field body"."""


def request_line(head: bytes) -> str:
    """Return method and path, less the query, which may hold what is nobody's business."""
    method, _, rest = head.partition(b" ")
    target = rest.partition(b" ")[0]
    return f"{method.decode('latin-1')} {target.partition(b'?')[0].decode('latin-1')}"


def letter(index: Index, command: Command, cause: Cause, differing: str = "") -> Letter:
    """Return the dead letter of a command."""
    return Letter(index, cause, differing, command.time_ms, command.method, command.head, command.body)


OLD_HALT = problem(
    503,
    "not_deterministic",
    "This is an old answer: the key was refused while the copies differed. Writes go on again",
    "the request was not executed; send it under a new key",
)


def is_halt(outcome: Outcome) -> bool:
    """Say whether this looks like the refusal of all writes. A service may answer so too: ask the ledger as well."""
    return outcome.status == 503 and b'"not_deterministic"' in outcome.body


def is_set_aside(outcome: Outcome) -> bool:
    """The same for the refusal of a single command."""
    return outcome.status == 502 and b'"set_aside"' in outcome.body


def blames_snapshot(why: str) -> bool:
    """Say whether the reason for a halt points at state that snapshots lack, be it found by answers or by a drill."""
    return AFTER_A_RESTORE in why or MISSING_STATE in why


def _way_out(halt: Letter) -> str:
    if blames_snapshot(halt.differing):
        return f"{LACKS_STATE_HINT}; then comes `outlive deadletter drop --force {halt.index}`"
    if AFTER_AN_OMISSION in halt.differing:
        return f"{OMISSION_HINT}; then comes `outlive deadletter drop --force {halt.index}`"
    likely = _LIKELY.get(halt.differing.split(",")[0].lower(), "clocks, random numbers or ids made by each copy")
    if halt.differing.startswith("status "):  # "status 200, not 401": a copy differs from what was agreed
        likely = "changed code, state that a snapshot lacks, a clock, or a fault (see the logs)"
    elif halt.differing.startswith(("the body", "a header field")):  # the same, and all copies may do so alike
        likely = "changed code, or else a clock, random numbers or ids"
    causes = f"the likely cause is {likely}; {OR_A_READ}; " if halt.head else ""  # why tells it
    cure = "mend it" if _STATUS_OR_BODY.search(halt.differing) else "mend it or ignore the field"
    return (
        f"{causes}if a new version began this, go back to the old one, else {cure} (changed code needs --keep-log);"
        f" writes are refused until you then run `outlive deadletter drop {halt.index}`"
    )


def refusal_for(letter: Letter) -> Outcome:
    """Return what the sender of a command is told that was set aside because of `letter`; the same at every replica."""
    if not letter.halts:
        hint = f"it had no effect, unless an operator has retried it since: `outlive deadletter show {letter.index}`"
        return problem(502, "set_aside", letter.why, hint)
    hint = (
        f"{_way_out(letter)}; this attempt had no effect: send it again after the drop, under a new key if it then"
        " comes back with `Idempotency-Replayed: true`"
    )
    title = letter.why
    while True:  # a longer refusal would be stored without its body, and a retry would not get its code
        refusal = problem(503, "not_deterministic", title, hint)
        if len(refusal.head) + len(refusal.body) <= limits.REFUSAL_BYTES_KEPT:
            return refusal
        title = f"{title[: len(title) // 3]}...{title[-len(title) // 3 :]}"
