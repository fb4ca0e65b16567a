"""What people see: the banner, the table of replicas, and the replicas' lines behind coloured prefixes.

On a terminal the table stays at the bottom and the lines scroll above it; elsewhere every change of state is a line.
Symbols say what colours say. NO_COLOR is honoured, `--color always` overrules it.
"""

import contextlib
import functools
import queue
import re
import sys
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import TracebackType
from typing import Any, Literal, Self

from rich.console import Console
from rich.live import Live
from rich.table import Table
from rich.text import Text

from outlive.ops.output import readable
from outlive.ops.rundir import RunInfo
from outlive.replica.read_back import NO_LOSS_SEEN

Color = Literal["auto", "always", "never"]
Row = Mapping[str, Any]

_PREFIX_STYLES = ("cyan", "magenta", "green", "yellow", "blue", "bright_cyan", "bright_magenta", "bright_green")
_STATES = {
    "ready": ("●", "green"),
    "joining": ("◔", "yellow"),
    "starting": ("◔", "yellow"),
    "replaying": ("◑", "yellow"),
    "lagging": ("◑", "yellow"),
    "isolated": ("◌", "red"),
    "restarting": ("↻", "yellow"),
    "draining": ("▽", "yellow"),
    "paused": ("‖", "blue"),
    "down": ("✗", "red"),
    "silent": ("?", "red"),
    "stopped": ("■", "red"),
}
_STATUS_COLUMNS = {
    "replica": "name",
    "role": "role",
    "state": "state",
    "applied": "applied",
    "confirmed": "confirmed",
    "lag": "lag",
    "digest": "digest",
    "app pid": "app_pid",
    "sidecar pid": "sidecar_pid",
}
_HOST_COLUMNS = {title: key for title, key in _STATUS_COLUMNS.items() if "pid" not in key} | {"host": "host"}
_PROCESS_COLUMNS = {
    "replica": "name",
    "state": "state",
    "sidecar pid": "sidecar_pid",
    "starts": "starts",
    "app pid": "app_pid",
    "front": "client_url",
    "admin": "admin_url",
    "app": "app_url",
}
_MEMBER_COLUMNS = {"replica": "name", "role": "role", "reached slot": "reached", "address": "address"}
_LETTER_COLUMNS = {"index": "index", "request": "request", "cause": "cause", "time": "time", "bytes": "body_bytes"}
_RIGHT = frozenset({"applied", "confirmed", "lag", "starts", "reached slot", "index", "bytes"})
_LONG = frozenset({"request", "cause", "host"})
"""Columns that are wrapped where there is no room for all, so that the others stay whole."""
DEPLOY_HINT = (
    "if those are the changes that you meant, nothing is to be done; if a deploy has lost something, mend it and run"
    " with --keep-log --trust log soon, or go back and lose the writes since: docs/new-version.md; this stays until a"
    " restart from this version's own snapshot, and a new member may bring it back"
)
UNCLEAR_DRILLS = "the last drills at %s could not tell whether %s has parted: %s - compare their data yourself"
MIGRATED_HINT = "nothing is to be done if this version migrates it as follows"
PARTED_HINT = (
    "look for a read that changes something, a clock, chance, or an export whose order varies, and mend it by a deploy,"
    " which gives all copies one state; if some have lost state, run with --trust log (in state contract, replace"
    " them); if the place means nothing, name it with --snapshot-ignore"
)
OUTVOTED_HINT = (
    "it has been restored since; if the others had been restored too, the export may leave state out, so look at"
    " what that request did"
)
WRONG_AFTER_RESTORE = (
    "%s kept failing at %s after a restore, and has had another start since"
    " - unless a passing fault explains that, the export leaves state out"
)
AFTER_KEEP_LOG = (
    "if the refusals began with this run's --keep-log, the new code answers old requests differently, though the"
    " copies may be equal: a drop accepts that, even if reads still show the old values; to undo it, run the old code"
    " with --keep-log, and drop once all are ready, with --force if it asks for that; but if this run mends an export"
    " or a restore, stay with it and drop: the old code would lose that state again"
)
LEFT_OUT = (
    "a replay at %s left out command %d, which had failed: if that changed anything first, even an id counter, later"
    " writes went otherwise there - if a copy has run since before that command, save its data first; then see"
    " docs/mishaps.md"
)
ONE_READER = "%s answers all reads meanwhile; to see what another copy holds, ask its app port (`outlive ps`)"
UNDECIDED_HINT = "a copy that is away or behind may settle it; else see `outlive deadletter list`"
LONG_OPEN = (
    "writes wait for command %d, since no majority has given one answer to it yet - that passes if services are only"
    " starting or taking a snapshot; if the replicas can't settle it, `outlive deadletter list` will have it"
)
FALLS_BEHIND = (
    "%s does not keep up with the writes: if another replica fails, they wait until it has caught up"
    " - send fewer writes for a while, or give it a faster machine"
)
NEVER_ADDED = (
    "%s waits to become a member, but the others know nothing of that, so the change was cut short"
    " - `outlive members add` tries it again; `outlive members remove %s` gives it up"
)
RESTARTS = "restarts of the service (%s), after a fault or for a peer's snapshot: `outlive logs` says which"
NO_DRILL = "no replica has finished a restore drill since its last start: one begins within five new snapshots"
NOBODY_RESTORED = (
    "no copy serves: if a new version can't take the old one's state,"
    " mend it and run with --keep-log, or run the old one again"
)
NOBODY_EXECUTES = "the service is not up at any replica: if that lasts, the leader's log says why"
NO_MAJORITY = (
    "too many replicas have stopped: `outlive logs` says why; if their data is lost, `outlive stop`, and then"
    " `outlive members rescue`"
)
PAUSED_MAJORITY = "no majority is running, so nothing is served or changed before `outlive resume %s`"
_PLAIN_WIDTH = 10_000
"""Where no terminal is, a row is one line: scripts cut it up."""
_NO_COLOUR = re.compile(r"\x1b(?!\[[0-9;]{0,99}m)(?:\[[0-?]*+[ -/]*+[@-~]?|\][^\x07\x1b]*+|\\|\(.)?")
"""Any other escape code. Rich takes seconds for many that don't end, and raises at a colour of thousands of digits."""
DROP_HINT = "; once the cause is mended, `outlive deadletter drop %s` lets writes go on, or says what that would lose"
FORCED_DROP_HINT = "; once the export is mended or ruled out, and all are ready: `outlive deadletter drop --force %s`"
OMISSION_DROP_HINT = "; save the data of a copy that was not rebuilt, then: `outlive deadletter drop --force %s`"
FOREIGN = (
    "%s in the data directory is not Outlive's: if the service writes there, as by `..` or `{dir}.db`, no rebuild"
    " resets that, and copies part - have it write below its working directory, and remove that at each replica"
)
_WAITING_MAX = 1000
_LAST_SECONDS_MAX = 5.0


