"""What counts as another version of a service, and how many requests that would bring into question."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from tests.storage.made import made
from tests.storage.spoiling import BALLOT, IDENTITY, value

from outlive.consensus.core import Persist
from outlive.ops.version import (
    Stopped,
    Version,
    drop_place,
    keep_file_times,
    most_alike,
    move_own_state,
    replace_project,
    requests_at_stake,
    share_agreed_snapshot,
    unused,
)
from outlive.replica.difference import Difference
from outlive.replica.misread import FILE_NAME, KeptMisread, Misread
from outlive.replica.place import Place
from outlive.replica.samples import ANSWER
from outlive.storage.lmdb import LmdbStore
from outlive.storage.snapshots import SnapshotStore
from outlive.types import Membership, ReplicaId

BEFORE = Version(["python", "my app.py"], {"my app.py": "1", "b": "1", "c": "1"})


@pytest.mark.parametrize(
    ("now", "change"),
    [
        (Version(["node", "app.js"], {}), "the log here was last used with `python 'my app.py'`"),
        (Version(BEFORE.command, BEFORE.files | {"b": "2"}), "b changed since the log here was last used"),
        (Version(BEFORE.command, BEFORE.files | {"a": "1"}), "a (new) changed since the log here was last used"),
        (Version(BEFORE.command, {"my app.py": "1"}), "b (gone), c (gone) changed since the log here was last used"),
        (
            Version(BEFORE.command, BEFORE.files | {"run.log": "1"}),
            "run.log (new) changed since the log here was last used (keep logs outside the project)",
        ),
    ],
)
def test_a_change_is_named(now: Version, change: str) -> None:
    assert BEFORE.change_to(now) == change


class Replicas:
    """What two replicas left."""

    def __init__(self, directory: Path) -> None:
        self.all = [Stopped(directory / f"r{n}", IDENTITY._replace(replica=ReplicaId(n))) for n in (1, 2)]

    def log(self, number: int, requests: int, chosen: int) -> None:
        """Have a replica hold one request in each slot."""
        store = LmdbStore(*self.all[number - 1])
        store.commit([Persist(1, BALLOT, [(slot, value(slot)) for slot in range(1, requests + 1)], chosen)])
        store.close()

    def snapshot(self, number: int, index: int) -> None:
        directory, identity = self.all[number - 1]
        made(SnapshotStore(directory / "snapshots", identity.cluster), index, cluster=identity.cluster)


def test_nothing_is_at_stake_before_the_first_request(tmp_path: Path) -> None:
    replicas = Replicas(tmp_path)
    assert requests_at_stake(replicas.all) == 0
    replicas.log(1, 0, 0)
    assert requests_at_stake(replicas.all) == 0
    assert not (tmp_path / "r2").exists()


def test_every_request_is_that_a_majority_may_have_answered(tmp_path: Path) -> None:
    """Also those of which this log does not say yet that they were chosen."""
    replicas = Replicas(tmp_path)
    replicas.log(1, requests=5, chosen=2)
    replicas.log(2, requests=3, chosen=3)
    assert requests_at_stake(replicas.all) == 5


def test_none_is_for_which_every_replica_has_a_snapshot(tmp_path: Path) -> None:
    replicas = Replicas(tmp_path)
    replicas.log(1, requests=5, chosen=5)
    replicas.log(2, requests=5, chosen=5)
    replicas.snapshot(1, 5)
    assert requests_at_stake(replicas.all) == 5
    replicas.snapshot(2, 3)
    assert requests_at_stake(replicas.all) == 2
    replicas.snapshot(2, 5)
    assert requests_at_stake(replicas.all) == 0


@pytest.mark.parametrize("chosen", [3, 5])
def test_a_log_that_a_snapshot_stands_for_can_be_dropped(tmp_path: Path, chosen: int) -> None:
    """The end of a log is often not known to be chosen when a replica ends."""
    replicas = Replicas(tmp_path)
    replicas.log(1, requests=5, chosen=chosen)
    replicas.snapshot(1, 5)
    replicas.all[0].drop_log()
    store = LmdbStore(*replicas.all[0])
    recovered = store.recover()
    assert (recovered.base.slot, recovered.base.index, recovered.chosen, recovered.votes) == (5, 5, 5, {})
    assert recovered.promised == BALLOT
    store.close()
    assert replicas.all[0].last_request() == 5


def test_that_does_not_undo_a_rescue(tmp_path: Path) -> None:
    replicas = Replicas(tmp_path)
    replicas.log(1, requests=5, chosen=3)
    replicas.snapshot(1, 5)
    alone, store = Membership(1, (ReplicaId(1),), (), (), ReplicaId(3)), LmdbStore(*replicas.all[0])
    store.commit([Persist(1, BALLOT, [], 3, alone)])
    store.close()
    replicas.all[0].drop_log()
    store = LmdbStore(*replicas.all[0])
    assert store.recover().membership == alone
    store.close()


def test_no_replica_is_left_without_a_snapshot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It is broken off while one is given to another: else the next start would find requests at stake."""
    replicas = Replicas(tmp_path)
    for number in (1, 2):
        replicas.log(number, requests=5, chosen=5)
        replicas.snapshot(number, 5)
    one, other = replicas.all
    with monkeypatch.context() as broken:
        broken.setattr("outlive.ops.version.fsync_path", interrupt)
        with pytest.raises(KeyboardInterrupt):
            other.keep_only_snapshot_of(one)
    assert requests_at_stake(replicas.all) == 0
    other.keep_only_snapshot_of(one)
    taken, held = other.snapshot(), one.snapshot()
    assert taken
    assert held
    assert taken.hash == held.hash
    assert len([*(tmp_path / "r2" / "snapshots").iterdir()]) == 1


