"""Which version of a service may take over the data of a run, and what becomes of that data."""

import os
from contextlib import closing
from pathlib import Path

import msgspec
import pytest
from tests.storage.made import made
from tests.storage.spoiling import BALLOT, value

from outlive.consensus.core import Persist
from outlive.errors import IdentityRefused
from outlive.ops.admission import Admission
from outlive.ops.rundir import ClusterInfo, RunDirectory
from outlive.ops.version import Stopped, Version, go_by_log, go_by_snapshot
from outlive.replica.difference import Difference
from outlive.replica.misread import Misread
from outlive.replica.samples import ANSWER
from outlive.replica.wrong_mark import HALF_BUILT, WrongMark
from outlive.storage import Identity
from outlive.storage.lmdb import LmdbStore
from outlive.storage.snapshots import SnapshotStore
from outlive.types import Base, ReplicaId, Vote


def test_another_version_of_the_service_is_admitted_while_nothing_was_asked(tmp_path: Path) -> None:
    directory = RunDirectory(tmp_path)
    admission = Admission(directory)
    one, two = Version(["one"], {}), Version(["two"], {})
    cluster = admission.admit(directory.cluster(1, "sync", "paxos"), one)
    assert directory.known_cluster() == cluster
    place = directory.replica("r1") / "place"
    place.mkdir(parents=True)
    assert admission.admit(cluster, one) == cluster
    assert place.exists()
    cluster = admission.admit(cluster, two)
    assert not place.exists(), "it holds the files of the old one"

    store = LmdbStore(directory.replica("r1") / "data", Identity(cluster.cluster, ReplicaId(1), 1, cluster.consensus))
    store.commit([Persist(1, BALLOT, [(1, value(1))], 1)])
    store.close()
    with pytest.raises(IdentityRefused, match=r"last used with `two`, and what was asked since \(commands: 1\)"):
        admission.admit(cluster, one)
    assert directory.known_cluster() == cluster
    either = admission.admit(cluster, one, keep_log=True)
    assert either.versions == [one]
    with pytest.raises(IdentityRefused, match="last used with `one`"):
        admission.admit(either, two)  # nobody has said that it knows what the other one was asked
    directory.remember(cluster)
    data = directory.replica("r1") / "data"
    made(SnapshotStore(data / "snapshots", cluster.cluster), 1, cluster=cluster.cluster)
    assert admission.admit(cluster, one).versions == [one]
    assert admission.kept == tmp_path / "before-1"
    before = RunDirectory(admission.kept)
    assert before.known_cluster() == msgspec.structs.replace(cluster, left_at=1), "where the old one can go on"
    assert Admission(before).admit(cluster, two) == cluster
    admission.admit(cluster, one)
    assert admission.kept == tmp_path / "before-2", "what clients wrote to the old one since is not replaced"
    anew = directory.cluster(3, "sync", "raft", fresh=True)
    assert (anew.versions, len(anew.members)) == ([], 3)
    admission.admit(anew, one)


def is_to_be_rebuilt(home: Path) -> bool:
    """Else a `contract` service with its index in a database server would be believed, without its files."""
    return WrongMark(home / "data" / "answers").at == HALF_BUILT


@pytest.mark.parametrize(("own", "restored"), [("app/db", ["r1", "r3"]), ("app", ["r1", "r2", "r3"])])
def test_a_deploy_takes_its_own_state_from_a_copy_that_has_parted(
    tmp_path: Path, own: str, restored: list[str]
) -> None:
    """A rollback believes only a copy whose files were kept."""
    directory = RunDirectory(tmp_path)
    admission = Admission(directory)
    cluster = admission.admit(directory.cluster(3, "sync", "paxos"), Version(["one"], {}))
    for number, state in zip((1, 2, 3), (b"[1]", b"[]", b"[1]"), strict=True):
        home = directory.replica(f"r{number}")
        store = LmdbStore(home / "data", Identity(cluster.cluster, ReplicaId(number), 1, cluster.consensus))
        store.commit([Persist(1, BALLOT, [(1, value(1))], 1)])
        store.close()
        made(SnapshotStore(home / "data" / "snapshots", cluster.cluster), 1, state, cluster=cluster.cluster)
        (home / own).mkdir(parents=True)
    admission.admit(cluster, Version(["two"], {}), contract=True)
    assert sorted(str(app.relative_to(tmp_path)) for app in tmp_path.rglob("app")) == [
        "before-1/r2/app",
        "r1/app",
        "r3/app",
    ]
    for place, rebuilt in ((tmp_path, ["r2"]), (tmp_path / "before-1", restored)):
        assert [name for name in ("r1", "r2", "r3") if is_to_be_rebuilt(place / name)] == rebuilt
    assert admission.warnings == [
        f"r2 differed from r1 in the state, and gets its state: check that; its own is in {tmp_path}/before-1/r2"
    ]


