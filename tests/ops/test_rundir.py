"""The data directory of a run: one holder, one cluster, one size."""

from __future__ import annotations

import os
from contextlib import closing
from pathlib import Path

import msgspec
import pytest
from tests.storage.made import made
from tests.storage.spoiling import BALLOT, value

from outlive.consensus.core import Persist
from outlive.errors import IdentityRefused, Misuse, NetworkRefused, StorageBroken
from outlive.ops.rundir import ClusterInfo, RunDirectory, RunInfo
from outlive.ops.version import Stopped, Version, go_by_log, go_by_snapshot
from outlive.replica.difference import Difference
from outlive.replica.misread import Misread
from outlive.replica.samples import ANSWER
from outlive.replica.wrong_mark import HALF_BUILT, WrongMark
from outlive.storage import Identity
from outlive.storage.lmdb import LmdbStore
from outlive.storage.snapshots import SnapshotStore
from outlive.types import Base, ReplicaId, Vote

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
        with pytest.raises(IdentityRefused, match=f"made for {what} - "):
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


def test_another_version_of_the_service_is_admitted_while_nothing_was_asked(tmp_path: Path) -> None:
    directory = RunDirectory(tmp_path)
    one, two = Version(["one"], {}), Version(["two"], {})
    cluster = directory.admit(directory.cluster(1, "sync", "paxos"), one)
    assert directory.known_cluster() == cluster
    place = directory.replica("r1") / "place"
    place.mkdir(parents=True)
    assert directory.admit(cluster, one) == cluster
    assert place.exists()
    cluster = directory.admit(cluster, two)
    assert not place.exists(), "it holds the files of the old one"

    store = LmdbStore(directory.replica("r1") / "data", Identity(cluster.cluster, ReplicaId(1), 1, cluster.consensus))
    store.commit([Persist(1, BALLOT, [(1, value(1))], 1)])
    store.close()
    with pytest.raises(IdentityRefused, match=r"last used with `two`, and what was asked since \(commands: 1\)"):
        directory.admit(cluster, one)
    assert directory.known_cluster() == cluster
    either = directory.admit(cluster, one, keep_log=True)
    assert either.versions == [one]
    with pytest.raises(IdentityRefused, match="last used with `one`"):
        directory.admit(either, two)  # nobody has said that it knows what the other one was asked
    directory.remember(cluster)
    data = directory.replica("r1") / "data"
    made(SnapshotStore(data / "snapshots", cluster.cluster), 1, cluster=cluster.cluster)
    assert directory.admit(cluster, one).versions == [one]
    assert directory.kept == tmp_path / "before-1"
    before = RunDirectory(directory.kept)
    assert before.known_cluster() == msgspec.structs.replace(cluster, left_at=1), "where the old one can go on"
    assert before.admit(cluster, two) == cluster
    directory.admit(cluster, one)
    assert directory.kept == tmp_path / "before-2", "what clients wrote to the old one since is not replaced"
    anew = directory.cluster(3, "sync", "raft", fresh=True)
    assert (anew.versions, len(anew.members)) == ([], 3)
    directory.admit(anew, one)


def test_a_directory_is_refused_once_the_version_before_has_taken_writes(tmp_path: Path) -> None:
    def write(directory: RunDirectory, slot: int) -> Path:
        data = directory.replica("r1") / "data"
        store = LmdbStore(data, Identity(cluster.cluster, ReplicaId(1), 1, cluster.consensus))
        store.commit([Persist(1, BALLOT, [(slot, value(slot))], slot)])
        store.close()
        return data

    usual, before = RunDirectory(tmp_path), RunDirectory(tmp_path / "before-1")
    cluster = usual.admit(usual.cluster(1, "sync", "paxos"), Version(["one"], {}))
    made(SnapshotStore(write(usual, 1) / "snapshots", cluster.cluster), 1, cluster=cluster.cluster)
    cluster = usual.admit(cluster, Version(["two"], {}))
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


def is_to_be_rebuilt(home: Path) -> bool:
    """Else a `contract` service with its index in a database server would be believed, without its files."""
    return WrongMark(home / "data" / "answers").at == HALF_BUILT


