"""The verbs of the command line. Each reads its settings, asks or does one thing, and prints the answer.

Options that are not given stay None, so that `config` can tell a flag from a default. Errors are raised, never printed
here (see `cli`).
"""

import asyncio
import json
import platform
import sys
import time
from importlib import resources, util
from pathlib import Path
from typing import Annotated, Literal

import msgspec
import typer

import outlive
from outlive import config, limits
from outlive.errors import Misuse, NetworkRefused
from outlive.ops import (
    deadletters_commands,
    files_commands,
    health_commands,
    members_commands,
    output,
    tls_commands,
    view,
)
from outlive.ops.hosts import commands as host_commands
from outlive.ops.options import (
    Color,
    DataDir,
    Format,
    ProjectFile,
    Replicas,
    act,
    ask,
    known_name,
    leader,
    replica_names,
    run_directory,
    setting,
    settings,
)
from outlive.ops.rundir import RunDirectory, Trust
from outlive.ops.sim_commands import sim
from outlive.paths import is_file
from outlive.replica.letters import LACKS_STATE_PAGE
from outlive.strict_toml import Sourced, inline, refuse_other_than_text
lazy from outlive.ops.demo import Demo
lazy from outlive.ops.sidecar import main as be_sidecar
lazy from outlive.ops.supervisor import Supervisor

RUN_START_SECONDS_MAX = 330.0
"""How long `stop` waits for a run that is starting: a little more than its cross-check may take."""
HALTED_AT_STOP = (
    "writes are refused, so no last snapshot is taken - run mended code with --keep-log, then drop the letter;"
    " before any other deploy, run this version again and drop it"
)
MIGRATED_AT_STOP = "no snapshot holds what this version may have migrated - before a deploy, run it and write once"
NO_LAST_SNAPSHOT = "no last snapshot was taken at %s; a deploy needs it, a restart does not - `outlive logs` says why"

Consensus = Annotated[
    Literal["paxos", "raft"] | None, setting("consensus", "Consensus protocol.", "Cluster", "--consensus")
]
Storage = Annotated[
    Literal["sync", "async", "memory"] | None,
    setting("storage", "When the log reaches the disk; sync: before each answer.", "Storage", "--storage"),
]
State = Annotated[
    Literal["volatile", "contract", "directory"] | None,
    setting("state", "Where the service keeps its state.", "Storage", "--state"),
]
Files = Annotated[str | None, setting("files", "Replicate this directory, not requests.", "Storage", "--files")]
Snapshot = Annotated[
    Literal["none", "http", "directory", "command"] | None,
    setting("snapshot.driver", "How to take snapshots of the service.", "Storage", "--snapshot"),
]
Checkpoint = Annotated[
    int | None, setting("snapshot.entries", "Take a snapshot every N requests.", "Storage", "--snapshot-entries")
]
SnapshotIgnore = Annotated[
    list[str] | None,
    setting("snapshot.ignore", "Place in the state not to compare; repeatable.", "Storage", "--snapshot-ignore"),
]
Answers = Annotated[
    Literal["majority", "first"] | None,
    setting("answers", "Send an answer once a majority of the copies gave it, or the first.", "Cluster", "--answers"),
]
CallSeconds = Annotated[
    float | None, setting("call_seconds", "Time limit for one request at the service.", "Cluster", "--call-seconds")
]
IgnoredFields = Annotated[
    list[str] | None,
    setting("ignored_fields", "Header field not to compare between copies; repeatable.", "Cluster", "--ignored-fields"),
]
RequestSeconds = Annotated[
    float | None,
    setting("request_seconds", "Time limit for a request, once a replica has it.", "Cluster", "--request-seconds"),
]
Loop = Annotated[Literal["auto", "asyncio", "uvloop"] | None, setting("loop", "Event loop.", "Cluster", "--loop")]

app = typer.Typer(
    name="outlive",
    help="""Keep a stateful service alive when its machine dies, by replicating its files or its requests.

    Example:  outlive run --files data -- python app.py""",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"]},
)
config_commands = typer.Typer(no_args_is_help=True, help="Look at the settings.")
app.add_typer(config_commands, name="config")
app.add_typer(deadletters_commands.app, name="deadletter")
app.add_typer(files_commands.app, name="files")
app.add_typer(members_commands.app, name="members")
app.add_typer(tls_commands.app, name="tls")
app.command("exec", context_settings={"allow_interspersed_args": False})(files_commands.execute)
app.command()(sim)
app.add_typer(host_commands.machines, name="machines")
app.command(context_settings={"allow_interspersed_args": False})(host_commands.serve)
app.command()(host_commands.redirect)
app.command()(host_commands.install)


