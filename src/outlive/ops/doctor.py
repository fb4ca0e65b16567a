"""`outlive doctor`: which way to replicate fits a service, found out by losing it.

Both ways are tried as `outlive run` has them, on copies of the project. Two commands of the user's write one word after
another, and read them. Meanwhile the service is lost again and again. In the end every word has to be there whose write
has succeeded; and copies that execute requests have to answer the same read alike.
"""

import secrets
import shlex
import subprocess
import tempfile
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple, Self
from urllib.parse import urlsplit

from rich.console import Console
from rich.text import Text

from outlive.durable import remove_tree
from outlive.errors import Misuse, NetworkRefused
from outlive.ops import view
from outlive.ops.trial_run import Rows, TrialRun
from outlive.replica.place import Place

LOSSES = 3
WRITERS = 4
WRITING_SECONDS = 2.0
"""Before each loss."""
UP_SECONDS_MAX = 60.0
"""For the service to be up, and to come back."""
COMMAND_SECONDS_MAX = 20
"""Twice as long as a client may have to wait while nobody executes the service."""
RETRY_SECONDS = 0.05


class Commands(NamedTuple):
    """How the service is written and read: shell commands, in which {port} and {word} stand for what they say."""

    write: str
    read: str

    def take(self, word: str, port: int) -> bool:
        """Write a word; say whether the service has taken it."""
        return _run(self.write, port, word).returncode == 0

    def found(self, words: Sequence[str], port: int) -> str:
        """Return what a client reads of these words. The read of a single word may fail if that one is missing."""
        if "{word}" in self.read:
            return "\n".join(_run(self.read, port, word).stdout for word in words)
        done = _run(self.read, port)
        if done.returncode:
            raise Misuse(f"the command that reads {_ending(done)} - --read", "it has to succeed, and print all words")
        return done.stdout


