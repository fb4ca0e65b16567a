"""Whether a 5xx tells of the command, or of a service that has just been started and is still loading.

Copies that all load would agree on it. Clients would be told of failures that no copy can give again. After a power cut
at all replicas, even writes would be refused that clients know of. So such an answer is withheld, and the copy is
rebuilt with a longer pause before its first command (`rebuilds`). That is decided here, before any comparison.
An answer that was told, and is worse than the majority's, gets such pauses too: see `answers.may_be_transient`.

    the first line that fits                                              it may be loading
    it got the longest pause (`had_time`), or the ledger has a 503        no
    503 for a success that a drop has given up                            yes, or that write would be lost too
    an earlier life may have had success (`in_doubt`); not `contract`     if it is young, or says 503
    it has a ready path, or is `contract` (`says_when_loaded`)            no
    anything else                                                         if it is young, and has only said 503

A ready path does not count for a command in doubt: it may not cover all that the command needs, such as another server.
A service is young for WARM_UP_SECONDS from its start, and the pause before its first command counts as well.

The steps of a start, and what a 503 means in each:

    the ready path, if any    `service`   it is asked again, for `start_seconds`
    the restore, by HTTP      `restore`   it is sent again, for WARM_UP_SECONDS
    the sample reads          `samples`   the same
    the first commands        here        the copy is rebuilt, and `rebuilds` has it pause before this step
"""

import asyncio

from outlive import limits
from outlive.replica.agreement import Agreement
from outlive.replica.answers import NOT_EXECUTED, SAID_503
from outlive.types import Index


class Loading:
    """What is known of whether one copy's service still loads."""

    def __init__(self, agreement: Agreement, *, says_when_loaded: bool) -> None:
        self.says_when_loaded = says_when_loaded
        """The service says itself when it has loaded."""
        self.had_time = False
        """It got the longest pause. That holds until the copy is ready: the next start may load again."""
        self._agreement = agreement
        self._loop = asyncio.get_running_loop()
        self.restart()

    def restart(self) -> None:
        """The service was started, or its state was put in; not if a `contract` one goes on where it stood."""
        self._started_at = self._loop.time()
        self.first_sent: Index = 0
        """The first command that it has got since. Notes and repeats may come before that in the log."""
        self.has_served = False
        """Since then, it has answered a command with something else than 503. Until then, each end lengthens the pause
        before the next start, unless a command is set aside for it: the service may end at any request."""

    def note_answer(self, index: Index, answer: bytes) -> None:
        """Take the digest of this copy's answer to a client's command."""
        if not self.has_served and not self._agreement.failure_if_left_out(index):  # else the service never got it
            self.has_served = answer not in (SAID_503, NOT_EXECUTED)

    def may_explain(self, index: Index, answer: bytes, *, in_doubt: bool) -> bool:
        """Say whether a 5xx may come of loading."""
        agreement = self._agreement
        if self.had_time or agreement.said_503(index):
            return False
        if answer == SAID_503 and agreement.is_given_up(index):
            return True
        is_young = self._loop.time() - self._started_at < limits.WARM_UP_SECONDS
        if in_doubt and not agreement.in_contract_state:
            return is_young or answer == SAID_503
        return answer == SAID_503 and is_young and not (self.has_served or self.says_when_loaded)
