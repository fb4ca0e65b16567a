"""A success whose answer did not come whole: it was cut, malformed or too large.

Its client gets 502, as after a hang-up. But a replay must treat the two differently, and can't tell them apart by
trying. So the outcome records the status that the service began with, and copies agree on that too:

    the service              the command counts as   if it succeeds in a replay
    began with 2xx or 3xx    a success               it is executed, and keeps this outcome (`Majority.as_recorded`)
    anything else            a failure, like a 500   it is left out (`omissions`)

A 4xx or 5xx that was only cut is not among these: its status alone is the outcome (`failures`).

To ask whether a command had its effect, use `service_status` of its outcome, or `status_of` its digest. What its client
is told is `outcome.status`, or `client_status` of the digest.
"""

import msgspec

from outlive.limits import RESPONSE_BODY_BYTES_MAX
from outlive.protocols.problems import problem
from outlive.types import Outcome

_WHY = f"it was missing, cut, malformed, or over {RESPONSE_BODY_BYTES_MAX >> 20} MiB (the replica's log says which)"
BAD_UPSTREAM = problem(
    502,
    "bad_upstream",
    "The service gave no valid HTTP answer",
    f"{_WHY}; a write may have had its effect",
)
"""The outcome where no success had begun, and of any call that is not ordered and may be a write."""
BAD_READ = problem(502, "bad_upstream", "The service gave no valid HTTP answer", _WHY)

_FIELD = b"Outlive-Service-Status: "
"""No service can send it: the parser drops all fields of ours."""


def broken_off(status: int) -> Outcome:
    """Return the outcome of a command whose answer began with this status."""
    title = f"The service began to answer {status}, but gave no valid HTTP answer"
    hint = f"{_WHY}; the request counts as executed"
    outcome = problem(502, "bad_upstream", title, hint)
    return msgspec.structs.replace(outcome, head=b"%b%b%d\r\n" % (outcome.head, _FIELD, status))


def is_broken_off(outcome: Outcome) -> bool:
    """Say whether this is such an outcome."""
    return service_status(outcome) != outcome.status


def service_status(outcome: Outcome) -> int:
    """Return the status that the service gave, even if the client gets 502 in its place."""
    _, field, rest = outcome.head.partition(b"\n" + _FIELD) if outcome.status == 502 else (b"", b"", b"")
    return int(rest[:3]) if field else outcome.status
