"""Tables, prefixes and notes, on a terminal and elsewhere."""

import io
import os
import time

import pytest
from rich.console import Console

from outlive.ops import view
from outlive.ops.cross_check import unchecked
from outlive.ops.rundir import RunInfo
from outlive.replica.drill_verdict import DrillReport
from outlive.replica.read_back import NO_LOSS_SEEN

READY = {
    "name": "r1",
    "role": "leader",
    "state": "ready",
    "applied": 12,
    "confirmed": 11,
    "lag": 0,
    "digest": "abcdef0123456789",
    "starts": 1,
}
READY |= {"app_pid": 11, "sidecar_pid": 10, "client_url": "http://c", "admin_url": "http://a", "app_url": "http://s"}
DOWN = READY | {
    "name": "r2",
    "role": None,
    "state": "restarting",
    "applied": None,
    "confirmed": None,
    "digest": None,
    "app_pid": None,
}


def shown(*things: object, color: bool = False, width: int = 160) -> str:
    out = io.StringIO()
    Console(file=out, width=width, force_terminal=color, color_system="standard" if color else None).print(*things)
    return out.getvalue()


def test_a_table_says_in_symbols_what_it_says_in_colours() -> None:
    header, first, second = shown(view.table([READY, DOWN])).splitlines()
    assert " ".join(header.split()) == "replica role state applied confirmed lag digest app pid sidecar pid"
    assert first.split() == ["r1", "★", "leader", "●", "ready", "12", "11", "0", "abcdef012345", "11", "10"]
    assert second.split() == ["r2", "-", "↻", "restarting", "-", "-", "0", "-", "-", "10"]


def test_processes_have_addresses() -> None:
    assert "http://c" in shown(view.process_table([READY]))


def test_members_have_roles() -> None:
    members = [
        {"name": "r1", "role": "voter", "reached": 12, "address": "127.0.0.1:7101"},
        {"name": "r4", "role": "learner", "reached": 0, "address": None},
    ]
    header, *rows = shown(view.member_table(members)).splitlines()
    assert header.split() == ["replica", "role", "reached", "slot", "address"]
    assert [row.split() for row in rows] == [["r1", "voter", "12", "127.0.0.1:7101"], ["r4", "learner", "0", "-"]]


LETTER = {
    "index": 5,
    "request": "POST /a",
    "cause": "ended",
    "differing": "",
    "time": "2026-01-02",
    "body_bytes": 7,
}


@pytest.mark.parametrize("width", [60, 160])
def test_a_letter_has_its_number_however_long_its_cause_is(width: int) -> None:
    differing = "body: " + 40 * "some words " + 300 * "x"
    letter = LETTER | {"index": 123_456, "request": f"POST /{200 * 'a'}", "cause": "differs", "differing": differing}
    header, *rows = shown(view.letter_table([letter]), width=width).splitlines()
    assert header.split() == ["index", "request", "cause", "time", "bytes"]
    assert (rows[0].split()[0], rows[0].split()[-2:]) == ("123456", ["2026-01-02", "7"])
    assert "".join(rows).count("x") == 300, "what is long is shown in more lines"


def test_letters_have_causes() -> None:
    differs = LETTER | {"index": 12, "cause": "differs", "differing": "Set-Cookie, body"}
    header, *rows = shown(view.letter_table([LETTER, differs])).splitlines()
    assert header.split() == ["index", "request", "cause", "time", "bytes"]
    assert [" ".join(row.split()) for row in rows] == [
        "5 POST /a ended 2026-01-02 7",
        "12 POST /a differs: Set-Cookie, body 2026-01-02 7",
    ]


def test_a_command_that_holds_writes_up_is_named_before_it_is_left_to_an_operator() -> None:
    waiting = READY | {"long_open": 7, "confirmed": 6}
    (line,) = view.doubts([waiting, waiting, DOWN])
    assert line.startswith("writes wait for command 7, ")
    assert view.doubts([waiting, READY | {"confirmed": 7}]) == [], "the others have gone on"
    assert view.doubts([waiting, READY | {"undecided": 7, "confirmed": 6}]) == []


