"""Copies whose services fail: the shipped `Applier` and `Majority` of each, over one log, on virtual time.

What the `Crowd` judges holds here too: what a client was told about a command, its answer or that it was set aside, is
all that anybody is ever told about it.
"""

from collections.abc import Callable
from functools import partial

from tests.replica.crowd import Copy, Crowd, Network
from tests.replica.parts import MemoryOrdering, batch_of, command

from outlive import limits
from outlive.ordering import OrderingStatus
from outlive.protocols.fields import HttpLimits
from outlive.replica.answers import NOT_EXECUTED
from outlive.replica.apply import Applied, Applier
from outlive.replica.calls import Answer, CallFailed, Fate
from outlive.replica.majority import Majority, MajorityOptions
from outlive.replica.notes import Cause
from outlive.replica.sessions import SessionTable
from outlive.replica.upstream import Upstream
from outlive.storage.manifest import Facts
from outlive.types import Batch, Index, Outcome, ReplicaId, Slot

FATES: dict[Cause, Fate] = {"ended": Fate.LOST, "silent": Fate.SILENT}
REBUILD_SECONDS = 0.5
Snapshot = tuple[Facts, list[bytes], list[bytes]]
"""Also the session table, and what the service holds."""


class Court(Crowd):
    """Copies over one log. `poison` holds the bodies of requests that no service survives, and what they do."""

    def __init__(self, count: int = 3, network: Network = Network()) -> None:  # noqa: B008 - immutable
        self.log: list[Batch] = []
        self.poison: dict[bytes, Cause] = {}
        self.taken: list[Snapshot] = []
        self.count = count
        super().__init__(count, network)

    @property
    def members(self) -> list[Member]:
        return [copy for copy in self.copies.values() if isinstance(copy, Member)]

    def make(self, me: ReplicaId) -> Member:
        return Member(self, me)

    def order(self, count: int, poison: Cause | None = None) -> None:
        for _ in range(count):
            one = command(len(self.log) + 1)
            if poison is not None:
                self.poison[one.body] = poison
            self.choose(batch_of(one))

    def comes_to_rest(self) -> bool:
        """Have all troubles end; say whether every copy has answered everything, as a majority did."""
        self.network, self.away = Network(), set()
        for member in self.members:
            member.lane.accident = False
        for _ in range(30):
            self.pass_time(2)
            if all(member.agreement.confirmed == self.length for member in self.members):
                return True
        return False

    def choose(self, batch: Batch) -> None:
        self.log.append(batch)
        self.length = sum(each.size for each in self.log)
        for member in self.members:
            self.clock.after(self.rng.randrange(1, 100), partial(member.learn, len(self.log)))


class Order(MemoryOrdering):
    """One copy's view of the log, as far as it has heard of it."""

    def __init__(self, court: Court, me: ReplicaId) -> None:
        super().__init__(court.log, court.count)
        self.court = court
        self.me = me
        self.heard = len(court.log)

    def propose(self, batch: Batch, *, while_low: bool = False) -> bool:
        if self.me not in self.court.away and self.court.rng.randrange(100) >= self.court.network.lost:
            self.court.clock.after(self.court.rng.randrange(1, 1000), partial(self.court.choose, batch))
        return True

    def status(self) -> OrderingStatus:
        return super().status()._replace(role="leader" if self.me == 1 else "follower")


