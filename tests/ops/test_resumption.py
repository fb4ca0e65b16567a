"""Where the copies of a run start, by what the check finds and what the operator trusts."""

import errno
import itertools
import shutil
from contextlib import closing
from pathlib import Path

import msgspec
import pytest
from tests.cases import gate_runs
from tests.ops.test_compose import config
from tests.replica.parts import batch_of, command
from tests.storage.made import made
from tests.storage.spoiling import BALLOT

from outlive.config import RunConfig, SnapshotConfig
from outlive.consensus.core import Persist
from outlive.errors import IdentityRefused, Misuse, StorageBroken
from outlive.ops import commands, resumption, version
from outlive.ops.admission import Admission
from outlive.ops.rundir import RunDirectory, Trust
from outlive.ops.version import Version
from outlive.replica.drill_verdict import DrillReport
from outlive.replica.memos import write_memo
from outlive.replica.place import Place
from outlive.storage import verify
from outlive.storage.lmdb import LmdbStore
from outlive.storage.snapshot_file import Snapshot
from outlive.storage.snapshots import SnapshotStore
from outlive.strict_toml import dump
from outlive.types import Batch, Vote

VERSION = Version(["one"], {})


class Left:
    """Two requests that are chosen, and a vote for a third. The last snapshot of r3 is behind by one."""

    def __init__(self, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.directory, self._monkeypatch = RunDirectory(path), monkeypatch
        self.cluster = Admission(self.directory).admit(self.directory.cluster(3, "sync", "paxos"), VERSION)
        self.replicas = self.directory.stopped(self.cluster)
        votes = [(slot, Vote(BALLOT, batch_of(command(slot)))) for slot in (1, 2, 3)]
        for replica, slot in zip(self.replicas, (2, 2, 1), strict=True):
            with closing(LmdbStore(*replica)) as store:
                store.commit([Persist(1, BALLOT, votes, 2)])
            snapshots = SnapshotStore(replica.directory / "snapshots", self.cluster.cluster)
            made(snapshots, slot, b"[]", cluster=self.cluster.cluster, version=VERSION.digest)

    def resume(self, result: str, trust: Trust | None = None, *, has_driver: bool = True) -> list[int]:
        """Return the slot at which each copy starts, after a check with this result."""
        report = msgspec.convert({"result": result}, DrillReport)
        self._monkeypatch.setattr(resumption, "check_snapshots", lambda *_, **__: report)
        run = RunConfig(snapshot=SnapshotConfig(driver="http" if has_driver else "none"))
        resumption.Resumption(run, self.directory, print, trust).prepare(self.cluster, VERSION, keep_log=False)
        return [replica.held()[0].slot for replica in self.replicas]


@pytest.fixture
def left(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Left:
    return Left(tmp_path, monkeypatch)


def test_a_copy_that_is_behind_gets_only_a_snapshot_that_has_passed(left: Left) -> None:
    assert left.resume("unclear") == [2, 2, 1]
    assert left.resume("passed") == [2, 2, 2]


def test_a_deploy_that_is_refused_anyway_waits_for_no_check(left: Left, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resumption, "check_snapshots", lambda *_, **__: pytest.fail("it was checked"))
    run, changed = RunConfig(snapshot=SnapshotConfig(driver="http")), Version(["two"], {})
    cluster = resumption.Resumption(run, left.directory, print, None).prepare(left.cluster, changed, keep_log=False)
    with pytest.raises(IdentityRefused, match="answered writes could vanish"):
        Admission(left.directory).admit(cluster, changed)


def test_a_snapshot_is_trusted_even_if_the_check_can_tell_nothing(left: Left) -> None:
    assert left.resume("unclear", "snapshot") == [2, 2, 2]
    assert [replica.log_start() for replica in left.replicas] == [2, 2, 2]
    assert (before := RunDirectory(left.directory.path / "before-1").known_cluster())
    assert before.left_at == 2, "a write there may take the place of the vote"


def test_no_log_is_cut_for_a_snapshot_that_would_not_be_restored(left: Left) -> None:
    with pytest.raises(IdentityRefused, match="failed a restore"):
        left.resume("not_restored", "snapshot")
    with pytest.raises(Misuse, match="taken by driver http"):
        left.resume("passed", "snapshot", has_driver=False)
    assert left.replicas[0].log_start() == 0


@pytest.mark.parametrize(("state", "parted"), [(b"[]", ["r3"]), (b"[1,2,4]", [])])
def test_large_snapshots_are_compared_if_their_sizes_are_far_apart(
    left: Left, monkeypatch: pytest.MonkeyPatch, state: bytes, parted: list[str]
) -> None:
    monkeypatch.setattr(version, "COMPARED_BYTES_MAX", 4)
    cluster = left.cluster.cluster
    for replica, own in zip(left.replicas, (b"[1,2,3]", b"[1,2,3]", state), strict=True):
        made(SnapshotStore(replica.directory / "snapshots", cluster), 3, own, cluster=cluster)
    found = version.where_parted(left.replicas, ())
    assert ([one.name for one in found.parted] if found else []) == parted


@pytest.mark.parametrize(
    ("result", "second", "has_left_out", "last"),
    [
        ("passed", b"[1]", "", b"[1]"),
        ("passed", b"[1]", "r3", b"[1]"),
        ("passed", b"[1]", "r2", b"[3]"),
        ("passed", b"[2]", "", b"[3]"),
        ("unclear", b"[1]", "", b"[3]"),
    ],
)
def test_a_parted_copy_is_mended_only_by_a_majority_that_is_beyond_doubt(
    left: Left, result: str, second: bytes, has_left_out: str, last: bytes
) -> None:
    cluster = left.cluster.cluster
    for replica, own in zip(left.replicas, (b"[1]", second, b"[3]"), strict=True):
        made(SnapshotStore(replica.directory / "snapshots", cluster), 3, own, cluster=cluster, version=VERSION.digest)
        if replica.name == has_left_out:
            (replica.directory / "answers").mkdir(exist_ok=True)
            write_memo(replica.directory / "answers/left-out", 1)
    left.resume(result)
    assert b"".join(left.replicas[2].held()[0].service()) == last


def test_no_copy_is_mended_by_snapshots_that_no_log_leads_to(left: Left) -> None:
    cluster = left.cluster.cluster
    for replica, own in zip(left.replicas, (b"[1]", b"[1]", b"[3]"), strict=True):
        made(SnapshotStore(replica.directory / "snapshots", cluster), 3, own, cluster=cluster, version=VERSION.digest)
    for replica in left.replicas[:2]:
        replica.drop_log()
    left.resume("passed")
    assert b"".join(left.replicas[2].held()[0].service()) == b"[3]"


def test_a_copy_without_a_snapshot_gets_the_one_that_has_passed(left: Left) -> None:
    left.replicas[2].held()[0].path.unlink()
    assert left.resume("passed") == [2, 2, 2]


def test_where_all_differ_the_largest_is_trusted_and_the_others_are_named(
    left: Left, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = left.cluster.cluster
    for replica, own in zip(left.replicas, (b"[]", b"[1,2]", b"[1]"), strict=True):
        made(SnapshotStore(replica.directory / "snapshots", cluster), 3, own, cluster=cluster)
    left.resume("unlike_log", "snapshot")
    assert b"".join(left.replicas[0].held()[0].service()) == b"[1,2]"
    assert capsys.readouterr().out.count("differed from r2 in the state, and gets its state") == 2


@pytest.mark.parametrize(
    ("trust", "has_newcomer", "start", "warning"),
    [
        (None, False, 3, resumption.CONVERTED_BEFORE),
        ("log", False, 2, ""),
        ("log", True, 3, resumption.CONVERTED_BEFORE + resumption.TOO_SHORT % "r3"),
    ],
)
def test_a_mended_restore_reaches_the_copies_only_by_the_log(
    left: Left, trust: Trust | None, has_newcomer: bool, start: int, warning: str
) -> None:
    left.resume("passed", "snapshot")  # cuts the logs, as a deploy does
    lossy, cluster = Version(["two"], {}), left.cluster.cluster
    for replica in left.replicas:
        made(SnapshotStore(replica.directory / "snapshots", cluster), 3, b"[]", cluster=cluster, version=lossy.digest)
    if has_newcomer:
        left.replicas[2].drop_log()
    mended = resumption.Resumption(RunConfig(snapshot=SnapshotConfig(driver="http")), left.directory, print, trust)
    mended.prepare(msgspec.structs.replace(left.cluster, versions=[lossy]), Version(["three"], {}), keep_log=True)
    assert (left.replicas[0].held()[0].slot, mended.unchecked) == (start, warning)


@pytest.mark.parametrize("keep_log", [False, True])
def test_no_replica_misses_a_change_of_version(left: Left, keep_log: bool) -> None:
    shutil.rmtree(left.replicas[2].directory)
    run = resumption.Resumption(
        RunConfig(snapshot=SnapshotConfig(driver="http", drill=False)), left.directory, print, None
    )
    cluster = msgspec.structs.replace(left.cluster, founded=True)
    run.prepare(cluster, VERSION, keep_log=keep_log)
    with pytest.raises(IdentityRefused, match="the data of r3 is gone"):
        run.prepare(cluster, Version(["two"], {}), keep_log=keep_log)


def test_a_log_is_verified_again_only_once_it_has_changed(left: Left, monkeypatch: pytest.MonkeyPatch) -> None:
    replica, in_child, verified = left.replicas[0], verify.verify_in_child, []

    def counted(path: Path, tag: int) -> tuple[int, ...]:
        verified.append(path)
        return in_child(path, tag)

    monkeypatch.setattr(verify, "verify_in_child", counted)
    assert (replica.log_start(), replica.last_request(), len(verified)) == (0, 3, 1)
    file = replica.directory / "log" / "data.mdb"
    file.write_bytes(bytes(file.stat().st_size))
    with pytest.raises(StorageBroken):
        replica.log_start()
    assert len(verified) == 2


def test_a_copy_that_has_missed_a_version_gets_its_code_and_no_other_is_touched(left: Left) -> None:
    (project := left.directory.project).mkdir()
    (project / "app.py").write_text("new")
    homes = [replica.directory.parent for replica in left.replicas[:2]]
    for home, ran, text in zip(homes, ("earlier", VERSION.digest), ("older", "its own"), strict=True):
        (home / "sidecar.toml").write_text(dump(config(home, version=ran)))
        (home / "place").mkdir()
        (home / "place" / "app.py").write_text(text)
    run = RunConfig(state="contract", snapshot=SnapshotConfig(driver="http", drill=False))
    resumption.Resumption(run, left.directory, print, None).prepare(left.cluster, VERSION, keep_log=False)
    for home in homes:
        Place(home / "place", project, lasting=True).prepare()
    assert [(home / "place" / "app.py").read_text() for home in homes] == ["new", "its own"]


def test_a_deploy_with_a_damaged_log_says_how_to_get_to_a_run_that_can_replace_it(left: Left) -> None:
    (left.replicas[1].directory / "log" / "data.mdb").write_bytes(b"damaged" * 4096)
    resumed = resumption.Resumption(RunConfig(snapshot=SnapshotConfig(driver="http")), left.directory, print, None)
    with pytest.raises(StorageBroken, match=r"log of r2 is damaged.*first run the last version.*replace r2"):
        resumed.prepare(left.cluster, Version(["two"], {}), keep_log=False)


@pytest.mark.parametrize("confirmed_before_the_stop", [1, 2])
def test_stop_names_a_replica_that_alone_lacks_the_last_snapshot(
    left: Left, capsys: pytest.CaptureFixture[str], confirmed_before_the_stop: int
) -> None:
    commands._warn_before_deploy(
        left.directory, [{"confirmed": confirmed_before_the_stop, "blocking_letters": [], "log_kept_why": ""}]
    )
    assert "no last snapshot was taken at r3;" in capsys.readouterr().err


@pytest.mark.parametrize(("ran", "warns"), [(VERSION, False), (Version(["two"], {}), True)])
def test_stop_says_if_a_migration_is_in_no_snapshot(
    left: Left, capsys: pytest.CaptureFixture[str], ran: Version, warns: bool
) -> None:
    left.resume("passed")
    left.directory.remember(msgspec.structs.replace(left.cluster, versions=[ran], may_have_migrated=True))
    commands._warn_before_deploy(left.directory, [{"confirmed": 2, "blocking_letters": [], "log_kept_why": ""}])
    assert (commands.MIGRATED_AT_STOP in capsys.readouterr().err) == warns


BAD_READS = (OSError(errno.EIO, "Input/output error"), StorageBroken("it is damaged"))


@pytest.mark.slow
@pytest.mark.parametrize("fault", gate_runs(BAD_READS[0], of=BAD_READS))
def test_no_bad_read_has_a_deploy_go_on_from_an_older_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: Exception
) -> None:
    """The new version executed answered writes again, by its own rules. Each read of a snapshot fails in one deploy."""
    verify, reads = Snapshot.verify, 0

    def verify_badly(snapshot: Snapshot) -> None:
        nonlocal reads
        reads -= 1
        if not reads:
            raise fault
        verify(snapshot)

    monkeypatch.setattr(Snapshot, "verify", verify_badly)
    for bad_read in itertools.count(1):
        (path := tmp_path / str(bad_read)).mkdir()
        left = Left(path, monkeypatch)
        for replica in left.replicas:
            store = SnapshotStore(replica.directory / "snapshots", left.cluster.cluster)
            made(store, 3, b"[]", cluster=left.cluster.cluster, version=VERSION.digest)
        reads = bad_read
        try:
            Admission(left.directory).admit(left.cluster, Version(["two"], {}))
        except StorageBroken, IdentityRefused:
            assert sum(one.slot == 3 for replica in left.replicas for one in replica.held()) >= 2
            continue
        assert [(replica.log_start(), replica.held()[0].slot) for replica in left.replicas] == [(3, 3)] * 3
        if reads > 0:  # the deploy had fewer
            break


def test_damaged_settings_are_named_and_cost_no_state(left: Left) -> None:
    home, notes = left.replicas[0].directory.parent, list[str]()
    (home / "sidecar.toml").write_bytes(b"\xff\0")
    (home / "place").mkdir()
    (home / "place" / "state").touch()
    run = RunConfig(state="contract", snapshot=SnapshotConfig(driver="http", drill=False))
    resumption.Resumption(run, left.directory, notes.append, None).prepare(left.cluster, VERSION, keep_log=False)
    assert notes == [resumption.UNKNOWN_VERSION % (home / "sidecar.toml", "r1")]
    assert (home / "place" / "state").exists()


def test_a_kept_log_is_not_left_unchecked_in_silence_if_the_driver_is_forgotten(left: Left) -> None:
    notes: list[str] = []
    resumed = resumption.Resumption(RunConfig(), left.directory, notes.append, None)
    resumed.check_kept_log(left.cluster, Version(["two"], {}), {})
    assert ["this run has no drills" in note for note in notes] == [True]


@pytest.mark.parametrize("now", [VERSION, Version(["two"], {})])
def test_nor_if_there_is_no_snapshot(left: Left, now: Version) -> None:
    notes: list[str] = []
    for replica in left.replicas:
        replica.held()[0].path.unlink()
    resumed = resumption.Resumption(RunConfig(), left.directory, notes.append, None)
    resumed.check_kept_log(resumed.prepare(left.cluster, now, keep_log=True), now, {})
    assert notes == ([] if now == VERSION else [f"warning: {resumption.ONLY_ANSWERS}"])


def test_a_record_of_answers_that_cannot_be_read_stops_a_deploy_and_no_other_run(left: Left) -> None:
    """It may be the one that shows another log, which a deploy would drop."""
    (left.replicas[2].directory / "answers" / "ledger").mkdir(parents=True)
    assert left.resume("passed") == [2, 2, 2]
    deploy = resumption.Resumption(RunConfig(snapshot=SnapshotConfig(driver="http")), left.directory, print, None)
    with pytest.raises(StorageBroken, match="the answers of r3 can't be read"):
        deploy.prepare(left.cluster, Version(["two"], {}), keep_log=False)


def test_a_deploy_is_refused_whole_if_a_copy_that_differs_has_cut_its_log_further(left: Left) -> None:
    """Slot 4 holds no command, so all snapshots are of the same index."""
    cluster = left.cluster.cluster
    for replica, slot, state in zip(left.replicas, (4, 3, 3), (b"[9]", b"[1]", b"[1]"), strict=True):
        with closing(LmdbStore(*replica)) as store:
            store.recover()
            store.commit([Persist(1, BALLOT, [(4, Vote(BALLOT, Batch(0, b"")))], 4)])
        snapshots = SnapshotStore(replica.directory / "snapshots", cluster)
        made(snapshots, slot, state, index=3, cluster=cluster, version=VERSION.digest)
    left.replicas[0].drop_log()
    with pytest.raises(IdentityRefused, match=r"r1 differs.*members replace r1"):
        Admission(left.directory).admit(left.cluster, Version(["two"], {}))
    assert [replica.held()[0].slot for replica in left.replicas] == [4, 3, 3]