def run_command(arguments: list[str]) -> int:
    """Execute a command line; raises Misuse for one that makes no sense."""
    for flag in misplaced_flags(arguments) if arguments[:1] == ["run"] else ():
        print(f"note: {flag} comes after `--`, so it goes to the service, not to Outlive", file=sys.stderr)
    try:
        result = app(arguments, prog_name="outlive", standalone_mode=False)
    except typer.TyperException as error:
        what = " ".join(error.format_message().split()).replace(": Value error, ", ": ")  # pydantic's filler
        if not what:
            return Misuse.exit_code  # a group of verbs without one: typer has shown its help
        hint = f"see `{_verb(arguments)} --help`"
        raise Misuse(f"{what[:1].lower()}{what[1:].rstrip('.')} - command line", hint) from error
    except typer.Abort as error:
        raise KeyboardInterrupt from error
    return result if isinstance(result, int) else 0


def _verb(arguments: list[str]) -> str:
    """Return the start of a command line, as far as it names verbs: "outlive members add"."""
    words, command = ["outlive"], typer.main.get_command(app)
    for word in arguments:
        if word not in (verbs := getattr(command, "commands", {})):
            break
        words.append(word)
        command = verbs[word]
    return " ".join(words)


def misplaced_flags(arguments: list[str]) -> list[str]:
    """Return our flags that stand only after `--`, and so go to the service. Many services have a --port."""
    names = [argument.partition("=")[0] for argument in arguments]
    end = names.index("--") if "--" in names else len(names)
    ours = ("--data-dir", "--snapshot", "--files", "--replicas", "--keep-log", "--fresh")
    return [flag for flag in ours if flag in names[end:] and flag not in names[:end]]


def _show_version(wanted: bool) -> None:
    if wanted:
        loop = "uvloop" if util.find_spec("uvloop") else "asyncio"
        print(f"outlive {outlive.__version__}\npython {platform.python_version()}\nloop {loop}")
        raise typer.Exit


@app.callback()
def outlive_command(
    version: Annotated[
        bool, typer.Option("--version", help="Show the versions in use.", callback=_show_version, is_eager=True)
    ] = False,
    debug: Annotated[bool, typer.Option("--debug", help="Show the traceback of an error.")] = False,
) -> None:
    """Nothing to do before a verb: `cli.main` reads --debug itself, since it has to know before this is parsed."""


# --- a run ------------------------------------------------------------------------------------------------------------


@app.command(context_settings={"allow_interspersed_args": False}, epilog="Example: outlive run -- python app.py")
def run(
    command: Annotated[
        list[str] | None, typer.Argument(help="The service, after --; {port}, {files} and {dir} are filled in.")
    ] = None,
    replicas: Annotated[int | None, setting("replicas", "Copies of the service.", "Cluster")] = None,
    port: Annotated[int | None, setting("port", "Shared port for clients; replica i also has port+i.", "Ports")] = None,
    admin_port: Annotated[int | None, setting("admin_port", "Admin port; replica i has it +i.", "Ports")] = None,
    app_port: Annotated[int | None, setting("app_port", "Copy i of the service listens on it +i.", "Ports")] = None,
    data_dir: DataDir = None,
    consensus: Consensus = None,
    storage: Storage = None,
    state: State = None,
    files: Files = None,
    protocol: Annotated[
        Literal["http", "tcp"] | None, setting("protocol", "Protocol that clients speak.", "Storage", "--protocol")
    ] = None,
    snapshot: Snapshot = None,
    checkpoint: Checkpoint = None,
    snapshot_ignore: SnapshotIgnore = None,
    ready: Annotated[
        str | None, setting("ready", "Path that answers 2xx once the service is ready.", "Cluster")
    ] = None,
    pipeline: Annotated[int | None, setting("pipeline", "Requests sent ahead of their answers.", "Cluster")] = None,
    copy: Annotated[bool | None, setting("copy", "Copy the project even if it is large.", "Cluster")] = None,
    fresh: Annotated[bool, typer.Option("--fresh", help="Drop earlier runs' log and state; before-N stays.")] = False,
    keep_log: Annotated[bool, typer.Option("--keep-log", help="Have a changed service execute the old log.")] = False,
    trust: Annotated[Trust | None, typer.Option(help="Go by the log, or by a snapshot that differs from it.")] = None,
    answers: Answers = None,
    call_seconds: CallSeconds = None,
    ignored_fields: IgnoredFields = None,
    request_seconds: RequestSeconds = None,
    loop: Loop = None,
    file: ProjectFile = None,
    color: Color = "auto",
) -> int:
    """Run a service as a cluster of replicas on this machine, until Ctrl-C."""
    snapshots = {"driver": snapshot, "entries": checkpoint, "ignore": snapshot_ignore or None}
    flags = {
        "replicas": replicas,
        "port": port,
        "admin_port": admin_port,
        "app_port": app_port,
        "data_dir": str(data_dir.absolute()) if data_dir else None,
        "consensus": consensus,
        "storage": storage,
        "state": state,
        "files": files,
        "protocol": protocol,
        "snapshot": {key: value for key, value in snapshots.items() if value is not None},
        "ready": ready,
        "pipeline": pipeline,
        "copy": copy,
        "answers": answers,
        "call_seconds": call_seconds,
        "ignored_fields": ignored_fields or None,
        "request_seconds": request_seconds,
        "loop": loop,
        "command": command or None,
    }
    merged = settings(flags, file)
    console = view.console(color, talk=True)
    with view.Display(console, live=sys.stderr.isatty()) as display:
        directory = RunDirectory(config.data_directory(merged.run))
        supervisor = Supervisor(merged.run, directory, display, fresh=fresh, keep_log=keep_log, trust=trust)
        code = asyncio.run(supervisor.run())
    if code:
        health_commands.tell_failures(merged.run)
    return code


