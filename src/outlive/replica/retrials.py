"""Retrials: a part of the log that every copy executes anew, and what it answers then, compared as one answer.

Where a copy can't give an agreed answer again, the service went by chance, or was changed. Then copies that live on
hold something else than those that are rebuilt, and nobody can be held to the old answers. So when an operator has
writes go on, all copies are rebuilt from before that command. The note that said so is answered by each with a digest
of all that it answered since, and a majority has to give the same one, as to any command.

So it is when an operator sets a command aside: what came after it may be answered otherwise from then on.

Say that 8 and 9 wait behind an undecided 7, which an operator drops by a note at 10:

    `rulings`       sets 7 aside, and excuses 7 to 9: once agreed, only their failures bind (`excuses`)
    `majority`      has a copy rebuilt if it has executed 7, and gives each answer to the `Retrial`
    the note at 10  is answered with a digest of 7 to 9 (`Majority.heed`), and compared like any command
    `desk`          holds the answers to 8 and 9 until then (`Majority.may_answer`); `checkpoints` takes no snapshot

A former success that fails now is on record as a failure once 10 is agreed (`Majority._keep_new_failures`), at the
copies that saw it fail. One that missed the retrial and succeeds there differs at 10, and stays away.
The ledger has no successes from 7 to 9, so the digest of 10 has a hash of their statuses (`to_retrial`). That part
still binds if 10 is excused later. If one of them gets another status then, 10 counts as undone.

If no majority gives one answer at 10, that note is set aside, and writes are refused. The answers to 8 and 9 stay held.
The next drop, at 11, begins a retrial of 7 to 10. So it is if the note is set aside for another reason, by a halt that
begins at 9 or by an operator: no writes go on until a note has compared all that was answered anew.

A `contract` service that restarts inside a retrial is emptied (`Starter._is_wrong`): its index does not tell old
answers from new ones. It never gets the note, so that holds until it has stored an index after that.

A copy still stands by an answer that it gave before the drop and that is not agreed yet, for only one of each counts.
"""

from hashlib import blake2b
from typing import NamedTuple

from outlive.replica.answers import DIGEST_BYTES, UNKNOWN, differing_part, excused, without_fields
from outlive.types import Command, Index, Outcome

IN_A_REPLAY = "their answers in a replay"


class Changed(NamedTuple):
    """A request that this copy answers otherwise than when the answers were agreed, and the part that differs."""

    command: Command
    part: str


class Retrial:
    """What this copy answers from command `first` on, up to the note at index `at`. Its service stands at `index`."""

    def __init__(self, first: Index, at: Index, index: Index) -> None:
        self.first = first
        self.at = at
        self._agreed = b""
        """The digests of its answers when these were agreed, to name the one that changes later."""
        self.restart(index)

    def restart(self, index: Index) -> None:
        """The service was started anew, and stands at `index`."""
        self._is_whole = index < self.first
        self._answers = bytearray()
        self._statuses = blake2b(digest_size=DIGEST_BYTES)
        self._all, self._without_fields = blake2b(digest_size=DIGEST_BYTES), blake2b(digest_size=DIGEST_BYTES)
        self.changed: Changed | None = None

    def take(self, index: Index, command: Command, answer: bytes) -> None:
        """Take the digest of the next answer."""
        if not (self._is_whole and self.first <= index < self.at):
            return
        agreed = self._agreed[len(self._answers) : len(self._answers) + DIGEST_BYTES]
        is_request = not command.is_note  # the note that ends an earlier retrial has an answer, too
        if self.changed is None and is_request and agreed not in (b"", answer):
            self.changed = Changed(command, differing_part(answer, agreed, ()))
        self._is_whole = answer != UNKNOWN
        self._answers += answer
        self._statuses.update(without_fields(excused(answer, lost=False)))
        self._all.update(answer)
        self._without_fields.update(without_fields(answer))

    def agree(self) -> None:
        """Take note that a majority gave the same answers."""
        if self._is_whole:
            self._agreed = bytes(self._answers)

    @property
    def outcome(self) -> Outcome | None:
        """All answers as one; None if this copy does not know them all, since it began with a snapshot after `first`.

        What differs only in fields shows in a field: copies may for a while leave out other ones.
        """
        if not self._is_whole:
            return None
        head, body = b"Answers: " + self._all.hexdigest().encode(), self._without_fields.hexdigest().encode()
        return Outcome(200, head, body)

    @property
    def statuses(self) -> bytes:
        """A hash of them all. If the note is excused later, only that guards the successes."""
        return self._statuses.digest()