class PatientConsole(Console):
    """Goes on when nobody reads any more; rich would end the program, and with it all replicas."""

    def on_broken_pipe(self) -> None:
        """Do nothing."""


def console(color: Color, *, talk: bool) -> Console:
    """A console on stderr for talk, on stdout for data."""
    stream, kind = (sys.stderr, PatientConsole) if talk else (sys.stdout, Console)
    width = None if stream.isatty() else _PLAIN_WIDTH
    if color == "always":
        return kind(file=stream, force_terminal=True, no_color=False, width=width, highlight=False)
    return kind(file=stream, no_color=True if color == "never" else None, width=width, highlight=False)


def table(rows: Iterable[Row]) -> Table:
    """How replicas stand in the order; what is not known is shown as a dash."""
    rows = [*rows]
    return _table(rows, _HOST_COLUMNS if any("host" in row for row in rows) else _STATUS_COLUMNS)


def process_table(rows: Iterable[Row]) -> Table:
    """Processes and addresses of replicas."""
    return _table(rows, _PROCESS_COLUMNS)


def member_table(rows: Iterable[Row]) -> Table:
    """Who takes part in the consensus."""
    return _table(rows, _MEMBER_COLUMNS)


def letter_table(letters: Iterable[Row]) -> Table:
    """Requests that were set aside, and why."""
    return _table(({**letter, "cause": cause(letter)} for letter in letters), _LETTER_COLUMNS)


def cause(letter: Row) -> str:
    """Why a request was set aside, with what differs where the copies do."""
    return f"{letter['cause']}: {letter['differing']}" if letter["differing"] else str(letter["cause"])


