"""When a run has the last version cross-checked, and what it leaves for the sidecars."""

import errno
import sys
from contextlib import closing
from pathlib import Path

import msgspec
import pytest
from tests.ops.test_drill import NOTES, drilled
from tests.replica.parts import batch_of, command
from tests.storage.made import CLUSTER, made
from tests.storage.spoiling import BALLOT, spoil

from outlive import limits
from outlive.config import RouteConfig, RunConfig, SnapshotConfig, load_sidecar
from outlive.consensus.core import Persist
from outlive.errors import IdentityRefused, StorageBroken
from outlive.ops import compose, cross_check
from outlive.ops.stand_in import _start_for
from outlive.ops.version import Stopped
from outlive.replica.drill_verdict import DrillReport
from outlive.replica.sessions import SessionTable
from outlive.storage.lmdb import LmdbStore
from outlive.storage.snapshots import SnapshotStore
from outlive.strict_toml import dump
from outlive.types import Ballot, Base, Outcome, ReplicaId, Vote

LIKE = b"POST /like HTTP/1.1\r\nHost: notes\r\nContent-Length: 1\r\n"
"""No export of that service holds the likes."""


def left(tmp_path: Path, **settings: object) -> Stopped:
    """Return a replica that was killed after two likes and a snapshot: its disk only knows one to be chosen."""
    data, sessions = tmp_path / "r1" / "data", SessionTable()
    config = msgspec.structs.replace(drilled(tmp_path, NOTES), data_dir=str(data), version="one")
    replica = Stopped(data, compose.identity(config))
    store = LmdbStore(*replica)
    likes = {index: msgspec.structs.replace(command(index), head=LIKE) for index in (1, 2)}
    store.commit([Persist(1, BALLOT, [(slot, Vote(BALLOT, batch_of(like))) for slot, like in likes.items()], 1)])
    store.close()
    for index, like in likes.items():
        sessions.store(index, like, Outcome(200, b"", b""))
    snapshots = SnapshotStore(data / "snapshots", config.cluster)
    made(snapshots, 2, b"[]", sessions.dump(), cluster=config.cluster, version="one")
    data.with_name("sidecar.toml").write_text(dump(msgspec.structs.replace(config, **settings)))
    return replica


def notes_on(replica: Stopped, *ignored: str) -> list[str]:
    notes: list[str] = []
    cross_check.check_snapshots([replica], "one", RunConfig(snapshot=SnapshotConfig(ignore=[*ignored])), notes.append)
    assert not (replica.directory / cross_check.JOB).exists()
    return [note for note in notes if note.startswith("warning")]


def test_what_is_found_is_told_once_and_kept_for_the_sidecars(tmp_path: Path) -> None:
    replica = left(tmp_path)
    assert notes_on(replica, "POST /like") == []
    (note,) = notes_on(replica)
    assert "the snapshots leave state out: a start from a snapshot changes POST /like, its answer" in note
    assert replica.misread("one", ()).found
    assert notes_on(replica) == []


def test_a_snapshot_just_before_the_last_hides_no_write(tmp_path: Path) -> None:
    """One like alone shows nothing."""
    replica = left(tmp_path)
    cluster = replica.identity.cluster
    made(SnapshotStore(replica.directory / "snapshots", cluster), 1, b"[]", cluster=cluster, version="one")
    (note,) = notes_on(replica)
    assert "leave state out" in note


@pytest.mark.parametrize(("log_start", "warning"), [(0, "leave state out"), (1, "could not be checked")])
def test_no_version_is_blamed_for_the_snapshot_of_the_one_before(tmp_path: Path, log_start: int, warning: str) -> None:
    replica = left(tmp_path)
    cluster = replica.identity.cluster
    made(SnapshotStore(replica.directory / "snapshots", cluster), 1, b"no JSON", cluster=cluster, version="zero")
    with closing(LmdbStore(*replica)) as store:
        store.commit([Persist(1, BALLOT, (), 2, None, Base(1, 1, BALLOT) if log_start else None)])
    (note,) = notes_on(replica)
    assert warning in note


READS, ALL_ORDERED = RouteConfig("/**", "read", ["GET"]), RouteConfig("/**", "ordered", key_required=True)


