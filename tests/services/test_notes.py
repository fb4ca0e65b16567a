"""Express with its default limits, and json-server as its README starts it."""

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from tests.e2e.harness import Cluster, PersistentClient, eventually
from tests.services.harness import Services, kill_in_turn, node_modules, rebuild, refused, states

NOTES = 400
"""Of 1 kB each: four times what Express takes in one body."""
WRITES_PER_KILL = 2
"""json-server starts itself anew when two writes follow closely, as in a replay. On a busy machine it gets through six
in about one try of four, and through fifteen hardly ever."""


def test_a_snapshot_that_can_not_be_restored_costs_nothing(services: Services) -> None:
    """The service gives its state out, and refuses to take it back: the log must stay until that is known."""
    project = services.project("node/notes.js")
    (project / "node_modules").symlink_to(node_modules())
    command, options = ("node", "notes.js"), ("--snapshot", "http", "--snapshot-entries", "50")
    notes = services.start(command, *options, project=project)
    truth = [{"number": number, "text": "x" * 1000} for number in range(NOTES)]
    with PersistentClient(notes.urls()) as client:
        for note in truth:
            assert client.write("/notes", note).status == 201
    kill_in_turn(notes, lambda: states(notes, "/notes") == [truth] * 3)
    notes.kill_everything()
    again = services.start(command, *options, project=project)
    assert states(again, "/notes") == [truth] * 3


@pytest.mark.slow
def test_a_write_that_outlasts_the_servers_own_timeout_is_kept_once(services: Services, tmp_path: Path) -> None:
    """As a failure it would stay in the living copies, and be left out of each replay."""
    project = services.project("node/notes.js")
    (project / "node_modules").symlink_to(node_modules())
    notes, note = services.start(("node", "notes.js"), project=project), {"archive": str(tmp_path)}
    with PersistentClient(notes.urls()) as client:
        assert client.write("/archive", note).status == 201
    notes.wait_ready(60)
    rebuild(notes)
    assert states(notes, "/notes") == [[note]] * 3


@pytest.mark.slow
def test_an_answer_without_its_body_gets_nothing_of_the_next_one(services: Services) -> None:
    """Express answers a POST that it takes for a HEAD with a length, and no body."""
    project = services.project("node/notes.js")
    (project / "node_modules").symlink_to(node_modules())
    notes = services.start(("node", "notes.js"), "--pipeline", "8", "--call-seconds", "2", project=project)
    with PersistentClient(notes.urls()) as one, PersistentClient(notes.urls()) as other, ThreadPoolExecutor() as pool:
        short, count = pool.submit(one.write, "/notes?_method=HEAD", None), 0
        while not short.done():
            count += 1
            assert json.loads(other.write("/notes", {}).body) == {"count": count}
        assert short.result().status == 502
    notes.settled()
    assert states(notes, "/notes") == [[{}] * count] * 3


@pytest.mark.timeout(400)
def test_json_server_as_its_readme_starts_it(services: Services) -> None:
    """It forgets a write now and then that comes in while it reads its own file again, which the next write shows."""
    project = services.project()
    (project / "node_modules").symlink_to(node_modules())
    (project / "db.json").write_text(json.dumps({"posts": []}))
    server = services.start(("npx", "json-server", "--watch", "db.json", "--port", "{port}"), project=project)
    kept: list[object] = []
    for name in ("r1", "r2", "r3", "nobody"):
        if not all(write(server, f"{name} {number}", kept) for number in range(WRITES_PER_KILL)):
            break
        if name != "nobody":
            server.kill(name, "app")
            server.wait_ready(180)  # while it reads its file again, it refuses the next command of the log
    else:
        eventually(lambda: states(server, "/posts") == [kept] * 3, 30, "all copies hold all that was answered")
    assert json.loads((project / "db.json").read_text()) == {"posts": []}, "the user's own file was written to"


def write(server: Cluster, title: str, kept: list[object]) -> bool:
    """Write a post, and keep what is answered; False if it is refused since the copies differ."""
    with PersistentClient(server.urls()) as client:
        answer = client.write("/posts", {"title": title})
    if refused(answer, "POST", "/posts", "body"):
        return False
    assert answer.status == 201
    kept.append(json.loads(answer.body))
    server.settled(180)  # a copy that lags would get the next write at once, while it still saves this one
    return True
