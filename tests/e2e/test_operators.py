"""What an operator does to a stopped run, a deploy or a rescue, changes nothing that was answered."""

import functools
import json
import shutil
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from tests.e2e.harness import Client, Cluster, Clusters, eventually

from outlive.addresses import split_address
from outlive.storage.identity import claimed_epoch

pytestmark = pytest.mark.slow

ITEMS = (sys.executable, str(Path(__file__).parent / "apps" / "items.py"))
SLOW = (sys.executable, str(Path(__file__).parent / "apps" / "slow.py"))
NO_EXPORT = (sys.executable, "-m", "http.server", "--bind", "127.0.0.1", "{port}")
DIRECTORY = ("--state", "directory")


def post(cluster: Cluster, item: str) -> int:
    with Client(cluster.urls()[0], 30) as client:
        return client.ask("POST", "/", item.encode()).status


def items(cluster: Cluster) -> list[str]:
    with Client(cluster.urls()[0], 30) as client:
        return [*json.loads(client.ask("GET", "/").body)]


def test_a_rescue_does_not_execute_what_had_failed(clusters: Clusters, tmp_path: Path) -> None:
    locked = tmp_path / "locked"
    command = ("env", f"LOCKED={locked}", *ITEMS, "items")
    cluster = clusters.start(command)
    locked.touch()
    assert post(cluster, "alice") == 500
    cluster.settled()
    locked.unlink()
    assert [post(cluster, item) for item in ("bob", "carol")] == [201, 201]
    cluster.settled()
    assert cluster.stop() == 0
    for name in ("r2", "r3"):
        shutil.rmtree(cluster.data_dir / name)
    rescue = ("members", "rescue", "r1", "--majority-is-lost", "--data-dir", str(cluster.data_dir))
    said = subprocess.run([sys.executable, "-m", "outlive", *rescue], check=True, capture_output=True).stderr
    assert b"acknowledged writes that only the lost replicas had are gone" in said
    assert items(clusters.start(command)) == ["bob", "carol"]


@pytest.mark.parametrize("core", ["paxos", "raft"])
@pytest.mark.long(short_form="test_its_own_entry_comes_after_a_snapshot_that_is_further_than_the_log")
def test_a_replica_is_rescued_that_had_just_fetched_a_snapshot(clusters: Clusters, tmp_path: Path, core: str) -> None:
    """Its log ends before that, and the snapshot names the lost replicas as voters."""
    command, options = (*ITEMS, "items"), (*DIRECTORY, "--consensus", core)
    for names, kept in ((["one"], "earlier"), (["two", "three", "four"], "later")):
        cluster = clusters.start(command, *options)
        assert {post(cluster, name) for name in names} == {201}
        cluster.settled()
        assert cluster.stop() == 0
        shutil.copytree(cluster.data_dir / "r1" / "data", tmp_path / kept)
    for name in ("r1/data", "r2", "r3"):
        shutil.rmtree(cluster.data_dir / name)
    shutil.copytree(tmp_path / "later" / "snapshots", tmp_path / "earlier" / "snapshots", dirs_exist_ok=True)
    shutil.copytree(tmp_path / "earlier", cluster.data_dir / "r1" / "data")
    rescue = ("members", "rescue", "r1", "--majority-is-lost", "--data-dir", str(cluster.data_dir))
    subprocess.run([sys.executable, "-m", "outlive", *rescue], check=True)
    cluster = clusters.start(command, *options)
    assert post(cluster, "five") == 201
    assert sorted(items(cluster)) == ["five", "four", "one", "three", "two"]


@pytest.mark.long(short_form="test_a_replica_whose_log_the_others_contradict_keeps_its_own_writes")
def test_a_rescue_shows_the_writes_of_a_replica_whose_log_was_outvoted(clusters: Clusters, tmp_path: Path) -> None:
    """It had fetched a snapshot from the other side before it noticed, and that took the place of its own writes."""
    command, sides = (*ITEMS, "items"), {"common": ["one"], "ours": ["mine"], "theirs": ["two", "three", "four"]}
    for side, names in sides.items():
        cluster = clusters.start(command, *DIRECTORY)
        assert {post(cluster, name) for name in names} == {201}
        cluster.settled()
        assert cluster.stop() == 0
        shutil.copytree(cluster.data_dir, tmp_path / side, symlinks=True)
        shutil.rmtree(cluster.data_dir)
        shutil.copytree(tmp_path / ("ours" if side == "theirs" else "common"), cluster.data_dir, symlinks=True)
    data = cluster.data_dir / "r1" / "data"
    shutil.copytree(tmp_path / "theirs/r1/data/snapshots", data / "snapshots", dirs_exist_ok=True)
    (data / "answers" / "ledger.outvoted").write_text("most replicas have another log than this one")
    rescue = ("members", "rescue", "r1", "--majority-is-lost", "--data-dir", str(cluster.data_dir))
    said = subprocess.run([sys.executable, "-m", "outlive", *rescue], check=True, capture_output=True).stderr
    assert sorted(items(clusters.start(command, *DIRECTORY))) == ["mine", "one"]
    assert b"snapshots.unused" in said