@pytest.mark.parametrize("is_new", [False, True])
@pytest.mark.parametrize(
    ("one", "other", "is_probed"),
    [([RouteConfig("/like", "ordered")], [READS], False), ([READS, ALL_ORDERED], [], True)],
)
def test_a_probe_has_to_be_a_read_by_the_routes_of_both_runs(
    tmp_path: Path, is_new: bool, one: list[RouteConfig], other: list[RouteConfig], is_probed: bool
) -> None:
    last, coming = (other, one) if is_new else (one, other)
    samples = compose.samples(msgspec.structs.replace(drilled(tmp_path, NOTES), routes=last), coming)
    assert samples._may_ask(b"GET /like HTTP/1.1\r\nHost: notes\r\n") == is_probed


def test_a_service_that_keeps_its_own_state_is_not_checked(tmp_path: Path) -> None:
    replica, notes = left(tmp_path, state="contract"), list[str]()
    cross_check.check_snapshots([replica], "one", RunConfig(state="contract"), notes.append)
    assert notes == []
    (on_leaving_that_state,) = notes_on(replica)
    assert "could not be checked against the log: it ran in state contract" in on_leaving_that_state


def test_no_stand_in_is_started_in_the_original_of_a_copied_directory(tmp_path: Path) -> None:
    (note,) = notes_on(left(tmp_path, data_dir=str(tmp_path / "original")))
    assert "could not be checked against the log: the last run was in another directory" in note


@pytest.mark.parametrize("why", ["in another directory", "of another version", "can't be read"])
def test_a_deploy_is_refused_if_one_more_run_would_allow_the_check(tmp_path: Path, why: str) -> None:
    replica = left(tmp_path, data_dir=str(tmp_path / "original"), version="two" if "version" in why else "one")
    if "read" in why:
        replica.directory.with_name("sidecar.toml").write_text("")
    with pytest.raises(IdentityRefused, match=f"{why}.* first run the last version here once"):
        cross_check.check_snapshots([replica], "one", RunConfig(), print, drops_log=True)


@pytest.mark.parametrize(("directory", "warnings"), [("data", 1), ("before-1", 0)])
def test_only_a_rollback_may_lack_the_last_settings(tmp_path: Path, directory: str, warnings: int) -> None:
    (tmp_path / directory).mkdir()
    replica = left(tmp_path / directory)
    replica.directory.with_name("sidecar.toml").unlink()
    assert ["the settings of the last run can't be read" in note for note in notes_on(replica)] == [True] * warnings


def test_no_version_is_blamed_for_what_the_command_of_another_does(tmp_path: Path) -> None:
    (note,) = notes_on(left(tmp_path, version="two"))
    assert "the settings are those of another version" in note


@pytest.mark.parametrize(("log_start", "warnings"), [(1, 1), (2, 0)])
def test_a_log_without_a_snapshot_to_start_from_is_told_of_if_it_has_writes(
    tmp_path: Path, log_start: int, warnings: int
) -> None:
    replica = left(tmp_path)
    with closing(LmdbStore(*replica)) as store:
        store.commit([Persist(1, BALLOT, (), 2, None, Base(log_start, log_start, BALLOT))])
    assert ["no longer in the log" in note for note in notes_on(replica)] == [True] * warnings


@pytest.mark.parametrize(
    ("cut_at", "drops_log", "waits"),
    [("", False, True), ("zero", False, True), ("one", True, True), ("one", False, False)],
)
def test_a_slow_check_is_given_up_early_only_at_a_restart_of_a_version_that_has_passed_a_drill(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cut_at: str, drops_log: bool, waits: bool
) -> None:
    monkeypatch.setattr(cross_check, "SECONDS_MAX", 0.01)
    monkeypatch.setattr(cross_check, "UNTRIED_SECONDS_MAX", 0.1)
    replica, notes = left(tmp_path), list[str]()
    if cut_at:
        cluster = replica.identity.cluster
        made(SnapshotStore(replica.directory / "snapshots", cluster), 1, b"[]", cluster=cluster, version=cut_at)
        with closing(LmdbStore(*replica)) as store:
            store.commit([Persist(1, BALLOT, (), 2, None, Base(1, 1, BALLOT))])
    cross_check.check_snapshots([replica], "one", RunConfig(), notes.append, drops_log=drops_log)
    assert notes[1].startswith("still checking") == waits
    assert f"could not be checked against the log: that takes more than {0.1 if waits else 0.01} s" in notes[-1]
    assert not replica.misread("one", ()).found


