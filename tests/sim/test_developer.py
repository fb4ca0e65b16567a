"""New versions and dead letters: each fault leads to the notes that it is there for, and nothing is lost."""

import pytest
from tests.sim.worlds import swarm

from outlive.replica.notes import Note, Resume, SetAside, Unrepeatable, note_of
from outlive.sim.kits import PAXOS
from outlive.sim.world import World
from outlive.wire import decode_batch


def notes_after(**rates: float) -> list[Note]:
    """Run a world without snapshots, so that each start replays all. Return the notes in its log."""
    world = World(swarm(**rates)._replace(checkpoint_commands=10_000), PAXOS)
    report = world.run()
    assert report.failure == ""
    assert all(report.hits.values())
    commands = (command for batch in world.judge.chosen.values() if batch.size for command in decode_batch(batch))
    return [note for note in map(note_of, commands) if note is not None]


def test_other_words_stop_writes_until_a_plain_drop() -> None:
    notes = notes_after(REWORDED=1 / 50)
    assert {note.undone for note in notes if isinstance(note, Unrepeatable)} == {False}
    assert {note.force for note in notes if isinstance(note, Resume)} == {False}


def test_a_version_that_refuses_an_acknowledged_write_is_taken_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("outlive.limits.LOADING_SECONDS_MAX", 1)
    monkeypatch.setattr("outlive.sim.service.STRICT_EVERY", 2)
    notes = notes_after(STRICTER=1 / 50)
    assert any(note.undone for note in notes if isinstance(note, Unrepeatable))
    assert any(note.force for note in notes if isinstance(note, Resume))


def test_a_write_that_ends_the_service_later_is_undone() -> None:
    assert any(isinstance(note, SetAside) for note in notes_after(ENDS_LATER=0.02))


def test_writes_that_failed_in_an_outage_stay_out_without_any_note() -> None:
    assert notes_after(OUTAGE=1 / 50, SERVICE_KILLED=1 / 100) == []