@pytest.mark.parametrize(("own", "restored"), [("app/db", ["r1", "r3"]), ("app", ["r1", "r2", "r3"])])
def test_a_deploy_takes_its_own_state_from_a_copy_that_has_parted(
    tmp_path: Path, own: str, restored: list[str]
) -> None:
    """A rollback believes only a copy whose files were kept."""
    directory = RunDirectory(tmp_path)
    cluster = directory.admit(directory.cluster(3, "sync", "paxos"), Version(["one"], {}))
    for number, state in zip((1, 2, 3), (b"[1]", b"[]", b"[1]"), strict=True):
        home = directory.replica(f"r{number}")
        store = LmdbStore(home / "data", Identity(cluster.cluster, ReplicaId(number), 1, cluster.consensus))
        store.commit([Persist(1, BALLOT, [(1, value(1))], 1)])
        store.close()
        made(SnapshotStore(home / "data" / "snapshots", cluster.cluster), 1, state, cluster=cluster.cluster)
        (home / own).mkdir(parents=True)
    directory.admit(cluster, Version(["two"], {}), contract=True)
    assert sorted(str(app.relative_to(tmp_path)) for app in tmp_path.rglob("app")) == [
        "before-1/r2/app",
        "r1/app",
        "r3/app",
    ]
    for place, rebuilt in ((tmp_path, ["r2"]), (tmp_path / "before-1", restored)):
        assert [name for name in ("r1", "r2", "r3") if is_to_be_rebuilt(place / name)] == rebuilt
    assert directory.warnings == [
        f"r2 differed from r1 in the state, and gets its state: check that; its own is in {tmp_path}/before-1/r2"
    ]


@pytest.mark.parametrize("written", [True, False])
def test_a_contract_copy_that_wrote_to_its_working_directory_loses_no_file(tmp_path: Path, written: bool) -> None:
    """Its export may lack something, and no drill would have found that."""
    directory = RunDirectory(tmp_path)
    cluster = directory.admit(directory.cluster(1, "sync", "paxos"), Version(["one"], {}), contract=True)
    home = directory.replica("r1")
    for each in (directory.project, home / "app", home / "place"):
        each.mkdir(parents=True)
    (home / "app" / "db").touch()
    if written:
        (home / "place" / "app.log").write_text("started")
    directory.admit(cluster, Version(["two"], {}), contract=True)
    assert is_to_be_rebuilt(home) == written
    files = sorted(str(path.relative_to(home)) for path in home.rglob("*") if path.is_file())
    assert files == (["data/answers/wrong", "state-1/app/db", "state-1/place/app.log"] if written else ["app/db"])
    assert not (home / "place").exists()
    assert len(directory.warnings) == written


def test_a_run_in_another_mode_leaves_no_index_without_its_files(tmp_path: Path) -> None:
    """It may be ended at once, for somebody has forgotten `--state contract`."""
    directory = RunDirectory(tmp_path)
    cluster = directory.admit(directory.cluster(1, "sync", "paxos"), Version(["one"], {}), contract=True)
    for name in ("app", "place"):
        (directory.replica("r1") / name).mkdir(parents=True)
    directory.admit(cluster, Version(["two"], {}), keep_log=True)
    assert [path.name for path in directory.replica("r1").iterdir()] == ["data"]
    assert is_to_be_rebuilt(directory.replica("r1"))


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
    directory.admit(cluster, Version(["app"], {}))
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
    directory.admit(directory.keep_to_files(directory.cluster(3, "sync", "paxos"), before), Version(["app"], {}))
    with pytest.raises(Misuse, match=hint):
        directory.keep_to_files(directory.cluster(3, "sync", "paxos"), now)


def with_a_snapshot(directory: RunDirectory, version: Version) -> ClusterInfo:
    """Return a cluster of one, at which that version has taken a write and a last snapshot."""
    cluster = directory.admit(directory.cluster(1, "sync", "raft"), version)
    (replica,) = directory.stopped(cluster)
    store = LmdbStore(*replica)
    store.commit([Persist(1, BALLOT, [(1, value(1))], 1)])
    store.close()
    snapshots = SnapshotStore(replica.directory / "snapshots", cluster.cluster)
    made(snapshots, 1, cluster=cluster.cluster, version=version.digest)
    return cluster


