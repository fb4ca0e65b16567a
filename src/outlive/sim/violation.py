"""How a broken invariant is told."""


class Violation(Exception):
    """An invariant does not hold. No error of the house, so that no part of a replica takes it for its own."""

    def __init__(self, invariant: str, detail: str) -> None:
        super().__init__(f"{invariant}: {detail}")
        self.invariant = invariant


def require(condition: bool, invariant: str, *detail: object) -> None:
    """Raise `Violation` unless `condition` holds. Only then is `detail` put into words: this runs at every message."""
    if not condition:
        raise Violation(invariant, " ".join(map(str, detail)))
