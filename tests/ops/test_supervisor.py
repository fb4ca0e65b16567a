"""A whole run with real processes: what `outlive run` keeps alive, and how it ends. See also tests/e2e/test_run.py."""

import os
import shutil
import signal
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
import psutil
import pytest
from tests.e2e.harness import eventually
from tests.e2e.test_drill import STORED
from tests.ops.conftest import Outlive
from tests.ops.running import SERVICE, START_SECONDS_MAX, Running, all_in

from outlive.config import RouteConfig, RunConfig, SnapshotConfig, load_sidecar
from outlive.errors import Misuse, NetworkRefused
from outlive.ops import health_commands, ports, supervisor
from outlive.ops.commands import misplaced_flags
from outlive.ops.layout import refuse_missing_program
from outlive.ops.mounts import HOME
from outlive.ops.project import Project
from outlive.ops.rundir import ClusterInfo, RunDirectory
from outlive.ops.supervisor import sidecar_configs
from outlive.storage import Identity
from outlive.storage.lmdb import LmdbStore
from outlive.strict_toml import dump
from outlive.types import ReplicaId


def test_a_life_of_kills_pauses_and_a_drain(start: Callable[..., Running]) -> None:
    run = start("--replicas", "3")
    before = run.wait(all_in("ready"))
    assert {row["starts"] for row in before.values()} == {1}

    run.ask("/replicas/r1/kill?what=sidecar", "POST")
    run.ask("/replicas/r2/kill?what=app", "POST")
    run.ask("/replicas/r3/pause", "POST")
    paused = run.wait(lambda rows: rows["r3"]["state"] == "paused" and rows["r1"]["starts"] == 2)
    assert paused["r3"]["role"] is None, "what it was is no longer known: the others may follow another leader"
    frozen = [psutil.Process(paused["r3"]["sidecar_pid"]), psutil.Process(before["r3"]["app_pid"])]
    run.wait(lambda _: all(process.status() == psutil.STATUS_STOPPED for process in frozen))
    run.ask("/replicas/r3/resume", "POST")

    after = run.wait(all_in("ready"))
    assert after["r1"]["sidecar_pid"] != before["r1"]["sidecar_pid"]
    assert (after["r2"]["sidecar_pid"], after["r2"]["starts"]) == (before["r2"]["sidecar_pid"], 1)
    assert after["r2"]["app_pid"] != before["r2"]["app_pid"]
    assert after["r3"]["app_pid"] == before["r3"]["app_pid"]

    run.ask("/replicas/r3/pause", "POST")
    run.process.send_signal(signal.SIGTERM)
    assert run.process.wait(15) == 0, "a paused replica drains too"
    assert not any(psutil.pid_exists(row[key]) for row in after.values() for key in ("app_pid", "sidecar_pid"))


def test_no_sidecar_starts_with_settings_that_have_changed(start: Callable[..., Running]) -> None:
    """One flipped bit in the scope of keys would have a retry executed again."""
    run = start("--replicas", "1")
    run.wait(all_in("ready"))
    settings = run.directory.replica("r1") / "sidecar.toml"
    settings.write_text(settings.read_text().replace("Authorization", "Authorizatioo"))
    run.ask("/replicas/r1/kill?what=sidecar", "POST")
    assert run.process.wait(15) == Misuse.exit_code
    assert f"changed during this run - {settings}" in settings.with_name("log").read_text()


def test_a_newcomer_can_follow_one_that_never_became_a_member(start: Callable[..., Running]) -> None:
    """That one was started since nobody knew whether it had been added."""
    run = start("--replicas", "1")
    run.wait(all_in("ready"))
    run.process.send_signal(signal.SIGTERM)
    run.process.wait(15)
    cluster = run.directory.known_cluster()
    assert cluster is not None
    run.directory.remember(msgspec.structs.replace(cluster, members=[1, 2]))
    run = start("--replicas", "1")
    run.wait(lambda rows: rows["r1"]["state"] == "ready" and "uptime_seconds" in rows["r2"])
    run.ask("/members/r2/remove", "POST")
    assert run.ask("/members", "POST")["name"] == "r3"
    run.wait(all_in("ready"))


def test_a_full_disk_refuses_a_newcomer_and_lets_a_leaver_go(start: Callable[..., Running]) -> None:
    run = start("--replicas", "3")
    run.wait(all_in("ready"))
    (draft := run.directory.path / "cluster.json.new").symlink_to("/dev/full")
    with pytest.raises(Misuse, match="no replica was added: No space left"):
        run.ask("/members", "POST")
    run.ask("/members/r3/remove", "POST")
    assert [*run.rows()] == ["r1", "r2"]
    draft.unlink()
    run.wait(lambda _: (cluster := run.directory.known_cluster()) and cluster.members == [1, 2])