def three(directory: Path, *snapshots: tuple[int, bytes]) -> list[Stopped]:
    """Return replicas that each have a snapshot of an index and a state."""
    replicas = [Stopped(directory / f"r{n}", IDENTITY._replace(replica=ReplicaId(n))) for n in (1, 2, 3)]
    for replica, (index, state) in zip(replicas, snapshots, strict=True):
        LmdbStore(*replica).close()
        made(SnapshotStore(replica.directory / "snapshots", IDENTITY.cluster), index, state, cluster=IDENTITY.cluster)
    return replicas


def test_a_deploy_goes_on_from_the_state_that_most_have(tmp_path: Path) -> None:
    states = (b'{"exported": %d, "notes": %b}' % each for each in enumerate((b"[]", b"[1]", b"[1]")))
    replicas = three(tmp_path, *((1, state) for state in states))
    source, parted = most_alike(replicas, ["/exported"])
    assert (source, [*parted], parted[replicas[0]].where) == (replicas[1], [replicas[0]], "/notes")


def test_a_deploy_goes_on_from_the_latest_of_equal_snapshots(tmp_path: Path) -> None:
    """Slots without commands may lie between them, and a log may start at the later one."""
    replicas = three(tmp_path, *[(1, b"[]")] * 3)
    made(SnapshotStore(tmp_path / "r3" / "snapshots", IDENTITY.cluster), 2, b"[]", index=1, cluster=IDENTITY.cluster)
    assert most_alike(replicas, ()) == (replicas[2], {})


def interrupt(path: Path) -> None:
    raise KeyboardInterrupt


@pytest.mark.parametrize(
    ("others", "held"),
    [(((4, b"[1]"), (4, b"[1]")), [4, 2]), (((4, b"[]"), (4, b"[1]")), [2]), (((3, b"[1]"), (4, b"[]")), [2])],
    ids=["most agree", "they differ", "after a crash"],
)
def test_a_replica_that_is_behind_gets_only_a_snapshot_that_most_have(
    tmp_path: Path, others: tuple[tuple[int, bytes], ...], held: list[int]
) -> None:
    replicas = three(tmp_path, (2, b"[1]"), *others)
    wrong = Misread("old", Difference("GET /", ANSWER, ""))
    KeptMisread(tmp_path / "r2" / FILE_NAME, "old", ()).learn(wrong)
    share_agreed_snapshot(replicas, ())
    assert KeptMisread(tmp_path / "r1" / FILE_NAME, "new", ()).against("old") == wrong, "it was down then"
    assert [one.index for one in SnapshotStore(tmp_path / "r1" / "snapshots", IDENTITY.cluster).held] == held


