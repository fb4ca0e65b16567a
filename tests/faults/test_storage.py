"""Disks that fail, fill up, slow down or rot under a running replica: it ends rather than vouch for what it lost."""

import os
import random
import shutil
import signal
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import msgspec
import pytest
from tests.cases import gate_runs
from tests.e2e.harness import Client, Cluster, Clusters, PersistentClient, add, eventually
from tests.faults.damage import flip, places
from tests.faults.judge import PROGRESS_SECONDS_MAX, judge, judge_disks
from tests.faults.lab import ENDED_BY_DAMAGE, Lab, running
from tests.faults.load import Load
from tests.faults.network import run
from tests.faults.strace import COMMIT, FAILS, FULL, KILLS, sabotage, slowed

from outlive.config import Consensus, SidecarConfig, SnapshotConfig
from outlive.consensus.core import Persist
from outlive.errors import IdentityRefused, StorageBroken
from outlive.ops.compose import identity
from outlive.storage.environment import DATA_NAME
from outlive.storage.identity import STORE_NAME, claimed_mode
from outlive.storage.lmdb import LmdbStore
from outlive.strict_toml import dump
from outlive.types import Vote
from outlive.wire import decode_batch, encode_batch, encode_command

pytestmark = pytest.mark.slow

CLIENTS = 6
THINK_SECONDS = 0.02
VICTIM = 1
REFUSED = (IdentityRefused.exit_code, StorageBroken.exit_code)
DISK_BYTES = 16 * 1024 * 1024
CROWDED_BYTES = 200 * 1024 * 1024
LARGE = b" " * 1_000_000
LITTLE_ROOM_BYTES = 3 * 1024 * 1024
"""Of that: too little to take new commands, enough for what was promised already."""


def load_of(lab: Lab) -> Load:
    return Load(lab.urls(), CLIENTS, 1, THINK_SECONDS)


def data_file(lab: Lab) -> Path:
    return lab.data(VICTIM) / STORE_NAME / DATA_NAME


@pytest.mark.parametrize(
    ("calls", "what"), [("fdatasync", FAILS), ("pwrite64,pwritev", FAILS), ("pwrite64,pwritev", FULL)]
)
def test_a_commit_that_fails_ends_the_process_and_loses_nothing(lab: Lab, calls: str, what: str) -> None:
    """LMDB itself would go on after a failed fsync, and vouch for what is not there."""
    lab.kill(VICTIM)
    lab.start(VICTIM, under=sabotage(calls, what, "20"))
    with load_of(lab) as load:
        assert lab.exit_code(VICTIM) == StorageBroken.exit_code
        load.wait_progress(PROGRESS_SECONDS_MAX)
        lab.start(VICTIM)
        load.wait_progress(PROGRESS_SECONDS_MAX)
    judge(lab, load)
    judge_disks(lab)


@pytest.mark.parametrize("call", gate_runs(1, 40, of=(1, 2, 7, 40, 61)))
def test_a_replica_killed_at_a_persistence_call_comes_back(lab: Lab, call: int) -> None:
    lab.kill(VICTIM)
    lab.start(VICTIM, under=sabotage(COMMIT, KILLS, str(call)))
    with load_of(lab) as load:
        assert lab.exit_code(VICTIM) == -signal.SIGKILL
        lab.start(VICTIM)
        load.wait_progress(PROGRESS_SECONDS_MAX)
    judge(lab, load)
    judge_disks(lab)


def test_a_slow_disk_slows_nobody_else(lab: Lab) -> None:
    """Whatever role it has: a leader's own vote is not needed for a quorum."""
    slow = lab.leader()
    lab.kill(slow)
    lab.start(slow, under=slowed("fdatasync", 0.5))
    with load_of(lab) as load:
        load.wait_progress(PROGRESS_SECONDS_MAX, writes=300)
    judge(lab, load)