def test_what_an_operator_has_to_see_to() -> None:
    assert view.troubles([READY, DOWN]) == []
    kept = READY | {"log_kept_why": "413"}
    assert view.troubles([kept, kept | {"name": "r2"}]) == [
        "a restore or its drill failed (reported by r1, r2), and no log is cut at that snapshot: 413"
    ]
    starting = kept | {"state": "starting"}
    assert view.troubles([starting, starting | {"name": "r2"}])[-1].startswith("no copy serves: ")
    assert len(view.troubles([starting, kept | {"name": "r2"}])) == 1
    way_out = "once the cause is mended, `outlive deadletter drop 5` lets writes go on, or says what that would lose"
    halted = READY | {"writes_refused": "The copies differ: body", "dead_letters": 2, "blocking_letters": [5]}
    assert view.troubles([halted, halted | {"name": "r2", "undecided": 7}, DOWN]) == [
        "writes are refused: The copies differ: body",
        f"r2 can't go on: command 7 is undecided, and requests may wait for it - {view.UNDECIDED_HINT}",
        f"dead letters: 2, see `outlive deadletter list`; {way_out}",
    ]
    assert view.troubles([halted | {"writes_refused": "in other words"}, halted]) == view.troubles([halted])
    assert view.AFTER_KEEP_LOG not in view.troubles([halted | {"replays_other_version": True}]), "no old answer differs"
    changed = {"replays_other_version": True, "copies_differ": True}
    assert (view.troubles([halted | changed])[1], view.troubles([READY | changed])) == (view.AFTER_KEEP_LOG, [])
    assert view.troubles([halted | {"snapshots_suspected": True}])[-1].endswith(view.FORCED_DROP_HINT % 5)
    assert view.troubles([halted | {"omission_suspected": True}])[-1].endswith(view.OMISSION_DROP_HINT % 5)
    assert view.troubles([READY | {"dead_letters": 1}]) == ["dead letters: 1, see `outlive deadletter list`"]
    assert "copies have parted" in view.troubles([READY | {"parted": 1}])[0]
    stopped = DOWN | {"state": "stopped"}
    assert view.troubles([READY, READY, stopped]) == []
    stopped |= {"lost_directory": True}
    assert "`outlive members replace r2`" in view.troubles([READY, READY, stopped | {"name": "r2"}])[0]
    assert view.troubles([READY, stopped]) == view.troubles([READY, stopped, stopped]) == [view.NO_MAJORITY]


def test_a_pause_that_costs_the_majority_is_named_first() -> None:
    lost = DOWN | {"name": "r2", "state": "stopped", "lost_directory": True}
    paused = DOWN | {"name": "r3", "state": "paused"}
    assert view.troubles([READY, READY, paused]) == []
    first, second = view.troubles([READY, lost, paused])
    assert (first, "`outlive members replace r2`" in second) == (view.PAUSED_MAJORITY % "r3", True)


def test_a_learner_is_no_part_of_a_majority() -> None:
    """A rescue would give up the writes that the one it is made of lacks."""
    told = {"members": ["r1", "r2", "r3", "r4"], "learners": ["r4"]}
    r1, r2, r4 = (READY | told | {"name": name} for name in ("r1", "r2", "r4"))
    s2, s3, s4 = (DOWN | {"name": name, "state": "stopped"} for name in ("r2", "r3", "r4"))
    assert view.troubles([r1, r2, s3, s4]) == []
    assert view.troubles([r1, s2, s3, r4]) == [view.NO_MAJORITY]


def test_replicas_that_were_removed_past_the_supervisor_are_no_lost_majority() -> None:
    gone = [DOWN | {"name": name, "state": "stopped", "refused_to_start": True} for name in ("r2", "r3")]
    second, third = view.troubles([READY | {"members": ["r1"]}, *gone])
    assert "`outlive members remove r2`" in second
    assert "`outlive members remove r3`" in third
    assert view.troubles([READY | {"members": ["r1", "r2"]}, *gone]) == [view.NO_MAJORITY]


def test_replicas_that_have_drained_before_the_last_are_no_lost_majority() -> None:
    drained = [DOWN | {"name": name, "state": "stopped"} for name in ("r2", "r3")]
    assert view.troubles([READY | {"state": "draining"}, *drained]) == []


