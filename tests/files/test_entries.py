import pytest
from tests.replica.parts import batch_of as requests
from tests.replica.parts import command

from outlive.errors import Broken
from outlive.files.entries import NOTHING, Entry, Lead, Name, Part, Update, batch_of, entries_of
from outlive.types import Batch, ReplicaId


def test_entries_come_back_in_their_order_though_a_leader_joined_them() -> None:
    made: list[Entry] = [
        Lead(ReplicaId(1), b"start", 0, "127.0.0.1:1"),
        Part(Name(1, 0), 1, b"one"),
        Update(Name(1, 0), NOTHING, b"two", 1),
    ]
    batches = [batch_of(entry) for entry in made]
    joined = Batch(sum(batch.size for batch in batches), b"".join(batch.payload for batch in batches))
    assert entries_of(joined) == made


def test_another_services_log_is_refused() -> None:
    with pytest.raises(Broken, match="something else than files"):
        entries_of(requests(command(1)))
