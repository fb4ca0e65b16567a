"""Services that nobody here wrote, or that know nothing of Outlive, with their own clients, for `losses`."""

import glob
import itertools
import json
import os
import re
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import threading
from collections import Counter
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path

from tests.e2e.harness import LOST, Client, NotSent, eventually
from tests.services.harness import APPS, UVICORN, ensure, node_modules
from tests.services.losses import FILES, PROGRESS_SECONDS_MAX, Subject, Tell, Told, open_directory, started
from tests.services.polls import ADMIN, Browser, question, tutorial

HUNG_SECONDS = 60
"""A client that has no answer by then, not even that there is none, fails the test."""

# --- FastAPI ---------------------------------------------------------------------------------------------------------


def prepare_orders(project: Path) -> Sequence[str]:
    shutil.copy(APPS / "orders.py", project)
    (project / FILES).mkdir()
    return *UVICORN, "--no-access-log", "orders:app"


def give_orders(address: str, number: int, tell: Tell, stopping: threading.Event) -> None:
    with Client(f"http://{address}") as client:
        count = 0
        while not stopping.is_set():
            item = f"{number}-{(count := count + 1)}"
            with suppress(NotSent, *LOST):
                if client.ask("POST", "/orders", {"item": item}).status == 201:
                    tell(item)


def read_orders(address: str, files: Path) -> Told:
    with Client(f"http://{address}") as client:
        orders = json.loads(client.ask("GET", "/orders").body)
    check_sqlite(files / "orders.db")
    return Told([item for _, item, _, _ in orders], orders)


def check_sqlite(file: Path) -> None:
    with closing(sqlite3.connect(file)) as database:
        assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


# --- Redis -----------------------------------------------------------------------------------------------------------


def prepare_redis(project: Path) -> Sequence[str]:
    """Have it write its log anew often, too: that ends in a rename."""
    ensure("redis")
    (project / FILES).mkdir()
    log = ("--appendonly", "yes", "--appendfsync", "no", "--auto-aof-rewrite-min-size", "20kb")
    return "redis-server", "--dir", "{files}", "--port", "{port}", "--save", "", *log


def redis(address: str, *words: str) -> subprocess.CompletedProcess[str]:
    host, _, port = address.rpartition(":")
    command = ["redis-cli", "-e", "-h", host, "-p", port, *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=HUNG_SECONDS)


def push(address: str, number: int, tell: Tell, stopping: threading.Event) -> None:
    count = 0
    while not stopping.is_set():
        name = f"{number}-{(count := count + 1)}"
        if redis(address, "RPUSH", "names", name).returncode == 0:
            tell(name)


def read_lists(address: str, files: Path) -> Told:
    (manifest,) = (files / "appendonlydir").glob("*.manifest")
    subprocess.run(["redis-check-aof", manifest], check=True, capture_output=True)
    names = redis(address, "LRANGE", "names", "0", "-1").stdout
    return Told(names.split(), names)


# --- PostgreSQL ------------------------------------------------------------------------------------------------------

# It refuses to run as root.
AS_POSTGRES = ("setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups") if os.geteuid() == 0 else ()
TRANSACTION = """\\set aid random(1, 100000)
\\set delta random(-5000, 5000)
\\set number :number + 1
BEGIN;
UPDATE pgbench_accounts SET abalance = abalance + :delta WHERE aid = :aid;
UPDATE pgbench_tellers SET tbalance = tbalance + :delta WHERE tid = 1 + :client_id;
UPDATE pgbench_branches SET bbalance = bbalance + :delta WHERE bid = 1;
INSERT INTO pgbench_history VALUES (1 + :client_id, 1, :aid, :delta, CURRENT_TIMESTAMP, ':run-:client_id-:number');
END;
"""
"""As pgbench has it, but that the history tells which transaction it was."""


def prepare_postgresql(project: Path) -> Sequence[str]:
    ensure("postgresql")
    program, initdb = (str(shutil.which(name, path=postgresql_path())) for name in ("postgres", "initdb"))
    command = (*AS_POSTGRES, program, "-D", "{files}", "-p", "{port}", "-k", "", "-h", "127.0.0.1")
    with open_directory() as place:
        if AS_POSTGRES:
            shutil.chown(place, "postgres")
        subprocess.run([*AS_POSTGRES, initdb, "-A", "trust", "-U", "postgres", place / FILES], check=True)
        with started(command, place) as address:
            wait_postgresql(address)
            ask_postgresql("pgbench", address, "-i", "-q")
        subprocess.run(["cp", "-a", place / FILES, project], check=True)
    return command


def postgresql_path() -> str:
    """Return where its programs are: Debian keeps most of them off PATH."""
    return ":".join([*sorted(glob.glob("/usr/lib/postgresql/*/bin"), reverse=True), os.environ["PATH"]])


def ask_postgresql(program: str, address: str, *words: str) -> str:
    host, _, port = address.rpartition(":")
    where = {"PGHOST": host, "PGPORT": port, "PGUSER": "postgres", "PGDATABASE": "postgres"}
    environment = {**os.environ, **where, "PATH": postgresql_path()}
    command = [program, *words]
    return subprocess.run(
        command, check=True, stdout=subprocess.PIPE, text=True, env=environment, timeout=HUNG_SECONDS
    ).stdout


def wait_postgresql(address: str) -> None:
    """Wait until it has recovered: it listens before."""

    def ready() -> bool:
        with suppress(subprocess.CalledProcessError):
            return bool(ask_postgresql("pg_isready", address))
        return False

    eventually(ready, PROGRESS_SECONDS_MAX, "PostgreSQL has recovered")


