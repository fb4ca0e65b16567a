"""Real copies restart from a snapshot that no drill has tried. What the service loses of it comes from the log."""

import json
import re
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import psutil
import pytest
from msgspec.structs import replace
from tests.e2e.harness import Client, Cluster, Clusters, PersistentClient, eventually
from tests.ops.test_drill import NOTES, ROWS

from outlive import limits
from outlive.config import load_sidecar
from outlive.replica.restore import LACKS_STATE, UNCONFIRMED
from outlive.strict_toml import dump

pytestmark = pytest.mark.slow

HOOKS = """
[snapshot]
driver = "command"
capture = ["sh", "-c", "curl -sf http://$HOST:$PORT/snapshot"]
restore = ["sh", "-c", '''
  if [ -e {slow} ] && [ ! -s {slow} ]; then echo $$ >{slow}; sleep 40; fi
  curl -sf -X PUT --data-binary @- -H Content-Type:application/json http://$HOST:$PORT/snapshot''']
"""
RAISES_IN_THE_RESTORE = """
import fastapi, os, uvicorn
app = fastapi.FastAPI()
app.post("/notes")(lambda: {})
app.get("/snapshot")(lambda: {})
app.put("/snapshot")(lambda: {}["format"])
uvicorn.run(app, port=int(os.environ["PORT"]))
"""
ENDS_AT_A_READ = """
import fastapi, os, sys, uvicorn
app = fastapi.FastAPI()
app.post("/notes")(lambda: {})
app.get("/snapshot")(lambda: {})
app.put("/snapshot")(lambda: {})
app.get("/notes")(lambda: [] if not os.path.exists(sys.argv[1]) else os.remove(sys.argv[1]) or os._exit(1))
uvicorn.run(app, port=int(os.environ["PORT"]))
"""
ENDS_AFTER_THE_HEAD = """
import http.server, os, sys
class Notes(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(200)
        if self.path == "/snapshot":
            self.send_header("Content-Length", "2")
        self.end_headers()
        if self.path == "/notes" and self.command == "GET" and os.path.exists(sys.argv[1]):
            os.remove(sys.argv[1])
            os._exit(1)
        self.wfile.write(b"{}")
    do_POST = do_PUT = do_GET
http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Notes).serve_forever()
"""
"""Its answer has no length, so it looks whole though it is cut off."""


def restarted(clusters: Clusters, command: list[str], *options: str, then: tuple[str, ...] = ()) -> Cluster:
    """Write one note, stop with a last snapshot, and start again with the words of `then` added."""
    write_and_stop(clusters.start(command, *options))
    return clusters.start([*command, *then], *options)


def write_and_stop(cluster: Cluster) -> None:
    with PersistentClient(cluster.urls()) as client:
        assert client.write("/notes", b"running").status < 300
    cluster.settled()
    assert cluster.stop() == 0


def rows(cluster: Cluster) -> list[str]:
    found = []
    for file in cluster.data_dir.glob("r?/app/notes.db"):
        with closing(sqlite3.connect(file)) as database:
            found += [text for (text,) in database.execute("SELECT text FROM notes")]
    return found


def test_a_restore_that_forgets_loses_nothing(clusters: Clusters) -> None:
    cluster = restarted(clusters, [*NOTES, "--forget"], "--snapshot", "http")
    assert [answer.body for answer in cluster.ask_apps("/notes")] == [b'[{"text": "running"}]'] * 3
    assert "a start from a snapshot changes /0/text" in cluster.log()


@pytest.mark.parametrize("program", [ENDS_AT_A_READ, ENDS_AFTER_THE_HEAD], ids=["no answer", "half an answer"])
@pytest.mark.long(short_form="test_a_read_back_that_breaks_off_once_is_tried_again")
def test_a_death_during_the_sample_reads_is_not_held_against_the_snapshot(
    clusters: Clusters, tmp_path: Path, program: str
) -> None:
    once = tmp_path / "end once"
    command, options = [sys.executable, "-c", program, str(once)], ("--snapshot", "http", "--replicas", "1")
    cluster = clusters.start(command, *options)
    with Client(cluster.urls()[0]) as client:
        assert [client.ask(method, "/notes").status for method in ("POST", "GET")] == [200, 200]
    assert cluster.stop() == 0
    cluster = clusters.start(command, *options)
    once.touch()
    psutil.Process(cluster.status().replicas[0].app_pid).kill()
    eventually(lambda: "is tried once more" in cluster.log(), 20, "the check has broken off")
    cluster.wait_ready()
    with Client(cluster.status().replicas[0].admin_url) as admin:
        assert json.loads(admin.ask("GET", "/status").body)["log_kept_why"] == ""