def test_a_log_cut_short_under_a_running_replica_ends_it_and_is_refused(lab: Lab) -> None:
    """A page past the end of a mapped file is a SIGBUS.

    A commit that is under way makes the file long again, with holes that only the next start reads. So it is cut again.
    """

    def ends_when_cut() -> bool:
        os.truncate(data_file(lab), 4 * 4096)
        return VICTIM not in lab.running()

    with load_of(lab) as load:
        load.wait_progress(PROGRESS_SECONDS_MAX, writes=100)
        eventually(ends_when_cut, 30, "the replica ends")
        assert lab.exit_code(VICTIM) in ENDED_BY_DAMAGE
        assert refuses(lab, VICTIM)
        load.wait_progress(PROGRESS_SECONDS_MAX)
    judge(lab, load)
    judge_disks(lab)


@pytest.mark.parametrize("kept", [0.0, 0.5])
def test_a_truncated_log_is_refused(lab: Lab, kept: float) -> None:
    with load_of(lab) as load:
        load.wait_progress(PROGRESS_SECONDS_MAX, writes=100)
        lab.kill(VICTIM)
        os.truncate(data_file(lab), int(data_file(lab).stat().st_size * kept))
        assert refuses(lab, VICTIM)
        load.wait_progress(PROGRESS_SECONDS_MAX)
    judge(lab, load)


@pytest.mark.parametrize("seed", gate_runs(0, of=range(3)))
def test_a_flipped_bit_is_refused_or_makes_no_difference(lab: Lab, seed: int) -> None:
    """One in LMDB's own pages may come to light only when the page is written anew, or at the next start."""
    draw = random.Random(seed)
    with load_of(lab) as load:
        load.wait_progress(PROGRESS_SECONDS_MAX, writes=100)
    lab.kill(VICTIM)
    by_class = places(lab.data(VICTIM))
    flip(lab.data(VICTIM), draw.choice(by_class[draw.choice(sorted(by_class))]), draw)
    refuses(lab, VICTIM)
    judge(lab, load)
    judge_disks(lab, VICTIM)


@pytest.mark.parametrize("consensus", ["paxos", "raft"])
def test_a_disk_set_back_unseen_parts_no_copies_in_silence(tmp_path: Path, consensus: Consensus) -> None:
    """Replica 1 alone knows what was acknowledged and lost, and comes back when the others have other writes."""
    with running(tmp_path, consensus=consensus) as lab:
        lab.kill(3, 2)
        old = tmp_path / "old"
        shutil.copytree(lab.data(2), old)
        lab.start(2)
        write(lab, 1, 30)
        lab.signal(1, signal.SIGSTOP)
        lab.kill(2)
        shutil.rmtree(lab.data(2))
        old.rename(lab.data(2))
        lab.start(2, 3)
        lab.ready(2, 3)
        write(lab, 3, 40)
        lab.signal(1, signal.SIGCONT)
        # Replica 1 turns replica 2 away. That leaves one against one, and whichever notices it first ends.
        ended = eventually(lambda: {1, 3} - set(lab.running()), 30, "one of the two sides ends")
        for number in ended:
            assert lab.exit_code(number) == StorageBroken.exit_code
            assert "another log than this one" in lab.log(number)
        assert not lab.troubles()


class ContractLab(Lab):
    """Its service keeps notes in a database of its own."""

    def config(self, number: int) -> SidecarConfig:
        config, stored = super().config(number), [sys.executable, "tests/e2e/apps/stored.py"]
        app = msgspec.structs.replace(config.app, command=stored, state_dir=str(self.home(number) / "app"))
        return msgspec.structs.replace(config, app=app, state="contract")

    def post(self, number: int, *paths: str) -> None:
        with PersistentClient([self.url(number)]) as client:
            for path in paths:
                assert client.write(path, b"a note").status == (500 if path == "/fail" else 200)

    def keeps_state_at_rescue(self, number: int) -> bool:
        """Rescue a stopped replica and start it. Say whether its service goes on from its own state."""
        settings = self.home(number) / "sidecar.toml"
        run(sys.executable, "-m", "outlive", "members", "rescue", "--config", str(settings), "--majority-is-lost")
        settings.write_text(dump(msgspec.structs.replace(self.config(number), epoch=2)))
        logged = len(self.log(number))
        self.start(number)
        self.ready(number)
        return "goes on from its own state" in self.log(number)[logged:]


class CheckpointedLab(ContractLab):
    """It takes a snapshot every five commands."""

    def config(self, number: int) -> SidecarConfig:
        return msgspec.structs.replace(super().config(number), snapshot=SnapshotConfig("http", entries=5, drill=False))


