"""The process of a drill: what the stand-in is told, whom it stands back behind, and that it leaves nothing running."""

import asyncio
import contextlib
import http.client
import io
import json
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import psutil
import pytest
from tests.e2e.harness import eventually
from tests.ops.test_compose import config
from tests.replica.parts import MemoryOrdering, batch_of, command, free_address, until
from tests.storage.made import made

from outlive.config import AppConfig, SidecarConfig, SnapshotConfig, load_sidecar
from outlive.ops import drill, ports
from outlive.ops.rundir import CLUSTER_NAME
from outlive.ops.stand_in import homes, living_path
from outlive.replica import processes
from outlive.replica.difference import Difference
from outlive.replica.directory_driver import DirectoryDriver
from outlive.replica.drill import WORKSPACE
from outlive.replica.drill_verdict import INCOMPLETE, DrillReport
from outlive.replica.drivers import RESTORE_SECONDS, SLOW_RESTORE_HINT
from outlive.storage.snapshots import SnapshotStore
from outlive.strict_toml import dump

APPS = Path(__file__).parents[1] / "e2e" / "apps"
NOTES = [sys.executable, str(APPS / "notes.py")]
ROWS = [sys.executable, str(APPS / "rows.py")]


def drilled(tmp_path: Path, command: list[str], **more: Any) -> SidecarConfig:
    place, project, state_dir = (str(tmp_path / name) for name in ("place", "project", "app"))
    (tmp_path / "project").mkdir()
    app = AppConfig("127.0.0.1:3001", command=command, place=place, template=project, state_dir=state_dir, **more)
    return config(tmp_path, app=app, snapshot=SnapshotConfig(driver="http"))


# --- what it is told -------------------------------------------------------------------------------------------------


def test_a_stand_in_has_no_pipeline_where_the_living_copy_has_given_it_up(tmp_path: Path) -> None:
    living = drilled(tmp_path, ["app"], pipeline=8)
    assert drill.stand_in_config(living, tmp_path / "drill").app.pipeline == 8
    (answers := Path(living.data_dir, "answers")).mkdir(parents=True)
    (answers / "single-use").touch()
    assert drill.stand_in_config(living, tmp_path / "drill").app.pipeline == 1


def test_a_stand_in_has_a_port_and_places_of_its_own(tmp_path: Path) -> None:
    own, place = str(tmp_path / "app"), str(tmp_path / "place")
    living = drilled(
        tmp_path, [f"{place}/app", "--listen=:3001", "--size=30010", own], env={"DB": f"{own}/db", "AT": ":3001"}
    )
    hooks = SnapshotConfig(driver="command", capture=["get", "myhost:3001"], restore=["put", f"{own}/x"])
    living = msgspec.structs.replace(living, snapshot=hooks)
    home = tmp_path / "drill"
    told = drill.stand_in_config(living, home)
    port = told.app.address.removeprefix("127.0.0.1:")
    assert port not in ("3001", told.client.removeprefix("127.0.0.1:"))
    assert told.app.command == [f"{home}/place/app", "--listen=:{port}", "--size=30010", str(home / "app")]
    assert told.app.env == {"DB": f"{home}/app/db", "AT": ":{port}", "OUTLIVE_REPLICA": "drill"}
    assert (told.app.place, told.app.state_dir, told.data_dir) == (f"{home}/place", f"{home}/app", str(home))
    assert told.app.template == living.app.template
    assert (told.snapshot.capture, told.snapshot.restore) == (["get", "myhost:{port}"], ["put", f"{home}/app/x"])
    file = tmp_path / "stand-in.toml"
    file.write_text(dump(told))
    assert load_sidecar(file) == told


def on_host(tmp_path: Path, word: str) -> SidecarConfig:
    """Its directories have short names, which other paths may end with."""
    app = AppConfig("127.0.0.1:3001", command=["app", word], place="/data/place", state_dir="/data/app")
    return config(tmp_path, app=app, snapshot=SnapshotConfig(driver="http"))


@pytest.mark.parametrize(
    "word",
    [
        "{}",
        "--db={}/a",
        "-d{}",
        "-xf{}/a",
        "sqlite:///{}/a",
        "file://localhost{}",
        "${{DIR:-{}}}",
        "cd {} && a",
        "{}.db",
    ],
)
def test_a_path_into_the_living_copy_leads_to_the_stand_in(tmp_path: Path, word: str) -> None:
    told = drill.stand_in_config(on_host(tmp_path, word.format("/data/app")), Path("/data/drill"))
    assert told.app.command == ["app", word.format("/data/drill/app")]


