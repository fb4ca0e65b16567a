"""Snapshots on disk: whole or not at all, verified before use, resumed by what is there, and bounded in number."""

import errno
import os
import random
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from tests.storage.made import CLUSTER, facts, made

from outlive import limits
from outlive.errors import IdentityRefused, Misbehaviour, StorageBroken
from outlive.storage.manifest import chunk_hash
from outlive.storage.snapshot_file import DAMAGED, NEW, PARTIAL, WHOLE
from outlive.storage.snapshots import SnapshotStore

STATE = random.Random(1).randbytes(200_000)
SLICES = [random.Random(number).randbytes(30_000) for number in range(5)]


@pytest.fixture
def store(tmp_path: Path) -> SnapshotStore:
    return SnapshotStore(tmp_path, CLUSTER)


def files(directory: Path, suffix: str) -> list[Path]:
    return sorted(directory.glob(f"*{suffix}"))


def flip(path: Path, place: int) -> None:
    data = bytearray(path.read_bytes())
    data[place] ^= 0x10
    path.write_bytes(data)


# --- writing and reading ---------------------------------------------------------------------------------------------


def test_what_was_written_is_read_again_also_by_another_process(store: SnapshotStore, tmp_path: Path) -> None:
    made(store, 7, STATE, SLICES)
    for again in (store, SnapshotStore(tmp_path, CLUSTER)):
        snapshot = again.newest_sound()
        assert snapshot is not None
        assert b"".join(snapshot.service()) == STATE
        assert b"".join(snapshot.sessions()) == b"".join(SLICES)
        assert (snapshot.slot, snapshot.service_size, snapshot.size) == (7, len(STATE), len(STATE) + 150_000)
        assert snapshot.manifest.facts == facts(7)


def test_of_two_at_one_slot_the_later_is_the_newest_also_after_a_restart(tmp_path: Path) -> None:
    """A new version that takes no write leaves its last snapshot beside that of the old one."""
    for number in range(12):  # the order in a directory goes by a hash of the name
        store = SnapshotStore(tmp_path / str(number), CLUSTER)
        for version in ("old", "new"):
            made(store, 7, b"%d" % number, version=version)
        for again in (store, SnapshotStore(tmp_path / str(number), CLUSTER)):
            assert [one.manifest.version for one in again.held] == ["new", "old"]


def test_a_directory_that_was_removed_is_made_again(tmp_path: Path) -> None:
    store = SnapshotStore(tmp_path / "snapshots", CLUSTER)
    made(store, 7, STATE)
    shutil.rmtree(tmp_path / "snapshots")
    made(store, 9, STATE)
    for again in (store, SnapshotStore(tmp_path / "snapshots", CLUSTER)):
        assert [one.slot for one in again.held] == [9]


def test_an_empty_service_has_a_snapshot_too(store: SnapshotStore) -> None:
    snapshot = made(store, 1, b"")
    snapshot.verify()
    assert list(snapshot.service()) == []


def test_equal_contents_have_an_equal_name(tmp_path: Path) -> None:
    stores = [SnapshotStore(tmp_path / name, CLUSTER) for name in "ab"]
    one, other = (made(store, 7, STATE, SLICES) for store in stores)
    assert one.path.name == other.path.name
    assert one.path.read_bytes() == other.path.read_bytes()


def test_slices_begin_chunks_of_their_own(store: SnapshotStore) -> None:
    before = made(store, 7, STATE, SLICES)
    after = made(store, 8, STATE[:100] + STATE, SLICES[1:])
    shared = set(before.places) & set(after.places)
    assert shared == {chunk.hash for chunk in before.manifest.sessions[1:]}