HOLDS_A_WRITE = """
import http.server, os, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        open(sys.argv[1]).read()
        self.send_response(204)
        self.end_headers()
http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
"""


def test_no_replica_is_added_during_a_drain(
    start: Callable[..., Running], tmp_path_factory: pytest.TempPathFactory
) -> None:
    """Its start would crash the run, and the write that is under way would get no answer."""
    os.mkfifo(gate := tmp_path_factory.mktemp("outside") / "gate")
    run = start("--replicas", "1", command=[sys.executable, "-c", HOLDS_A_WRITE, str(gate)])
    url = run.wait(all_in("ready"))["r1"]["client_url"]
    with ThreadPoolExecutor() as pool:
        write = pool.submit(urllib.request.urlopen, url, b"", 15)
        with gate.open("w"):
            run.process.send_signal(signal.SIGTERM)
            eventually(lambda: "draining" in run.log.read_text(), 5, "the drain begins")
            with pytest.raises(Misuse, match="the run is stopping"):
                run.ask("/members", "POST")
        with write.result() as answer:
            assert answer.status == 204
    assert run.process.wait(15) == 0


def test_a_run_is_refused_if_the_last_one_had_a_contract_service(start: Callable[..., Running]) -> None:
    """That may keep its state anywhere, and would get every write again."""
    first = start("--replicas", "1", "--state", "contract", command=STORED)
    first.wait(all_in("ready"))
    first.process.send_signal(signal.SIGTERM)
    first.process.wait(15)
    assert start("--replicas", "1", command=STORED).process.wait(15) == 2
    assert "add --state contract, as before" in first.log.read_text()


REFUSES_RESTORE = """
import http.server, os
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(413 if self.command == "PUT" else 200)
        self.send_header("Content-Length", "0")
        self.end_headers()
    do_POST = do_PUT = do_GET
http.server.HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
"""


def test_a_doubt_that_the_cross_check_raises_at_a_restart_is_written_down(start: Callable[..., Running]) -> None:
    """A later deploy is refused by that, even if its own check comes to no result."""
    for is_restart in (False, True):
        run = start("--replicas", "1", "--snapshot", "http", command=(sys.executable, "-c", REFUSES_RESTORE))
        run.wait(all_in("ready"), 3 * START_SECONDS_MAX)  # a restart has its cross-check first
        if not is_restart:
            urllib.request.urlopen(run.directory.living().url, b"", START_SECONDS_MAX).close()
        run.process.send_signal(signal.SIGTERM)
        assert run.process.wait(30) == 0
        cluster = run.directory.known_cluster()
        assert cluster is not None
        assert cluster.snapshots_doubted == is_restart


def test_clients_who_come_before_a_replica_is_ready_are_served_once_one_is(start: Callable[..., Running]) -> None:
    late = ["sh", "-c", f"sleep 2; exec {' '.join(SERVICE)}"]
    run = start("--replicas", "2", command=late)
    run.wait(lambda rows: rows)
    with urllib.request.urlopen(run.directory.living().url, timeout=START_SECONDS_MAX) as answer:
        assert answer.status == 200


def test_the_second_signal_stops_at_once(start: Callable[..., Running]) -> None:
    stubborn = ["sh", "-c", 'trap "" TERM; while :; do sleep 0.1; done']
    run = start("--replicas", "1", command=stubborn)
    rows = run.wait(lambda rows: rows["r1"]["app_pid"])
    family = [psutil.Process(rows["r1"][key]) for key in ("app_pid", "sidecar_pid")]
    run.process.send_signal(signal.SIGINT)
    while "draining" not in run.log.read_text() and run.process.poll() is None:
        time.sleep(0.01)
    run.process.send_signal(signal.SIGINT)
    assert run.process.wait(5) in (0, 1)
    assert psutil.wait_procs(family, 5)[1] == []


def test_stop_waits_for_a_run_that_is_only_starting(start: Callable[..., Running], tmp_path: Path) -> None:
    run = start("--replicas", "1")
    run.wait(all_in("ready"))
    record = run.directory.path / "run.json"
    record.rename(tmp_path / "later")  # as it is while the last snapshot is checked
    command = [sys.executable, "-m", "outlive", "stop", "--data-dir", str(run.directory.path)]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as stop:
        assert stop.stderr is not None
        first_line = stop.stderr.readline()
        (tmp_path / "later").rename(record)
        assert (first_line, stop.stderr.read()) == ("waiting for the run to start\n", "stopped\n")
    assert (stop.returncode, run.process.wait(5)) == (0, 0)