@pytest.mark.parametrize("word", ["/srv/data/app.py", "./data/app.py", "--config=my-shop/data/place/a"])
def test_a_path_that_only_contains_that_of_the_living_copy_is_left_alone(tmp_path: Path, word: str) -> None:
    """The stand-in would not start, and the log would never be cut."""
    assert drill.stand_in_config(on_host(tmp_path, word), Path("/data/drill")).app.command == ["app", word]


@pytest.mark.parametrize("state_dir", ["/srv/shop-data", "/srv/shop/data"])
def test_a_state_directory_whose_name_starts_like_the_place_is_told_apart(tmp_path: Path, state_dir: str) -> None:
    """The stand-in would write where its driver does not look, and that would stop all writes."""
    app = AppConfig("127.0.0.1:3001", command=["app", state_dir], place="/srv/shop", state_dir=state_dir)
    told = drill.stand_in_config(config(tmp_path, app=app), tmp_path / "drill").app
    assert told.command == ["app", told.state_dir]


def test_a_directory_that_the_settings_name_by_a_relative_path_is_known_by_its_whole_one(tmp_path: Path) -> None:
    app = AppConfig("127.0.0.1:3001", command=["app.py", f"{Path.cwd()}/app/a"], place="/srv/shop", state_dir="app")
    told = drill.stand_in_config(config(tmp_path, app=app), tmp_path / "drill").app
    assert told.command == ["app.py", f"{told.state_dir}/a"]


@pytest.mark.parametrize("host", ["127.0.0.2", "[::1]"])
def test_a_stand_in_is_awaited_at_the_host_that_its_command_may_name(tmp_path: Path, host: str) -> None:
    living = config(tmp_path, app=AppConfig(f"{host}:3001", command=["app", f"{host}:3001"], place="/srv/shop"))
    told = drill.stand_in_config(living, tmp_path / "drill").app
    assert (told.command[1], told.address.rpartition(":")[0]) == (f"{host}:{{port}}", host)


@pytest.mark.parametrize("before", ["unix", "$ROOT", "file://127.0.0.1", r"a\n"])
def test_a_directory_of_a_run_leads_to_the_stand_in_whatever_comes_before_it(tmp_path: Path, before: str) -> None:
    """The run has put it where the user wrote `{dir}`."""
    told = drill.stand_in_config(drilled(tmp_path, ["app", f"{before}{tmp_path}/app/a"]), tmp_path / "drill").app
    assert told.command == ["app", f"{before}{told.state_dir}/a"]


@pytest.mark.parametrize("port", [8000, 9001, 7102])
def test_a_stand_in_may_get_a_port_of_the_stopped_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, port: int
) -> None:
    """Those are free during a cross-check. If it ended at its settings, a deploy would go on unchecked."""
    peers = {"1": "127.0.0.1:7101", "2": "127.0.0.1:7102"}
    stopped = msgspec.structs.replace(drilled(tmp_path, ["app"]), shared="127.0.0.1:8000", peers=peers, founders=[1, 2])
    monkeypatch.setattr(ports, "pick", lambda: ports.ReplicaPorts(11, 12, port, 13, 14))
    file = tmp_path / "stand-in.toml"
    file.write_text(dump(drill.stand_in_config(stopped, tmp_path / "drill")))
    assert load_sidecar(file).app.address == f"127.0.0.1:{port}"


@pytest.mark.parametrize(
    "line",
    [
        *("app --port 3001", "app --http-port=3001", "app -p3001", "java -Dserver.port=3001", "env APP_PORT=3001 app"),
        *("app -b 0.0.0.0:3001", "app -b [::1]:3001", "app http://$HOST:3001/", "python -m http.server 3001"),
        *("serve -l 3001", "app --listen=3001", "env PGPORT=3001 app", "socat TCP-LISTEN:3001", "app -b *:3001"),
    ],
)
def test_a_port_that_is_spelled_out_leads_to_the_stand_in(tmp_path: Path, line: str) -> None:
    living = drilled(tmp_path, [*line.split(), line])
    expected = line.replace("3001", "{port}")
    assert drill.stand_in_config(living, tmp_path / "drill").app.command == [*expected.split(), expected]