def progress(rows: Sequence[Row]) -> list[str]:
    """The long work that replicas are busy with, and why, each in a line."""
    lines = [f"{row['name']} is rebuilt: {row['why_rebuilt']}" for row in rows if row.get("why_rebuilt")]
    return lines + [f"{row['name']} {row['progress']}" for row in rows if row.get("progress")]


def restarts(rows: Sequence[Row]) -> list[str]:
    """Where a service by requests has ended or was rebuilt. Once it is back, nothing else would show that."""
    faults = {row["name"]: row.get("restarts", 0) - row.get("catch_ups", 0) for row in rows if "executes" not in row}
    counts = [f"{name}: {count}" for name, count in faults.items() if count > 0]
    return [RESTARTS % ", ".join(counts)] if counts else []


def last_drill(rows: Sequence[Row]) -> list[str]:
    """How far the snapshots have been tried, if there are drills. One that ended badly is among the `troubles`."""
    drills = [*filter(None, map(_drill, rows))]
    results = {drill["result"] for drill in drills} - {"off"}
    if not results or results - {"none", "passed"} or all(row["state"] != "ready" for row in rows):
        return []
    passed = [(drill["compared"], drill["restored"] + 1) for drill in drills if drill["result"] == "passed"]
    lines = [f"a restore drill has passed, for commands {first} to {last}" for last, first in sorted(passed)[-1:]]
    lines += [f"a restore drill is running at {row['name']}" for row in rows if _drill(row).get("under_way")]
    return lines or [NO_DRILL]


def _obstacle(row: Row, rows: Sequence[Row]) -> str:
    """A command that was answered must not be called undecided: that invites the drop which takes it back."""
    index = row["undecided"]
    if not row.get("ends_later"):
        return f"command {index} is undecided, and requests may wait for it - {UNDECIDED_HINT}"
    if row.get("had_failed"):
        way_out = f"mend it, and add --keep-log, or `outlive deadletter drop --force {index}`"
        return f"command {index} ends the service now, and had failed with a 5xx when it was first executed; {way_out}"
    past = [other["name"] for other in rows if other.get("state") == "ready" and other["applied"] >= index]
    others = f", and is in the state of {', '.join(past)}" if past else ""
    way_out = "mend it, and add --keep-log" + (f", or replace {row['name']} if it ends only there" if past else "")
    return f"the service ends at or soon after command {index}, which was answered{others}; {way_out}"


def _stopped(rows: Sequence[Row]) -> list[str]:
    """Say what to do about replicas that are stopped or paused. Some may have been removed past the supervisor."""
    ready = [row for row in rows if row.get("state") == "ready"]
    members, learners = ({name for row in ready for name in row.get(key, ())} for key in ("members", "learners"))
    stopped = [row for row in rows if row.get("state") == "stopped"]
    removed = {row["name"] for row in stopped} - members if members else set()
    is_draining = any(row.get("state") == "draining" for row in rows)  # then the others have only been quicker
    voters = [row for row in rows if row["name"] not in removed | learners]
    if not is_draining and 2 * sum(row in stopped for row in voters) >= len(voters) > 0:
        return [NO_MAJORITY]
    paused = [row["name"] for row in voters if row.get("state") == "paused"]
    is_most = 2 * sum(row.get("state") in ("stopped", "paused") for row in voters) >= len(voters)
    lines = [PAUSED_MAJORITY % " ".join(paused)] if paused and is_most else []
    for row in stopped:
        if (name := row["name"]) in removed:
            lines.append(f"{name} is no longer a member: `outlive members remove {name}` takes it off this list")
        elif row.get("lost_directory"):
            lines.append(f"{name}'s directory is gone, and its log with it: `outlive members replace {name}`")
        elif row.get("refused_to_start"):
            lines.append(f"{name} refuses to start: `outlive logs {name}` says why, and what to do")
    return lines


def _failed_restore(why: str, rows: Sequence[Row]) -> str:
    """A failed drill is shown until the next one at that replica, for the cause may be only there."""
    failed = [row for row in rows if row.get("log_kept_why") == why]
    passed = max((drill["compared"] for drill in map(_drill, rows) if drill.get("result") == "passed"), default=0)
    is_outdated = all(drill.get("why") == why and drill["compared"] < passed for drill in map(_drill, failed))
    since = "but a later drill has passed elsewhere" if is_outdated else "and no log is cut at that snapshot"
    names = ", ".join(row["name"] for row in failed)  # not where it failed: replicas tell each other of lost state
    return f"a restore or its drill failed (reported by {names}), {since}: {why}"