def test_a_run_changes_nothing_while_a_sidecar_of_the_last_one_drains(tmp_path: Path) -> None:
    directory = RunDirectory(tmp_path)
    cluster = directory.cluster(1, "sync", "paxos")
    directory.remember(cluster)
    data = directory.replica("r1") / "data"
    store = LmdbStore(data, Identity(cluster.cluster, ReplicaId(1), 1, cluster.consensus))
    command = [sys.executable, "-m", "outlive", "run", "--fresh", "--data-dir", str(tmp_path), "--", "true"]
    refused = subprocess.run(command, capture_output=True, text=True, check=False, timeout=30)
    assert (refused.returncode, data.exists()) == (3, True)
    assert "r1 of the last run has not ended yet" in refused.stderr
    threading.Timer(0.3, store.close).start()
    directory.wait_for_last_sidecars()


def test_nothing_outlives_a_killed_supervisor(start: Callable[..., Running]) -> None:
    run = start("--replicas", "2")
    rows = run.wait(all_in("ready"))
    family = [psutil.Process(row[key]) for row in rows.values() for key in ("app_pid", "sidecar_pid")]
    run.process.kill()
    _, alive = psutil.wait_procs(family, 15)
    assert alive == []
    again = start("--replicas", "2")
    assert again.wait(all_in("ready")).keys() == {"r1", "r2"}, "a stale record does not matter"


def test_a_replica_that_a_killed_supervisor_has_left_paused_is_ended_by_the_next(start: Callable[..., Running]) -> None:
    run = start("--replicas", "1")
    row = run.wait(all_in("ready"))["r1"]
    family = [psutil.Process(row[key]) for key in ("app_pid", "sidecar_pid")]
    run.ask("/replicas/r1/pause", "POST")
    run.process.kill()
    run.process.wait()
    start("--replicas", "1").wait(all_in("ready"))
    assert psutil.wait_procs(family, 15)[1] == []


def test_a_refused_identity_is_final(start: Callable[..., Running]) -> None:
    """A replica in memory forgets what it voted: its sidecar is refused, and not started over and over."""
    run = start("--replicas", "3", "--storage", "memory")
    run.wait(all_in("ready"))
    run.ask("/replicas/r3/kill?what=sidecar", "POST")
    rows = run.wait(lambda rows: rows["r3"]["state"] == "stopped")
    assert rows["r3"]["sidecar_pid"] is None
    assert rows["r3"]["app_pid"] is None
    with pytest.raises(Misuse, match="replica r3 is not running"):
        run.ask("/replicas/r3/kill", "POST")
    assert "r3 stopped (it was removed, or can't go on as this member)" in run.log.read_text()
    assert not rows["r3"]["lost_directory"]
    with pytest.raises(NetworkRefused, match="r3 has stopped for good"):
        health_commands.wait(timeout=10, data_dir=run.directory.path)
    shutil.rmtree(run.directory.replica("r3"))
    run.wait(lambda rows: rows["r3"]["lost_directory"])


def test_a_lone_founder_that_loses_its_disk_begins_no_second_log(start: Callable[..., Running]) -> None:
    """Alone it is a majority: it would acknowledge writes until a peer refuses it."""
    run = start("--replicas", "1")
    run.wait(all_in("ready"))
    run.ask("/replicas/r1/pause", "POST")
    shutil.rmtree(run.directory.replica("r1") / "data")
    run.ask("/replicas/r1/kill", "POST")
    assert run.process.wait(15) == 3
    assert start("--replicas", "1").process.wait(15) == 3, "the next run knows it too"
    assert run.log.read_text().count("its data is gone") == 2
    assert start("--replicas", "1", "--fresh").wait(all_in("ready"))


def test_a_later_member_that_has_lost_its_disk_is_refused_too(start: Callable[..., Running]) -> None:
    """If no peer is left to refuse it, it would wait for ever to be added."""
    run = start("--replicas", "1")
    run.wait(all_in("ready"))
    run.ask("/members", "POST")
    run.wait(all_in("ready"))
    run.process.send_signal(signal.SIGTERM)
    assert run.process.wait(30) == 0
    for name in ("r1", "r2"):
        shutil.rmtree(run.directory.replica(name))
    assert start("--replicas", "1").process.wait(15) == 3


def test_a_newcomer_inherits_nothing_from_an_earlier_replica_of_its_name(start: Callable[..., Running]) -> None:
    """After a rescue the name may be given again. A `contract` service would tell an index of the other log."""
    run = start("--replicas", "1")
    run.wait(all_in("ready"))
    (run.directory.replica("r2") / "app").mkdir(parents=True)
    (run.directory.replica("r2") / "app" / "db").touch()
    assert run.ask("/members", "POST")["name"] == "r2"
    assert (run.directory.path / "former-r2-1" / "app" / "db").exists()