def test_a_check_that_takes_long_says_how_far_it_is(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cross_check, "PROGRESS_SECONDS", 0.01)
    notes: list[str] = []
    cross_check.check_snapshots(
        [left(tmp_path)], "one", RunConfig(snapshot=SnapshotConfig(ignore=["POST /like"])), notes.append
    )
    assert {*map(cross_check.PROGRESS.format, (1, 2, 3))} <= {*notes}


@pytest.mark.long(short_form="test_a_version_that_ends_at_each_start_is_given_up_with_its_exit_code")
def test_a_version_that_no_longer_comes_up_is_not_waited_for_longer_than_a_start_may_take(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SERVICE_START_SECONDS_MAX", 0.5)
    replica = left(tmp_path)
    file = replica.directory.with_name("sidecar.toml")
    last = load_sidecar(file)
    app = msgspec.structs.replace(last.app, command=["sleep", "600"], start_seconds=0.5)
    file.write_text(dump(msgspec.structs.replace(last, app=app)))
    (note,) = notes_on(replica)
    assert "a second copy of the service does not come up" in note


@pytest.mark.parametrize("crash", ["exit 1", "kill -9 $$"])
def test_a_check_that_crashes_stops_a_deploy_and_no_other_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, crash: str
) -> None:
    replica = left(tmp_path)
    (python := tmp_path / "python").write_text(f"#!/bin/sh\n{crash}\n")
    python.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(python))
    (note,) = notes_on(replica)
    assert "could not be checked against the log" in note
    with pytest.raises(IdentityRefused, match="a deploy keeps nothing else"):
        cross_check.check_snapshots([replica], "one", RunConfig(), print, drops_log=True)


def test_a_deploy_is_refused_if_the_disk_fails_during_the_check(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*given: object) -> None:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(cross_check, "_perform", fail)
    with pytest.raises(IdentityRefused, match=r"could not be checked.*Input/output error"):
        cross_check.check_snapshots([left(tmp_path)], "one", RunConfig(), print, drops_log=True)


@pytest.mark.parametrize(("blocked", "error"), [("misread.json", OSError), ("misread.json.new", StorageBroken)])
def test_no_run_goes_on_if_what_a_check_finds_cannot_be_read_or_kept(
    tmp_path: Path, blocked: str, error: type[Exception]
) -> None:
    replica = left(tmp_path)
    (replica.directory / blocked).mkdir()
    with pytest.raises(error):
        notes_on(replica)


def test_a_run_without_drills_does_not_turn_off_the_check_of_the_next(tmp_path: Path) -> None:
    (note,) = notes_on(left(tmp_path, snapshot=SnapshotConfig(driver="http", drill=False)))
    assert "leave state out" in note


@pytest.mark.parametrize("fault", ["damaged", "damaged log", "cut", "no start"])
def test_a_replica_that_cannot_be_checked_hides_no_other(tmp_path: Path, fault: str) -> None:
    for name in "ab":
        (tmp_path / name).mkdir()
    first, sound = left(tmp_path / "a"), left(tmp_path / "b")
    if slot := {"cut": 2, "no start": 1}.get(fault):
        with closing(LmdbStore(*first)) as store:
            store.commit([Persist(1, BALLOT, (), 2, None, Base(slot, slot, BALLOT))])
    elif fault == "damaged log":
        spoil(first.directory, Vote(BALLOT, batch_of(msgspec.structs.replace(command(1), head=LIKE))))
    else:
        with first.held()[0].path.open("r+b") as file:
            file.write(b"??")
    assert (report := cross_check.check_snapshots([first, sound], "one", RunConfig(), print))
    assert report.difference


def test_a_restore_that_fails_leaves_a_warning_for_the_whole_run() -> None:
    """The copies may take the last snapshot all the same, if it is smaller than the one that failed."""
    assert "413" in cross_check.unchecked(DrillReport("not_restored", "413"))


def test_a_version_that_ends_at_each_start_is_given_up_with_its_exit_code(tmp_path: Path) -> None:
    replica = left(tmp_path)
    last = load_sidecar(file := replica.directory.with_name("sidecar.toml"))
    file.write_text(dump(msgspec.structs.replace(last, app=msgspec.structs.replace(last.app, command=["false"]))))
    (note,) = notes_on(replica)
    assert "does not come up: it ended with exit code 1" in note
    assert f" - what it printed is in {replica.directory}/cross-check.log - " in note