def test_a_rescue_leaves_no_two_clusters_behind_one_front(clusters: Clusters, tmp_path: Path) -> None:
    command, rescue = (*ITEMS, "items"), (sys.executable, "-m", "outlive", "members", "rescue", "--majority-is-lost")
    cluster = clusters.start(command)
    assert post(cluster, "one") == 201
    assert cluster.stop() == 0
    backup = shutil.copytree(cluster.data_dir, tmp_path / "backup", symlinks=True)
    subprocess.run([*rescue, "r1", "--data-dir", backup], check=True)
    assert [claimed_epoch(each / "r1" / "data") for each in (cluster.data_dir, backup)] == [1, 2]

    subprocess.run([*rescue, "--config", cluster.data_dir / "r1" / "sidecar.toml"], check=True)
    refused = Cluster(command, cluster.directory)
    clusters.started.append(refused)
    assert refused.process.wait(30) == 3
    eventually(lambda: "r1 was rescued" in refused.log(), 5, "it says why")
    subprocess.run([*rescue, "r1", "--data-dir", cluster.data_dir], check=True)
    assert items(clusters.start(command)) == ["one"]


def test_no_write_waits_for_the_replay_of_a_newcomer(clusters: Clusters) -> None:
    """Of two voters, both have to answer. So the second votes only once it has executed the log."""
    cluster, writes = clusters.start(SLOW, "--replicas", "1"), 100
    with Client(cluster.urls()[0]) as client:
        assert {client.ask("POST", "/").status for _ in range(writes)} == {200}
    add = ("members", "add", "--no-wait", "--data-dir", str(cluster.data_dir))
    subprocess.run([sys.executable, "-m", "outlive", *add], check=True)
    with Client(cluster.replica("r1").admin_url) as admin:
        eventually(lambda: admin.ask("GET", "/members").body.count(b'"voter"') == 2, 60, "r2 votes")
    assert [answer.body for answer in cluster.ask_apps("/")] == [b"%d" % writes] * 2


@pytest.mark.parametrize(("options", "warns"), [(DIRECTORY, False), (("--snapshot", "http"), True)])
def test_stop_warns_if_the_last_snapshot_fails(clusters: Clusters, options: tuple[str, ...], warns: bool) -> None:
    cluster = clusters.start((*ITEMS, "items") if options == DIRECTORY else NO_EXPORT, *options)
    post(cluster, "one")
    said = cluster.stop_by_command()
    assert (b"no last snapshot was taken" in said) == warns, said