@pytest.mark.parametrize(
    "line",
    [
        "app --max-items=3001",
        "app --timeout 3001",
        "app --report 3001",
        "app http://db:3001/",
        "app shop-3001/a",
        'app {"max":3001}',
    ],
)
def test_a_number_that_only_equals_the_port_is_left_alone(tmp_path: Path, line: str) -> None:
    """A stand-in with another limit comes to another state, and that would stop all writes."""
    living = drilled(tmp_path, [*line.split(), line], env={"MAX_ITEMS": "3001"})
    told = drill.stand_in_config(living, tmp_path / "drill").app
    assert (told.command, told.env["MAX_ITEMS"]) == (living.app.command, "3001")


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({}, ""),
        ({"state": "directory"}, ""),
        ({"state": "contract"}, ""),
        (
            {"app": AppConfig("127.0.0.1:3001", command=["app"])},
            "without app.place, a second copy would write where the living one does",
        ),
        ({"snapshot": SnapshotConfig(driver="http", drill=False)}, "snapshot.drill is false"),
    ],
)
def test_where_no_second_copy_can_be_started_it_is_said(tmp_path: Path, changes: dict[str, Any], why: str) -> None:
    living = msgspec.structs.replace(drilled(tmp_path, ["app"]), **changes)
    assert drill.why_not(living) == why
    assert (drill.stage(living, "drill") is None) == bool(why)


@pytest.mark.parametrize("state", ["contract", "volatile"])
def test_a_contract_service_is_drilled_once_it_is_seen_to_use_its_own_directory(tmp_path: Path, state: Any) -> None:
    stage = drill.stage(msgspec.structs.replace(drilled(tmp_path, ["app"]), state=state), "drill")
    assert stage is not None
    assert bool(stage.obstacle()) == (state == "contract")
    (tmp_path / "app").mkdir()
    assert bool(stage.obstacle()) == (state == "contract")
    (tmp_path / "app" / ".notes").touch()
    assert not stage.obstacle()


# --- the process -----------------------------------------------------------------------------------------------------


def given(living: SidecarConfig) -> Path:
    """Lay out a drill of the notes from 2 of them to 5, of which the living copy has another one; return its home."""
    home = Path(living.data_dir) / "drill"
    store = SnapshotStore(home / WORKSPACE, living.cluster)
    for notes in (["1", "2"], ["1", "2", "3", "four", "5"]):
        state = json.dumps([{"text": note} for note in notes]).encode()
        made(store, len(notes), state, cluster=living.cluster)
    lay_out_log(home)
    return home


def lay_out_log(home: Path) -> None:
    ordering = MemoryOrdering([batch_of(command(number)) for number in range(1, 6)])
    (home / WORKSPACE / "server-errors.json").write_text("{}")
    for after in (2, 4):
        part = [entry for entry in ordering.entries(after) if entry.point <= after + 2]
        (home / WORKSPACE / f"{after}.log").write_bytes(msgspec.msgpack.encode(part))


async def test_a_drill_by_a_process_of_its_own(tmp_path: Path) -> None:
    living = drilled(tmp_path, NOTES)
    own = [tmp_path / place / "kept" for place in ("place", "app")]
    for file in own:
        file.parent.mkdir()
        file.touch()
    found = await drill.perform(living, given(living), "drill")
    assert found == DrillReport("parted", difference=Difference("/3/text", "", INCOMPLETE))
    assert all(file.exists() for file in own), "the living copy works there"
    assert family() == {}


async def test_a_database_that_lives_on_is_equal_to_one_that_was_put_back(tmp_path: Path) -> None:
    """No two write-ahead logs have the same bytes: their salt is drawn by chance."""
    living = msgspec.structs.replace(drilled(tmp_path, ROWS), state="directory", snapshot=SnapshotConfig())
    home = Path(living.data_dir) / "drill"
    live(tmp_path / "app", SnapshotStore(home / WORKSPACE, living.cluster))
    lay_out_log(home)
    assert await drill.perform(living, home, "drill") == DrillReport("passed")