@pytest.mark.parametrize(("log_start", "kept"), [(0, [1]), (1, [1]), (2, [2, 1]), (3, [3, 1])])
def test_only_snapshots_that_the_log_can_stand_in_for_are_retired(
    tmp_path: Path, log_start: int, kept: list[int]
) -> None:
    directory, one = RunDirectory(tmp_path), Version(["one"], {})
    (replica,) = directory.stopped(cluster := with_a_snapshot(directory, one))
    with closing(LmdbStore(*replica)) as store:
        start = Base(log_start, log_start, BALLOT) if log_start else None
        store.commit([Persist(2, BALLOT, [(2, value(2)), (3, value(3))], 3, None, start)])
    snapshots = SnapshotStore(replica.directory / "snapshots", cluster.cluster)
    snapshots.proven_slot, snapshots.in_drill = 0, 1
    for slot in {max(log_start, 2), 3}:
        made(snapshots, slot, cluster=cluster.cluster, version="two")
    assert go_by_log([replica], "two") == (log_start < 3)
    assert [snapshot.slot for snapshot in replica.held()] == kept


@pytest.mark.parametrize("cut", [0, 2])
def test_all_replicas_go_by_the_log_from_one_place_whichever_version_took_their_snapshots(
    tmp_path: Path, cut: int
) -> None:
    directory = RunDirectory(tmp_path)
    replicas = directory.stopped(cluster := directory.cluster(2, "sync", "paxos"))
    for replica, start in zip(replicas, (0, cut), strict=True):
        with closing(LmdbStore(*replica)) as store:
            store.commit([Persist(1, BALLOT, [(slot, value(slot)) for slot in (1, 2, 3)], 3)])
            store.commit([Persist(2, BALLOT, (), 3, None, Base(start, start, BALLOT) if start else None)])
        snapshots = SnapshotStore(replica.directory / "snapshots", cluster.cluster)
        for slot in (2, 3):
            made(snapshots, slot, b"proven" if start else b"untried", cluster=cluster.cluster, version=str(slot))
    assert go_by_log(replicas)
    left = [(one.slot, *one.service()) for replica in replicas for one in replica.held()]
    assert left == ([(cut, b"proven")] * 2 if cut else [])
    assert not go_by_log(replicas)


def test_all_get_a_trusted_snapshot_and_keep_the_log_after_it(tmp_path: Path) -> None:
    """The second has not noted that the slot is chosen, and the third has never heard of it."""
    directory = RunDirectory(tmp_path)
    replicas = directory.stopped(cluster := directory.cluster(3, "sync", "raft"))
    for replica, (last, chosen) in zip(replicas, [(3, 3), (3, 1), (1, 1)], strict=True):
        snapshots = SnapshotStore(replica.directory.with_name("taken"), cluster.cluster)
        ballot = made(snapshots, min(chosen, 2), cluster=cluster.cluster).manifest.facts.base.ballot
        votes = [(slot, Vote(ballot, value(slot).batch)) for slot in range(1, last + 1)]
        with closing(LmdbStore(*replica)) as store:
            store.commit([Persist(1, ballot, votes, chosen)])
        replica.directory.with_name("taken").rename(replica.directory / "snapshots")
    go_by_snapshot(replicas, ())
    assert [[one.slot for one in replica.held()] for replica in replicas] == [[2]] * 3
    assert [(replica.log_start(), replica.last_request()) for replica in replicas] == [(2, 3), (2, 3), (0, 1)]


@pytest.mark.parametrize("mended", [False, True])
def test_no_deploy_rests_on_a_snapshot_that_is_known_to_leave_state_out(tmp_path: Path, mended: bool) -> None:
    """A mended version may have been killed before it took one of its own."""
    directory, one, two = RunDirectory(tmp_path), Version(["one"], {}), Version(["two"], {})
    cluster = with_a_snapshot(directory, one)
    directory.stopped(cluster)[0].misread(one.digest, ()).learn(Misread(one.digest, Difference("GET /a", ANSWER, "")))
    if mended:
        cluster = directory.admit(cluster, Version(["mended"], {}), keep_log=True)
    way_out = "run it once more" if mended else "first mend only the export or the restore .* --keep-log"
    with pytest.raises(IdentityRefused, match=rf"leave state out: .* changes GET /a, its answer .* {way_out}"):
        directory.admit(cluster, two)
    assert directory.admit(cluster, two, ignored=["GET /a"]).versions == [two]


def test_a_deploy_leaves_no_other_snapshot_to_fall_back_on(tmp_path: Path) -> None:
    """The second version has mended the export, and taken no write. So both snapshots are of the same slot."""
    directory, two = RunDirectory(tmp_path), Version(["two"], {})
    cluster = directory.admit(with_a_snapshot(directory, Version(["one"], {})), two, keep_log=True)
    (replica,) = directory.stopped(cluster)
    snapshots = SnapshotStore(replica.directory / "snapshots", cluster.cluster)
    mended = made(snapshots, 1, b"all of the state", cluster=cluster.cluster, version=two.digest)
    directory.admit(cluster, Version(["three"], {}))
    assert [snapshot.hash for snapshot in replica.held()] == [mended.hash]