def test_a_state_past_the_bound_is_refused(store: SnapshotStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SNAPSHOT_BYTES_MAX", 100)
    writer = store.writer()
    writer.write(b"x" * 100)
    with pytest.raises(Misbehaviour, match="larger than 100 bytes"):
        writer.write(b"x")
    writer.abandon()


def test_what_was_abandoned_or_cut_short_by_death_leaves_nothing(store: SnapshotStore, tmp_path: Path) -> None:
    writer = store.writer()
    writer.write(STATE)
    writer.abandon()
    assert list(tmp_path.iterdir()) == []
    writer = store.writer()
    writer.write(STATE)
    assert len(files(tmp_path, NEW)) == 1
    assert SnapshotStore(tmp_path, CLUSTER).newest_sound() is None
    assert list(tmp_path.iterdir()) == []
    writer.abandon()


WRITES_FOR_EVER = """
import itertools, sys
from pathlib import Path
from tests.storage.made import CLUSTER, made
from outlive.storage.snapshots import SnapshotStore
store = SnapshotStore(Path(sys.argv[1]), CLUSTER)
for slot in itertools.count(1):
    made(store, slot, b"%d" % slot * 10_000)
    print(slot, flush=True)
"""


def test_a_killed_writer_leaves_whole_snapshots_only(tmp_path: Path) -> None:
    """Each was told of after it was durable; the kill falls wherever it falls."""
    for pause in range(5):
        command = (sys.executable, "-c", WRITES_FOR_EVER, str(tmp_path))
        root = Path(__file__).parents[2]
        with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=root, env={**os.environ, "PYTHONPATH": "."}) as one:
            assert one.stdout is not None
            told = 0
            for _ in range(3 + pause):
                told = int(one.stdout.readline())
            one.send_signal(signal.SIGKILL)
        store = SnapshotStore(tmp_path, CLUSTER)
        newest = store.newest_sound()
        assert newest is not None
        assert newest.slot >= told
        assert b"".join(newest.service()) == b"%d" % newest.slot * 10_000
        assert files(tmp_path, DAMAGED) == []


# --- damage ----------------------------------------------------------------------------------------------------------


def test_every_flipped_byte_is_found_before_use(store: SnapshotStore, tmp_path: Path) -> None:
    """None is silently wrong: the damaged snapshot is put aside, and the one before it is used."""
    older = made(store, 1, b"older" * 40)
    newer = made(store, 2, b"newer" * 40, [b"slice"])
    whole = newer.path.read_bytes()
    for place in range(len(whole)):
        newer.path.write_bytes(whole)
        flip(newer.path, place)
        found = SnapshotStore(tmp_path, CLUSTER).newest_sound()
        assert found is not None
        assert found.hash == older.hash, place
        assert [path.name for path in files(tmp_path, DAMAGED)] == [newer.name(DAMAGED)]
        files(tmp_path, DAMAGED)[0].rename(newer.path)


@pytest.mark.parametrize("length", [0, 10, 39, 40, 5000])
def test_a_snapshot_that_was_cut_is_set_aside(store: SnapshotStore, tmp_path: Path, length: int) -> None:
    os.truncate(made(store, 1, STATE[:6000]).path, length)
    again = SnapshotStore(tmp_path, CLUSTER)
    assert again.held == ()
    assert len(files(tmp_path, DAMAGED)) == 1