def live(state_dir: Path, store: SnapshotStore) -> None:
    """Have a living copy take five notes, with a snapshot after the second and the last."""
    state_dir.mkdir()
    host, _, port = free_address().partition(":")
    with subprocess.Popen(ROWS, env={"HOST": host, "PORT": port, "OUTLIVE_STATE_DIR": str(state_dir)}) as service:
        eventually(lambda: post(host, port, b"1"), 20, "the service takes a note")
        for note in range(2, 6):
            assert post(host, port, b"%d" % note)
            if note in (2, 5):
                archive = io.BytesIO()
                DirectoryDriver(state_dir).capture(archive)
                made(store, note, archive.getvalue(), driver="directory", cluster="bank")
        assert (state_dir / "notes.db-wal").exists()
        service.kill()


def post(host: str, port: str, body: bytes) -> bool:
    with closing(http.client.HTTPConnection(host, int(port), timeout=10)) as connection:
        try:
            connection.request("POST", "/", body)
        except ConnectionRefusedError:
            return False
        return connection.getresponse().status == 201


async def test_it_stands_back_and_ends_with_its_task(tmp_path: Path) -> None:
    living = drilled(tmp_path, ["sleep", "100"])
    task = asyncio.create_task(drill.perform(living, given(living), "drill"))
    await until(asleep)
    running = family()
    assert {standing(process) for process in running} == {(5, "1000", "5")}
    groups = {*map(control_group, running)}
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert not any(process.is_running() for process in running)
    if parent := processes._own_group():
        assert not groups & {group.name for group in parent.glob("outlive-*")}


def control_group(process: psutil.Process) -> str:
    return Path(f"/proc/{process.pid}/cgroup").read_text().rpartition("/")[2].strip()


def standing(process: psutil.Process) -> tuple[int, str, str]:
    """Return its niceness, how soon it goes when memory ends, and the niceness of its session where there is one."""
    place = Path(f"/proc/{process.pid}")
    session = place / "autogroup"
    weight = session.read_text().split()[-1] if session.exists() else "5"
    return process.nice(), (place / "oom_score_adj").read_text().strip(), weight


def family() -> dict[psutil.Process, str]:
    """Return the living processes below this one, and their names; earlier tests may have left dead ones."""
    living = {}
    for process in psutil.Process().children(recursive=True):
        with contextlib.suppress(psutil.NoSuchProcess):  # the `cp` that makes the service's place ends at once
            if process.status() != psutil.STATUS_ZOMBIE:
                living[process] = process.name()
    return living


def asleep() -> list[psutil.Process]:
    """Return the service of the drill."""
    return [process for process, name in family().items() if name == "sleep"]


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
async def test_a_drill_that_is_killed_has_found_nothing(tmp_path: Path, number: signal.Signals) -> None:
    """By hand, or where memory ends: it goes first."""
    living = drilled(tmp_path, ["sleep", "100"])
    task = asyncio.create_task(drill.perform(living, given(living), "drill"))
    await until(asleep)
    stand_in = asleep()[0].parent()
    assert stand_in is not None
    stand_in.send_signal(number)
    with pytest.raises(ChildProcessError, match=number.name):
        await task


async def test_a_drill_without_room_for_its_report_blames_the_disk(tmp_path: Path) -> None:
    living = drilled(tmp_path, NOTES)
    home = given(living)
    (home / drill.REPORT).symlink_to("/dev/full")
    assert await drill.perform(living, home, "drill") == DrillReport("failed", "No space left on device")


NEVER_DONE = """
import pathlib, sys
from outlive.ops import stand_in

def compare(*given):
    print("comparing", flush=True)
    while True:
        pass

stand_in.carry_out = compare
stand_in.main("drill", pathlib.Path(sys.argv[1]))
"""


HASTY = """
import pathlib, sys
from outlive.ops import stand_in
from outlive.replica import drivers

drivers.RESTORE_SECONDS = 0.5
stand_in.main("drill", pathlib.Path(sys.argv[1]))
"""


def test_a_drill_gives_a_restore_only_the_time_of_a_living_copy(tmp_path: Path) -> None:
    """Otherwise the log is cut at a snapshot from which no copy can start."""
    living = drilled(tmp_path, [*NOTES, "--slow", "3"], start_seconds=1)
    home = given(living)
    (home / drill.SETTINGS).write_text(dump(drill.stand_in_config(living, home)))
    subprocess.run([sys.executable, "-c", HASTY, home], check=True)
    report = msgspec.json.decode((home / drill.REPORT).read_bytes(), type=DrillReport)
    assert report == DrillReport("failed", f"PUT /snapshot of the service is silent for 1 s - {SLOW_RESTORE_HINT}")