@pytest.mark.parametrize(("members", "founders"), [([1, 2, 3, 4], [1, 2, 3]), ([1, 4, 5], [])])
def test_the_founders_that_are_left_found_nothing(tmp_path: Path, members: list[int], founders: list[int]) -> None:
    """r1 may never have come up before the others were replaced."""
    run = RunConfig(command=["app"], port=0, admin_port=0, app_port=0)
    cluster, project = ClusterInfo("c", "sync", "paxos", [1, 2, 3], members), tmp_path / "mine"
    project.mkdir()
    directory = RunDirectory(tmp_path / "d")
    configs = sidecar_configs(run, ports.plan(run, members), cluster, directory, Project(project, large=False))
    assert configs[0].founders == founders


def test_a_run_whose_replicas_all_ended_for_good_ends_as_they_did(
    start: Callable[..., Running], tmp_path: Path
) -> None:
    run = start("--replicas", "1")
    run.wait(all_in("ready"))
    run.process.send_signal(signal.SIGTERM)
    assert run.process.wait(15) == 0
    for path in sorted((tmp_path / "d" / "r1" / "data").rglob("*.mdb")):
        path.unlink()
    again = start("--replicas", "1")
    assert again.process.wait(15) == 3
    assert "store empty" in again.log.read_text(), "its last words are heard"


def test_a_service_that_does_not_come_up_is_named_with_its_last_words(start: Callable[..., Running]) -> None:
    run = start("--replicas", "1", command=[sys.executable, "-m", "uvicorn", "main:app"])
    run.wait(lambda _: "-- | r1   " in run.log.read_text())
    lines = [line for line in run.log.read_text().splitlines() if line.startswith("-- | r1")]
    hint = "its last lines may say why; if they name a port in use, have it read PORT"
    named = lines.index(f"-- | r1 service does not come up: it ended with exit code 3 - {hint}")
    assert 'Could not import module "main"' in "".join(lines[named + 1 : named + 6])


def test_a_first_run_ends_if_its_service_never_comes_up(start: Callable[..., Running]) -> None:
    run = start(command=[sys.executable, "-S", "-c", "raise SystemExit(7)"])
    assert run.process.wait(60) == 1
    last = run.log.read_text().splitlines()[-1]
    assert last.startswith("error: the service did not come up in 5 starts: it ended with exit code 7 - its last lines")
    start().wait(all_in("ready"))


def test_a_mistake_in_the_settings_keeps_nobody_from_a_run_that_goes_on(
    start: Callable[..., Running], outlive: Outlive, tmp_path: Path
) -> None:
    run = start("--replicas", "1")
    run.wait(all_in("ready"))
    Path("outlive.toml").write_text(f'prot = 1\ndata_dir = "{tmp_path / "d"}"\n')
    for verb in ("status", "stop"):
        done = outlive(verb)
        assert (done.code, "warning: the next run would be refused: unknown key prot" in done.err) == (0, True)
    assert outlive("status").err.startswith("error: unknown key prot")


def test_a_second_run_is_refused(start: Callable[..., Running]) -> None:
    first = start("--replicas", "1")
    first.wait(all_in("ready"))
    second = start("--replicas", "1")
    assert second.process.wait(10) == 3
    assert f"error: a run is going on there, pid {first.process.pid} - " in second.log.read_text()