def test_a_service_gets_to_say_why_its_restore_has_failed(clusters: Clusters) -> None:
    """FastAPI prints the traceback only after it has sent the 500."""
    clusters.unwanted = f'File "{Path(limits.__file__).parent}'  # only a traceback of ours
    cluster = restarted(clusters, [sys.executable, "-c", RAISES_IN_THE_RESTORE], "--snapshot", "http")
    assert cluster.log().count("KeyError: 'format'") >= cluster.log().count("service can't be restored") > 0


def test_state_that_no_export_holds_and_nobody_has_read_outlives_a_restart(clusters: Clusters) -> None:
    """Only the cross-check finds it. A deploy would drop the log, which alone has it."""
    options = ("--snapshot", "http")
    cluster = clusters.start(NOTES, *options)
    assert liked(cluster) == b'{"likes": 2}'
    refused = Cluster([*NOTES, "--limit", "9999"], cluster.directory, *options)
    clusters.started.append(refused)
    assert refused.process.wait(60) == 3
    assert "the snapshots leave state out: a start from a snapshot changes POST /like, its answer" in refused.log()
    assert liked(clusters.start(NOTES, *options)) == b'{"likes": 4}'
    cluster = clusters.start([*NOTES, "--limit", "9999"], *options, "--keep-log")
    assert not [*cluster.data_dir.glob("r?/data/snapshots/*.snapshot")], "nobody could check them any more"
    assert liked(cluster) == b'{"likes": 6}'


def test_a_copy_that_differs_after_an_untried_snapshot_goes_back_and_stops_no_writes(clusters: Clusters) -> None:
    """Only r2 has a snapshot yet, which lacks the likes. The service was taken for one that goes by chance."""
    cluster = clusters.start(NOTES, "--snapshot", "http", "--snapshot-entries", "12")
    with PersistentClient(cluster.urls()) as client:
        assert [client.write("/like", b"").body for _ in range(6)][-1] == b'{"likes": 6}'
    eventually(lambda: [*cluster.data_dir.glob("r2/data/snapshots/*.snapshot")], 30, "r2 has a snapshot")
    cluster.kill("r2", "app")
    eventually(lambda: LACKS_STATE % "POST /like" in cluster.log(), 60, "the export is named")
    cluster.settled()
    eventually(lambda: len([*cluster.data_dir.glob("r?/data/misread.json")]) == 3, 30, "all keep that for good")
    assert liked(cluster) == b'{"likes": 8}'


def test_two_restored_copies_do_not_outvote_the_right_one_in_silence(clusters: Clusters) -> None:
    """No drill sees the likes: they come after the first, and long before the second."""
    cluster = clusters.start(NOTES, "--snapshot", "http", "--snapshot-entries", "30")
    with PersistentClient(cluster.urls()) as client:
        notes = (client.write("/notes", b"one").status for _ in range(60))
        eventually(lambda: next(notes, 200) and "restore drill passed" in cluster.log(), 60, "a drill passes", 0.2)
        assert [client.write("/like", b"").body for _ in range(2)][-1] == b'{"likes": 2}'
        write_until_checkpoints(cluster, client, 3)
        cluster.settled()
        for name in ("r2", "r3"):
            restore(cluster, name)
        assert client.write("/like", b"").body == b'{"likes": 1}'
    eventually(lambda: len([*cluster.data_dir.glob("r?/data/misread.json")]) == 3, 60, "all know of the loss")
    why = "agreed answer to POST /like: the body; the likely cause: state that the snapshot"
    assert why in outlive(cluster, "status")
    index = outlive(cluster, "deadletter", "list").splitlines()[1].split()[0]
    outlive(cluster, "deadletter", "drop", "--force", index)
    assert liked(cluster) == b'{"likes": 5}'