def test_a_drill_ends_in_the_middle_of_a_long_comparison(tmp_path: Path) -> None:
    """TERM is all that it gets when its sidecar dies."""
    living = drilled(tmp_path, NOTES)
    home = given(living)
    (home / drill.SETTINGS).write_text(dump(drill.stand_in_config(living, home)))
    with subprocess.Popen([sys.executable, "-c", NEVER_DONE, home], stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == b"comparing\n"
            process.terminate()
            assert process.wait(20) < 0
        finally:
            process.kill()


@pytest.mark.parametrize(("replica", "living"), [("/runs/a/r2", "/runs/a/r1"), ("/var/lib/bank", "/var/lib/bank")])
def test_a_stand_in_may_name_its_own_directory_and_port_in_an_answer(replica: str, living: str) -> None:
    pattern = homes(Path(replica, "data/drill/work"), ["127.0.0.1:4001", "127.0.0.1:3001"])
    answers = f"{replica}/data/drill/place/7 localhost:4001/7", f"{living}/place/7 localhost:3001/7"
    assert [pattern.sub(b"", answer.encode()) for answer in answers] == [b"/place/7 /7"] * 2
    assert not pattern.search(b"127.0.0.1:5001 localhost:30010"), "an export may forget which of those are taken"


@pytest.mark.parametrize("host", ["127.0.0.2", "[::1]"])
def test_a_stand_in_may_name_its_own_address_at_any_host(host: str) -> None:
    pattern = homes(Path("/var/lib/bank/data/drill/work"), [f"{host}:4001", "127.0.0.1:8000"])
    assert pattern.sub(b"", f"http://{host}:4001/7".encode()) == b"http:///7"


@pytest.mark.parametrize(
    "word", ["localhost:${PORT_OF_APP:-%s}/state", "cat >/dev/tcp/127.0.0.1/%s", "/opt/a_3001/put -p%s"]
)
def test_no_hook_of_a_shell_keeps_the_living_port(tmp_path: Path, word: str) -> None:
    hooks = SnapshotConfig(driver="command", capture=["get"], restore=["bash", "-c", word % 3001])
    told = drill.stand_in_config(
        msgspec.structs.replace(drilled(tmp_path, ["app"]), snapshot=hooks), tmp_path / "drill"
    )
    assert told.snapshot.restore == ["bash", "-c", word % "{port}"]


def test_no_stand_in_gets_a_state_that_leads_into_the_living_copy() -> None:
    host, state = Path("/var/lib/shop"), [b'{"file": "/var/lib/s', b'hop/app/a"}']
    assert living_path(host, state, [f"{host}/app"]) == "/var/lib/shop/app"
    assert living_path(host, [rb'{"file": "\/var\/lib\/shop\/app\/a"}'], [f"{host}/app"]), "as PHP writes it"
    assert not living_path(host, [b'{"file": "a"}'], [f"{host}/app"])


def test_only_a_replica_of_a_run_may_name_its_own_place(tmp_path: Path) -> None:
    """Its log file may. A host's data directory can have the same name."""
    state = [bytes(tmp_path / "r1" / "app")]
    assert living_path(tmp_path / "r1", state, [f"{tmp_path}/r1/app"])
    (tmp_path / CLUSTER_NAME).touch()
    assert not living_path(tmp_path / "r1", state, [f"{tmp_path}/r1/app"])


def test_a_path_is_also_known_by_where_its_links_lead(tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(disk := tmp_path.resolve() / "disk")
    assert living_path(tmp_path / "link", [bytes(disk / "app" / "a")], [f"{tmp_path}/link/app"]) == str(disk / "app")


def test_an_inherited_variable_leads_to_the_stand_in(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    living = drilled(tmp_path, ["app"])
    monkeypatch.setenv("DB", f"{living.app.state_dir}/a.db")
    monkeypatch.setenv("LISTEN", living.app.address)
    monkeypatch.setenv("RETRY_MS", f"1000 {living.app.address.partition(':')[2]}")
    told = drill.stand_in_config(living, tmp_path / "drill").app
    assert told.env["DB"] == f"{told.state_dir}/a.db"
    assert "RETRY_MS" not in told.env
    assert told.env["LISTEN"] == "127.0.0.1:{port}"


def test_a_cross_check_waits_for_a_write_as_long_as_a_living_copy_does(tmp_path: Path) -> None:
    patient = msgspec.structs.replace(drilled(tmp_path, ["app"]), call_seconds=120)
    assert drill.step_seconds(patient, "cross-check") == 120


@pytest.mark.parametrize(("start", "restore"), [(40, RESTORE_SECONDS), (200, 200)])
def test_a_cross_check_waits_for_a_start_and_a_restore_as_long_as_a_living_copy_does(
    tmp_path: Path, start: float, restore: float
) -> None:
    """Otherwise a service with a large state would never be checked."""
    assert drill.step_seconds(drilled(tmp_path, ["app"], start_seconds=start), "cross-check") == start + restore


def test_a_place_may_be_written_with_a_slash_at_its_end(tmp_path: Path) -> None:
    app = AppConfig("127.0.0.1:3001", command=["app", "/srv/shop", "/srv/shop/a"], place="/srv/shop/")
    told = drill.stand_in_config(config(tmp_path, app=app), Path("/data/drill"))
    assert told.app.command == ["app", "/data/drill/place", "/data/drill/place/a"]


@pytest.mark.parametrize(("named", "result"), [("shop", "failed"), ("shop-state", "failed"), ("app", "parted")])
async def test_the_settings_say_which_paths_lead_into_the_living_copy(tmp_path: Path, named: str, result: str) -> None:
    """Written by hand, they need not name `app` and `place` beside the data directory."""
    living = drilled(tmp_path, NOTES)
    app = msgspec.structs.replace(living.app, place=str(tmp_path / "shop"), state_dir=str(tmp_path / "x/shop-state"))
    path = {"shop": app.place, "shop-state": app.state_dir, "app": str(tmp_path / "app")}[named]
    home = Path(living.data_dir) / "drill"
    store = SnapshotStore(home / WORKSPACE, living.cluster)
    for index in (2, 5):
        made(store, index, json.dumps([{"text": f"{path}/a"}]).encode(), cluster=living.cluster)
    lay_out_log(home)
    found = await drill.perform(msgspec.structs.replace(living, app=app), home, "drill")
    assert (found.result, f"names {path}," in found.why) == (result, result == "failed")


async def test_a_path_into_the_living_copy_may_be_only_in_the_later_snapshot(tmp_path: Path) -> None:
    """A stand-in gets that one too, if the states differ."""
    living = drilled(tmp_path, NOTES)
    home = Path(living.data_dir) / "drill"
    store = SnapshotStore(home / WORKSPACE, living.cluster)
    for index, text in ((2, "a"), (5, f"{living.app.state_dir}/a")):
        made(store, index, json.dumps([{"text": text}]).encode(), cluster=living.cluster)
    lay_out_log(home)
    found = await drill.perform(living, home, "drill")
    assert (found.result, f"names {living.app.state_dir}," in found.why) == ("failed", True)


async def test_a_variable_that_is_no_text_fails_the_drill(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    living = drilled(tmp_path, NOTES)
    monkeypatch.setenv("NOTE", f"caf\udce9 {living.app.address}")
    found = await drill.perform(living, given(living), "drill")
    assert (found.result, "not UTF-8" in found.why) == ("failed", True)


async def test_the_data_directory_may_be_relative(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    living = drilled(tmp_path, NOTES)
    monkeypatch.chdir(given(living).parent)
    stage = drill.stage(msgspec.structs.replace(living, data_dir="."), "drill")
    assert stage is not None
    assert (await stage.perform()).difference == Difference("/3/text", "", INCOMPLETE)


async def test_a_state_directory_in_the_working_directory_stays_there(tmp_path: Path) -> None:
    """The service finds it by a relative path."""
    living = drilled(tmp_path, ["sh", "-c", f"OUTLIVE_STATE_DIR=data exec {sys.executable} {APPS / 'rows.py'}"])
    app = msgspec.structs.replace(living.app, state_dir=str(tmp_path / "place" / "data"))
    living = msgspec.structs.replace(living, app=app, state="directory", snapshot=SnapshotConfig())
    home = Path(living.data_dir) / "drill"
    (tmp_path / "place").mkdir()
    live(tmp_path / "place" / "data", SnapshotStore(home / WORKSPACE, living.cluster))
    lay_out_log(home)
    assert await drill.perform(living, home, "drill") == DrillReport("passed")