# --- what the sidecars are told ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("shown", [True, False])
def test_sidecar_settings_of_a_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, shown: bool) -> None:
    monkeypatch.setattr(supervisor, "may_mount", lambda: shown)
    project = tmp_path / "project"
    project.mkdir()
    monkeypatch.setenv("DATABASE_URL", f"sqlite:///{project}/todo.db")
    run = RunConfig(
        replicas=3,
        port=0,
        admin_port=0,
        app_port=0,
        state="contract",
        command=["app", "--listen=:{port}", f"{project}/app.py", "--files={dir}", "{other}"],
        routes=[RouteConfig("/x", "pass")],
        snapshot=SnapshotConfig(driver="command", capture=["sqlite3", "{dir}/todo.db"], restore=["../restore"]),
        answers="first",
        call_seconds=2.5,
        ignored_fields=["X-Id"],
    )
    plan = ports.plan(run, [1, 2, 3])
    cluster = ClusterInfo("c", "sync", "paxos", [1, 2, 3], [1, 2, 3])
    configs = sidecar_configs(run, plan, cluster, RunDirectory(tmp_path), Project(project, large=False))
    assert [config.replica for config in configs] == [1, 2, 3]
    assert all(config.peers == configs[0].peers and config.routes == run.routes for config in configs)
    assert {config.shared for config in configs} == {f"127.0.0.1:{plan.front}"}
    assert {(config.answers, config.call_seconds, *config.ignored_fields) for config in configs} == {
        ("first", 2.5, "X-Id")
    }
    for config, each in zip(configs, plan.replicas.values(), strict=True):
        home = tmp_path / f"r{config.replica}"
        seen = HOME if shown else home
        script = f"{seen}/place/app.py"
        assert config.app.command == ["app", "--listen=:{port}", script, f"--files={seen}/app", "{other}"]
        assert config.app.address == f"127.0.0.1:{each.app}"
        assert (config.data_dir, config.app.home) == (str(home / "data"), str(home) if shown else None)
        assert (config.app.state_dir, config.app.place) == (str(seen / "app"), str(seen / "place"))
        assert config.app.template == str(tmp_path / "project")
        assert config.app.env["PWD"] == config.app.place
        assert config.app.env["DATABASE_URL"] == f"sqlite:///{seen}/place/todo.db"
        assert config.snapshot.capture == ["sqlite3", f"{seen}/app/todo.db"]
        assert config.snapshot.restore == [str(tmp_path / "restore")]
        file = home / "sidecar.toml"
        file.write_text(dump(config))
        assert load_sidecar(file) == config


def test_a_flag_that_went_to_the_service_is_pointed_out() -> None:
    assert misplaced_flags(["run", "--", "node", "app.js", "--data-dir=x", "--port", "3"]) == ["--data-dir"]
    assert misplaced_flags(["run", "--data-dir", "x", "--", "etcd", "--data-dir", "{dir}"]) == []


def test_a_rescue_of_a_replica_whose_directory_is_gone_asks_for_the_survivor(tmp_path: Path) -> None:
    directory = RunDirectory(tmp_path)
    directory.claim()
    directory.cluster(3, "sync", "paxos")
    directory.release()
    command = [sys.executable, "-m", "outlive", "members", "rescue", "r2", "--majority-is-lost"]
    done = subprocess.run([*command, "--data-dir", str(tmp_path)], capture_output=True, text=True)
    assert "name the replica that has survived" in done.stderr


def test_a_missing_program_is_told_before_anything_starts() -> None:
    with pytest.raises(Misuse, match="no service to run"):
        refuse_missing_program([])
    with pytest.raises(Misuse, match=r"no such program: \./nothing"):
        refuse_missing_program(["./nothing"])
    refuse_missing_program([os.environ.get("SHELL", "sh")])


@pytest.mark.parametrize("shown", [True, False])
def test_a_project_that_is_replicated_whole_is_found_where_it_was(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, shown: bool
) -> None:
    """Where nobody may mount, each replica has it at a path of its own."""
    monkeypatch.setattr(supervisor, "may_mount", lambda: shown)
    (project := tmp_path / "project").mkdir()
    monkeypatch.chdir(project)
    monkeypatch.setenv("DATABASE_URL", f"sqlite:///{project}/todo.db")
    run = RunConfig(replicas=1, port=0, admin_port=0, app_port=0, files=".", command=["app", f"{project}/app.py"])
    directory, cluster = RunDirectory(tmp_path), ClusterInfo("c", "sync", "paxos", [1], [1])
    whole = Project(project, large=False, files=project)
    (config,) = sidecar_configs(run, ports.plan(run, [1]), cluster, directory, whole)
    place = project if shown else tmp_path / "r1" / "work"
    assert config.files is not None
    assert (config.files.own, config.files.shown) == (str(directory.project), str(place))
    assert config.app.command == ["app", f"{place}/app.py"]
    assert config.app.env.get("DATABASE_URL", os.environ["DATABASE_URL"]) == f"sqlite:///{place}/todo.db"
    assert (config.app.place, config.app.template) == (None, None), "nobody makes the user's directory anew"


@pytest.mark.parametrize(
    ("mode", "snapshots", "may"),
    [
        ("volatile", {"drill": {"result": "none"}}, False),
        ("volatile", {"drill": {"result": "off"}}, True),
        ("contract", {"drill": {"result": "passed"}}, True),
        ("contract", None, False),
    ],
)
def test_a_state_that_nobody_has_read_back_may_be_migrated(mode: str, snapshots: object, may: bool) -> None:
    assert supervisor._may_have_migrated({"state": "ready", "state_mode": mode, "snapshots": snapshots}) is may
