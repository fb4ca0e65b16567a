"""The inquest: which command a service does not outlive, though it answers it.

A rejected promise, a timer or a thread may end the service a moment after the answer. By then it has answered more
commands, so the last one is seldom to blame, and most often none is: somebody killed the service, a read did, or it
ends by itself whatever it is sent. To drop a command undoes what a client was told, so nothing less than certainty will
do. Only a rest gives that, a time in which the service is sent nothing:

    noted       it ended, and what it had answered shortly before is *under inquest*
    repeated    it ended again, soon after some of the same commands: it rests after the last of them. Most often it
                lives, and all are cleared
    halved      it did not: it rests after the middle one, and so on, until one command is left
    dummy       in place of that command it is sent a request that asks for nothing. A service that ends after so many
                requests ends now. One that lives is rebuilt, since a handler may have taken the dummy for a write. A
                `contract` service gets none: it would keep the effect
    tested      it rests before that command, ever longer, in case it ends after some time. If it lives until it gets
                the command, and ends then, DEATHS_MAX times in a row, that command is to blame. A faulty restore may
                be why, so starts from before the snapshots that no drill has tried come first

A command under inquest is no suspect (see `suspects`). Nothing here sets it aside: only an operator may.
"""

import asyncio
import enum
from collections import deque
from collections.abc import Callable

import structlog

from outlive import limits
from outlive.replica.apply import Applier
from outlive.replica.calls import Answer, CallFailed
from outlive.replica.charges import Evidence
from outlive.replica.letters import letter, request_line
from outlive.replica.notes import FOR_EVER
from outlive.replica.rebuilds import EARLIER_START
from outlive.replica.upstream import Upstream
from outlive.types import Command, Index

log = structlog.get_logger(room="replica")

ENDS_EACH_TIME = "the service ends soon after a command, each time"
SEARCHING = "it is restarted several times, to find the request after which it ends"
GUILTY_HINT = (
    "mend the service and run it with --keep-log; or replace this replica, if the service ends only here; or have"
    " `outlive deadletter drop --force %d` undo the request at all copies, though its client may have been told that"
    " it was done"
)
INNOCENT_HINT = (
    "its last lines may say why; if it ends after so many requests (gunicorn --max-requests), leave that out and run it"
    " with --keep-log"
)
DUMMIES = (b"GET /outlive-inquest", b"OPTIONS *")
"""The second is for a service that ends at the first without an answer, as some do at any unknown path. It shows less:
many servers answer it themselves, so a handler that counts its requests never sees it."""


class Phase(enum.Enum):
    """The rows of the table above."""

    CLOSED = enum.auto()
    NOTED = enum.auto()
    REPEATED = enum.auto()
    HALVED = enum.auto()
    DUMMY = enum.auto()
    TESTED = enum.auto()