@pytest.mark.parametrize("written", [True, False])
def test_a_contract_copy_that_wrote_to_its_working_directory_loses_no_file(tmp_path: Path, written: bool) -> None:
    """Its export may lack something, and no drill would have found that."""
    directory = RunDirectory(tmp_path)
    admission = Admission(directory)
    cluster = admission.admit(directory.cluster(1, "sync", "paxos"), Version(["one"], {}), contract=True)
    home = directory.replica("r1")
    for each in (directory.project, home / "app", home / "place"):
        each.mkdir(parents=True)
    (home / "app" / "db").touch()
    if written:
        (home / "place" / "app.log").write_text("started")
    admission.admit(cluster, Version(["two"], {}), contract=True)
    assert is_to_be_rebuilt(home) == written
    files = sorted(str(path.relative_to(home)) for path in home.rglob("*") if path.is_file())
    assert files == (["data/answers/wrong", "state-1/app/db", "state-1/place/app.log"] if written else ["app/db"])
    assert not (home / "place").exists()
    assert len(admission.warnings) == written


def test_a_run_in_another_mode_leaves_no_index_without_its_files(tmp_path: Path) -> None:
    """It may be ended at once, for somebody has forgotten `--state contract`."""
    directory = RunDirectory(tmp_path)
    cluster = Admission(directory).admit(directory.cluster(1, "sync", "paxos"), Version(["one"], {}), contract=True)
    for name in ("app", "place"):
        (directory.replica("r1") / name).mkdir(parents=True)
    Admission(directory).admit(cluster, Version(["two"], {}), keep_log=True)
    assert [path.name for path in directory.replica("r1").iterdir()] == ["data"]
    assert is_to_be_rebuilt(directory.replica("r1"))


def with_a_snapshot(directory: RunDirectory, version: Version) -> ClusterInfo:
    """Return a cluster of one, at which that version has taken a write and a last snapshot."""
    cluster = Admission(directory).admit(directory.cluster(1, "sync", "raft"), version)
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
        cluster = Admission(directory).admit(cluster, Version(["mended"], {}), keep_log=True)
    way_out = "run it once more" if mended else "first mend only the export or the restore .* --keep-log"
    with pytest.raises(IdentityRefused, match=rf"leave state out: .* changes GET /a, its answer .* {way_out}"):
        Admission(directory).admit(cluster, two)
    assert Admission(directory).admit(cluster, two, ignored=["GET /a"]).versions == [two]


def test_a_deploy_leaves_no_other_snapshot_to_fall_back_on(tmp_path: Path) -> None:
    """The second version has mended the export, and taken no write. So both snapshots are of the same slot."""
    directory, two = RunDirectory(tmp_path), Version(["two"], {})
    cluster = Admission(directory).admit(with_a_snapshot(directory, Version(["one"], {})), two, keep_log=True)
    (replica,) = directory.stopped(cluster)
    snapshots = SnapshotStore(replica.directory / "snapshots", cluster.cluster)
    mended = made(snapshots, 1, b"all of the state", cluster=cluster.cluster, version=two.digest)
    Admission(directory).admit(cluster, Version(["three"], {}))
    assert [snapshot.hash for snapshot in replica.held()] == [mended.hash]