class Member(Copy):
    """One copy: its service adds up what it is given, and what it answers tells the sum."""

    crowd: Court

    def _compose(self) -> None:
        self.ordering = Order(self.crowd, self.me)
        directory, new_id = self.crowd.directory / f"r{self.me}", partial(self.crowd.rng.randbytes, 16)
        options = MajorityOptions(first_life=not (directory / "ledger").exists())
        self.majority = Majority(self.me, self.ordering, self, directory, self._now_ms, new_id, options)
        self.majority.on_rebuild = lambda trouble: self._begin_again()
        self.agreement = self.majority.agreement
        self.agreement.on_agreed = self.release
        self.lane = Lane(self)
        self.applier = Applier(self.ordering, self.lane, self.majority, depth=3, founders=self.ordering.membership)
        self.applier.on_applied = self.applied
        self.applier.on_call_failed = self.fail
        self.ordering.on_delivered = self.majority.ahead.look
        self.held: list[bytes] = []
        self.rebuilding = False

    def learn(self, point: Slot) -> None:
        self.ordering.heard = max(self.ordering.heard, point)
        self.loop.happen(self.ordering.on_delivered)

    def applied(self, applied: Applied) -> None:
        refused = applied.outcome.status >= 500  # as the log says: the service answers nothing of the kind
        digest = self.answers[applied.index] = NOT_EXECUTED if refused else self.majority.digest_of(applied.outcome)
        self.crowd.given[applied.index][self.me].add(digest)
        self.release()

    def take_snapshot(self) -> None:
        applier = self.applier
        if not applier.in_flight and applier.applied and self.agreement.confirmed == applier.applied:
            self.crowd.taken.append((applier.facts(), [*applier.sessions.dump()], [*self.held]))

    # --- its end, and a small recovery -------------------------------------------------------------------------------

    def fail(self, failed: CallFailed) -> None:
        """Lose the service, with all that is on its way."""
        if self.applier.in_flight:
            first = self.applier.current_index
            self.applier.stop()
            self.majority.suspects.failed(first, "silent" if failed.fate is Fate.SILENT else "ended")
        self._begin_again()

    def kill(self) -> None:
        """Somebody ends the service."""
        self.fail(CallFailed(Fate.LOST, "killed"))

    def _begin_again(self) -> None:
        if not self.rebuilding:
            self.rebuilding = True
            self.loop.call_later(REBUILD_SECONDS, self.rebuild)

    def rebuild(self, index: Index = 0) -> None:
        """Start the service from the log, or from a snapshot."""
        self.rebuilding = False
        self.lane.reset()
        self.applier.lose()
        self.answers = {}
        usable = [None, *(one for one in self.crowd.taken if one[0].base.slot <= self.ordering.heard)]
        snapshot = self.crowd.rng.choice(usable) if self.agreement._ledger.first == 1 else usable[-1]
        self.released = 0 if snapshot is None else snapshot[0].base.index
        self.loop.happen(partial(self._restore, snapshot))

    def _restore(self, snapshot: Snapshot | None) -> None:
        if snapshot is None:
            self.held = []
            self.applier.forget()
        else:
            facts, sessions, held = snapshot
            self.held = [*held]
            self.applier.load(facts, SessionTable.load(sessions))
        self._start(self.applier.stretch)

    def _start(self, stretch: int) -> None:
        if stretch != self.applier.stretch or self.rebuilding:
            return
        if self.majority.ahead.caught_up:
            self.applier.start()
        else:
            self.loop.call_later(limits.BACKOFF_SECONDS_MIN, self._start, stretch)


class Lane(Upstream):
    """The way to the service of a member."""

    def __init__(self, member: Member) -> None:
        super().__init__("service:80", HttpLimits(), 1)
        self.member = member
        self.accident = False
        """Somebody ends the service with the next request."""

    def call(
        self, data: bytes, method: bytes, done: Callable[[Answer], None], wanted: Callable[[], bool] = lambda: True
    ) -> None:
        self._loop.call_later(0.001, self._answer, self._resets, data.rpartition(b"\r\n")[2], done)

    def _answer(self, resets: int, body: bytes, done: Callable[[Answer], None]) -> None:
        if resets != self._resets:
            return
        cause = "ended" if self.accident else self.member.crowd.poison.get(body)
        self.accident = False
        if cause is None:
            self.member.held.append(body)
            done(Outcome(200, b"", b"%d" % sum(map(int, self.member.held))))
        else:
            done(CallFailed(FATES[cause], cause))
