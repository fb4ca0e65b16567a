"""Operators of real services move files and run commands while clients write, and while whoever executes is lost."""

import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import pytest
from tests.cases import gate_runs
from tests.e2e.harness import Cluster, eventually, kill
from tests.files.test_image import tree
from tests.services.harness import APPS, Services, ensure
from tests.services.losses import PROGRESS_SECONDS_MAX, Subject, Told, Writers, alike, ask_alone, executing, started
from tests.services.polls import tutorial
from tests.services.subjects import CACHE, SUBJECTS, add_tasks, ask_questions, read_questions, read_tasks


def prepare_django(project: Path) -> Sequence[str]:
    """Leave all as the tutorial does: the database lies beside the code."""
    tutorial(project)
    return sys.executable, "-m", "gunicorn", "--bind=127.0.0.1:{port}", "mysite.wsgi"


def prepare_pocketbase(project: Path) -> Sequence[str]:
    """Unpack it and start it, as its first page says."""
    ensure("pocketbase")
    shutil.copy(CACHE / "chat-servers" / "pocketbase", project)
    shutil.copytree(APPS / "pb_migrations", project / "pb_migrations")
    for words in (["migrate", "up"], ["superuser", "create", "a@example.org", "correct horse"]):
        subprocess.run([project / "pocketbase", *words], cwd=project, check=True)
    return "./pocketbase", "serve", "--http=127.0.0.1:{port}"


class Case(NamedTuple):
    """A service, and what its operator does to it."""

    subject: Subject
    files: str
    """What is replicated: "." for the whole project."""
    command: str
    database: str
    query: str
    """Finds what the command has done."""


SUPERUSER = "manage.py createsuperuser --noinput --email=b@example.org --username=b"
CASES = {
    "django": Case(
        Subject(prepare_django, ask_questions, read_questions, clients=4),
        ".",
        f"DJANGO_SUPERUSER_PASSWORD=secret {sys.executable} {SUPERUSER}",
        "db.sqlite3",
        "SELECT email FROM auth_user WHERE username = 'b'",
    ),
    "fastapi": Case(
        SUBJECTS["fastapi"],
        "data",
        "sqlite3 -cmd '.timeout 9000' data/orders.db 'CREATE TABLE returns (id)'",
        "orders.db",
        "SELECT name FROM sqlite_schema WHERE name = 'returns'",
    ),
    "pocketbase": Case(
        Subject(prepare_pocketbase, add_tasks, read_tasks, clients=1),
        ".",
        "./pocketbase superuser create b@example.org 'correct horse'",
        "pb_data/data.db",
        "SELECT email FROM _superusers WHERE email = 'b@example.org'",
    ),
}


class Operator:
    """Types commands on the machine of a run."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def start(self, verb: str, *words: str | Path) -> subprocess.Popen[str]:
        command = [sys.executable, "-m", "outlive", *verb.split(), "--data-dir", self.cluster.data_dir, *words]
        return subprocess.Popen(command, stderr=subprocess.PIPE, text=True)

    def do(self, verb: str, *words: str | Path) -> None:
        with self.start(verb, *words) as doing:
            _, told = doing.communicate(timeout=60)
            assert doing.returncode == 0, told

    def lose(self, doing: subprocess.Popen[str], begun: Path) -> None:
        """Kill whoever executes the service in the middle of an errand, once it has made a file; nobody is misled."""
        lost = executing(self.cluster)
        eventually(begun.exists, PROGRESS_SECONDS_MAX, "it has begun")
        kill(lost.sidecar_pid)
        with doing:
            _, told = doing.communicate(timeout=60)
        assert doing.returncode == 2, told
        assert "in the middle of it" in told


def ask(case: Case, start: Sequence[str], project: Path, files: Path) -> Told:
    """Start the service on its files without Outlive, and ask it for all it has."""
    if case.files != ".":
        return ask_alone(case.subject, start, project, files)
    with started(start, files) as address:
        return case.subject.ask(address, (files / case.database).parent)


@pytest.mark.timeout(300)
@pytest.mark.parametrize("name", gate_runs("django", of=CASES))
def test_an_operator_gets_it_done_though_replicas_are_lost(name: str, services: Services, tmp_path: Path) -> None:
    case = CASES[name]
    project = services.project()
    start = case.subject.prepare(project)
    before = tree(project)
    cluster = services.start(start, "--files", case.files, project=project)
    operator = Operator(cluster)
    writers = Writers(case.subject, cluster.status().url.removeprefix("http://"))
    begun, out, lost = (tmp_path / name for name in ("begun", "out", "lost"))
    with writers.writing():
        writers.go_on()
        operator.lose(operator.start("exec", "--", "sh", "-c", f"echo >{begun}; sleep 10; {case.command}"), begun)
        writers.go_on()
        operator.do("exec", "--", "sh", "-c", case.command)
        known = {*writers.answered}
        operator.do("files export", out)
    found = subprocess.run(["sqlite3", out / case.database, case.query], capture_output=True, check=True).stdout
    assert found, "the command was run on the living files"
    (out / "large").write_bytes(bytes(range(256)) * 2**16)
    operator.lose(operator.start("files import", "--before", lost, out), lost)
    operator.do("files import", "--before", tmp_path / "before", out)
    with writers.writing():
        writers.go_on()
    replicas = eventually(lambda: alike(cluster), PROGRESS_SECONDS_MAX, "all have the same")
    assert cluster.stop() == 0
    one, *others = [cluster.data_dir / one.name / "data/files/image" for one in replicas]
    assert [tree(other) for other in others] == [tree(one)] * 2
    assert known <= {*ask(case, start, project, one).names}, "they came out, and in again"
    assert tree(project) == before, "nothing of the user's is written"
