"""Lines of replicas: cut, kept, followed, made readable; all of it bounded."""

import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from outlive import limits
from outlive.ops.output import LastWords, LineSplitter, LogFile, follow, last_lines, readable
from outlive.replica.service import NOT_UP


def split(*pieces: bytes) -> list[bytes]:
    lines: list[bytes] = []
    splitter = LineSplitter(lines.append)
    for piece in pieces:
        splitter.data_received(piece)
    return lines


def test_lines_are_whole_however_they_arrive() -> None:
    assert split(b"one\ntw", b"o\n\nthr") == [b"one", b"two", b""]


def test_last_words_need_no_end() -> None:
    lines: list[bytes] = []
    splitter = LineSplitter(lines.append)
    splitter.data_received(b"one\nlast")
    splitter.eof_received()
    assert lines == [b"one", b"last"]
    assert splitter.ended.is_set()


@given(st.lists(st.binary(max_size=20)), st.data())
def test_cuts_do_not_matter(lines: list[bytes], data: st.DataObject) -> None:
    whole = b"".join(line.replace(b"\n", b"") + b"\n" for line in lines)
    cut = data.draw(st.integers(0, len(whole)))
    assert split(whole[:cut], whole[cut:]) == split(whole)


def test_an_endless_line_is_cut_rather_than_kept() -> None:
    bound = limits.LOG_LINE_BYTES_MAX
    assert [len(line) for line in split(b"x" * bound, b"x" * bound, b"x" * 5 + b"\n")] == [bound, bound, 5]
    assert [len(line) for line in split(b"x" * (bound + 1) + b"\n")] == [bound, 1]


def test_a_full_log_becomes_the_one_old_log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LOG_FILE_BYTES_MAX", 30)
    log = LogFile(tmp_path / "log")
    for number in range(10):
        log.write(b"line %d" % number)
    log.close()
    assert (tmp_path / "log.1").read_bytes() == b"line 5\nline 6\nline 7\nline 8\nline 9\n"
    assert (tmp_path / "log").read_bytes() == b""


def test_a_full_disk_loses_lines_and_nothing_else() -> None:
    log = LogFile(Path("/dev/full"))
    log.write(b"lost")
    log.close()


def test_last_lines(tmp_path: Path) -> None:
    (tmp_path / "log").write_bytes(b"one\ntwo\nthree\n")
    assert last_lines(tmp_path / "log", 2) == [b"two", b"three"]
    assert last_lines(tmp_path / "log", 0) == []
    assert last_lines(tmp_path / "none", 2) == []


def test_follow_yields_what_is_appended_also_after_the_file_was_replaced(tmp_path: Path) -> None:
    path = tmp_path / "log"
    path.write_bytes(b"old line\n")
    steps = iter([b"new\nhal", b"f\n", None])

    def alive() -> bool:
        step = next(steps, b"")
        if step is None:
            path.write_bytes(b"afresh\n")
        elif step:
            path.write_bytes(path.read_bytes() + step)
        return step != b""

    assert list(follow({"r1": path}, alive)) == [("r1", b"new"), ("r1", b"half"), ("r1", b"afresh")]


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        (b"plain", "plain"),
        (b"caf\xc3\xa9 \xff", "café �"),
        (b"{not json", "{not json"),
        (b'{"a": 1}', '{"a": 1}'),
        (b"[1]", "[1]"),
        pytest.param(b'{"a":' * 2000, '{"a":' * 2000, id="nested"),
        (
            b'{"event": "state", "level": "warning", "timestamp": "2026-01-02T03:04:05Z", "room": "a"}',
            "03:04:05 warning state room=a",
        ),
        (b'{"event": "hello", "room": "replica"}', "info    hello room=replica"),
        (b'{"event": "a service logs JSON too"}', '{"event": "a service logs JSON too"}'),
        (rb'{"event": "writes", "room": "files", "file": "caf\udce9"}', r"info    writes room=files file=caf\udce9"),
    ],
)
def test_sidecar_lines_are_made_readable_and_others_left_alone(line: bytes, shown: str) -> None:
    assert readable(line) == shown


def test_the_last_words_are_those_of_one_attempt() -> None:
    words, told = LastWords(), []
    for attempt in range(1, 5):
        words.take(b"start %d" % attempt)
        told = words.take(json.dumps({"event": NOT_UP, "room": "", "attempt": attempt, "why": "", "hint": ""}).encode())
    assert told[1:] == ["  start 4"]


def test_a_service_that_does_not_come_up_is_told_of_with_its_last_words() -> None:
    def failed(attempt: int) -> bytes:
        fields = {"event": NOT_UP, "room": "replica", "attempt": attempt, "why": "it ended", "hint": "look"}
        return json.dumps(fields).encode()

    words = LastWords()
    lines = [b"line %d" % number for number in range(1, 8)]
    assert [words.take(line) for line in (*lines, b'{"event": "state", "room": "replica"}')] == [[]] * 8
    assert words.take(failed(1)) == [
        "service does not come up: it ended - look",
        *(f"  line {number}" for number in range(3, 8)),
    ]
    assert words.take(b'{"event": "service does not come up", "room": "a line of the service"}') == []
    told = []
    for attempt in range(2, 20):
        words.take(b"again")
        told += [attempt] if words.take(failed(attempt)) else []
    assert told == [2, 4, 8, 16], "who looks sees it, and is not flooded"
    for line in (b"Error: listen EADDRINUSE", *lines):
        words.take(line)
    assert words.take(failed(32))[1:3] == ["  Error: listen EADDRINUSE", "  line 3"]