def bench(address: str, number: int, tell: Tell, stopping: threading.Event) -> None:
    """Have pgbench write for a moment, again and again. It has a log of what was answered, one line for each."""
    for run in itertools.takewhile(lambda run: not stopping.is_set(), itertools.count()):
        with tempfile.TemporaryDirectory() as place:
            (Path(place) / "transaction").write_text(TRANSACTION)
            with suppress(subprocess.CalledProcessError):
                options = ("-n", "-c", "4", "-t", "5", "-l", f"--log-prefix={place}/log")
                variables = ("-D", f"run={run}", "-D", "number=0")
                ask_postgresql("pgbench", address, *options, *variables, "-f", f"{place}/transaction")
            lines = [line for log in Path(place).glob("log.*") for line in log.read_text().splitlines()]
        if not lines:
            stopping.wait(0.2)  # PostgreSQL recovers
        for client, answered in Counter(line.split()[0] for line in lines).items():
            for transaction in range(1, answered + 1):
                tell(f"{run}-{client}-{transaction}")


def read_postgresql(address: str, files: Path) -> Told:
    wait_postgresql(address)
    names = ask_postgresql("psql", address, "-Atc", "SELECT filler FROM pgbench_history")
    dump = ask_postgresql("pg_dump", address)
    ask_postgresql("pg_amcheck", address, "--install-missing", "--heapallindexed")
    keys = re.compile(r"^\\(un)?restrict .*", re.MULTILINE)  # drawn for each dump
    return Told([name.strip() for name in names.splitlines()], keys.sub("", dump))


# --- PocketBase ------------------------------------------------------------------------------------------------------

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")


def prepare_pocketbase(project: Path) -> Sequence[str]:
    ensure("pocketbase")
    program = str(CACHE / "chat-servers" / "pocketbase")
    shutil.copytree(APPS / "pb_migrations", project / "pb_migrations")
    for words in (["migrate", "up"], ["superuser", "create", "a@example.org", "correct horse"]):
        subprocess.run([program, *words, f"--dir={project / FILES}"], cwd=project, check=True)
    return program, "serve", "--dir={files}", "--http=127.0.0.1:{port}"


def add_tasks(address: str, number: int, tell: Tell, stopping: threading.Event) -> None:
    """Have the SDK add records. What others were told of in real time must be kept, too."""
    command = ["node", str(node_modules().with_name("tasks.mjs")), f"http://{address}"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
        assert client.stdin is not None
        assert client.stdout is not None
        end = client.stdin.close
        ending = threading.Thread(target=lambda: stopping.wait() and end())
        ending.start()
        for line in client.stdout:
            tell(line.split()[1])
        ending.join()
    assert client.returncode == 0


def read_tasks(address: str, files: Path) -> Told:
    tasks: list[dict[str, str]] = []
    with Client(f"http://{address}") as client:
        for page in itertools.count(1):
            answer = client.ask("GET", f"/api/collections/tasks/records?perPage=1000&sort=id&page={page}")
            found = json.loads(answer.body)["items"]
            tasks += found
            if not found:
                break
    for name in ("data.db", "auxiliary.db"):
        check_sqlite(files / name)
    return Told([task["title"] for task in tasks], tasks)


# --- Django ----------------------------------------------------------------------------------------------------------


def prepare_polls(project: Path) -> Sequence[str]:
    """Go through the tutorial, and give the database a directory of its own."""
    tutorial(project)
    (project / FILES).mkdir()
    (project / "db.sqlite3").rename(project / FILES / "db.sqlite3")
    settings = project / "mysite" / "settings.py"
    settings.write_text(settings.read_text().replace("db.sqlite3", f"{FILES}/db.sqlite3"))
    return sys.executable, "-m", "gunicorn", "--bind=127.0.0.1:{port}", "mysite.wsgi"


def ask_questions(address: str, number: int, tell: Tell, stopping: threading.Event) -> None:
    """Log in to the admin, and add one question after the other."""
    browser = Browser(f"http://{address}")
    page = "/admin/polls/question/add/"
    browser.open("/admin/")
    browser.open(f"/admin/login/?next={page}", ADMIN)
    count = 0
    while not stopping.is_set():
        text = f"{number}-{(count := count + 1)}"
        with suppress(*LOST):
            if not browser.token:
                browser.open(page)
            if b"was added successfully" in browser.open(page, question(text) | {"_addanother": ""}).body:
                tell(text)


def read_questions(address: str, files: Path) -> Told:
    """Read them in the database, after the service has: it may have had to roll a transaction back."""
    assert Browser(f"http://{address}").open("/admin/login/").status == 200
    file = files / "db.sqlite3"
    check_sqlite(file)
    with closing(sqlite3.connect(file)) as database:
        dump = [*database.iterdump()]
        texts = [text for (text,) in database.execute("SELECT question_text FROM polls_question")]
    return Told(texts, dump)


SUBJECTS = {
    "fastapi": Subject(prepare_orders, give_orders, read_orders),
    "redis": Subject(prepare_redis, push, read_lists, ("--protocol", "tcp"), clients=4),
    "postgresql": Subject(prepare_postgresql, bench, read_postgresql, ("--protocol", "tcp"), clients=1),
    "pocketbase": Subject(prepare_pocketbase, add_tasks, read_tasks, clients=1),
    "django": Subject(prepare_polls, ask_questions, read_questions, clients=4),
}