def test_checkpoints_that_fail_are_named() -> None:
    failing = READY | {"snapshots": {"why_failed": "404"}}
    assert view.doubts([failing]) == ["the last checkpoint failed at r1: 404"]
    assert view.doubts([READY | {"snapshots": {"why_failed": ""}}, READY | {"snapshots": None}]) == []


def test_what_a_restored_service_may_lack_is_said_once() -> None:
    own = READY | {"may_lack": "/orders"}
    assert view.doubts([READY, own, own])[0].endswith("which this version took itself: /orders")
    deployed = own | {"migrated": True}
    (line,) = view.doubts([READY, deployed, deployed])
    assert line.endswith(f"has migrated it: /orders - {view.DEPLOY_HINT}")
    (line,) = view.doubts([READY, READY, READY | {"name": "r3", "may_lack": "/orders"}])
    assert line.endswith("`outlive members replace r3`")
    (line,) = view.doubts([deployed, *[READY | {"state": "starting"}] * 2])
    assert line.endswith(f"has migrated it: /orders - {view.DEPLOY_HINT}"), "it is only the first to be restored"


def test_a_deploy_is_not_blamed_for_what_the_running_version_forgets() -> None:
    why = f"{NO_LOSS_SEEN} a start from its own snapshot changes GET /holds"
    (line,) = view.doubts([READY | {"may_lack": why, "migrated": True}])
    assert line.endswith(why)


def test_a_newcomer_that_migrates_an_old_snapshot_is_not_to_be_replaced() -> None:
    """The next one would do the same."""
    newcomer = READY | {"name": "r4", "may_lack": "adds /tags", "migrated": True}
    assert view.doubts([READY, READY, newcomer])[0].endswith(f"{view.MIGRATED_HINT} - adds /tags")
    assert view.doubts([*[READY | {"migrated": True}] * 2, newcomer])[0].endswith("`outlive members replace r4`")


def test_why_a_copy_is_rebuilt_is_said() -> None:
    assert view.progress([READY, READY | {"why_rebuilt": "command 1"}]) == ["r1 is rebuilt: command 1"]


def test_a_copy_that_agrees_only_since_its_restore_is_named() -> None:
    assert view.doubts([READY | {"outvoted": "command 1"}]) == [f"r1 was outvoted at command 1 - {view.OUTVOTED_HINT}"]


def test_a_request_that_failed_only_after_a_restore_is_named() -> None:
    assert view.doubts([READY | {"wrong_after_restore": "command 1"}]) == [
        view.WRONG_AFTER_RESTORE % ("r1", "command 1")
    ]


def test_why_a_service_does_not_come_up_is_said() -> None:
    assert view.troubles([READY, READY | {"why_not_up": "it ended"}]) == [
        "r1's service does not come up: it ended (`outlive logs r1`)"
    ]


def test_restarts_of_a_service_are_counted_after_it_is_back() -> None:
    assert view.restarts([READY | {"restarts": 0}, READY | {"restarts": 1, "executes": True}]) == []
    line = "restarts of the service (r1: 2), after a fault or for a peer's snapshot: `outlive logs` says which"
    assert view.restarts([READY | {"restarts": 2}]) == [line]
    assert view.restarts([READY | {"restarts": 1, "catch_ups": 1}]) == []


def test_a_replica_that_cannot_record_its_answers_is_named() -> None:
    assert view.troubles([READY | {"why_not_recorded": "No space left on device"}]) == [
        "r1 can't record its answers, so they don't count: No space left on device - see to its disk"
    ]


def test_a_message_does_nothing_to_the_terminal() -> None:
    text = view.message("HTTP/1.1 200\r\n", "A: \x1b[2J\r\n", "é\x07\t\n".encode() + b"\xff\x9b")
    assert text == "HTTP/1.1 200\nA: \\x1b[2J\n\né\\x07\t\n\\xff\\x9b"


def test_a_line_keeps_its_colours_and_loses_other_control_codes() -> None:
    line = b"\x1b[31mred\x1b[0m \x07\x1b[2J[bold]not markup[/]"
    assert shown(view.labelled("r2", line)) == "r2 | red [bold]not markup[/]\n"
    assert shown(view.labelled("r2", b"\x1b[%bmplain" % (b"9" * 5000))) == "r2 | plain\n"
    assert "\x1b[31mred" in shown(view.labelled("r2", line), color=True)