def _drill(row: Row) -> Row:
    """Return what a replica tells of its last drill; nothing if it holds none."""
    return (row.get("snapshots") or {}).get("drill") or {}


def troubles(rows: Sequence[Row]) -> list[str]:
    """What an operator has to see to, each in a line."""
    halted = (row for row in rows if row.get("writes_refused"))
    refused = {str(row.get("blocking_letters")): row["writes_refused"] for row in halted}  # replicas' words may differ
    lines = [f"writes are refused: {why}" for why in dict.fromkeys(refused.values())]
    lines += [ONE_READER % row["name"] for row in rows if row.get("answers_all_reads") and not row.get("undecided")]
    may_be_new_code = any(row.get("replays_other_version") and row.get("copies_differ") for row in rows)
    if refused and may_be_new_code and not snapshots_may_lack_state(rows):
        lines.append(AFTER_KEEP_LOG)
    lines += [f"{row['name']} can't go on: {_obstacle(row, rows)}" for row in rows if row.get("undecided")]
    for row in rows:
        if "starts" not in row:  # a supervisor knows better who is down
            lines += [f"{row['name']} does not reach {peer} at {at}" for peer, at in row.get("unreached", {}).items()]
    lines += _stopped(rows)
    for name, why in ((row["name"], row["why_not_up"]) for row in rows if row.get("why_not_up")):
        lines.append(f"{name}'s service does not come up: {why} (`outlive logs {name}`)")
    for name, why in ((row["name"], row["why_not_recorded"]) for row in rows if row.get("why_not_recorded")):
        lines.append(f"{name} can't record its answers, so they don't count: {why} - see to its disk")
    if {row["executes"] for row in rows if "executes" in row} == {False}:
        lines.append(NOBODY_EXECUTES)
    if parted := ", ".join(row["name"] for row in rows if row.get("parted")):
        lines.append(f"copies have parted, as seen at {parted}: reads may differ, `outlive logs` says whose")
    for why in dict.fromkeys(filter(None, (row.get("log_kept_why") for row in rows))):
        lines.append(_failed_restore(why, rows))
    if {(row["state"], bool(row.get("log_kept_why"))) for row in rows} == {("starting", True)}:
        lines.append(NOBODY_RESTORED)
    count = max((row.get("dead_letters") or 0 for row in rows), default=0)
    blocking = dict.fromkeys(str(index) for row in rows for index in row.get("blocking_letters") or ())
    way_out = _drop_hint(rows) % (" ".join(blocking) or "INDEX") if refused else ""
    return [*lines, f"dead letters: {count}, see `outlive deadletter list`{way_out}"] if count else lines


def _drop_hint(rows: Sequence[Row]) -> str:
    """A drop takes --force where it may end the only right state."""
    if snapshots_may_lack_state(rows):
        return FORCED_DROP_HINT
    return OMISSION_DROP_HINT if any(row.get("omission_suspected") for row in rows) else DROP_HINT


def snapshots_may_lack_state(rows: Sequence[Row]) -> bool:
    """Say whether running copies may hold state that no snapshot has."""
    return any(row.get("snapshots_suspected") for row in rows)


