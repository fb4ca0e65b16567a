"""Shipped code, altered while a world runs: bounds that a short run comes to, and planted bugs."""

import contextlib
from collections.abc import Iterator, Mapping
from typing import Any


@contextlib.contextmanager
def altered(place: Any, values: Mapping[str, Any]) -> Iterator[None]:
    """Let attributes of a module or class have other values."""
    before = {name: getattr(place, name) for name in values}
    try:
        for name, value in values.items():
            setattr(place, name, value)
        yield
    finally:
        for name, value in before.items():
            setattr(place, name, value)
