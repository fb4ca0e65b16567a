"""The data directory of a run: one holder, one cluster, one size."""

import fcntl
import os
from pathlib import Path

import msgspec
import pytest
from tests.ops.test_admission import is_to_be_rebuilt
from tests.storage.made import made
from tests.storage.spoiling import BALLOT, value

from outlive.consensus.core import Persist
from outlive.errors import IdentityRefused, Misuse, NetworkRefused, StorageBroken
from outlive.ops.admission import Admission
from outlive.ops.rundir import LOCK_NAME, RunDirectory, RunInfo
from outlive.ops.version import Stopped, Version
from outlive.storage import Identity
from outlive.storage.lmdb import LmdbStore
from outlive.storage.snapshots import SnapshotStore
from outlive.types import ReplicaId

INFO = RunInfo(os.getpid(), "c", "http://127.0.0.1:8000", "http://127.0.0.1:9000")


def test_a_second_run_is_refused_by_the_pid_of_the_first(tmp_path: Path) -> None:
    first, second = RunDirectory(tmp_path / "d"), RunDirectory(tmp_path / "d")
    first.claim()
    assert second.is_held()
    with pytest.raises(IdentityRefused, match=f"a run is going on there, pid {os.getpid()} - "):
        second.claim()
    first.release()
    assert not second.is_held()
    second.claim()
    second.release()


