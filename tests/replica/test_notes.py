"""The log read ahead: notes for the replicas, and who votes at which index."""

import pytest
from tests.replica.parts import ALONE, MemoryOrdering, batch_of, command, until

from outlive.replica.notes import MARK, Electorate, LogAhead, Note, Report, Resume, SetAside, note_command, note_of
from outlive.types import NO_BASE, NOOP, Index, Membership, ReplicaId, founding

NOTES: list[Note] = [
    Report(7, ReplicaId(2), b"d" * 16, "differs", {"body": b"x"}),
    Report(7, ReplicaId(2), b"", "ended"),
    SetAside(7),
    Resume(7),
]


class Reader:
    """A `LogAhead`, and what it told."""

    def __init__(self, ordering: MemoryOrdering) -> None:
        self.ahead = LogAhead(ordering)
        self.heard: list[tuple[Index, Note]] = []
        self.begun = 0
        self.ahead.on_begin = self.begin
        self.ahead.on_note = lambda index, note: self.heard.append((index, note))

    def begin(self) -> None:
        self.begun += 1
        self.heard = []


def noted(note: Note) -> bytes:
    return note_command(note, bytes(16), 3, 1234).body


@pytest.mark.parametrize("note", NOTES, ids=lambda note: type(note).__name__)
def test_a_note_travels_as_a_command_that_no_client_can_send(note: Note) -> None:
    carrier = note_command(note, b"i" * 16, 3, 1234)
    assert note_of(carrier) == note
    assert (carrier.request_id, carrier.stamp, carrier.time_ms) == (b"i" * 16, 3, 1234)
    assert note_of(command(1, body=MARK + carrier.body)) is None


async def test_each_note_is_told_with_its_index() -> None:
    ordering = MemoryOrdering()
    reader = Reader(ordering)
    reader.ahead.restart(0, 0, ALONE)
    notes = [note_command(note, bytes(16), 0, 0) for note in NOTES]
    ordering.deliver(
        batch_of(command(1), notes[0], notes[1]), NOOP, batch_of(command(4, body=MARK)), batch_of(notes[2])
    )
    ordering.deliver(batch_of(notes[3]))
    reader.ahead.look()
    await until(lambda: reader.ahead.caught_up)
    assert reader.heard == [*zip((2, 3, 5, 6), NOTES, strict=True)]
    assert reader.ahead.known == 6


async def test_what_was_read_is_not_read_again_unless_the_service_goes_back_further() -> None:
    ordering = MemoryOrdering()
    ordering.deliver(*(batch_of(note_command(SetAside(index), bytes(16), 0, 0)) for index in range(1, 7)))
    reader = Reader(ordering)
    for point, begun, first in ((2, 1, 3), (4, 1, 3), (6, 1, 3), (1, 2, 2), (3, 2, 2)):
        reader.ahead.restart(point, point, ALONE)
        await until(lambda: reader.ahead.caught_up)
        assert (reader.begun, [index for index, _ in reader.heard]) == (begun, [*range(first, 7)])


async def test_a_log_that_begins_later_is_read_once_a_snapshot_leads_there() -> None:
    ordering = MemoryOrdering()
    ordering.deliver(*(batch_of(command(number)) for number in range(1, 6)))
    reader = Reader(ordering)
    ordering.base = ordering.base_at(3)
    reader.ahead.restart(NO_BASE.slot, NO_BASE.index, ALONE)
    assert reader.ahead.known == 0
    reader.ahead.restart(3, 3, ALONE)
    await until(lambda: reader.ahead.caught_up)
    assert reader.ahead.known == 5


async def test_those_decide_who_vote_now() -> None:
    """Others may be gone for good."""
    three, four = Electorate((ReplicaId(1), ReplicaId(2), ReplicaId(3))), Electorate((ReplicaId(3), ReplicaId(4)))
    later = Membership(1, four.voters, (), (), ReplicaId(4))
    ordering = MemoryOrdering()
    ordering.heard = 2
    ordering.deliver(batch_of(command(1), command(2)), batch_of(command(3)), later.batch(), batch_of(command(4)))
    reader = Reader(ordering)
    reader.ahead.restart(1, 2, founding(dict.fromkeys(three.voters, "")))
    assert (reader.ahead.known, reader.ahead.electorate) == (3, three)
    ordering.heard = 4
    reader.ahead.look()
    assert (reader.ahead.known, reader.ahead.electorate) == (4, four)
    assert [reader.ahead.electorates_since(index) for index in range(2, 6)] == [[], [three, four], [four], []]


async def test_a_newcomer_learns_from_the_first_change_who_voted_before() -> None:
    """Else it would set a command aside that the others execute."""
    founders, came = (ReplicaId(1), ReplicaId(2), ReplicaId(3)), ReplicaId(4)
    change = Membership(1, founders, (came,), (), came, founders)
    note = note_command(SetAside(1), bytes(16), 0, 0)
    ordering = MemoryOrdering()
    ordering.heard = 2
    ordering.deliver(batch_of(command(1)), batch_of(note), change.batch(), batch_of(command(3)))
    reader = Reader(ordering)
    judged_by = []
    reader.ahead.on_note = lambda index, note: judged_by.append(reader.ahead.electorates_since(1))
    reader.ahead.restart(0, 0, founding({}))
    assert (reader.ahead.known, judged_by) == (0, [])
    ordering.heard = 4
    reader.ahead.look()
    assert (reader.ahead.known, judged_by) == (3, [[Electorate(founders)]])
    assert reader.ahead.electorates_since(1) == [Electorate(founders)] * 2


def test_who_voted_at_first_is_for_the_log_to_tell_once_that_has_changed() -> None:
    """Settings name who is there by now: a founder that was removed would be missing when old notes are judged."""
    founders = founding({ReplicaId(number): "" for number in (1, 2, 3)})
    assert founders.origin == founders
    assert Membership(1, (ReplicaId(2), ReplicaId(3)), (), (), ReplicaId(3), founders.voters).origin == founding({})


async def test_a_change_that_was_made_for_an_older_membership_is_void() -> None:
    founders, fewer = (ReplicaId(1), ReplicaId(2), ReplicaId(3)), (ReplicaId(1), ReplicaId(2))
    change, late = (Membership(1, voters, (), (), ReplicaId(3), founders) for voters in (fewer, fewer[1:]))
    ordering = MemoryOrdering()
    ordering.deliver(change.batch(), late.batch())
    reader = Reader(ordering)
    reader.ahead.restart(0, 0, founding(dict.fromkeys(founders, "")))
    await until(lambda: reader.ahead.caught_up)
    assert reader.ahead.electorate == Electorate(fewer)


def test_a_majority_is_more_than_half() -> None:
    assert [Electorate(tuple(map(ReplicaId, range(count)))).majority for count in range(1, 6)] == [1, 2, 2, 3, 3]


async def test_a_command_is_found_in_the_log_by_its_index() -> None:
    """An operator has to see an undecided one, which a copy may have executed long ago."""
    ordering = MemoryOrdering([batch_of(*map(command, numbers)) for numbers in ((1,), (2, 3), (), (4,), ())])
    ahead = LogAhead(ordering)
    ahead.restart(0, 0, ordering.membership)
    await until(lambda: ahead.caught_up)
    ordering.trim(ordering.base_at(1))
    assert [*map(ahead.command_at, range(1, 6))] == [None, command(2), command(3), command(4), None]
