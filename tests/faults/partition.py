"""A service by its files, with each replica at a node of its own, and clients that stay with theirs whatever happens.

They send nothing twice unless it has a key, so what came of a write may stay unknown. The history says so.
"""

import shutil
import sqlite3
import sys
import time
import uuid
from contextlib import closing, suppress
from pathlib import Path

import msgspec
from tests.e2e.harness import LOST, Answer, Client, NotSent, add, eventually
from tests.faults.lab import Lab
from tests.faults.load import AMOUNT_MAX, RETRY_SECONDS, WRITE_SECONDS_MAX, Load, PatientClient
from tests.faults.network import address

from outlive.config import AppConfig, FilesConfig, SidecarConfig
from outlive.sim.checker import UNSEEN, Add, Counter, Operation, Read, check

ACCOUNT = Path(__file__).parents[1] / "services" / "apps" / "account.py"
EXECUTED_SECONDS_MAX = 30.0
CLIENTS_PER_REPLICA = 3


class FilesLab(Lab):
    """Replicas of a FastAPI application on SQLite."""

    def config(self, number: int) -> SidecarConfig:
        project, own = self.directory / "project", self.directory / "own"
        for directory in (project, own):
            directory.mkdir(exist_ok=True)
        shutil.copy(ACCOUNT, project)
        with suppress(FileExistsError):
            (project / "data").symlink_to("../work")
        home = self.home(number)
        app = AppConfig(
            address=address(number, 3000),
            command=[sys.executable, "-m", "uvicorn", "--no-access-log", "account:app"],
            place=str(home / "place"),
            template=str(project),
        )
        files = FilesConfig(
            own=str(own), work=str(home / "work"), project=str(project), shown="", gate=address(number, 7200)
        )
        return msgspec.structs.replace(super().config(number), app=app, files=files)

    def executing(self, *but: int) -> int:
        """Wait until a replica executes the service, none of those that are named, and return its number."""

        def look() -> int | None:
            said = {number: self.status(number) for number in self.others(*but)}
            return next((number for number, replica in said.items() if replica and replica.executes), None)

        return eventually(look, EXECUTED_SECONDS_MAX, "a replica executes the service")

    def value_behind_gate(self, number: int) -> int:
        """Ask the service itself."""
        with Client(f"http://{address(number, 3000)}") as service:
            return service.ask("GET", "/integer").value

    def value_in_image(self, number: int) -> int:
        """Look into the files of a replica that runs no more."""
        image = self.directory / f"copy{number}"
        shutil.copytree(self.data(number) / "files" / "image", image)
        with closing(sqlite3.connect(image / "account.db")) as database:
            assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
            ((value,),) = database.execute("SELECT value FROM account").fetchall()
            return int(value)


class Witness(PatientClient):
    """Clients 0, 3 and 6 are at the first replica, and so on. The first at each only writes, the last uses keys."""

    load: Witnesses

    def __init__(self, load: Witnesses, number: int) -> None:
        super().__init__(load, number)
        place = number // len(load.urls)
        self.read_share = 0.5 * (place > 0)
        self.keyed = place == CLIENTS_PER_REPLICA - 1

    def read(self) -> None:
        called = time.monotonic()
        answer = self._send("GET")
        if answer and answer.status == 200:
            self._record(Read(), answer, called)

    def write(self) -> None:
        if self.load.only_read:
            self.read()
            return
        action, called = Add(self.random.randint(1, AMOUNT_MAX)), time.monotonic()
        key = {"Idempotency_Key": f'"{uuid.uuid4()}"'} if self.keyed else {}
        answer = self._send("POST", add(action.amount), **key)
        while self.keyed and (answer is None or answer.status in (409, 503)):
            assert time.monotonic() - called < WRITE_SECONDS_MAX, "a write is never answered"
            time.sleep(RETRY_SECONDS)
            answer = self._send("POST", add(action.amount), **key)
        if answer and answer.status == 201:
            self._record(action, answer, called)
        elif answer is None or answer.code != "not_proposed":
            assert answer is None or answer.code == "outcome_unknown", answer
            self.load.history.append(Operation(self.number, "counter", action, UNSEEN, called, None))

    def _send(self, method: str, body: object = None, **fields: str) -> Answer | None:
        with suppress(NotSent, *LOST):
            return self.clients[self.at].ask(method, "/integer", body, **fields)
        return None


class Witnesses(Load):
    """Clients at every replica."""

    def __init__(self, lab: FilesLab) -> None:
        super().__init__(lab.urls(), CLIENTS_PER_REPLICA * len(lab.numbers), seed=1, think_seconds=0.02)
        self.only_read = False

    def stop_writing(self) -> None:
        """Return once no write is under way, nor will be until `only_read` is taken back."""
        self.only_read, called = True, time.monotonic()

        def look() -> bool:
            return len({one.client for one in self.history.copy() if one.called > called}) == len(self.threads)

        eventually(look, EXECUTED_SECONDS_MAX, "all clients read")

    def client(self, number: int) -> Witness:
        return Witness(self, number)

    def answered(self, number: int, since: float = 0.0) -> list[Operation]:
        """Return what a replica was asked after that time, and has answered."""
        here = (one for one in self.history.copy() if one.client % len(self.urls) + 1 == number)
        return [one for one in here if one.called > since and one.returned]

    def wait_answers(self, *numbers: int) -> None:
        """Wait until each of these replicas has answered writes that were begun after this call."""
        called = time.monotonic()

        def look() -> bool:
            writes = [[isinstance(one.action, Add) for one in self.answered(number, called)] for number in numbers]
            return all(sum(each) > 5 for each in writes) or bool(self.troubles)

        eventually(look, EXECUTED_SECONDS_MAX, f"{numbers} answer writes")


def judge_account(lab: FilesLab, load: Witnesses) -> None:
    """Have all that was seen explained by one order of events, and the same in all files."""
    load.stop()
    for number in lab.numbers:
        with closing(load.client(number - 1)) as client:
            client.read()
    verdict = check(load.history, Counter())
    assert verdict.linearizable, verdict.reason
    eventually(lambda: len({each.applied for each in lab.ready()}) == 1, EXECUTED_SECONDS_MAX, "all have the same")
    lab.drain()
    last = load.history[-1].answer
    assert [lab.value_in_image(number) for number in lab.numbers] == [last] * len(lab.numbers)
    assert lab.troubles() == []