def doubts(rows: Sequence[Row]) -> list[str]:
    """What an operator has to look at, though it may be as it should."""
    lacks = dict.fromkeys(filter(None, (row.get("may_lack") for row in rows)))
    lines = [_may_lack(why, rows) for why in lacks]
    if (waiting := _long_open(rows)) and not any(row.get("undecided") for row in rows):
        lines.append(LONG_OPEN % waiting)
    if differed := "; ".join(f"{row['name']} differs {row['differed']}" for row in rows if row.get("differed")):
        lines.append(f"the copies had parted when this run began: {differed} - {PARTED_HINT}")
    if left_out := {row["name"]: row["first_left_out"] for row in rows if row.get("first_left_out")}:
        lines.append(LEFT_OUT % (", ".join(left_out), min(left_out.values())))
    lines += dict.fromkeys(filter(None, (row.get("unchecked") for row in rows)))
    for name in (row["name"] for row in rows if row.get("keeps_failing")):
        lines.append(f"{name} keeps ending: `outlive logs {name}` says why")
    for name in (row["name"] for row in rows if row.get("keeps_restarting") and not row.get("why_not_up")):
        lines.append(f"the service at {name} keeps being restarted: `outlive logs {name}` says why")
    lines += [NEVER_ADDED % (name, name) for name in _never_added(rows)]
    lines += [FALLS_BEHIND % row["name"] for row in rows if row.get("falls_behind")]
    failing = dict.fromkeys(filter(None, (row.get("may_be_lost") for row in rows)))
    lines += [f"a write may be lost: {what}" for what in failing]
    lines += [
        f"{row['name']} was outvoted at {row['outvoted']} - {OUTVOTED_HINT}" for row in rows if row.get("outvoted")
    ]
    lines += [WRONG_AFTER_RESTORE % (row["name"], at) for row in rows if (at := row.get("wrong_after_restore"))]
    for name in sorted({name for row in rows for name in _drill(row).get("not_compared", ())}):
        lines.append(f"a drill got no snapshot of {name} in time, so it may part unseen - see its disk and its log")
    for row in rows:
        lines += [UNCLEAR_DRILLS % (row["name"], *found) for found in _drill(row).get("unclear", {}).items()]
    failures = {row["name"]: (row.get("snapshots") or {}).get("why_failed") for row in rows}
    for why in dict.fromkeys(filter(None, failures.values())):
        where = ", ".join(name for name in failures if failures[name] == why)
        lines.append(f"the last checkpoint failed at {where}: {why}")
    if any(row.get("several_workers") for row in rows):
        lines.append("the service has several workers: if its state is in memory, writes are lost, so run just one")
    if foreign := next((f"{row['name']}/{name}" for row in rows for name in row.get("foreign_files", ())), ""):
        lines.append(FOREIGN % foreign)
    if files := ", ".join(dict.fromkeys(file for row in rows for file in row.get("not_replicated", ()))):
        lines.append(f"the service writes files that are not replicated, and are lost with their machine: {files}")
    return lines


def _never_added(rows: Sequence[Row]) -> list[str]:
    """A supervisor starts a newcomer also if nobody can tell whether it was added."""
    members = {name for row in rows if row.get("role") == "leader" for name in row.get("members", ())}
    newcomers = [row["name"] for row in rows if "starts" in row and row.get("members") == []]
    return [name for name in newcomers if members and name not in members]


def _long_open(rows: Sequence[Row]) -> int:
    """Return the command that a replica waits for, if none has got past it. One that is cut off holds nobody up."""
    index: int = max((row.get("long_open", 0) for row in rows), default=0)
    return index if all((row.get("confirmed") or 0) < index for row in rows) else 0


def _may_lack(why: str, rows: Sequence[Row]) -> str:
    """A newcomer may start from the last version's snapshot, long after the others did. Its successor would, too."""
    doubted = [row for row in rows if row.get("may_lack") == why]
    names = [row["name"] for row in doubted]
    is_deploy = any(row.get("migrated") for row in doubted)
    unless = "which is a loss unless a new version has migrated it" if is_deploy else "which this version took itself"
    line = f"the state may differ from its snapshot, {unless}: {why}"
    others = [row for row in rows if row["state"] == "ready" and row not in doubted]  # the rest may yet say so too
    if 2 * len(others) <= len(rows):
        return f"{line} - {DEPLOY_HINT}" if is_deploy and not why.startswith(NO_LOSS_SEEN) else line
    if all(row.get("migrated") for row in doubted) and not any(row.get("migrated") for row in others):
        return f"{', '.join(names)} began with an earlier version's snapshot: {MIGRATED_HINT} - {why}"
    return f"{line} - only at {', '.join(names)}: if the others hold more, `outlive members replace {names[0]}`"


def message(line: str, head: str, body: bytes) -> str:
    """An HTTP message for people: what a terminal might take for a command is shown by its number."""
    text = f"{line}{head}\r\n".replace("\r\n", "\n") + body.decode(errors="backslashreplace")
    return "".join(each if each.isprintable() or each in "\n\t" else repr(each)[1:-1] for each in text)


def labelled(name: str, line: bytes) -> Text:
    """One line of a replica behind its prefix; the service's own colours are kept, other control codes are not."""
    number = int(name[1:]) if name[1:].isdecimal() else 0
    style = _PREFIX_STYLES[(number - 1) % len(_PREFIX_STYLES)]
    return Text.assemble((f"{name} | ", style), Text.from_ansi(_NO_COLOUR.sub("", readable(line))))