def test_a_later_snapshot_does_not_excuse_a_log_that_leads_elsewhere(tmp_path: Path) -> None:
    """A new member would execute all of it."""
    replica = left(tmp_path)
    replica.held()[0].path.unlink()
    cluster = replica.identity.cluster
    for slot in (1, 2):
        snapshots = SnapshotStore(replica.directory / "snapshots", cluster)
        made(snapshots, slot, b'["old"]', SessionTable().dump(), cluster=cluster, version="one")
    (note,) = notes_on(replica, "POST /like")
    assert "not what the log leads to" in note


@pytest.mark.parametrize(("second", "last", "start"), [("new", 2000, 1), ("other", 9, 3), ("new", 30_000, 3)])
def test_the_check_goes_back_to_the_deployed_snapshot(tmp_path: Path, second: str, last: int, start: int) -> None:
    """Not over the writes of another version, nor if that is far."""
    store = SnapshotStore(tmp_path, CLUSTER)
    given = [
        made(store, slot, version=version) for slot, version in {1: "old", 2: second, 3: "new", last: "new"}.items()
    ]
    found = _start_for(given[-1], given[::-1], log_start=1)
    assert (found and found.slot) == start


@pytest.mark.parametrize(("log_start", "start"), [(0, None), (1, 1500)])
def test_an_untried_export_is_checked_from_the_beginning(tmp_path: Path, log_start: int, start: int | None) -> None:
    """Stand-ins that start from a snapshot would both lack what it forgets."""
    store = SnapshotStore(tmp_path, CLUSTER)
    given = [made(store, slot, version="one") for slot in (1, 1500, 2000)]
    found = _start_for(given[-1], given[::-1], log_start)
    assert (found and found.slot) == start


def with_log(home: Path, start: int, end: int, ballot: Ballot = BALLOT) -> Stopped:
    """Return a replica with snapshots at slots 1 and 3, and a log after `start` whose `end` is only a vote."""
    home.mkdir()
    replica = Stopped(home / "data", compose.identity(drilled(home, NOTES)))
    votes = [(slot, Vote(ballot, batch_of(command(slot)))) for slot in range(start + 1, end + 1)]
    with closing(LmdbStore(*replica)) as store:
        store.commit([Persist(1, BALLOT, votes, end - 1, base=Base(start, start, BALLOT) if start else None)])
    for slot in (1, 3):
        cluster = replica.identity.cluster
        made(SnapshotStore(replica.directory / "snapshots", cluster), slot, b"[]", cluster=cluster)
    return replica


@pytest.mark.parametrize(("start", "end", "is_chosen"), [(0, 2, False), (1, 3, False), (0, 3, True)])
def test_the_check_takes_the_longest_log_that_leads_to_the_snapshot(
    tmp_path: Path, start: int, end: int, is_chosen: bool
) -> None:
    """A replica that was behind has got the snapshot from the others."""
    first, second = with_log(tmp_path / "r1", start, end), with_log(tmp_path / "r2", 0, 3)
    assert cross_check._to_check(first, [first, second], (), drops_log=False) == (first if is_chosen else second)


def test_the_check_takes_no_votes_that_were_never_chosen(tmp_path: Path) -> None:
    deposed, sound = with_log(tmp_path / "r1", 0, 3, Ballot(0, ReplicaId(3))), with_log(tmp_path / "r2", 1, 3)
    assert cross_check._to_check(deposed, [deposed, sound], (), drops_log=False) == sound


def test_a_deploy_is_refused_if_the_record_of_answers_cannot_be_read(tmp_path: Path) -> None:
    """The check would not know which requests had failed."""
    replica = left(tmp_path)
    (replica.directory / "answers" / "ledger").mkdir(parents=True)
    with pytest.raises(IdentityRefused, match=r"could not be checked.*ledger"):
        cross_check.check_snapshots([replica], "one", RunConfig(), print, drops_log=True)


def test_a_deploy_is_refused_if_a_log_fails_while_one_is_chosen_for_the_check(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It may be the only log that is long enough, and a check without a log passes."""

    def fail(*given: object) -> None:
        raise StorageBroken("the log can't be read")

    replica = left(tmp_path)
    monkeypatch.setattr(Stopped, "log_leads_to", fail)
    with pytest.raises(IdentityRefused, match=r"could not be checked.*the log can't be read"):
        cross_check.check_snapshots([replica], "one", RunConfig(), print, drops_log=True)
    assert "leave state out" in notes_on(replica)[0]