def follows_after_restart(lab: Lab) -> bool:
    """Start replica 2 anew, and say whether replica 1 leads.

    If 2 led, it might use the same ballot again once it is set back. Then 1 would take its own vote for the chosen one.
    """
    lab.kill(2)
    lab.start(2)
    lab.ready(1, 2)
    return lab.leader((1, 2)) == 1


@pytest.mark.parametrize(
    ("lost", "instead", "why"),
    [
        (["/fail"], [], "lacks what it had up to slot"),
        (["/notes"], ["/fail"], "lacks the request that was answered"),
        (["/notes", "/fail"], ["/fail"] * 2, "another log than this one"),
    ],
    ids=["a failure", "a write", "both"],
)
def test_a_failed_request_hides_no_fork_of_the_log(
    tmp_path: Path, lost: list[str], instead: list[str], why: str
) -> None:
    """A 5xx names no request, and a `contract` copy does not answer again.

    Replica 1 does not know that its last slot was chosen, so it takes the others' command there.
    """
    with closing(ContractLab(tmp_path)) as lab, lab.up():
        lab.post(2, "/notes")
        lab.kill(3, 2)
        old = shutil.copytree(lab.home(2), tmp_path / "old")
        eventually(lambda: follows_after_restart(lab), 60, "replica 1 leads")
        lab.post(1, *lost)
        lab.kill(1, 2)
        if instead:
            (lab.data(1) / "answers" / "reached").unlink()  # as by a power cut: the other checks have to do
        shutil.rmtree(lab.home(2))
        old.rename(lab.home(2))
        lab.start(2, 3)
        lab.ready(2, 3)
        lab.post(3, *instead, *["/notes"] * 10)
        lab.start(1)
        for number in eventually(lambda: {1, 3} - set(lab.running()), 30, "one of the two sides ends"):
            assert lab.exit_code(number) == StorageBroken.exit_code
            assert why in lab.log(number)
        assert not lab.troubles()
        lab.kill(*lab.running())
        assert lab.keeps_state_at_rescue(1) == ("lacks" not in why)  # as the docs advise, to see what this side has


@pytest.mark.parametrize("on_disk", ["a note", "a plan"])
def test_a_rescued_service_holds_what_its_log_has(tmp_path: Path, on_disk: str) -> None:
    """A slot is executed once it is known to be chosen. A slow disk may still hold an older vote there."""
    with closing(CheckpointedLab(tmp_path)) as lab, lab.up():
        lab.post(1, *["/notes"] * 7)
        lab.kill(1, 2, 3)
        with closing(LmdbStore(lab.data(1), identity(lab.config(1)), claimed_mode(lab.data(1)))) as store:
            stored = store.recover()
            slot, vote = max(stored.votes.items())
            (command,) = decode_batch(vote.batch)
            batch = encode_batch([encode_command(msgspec.structs.replace(command, body=on_disk.encode()))])
            store.commit([Persist(1, stored.promised, [(slot, Vote(vote.ballot, batch))], stored.chosen)])
        assert lab.keeps_state_at_rescue(1) == (on_disk == "a note")
        with Client(lab.url(1)) as client:
            assert msgspec.json.decode(client.ask("GET", "/notes").body)[6:] == [{"text": on_disk}]


def write(lab: Lab, number: int, count: int) -> None:
    """Have a replica take so many writes."""
    with PersistentClient([lab.url(number)]) as client:
        for _ in range(count):
            assert client.write("/integer", add(1)).status == 201


def refuses(lab: Lab, number: int) -> bool:
    """Start a replica, and say whether it refuses what it finds; if not, it answers."""
    lab.start(number)
    eventually(lambda: number not in lab.running() or lab.status(number), 10, "the replica starts or refuses to")
    if number in lab.running():
        return False
    assert lab.exit_code(number) in REFUSED
    return True