class Display:
    """What one run shows while it goes on. A context manager: the table lives inside it."""

    def __init__(self, console: Console, *, live: bool) -> None:
        self._console = console
        self._live = Live(console=console, auto_refresh=False) if live else None
        self._known: dict[str, str] = {}
        self._told: set[str] = set()
        """The warnings of the last update, and the notes since."""
        self._waiting: queue.Queue[Callable[[], object] | None] = queue.Queue(_WAITING_MAX)
        self._printer = threading.Thread(target=self._show_all, daemon=True)
        """Who reads may stop, or be gone. The replicas must not wait for that, nor end."""

    def __enter__(self) -> Self:
        """Begin to show."""
        if self._live is not None:
            self._live.start()
        self._printer.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Leave the last table on the screen."""
        if self._live is not None:
            self._show(self._live.stop)
        with contextlib.suppress(queue.Full):
            self._waiting.put(None, timeout=_LAST_SECONDS_MAX)
        self._printer.join(_LAST_SECONDS_MAX)

    def banner(self, info: RunInfo, rows: Iterable[Row]) -> None:
        """Where to reach the run and its replicas."""
        self._print(Text.assemble(("outlive ", "bold"), info.cluster))
        self._print(Text.assemble("  service  ", (info.url, "bold"), "  (any ready replica)"))
        self._print(Text.assemble("  admin    ", (info.admin_url, "bold"), "/status"))
        for row in rows:
            self._print(
                Text(f"  {row['name']}       {row['client_url']}  admin {row['admin_url']}  app {row['app_url']}")
            )
        self._print(Text("  Ctrl-C to drain; twice to stop at once", style="dim"))

    def line(self, name: str, line: bytes) -> None:
        """A line that a replica printed."""
        self._show(lambda: self._console.print(labelled(name, line), soft_wrap=True))

    def note(self, text: str) -> None:
        """A line of the supervisor's own."""
        self._told.add(text)
        self._print(Text(f"-- | {text}", style="bold"))

    def update(self, rows: Sequence[Row]) -> None:
        """Show how the replicas are now. A replica that is ready with less than it had must not look all well."""
        warnings = [f"warning: {doubt}" for doubt in doubts(rows)]
        for warning in warnings:
            if warning not in self._told:
                self.note(warning)
        self._told = {*warnings}
        if self._live is not None:
            self._show(functools.partial(self._live.update, table(rows), refresh=True))
            return
        for row in rows:
            now = f"{row['state']}, {row['role']}" if row["role"] else str(row["state"])
            if self._known.get(row["name"]) != now:
                self._known[row["name"]] = now
                self.note(f"{row['name']} {now}, applied {row['applied']}" if row["role"] else f"{row['name']} {now}")

    def _print(self, text: Text) -> None:
        self._show(functools.partial(self._console.print, text, soft_wrap=True))

    def _show(self, what: Callable[[], object]) -> None:
        """Have it shown, or drop it if too much waits: `outlive logs` has every line."""
        with contextlib.suppress(queue.Full):
            self._waiting.put_nowait(what)

    def _show_all(self) -> None:
        while (show := self._waiting.get()) is not None:
            with contextlib.suppress(OSError, ValueError):  # a full disk, say, or a stream that was closed meanwhile
                show()


def _table(rows: Iterable[Row], columns: Mapping[str, str]) -> Table:
    shown = Table(box=None, pad_edge=False, header_style="dim")
    for title in columns:
        justify: Literal["right", "left"] = "right" if title in _RIGHT else "left"
        shown.add_column(title, justify=justify, no_wrap=title not in _LONG, overflow="fold")
    for row in rows:
        shown.add_row(*(_cell(row, key) for key in columns.values()))
    return shown


def _cell(row: Row, key: str) -> Text:
    value = row.get(key)
    if value is None:
        return Text("-", style="dim")
    if key == "state":
        symbol, style = _STATES.get(str(value), ("·", ""))
        return Text(f"{symbol} {value}", style=style)
    if key == "role":
        return Text(f"★ {value}", style="bold") if value == "leader" else Text(f"  {value}")
    return Text(str(value)[:12] if key == "digest" else str(value))
