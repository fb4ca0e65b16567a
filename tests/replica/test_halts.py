"""From where to where writes are refused, and what copies execute anew once they are not."""

from tests.replica.parts import command

from outlive.replica.halts import Halts, Ruling
from outlive.replica.letters import letter
from outlive.replica.notes import FOR_EVER


def test_what_follows_is_refused_until_an_operator_has_writes_go_on() -> None:
    halts = Halts([letter(3, command(3), "ended"), letter(5, command(5), "differs", "body")])
    assert halts.in_force == Ruling(5, "differs", "body")
    assert (halts.next(1), halts.next(7)) == (5, 7)
    assert halts.end(9, 5) == 0, "nobody had executed it"
    assert (halts.of(8), halts.of(9), halts.next(9)) == (Ruling(5, "differs", "body"), None, FOR_EVER)
    assert halts.is_in_force_after(8, 5)
    assert not halts.is_in_force_after(9, 5)


def test_copies_begin_before_all_that_differed() -> None:
    halts = Halts([])
    halts.begin(10, Ruling(4, "differs", "body", 4))
    halts.begin(11, Ruling(4, "differs", "a field", 4))
    halts.begin(12, Ruling(6, "differs", "body", 6))
    assert halts.end(20, 4) == 4
    assert halts.is_over(4)
    assert halts.in_force == Ruling(6, "differs", "body", 4)
    assert halts.end(21, 6) == 4
    assert halts.in_force is None


def test_writes_are_refused_again_because_of_the_same_command() -> None:
    halts = Halts([])
    halts.begin(10, Ruling(4, "differs", "body", 4))
    halts.end(20, 4)
    assert halts.reinstate(20) == halts.in_force == halts.of(20) == Ruling(4, "differs", "body", 4)
    assert not halts.is_over(4)


def test_a_later_halt_because_of_the_same_command_is_widened_to_the_one_that_comes_back() -> None:
    halts = Halts([])
    halts.begin(10, Ruling(4, "differs", "body", 2))
    halts.end(20, 4)
    halts.begin(23, Ruling(4, "differs", "status", 4))
    halts.reinstate(20)
    assert halts.of(20) == halts.of(23) == Ruling(4, "differs", "status", 2)
    assert (halts.end(30, 4), halts.in_force) == (2, None)


def test_a_later_note_about_the_same_command_may_show_that_copies_parted_earlier() -> None:
    halts = Halts([])
    halts.begin(10, Ruling(7, "differs", "body", 7))
    halts.begin(11, Ruling(7, "differs", "their state", 4))
    assert halts.may_differ_at(5)
    assert (halts.of(10), halts.end(20, 7)) == (Ruling(7, "differs", "body", 4), 4)


def test_a_halt_that_ends_at_once_refuses_nothing() -> None:
    halts = Halts(())
    halts.begin(21, Ruling(7, "differs"))
    halts.end(21, 7)
    assert (halts.of(21), halts.next(8)) == (None, FOR_EVER)
    assert [at for at in range(18, 24) if halts.is_in_force_after(at, 7)] == [20]
