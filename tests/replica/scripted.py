"""A `Court` whose services answer as a test says, and whose copies are rebuilt and given up by the shipped rules."""

from collections.abc import Callable

from tests.replica.court import REBUILD_SECONDS, Court, Member

from outlive.replica.apply import Applied
from outlive.replica.calls import Answer
from outlive.replica.majority import Trouble
from outlive.replica.notes import Note
from outlive.replica.rebuilds import Rebuilds
from outlive.types import Outcome, ReplicaId


class Scripted(Court):
    """`answers` has those that are not the usual 201, by the request's body. A service holds what has succeeded."""

    def __init__(self) -> None:
        self.answers: dict[bytes, Outcome] = {}
        super().__init__()

    def make(self, me: ReplicaId) -> Member:
        return _Member(self, me)

    def kill(self, *members: Member) -> None:
        for member in members:
            member.loop.happen(member.kill)

    def tell(self, note: Note) -> None:
        """Have an operator's note ordered."""
        one = self.members[0]
        one.loop.happen(lambda: one.majority.rulings.tell(note))


class _Member(Member):
    crowd: Scripted

    def _compose(self) -> None:
        super()._compose()
        self.agreement.on_agreed = self.majority._on_agreed
        self.rebuilds = Rebuilds(self.majority)
        self.majority.on_rebuild = self._judge
        self.lane._answer = self._answer  # type: ignore[method-assign]

    def _judge(self, trouble: Trouble) -> None:
        if not self.rebuilding:
            self.rebuilding = True
            self.rebuilds.judge(trouble, self.loop.time())
            self.applier.lose()
            self.loop.call_later(REBUILD_SECONDS + self.rebuilds.pause, self.rebuild)

    def _answer(self, resets: int, body: bytes, done: Callable[[Answer], None]) -> None:
        if resets == self.lane._resets:
            outcome = self.crowd.answers.get(body, Outcome(201, b"", b""))
            if outcome.status < 400:
                self.held.append(body)
            done(outcome)

    def applied(self, applied: Applied) -> None:
        """The judge of a `Crowd` knows no retrials, so it is told nothing."""

    def release(self) -> None:
        """The same."""
