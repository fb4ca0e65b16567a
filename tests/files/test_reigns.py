"""Who executes, and which changes count."""

import random
from pathlib import Path

import pytest
from tests.files.model import BREAKS, HARMLESS, Step, World
from tests.files.search import play, steps

from outlive.files.entries import NOTHING, Entry, Lead, Name, Part, Update
from outlive.files.reigns import Reign
from outlive.types import ReplicaId

SCHEDULES = Path(__file__).with_name("schedules.txt")
"""For each rule a schedule that breaks a promise if that rule is not kept, found by `python -m tests.files.search`."""
RUNS = 300
LEADER = Lead(ReplicaId(1), b"start", 0)


def schedules() -> dict[str, list[Step]]:
    found: dict[str, list[Step]] = {}
    for line in SCHEDULES.read_text().splitlines():
        if line.endswith(":"):
            steps_ = found[line[:-1]] = []
        else:
            event, number, *more = line.split()
            steps_.append((event, int(number), *(int(word) if word.isdecimal() else word for word in more)))
    return found


def test_while_all_rules_are_kept_nothing_breaks() -> None:
    draw = random.Random(1)
    for _ in range(RUNS):
        world = World()
        done, broke = play(world, steps(draw, world, draw.choice((150, 400, 1000))))
        assert not broke, done


def test_there_is_a_schedule_for_each_rule() -> None:
    assert schedules().keys() == BREAKS.keys() - HARMLESS


@pytest.mark.parametrize("rule", sorted(BREAKS.keys() - HARMLESS))
def test_without_each_rule_a_promise_is_broken(rule: str) -> None:
    schedule = schedules()[rule]
    assert play(World(rule), schedule)[1]
    assert not play(World(), schedule)[1]


def after(*entries: Entry) -> Reign:
    reign = Reign()
    for index, entry in enumerate(entries, 1):
        reign = reign.after(index, entry)
    return reign


def test_an_update_counts_with_all_its_parts_or_not_at_all() -> None:
    first, parts = Name(1, 0), [Part(Name(1, 0), number, b"") for number in (1, 2)]
    assert after(LEADER, parts[0], Update(first, NOTHING, b"", 2)).last == NOTHING
    assert after(LEADER, *parts, Update(first, NOTHING, b"", 2)).last == first
    assert after(LEADER, *parts, Update(first, NOTHING, b"", 0)).last == NOTHING


def test_what_comes_twice_counts_once() -> None:
    name = Name(1, 0)
    entries: list[Entry] = [Part(name, 1, b""), Part(name, 2, b""), Update(name, NOTHING, b"", 2)]
    once = after(LEADER, *entries)
    assert once.last == name
    for number, entry in enumerate(entries, 1):
        assert after(LEADER, *entries[:number], entry, *entries[number:]) == once
        assert after(LEADER, *entries, entry) == once, "also if it was long on its way"


def test_parts_of_a_leader_that_was_replaced_do_not_count() -> None:
    again = Lead(ReplicaId(2), b"other", 1)
    reign = after(LEADER, Part(Name(1, 0), 1, b""), again, Part(Name(1, 0), 2, b""))
    assert (reign.began, reign.parts) == (3, 0)