def test_a_run_that_is_refused_leaves_the_ballast(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    first, dropped = RunDirectory(tmp_path), list[Path]()
    first.claim()
    (tmp_path / "r1" / "data").mkdir(parents=True)
    monkeypatch.setattr("outlive.ops.rundir.drop_ballast", dropped.append)
    with pytest.raises(IdentityRefused):
        RunDirectory(tmp_path).claim()
    first.release()
    assert dropped == []


def test_a_damaged_log_leaves_no_half_of_a_copy(tmp_path: Path) -> None:
    directory = RunDirectory(tmp_path)
    cluster = directory.cluster(1, "sync", "paxos")
    data = directory.replica("r1") / "data"
    LmdbStore(data, Identity(cluster.cluster, ReplicaId(1), 1, cluster.consensus)).close()
    for file in data.rglob("*.mdb"):
        file.write_bytes(b"x" * file.stat().st_size)
    with pytest.raises(StorageBroken):
        directory.copy_logs(cluster, directory.stopped(cluster))
    assert not (tmp_path / "before-1").exists()


def test_a_command_that_looks_for_a_run_is_not_taken_for_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    directory = RunDirectory(tmp_path)
    with (tmp_path / LOCK_NAME).open("wb") as probe:
        fcntl.flock(probe, fcntl.LOCK_SH)
        monkeypatch.setattr("time.sleep", lambda _: probe.close())
        directory.claim()
    assert directory.is_held()
    directory.release()


def test_a_run_that_has_gone_back_to_an_earlier_version_is_named(tmp_path: Path) -> None:
    (tmp_path / "before-1").mkdir()
    earlier = RunDirectory(tmp_path / "before-2")
    earlier.claim()
    with pytest.raises(NetworkRefused, match=r"add --data-dir .*/before-2"):
        RunDirectory(tmp_path).living()
    earlier.release()


def test_a_living_run_can_be_found_and_a_stale_record_is_ignored(tmp_path: Path) -> None:
    directory, asking = RunDirectory(tmp_path), RunDirectory(tmp_path)
    with pytest.raises(NetworkRefused, match="no run is going on"):
        asking.living()
    directory.claim()
    with pytest.raises(NetworkRefused, match="only starting"):
        asking.living()
    directory.publish(INFO)
    assert asking.living() == INFO
    directory.release()
    directory.publish(INFO)
    with pytest.raises(NetworkRefused, match="no run is going on"):
        asking.living()


def test_a_durable_cluster_keeps_its_name_and_refuses_another_shape(tmp_path: Path) -> None:
    directory = RunDirectory(tmp_path)
    assert directory.replica_names() == []
    name = directory.cluster(3, "sync", "paxos")
    assert directory.cluster(3, "sync", "paxos") == name
    assert directory.replica_names() == ["r1", "r2", "r3"]
    for replicas, storage, consensus, what in (
        (5, "sync", "paxos", "3 replicas, not 5"),
        (3, "memory", "paxos", "storage sync, not memory"),
        (3, "sync", "raft", "consensus paxos, not raft"),
    ):
        with pytest.raises(IdentityRefused, match=f"made for {what} - .*or add --fresh"):
            directory.cluster(replicas, storage, consensus)


def test_members_come_and_go_on_record(tmp_path: Path) -> None:
    directory = RunDirectory(tmp_path)
    known = directory.cluster(3, "sync", "paxos")
    directory.remember(msgspec.structs.replace(known, members=[1, 3]))
    assert directory.replica_names() == ["r1", "r3"]
    for replicas in (2, 3):
        again = directory.cluster(replicas, "sync", "paxos")
        assert (again.cluster, again.founders, again.members) == (known.cluster, [1, 2, 3], [1, 3])
    with pytest.raises(IdentityRefused, match="made for 2 replicas"):
        directory.cluster(5, "sync", "paxos")


def test_a_run_in_memory_leaves_nothing_that_may_vote_again(tmp_path: Path) -> None:
    directory = RunDirectory(tmp_path)
    first = directory.cluster(2, "memory", "paxos")
    leftovers = [directory.replica(name) / place for name in directory.replica_names() for place in ("data", "app")]
    for path in leftovers:
        path.mkdir(parents=True)
    log = directory.replica("r1") / "log"
    log.touch()
    assert directory.cluster(3, "sync", "paxos").cluster != first.cluster
    assert not any(path.exists() for path in leftovers)
    assert log.exists()


def test_a_directory_is_refused_once_the_version_before_has_taken_writes(tmp_path: Path) -> None:
    def write(directory: RunDirectory, slot: int) -> Path:
        data = directory.replica("r1") / "data"
        store = LmdbStore(data, Identity(cluster.cluster, ReplicaId(1), 1, cluster.consensus))
        store.commit([Persist(1, BALLOT, [(slot, value(slot))], slot)])
        store.close()
        return data

    usual, before = RunDirectory(tmp_path), RunDirectory(tmp_path / "before-1")
    cluster = Admission(usual).admit(usual.cluster(1, "sync", "paxos"), Version(["one"], {}))
    made(SnapshotStore(write(usual, 1) / "snapshots", cluster.cluster), 1, cluster=cluster.cluster)
    cluster = Admission(usual).admit(cluster, Version(["two"], {}))
    before.claim()
    with pytest.raises(IdentityRefused, match="before-1 is running"):
        usual.refuse_if_left_behind(cluster)
    before.release()
    usual.refuse_if_left_behind(cluster)  # somebody only looked at it
    write(before, 2)
    with pytest.raises(IdentityRefused, match="before-1 has taken writes since the deploy"):
        usual.refuse_if_left_behind(cluster)
    (before.path / "cluster.json").write_text("damaged")
    with pytest.raises(IdentityRefused, match=r"can't be read \(damaged.* move that elsewhere"):
        usual.refuse_if_left_behind(cluster)
    before.remember(msgspec.structs.replace(cluster, left_at=1))
    before.path.rename(tmp_path / "moved")
    before.claim()  # it was run without a write, and a deploy there was undone too
    before.remember(msgspec.structs.replace(cluster, left_at=1))
    before.release()
    (tmp_path / "moved").rename(before.path / "before-1")
    with pytest.raises(IdentityRefused, match="before-1/before-1 has taken writes"):
        usual.refuse_if_left_behind(cluster)
    usual.refuse_if_left_behind(usual.cluster(1, "sync", "paxos", fresh=True))


def test_a_newcomer_is_not_believed_if_its_name_was_used_before(tmp_path: Path) -> None:
    directory = RunDirectory(tmp_path)
    (directory.replica("r4") / "app").mkdir(parents=True)
    for name in ("r4", "r5"):
        directory.vacate(name)
    assert [is_to_be_rebuilt(directory.replica(name)) for name in ("r4", "r5")] == [True, False]


@pytest.mark.parametrize(
    ("taken", "way"),
    [("http", "--snapshot http"), ("directory", "--state directory"), ("files", "--files DIRECTORY")],
)
def test_the_driver_is_missed_by_which_the_state_here_was_taken(tmp_path: Path, taken: str, way: str) -> None:
    directory = RunDirectory(tmp_path)
    cluster = directory.cluster(2, "sync", "paxos")
    directory.refuse_other_driver(cluster, "none")
    data = directory.replica("r2") / "data"
    store = LmdbStore(data, Identity(cluster.cluster, ReplicaId(2), 1, cluster.consensus))
    store.commit([Persist(1, BALLOT, [(slot, value(slot)) for slot in (1, 2)], 2)])
    store.close()
    made(SnapshotStore(data / "snapshots", cluster.cluster), 2, cluster=cluster.cluster, driver=taken)
    directory.refuse_other_driver(cluster, taken)
    directory.refuse_other_driver(cluster, "none")  # all of the log is there
    with pytest.raises(Misuse, match=f"taken by driver {taken} - .* - add {way},"):
        directory.refuse_other_driver(cluster, "command")
    with pytest.raises(Misuse, match=f"taken by driver {taken} - .* - add {way},"):
        directory.refuse_other_driver(cluster, "none", drops_log=True)
    Stopped(data, Identity(cluster.cluster, ReplicaId(2), 1, cluster.consensus)).drop_log()
    with pytest.raises(Misuse, match=f"taken by driver {taken} - .* - add {way},"):
        directory.refuse_other_driver(cluster, "none")
    directory.refuse_other_driver(cluster, taken)


def test_replicas_keep_to_the_directory_whose_files_they_have(tmp_path: Path) -> None:
    """Else the service would look for all that it has in the wrong place."""
    directory = RunDirectory(tmp_path)
    cluster = directory.keep_to_files(directory.cluster(3, "sync", "paxos"), "data")
    Admission(directory).admit(cluster, Version(["app"], {}))
    known = directory.cluster(3, "sync", "paxos")
    assert directory.keep_to_files(known, "data") == known
    with pytest.raises(Misuse, match=r"have the files of data, not of \. - .*add --files data, as before"):
        directory.keep_to_files(known, ".")


def test_settings_are_refused_by_which_a_write_would_be_executed_twice(tmp_path: Path) -> None:
    directory = RunDirectory(tmp_path)
    new = directory.cluster(1, "sync", "paxos")
    assert not directory.judge_settings(new, ["Host"], contract=False, keep_log=False)
    known = msgspec.structs.replace(new, contract=True, key_scope=["Host", "Cookie"])
    assert not directory.judge_settings(known, ["host", "cookie"], contract=True, keep_log=False)
    with pytest.raises(Misuse, match="add --state contract, as before"):
        directory.judge_settings(known, ["Host", "Cookie"], contract=False, keep_log=False)
    with pytest.raises(Misuse, match="a retry of an earlier request is executed again"):
        directory.judge_settings(known, ["Cookie", "Host"], contract=True, keep_log=False)
    assert "every write again" in directory.judge_settings(known, ["Host", "Cookie"], contract=False, keep_log=True)


def test_a_lost_record_drops_no_log(tmp_path: Path) -> None:
    directory = RunDirectory(tmp_path)
    directory.cluster(1, "sync", "paxos")
    data = directory.replica("r1") / "data"
    data.mkdir(parents=True)
    (tmp_path / "cluster.json").unlink()
    directory.cluster(1, "sync", "paxos")
    assert data.exists()


def test_a_damaged_record_is_not_replaced(tmp_path: Path) -> None:
    (tmp_path / "cluster.json").write_text('{"cluster": "c"')
    with pytest.raises(StorageBroken, match=r"damaged: .*cluster\.json"):
        RunDirectory(tmp_path).cluster(3, "sync", "paxos")


def test_a_place_that_cannot_be_written_is_a_disk_error(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(StorageBroken) as refused:
        RunDirectory(tmp_path / "file" / "d").claim()
    assert refused.value.exit_code == 4


@pytest.mark.parametrize(
    ("before", "now", "hint"), [("data", "", "add --files data"), ("", "data", "leave out --files")]
)
def test_a_run_keeps_to_its_way_to_replicate(before: str, now: str, hint: str, tmp_path: Path) -> None:
    directory = RunDirectory(tmp_path)
    Admission(directory).admit(
        directory.keep_to_files(directory.cluster(3, "sync", "paxos"), before), Version(["app"], {})
    )
    with pytest.raises(Misuse, match=hint):
        directory.keep_to_files(directory.cluster(3, "sync", "paxos"), now)