def test_the_right_copy_is_heard_though_its_sidecar_is_killed(clusters: Clusters, tmp_path: Path) -> None:
    """Without drills, nothing but the recheck can find the loss."""
    project, hold = tmp_path / "project", tmp_path / "hold"
    project.mkdir()
    (project / "outlive.toml").write_text('[snapshot]\ndriver = "http"\nentries = 30\ndrill = false\n')
    waits = ["sh", "-c", f'while [ -e {hold} ]; do sleep 0.1; done; exec "$@"', "-", *NOTES]
    cluster = clusters.start(waits, project=project)
    with PersistentClient(cluster.urls()) as client:
        assert client.write("/like", b"").body == b'{"likes": 1}'
        write_until_checkpoints(cluster, client, 3)
        for name in ("r2", "r3"):
            restore(cluster, name)
        hold.touch()
        assert client.write("/like", b"").body == b'{"likes": 1}'
        eventually(lambda: "(POST /like) got another answer here: the body" in cluster.log(), 30, "r1 is outvoted")
        write_until_checkpoints(cluster, client, 2)
        cluster.kill("r1", "sidecar")
    hold.unlink()
    eventually(lambda: "the likely cause: state that the snapshot" in outlive(cluster, "status"), 60, "writes stop")


def write_until_checkpoints(cluster: Cluster, client: PersistentClient, replicas: int) -> None:
    since = int(client.write("/notes", b"two").headers["outlive-index"])
    what = f"{replicas} replicas have a newer snapshot"
    eventually(lambda: client.write("/notes", b"two") and len(checkpointed(cluster, since)) == replicas, 60, what, 0.1)


def checkpointed(cluster: Cluster, since: int) -> set[str]:
    """A checkpoint is skipped while the last is being written, so the number of writes does not tell."""
    taken = re.findall(r"^(r\d) .* checkpoint room=replica index=(\d+)", cluster.log(), re.MULTILINE)
    return {name for name, index in taken if int(index) >= since}


def restore(cluster: Cluster, name: str) -> None:
    before = cluster.log().count("service restored")
    cluster.kill(name, "app")
    eventually(lambda: cluster.log().count("service restored") > before, 30, f"{name} is restored")
    cluster.settled()


def outlive(cluster: Cluster, *words: str) -> str:
    command = [sys.executable, "-m", "outlive", *words, "--data-dir", str(cluster.data_dir)]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stdout


@pytest.mark.long(short_form="test_a_mended_restore_reaches_the_copies_only_by_the_log")
def test_a_version_that_mends_the_restore_starts_from_the_log(clusters: Clusters) -> None:
    """No cross-check can tell what snapshots lack which their own version does not take back."""
    options = ("--snapshot", "http")
    cluster = clusters.start([*NOTES, "--limit", "1"], *options)
    assert liked(cluster) == b'{"likes": 2}'
    deploy = Cluster(NOTES, cluster.directory, *options)
    clusters.started.append(deploy)
    assert deploy.process.wait(60) == 3
    assert "can't take its snapshots back: PUT /snapshot is answered with 413" in deploy.log()
    assert liked(clusters.start(NOTES, *options, "--keep-log")) == b'{"likes": 4}'


def test_a_setting_that_mends_the_restore_has_the_copies_start_from_the_log(clusters: Clusters, tmp_path: Path) -> None:
    project = tmp_path / "project"
    project.mkdir()
    for mend, likes in (("exit 1", b'{"likes": 2}'), ("", b'{"likes": 4}')):
        hooks = HOOKS.format(slow=tmp_path / "never").replace("  curl", f"  {mend}\n  curl")
        (project / "outlive.toml").write_text(hooks)
        assert liked(clusters.start(NOTES, project=project)) == likes


@pytest.mark.long(short_form="test_an_untried_export_is_checked_from_the_beginning")
def test_a_mend_of_the_export_that_does_not_work_is_found_also_after_a_deploy(clusters: Clusters) -> None:
    """The check must not start from the snapshot that lacks the likes. The command stands for the version."""
    options = ("--snapshot", "http")
    write_and_stop(clusters.start([*NOTES, "--limit", "9998"], *options))
    assert liked(clusters.start([*NOTES, "--limit", "9999"], *options)) == b'{"likes": 2}'
    write_and_stop(clusters.start(NOTES, *options, "--keep-log"))
    assert liked(clusters.start(NOTES, *options)) == b'{"likes": 4}'


@pytest.mark.long(short_form="test_where_all_differ_the_largest_is_trusted_and_the_others_are_named")
def test_a_restart_names_copies_whose_last_snapshots_differ(clusters: Clusters) -> None:
    cluster = restarted(clusters, [*NOTES, "--ids"], "--snapshot", "http")
    parted = "the copies had parted when this run began: r2 differs from r1 in /0/id"
    assert parted in cluster.log()
    assert parted in outlive(cluster, "status")