def test_a_full_disk_ends_a_replica_and_loses_nothing(lab: Lab) -> None:
    """Filled at one stroke by something else, so that there was no time to refuse writes."""
    lab.kill(VICTIM)
    with small_disk(lab.data(VICTIM)) as filler, load_of(lab) as load:
        lab.start(VICTIM)
        lab.ready(VICTIM)
        fill(filler, 0)
        assert lab.exit_code(VICTIM) == StorageBroken.exit_code
        load.wait_progress(PROGRESS_SECONDS_MAX)
        filler.unlink()
        lab.start(VICTIM)
        load.wait_progress(PROGRESS_SECONDS_MAX)
        judge(lab, load)
        judge_disks(lab)


def test_disks_that_fill_up_stop_writes_early_and_only_until_there_is_room(lab: Lab) -> None:
    lab.kill(*lab.numbers)
    with ExitStack() as disks, load_of(lab) as load:
        fillers = [disks.enter_context(small_disk(lab.data(number))) for number in lab.numbers]
        lab.start()
        lab.ready()
        load.wait_progress(PROGRESS_SECONDS_MAX)
        for filler in fillers:
            fill(filler, LITTLE_ROOM_BYTES)
        eventually(lambda: load.tally["507 disk_full"], 10, "writes are refused")
        assert lab.running() == [*lab.numbers]
        for filler in fillers:
            filler.unlink()
        load.wait_progress(PROGRESS_SECONDS_MAX)
        assert lab.running() == [*lab.numbers]
        judge(lab, load)
        judge_disks(lab)


@pytest.fixture
def crowded(tmp_path: Path) -> Iterator[Clusters]:
    """Runs whose replicas share one small disk, so that every command takes its room three times."""
    data = tmp_path / "cluster" / "data"
    data.mkdir(parents=True)
    run("mount", "-t", "tmpfs", "-o", f"size={CROWDED_BYTES}", "tmpfs", str(data))
    clusters = Clusters(tmp_path)
    try:
        yield clusters
    finally:
        clusters.stop()
        run("umount", "--lazy", str(data))


def values(cluster: Cluster) -> list[int]:
    """Read the counter at every replica."""
    answers = []
    for url in cluster.urls():
        with Client(url) as client:
            answers.append(client.ask("GET", "/integer"))
    return [answer.value for answer in answers]


def test_replicas_that_fill_one_disk_refuse_writes_and_go_on_reading(crowded: Clusters) -> None:
    cluster = crowded.start("counter-python")
    before = cluster.status()

    def write_until_full(url: str) -> None:
        with Client(url) as client:
            while client.ask("POST", "/integer", LARGE).code != "disk_full":
                pass

    with ThreadPoolExecutor() as pool:
        list(pool.map(write_until_full, cluster.urls() * 4))
    after = cluster.settled()
    assert [replica.sidecar_pid for replica in after.replicas] == [replica.sidecar_pid for replica in before.replicas]
    assert values(cluster) == [0, 0, 0]


def test_a_run_starts_on_a_full_disk_and_answers_reads(crowded: Clusters) -> None:
    first = crowded.start("counter-python")
    with PersistentClient(first.urls()) as client:
        client.write("/integer", add(7))
    first.settled()
    filler = first.data_dir / "filler"
    fill(filler, 0)
    first.kill_everything()
    again = crowded.start("counter-python")
    assert values(again) == [7, 7, 7]
    with Client(again.urls()[0]) as patient:
        assert patient.ask("POST", "/integer", add(1)).code == "disk_full"
        filler.unlink()
        eventually(lambda: patient.ask("POST", "/integer", add(1)).status == 201, 10, "there is room again")
    again.settled()
    assert values(again) == [8, 8, 8]


@contextmanager
def small_disk(directory: Path) -> Iterator[Path]:
    """Have `directory`, contents included, on a disk of a few megabytes; yields the name of a file to fill it with."""
    aside = directory.with_name("aside")
    directory.rename(aside)
    directory.mkdir()
    run("mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", str(directory))
    try:
        shutil.copytree(aside, directory, dirs_exist_ok=True)
        yield directory / "filler"
    finally:
        run("umount", "--lazy", str(directory))


def fill(filler: Path, left_bytes: int) -> None:
    """Leave so much room, at most, on the disk that holds `filler`; its replica takes what it can meanwhile."""
    with suppress(OSError), filler.open("wb", buffering=0) as file:
        file.write(bytes(shutil.disk_usage(filler.parent).free - left_bytes))