def test_a_working_directory_gets_new_hidden_files_unless_the_service_has_written_there(tmp_path: Path) -> None:
    project, draft, homes = tmp_path / "project", tmp_path / "draft", [tmp_path / "r1", tmp_path / "r2"]
    for template, text in ((project, "old"), (draft, "newer")):
        (template / ".output").mkdir(parents=True)
        (template / ".output" / "app").write_text(text)
    places = [Place(home / "place", project, lasting=True) for home in homes]
    for home, place in zip(homes, places, strict=True):
        home.mkdir()
        place.prepare()
    (tmp_path / "r2" / "place" / "db").touch()
    replace_project(project, draft, homes)
    for place in places:
        place.prepare()
    assert [(home / "place" / ".output" / "app").read_text() for home in homes] == ["newer", "old"]
    assert (tmp_path / "r2" / "place" / "db").exists()


POWER_CUT = """
truncate -s 16M image; mkfs.ext4 -q image; mkdir disk; mount -o loop image disk
mkdir disk/draft; echo code > disk/draft/app; "$0" -c "$1"
umount disk; mount -o loop image disk; cat disk/project/app; umount disk
"""
REPLACE_AND_CUT = """
import fcntl, os, pathlib, struct, outlive.ops.version as version
version.replace_project(pathlib.Path("disk/project"), pathlib.Path("disk/draft"), [])
fcntl.ioctl(os.open("disk", os.O_RDONLY), 0x8004587D, struct.pack("I", 2))  # EXT4_IOC_SHUTDOWN, and flush nothing
"""


@pytest.mark.slow
def test_the_copy_of_the_project_outlasts_a_power_cut(tmp_path: Path) -> None:
    command = ("unshare", "--mount", "sh", "-ec", POWER_CUT, sys.executable, REPLACE_AND_CUT)
    assert subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, check=True, timeout=60).stdout == b"code\n"


def test_hidden_files_are_named_if_their_contents_have_changed(tmp_path: Path) -> None:
    named = []
    for time, text in enumerate(("old", "new")):
        (hidden := tmp_path / "draft" / "web" / ".next").mkdir(parents=True)
        for name, contents in {"app": text, "same": "", f"{text}\udcff": "", "../.app.swp": text}.items():
            (hidden / name).write_text(contents)
        os.utime(hidden / "same", (time, time))
        (hidden / "link").symlink_to(text)
        named.append(replace_project(tmp_path / "project", tmp_path / "draft", []))
    assert named == ["", r"web/.next/app, web/.next/link, web/.next/new\xff, web/.next/old\xff"]


def test_a_file_keeps_its_time_as_long_as_it_has_the_same_contents(tmp_path: Path) -> None:
    known: dict[str, int] = {}
    for time, files in enumerate(({"same": "a", "changed": "a"}, {"same": "a", "changed": "b", "new": "a"}), 1):
        for name, contents in files.items():
            (tmp_path / name).write_text(contents)
            os.utime(tmp_path / name, (time, time))
        known = keep_file_times(tmp_path, Version([], files | {"empty/": "empty"}), known)
    assert {file.name: file.stat().st_mtime for file in tmp_path.iterdir()} == {"same": 1, "changed": 2, "new": 2}


def test_the_number_of_an_older_directory_is_not_used_again(tmp_path: Path) -> None:
    for name in ("before-9", "before-10", "before-12.tar"):
        (tmp_path / name).mkdir()
    assert unused(tmp_path, "before").name == "before-11"


def test_a_services_files_are_kept_on_another_file_system(tmp_path: Path) -> None:
    (tmp_path / "app").mkdir()
    (tmp_path / "app" / "db").write_text("state")
    with tempfile.TemporaryDirectory(dir="/dev/shm") as kept:
        move_own_state(tmp_path, Path(kept))
        assert Path(kept, "app", "db").read_text() == "state"
    assert not (tmp_path / "app").exists()


def test_a_deploy_that_is_broken_off_leaves_no_half_project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def remove_half(directory: Path) -> None:
        (directory / "prices").unlink()
        raise KeyboardInterrupt

    (project := tmp_path / "project").mkdir()
    (project / "prices").write_text("7")
    (place := Place(tmp_path / "place", project, lasting=True)).prepare()
    monkeypatch.setattr(shutil, "rmtree", remove_half)
    with pytest.raises(KeyboardInterrupt):
        drop_place(tmp_path, project, contract=True)
    monkeypatch.undo()
    place.prepare()
    assert (tmp_path / "place" / "prices").read_text() == "7"
    drop_place(tmp_path, project, contract=True)
    assert not (tmp_path / "place.discarded").exists()
