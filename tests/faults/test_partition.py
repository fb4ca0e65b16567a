"""Whoever executes a service by its files is cut off: until that heals it answers nobody, neither writes nor reads."""

import itertools
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from tests.e2e.harness import eventually
from tests.faults.network import Fault, Link, between
from tests.faults.partition import FilesLab, Witnesses, judge_account

pytestmark = pytest.mark.slow

Links = Callable[[Sequence[int], Sequence[int]], list[Link]]
CUTS: dict[str, Links] = {
    "cut off": between,
    "mute": lambda one, others: [*itertools.product(one, others)],
    "deaf": lambda one, others: [*itertools.product(others, one)],
}


@pytest.mark.parametrize("cut", CUTS)
def test_nothing_is_answered_by_who_is_cut_off(cut: str, tmp_path: Path) -> None:
    with closing(FilesLab(tmp_path)) as lab, lab.up(), Witnesses(lab) as load:
        load.wait_answers(*lab.numbers)
        with answers_nobody(lab, load, CUTS[cut]) as old:
            load.wait_answers(*lab.others(old))
        judge_account(lab, load)


def test_no_read_is_answered_by_who_is_cut_off_while_nothing_is_written(tmp_path: Path) -> None:
    """Then its files tell it nothing: it has to ask whether another executes."""
    with closing(FilesLab(tmp_path)) as lab, lab.up(), Witnesses(lab) as load:
        load.wait_answers(*lab.numbers)
        load.stop_writing()
        with answers_nobody(lab, load, between) as old:
            lab.executing(old)
            load.only_read = False
            load.wait_answers(*lab.others(old))
        judge_account(lab, load)


def test_answers_that_are_held_when_it_heals_are_right(tmp_path: Path) -> None:
    with closing(FilesLab(tmp_path)) as lab, lab.up(), Witnesses(lab) as load:
        load.wait_answers(*lab.numbers)
        with answers_nobody(lab, load, between) as old:
            highest = max(int(str(one.answer)) for number in lab.numbers for one in load.answered(number))
            eventually(lambda: lab.value_behind_gate(old) > highest, 10, "it has done what nobody may know yet")
        judge_account(lab, load)


@contextmanager
def answers_nobody(lab: FilesLab, load: Witnesses, links: Links) -> Iterator[int]:
    """Cut off whoever executes the service, for the length of a block that is told who it is."""
    old = lab.executing()
    lab.network.impose(Fault.DROP, links([old], lab.others(old)))
    since = time.monotonic()
    yield old
    healed = time.monotonic()
    lab.network.heal()
    load.wait_answers(*lab.numbers)
    assert [one for one in load.answered(old, since) if (one.returned or 0) < healed] == []
