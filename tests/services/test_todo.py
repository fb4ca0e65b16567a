"""FastAPI with SQLite and `uuid4()`, in its default start: it is told its port, and has a place of its own."""

import json
import sys

from tests.e2e.harness import PersistentClient
from tests.services.harness import Services, kill_in_turn, refused, states


def test_it_is_copied_truly_or_refused_by_name(services: Services) -> None:
    project = services.project("todo.py")
    todos = services.start((sys.executable, "-m", "uvicorn", "todo:app"), project=project)
    kept: list[object] = []
    with PersistentClient(todos.urls()) as client:
        for number in range(8):
            answer = client.write("/todos", {"title": f"{number}"})
            if refused(answer, "POST", "/todos", "body"):
                break
            assert answer.status == 201
            kept.append(json.loads(answer.body))
    todos.wait_ready()  # a refusal comes before the copies are rebuilt
    kill_in_turn(todos, lambda: states(todos, "/todos") == [kept] * 3)
    assert [path.name for path in project.iterdir() if path.suffix == ".db"] == [], (
        "the user's directory was written to"
    )
