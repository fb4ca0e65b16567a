"""The command line: what it prints where, and how it refuses."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from tests.ops.conftest import Outlive

import outlive as package
from outlive.config import RunConfig, load_run
from outlive.ops import cli
from outlive.ops.rundir import RunDirectory


@pytest.mark.parametrize(
    ("arguments", "code", "words"),
    [
        (("statu",), 2, "Did you mean 'status'?"),
        (("run", "--replica", "3"), 2, "--replicas"),
        (("run", "--port", "x", "--", "true"), 2, "Input should be a valid integer"),
        (("run",), 2, "no service to run - command line - end it with `-- CMD`"),
        (("run", "--", "no-such-program"), 2, "no such program: no-such-program"),
        (("run", "--", "sleep", "caf\udce9"), 2, r"not UTF-8: caf\xe9"),
        (("run", "--data-dir", "caf\udce9", "--", "true"), 2, r"caf\xe9 - command line"),
        (("run", "--", "PORT=3 node a.js"), 2, "put `env` before variables"),
        (("run", "--storage", "fast", "--", "true"), 2, "'--storage': 'fast' is not one of 'sync', 'async', 'memory'"),
        (
            ("run", "--replicas", "10", "--", "true"),
            2,
            "replicas is 10 - flag --replicas - give a whole number from 1 to 9",
        ),
        (("run", "-f", "none.toml"), 2, "no such file - none.toml"),
        (("run", "--consensus", "zab", "--", "true"), 2, "'zab' is not one of 'paxos', 'raft'"),
        (("run", "--snapshot", "directory", "--", "true"), 2, 'in state volatile - flag --snapshot - set state = "dir'),
        (("run", "--snapshot-entries", "0", "--", "true"), 2, "snapshot.entries is 0 - flag --snapshot"),
        (("kill", "r1", "--app", "--sidecar"), 2, "--app and --sidecar together"),
        (("logs", "r7"), 2, "no replica r7"),
        (("sidecar",), 2, "--config"),
        (("sidecar", "--config", "none.toml"), 2, "no such file - none.toml"),
        (("status",), 5, "no run is going on"),
        (("ps",), 5, "no run is going on"),
        (("top",), 5, "no run is going on"),
        (("stop",), 5, "no run is going on"),
        (("pause", "r1"), 5, "no run is going on"),
        (("deadletter", "list"), 5, "no run is going on"),
        (("deadletter", "list", "--admin", "http://127.0.0.1:90x1"), 2, "no URL"),
        (("deadletter", "list", "--admin", "http://[::1:9001"), 2, "no URL"),
        (("deadletter", "list", "--admin", "localhost:9001"), 2, "no URL"),
        (("status", "--data-dir", "x"), 5, "no run is going on"),
        (("deadletter", "drop", "0"), 2, "greater than or equal to 1"),
        (("members", "list"), 5, "no run is going on"),
        (("members", "add"), 5, "no run is going on"),
        (("members", "remove", "r1"), 5, "no run is going on"),
        (("members", "replace", "r1"), 5, "no run is going on"),
        (("members", "remove"), 2, "missing argument"),
        (("members", "add", "--now"), 2, "see `outlive members add --help`"),
        (("run", "--port"), 2, "see `outlive run --help`"),
        (("walk", "run"), 2, "see `outlive --help`"),
        (("init", "--", "caf\udce9"), 2, r"not UTF-8: caf\xe9"),
    ],
)
def test_an_error_is_one_line_on_stderr(outlive: Outlive, arguments: tuple[str, ...], code: int, words: str) -> None:
    done = outlive(*arguments)
    assert (done.code, done.out) == (code, "")
    assert done.err.startswith("error: ")
    assert done.err.count("\n") == 1
    assert words in done.err


def test_all_problems_of_the_settings_are_lines(outlive: Outlive) -> None:
    Path("outlive.toml").write_text("replics = 3\nport = 70000\n")
    done = outlive("run", "--", "true")
    assert done.code == 2
    assert [line.split(" - ")[0] for line in done.err.splitlines()] == [
        "error: unknown key replics",
        "error: port is 70000",
    ]


def test_debug_shows_the_traceback(outlive: Outlive) -> None:
    done = subprocess.run([sys.executable, "-m", "outlive", "--debug", "status"], capture_output=True, text=True)
    assert done.returncode == 1
    assert "Traceback" in done.stderr
    assert "outlive.errors.NoRun" in done.stderr
    assert "Traceback" not in outlive("run", "--", "no-such-program", "--debug").err


def test_help_begins_with_what_it_is_and_an_example(outlive: Outlive) -> None:
    done = outlive("--help")
    assert done.code == 0
    assert "outlive run --files data -- python app.py" in done.out
    shown = " ".join(outlive("run", "--help").out.replace("│", " ").split())
    assert "OUTLIVE_ADMIN_PORT, default 9000" in shown


@pytest.mark.parametrize("group", [(), ("config",), ("deadletter",), ("members",), ("tls",)])
def test_without_a_verb_it_explains_itself_and_tells_no_error(outlive: Outlive, group: tuple[str, ...]) -> None:
    done = outlive(*group)
    assert "Commands" in done.out
    assert (done.code, done.err) == (2, "")


def test_version(outlive: Outlive) -> None:
    done = outlive("--version")
    assert done.out.splitlines()[0] == f"outlive {package.__version__}"
    assert [line.split()[0] for line in done.out.splitlines()] == ["outlive", "python", "loop"]


def test_init_writes_settings_that_are_the_defaults_and_overwrites_nothing(outlive: Outlive) -> None:
    assert outlive("init").code == 0
    text = Path("outlive.toml").read_text()
    assert load_run({}).run == RunConfig()
    done = outlive("init")
    assert (done.code, done.out) == (2, "")
    assert "exists already" in done.err
    assert Path("outlive.toml").read_text() == text


def test_init_writes_down_the_command_that_it_is_given(outlive: Outlive) -> None:
    command = ["sh", "-c", 'exec ./café --port "{port}" \\\n--quiet']
    assert outlive("init", "--", *command).code == 0
    assert load_run({}).run == RunConfig(command=command)


def test_init_where_nobody_may_write(outlive: Outlive, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir("/proc")
    done = outlive("init")
    assert done.code == 2
    assert done.err.startswith("error: can't write here: ")
    assert done.err.count("\n") == 1


def test_what_init_comments_out_is_accepted_and_the_default(outlive: Outlive) -> None:
    """Its lines and the settings can't drift apart."""
    outlive("init")
    lines = Path("outlive.toml").read_text().splitlines()
    settings = [line[2:] for line in lines if line.startswith("# ") and (" = " in line or line.startswith("# ["))]
    Path("outlive.toml").write_text("\n".join(settings))
    loaded = load_run({})
    changed = {key for key, sourced in loaded.origins.items() if sourced.value != load_default(key)}
    assert changed == {"command", "data_dir", "routes"}
    assert {key for key, sourced in loaded.origins.items() if sourced.origin == "default"} == set()