@pytest.mark.parametrize("code", [b"\x1b]", b"\x1b[", b"\x1b[1;", b"\x1b]8;;", b"\x1b\x1b[2J]"])
def test_no_line_takes_long_to_show(code: bytes) -> None:
    """A service prints what its clients send, and the replicas wait while their output is not read."""
    began = time.process_time()
    view.labelled("r1", code * 10_000)
    assert time.process_time() - began < 0.5


@pytest.mark.parametrize(("color", "coloured"), [("always", True), ("never", False), ("auto", False)])
def test_colours_by_choice(color: view.Color, coloured: bool, capsys: pytest.CaptureFixture[str]) -> None:
    view.console(color, talk=True).print(view.labelled("r1", b"x"))
    captured = capsys.readouterr()
    assert captured.out == ""
    assert ("\x1b[" in captured.err) == coloured


def test_no_color_is_honoured_and_overruled_by_always(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("NO_COLOR", "1")
    monkeypatch.setenv("FORCE_COLOR", "1")
    view.console("auto", talk=False).print(view.labelled("r1", b"x"))
    assert "\x1b[36m" not in capsys.readouterr().out
    view.console("always", talk=False).print(view.labelled("r1", b"x"))
    assert "\x1b[36m" in capsys.readouterr().out


@pytest.mark.parametrize("live", [False, True])
def test_a_run_tells_once_what_a_new_version_may_have_lost(*, live: bool) -> None:
    out = io.StringIO()
    with view.Display(Console(file=out, width=160), live=live) as display:
        for _ in range(2):
            display.update([READY | {"may_lack": "it loses /orders/0"}])
    assert out.getvalue().count("-- | warning: the state may differ from its snapshot") == 1


def test_off_a_terminal_changes_are_lines_and_repetitions_are_not() -> None:
    out = io.StringIO()
    with view.Display(Console(file=out, width=160), live=False) as display:
        display.banner(RunInfo(1, "c", "http://front", "http://admin"), [READY])
        display.update([READY, DOWN])
        display.update([READY | {"applied": 13}, DOWN])
        display.update([READY | {"role": "follower"}, DOWN])
        display.line("r1", b"hello")
    banner, _, rest = out.getvalue().partition("Ctrl-C to drain")
    assert "http://front" in banner
    assert "http://admin/status" in banner
    assert rest.splitlines()[1:] == [
        "-- | r1 ready, leader, applied 12",
        "-- | r2 restarting",
        "-- | r1 ready, follower, applied 12",
        "r1 | hello",
    ]


def test_nobody_waits_or_ends_for_a_reader_that_is_gone() -> None:
    """As `tee`, which the same Ctrl-C has ended."""
    reading, writing = os.pipe()
    os.close(reading)
    file = os.fdopen(writing, "w")
    with view.Display(view.PatientConsole(file=file, width=160), live=False) as display:
        for number in range(1500):
            display.line("r1", b"%d" % number)
    with pytest.raises(BrokenPipeError):
        file.close()


def test_on_a_terminal_the_table_stays_below_the_lines() -> None:
    out = io.StringIO()
    with view.Display(Console(file=out, width=160, force_terminal=True), live=True) as display:
        display.update([READY])
        display.line("r1", b"hello")
    assert out.getvalue().count("leader") >= 2, "drawn again below the line"


def test_an_answered_command_that_ends_the_service_later_is_not_called_undecided() -> None:
    stuck = READY | {"name": "r2", "state": "replaying", "undecided": 5, "ends_later": True}
    (alone,) = view.troubles([stuck, READY | {"applied": 4}])
    assert alone.startswith("r2 can't go on: the service ends at or soon after command 5, which was answered; mend")
    (one,) = view.troubles([stuck, READY | {"applied": 5}])
    assert one.endswith("is in the state of r1; mend it, and add --keep-log, or replace r2 if it ends only there")
    assert view.troubles([stuck | {"had_failed": True}])[0].endswith("or `outlive deadletter drop --force 5`")


def test_status_repeats_that_the_cross_check_came_to_no_result() -> None:
    why = unchecked(DrillReport("unclear", "that takes more than 30 s"))
    assert view.doubts([READY | {"unchecked": why}] * 3) == [why]
    assert "check the data" in why
    assert view.doubts([READY | {"unchecked": unchecked(DrillReport("passed"))}]) == []


@pytest.mark.parametrize(
    ("results", "lines"),
    [
        (("none", "off"), [view.NO_DRILL]),
        (("passed", "passed", "none"), ["a restore drill has passed, for commands 12 to 22"]),
        (("passed", "failed"), []),
        (("off",), []),
    ],
)
def test_the_last_drill(results: tuple[str, ...], lines: list[str]) -> None:
    drills = [{"result": one, "restored": 10 + at, "compared": 21 + at} for at, one in enumerate(results)]
    rows = [READY | {"snapshots": {"drill": drill}} for drill in drills]
    assert view.last_drill([*rows, DOWN]) == lines


def test_a_drill_that_runs_is_not_said_to_wait_for_snapshots() -> None:
    running = READY | {"snapshots": {"drill": {"result": "none", "under_way": True}}}
    assert view.last_drill([running]) == ["a restore drill is running at r1"]


def test_a_difference_that_drills_keep_finding_is_told() -> None:
    row = READY | {"snapshots": {"drill": {"result": "none", "unclear": {"r3": "it found a difference in /t"}}}}
    assert view.doubts([row]) == [view.UNCLEAR_DRILLS % ("r1", "r3", "it found a difference in /t")]


def test_the_copy_that_answers_all_reads_is_named() -> None:
    assert view.troubles([READY, READY | {"name": "r2", "answers_all_reads": True}]) == [view.ONE_READER % "r2"]
    assert view.ONE_READER % "r1" not in view.troubles([READY | {"answers_all_reads": True, "undecided": 7}])


def test_a_warning_from_before_the_start_is_not_repeated() -> None:
    out = io.StringIO()
    with view.Display(Console(file=out, width=160), live=False) as display:
        display.note("warning: it was not checked")
        display.update([READY | {"unchecked": "it was not checked"}])
    assert out.getvalue().count("it was not checked") == 1


def test_a_failure_that_a_replay_has_left_out_is_named() -> None:
    (line,) = view.doubts([READY | {"first_left_out": 0}, READY | {"name": "r2", "first_left_out": 7}])
    assert line.startswith("a replay at r2 left out command 7")


def test_a_copy_that_does_not_keep_up_is_named() -> None:
    (line,) = view.doubts([READY, READY | {"name": "r3", "state": "lagging", "falls_behind": True}])
    assert line.startswith("r3 does not keep up with the writes")


def test_a_crash_loop_shows_while_the_copy_is_ready_in_between() -> None:
    (line,) = view.doubts([READY, READY | {"name": "r2", "keeps_restarting": True}])
    assert "the service at r2 keeps being restarted" in line
    assert not view.doubts([READY | {"keeps_restarting": True, "why_not_up": "it ended"}]), "`troubles` says more"


@pytest.mark.parametrize(("passed", "said"), [(5, "no log is cut"), (15, "a later drill has passed")])
def test_a_failed_drill_keeps_the_log_only_until_a_later_one_passes(passed: int, said: str) -> None:
    failed = {"log_kept_why": "413", "snapshots": {"drill": {"result": "failed", "why": "413", "compared": 10}}}
    other = {"name": "r2", "snapshots": {"drill": {"result": "passed", "why": "", "compared": passed}}}
    assert said in view.troubles([READY | failed, READY | other])[0]


def test_a_newcomer_that_the_leader_does_not_know_is_named() -> None:
    newcomer = DOWN | {"state": "starting", "members": []}
    assert view.doubts([READY | {"members": ["r1"]}, newcomer]) == [view.NEVER_ADDED % ("r2", "r2")]
    assert view.doubts([READY | {"members": ["r1", "r2"]}, newcomer]) == []
    assert view.doubts([READY | {"members": ["r1"], "role": "follower"}, newcomer]) == [], "it may be behind"