def test_a_client_that_stalls_spoils_neither_a_stop_nor_the_deploy_after_it(clusters: Clusters) -> None:
    cluster = clusters.start((*ITEMS, "old"), *DIRECTORY)
    with socket.create_connection(split_address(cluster.urls()[1].removeprefix("http://"))) as stalled:
        stalled.sendall(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nx")
        assert post(cluster, "one") == 201
        assert cluster.stop() == 0
    assert items(clusters.start((*ITEMS, "new", "old"), *DIRECTORY)) == ["one"]


@pytest.mark.long(short_form="test_the_way_back_leads_past_a_version_that_never_came_up")
def test_a_deploy_that_never_came_up_needs_no_last_snapshot(clusters: Clusters) -> None:
    cluster = clusters.start((*ITEMS, "old"), *DIRECTORY)
    assert post(cluster, "one") == 201
    assert cluster.stop() == 0
    broken = Cluster((sys.executable, "-c", "x ("), cluster.directory, *DIRECTORY)
    clusters.started.append(broken)
    eventually(lambda: broken.log().count("attempt=") >= 21, 90, "a run that has data goes on trying")
    assert broken.stop() == 0
    assert "no last snapshot" not in broken.log()


@pytest.mark.long(short_form="test_stop_says_if_a_migration_is_in_no_snapshot")
def test_a_migration_that_is_in_no_snapshot_is_not_skipped(clusters: Clusters) -> None:
    first, migrating, last = (*ITEMS, "old"), (*ITEMS, "new", "old"), (*ITEMS, "new")
    cluster = clusters.start(first, *DIRECTORY)
    assert post(cluster, "one") == 201
    cluster.settled()
    assert cluster.stop() == 0
    forgetful = Cluster(migrating, cluster.directory)
    clusters.started.append(forgetful)
    assert forgetful.process.wait(30) == 2
    assert not (cluster.data_dir / "before-1").exists(), "without the driver, it is refused before the log is dropped"
    assert_runs(clusters, migrating, ["one"])

    refused = Cluster(last, cluster.directory, *DIRECTORY)
    clusters.started.append(refused)
    assert refused.process.wait(30) == 3
    eventually(lambda: "took no write and so no snapshot" in refused.log(), 5, "it says why")
    assert_runs(clusters, first, ["one"])

    cluster = clusters.start(migrating, *DIRECTORY)
    assert post(cluster, "two") == 201
    cluster.settled()
    assert cluster.stop() == 0
    assert_runs(clusters, last, ["one", "two"])
    assert_runs(clusters, (*last, "never there"), ["one", "two"])


def assert_runs(clusters: Clusters, command: tuple[str, ...], expected: list[str]) -> None:
    cluster = clusters.start(command, *DIRECTORY)
    assert items(cluster) == expected
    assert cluster.stop() == 0


def stop_with_emptied_files(clusters: Clusters) -> Cluster:
    cluster = clusters.start((*ITEMS, "items"), *DIRECTORY)
    assert post(cluster, "one") == 201
    cluster.settled()
    for file in cluster.data_dir.glob("r*/app/*"):
        file.write_text("[]")  # of a directory without files, no first snapshot would be taken
    assert cluster.stop() == 0
    return cluster


def test_the_operator_chooses_between_a_last_snapshot_and_a_log_that_differ(clusters: Clusters) -> None:
    cluster = stop_with_emptied_files(clusters)
    refused = Cluster((*ITEMS, "items"), cluster.directory, *DIRECTORY)
    clusters.started.append(refused)
    assert refused.process.wait(90) == 3
    eventually(lambda: "the last snapshot and the log differ in items" in refused.log(), 5, "it says why")
    deploy = Cluster((*ITEMS, "other"), cluster.directory, *DIRECTORY, "--trust", "log")
    clusters.started.append(deploy)
    assert deploy.process.wait(30) == 2
    assert not [*cluster.data_dir.glob("r*/data/snapshots.unused")]
    cluster = clusters.start((*ITEMS, "items"), *DIRECTORY, "--trust", "log")
    assert items(cluster) == ["one"]
    assert cluster.stop() == 0

    (cluster.data_dir / "cluster.json").unlink()
    refused = Cluster((*ITEMS, "items"), cluster.directory, *DIRECTORY)
    clusters.started.append(refused)
    assert refused.process.wait(30) == 3
    eventually(lambda: "cluster.json is gone" in refused.log(), 5, "it says why")


def test_an_emptied_snapshot_counts_if_the_operator_trusts_it(clusters: Clusters) -> None:
    stop_with_emptied_files(clusters)
    cluster = clusters.start((*ITEMS, "items"), *DIRECTORY, "--trust", "snapshot")
    assert (items(cluster), cluster.stop()) == ([], 0)


@pytest.mark.long(short_form="test_all_get_a_trusted_snapshot_and_keep_the_log_after_it")
def test_a_snapshot_that_was_trusted_holds_for_later_runs_and_for_newcomers(clusters: Clusters) -> None:
    command, options = (*ITEMS, "items"), (*DIRECTORY, "--replicas", "1")
    cluster = clusters.start(command, *options)
    assert post(cluster, "one") == 201
    (cluster.data_dir / "r1" / "app" / "items").write_text('["mended"]')
    assert cluster.stop() == 0
    cluster = clusters.start(command, *options, "--trust", "snapshot")
    assert (post(cluster, "two"), cluster.stop()) == (201, 0)
    cluster = clusters.start(command, *options)
    assert items(cluster) == ["mended", "two"]
    subprocess.run([sys.executable, "-m", "outlive", "members", "add", "--data-dir", cluster.data_dir], check=True)
    cluster.settled()
    assert [json.loads(file.read_text()) for file in cluster.data_dir.glob("r*/app/items")] == [["mended", "two"]] * 2


def test_trust_is_refused_where_it_would_do_nothing(tmp_path: Path) -> None:
    run = (sys.executable, "-m", "outlive", "run", "--data-dir", tmp_path, "--state", "contract", "--trust", "log")
    refused = subprocess.run([*run, "--", *ITEMS], capture_output=True, text=True, check=False, timeout=60)
    assert (refused.returncode, "--trust has no effect" in refused.stderr) == (2, True)


def test_a_replica_whose_log_the_others_contradict_keeps_its_own_writes(clusters: Clusters, tmp_path: Path) -> None:
    def run_with(*new: str) -> Cluster:
        cluster = clusters.start((*ITEMS, "items"), *DIRECTORY)
        assert {post(cluster, item) for item in new} == {201}
        cluster.settled()
        assert cluster.stop() == 0
        return cluster

    data = run_with("both").data_dir
    shutil.copytree(data, tmp_path / "backup")
    run_with("only at r3").data_dir.rename(tmp_path / "first")
    (tmp_path / "backup").rename(data)
    directory = run_with("one", "two", "three").directory
    shutil.rmtree(data / "r3")
    (tmp_path / "first" / "r3").rename(data / "r3")
    clusters.started.append(mixed := Cluster((*ITEMS, "items"), directory, *DIRECTORY))
    eventually(lambda: "most replicas have another log" in mixed.log(), 60, "r3 says why it stays away")
    eventually(lambda: "r3 keeps ending" in mixed.cli("status").stdout, 30, "the status says so")
    mixed.process.terminate()
    mixed.process.wait(30)
    clusters.started.append(deploy := Cluster((*ITEMS, "other"), directory, *DIRECTORY))
    assert deploy.process.wait(30) == 3
    eventually(lambda: "a deploy would drop it" in deploy.log(), 5, "it says why")
    rescue = ["members", "rescue", "r3", "--majority-is-lost", "--data-dir", str(data)]
    subprocess.run([sys.executable, "-m", "outlive", *rescue], check=True)
    assert items(clusters.start((*ITEMS, "items"), *DIRECTORY)) == ["both", "only at r3"]


def test_no_version_with_other_rules_takes_over_the_log_before_a_snapshot(clusters: Clusters, tmp_path: Path) -> None:
    """The copies would start from that snapshot, and nobody would know until a newcomer executes the log."""
    (project := tmp_path / "project").mkdir()
    app, source = project / "app.py", Path(ITEMS[1]).read_text()
    command, options = (sys.executable, app.name, "items"), (*DIRECTORY, "--keep-log")
    for release, item in ((1, "before"), (2, "after"), (2, "LAST")):
        app.write_text(f"{source}# {release}\n")
        cluster = clusters.start(command, *DIRECTORY, project=project)
        assert post(cluster, item) == 201
        assert cluster.stop() == 0
    for old, new, place in (("len(items())", "0", "POST /, its answer"), (", item]", ", item.upper()]", "items/1")):
        app.write_text(source.replace(old, new))
        refused = Cluster(command, cluster.directory, *options, project=project)
        clusters.started.append(refused)
        assert refused.process.wait(60) == 3
        said = f"executes the log otherwise: {place} - "
        eventually(functools.partial(has_said, refused, said), 5, "it says where")
    app.write_text(f"{source}# only a comment\n")
    cluster = clusters.start(command, *options, project=project)
    assert items(cluster) == ["before", "after", "LAST"]
    assert "could not be checked" not in cluster.log()


def has_said(cluster: Cluster, words: str) -> bool:
    return words in cluster.log()


def test_no_newcomer_runs_the_release_that_a_link_was_switched_to(clusters: Clusters, tmp_path: Path) -> None:
    for release in ("1", "2"):
        (tmp_path / release).mkdir()
        shutil.copy(ITEMS[1], tmp_path / release)
    (current := tmp_path / "current").symlink_to("1")
    cluster = clusters.start((sys.executable, f"{current}/items.py", "items"), project=tmp_path / "1")
    add = (sys.executable, "-m", "outlive", "members", "add", "--data-dir", str(cluster.data_dir))
    current.unlink()
    current.symlink_to("2")
    assert "would run other code" in subprocess.run(add, capture_output=True, text=True, check=False).stderr
    assert len(cluster.status().replicas) == 3


def test_no_write_on_the_shared_port_fails_while_replicas_are_removed(clusters: Clusters) -> None:
    cluster, done = clusters.start((*ITEMS, "items")), threading.Event()

    def write() -> set[int]:
        statuses = set()
        with Client(cluster.status().url) as client:
            while not done.is_set():
                statuses.add(client.ask("POST", "/", b"item").status)
        return statuses

    with ThreadPoolExecutor(12) as clients:
        writing = [clients.submit(write) for _ in range(12)]
        try:
            removed = [cluster.cli("members", "remove", cluster.leader().name).returncode for _ in range(2)]
        finally:
            done.set()
    assert (removed, {status for one in writing for status in one.result()}) == ([0, 0], {201})


def test_replicas_return_to_the_shared_port_if_no_removal_follows(clusters: Clusters) -> None:
    status = clusters.start((*ITEMS, "items")).status()
    for replica in status.replicas:
        with Client(replica.admin_url) as admin:
            assert admin.ask("POST", "/members/leaving", Origin="http://example.org").status == 403
            assert admin.ask("POST", "/members/leaving").status == 200

    def is_served() -> bool | None:
        with Client(status.url, 30) as client:
            return client.ask("GET", "/").status == 200 or None

    eventually(is_served, 30, "a replica is back at the shared port")