def test_no_deploy_hands_on_a_lacking_snapshot_because_the_first_replica_has_a_mended_one(tmp_path: Path) -> None:
    directory, mended = RunDirectory(tmp_path), Version(["mended"], {})
    cluster = Admission(directory).admit(directory.cluster(3, "sync", "raft"), mended)
    for replica, version in zip(directory.stopped(cluster), (mended.digest, "lacking", "lacking"), strict=True):
        with closing(LmdbStore(*replica)) as store:
            store.commit([Persist(1, BALLOT, [(1, value(1))], 1)])
        snapshots = SnapshotStore(replica.directory / "snapshots", cluster.cluster)
        made(snapshots, 1, cluster=cluster.cluster, version=version)
        replica.misread("lacking", ()).learn(Misread("lacking", Difference("GET /a", ANSWER, "")))
    with pytest.raises(IdentityRefused, match="leave state out"):
        Admission(directory).admit(cluster, Version(["next"], {}))


@pytest.mark.parametrize("keep_log", [False, True])
def test_a_deploy_whose_restore_failed_is_undone_by_running_the_version_before(tmp_path: Path, keep_log: bool) -> None:
    """Not while the log is there: going back would drop it, and the snapshot may be what is wrong."""
    directory, one, two = RunDirectory(tmp_path), Version(["one"], {}), Version(["two"], {})
    deployed = Admission(directory).admit(with_a_snapshot(directory, one), two, keep_log=keep_log)
    failed = msgspec.structs.replace(deployed, snapshots_doubted=True)
    for refused in (Version(["three"], {}), *([one] if keep_log else [])):
        with pytest.raises(IdentityRefused, match="the snapshots have failed a restore or a drill"):
            Admission(directory).admit(failed, refused)
    assert Admission(directory).admit(failed, one, keep_log=keep_log).versions == [one]


def test_a_rollback_that_misses_a_file_is_told_which(tmp_path: Path) -> None:
    directory, files = RunDirectory(tmp_path), {"app.js": "good", "package.json": "old"}
    cluster = with_a_snapshot(directory, Version(["node"], files))
    deployed = Admission(directory).admit(cluster, Version(["node"], {"app.js": "bad", "package.json": "new"}))
    failed = msgspec.structs.replace(deployed, snapshots_doubted=True)
    with pytest.raises(IdentityRefused, match=r"nor is this a rollback: package\.json changed since the version that"):
        Admission(directory).admit(failed, Version(["node"], files | {"package.json": "new"}))


def test_a_rollback_with_another_command_is_told_whose_command_it_needs(tmp_path: Path) -> None:
    directory = RunDirectory(tmp_path)
    deployed = Admission(directory).admit(with_a_snapshot(directory, Version(["one"], {})), Version(["two"], {}))
    failed = msgspec.structs.replace(deployed, snapshots_doubted=True)
    with pytest.raises(IdentityRefused, match=r"used with `two`.* rollback: the version that took them ran with `one`"):
        Admission(directory).admit(failed, Version(["three"], {}))


@pytest.mark.parametrize("keep_log", [False, True])
def test_a_service_is_restored_if_another_version_has_run_since_the_snapshot(tmp_path: Path, keep_log: bool) -> None:
    """That one may have migrated it, and died before it was ready."""
    directory, one, two = RunDirectory(tmp_path), Version(["one"], {}), Version(["two"], {})
    cluster, own = with_a_snapshot(directory, one), directory.replica("r1") / "app"
    own.mkdir()
    cluster = Admission(directory).admit(cluster, two, contract=True)
    assert own.exists()
    Admission(directory).admit(cluster, one, keep_log=keep_log, contract=True)
    assert not own.exists()
    assert is_to_be_rebuilt(own.parent)
    assert (tmp_path / "before-2" / "r1" / "app").exists()


@pytest.mark.parametrize("served", [False, True])
def test_a_version_that_comes_back_is_told_where_its_own_state_is(tmp_path: Path, served: bool) -> None:
    """The one in between may have lost all of it, and its snapshot stands for the log."""
    directory, one, two = RunDirectory(tmp_path), Version(["one"], {}), Version(["two"], {})
    admission = Admission(directory)
    cluster = admission.admit(with_a_snapshot(directory, one), two)
    assert not admission.warnings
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
    admission.admit(cluster, one)
    assert [line.rpartition(" ")[2] for line in admission.warnings] == [str(tmp_path / "before-1")] * served


