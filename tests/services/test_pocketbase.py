"""PocketBase in its default start: a superuser logs in and adds records, while replicas die."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest
from tests.e2e.harness import Cluster, PersistentClient, eventually
from tests.services.harness import Services, ensure, refused, states

LOGIN = "/api/collections/_superusers/auth-with-password"
ACCOUNT = {"identity": "a@example.org", "password": "correct horse"}
RECORDS = "/api/collections/tasks/records"
TASKS = 9


def project(services: Services) -> Path:
    """Put the program into a project with one collection, and create the superuser there, as its documentation says."""
    ensure("pocketbase")
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    directory = services.project("pb_migrations")
    shutil.copy(cache / "chat-servers" / "pocketbase", directory)
    for command in (["migrate", "up"], ["superuser", "create", *ACCOUNT.values()]):
        subprocess.run(["./pocketbase", *command], cwd=directory, check=True, capture_output=True)
    return directory


@pytest.mark.timeout(240)
def test_it_is_copied_truly_or_refused_by_name(services: Services) -> None:
    base = services.start(("./pocketbase", "serve", "--http=127.0.0.1:{port}"), project=project(services))
    kept: list[str] = []
    with PersistentClient(base.urls()) as client:
        answer = client.write(LOGIN, ACCOUNT)
        if not refused(answer, "POST", LOGIN, "body"):
            add_tasks(base, client, json.loads(answer.body)["token"], kept)
    eventually(lambda: stored(base) == [kept] * 3, 30, "all copies hold all that was answered")


def add_tasks(base: Cluster, client: PersistentClient, token: str, kept: list[str]) -> None:
    """Add records until one is refused, and note the others; kill each service once."""
    while len(kept) < TASKS:
        title = f"task {len(kept)}"
        answer = client.write(RECORDS, {"title": title}, Authorization=token)
        # If a second ended while the copies made the token, one of them differs since the login.
        if refused(answer, "POST", LOGIN if LOGIN.encode() in answer.body else RECORDS, "body"):
            return
        assert answer.status == 200, answer
        kept.append(title)
        if len(kept) % 3 == 0:
            base.kill(f"r{len(kept) // 3}", "app")
            base.wait_ready()


def stored(base: Cluster) -> list[list[str] | None]:
    """Ask every copy for its records, past its sidecar; None for one that is just rebuilt."""
    return [
        [item["title"] for item in answer["items"]] if isinstance(answer, dict) else None
        for answer in states(base, f"{RECORDS}?sort=title")
    ]