app.command()(health_commands.status)
app.command("top", hidden=True)(health_commands.status)  # else who looks for it is asked "Did you mean 'stop'?"
app.command()(health_commands.wait)


@app.command()
def ps(data_dir: DataDir = None, output_format: Format = "table", color: Color = "auto") -> None:
    """Show the processes and addresses of every replica."""
    replicas = ask(run_directory(data_dir).living(), "/status")["replicas"]
    if output_format == "json":
        print(json.dumps(replicas, indent=2))
    else:
        view.console(color, talk=False).print(view.process_table(replicas))


@app.command()
def logs(
    replica: Annotated[str | None, typer.Argument(help="A replica; all without.", autocompletion=replica_names)] = None,
    follow: Annotated[bool, typer.Option("-f", "--follow", help="Go on as lines come.")] = False,
    lines: Annotated[int, typer.Option("-n", "--lines", min=0, max=100_000, help="Last lines of each replica.")] = 50,
    data_dir: DataDir = None,
    color: Color = "auto",
) -> None:
    """Show what replicas and their services printed."""
    directory = run_directory(data_dir)
    if replica is None:
        names = directory.replica_names()
    elif replica == "leader":
        names = [leader(directory)]
    else:  # a removed replica keeps its log
        names = [replica if is_file(directory.replica(replica) / "log") else known_name(directory, replica)]
    paths = {name: directory.replica(name) / "log" for name in names}
    console = view.console(color, talk=False)
    for name, path in paths.items():
        for line in output.last_lines(path, lines):
            console.print(view.labelled(name, line), soft_wrap=True)
    for name, line in output.follow(paths, directory.is_held) if follow else ():
        console.print(view.labelled(name, line), soft_wrap=True)


@app.command()
def kill(
    replicas: Replicas,
    app_only: Annotated[bool, typer.Option("--app", help="Only the service.")] = False,
    sidecar_only: Annotated[bool, typer.Option("--sidecar", help="Only the sidecar.")] = False,
    data_dir: DataDir = None,
) -> None:
    """Kill the processes of replicas with SIGKILL; they are started again. `leader` names the one that leads."""
    if app_only and sidecar_only:
        raise Misuse("--app and --sidecar together - command line", "give one, or none to kill both")
    what = "app" if app_only else "sidecar" if sidecar_only else "both"
    act(data_dir, replicas, f"kill?what={what}")


@app.command()
def pause(replicas: Replicas, data_dir: DataDir = None) -> None:
    """Freeze the processes of replicas with SIGSTOP."""
    act(data_dir, replicas, "pause")
    print("a paused replica keeps its listeners: clients that land there wait until `outlive resume`", file=sys.stderr)


@app.command()
def resume(replicas: Replicas, data_dir: DataDir = None) -> None:
    """Let paused replicas go on."""
    if "leader" in replicas:
        raise Misuse("a paused replica leads no longer - command line", "name it as `outlive status` does")
    act(data_dir, replicas, "resume")


@app.command()
def stop(
    data_dir: DataDir = None,
    force: Annotated[bool, typer.Option("--force", help="Stop even if copies may hold what no snapshot has.")] = False,
) -> None:
    """Drain and end the run of this project."""
    directory = run_directory(data_dir)
    _wait_while_starting(directory)
    info = directory.living()
    rows = [] if force else ask(info, "/status")["replicas"]
    if view.snapshots_may_lack_state(rows):
        what = f"the copies may hold state that no snapshot has - {directory.path}"
        raise Misuse(what, f"a stop would lose it: read {LACKS_STATE_PAGE}, then add --force")
    ask(info, "/stop", "POST")
    deadline = time.monotonic() + limits.DRAIN_SECONDS_MAX + 5
    while directory.is_held():
        if time.monotonic() > deadline:
            raise NetworkRefused(f"still draining - pid {info.pid}", "stop again to end it at once")
        time.sleep(0.1)
    _warn_before_deploy(directory, [row for row in rows if row.get("snapshots")])
    print("stopped", file=sys.stderr)