@pytest.mark.parametrize(("third", "named"), [("three", "before-1"), ("one", None)])
def test_the_way_back_leads_past_a_version_that_never_came_up(tmp_path: Path, third: str, named: str | None) -> None:
    directory = RunDirectory(tmp_path)
    admission = Admission(directory)
    cluster = admission.admit(with_a_snapshot(directory, Version(["one"], {})), Version(["two"], {}))
    assert not admission.kept_earlier
    admission.admit(cluster, Version([third], {}))
    assert (admission.kept, admission.kept_earlier) == (tmp_path / "before-2", named and tmp_path / named)
    assert admission.is_rollback == (third == "one")


def test_a_rollback_that_is_refused_is_told_of_its_own_ways_out(tmp_path: Path) -> None:
    """A version whose writes were refused takes no last snapshot."""
    directory, one = RunDirectory(tmp_path), Version(["one"], {})
    cluster = Admission(directory).admit(with_a_snapshot(directory, one), Version(["two"], {}))
    with closing(LmdbStore(*directory.stopped(cluster)[0])) as store:
        store.commit([Persist(1, BALLOT, [(2, value(2))], 2)])
    with pytest.raises(IdentityRefused, match=r"this is a rollback: .* --keep-log .*before-1, which lacks"):
        Admission(directory).admit(cluster, one)
    with pytest.raises(IdentityRefused, match="have the old version take a last snapshot"):
        Admission(directory).admit(cluster, Version(["three"], {}))


def test_a_deploy_that_one_replica_holds_up_names_it_and_the_way_out(tmp_path: Path) -> None:
    """A replica that has lost its disk never takes a last snapshot, however often the old version is run."""
    directory = RunDirectory(tmp_path)
    cluster = Admission(directory).admit(directory.cluster(2, "sync", "raft"), Version(["one"], {}))
    first, _ = directory.stopped(cluster)
    with closing(LmdbStore(*first)) as store:
        store.commit([Persist(1, BALLOT, [(1, value(1))], 1)])
    made(SnapshotStore(first.directory / "snapshots", cluster.cluster), 1, cluster=cluster.cluster)
    with pytest.raises(IdentityRefused, match=r"no sound last snapshot at r2.*`outlive members replace r2`"):
        Admission(directory).admit(cluster, Version(["two"], {}))


def test_the_way_back_is_on_the_disk_before_the_log_is_dropped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    directory, synced, unsynced = RunDirectory(tmp_path), set[Path](), list[set[Path]]()
    cluster, kept = with_a_snapshot(directory, Version(["one"], {})), tmp_path / "before-1"
    monkeypatch.setattr(
        os, "fsync", lambda fd: synced.add(Path(os.readlink(f"/proc/self/fd/{fd}").removesuffix(".new")))
    )
    monkeypatch.setattr(Stopped, "drop_log", lambda _: unsynced.append({tmp_path, kept, *kept.rglob("*")} - synced))
    Admission(directory).admit(cluster, Version(["two"], {}))
    assert unsynced == [set()]


@pytest.mark.parametrize("keep_log", [False, True])
def test_before_the_first_write_another_version_starts_as_a_newcomer_would(tmp_path: Path, keep_log: bool) -> None:
    directory = RunDirectory(tmp_path)
    admission = Admission(directory)
    cluster = admission.admit(directory.cluster(1, "sync", "paxos"), Version(["one"], {}))
    (replica,) = directory.stopped(cluster)
    LmdbStore(*replica).close()
    made(SnapshotStore(replica.directory / "snapshots", cluster.cluster), 0, b"seed", cluster=cluster.cluster)
    (tmp_path / "r1" / "app" / "seed").mkdir(parents=True)
    admission.admit(cluster, Version(["two"], {}), keep_log=keep_log, contract=True)
    assert not replica.held()
    assert [*tmp_path.glob("r1/**/seed")] == [tmp_path / "r1" / "state-1" / "app" / "seed"]
    assert "is in snapshots.unused and state-1" in admission.warnings[0]