class Inquest:
    """Looks into the ends of one copy's service, over all its lives. `pool` leads there, too."""

    def __init__(self, applier: Applier, pool: Upstream) -> None:
        self.has_sent_dummy = False
        """To the present service. A handler may have taken that for a write, so it must get no other request."""
        self.go_back: Callable[[Evidence], bool] = lambda end: False
        """Has the next start be from before the service's snapshot; False if that is no use."""
        self.on_step: Callable[[], None] = lambda: None
        """Is told of each end that takes the search further. There are only so many, and they are on purpose."""
        self._applier = applier
        self._rulings = applier.majority.rulings
        self._pool = pool
        self._loop = asyncio.get_running_loop()
        self._cleared = self._last = 0
        """The commands after `_cleared`, up to `_last`, are under inquest."""
        self._ends = 0
        """How many lives in a row have ended soon after those."""
        self._ended_on_the_way: Index = 0
        """Where a `contract` service has last ended before those, if that was its last end."""
        self._dummy_at: Index = 0
        """The command in whose place the service has outlived a dummy."""
        self._dummy = 0
        """Which of DUMMIES is sent next."""
        self._has_answered_dummy = False
        self._ends_in_test = 0
        """How often the service outlived a rest before `_last`, the only one that is left, and ended after it."""
        self._has_gone_back = False
        """The snapshot is charged with that command, and no end has come before it since."""
        self._tested_at = self._lasted = 0.0
        """When it got that command, and how long it lived then. The next rest is longer by that: an earlier timer
        would else fire during a slow command each time."""
        self._command: Command | None = None
        """The one at `_last`, once it is tested."""
        self._answered: deque[Index] = deque([0])
        """How far the service got, from a moment ago until now."""

    @property
    def open(self) -> bool:
        """Whether the service has to outlive a rest before it may serve."""
        return self._phase not in (Phase.CLOSED, Phase.NOTED)

    @property
    def is_searching(self) -> bool:
        """Whether some command may be to blame, and none is named yet."""
        return self._phase in (Phase.HALVED, Phase.DUMMY, Phase.TESTED) and self._rulings.fatal is None

    @property
    def _phase(self) -> Phase:
        match self._ends:
            case 0:
                return Phase.CLOSED
            case 1:
                return Phase.NOTED
            case 2:
                return Phase.REPEATED
        if self._last - self._cleared > 1:
            return Phase.HALVED
        needs_dummy = self._dummy_at != self._last and not self._applier.majority.agreement.in_contract_state
        return Phase.DUMMY if needs_dummy else Phase.TESTED

    def begin(self) -> None:
        """Another service is there, and the applier about to start."""
        self.has_sent_dummy = False
        self._applier.until = self._cleared if self.open else FOR_EVER

    async def watch(self) -> None:
        """Note how far the service gets, for ever; ends by being cancelled."""
        steps = round(limits.REST_SECONDS / limits.SWEEP_SECONDS)
        self._answered = deque([self._applier.applied], maxlen=steps + 1)
        while True:
            await asyncio.sleep(limits.SWEEP_SECONDS)
            self._answered.append(self._applier.applied)

    def service_ended(self) -> None:
        """Learn that the service has ended by itself. What the applier still has at the service counts as seen.

        Say that it ends soon after 5 to 9, and then soon after 7 to 12: 7 to 9 stay under inquest. Had the second end
        come after 10 to 12, those would take their place. If it comes before the service gets any of 7 to 9 during a
        search, no command is to blame.
        """
        sent = self._applier.last_sent
        self._ended_on_the_way = sent if self._is_on_the_way(sent) else 0
        if self._ended_on_the_way:
            return
        since = self._cleared if self.open else self._answered[0]
        cleared, last = max(self._cleared, since), min(self._last, sent)
        if cleared < last:
            if self._phase in (Phase.DUMMY, Phase.TESTED):
                self._ends_in_test = min(self._ends_in_test + 1, limits.DEATHS_MAX)
                self._lasted = self._loop.time() - self._tested_at
            self._cleared, self._last, self._ends = cleared, last, self._ends + 1
            self._tell()
            if self.is_searching:
                self.on_step()
        elif self.has_sent_dummy and not self._has_answered_dummy and self._dummy + 1 < len(DUMMIES):
            self._dummy += 1
        elif self._has_gone_back:  # it may be a kill, and without its rest the earlier start would pass for sound
            self._has_gone_back = False
        elif self.open:
            log.error("the service ends by itself, and no request explains it", hint=INNOCENT_HINT)
            self._close()
        else:
            self._cleared, self._last = since, sent
            self._ends = 1 if since < sent else 0  # 0 if it was sent nothing during the last REST_SECONDS

    def _is_on_the_way(self, sent: Index) -> bool:
        """Say whether a `contract` service has ended before the commands under inquest, but further on than last time.

        It goes on from there, so that end tells nothing of them. It comes by again whenever it is emptied, as after
        each end in a retrial. If that counted, no two ends in a row would be after the same commands.
        """
        has_got_further = max(self._answered[0], self._ended_on_the_way) < sent <= self._cleared
        return has_got_further and self._applier.majority.agreement.in_contract_state

    async def go_on(self) -> None:
        """Have the service outlive one more rest. If it ends, that is told to `service_ended`."""
        self._cleared = max(self._cleared, self._applier.applied)  # a snapshot may lead further
        while self._cleared < self._last and self._rulings.of(self._last):
            self._last -= 1  # the service does not get that one, but an earlier one may still be to blame
        if self._cleared >= self._last:
            self._close()
            return
        index, phase = self._last, self._phase
        if phase is Phase.HALVED:
            index = (self._cleared + self._last) // 2
        elif phase in (Phase.DUMMY, Phase.TESTED):
            await self._rest(self._cleared, limits.REST_SECONDS * 2**self._ends_in_test + self._lasted)
            if phase is Phase.DUMMY:
                await self._send_dummy()
                return
            self._command = self._applier.waiting(self._last)
        self._tested_at = self._loop.time()
        await self._rest(index, limits.REST_SECONDS)
        self._cleared = index

    async def _send_dummy(self) -> None:
        def on_answer(answer: Answer) -> None:
            self._has_answered_dummy = not isinstance(answer, CallFailed)

        self.has_sent_dummy, self._has_answered_dummy = True, False
        dummy = DUMMIES[self._dummy]
        self._pool.call(b"%b HTTP/1.1\r\nHost: %b\r\n\r\n" % (dummy, self._pool.host), dummy.split()[0], on_answer)
        await self._rest(self._cleared, limits.REST_SECONDS)
        self._dummy_at = self._last

    async def _rest(self, place: Index, seconds: float) -> None:
        """Send the service nothing for so long once it has answered up to `place`."""
        self._applier.until = place
        self._applier.advance()
        while self._applier.applied < place and not self._is_dropped():
            await asyncio.sleep(limits.SWEEP_SECONDS)
        end = self._loop.time() + seconds
        while self._loop.time() < end and not self._is_dropped():
            await asyncio.sleep(limits.SWEEP_SECONDS)

    def _is_dropped(self) -> bool:
        """Say whether a single command is left under inquest, and that one is set aside."""
        return self._last - self._cleared == 1 and self._rulings.of(self._last) is not None

    def _tell(self) -> None:
        if self._ends_in_test == limits.DEATHS_MAX and self._command is not None:
            self._blame(self._command)
        elif self.open:
            log.warning("the service may end because of a command", first=self._cleared + 1, last=self._last)

    def _blame(self, command: Command) -> None:
        self._has_gone_back = self.go_back(Evidence(self._last, request_line(command.head), 0))
        if self._has_gone_back:
            log.warning(ENDS_EACH_TIME, index=self._last, hint=EARLIER_START)
        else:
            self._rulings.fatal = letter(self._last, command, "ends later")
            log.error(ENDS_EACH_TIME, index=self._last, hint=GUILTY_HINT % self._last)

    def _close(self) -> None:
        """Nothing is under inquest any more."""
        self._cleared = self._last = self._ends = self._dummy_at = self._dummy = self._ends_in_test = self._lasted = 0
        self._has_gone_back, self._rulings.fatal = False, None
        self._applier.until = FOR_EVER
