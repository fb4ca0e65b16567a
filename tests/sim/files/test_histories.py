"""Each promise to clients has a name, by which a history that breaks it is refused."""

import pytest

from outlive.sim.checker import UNSEEN, Append, Operation, ReadEntries
from outlive.sim.files.histories import judge
from outlive.sim.violation import Violation


def wrote(entry: bytes, answer: object, called: float, returned: float | None) -> Operation:
    return Operation(1, "list", Append(entry), answer, called, returned)


def read(*entries: bytes, at: float) -> Operation:
    return Operation(2, "list", ReadEntries(), entries, at, at + 1)


GOOD = [wrote(b"a", 1, 0, 2), wrote(b"b", UNSEEN, 1, None), read(b"a", at=3), wrote(b"c", UNSEEN, 3, None)]


def test_a_good_history_passes_whatever_became_of_the_unknown() -> None:
    judge(GOOD, (b"a",))
    judge(GOOD, (b"a", b"c", b"b"))


@pytest.mark.parametrize(
    ("history", "final", "why"),
    [
        (GOOD, (b"b",), "no answered write is lost"),
        (GOOD, (b"a", b"b", b"b"), "no write is done twice"),
        ([*GOOD, read(b"b", at=4)], (b"a", b"b"), "reads show states of the history"),
        ([*GOOD, read(at=4)], (b"a",), "nobody reads the past"),
        ([*GOOD, read(b"a", b"d", at=4), wrote(b"d", 2, 6, 7)], (b"a", b"d"), "what clients saw is linearizable"),
    ],
)
def test_a_broken_promise_is_named(history: list[Operation], final: tuple[bytes, ...], why: str) -> None:
    with pytest.raises(Violation, match=why):
        judge(history, final)
