"""Django's admin as its tutorial leaves it: log in, add questions, while replicas die."""

import sqlite3
import sys

import pytest
from tests.e2e.harness import Cluster
from tests.services.harness import Services, refused
from tests.services.polls import ADMIN, Browser, question, tutorial


def questions(cluster: Cluster) -> list[list[str]]:
    """Read each copy's database."""
    found = []
    for replica in cluster.status().replicas:
        path = cluster.data_dir / replica.name / "place" / "db.sqlite3"
        with sqlite3.connect(f"file:{path}?mode=ro", uri=True) as database:
            found.append([text for (text,) in database.execute("SELECT question_text FROM polls_question ORDER BY id")])
        database.close()
    return found


@pytest.mark.timeout(240)
def test_it_is_copied_truly_or_refused_by_name(services: Services) -> None:
    project = services.project()
    tutorial(project)
    # A login hashes the password a million times, at three copies at once. On two busy cores that takes over 5 s.
    patience = ("--call-seconds", "30", "--request-seconds", "50")
    polls = services.start((sys.executable, "manage.py", "runserver", "{port}"), *patience, project=project)
    browser = Browser(polls.urls()[0])
    assert browser.open("/admin/").status == 200
    answer = browser.open("/admin/login/?next=/admin/", ADMIN)
    asked: list[str] = []
    while not refused(answer, "POST", "/admin/login/", "Set-Cookie") and len(asked) < 3:
        assert b"Site administration" in answer.body or b"was added successfully" in answer.body, answer
        asked.append(f"Question {len(asked)}?")
        polls.kill(f"r{len(asked)}", "app")
        polls.wait_ready()
        assert browser.open("/admin/polls/question/add/").status == 200
        answer = browser.open("/admin/polls/question/add/", question(asked[-1]))
    polls.wait_ready()
    assert questions(polls) == [asked] * 3