def load_default(key: str) -> object:
    value: object = RunConfig()
    for part in key.split("."):
        value = getattr(value, part)
    return value


def test_config_show_says_where_each_value_came_from(outlive: Outlive, monkeypatch: pytest.MonkeyPatch) -> None:
    Path("outlive.toml").write_text("replicas = 5\n")
    monkeypatch.setenv("OUTLIVE_LOOP", "asyncio")
    lines = {line.split(" = ")[0]: line for line in outlive("config", "show", "--origin").out.splitlines()}
    assert lines["replicas"].split() == ["replicas", "=", "5", "#", "outlive.toml:1"]
    assert lines["loop"].endswith("# env OUTLIVE_LOOP")
    assert lines["http.fields_max"].endswith("# default")
    assert "#" not in outlive("config", "show").out


def test_warnings_go_to_stderr(outlive: Outlive, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OUTLIVE_REPLICAS", "4")
    done = outlive("config", "show")
    assert done.err == "warning: 4 replicas survive no more failures than 3 - replicas - choose 3 or 5\n"
    assert "replicas = 4\n" in done.out


def test_logs_of_a_run_that_ended(outlive: Outlive, home: Path) -> None:
    directory = RunDirectory(home / "d")
    directory.path.mkdir()
    directory.cluster(2, "sync", "paxos")
    for name in directory.replica_names():
        directory.replica(name).mkdir()
        (directory.replica(name) / "log").write_text(f"one\ntwo of {name}\n")
    assert outlive("logs", "-n", "1", "--data-dir", str(home / "d")).out == "r1 | two of r1\nr2 | two of r2\n"
    assert outlive("logs", "r2", "-f", "--data-dir", str(home / "d")).out == "r2 | one\nr2 | two of r2\n"


def test_completion_knows_the_replicas(home: Path) -> None:
    """As a shell asks for it."""
    directory = RunDirectory(home / "d")
    directory.path.mkdir()
    directory.cluster(3, "sync", "paxos")
    asked = {"_OUTLIVE_COMPLETE": "complete_bash", "COMP_WORDS": "outlive kill r", "COMP_CWORD": "2"}
    environment = {**os.environ, **asked, "OUTLIVE_DATA_DIR": str(directory.path)}
    done = subprocess.run([sys.executable, "-m", "outlive"], env=environment, capture_output=True, text=True)
    assert done.stdout.split() == ["r1", "r2", "r3"], done.stderr


def test_a_sidecar_loads_only_what_it_needs() -> None:
    """It runs for months beside every replica, and clients may wait for its start."""
    script = (
        "import sys; sys.argv = ['outlive', 'sidecar', '--config', 'none.toml', '--has-run']\n"
        "import outlive.ops.cli, atexit, json\n"
        "names = 'outlive.ops.sidecar', 'typer', 'outlive.ops.commands', 'outlive.ops.by_files'\n"
        "atexit.register(lambda: print(json.dumps([name for name in names if name in sys.modules])))\n"
        "outlive.ops.cli.main()"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True)
    assert done.returncode == 2
    assert json.loads(done.stdout) == ["outlive.ops.sidecar"]


@pytest.mark.parametrize("arguments", [["--version"], ["sidecar", "--config", "none.toml"]])
def test_garbage_is_collected_again_once_all_is_loaded(arguments: list[str]) -> None:
    script = (
        "import atexit, gc, outlive.ops.cli\n"
        "atexit.register(lambda: print(gc.isenabled(), gc.get_freeze_count() > 0))\n"
        "outlive.ops.cli.main()"
    )
    done = subprocess.run([sys.executable, "-c", script, *arguments], capture_output=True, text=True)
    assert done.stdout.splitlines()[-1] == "True True"


def test_a_sidecar_loads_nothing_for_terminals() -> None:
    command = [sys.executable, "-X", "importtime", "-m", "outlive", "sidecar", "--config", "none.toml"]
    lines = subprocess.run(command, capture_output=True, text=True).stderr.splitlines()
    loaded = {line.rpartition("|")[2].strip() for line in lines}
    assert loaded & {"structlog", "rich.console", "typer"} == {"structlog"}


def test_the_reader_may_leave(home: Path) -> None:
    directory = RunDirectory(home / "d")
    directory.path.mkdir()
    directory.cluster(1, "sync", "paxos")
    directory.replica("r1").mkdir()
    (directory.replica("r1") / "log").write_text("a long line of log\n" * 50_000)
    command = [sys.executable, "-m", "outlive", "logs", "-n", "50000", "--data-dir", str(home / "d")]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as logs:
        assert logs.stdout is not None
        assert logs.stderr is not None
        logs.stdout.readline()
        logs.stdout.close()
        assert logs.stderr.read() == ""
        assert logs.wait(10) == 1


@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_a_full_disk_is_told_in_one_line(home: Path, unbuffered: str) -> None:
    command, environment = [sys.executable, "-m", "outlive", "config", "show"], {"PYTHONUNBUFFERED": unbuffered}
    with Path("/dev/full").open("w") as full:
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, env=os.environ | environment)
    (line,) = done.stderr.splitlines()
    assert (done.returncode, line.startswith("error: No space left on device - ")) == (4, True)


def test_a_file_that_vanishes_midway_is_named_in_one_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(cli, "_dispatch", lambda arguments: (tmp_path / "gone").read_text())
    with pytest.raises(SystemExit, match="4"):
        cli.main()
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith(f"error: No such file or directory - {tmp_path / 'gone'} - ")
