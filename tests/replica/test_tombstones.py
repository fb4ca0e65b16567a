"""Tombstones of keys: the last so many, at a few bytes each, forgotten at the same place by every replica."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from outlive import limits
from outlive.replica import tombstones
from outlive.replica.tombstones import ID_BYTES, Tombstones


def name(number: int) -> bytes:
    """Return an id that could also be found across two others."""
    return number.to_bytes(ID_BYTES, "big")


@pytest.fixture(autouse=True)
def few(monkeypatch: pytest.MonkeyPatch) -> None:
    """Remember 40 ids, in blocks of 8, and search them in two buckets."""
    monkeypatch.setattr(tombstones, "BUCKETS", 2)
    monkeypatch.setattr(limits, "KEYS_REMEMBERED", 40)
    monkeypatch.setattr(limits, "SESSION_SLICE", 8)


def test_the_last_ids_are_remembered_and_the_oldest_forgotten() -> None:
    graves = Tombstones()
    for number in range(1000):
        assert name(number) not in graves
        graves.add(name(number))
        assert all(name(recent) in graves for recent in range(max(0, number - 39), number + 1))
        assert not any(name(old) in graves for old in range(number - 47))


@settings(deadline=None)
@given(st.integers(0, 200), st.integers(0, 100))
def test_what_was_loaded_forgets_at_the_same_place(before: int, after: int) -> None:
    first = Tombstones()
    for number in range(before):
        first.add(name(number))
    second = Tombstones(first.blocks())
    for number in range(before, before + after):
        first.add(name(number))
        second.add(name(number))
    assert first.blocks() == second.blocks()
    remembered = [number for number in range(before + after) if name(number) in first]
    assert remembered == [number for number in range(before + after) if name(number) in second]


def test_what_was_told_of_stays_as_it_was() -> None:
    graves = Tombstones()
    for number in range(20):
        graves.add(name(number))
    told = graves.blocks()
    graves.add(name(20))
    assert b"".join(told) == b"".join(map(name, range(20)))
