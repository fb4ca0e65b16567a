"""Judges what clients saw of the service's list. The checker has the last word, but these say sooner what is wrong."""

from collections.abc import Iterator, Sequence

from outlive.sim.checker import UNSEEN, Append, Log, Operation, ReadEntries, check
from outlive.sim.violation import require


def judge(history: Sequence[Operation], final: tuple[bytes, ...]) -> None:
    """Judge a history, given what the list holds when all is done."""
    require(len(set(final)) == len(final), "no write is done twice", final)
    for one in history:
        if isinstance(one.answer, tuple):
            require(final[: len(one.answer)] == one.answer, "reads show states of the history", one, "of", final)
        elif isinstance(one.action, Append) and isinstance(one.answer, int):
            kept = final[one.answer - 1 : one.answer] == (one.action.entry,)
            require(kept, "no answered write is lost", one, "of", final)
    for shown, one in _shown_before(history):
        require(_reach(one) >= shown, "nobody reads the past", one, "after", shown, "entries were seen")
    log = Log()
    end = max(one.returned or one.called for one in history)
    history = [*history, Operation(0, "list", ReadEntries(), final, end, end)]
    verdict = check(log.located([*with_effect(history)]), log)
    require(verdict.linearizable, "what clients saw is linearizable", verdict.reason)


def _reach(one: Operation) -> int:
    """Return how many entries an answer tells of."""
    return len(one.answer) if isinstance(one.answer, tuple) else one.answer if isinstance(one.answer, int) else 0


def _shown_before(history: Sequence[Operation]) -> Iterator[tuple[int, Operation]]:
    """Yield each answered operation with the most that had been shown to anybody when it was called."""
    answered = [one for one in history if one.returned is not None and one.answer is not UNSEEN]
    returns = sorted((one.returned or 0, _reach(one)) for one in answered)
    shown = at = 0
    for one in sorted(answered, key=lambda one: one.called):
        while returns[at][0] < one.called:
            shown = max(shown, returns[at][1])
            at += 1
        yield shown, one


def with_effect(history: Sequence[Operation]) -> Iterator[Operation]:
    """Yield all but writes of unknown outcome that nobody has ever seen, not even who has read last: there are many."""
    seen = {entry for one in history if isinstance(one.answer, tuple) for entry in one.answer}
    for one in history:
        if one.returned is not None or (isinstance(one.action, Append) and one.action.entry in seen):
            yield one