def test_a_snapshot_that_we_may_not_read_is_not_damaged(
    store: SnapshotStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A backup may have been put back with another owner. Root could read it all the same, hence the patch."""

    def refuse(*_: object) -> None:
        raise PermissionError(errno.EACCES, "Permission denied")

    only = made(store, 1, STATE[:6000])
    with monkeypatch.context() as patch:
        patch.setattr(Path, "open", refuse)
        assert store.newest_sound() is None
        with pytest.raises(StorageBroken, match=f"can't be read: Permission denied - {only.path}"):
            SnapshotStore(tmp_path, CLUSTER)
    assert store.held == (), "or it would cut short each replay from an earlier start"
    assert store.read_again()
    assert store.newest_sound() is only


def test_damage_at_the_very_end_is_found_by_a_store_that_holds_it(store: SnapshotStore) -> None:
    """A stand-in reads the manifest anew, and its failure would be held against the service."""
    flip(made(store, 1, STATE[:6000]).path, -1)
    assert store.newest_sound() is None


def failing_disk(*_: object) -> None:
    raise OSError(errno.EIO, "Input/output error")


def test_no_snapshot_is_lost_by_a_read_error_that_passes(
    store: SnapshotStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each was put aside in place of the one before. With the log cut, that lost answered writes."""
    older, newer = made(store, 1, STATE[:6000]), made(store, 2, STATE[:7000])
    with monkeypatch.context() as patch:
        patch.setattr(Path, "open", failing_disk)
        assert (store.newest_sound(), store.held, store.read_again()) == (None, (), False)
        with pytest.raises(StorageBroken, match="can't be read: Input/output error"):
            SnapshotStore(tmp_path, CLUSTER)
    assert store.has_failed(newer)
    assert store.read_again()
    assert store.held == (newer, older)
    assert len(SnapshotStore(tmp_path, CLUSTER).held) == 2


def test_one_that_was_not_read_escapes_neither_a_ban_nor_pruning(
    store: SnapshotStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.log_start = lambda: 1
    at_start, _, banned = (made(store, slot, STATE[:6000]) for slot in (1, 2, 3))
    with monkeypatch.context() as patch:
        patch.setattr(Path, "open", failing_disk)
        assert store.newest_sound() is None
    made(store, 0)
    assert len(files(tmp_path, WHOLE)) == 4, "an older one stands for none of them"
    store.ban(banned.index, banned.index)
    newest = made(store, 4)
    assert store.read_again()
    assert store.held[:2] == (newest, at_start)
    assert files(tmp_path, WHOLE)[1:] == [at_start.path, newest.path]


def test_those_that_are_put_aside_together_all_stay(store: SnapshotStore, tmp_path: Path) -> None:
    """It may be the memory or a cable that is damaged, and they may be all that is left of the state."""
    for snapshot in [made(store, slot, STATE[:6000]) for slot in (1, 2)]:
        flip(snapshot.path, 5)
    assert store.newest_sound() is None
    assert len(files(tmp_path, DAMAGED)) == 2


def test_damage_while_running_is_met_at_the_chunk_it_is_in(store: SnapshotStore, tmp_path: Path) -> None:
    snapshot = made(store, 1, STATE)
    first, second, *_ = snapshot.manifest.service
    flip(snapshot.path, first.length + 5)
    reading = snapshot.service()
    assert next(reading) == STATE[: first.length]
    with pytest.raises(StorageBroken, match=f"damaged after byte {first.length}"):
        next(reading)
    assert store.chunk(second.hash) is None
    assert store.held == ()
    assert len(files(tmp_path, DAMAGED)) == 1


def test_what_was_set_aside_is_never_used_again_and_only_one_is_kept(store: SnapshotStore, tmp_path: Path) -> None:
    for slot in (1, 2, 3):
        store.quarantine(made(store, slot), "a test")
    assert [path.name for path in tmp_path.iterdir()] == [
        f"{3:020d}-{path.stem[-16:]}{DAMAGED}" for path in files(tmp_path, DAMAGED)
    ]
    assert SnapshotStore(tmp_path, CLUSTER).held == ()


def test_what_is_set_aside_twice_is_still_there_to_look_at(store: SnapshotStore, tmp_path: Path) -> None:
    """A ban may come while a thread finds it damaged."""
    snapshot = made(store, 1)
    for why in ("damaged", "banned"):
        store.quarantine(snapshot, why)
    assert len(files(tmp_path, DAMAGED)) == 1


def test_a_snapshot_that_was_taken_away_counts_as_damaged(store: SnapshotStore) -> None:
    made(store, 1)
    made(store, 2).path.unlink()
    newest = store.newest_sound()
    assert newest is not None
    assert newest.slot == 1


# --- foreign and unreadable ------------------------------------------------------------------------------------------


def test_another_clusters_directory_is_refused(store: SnapshotStore, tmp_path: Path) -> None:
    made(store, 1)
    with pytest.raises(IdentityRefused, match="cluster 'test', not of 'other'"):
        SnapshotStore(tmp_path, "other")


# --- how many --------------------------------------------------------------------------------------------------------


def test_the_newest_two_are_kept(store: SnapshotStore, tmp_path: Path) -> None:
    for slot in (1, 2, 4, 3):
        made(store, slot)
    assert [snapshot.slot for snapshot in store.held] == [4, 3]
    assert len(files(tmp_path, WHOLE)) == 2


@pytest.mark.parametrize("tried_first", [False, True])
def test_of_two_where_the_log_starts_only_one_with_a_proof_is_trusted(store: SnapshotStore, tried_first: bool) -> None:
    """Peers take that for a proof, and the other one may be of a copy that has parted."""
    store.proven_slot, store.log_start = 0, lambda: 1
    first = made(store, 1, b"one")
    assert store.trusted is first
    second = made(store, 1, b"other")
    assert not store.trusted
    tried = first if tried_first else second
    store.prove(1, tried.hash)
    assert store.trusted is tried


def test_the_last_that_is_proven_is_kept_and_the_one_in_a_drill(store: SnapshotStore) -> None:
    """However many are taken during a drill, peers can still fetch the one that it has proven."""
    store.proven_slot, store.in_drill = 0, 2
    for slot in range(1, 6):
        made(store, slot)
    assert [snapshot.slot for snapshot in store.held] == [5, 4, 2]
    store.prove(2, store.held[2].hash)
    store.in_drill = 4
    for slot in range(6, 9):
        made(store, slot)
    assert [snapshot.slot for snapshot in store.held] == [8, 7, 4, 2]
    store.prove(4, store.held[2].hash)
    made(store, 9)
    assert [snapshot.slot for snapshot in store.held] == [9, 8, 4]


def test_a_proof_holds_for_one_snapshot_and_no_other_of_its_slot(store: SnapshotStore) -> None:
    store.proven_slot, store.log_start = 0, lambda: 4
    earlier, tried, own = made(store, 2), made(store, 4, b"tried"), made(store, 4, b"own")
    store.prove(4, tried.hash)
    store.ban(7, 9)
    assert [store.is_proven(one.hash) for one in (earlier, tried, own)] == [False, True, False]
    for slot in (10, 11, 12):
        store.prove(slot, made(store, slot).hash)
    assert tried in store.held


def test_the_one_where_the_log_starts_is_kept_when_a_restart_has_forgotten_what_is_proven(store: SnapshotStore) -> None:
    """All later ones are dropped if a drill finds that copies have parted, and an older one leads nowhere."""
    store.proven_slot, store.log_start = 0, lambda: 2
    for slot in range(1, 7):
        made(store, slot)
    assert [snapshot.slot for snapshot in store.held] == [6, 5, 2]


def test_one_in_doubt_is_used_when_there_is_nothing_else(store: SnapshotStore) -> None:
    older, newer = made(store, 1), made(store, 2)
    store.doubt(newer)
    assert (store.held, store.newest_sound()) == ((older,), older)
    store.doubt(older)
    assert (store.held, store.newest_sound()) == ((), None)
    assert store.reconsider()
    assert store.held == (newer, older)
    assert not store.reconsider()


def test_doubts_go_with_their_snapshots(store: SnapshotStore) -> None:
    store.doubt(made(store, 1))
    for slot in (2, 3):
        made(store, slot)
    assert store.doubted == frozenset()


def test_one_that_a_peer_fetches_is_kept_until_it_no_longer_asks(tmp_path: Path) -> None:
    now = [0.0]
    store = SnapshotStore(tmp_path, CLUSTER, lambda: now[0])
    first = made(store, 1)
    assert store.sealed(first.hash) == first.data
    for slot in (2, 3, 4):
        made(store, slot)
    assert [snapshot.slot for snapshot in store.held] == [4, 3, 1]
    now[0] += limits.SNAPSHOT_PIN_SECONDS - 1
    store.pin(first.hash)
    now[0] += limits.SNAPSHOT_PIN_SECONDS - 1
    made(store, 5)
    assert [snapshot.slot for snapshot in store.held] == [5, 4, 1]
    now[0] += 1
    made(store, 6)
    assert [snapshot.slot for snapshot in store.held] == [6, 5]


def test_peers_pin_no_more_than_a_few(store: SnapshotStore, tmp_path: Path) -> None:
    for slot in range(1, 9):
        store.pin(made(store, slot).hash)
    assert [snapshot.slot for snapshot in store.held] == [8, 7, 6, 5]
    assert len(files(tmp_path, WHOLE)) == 4


# --- fetching --------------------------------------------------------------------------------------------------------


@pytest.fixture
def source(tmp_path: Path) -> SnapshotStore:
    """Another replica's."""
    return SnapshotStore(tmp_path / "source", CLUSTER)


@pytest.fixture
def place(tmp_path: Path) -> Path:
    return tmp_path / "place"


def test_a_snapshot_is_put_together_from_its_chunks(source: SnapshotStore, place: Path) -> None:
    snapshot = made(source, 9, STATE + b"x" * 300_000, SLICES)
    store = SnapshotStore(place, CLUSTER)
    partial = store.begin(snapshot.data)
    assert partial.missing == set(snapshot.places)
    for hash_ in sorted(partial.missing):
        chunk = source.chunk(hash_)
        assert chunk is not None
        assert partial.put(chunk) == hash_
    assert store.held == ()
    fetched = store.finish(partial)
    assert fetched.path.read_bytes() == snapshot.path.read_bytes()
    assert store.newest_sound() is fetched
    assert files(place, PARTIAL) == []


def test_what_does_not_belong_to_it_is_not_written(source: SnapshotStore, place: Path) -> None:
    partial = SnapshotStore(place, CLUSTER).begin(made(source, 9, STATE).data)
    before = partial.path.read_bytes()
    hash_ = partial.put(b"something else")
    assert hash_ == chunk_hash(b"something else")
    assert hash_ not in partial.places
    assert partial.path.read_bytes() == before


@pytest.mark.parametrize("damage", [False, True])
def test_a_fetch_goes_on_where_it_was_after_a_restart(source: SnapshotStore, place: Path, damage: bool) -> None:
    """What is there is told by its hash, so a chunk that was only half written counts as missing."""
    snapshot = made(source, 9, STATE, SLICES)
    partial = SnapshotStore(place, CLUSTER).begin(snapshot.data)
    there = [chunk.hash for chunk in snapshot.manifest.chunks[:4]]
    for hash_ in there:
        partial.put(source.chunk(hash_) or b"")
    if damage:
        flip(partial.path, 5)
    again = SnapshotStore(place, CLUSTER).begin(snapshot.data)
    assert again.missing == set(snapshot.places) - set(there[damage:])


def test_a_chunk_is_there_once_it_is_in_all_its_places(source: SnapshotStore, place: Path) -> None:
    """A process may die between two of them."""
    snapshot = made(source, 9, bytes(2 * limits.SNAPSHOT_CHUNK_BYTES))
    (zeros,) = {chunk.hash for chunk in snapshot.manifest.service}
    partial = SnapshotStore(place, CLUSTER).begin(snapshot.data)
    partial.put(source.chunk(zeros) or b"")
    flip(partial.path, limits.SNAPSHOT_CHUNK_BYTES + 5)
    assert zeros in SnapshotStore(place, CLUSTER).begin(snapshot.data).missing


def test_what_other_snapshots_here_have_is_not_fetched(source: SnapshotStore, place: Path) -> None:
    """Not even under a newer manifest, after a restart: whole and partial ones give what they have."""
    store = SnapshotStore(place, CLUSTER)
    made(store, 5, STATE[:1000], SLICES[:2])
    old = made(source, 8, STATE, SLICES)
    partial = store.begin(old.data)
    partial.put(source.chunk(old.manifest.service[0].hash) or b"")
    new = made(source, 9, STATE[:150_000] + b"new", SLICES)
    again = SnapshotStore(place, CLUSTER).begin(new.data)
    known = {old.manifest.service[0].hash, *(chunk.hash for chunk in new.manifest.sessions[:2])}
    assert again.missing == set(new.places) - known
    assert [path.name for path in files(place, PARTIAL)] == [again.path.name]


@pytest.mark.parametrize(("whole_at", "left"), [(7, 1), (10, 0)])
def test_a_start_removes_a_partial_one_that_is_overtaken(
    source: SnapshotStore, place: Path, whole_at: int, left: int
) -> None:
    store = SnapshotStore(place, CLUSTER)
    store.begin(made(source, 8, STATE).data)
    made(store, whole_at)
    SnapshotStore(place, CLUSTER)
    assert len(files(place, PARTIAL)) == left


def test_a_damaged_neighbour_is_no_source(source: SnapshotStore, place: Path) -> None:
    store = SnapshotStore(place, CLUSTER)
    flip(made(store, 5, STATE).path, 5)
    snapshot = made(source, 9, STATE)
    assert store.begin(snapshot.data).missing >= {snapshot.manifest.service[0].hash}
    assert store.held == ()


def test_another_clusters_snapshot_is_not_begun(source: SnapshotStore, place: Path) -> None:
    snapshot = made(source, 9, cluster="other")
    with pytest.raises(StorageBroken, match="cluster 'other', not of 'test'"):
        SnapshotStore(place, CLUSTER).begin(snapshot.data)
    assert list(place.iterdir()) == []


def test_nonsense_in_the_place_of_a_partial_one_is_dropped(source: SnapshotStore, place: Path) -> None:
    store = SnapshotStore(place, CLUSTER)
    (place / f"nonsense{PARTIAL}").write_bytes(b"nonsense")
    store.begin(made(source, 9).data)
    assert len(files(place, PARTIAL)) == 1


def test_snapshots_of_copies_that_had_parted_are_used_no_more(store: SnapshotStore) -> None:
    for slot in (1, 2, 3):
        made(store, slot)
    store.ban(2, 2)
    assert [snapshot.index for snapshot in store.held] == [3]