@pytest.mark.long(short_form="test_a_parted_copy_is_mended_only_by_a_majority_that_is_beyond_doubt")
def test_a_restart_mends_a_copy_that_the_log_and_a_majority_speak_against(clusters: Clusters) -> None:
    cluster = clusters.start(NOTES, "--snapshot", "http")
    with Client(cluster.replica("r1").app_url) as app:
        assert app.ask("POST", "/notes", b"past the sidecar").status == 200
    write_and_stop(cluster)
    cluster = clusters.start(NOTES, "--snapshot", "http")
    assert re.search("warning: r1 differed from r[23] in .* its own is in .*/before-1/r1", cluster.log())
    (body,) = {answer.body for answer in cluster.ask_apps("/notes")}
    assert len(json.loads(body)) == 1
    assert b"past the sidecar" not in body
    assert "had parted" not in outlive(cluster, "status")
    assert any((cluster.data_dir / "before-1/r1/data/snapshots").iterdir())


def liked(cluster: Cluster) -> bytes:
    with PersistentClient(cluster.urls()) as client:
        *_, answer = (client.write("/like", b"").body for _ in range(2))
    cluster.settled()
    assert cluster.stop() == 0
    return answer


def test_a_kill_just_after_a_snapshot_cuts_no_log(clusters: Clusters) -> None:
    """The disk hears that a slot is chosen only with the next one, so the snapshot seems to be ahead of the log."""
    command, options = [*NOTES, "--forget"], ("--snapshot", "http", "--snapshot-entries", "1")
    cluster = clusters.start(command, *options)
    with PersistentClient(cluster.urls()) as client:
        assert client.write("/notes", b"running").status < 300
    eventually(lambda: len([*cluster.data_dir.glob("r?/data/snapshots/*.snapshot")]) == 3, 20, "all have a snapshot")
    cluster.kill_everything()
    cluster = clusters.start(command, *options)
    assert [answer.body for answer in cluster.ask_apps("/notes")] == [b'[{"text": "running"}]'] * 3


def test_a_hook_does_not_outlive_its_sidecar(clusters: Clusters, tmp_path: Path) -> None:
    """It would put its old state into the next copy, after that one was read back."""
    project, slow = tmp_path / "project", tmp_path / "slow"
    project.mkdir()
    (project / "outlive.toml").write_text(HOOKS.format(slow=slow))
    cluster = clusters.start(NOTES, project=project)
    write_and_stop(cluster)
    cluster = clusters.start(NOTES, project=project)
    slow.touch()
    cluster.kill("r1", "app")
    hook = psutil.Process(int(eventually(slow.read_text, 20, "the hook runs")))
    cluster.kill("r1", "sidecar")
    eventually(lambda: cluster.replica("r1").state == "ready", 30, "r1 has another copy")
    assert not hook.is_running() or hook.status() == psutil.STATUS_ZOMBIE


def test_a_start_that_changes_a_row_loses_nothing(clusters: Clusters) -> None:
    cluster = restarted(clusters, [*ROWS, "--requeue"], "--state", "directory")
    assert rows(cluster) == ["running"] * 3
    assert "a start from a snapshot changes notes.db, table notes, row 1" in cluster.log()


def test_a_service_that_leaves_its_directory_empty_loses_nothing(clusters: Clusters) -> None:
    """Its notes are in memory. An empty snapshot used to stand for them."""
    cluster = restarted(clusters, NOTES, "--state", "directory")
    assert [answer.body for answer in cluster.ask_apps("/notes")] == [b'[{"text": "running"}]'] * 3
    assert "OUTLIVE_STATE_DIR is empty" in cluster.log()


def test_the_same_rows_in_other_bytes_are_the_same_state(clusters: Clusters) -> None:
    cluster = restarted(clusters, ROWS, "--state", "directory")
    assert "have parted" not in cluster.log()
    assert rows(cluster) == ["running"] * 3
    assert (cluster.log().count("service restored"), cluster.log().count("can't be restored")) == (3, 0)