def _warn_before_deploy(directory: RunDirectory, rows: list[view.Row]) -> None:
    """Say if there is no sound last snapshot, or the operator would learn it only when a deploy is refused."""
    cluster, last = directory.known_cluster(), max((row["confirmed"] for row in rows), default=0)
    replicas = directory.stopped(cluster) if last and cluster else []
    newest = {one.name: max((snapshot.index for snapshot in one.held()), default=0) for one in replicas}
    last = max([last, *newest.values()])  # clients may have written since the status was asked for
    if any(row.get("blocking_letters") for row in rows):
        print(f"warning: {HALTED_AT_STOP}", file=sys.stderr)
    elif behind := [name for name, index in newest.items() if index < last]:
        print(f"warning: {NO_LAST_SNAPSHOT % ', '.join(behind)}", file=sys.stderr)
    elif why := next(filter(None, (row["log_kept_why"] for row in rows)), ""):
        print(f"warning: a restore or its drill has failed, so a deploy may be refused: {why}", file=sys.stderr)
    elif cluster and cluster.may_have_migrated and replicas:
        taken_by = {snapshot.manifest.version for replica in replicas for snapshot in replica.held()[:1]}
        if cluster.versions[0].digest not in taken_by:
            print(f"warning: {MIGRATED_AT_STOP}", file=sys.stderr)


def _wait_while_starting(directory: RunDirectory) -> None:
    """A run takes no orders before its cross-check is over."""
    deadline = time.monotonic() + RUN_START_SECONDS_MAX
    if directory.is_starting():
        print("waiting for the run to start", file=sys.stderr)
    while directory.is_starting() and time.monotonic() < deadline:
        time.sleep(0.1)


# --- around a run -----------------------------------------------------------------------------------------------------


@app.command()
def sidecar(
    config_file: Annotated[Path, typer.Option("--config", help="Its settings, in TOML.")],
    insecure: Annotated[bool, typer.Option("--insecure", help="Speak plaintext beyond loopback.")] = False,
    has_run: Annotated[bool, typer.Option("--has-run", help="Refuse to start if its data is gone.")] = False,
) -> int:
    """Be one replica's sidecar, with every number and address set by hand."""
    return be_sidecar(config_file, insecure=insecure, has_run=has_run)


@app.command()
def demo(color: Color = "auto") -> int:
    """Watch three replicas lose their leader and lose nothing, in under a minute."""
    return Demo(view.console(color, talk=True)).run()


app.command(
    context_settings={"allow_interspersed_args": False},
    epilog="Example: outlive doctor --write 'curl -fd {word} localhost:{port}' --read 'curl localhost:{port}' -- ./app",
)(health_commands.doctor)


@app.command(context_settings={"allow_interspersed_args": False}, epilog="Example: outlive init -- python app.py")
def init(command: Annotated[list[str] | None, typer.Argument(help="The service, after --.")] = None) -> None:
    """Write an annotated outlive.toml here."""
    path, text = Path(config.PROJECT_FILE), resources.files("outlive.ops").joinpath("outlive.toml").read_text()
    if command:
        refuse_other_than_text(*command)
        text = text.replace('# command = ["python", "app.py"]', f"command = {inline(command)}")
    try:
        with path.open("x", encoding="utf-8") as out:
            out.write(text)
    except FileExistsError as error:
        raise Misuse(f"exists already - {path.absolute()}", "edit it, or move it away first") from error
    except OSError as error:
        raise Misuse(
            f"can't write here: {error.strerror} - {path.absolute()}", "go to the project's directory"
        ) from error
    print(f"wrote {path.absolute()}", file=sys.stderr)


@config_commands.command("show")
def config_show(
    origin: Annotated[bool, typer.Option("--origin", help="Say where each value came from.")] = False,
    file: ProjectFile = None,
) -> None:
    """Print the settings that `outlive run` would use."""
    merged = settings({}, file)
    merged.origins["data_dir"] = Sourced(str(config.data_directory(merged.run)), merged.origins["data_dir"].origin)
    for key, (value, source) in merged.origins.items():
        shown = f"{key} = {json.dumps(msgspec.to_builtins(value))}"
        print(f"{shown:<50} # {source}" if origin else shown)
