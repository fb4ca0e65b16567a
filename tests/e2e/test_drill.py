"""Snapshots are tried before they stand for the log: of a service that is honest, strict, or draws by chance."""

import contextlib
import itertools
import json
import re
import signal
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from tests.e2e.harness import GRACE, Answer, Client, Cluster, Clusters, PersistentClient, eventually

from outlive import limits

pytestmark = pytest.mark.slow

NOTES = (sys.executable, str(Path(__file__).parent / "apps" / "notes.py"))
STORED = (sys.executable, str(Path(__file__).parent / "apps" / "stored.py"))
SNAPSHOTS = ("--snapshot", "http", "--snapshot-entries", "60")
TEXT = b"x" * 500
STRICT = ("--limit", "10000")
"""Less than the first snapshot, of 20 notes: could one be put back, the log would be trimmed up to it."""


class Noted:
    """A cluster of notes, and how many there are."""

    def __init__(self, clusters: Clusters, *options: str, contract: bool = False) -> None:
        command, state = (STORED, "contract") if contract else (NOTES, "volatile")
        self.cluster = clusters.start((*command, *options), "--state", state, *SNAPSHOTS)
        self.count = 0

    def write(self, count: int) -> None:
        with PersistentClient(self.cluster.urls()) as client:
            for _ in range(count):
                assert client.write("/notes", TEXT).body == b'{"ok": true}'
        self.count += count

    def until(self, condition: Callable[[list[dict[str, Any]]], bool], what: str) -> list[dict[str, Any]]:
        """Write on until the replicas' own status is as wanted, and return it."""

        def look() -> list[dict[str, Any]] | None:
            self.write(20)
            found = statuses(self.cluster)
            return found if condition(found) else None

        return eventually(look, 60, what)

    def until_refused(self) -> Answer:
        """Write on until copies are found to differ, and return what a client is told then."""

        def refused() -> Answer | None:
            answer = client.write("/notes", TEXT)
            self.count += answer.status == 200
            return None if answer.status == 200 else answer

        with PersistentClient(self.cluster.urls()) as client:
            refusal = eventually(refused, 60, "a write is refused")
        assert refusal.code == "not_deterministic"
        return refusal

    def drop_command(self, hint: str) -> tuple[str | Path, ...]:
        """Return the command line that drops the letter which a refusal names."""
        (index,) = re.findall(r"deadletter drop (?:--force )?(\d+)", hint)
        return sys.executable, "-m", "outlive", "deadletter", "drop", index, "--data-dir", self.cluster.data_dir

    def texts(self) -> list[list[str]]:
        """Return what each copy holds."""
        self.cluster.settled()
        return [[note["text"] for note in json.loads(answer.body)] for answer in self.cluster.ask_apps("/notes")]

    def are_all_there(self) -> bool:
        return self.texts() == [[TEXT.decode()] * self.count] * 3


def statuses(cluster: Cluster) -> list[dict[str, Any]]:
    found = []
    for replica in cluster.status().replicas:
        with Client(replica.admin_url) as admin:
            found.append(json.loads(admin.ask("GET", "/status").body))
    return found


def drilled(found: list[dict[str, Any]], result: str) -> list[dict[str, Any]]:
    """Return those whose last drill ended so. While a slow one is under way, the next may fall to another replica."""
    return [one for one in found if one["snapshots"]["drill"]["result"] == result]