@pytest.mark.long(short_form="test_a_migration_does_not_hide_a_read_that_has_changed")
def test_a_new_version_may_migrate_and_the_log_says_what_changed(clusters: Clusters) -> None:
    cluster = restarted(clusters, ROWS, "--state", "directory", then=("--requeue",))
    assert rows(cluster) == ["queued"] * 3
    assert UNCONFIRMED in cluster.log()


def test_no_copy_serves_after_a_migration_that_goes_by_the_clock(clusters: Clusters) -> None:
    """Each copy migrates by itself. They were all ready, with equal digests, and each read out another time."""
    cluster = clusters.start(NOTES, "--snapshot", "http")
    write_and_stop(cluster)
    stuck = Cluster([*NOTES, "--stamp"], cluster.directory, "--snapshot", "http")
    clusters.started.append(stuck)
    told = re.compile(r"^(r\d) .*two starts from the last version's snapshot differ in /0/created", re.MULTILINE)
    eventually(lambda: len({*told.findall(stuck.log())}) == 3, 60, "each copy says why it stays away")
    assert stuck.find_admin()
    assert "ready" not in {replica.state for replica in stuck.status().replicas}
    stuck.stop()
    mended = clusters.start([*NOTES, "--limit", "9999"], "--snapshot", "http", "--keep-log")
    assert [answer.body for answer in mended.ask_apps("/notes")] == [b'[{"text": "running"}]'] * 3


def test_a_migration_does_not_hide_a_read_that_has_changed(clusters: Clusters) -> None:
    cluster = clusters.start(NOTES, "--snapshot", "http")
    for url in cluster.urls():
        with Client(url) as client:
            assert client.ask("GET", "/last").status == 200
    write_and_stop(cluster)
    for settings in cluster.data_dir.glob("r?/sidecar.toml"):
        # So there is no cross-check, as on servers: it would refuse this deploy.
        last = load_sidecar(settings)
        settings.write_text(dump(replace(last, app=replace(last.app, place=None, template=None, protected=None))))
    cluster = clusters.start([*NOTES, "--forget"], "--snapshot", "http")
    (line, *_) = (line for line in cluster.log().splitlines() if UNCONFIRMED in line)
    assert "changes GET /last, its answer" in line
    assert "changes /0/text" in line


@pytest.mark.long(short_form="test_a_service_that_refuses_all_there_is_gets_it_until_it_takes_it")
def test_a_copy_without_an_earlier_start_stays_away_until_the_place_is_ignored(clusters: Clusters) -> None:
    command, options = [*ROWS, "--requeue"], ("--state", "directory")
    cluster = restarted(clusters, ROWS, *options, then=("--requeue",))
    write_and_stop(cluster)
    for snapshots in cluster.data_dir.glob("r?/data/snapshots"):
        min(snapshots.iterdir()).unlink()
    stuck = Cluster(command, cluster.directory, *options)
    clusters.started.append(stuck)
    eventually(lambda: stuck.log().count("can't be restored") > 3, 60, "a copy has tried twice")
    assert stuck.find_admin()
    assert "ready" not in {replica.state for replica in stuck.status().replicas}
    stuck.kill_everything()
    assert rows(clusters.start(command, *options, "--snapshot-ignore", "notes.db, table notes")) == ["queued"] * 6


def test_what_a_run_without_snapshots_has_rescued_stays_when_they_come_back(clusters: Clusters) -> None:
    write_and_stop(clusters.start(NOTES, "--snapshot", "http"))
    assert clusters.start(NOTES).stop() == 0
    cluster = clusters.start(NOTES, "--snapshot", "http")
    assert [answer.body for answer in cluster.ask_apps("/last")] == [b'{"text": "running"}'] * 3


def test_the_example_in_the_documents_keeps_its_notes(clusters: Clusters, tmp_path: Path) -> None:
    page = (Path(__file__).parents[2] / "docs" / "example.md").read_text()
    (project := tmp_path / "project").mkdir()
    (project / "app.mjs").write_text(page.split("```")[1].removeprefix("js"))
    write_and_stop(clusters.start(["node", "app.mjs"], "--snapshot", "http", project=project))
    cluster = clusters.start(["node", "app.mjs"], "--snapshot", "http", project=project)
    with PersistentClient(cluster.urls()) as client:
        assert client.write("/notes", b"restored").status == 201
    cluster.settled()
    (notes,) = {answer.body for answer in cluster.ask_apps("/notes")}
    assert [note["id"] for note in json.loads(notes)] == [1, 2]
    assert UNCONFIRMED not in cluster.log()