def test_no_deploy_hands_on_a_lacking_snapshot_because_the_first_replica_has_a_mended_one(tmp_path: Path) -> None:
    directory, mended = RunDirectory(tmp_path), Version(["mended"], {})
    cluster = directory.admit(directory.cluster(3, "sync", "raft"), mended)
    for replica, version in zip(directory.stopped(cluster), (mended.digest, "lacking", "lacking"), strict=True):
        with closing(LmdbStore(*replica)) as store:
            store.commit([Persist(1, BALLOT, [(1, value(1))], 1)])
        snapshots = SnapshotStore(replica.directory / "snapshots", cluster.cluster)
        made(snapshots, 1, cluster=cluster.cluster, version=version)
        replica.misread("lacking", ()).learn(Misread("lacking", Difference("GET /a", ANSWER, "")))
    with pytest.raises(IdentityRefused, match="leave state out"):
        directory.admit(cluster, Version(["next"], {}))


@pytest.mark.parametrize("keep_log", [False, True])
def test_a_deploy_whose_restore_failed_is_undone_by_running_the_version_before(tmp_path: Path, keep_log: bool) -> None:
    """Not while the log is there: going back would drop it, and the snapshot may be what is wrong."""
    directory, one, two = RunDirectory(tmp_path), Version(["one"], {}), Version(["two"], {})
    deployed = directory.admit(with_a_snapshot(directory, one), two, keep_log=keep_log)
    failed = msgspec.structs.replace(deployed, snapshots_doubted=True)
    for refused in (Version(["three"], {}), *([one] if keep_log else [])):
        with pytest.raises(IdentityRefused, match="the snapshots have failed a restore or a drill"):
            directory.admit(failed, refused)
    assert directory.admit(failed, one, keep_log=keep_log).versions == [one]


def test_a_rollback_that_misses_a_file_is_told_which(tmp_path: Path) -> None:
    directory, files = RunDirectory(tmp_path), {"app.js": "good", "package.json": "old"}
    cluster = with_a_snapshot(directory, Version(["node"], files))
    deployed = directory.admit(cluster, Version(["node"], {"app.js": "bad", "package.json": "new"}))
    failed = msgspec.structs.replace(deployed, snapshots_doubted=True)
    with pytest.raises(IdentityRefused, match=r"nor is this a rollback: package\.json changed since the version that"):
        directory.admit(failed, Version(["node"], files | {"package.json": "new"}))


def test_a_rollback_with_another_command_is_told_whose_command_it_needs(tmp_path: Path) -> None:
    directory = RunDirectory(tmp_path)
    deployed = directory.admit(with_a_snapshot(directory, Version(["one"], {})), Version(["two"], {}))
    failed = msgspec.structs.replace(deployed, snapshots_doubted=True)
    with pytest.raises(IdentityRefused, match=r"used with `two`.* rollback: the version that took them ran with `one`"):
        directory.admit(failed, Version(["three"], {}))


@pytest.mark.parametrize("keep_log", [False, True])
def test_a_service_is_restored_if_another_version_has_run_since_the_snapshot(tmp_path: Path, keep_log: bool) -> None:
    """That one may have migrated it, and died before it was ready."""
    directory, one, two = RunDirectory(tmp_path), Version(["one"], {}), Version(["two"], {})
    cluster, own = with_a_snapshot(directory, one), directory.replica("r1") / "app"
    own.mkdir()
    cluster = directory.admit(cluster, two, contract=True)
    assert own.exists()
    directory.admit(cluster, one, keep_log=keep_log, contract=True)
    assert not own.exists()
    assert is_to_be_rebuilt(own.parent)
    assert (tmp_path / "before-2" / "r1" / "app").exists()


