"""Cuts answers by majority out of a throwaway copy of the package: their digests, ledger, messages and wait.

`bench.versions` measures that copy beside the real one. Whatever it still costs is the price of something else.
It is no way to run Outlive: each copy takes its own answer for the agreed one.
"""

from outlive.replica import apply
from outlive.replica.answers import AnswerDigest
from outlive.replica.majority import Majority
from outlive.types import Command, Index, Outcome

_ANY = AnswerDigest()(Outcome(200, b"", b""))


def _record(self: Majority, index: Index, command: Command, outcome: Outcome, digest: bytes, *, more: bool) -> None:
    self.agreement.executed = self.agreement.agreed = index


for place, name, nothing in (
    (AnswerDigest, "__call__", lambda self, outcome: _ANY),
    (AnswerDigest, "shared_bytes", lambda self, outcome: len(outcome.body)),
    (apply, "to_request", lambda request_id, digest: digest),
    (Majority, "as_recorded", lambda self, index, outcome: outcome),
    (Majority, "record", _record),
):
    assert hasattr(place, name), name
    setattr(place, name, nothing)