def test_the_log_of_an_honest_service_is_trimmed_after_a_drill(
    clusters: Clusters, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(GRACE, "100")
    noted = Noted(clusters)
    noted.until(lambda found: any(one["snapshots"]["drill"]["under_way"] for one in found), "a drill runs")
    found = noted.until(lambda found: all(one["log_begins"] for one in found), "all have trimmed")
    (one, *_) = drilled(found, "passed")
    assert one["snapshots"]["drill"]["why"] == ""
    assert not any(one["log_kept"] for one in found)
    assert not drilled(found, "failed")
    assert not drilled(found, "parted")
    noted.cluster.kill("r1", "app")
    assert noted.are_all_there()


@pytest.mark.long(short_form="test_a_drill_gives_a_restore_only_the_time_of_a_living_copy")
def test_a_restore_may_be_silent_for_longer_than_an_export(clusters: Clusters) -> None:
    """A drill waited for it and living copies did not. So the log was cut, and none could start again."""
    noted = Noted(clusters, "--slow", f"{limits.STATE_SILENCE_SECONDS_MAX + 1:.0f}")
    noted.until(lambda found: all(one["snapshots"]["taken"] for one in found), "each has a snapshot")
    noted.cluster.kill("r1", "app")
    eventually(lambda: "service restored" in noted.cluster.log(), 30, "r1 has restored it")
    assert noted.are_all_there()
    assert "can't be restored" not in noted.cluster.log()


@pytest.mark.long(short_form="test_a_snapshot_that_can_not_be_restored_costs_nothing")
def test_a_service_that_refuses_its_snapshot_keeps_its_log_and_starts_from_it(clusters: Clusters) -> None:
    """Each snapshot is taken, and none can be put back."""
    noted = Noted(clusters, *STRICT)
    found = noted.until(lambda found: bool(drilled(found, "failed")), "a drill has failed")
    (one, *_) = drilled(found, "failed")
    assert one["snapshots"]["drill"]["why"] == "PUT /snapshot is answered with 413"
    with Client(one["admin_url"]) as admin:
        assert b"\noutlive_log_kept 1.0\n" in admin.ask("GET", "/metrics").body
    taken = max(one["snapshots"]["taken"] for one in found)
    found = noted.until(lambda found: min(one["snapshots"]["taken"] for one in found) > taken + 2, "more are taken")
    assert {one["log_begins"] for one in found} == {0}
    told = [line for line in noted.cluster.log().splitlines() if "snapshots can't be restored, the log is kept" in line]
    assert len(told) == len({line.partition(" ")[0] for line in told}), "each replica tells it once"
    noted.cluster.kill_everything()
    noted.cluster = clusters.start((*NOTES, *STRICT), *SNAPSHOTS)
    assert noted.are_all_there()
    found = statuses(noted.cluster)
    assert all(one["log_kept"] for one in found), "a real restore has failed"
    assert all("413" in one["log_kept_why"] for one in found)
    assert b"a deploy may be refused: PUT /snapshot is answered with 413" in noted.cluster.stop_by_command()
    deployed = Cluster((*NOTES, *STRICT, "--ids"), noted.cluster.directory, *SNAPSHOTS)
    clusters.started.append(deployed)
    assert deployed.process.wait(30) == 3, "the log would be dropped, and nothing could start"
    assert "the snapshots have failed a restore or a drill" in deployed.log()


@pytest.mark.long(short_form="test_what_is_given_out_and_not_taken_back_fails")
def test_copies_of_a_service_that_forgets_begin_with_the_log(clusters: Clusters) -> None:
    """It takes each snapshot without a complaint, and no answer shows that something is gone."""
    noted = Noted(clusters, "--forget")
    found = noted.until(lambda found: bool(drilled(found, "failed")), "a drill has failed")
    (one, *_) = drilled(found, "failed")
    assert "changes /0/text" in one["snapshots"]["drill"]["why"]
    assert one["log_kept"]
    assert {one["log_begins"] for one in found} == {0}
    noted.cluster.kill("r1", "app")
    assert noted.are_all_there()
    noted.cluster.stop()
    noted.cluster = clusters.start(NOTES, *SNAPSHOTS, "--keep-log")
    assert noted.are_all_there()
    noted.until(lambda found: all(one["log_begins"] for one in found), "all have trimmed")


@pytest.mark.long(short_form="test_what_is_stored_and_not_answered_is_found")
def test_chance_that_no_answer_shows_is_found_in_the_state_and_no_write_follows(clusters: Clusters) -> None:
    noted = Noted(clusters, "--ids")
    refusal = noted.until_refused().body
    assert b"/id (random ids)" in refusal
    found = statuses(noted.cluster)
    (one, *_) = drilled(found, "parted")
    assert "/id; the likely cause: random ids" in one["snapshots"]["drill"]["why"]
    assert one["log_kept"]
    assert {one["log_begins"] for one in found} == {0}
    subprocess.run(noted.drop_command(json.loads(refusal)["hint"]), check=True, timeout=30)
    eventually(lambda: not any(one["log_kept"] for one in statuses(noted.cluster)), 20, "the parting is forgotten")
    noted.cluster.wait_ready()
    noted.until_refused()
    assert b"no last snapshot is taken" in noted.cluster.stop_by_command()


def test_a_copy_that_a_drill_finds_changed_answers_no_reads_though_it_is_the_oldest(clusters: Clusters) -> None:
    noted = Noted(clusters)
    for name in ("r2", "r3"):
        noted.cluster.kill(name, "app")
    noted.cluster.wait_ready()
    with Client(noted.cluster.replica("r1").app_url) as app:
        assert app.ask("POST", "/notes", b"past the sidecar").status == 200
    noted.until_refused()

    def readers() -> list[str]:
        return [one["name"] for one in statuses(noted.cluster) if one["answers_all_reads"]]

    eventually(lambda: readers() in (["r2"], ["r3"]), 10, "a sound copy answers all reads")
    for url in noted.cluster.urls():
        with Client(url) as client:
            assert json.loads(client.ask("GET", "/notes").body) == [{"text": TEXT.decode()}] * noted.count


@pytest.mark.long(short_form="test_a_contract_copy_has_parted_only_if_nothing_else_explains_its_state")
def test_a_contract_copy_that_has_lost_a_write_is_found_and_gets_it_back(clusters: Clusters) -> None:
    """Its disk has lost a note, and it still tells its index."""
    noted = Noted(clusters, contract=True)
    noted.write(2)
    noted.cluster.settled()
    for number in (1, 2):  # so any two copies differ, whichever the next drill compares
        with contextlib.closing(sqlite3.connect(noted.cluster.data_dir / f"r{number}/app/notes.db")) as files, files:
            files.execute("UPDATE notes SET text = ? WHERE rowid = 1", (f"lost at r{number}",))
    refusal = json.loads(noted.until_refused().body)
    assert re.search("their snapshots at .*/text", refusal["title"])
    drop = noted.drop_command(refusal["hint"])
    refused = subprocess.run(drop, capture_output=True, check=False, timeout=30)
    assert b"may lack state" in refused.stderr  # a drill can't tell this from an export that forgets
    subprocess.run((*drop, "--force"), check=True, timeout=30)
    noted.until(lambda found: all(one["log_begins"] for one in found), "all have trimmed")
    assert noted.are_all_there()


@pytest.mark.long(short_form="test_the_replay_of_an_old_log_does_not_count")
def test_a_drill_over_an_old_log_does_not_cost_what_the_first_export_forgets(
    clusters: Clusters, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No like comes while drills run. The old log is longer than the grace period, but a replay does not count."""
    monkeypatch.setenv(GRACE, "190")
    cluster = clusters.start(NOTES)
    with PersistentClient(cluster.urls()) as client:
        assert client.write("/like", b"").body == b'{"likes": 1}'
        assert {client.write("/notes", TEXT).status for _ in range(200)} == {200}
    assert cluster.stop() == 0
    noted = Noted(clusters)

    def has_passed() -> bool:
        noted.write(2 * (noted.count < 180))  # a drill may wait for a later snapshot
        return "restore drill passed" in noted.cluster.log()

    eventually(has_passed, 60, "a drill passes", 0.2)
    noted.write(180 - noted.count)
    with pytest.raises(TimeoutError):
        eventually(lambda: any(one["log_begins"] for one in statuses(noted.cluster)), 5, "a log is cut", 0.5)
    assert noted.cluster.stop() == 0
    with PersistentClient(clusters.start(NOTES).urls()) as client:
        assert client.write("/like", b"").body == b'{"likes": 2}'


def test_no_plain_stop_ends_the_copies_once_a_drill_shows_that_a_cut_log_held_more(clusters: Clusters) -> None:
    noted = Noted(clusters)
    noted.until(lambda found: all(one["log_begins"] for one in found), "all have trimmed")
    with PersistentClient(noted.cluster.urls()) as client:
        noted.until(
            lambda found: bool(client.write("/like", b"")) and any(one["log_kept"] for one in found), "a drill fails"
        )
    stop = (sys.executable, "-m", "outlive", "stop", "--data-dir", str(noted.cluster.data_dir))
    eventually(lambda: all(one["snapshots_suspected"] for one in statuses(noted.cluster)), 30, "all know of it")
    refused = subprocess.run(stop, capture_output=True, text=True, check=False, timeout=30)
    assert (refused.returncode, "a stop would lose it" in refused.stderr) == (2, True)
    noted.cluster.process.send_signal(signal.SIGINT)
    eventually(lambda: "then press Ctrl-C again" in noted.cluster.log(), 10, "the first Ctrl-C only warns")
    noted.cluster.process.send_signal(signal.SIGINT)
    assert noted.cluster.process.wait(30) == 0


def test_no_plain_drop_or_stop_ends_the_last_copies_that_hold_what_the_export_forgets(clusters: Clusters) -> None:
    """No like comes while drills run, so they pass. The restored copy was taken for one that goes by chance."""
    noted = Noted(clusters)
    with PersistentClient(noted.cluster.urls()[1:]) as client:
        assert client.write("/like", b"").body == b'{"likes": 1}'
        noted.until(lambda found: all(one["log_begins"] for one in found), "all have trimmed")
        noted.cluster.kill("r1", "app")
        assert client.write("/like", b"").body == b'{"likes": 2}'
    # Further writes would lead to a snapshot after that like, and r1 might fetch it before it gives up.
    eventually(lambda: all(one["writes_refused"] for one in statuses(noted.cluster)), 60, "writes are refused")
    assert "a snapshot that leaves state out" in json.loads(noted.until_refused().body)["hint"]
    letters = (sys.executable, "-m", "outlive", "deadletter")
    where = ("--data-dir", str(noted.cluster.data_dir))
    listed = subprocess.run((*letters, "list", "-o", "json", *where), capture_output=True, check=True, timeout=30)
    (letter,) = json.loads(listed.stdout)
    drop = (*letters, "drop", str(letter["index"]), *where)
    refused = subprocess.run(drop, capture_output=True, text=True, check=False, timeout=30)
    assert "from a snapshot, and that may lack state" in refused.stderr
    status, stop = (
        subprocess.run((*letters[:-1], verb, *where), capture_output=True, text=True, check=False, timeout=30)
        for verb in ("status", "stop")
    )
    assert "don't stop them" in status.stdout
    assert (stop.returncode, "a stop would lose it" in stop.stderr) == (2, True)
    noted.cluster.process.send_signal(signal.SIGINT)
    eventually(lambda: "then press Ctrl-C again" in noted.cluster.log(), 10, "the first Ctrl-C only warns")
    assert [one["restarts"] for one in statuses(noted.cluster)[1:]] == [0, 0]
    subprocess.run((*drop, "--force"), check=True, timeout=30)
    noted.cluster.wait_ready()
    assert noted.are_all_there()


@pytest.mark.long(short_form="test_a_wrong_read_explains_states_that_differ")
def test_what_only_a_read_shows_keeps_the_log_and_outlives_a_restart(clusters: Clusters) -> None:
    """The snapshot leaves it out, so exports are equal. One replica has seen the read, and all have to know it."""
    noted = Noted(clusters)
    with Client(noted.cluster.urls()[0]) as client:
        assert client.ask("GET", "/last").status == 200
        until = time.monotonic() + 3 * limits.SNAPSHOT_TELL_SECONDS
        eventually(lambda: time.monotonic() > until, 10, "the others have had three chances to hear of it")
        found = noted.until(lambda found: all(one["log_kept"] for one in found), "all know that a drill has failed")
        assert "changes GET /last, its answer" in drilled(found, "failed")[0]["snapshots"]["drill"]["why"]
    with Client(noted.cluster.urls()[0]) as client:
        for number in range(limits.SAMPLES_MAX):  # later snapshots get other samples, which they pass
            assert client.ask("GET", f"/notes?{number}").status == 200
    later = noted.count + 120
    found = noted.until(lambda found: any(one["snapshots"]["drill"]["restored"] > later for one in found), "one more")
    assert not drilled(found, "passed")
    noted.cluster.kill_everything()
    noted.cluster = clusters.start(NOTES, *SNAPSHOTS)
    assert noted.are_all_there()
    assert all(one["log_kept"] for one in statuses(noted.cluster))
    assert [json.loads(answer.body) for answer in noted.cluster.ask_apps("/last")] == [{"text": TEXT.decode()}] * 3


def test_what_only_the_answer_to_a_write_shows_keeps_the_log_and_outlives_a_restart(clusters: Clusters) -> None:
    cluster, likes = clusters.start(NOTES, *SNAPSHOTS), itertools.count(1)

    def like() -> bool:
        with PersistentClient(cluster.urls()) as client:
            assert json.loads(client.write("/like", b"").body) == {"likes": next(likes)}
        return all(one["log_kept"] for one in statuses(cluster))

    eventually(like, 60, "all know that a drill has failed")
    assert "changes POST /like, its answer" in drilled(statuses(cluster), "failed")[0]["snapshots"]["drill"]["why"]
    cluster.kill_everything()
    cluster = clusters.start(NOTES, *SNAPSHOTS)
    assert like()
    assert cluster.stop() == 0
    cluster = clusters.start((*NOTES, "--limit", "1000000"), *SNAPSHOTS, "--keep-log")
    like()  # another version, which might have mended the export, does not begin with the old snapshots either