@pytest.mark.parametrize("served", [False, True])
def test_a_version_that_comes_back_is_told_where_its_own_state_is(tmp_path: Path, served: bool) -> None:
    """The one in between may have lost all of it, and its snapshot stands for the log."""
    directory, one, two = RunDirectory(tmp_path), Version(["one"], {}), Version(["two"], {})
    cluster = directory.admit(with_a_snapshot(directory, one), two)
    assert not directory.warnings
    if served:
        (replica,) = directory.stopped(cluster)
        with closing(LmdbStore(*replica)) as store:
            store.commit([Persist(1, BALLOT, [(2, value(2))], 2)])
        made(
            SnapshotStore(replica.directory / "snapshots", cluster.cluster),
            2,
            cluster=cluster.cluster,
            version=two.digest,
        )
    directory.admit(cluster, one)
    assert [line.rpartition(" ")[2] for line in directory.warnings] == [str(tmp_path / "before-1")] * served


@pytest.mark.parametrize(("third", "named"), [("three", "before-1"), ("one", None)])
def test_the_way_back_leads_past_a_version_that_never_came_up(tmp_path: Path, third: str, named: str | None) -> None:
    directory = RunDirectory(tmp_path)
    cluster = directory.admit(with_a_snapshot(directory, Version(["one"], {})), Version(["two"], {}))
    assert not directory.kept_earlier
    directory.admit(cluster, Version([third], {}))
    assert (directory.kept, directory.kept_earlier) == (tmp_path / "before-2", named and tmp_path / named)
    assert directory.is_rollback == (third == "one")


def test_a_rollback_that_is_refused_is_told_of_its_own_ways_out(tmp_path: Path) -> None:
    """A version whose writes were refused takes no last snapshot."""
    directory, one = RunDirectory(tmp_path), Version(["one"], {})
    cluster = directory.admit(with_a_snapshot(directory, one), Version(["two"], {}))
    with closing(LmdbStore(*directory.stopped(cluster)[0])) as store:
        store.commit([Persist(1, BALLOT, [(2, value(2))], 2)])
    with pytest.raises(IdentityRefused, match=r"this is a rollback: .* --keep-log .*before-1, which lacks"):
        directory.admit(cluster, one)
    with pytest.raises(IdentityRefused, match="have the old version take a last snapshot"):
        directory.admit(cluster, Version(["three"], {}))


def test_a_deploy_that_one_replica_holds_up_names_it_and_the_way_out(tmp_path: Path) -> None:
    """A replica that has lost its disk never takes a last snapshot, however often the old version is run."""
    directory = RunDirectory(tmp_path)
    cluster = directory.admit(directory.cluster(2, "sync", "raft"), Version(["one"], {}))
    first, _ = directory.stopped(cluster)
    with closing(LmdbStore(*first)) as store:
        store.commit([Persist(1, BALLOT, [(1, value(1))], 1)])
    made(SnapshotStore(first.directory / "snapshots", cluster.cluster), 1, cluster=cluster.cluster)
    with pytest.raises(IdentityRefused, match=r"no sound last snapshot at r2.*`outlive members replace r2`"):
        directory.admit(cluster, Version(["two"], {}))


def test_the_way_back_is_on_the_disk_before_the_log_is_dropped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    directory, synced, unsynced = RunDirectory(tmp_path), set[Path](), list[set[Path]]()
    cluster, kept = with_a_snapshot(directory, Version(["one"], {})), tmp_path / "before-1"
    monkeypatch.setattr(
        os, "fsync", lambda fd: synced.add(Path(os.readlink(f"/proc/self/fd/{fd}").removesuffix(".new")))
    )
    monkeypatch.setattr(Stopped, "drop_log", lambda _: unsynced.append({tmp_path, kept, *kept.rglob("*")} - synced))
    directory.admit(cluster, Version(["two"], {}))
    assert unsynced == [set()]


@pytest.mark.parametrize("keep_log", [False, True])
def test_before_the_first_write_another_version_starts_as_a_newcomer_would(tmp_path: Path, keep_log: bool) -> None:
    directory = RunDirectory(tmp_path)
    cluster = directory.admit(directory.cluster(1, "sync", "paxos"), Version(["one"], {}))
    (replica,) = directory.stopped(cluster)
    LmdbStore(*replica).close()
    made(SnapshotStore(replica.directory / "snapshots", cluster.cluster), 0, b"seed", cluster=cluster.cluster)
    (tmp_path / "r1" / "app" / "seed").mkdir(parents=True)
    directory.admit(cluster, Version(["two"], {}), keep_log=keep_log, contract=True)
    assert not replica.held()
    assert [*tmp_path.glob("r1/**/seed")] == [tmp_path / "r1" / "state-1" / "app" / "seed"]
    assert "is in snapshots.unused and state-1" in directory.warnings[0]