def _run(command: str, port: int, word: str = "") -> subprocess.CompletedProcess[str]:
    line = command.replace("{port}", str(port)).replace("{word}", word)
    bounded = ["timeout", str(COMMAND_SECONDS_MAX), "sh", "-c", line]
    return subprocess.run(bounded, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace")


def _ending(done: subprocess.CompletedProcess[str]) -> str:
    said = (done.stderr or done.stdout).strip().splitlines()
    return f"ended with exit code {done.returncode}: {said[-1] if said else 'no word'}"


class Writing:
    """Clients that write, for the length of a block. `taken` are the words that the service has taken."""

    def __init__(self, commands: Commands, port: int) -> None:
        self.taken: list[str] = []
        self._commands = commands
        self._port = port
        self._stopping = threading.Event()
        self._threads = [threading.Thread(target=self._write_on) for _ in range(WRITERS)]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()

    def _write_on(self) -> None:
        while not self._stopping.is_set():
            if self._commands.take(word := _word(), self._port):
                self.taken.append(word)
            else:
                time.sleep(RETRY_SECONDS)


class Doctor:
    """Tries a service that is started by `command` in the working directory.

    `files` is the directory that it writes, if the user has named one; `options` are for `outlive run`.
    """

    def __init__(
        self, console: Console, command: Sequence[str], commands: Commands, files: str, options: Sequence[str]
    ) -> None:
        self._console = console
        self._command = command
        self._commands = commands
        self._files = files
        self._options = options

    def run(self) -> int:
        """Try both ways, and say how to run the service; return 0 if one of them fits."""
        fitting: list[str] | None = None
        if "tcp" not in self._options:
            self._say("By requests: three copies execute every write, and one after the other is lost.")
            fitting = [] if self._fits([]) else None
        if self._files:
            self._say(
                f"By files: one copy executes, the others get what it writes in {self._files}. It is lost each time."
            )
            way = ["--files", self._files]
            fitting = way if self._fits(way) else fitting
        else:
            self._say("Not by files: it was not seen to write any in this directory. If it does, give --files.")
        if fitting is None:
            self._say("Neither way fits the service as it is.", "bold red")
            return 1
        self._say(f"outlive run {shlex.join([*fitting, *self._options, '--', *self._command])}", "bold green")
        return 0

    def _fits(self, way: Sequence[str]) -> bool:
        """Lose the service while clients write, and say whether all that they were told is true."""
        home = Path(tempfile.mkdtemp(prefix="outlive-doctor-"))
        run, keep_log = TrialRun(home, Path.cwd(), [*way, *self._options], self._command), False
        try:
            taken, why = self._examine(run, by_files=bool(way))
            self._files = self._files or _written(run)
        except NetworkRefused as error:
            self._tell("✗", "bold red", str(error))
            keep_log = True
            return False
        finally:
            run.end()
            if not keep_log:
                remove_tree(home)
        self._tell(*(("✗", "bold red", why) if why else ("✓", "green", f"{taken} answered writes: all are there")))
        return not why

    def _examine(self, run: TrialRun, *, by_files: bool) -> tuple[int, str]:
        """Return how many writes were answered, and what speaks against this way; nothing if all is well."""
        run.wait("replicas that serve", UP_SECONDS_MAX, _all_serve)
        if why := self._try_once(run):
            return 0, why
        with Writing(self._commands, _port(run.url)) as writing:
            for number in range(1, LOSSES + 1):
                time.sleep(WRITING_SECONDS)
                executes = (row["name"] for row in run.rows() if row.get("executes"))
                run.kill(*((next(executes, "r1"), "both") if by_files else (f"r{number}", "app")))
                self._wait_for_writes(run, writing)
        return len(writing.taken), self._compare(run, writing.taken)

    def _wait_for_writes(self, run: TrialRun, writing: Writing) -> None:
        """Wait until the service takes words again and all replicas are back, or there is trouble that stays."""
        count = len(writing.taken)
        run.wait(
            "write after a loss",
            UP_SECONDS_MAX,
            lambda rows: (len(writing.taken) > count and _all_serve(rows)) or has_lasting_trouble(rows),
        )

    def _try_once(self, run: TrialRun) -> str:
        """See that a word can be written and read. Raises Misuse if the commands are to blame."""
        word, port = _word(), _port(run.url)
        done = _run(self._commands.write, port, word)
        if trouble := _trouble(run):
            return trouble
        if done.returncode:
            raise Misuse(
                f"the command that writes {_ending(done)} - --write",
                "it has to succeed when the service has taken the word, as `curl --fail` does",
            )
        if word not in self._commands.found([word], port):
            raise Misuse(
                "the command that reads does not show what was written - --read",
                f"it has to print the word, as in {word}",
            )
        return ""

    def _compare(self, run: TrialRun, taken: Sequence[str]) -> str:
        """Return what is wrong with what clients read at each replica; nothing if all is well."""
        if trouble := _trouble(run):
            return trouble
        try:
            told = [self._commands.found(taken, _port(row["client_url"])) for row in run.rows()]
        except Misuse as error:  # it worked before, so the command is not to blame
            return f"after the losses, {error.what}"
        lost = sum(any(word not in text for text in told) for word in taken)
        if lost:
            return (
                f"{lost} of {len(taken)} answered writes are gone: it answers before it has written them to its files"
            )
        return "" if len(set(told)) == 1 else "the copies answer the same read differently"

    def _tell(self, sign: str, style: str, text: str) -> None:
        self._console.print(Text.assemble((f"  {sign} ", style), text), soft_wrap=True)

    def _say(self, text: str, style: str = "") -> None:
        self._console.print(Text(text, style), soft_wrap=True)


def _word() -> str:
    return f"w{secrets.token_hex(5)}"


def _port(url: str) -> int:
    return urlsplit(url).port or 0


def _trouble(run: TrialRun) -> str:
    """Return what an operator would have to see to, once all replicas have come to the same."""
    if not view.troubles(run.rows()):
        return ""
    run.wait("replicas that agree on what is wrong", UP_SECONDS_MAX, lambda rows: _all_serve(rows))
    return next(iter(view.troubles(run.rows())), "")


def has_lasting_trouble(rows: Rows) -> bool:
    """By files, no replica executes while the next one starts the service. That passes, however long it takes."""
    return bool({*view.troubles(rows)} - {view.NOBODY_EXECUTES})


def _all_serve(rows: Rows) -> bool:
    return all(row["state"] == "ready" for row in rows)


def _written(run: TrialRun) -> str:
    """Return the directory in which the first copy has changed files; nothing if it has changed none."""
    place = Place(run.directory.replica("r1") / "place", run.directory.project)
    tops = {name.partition("/")[0] if "/" in name else "." for name in place.strays()}
    return "." if len(tops) > 1 else next(iter(tops), "")
