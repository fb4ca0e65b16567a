"""`outlive members` on a real run while clients write: who comes, who goes, and who must not."""

import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import msgspec
import psutil
import pytest
from tests.apps.service import COMMANDS
from tests.cases import gate_runs
from tests.e2e.harness import Client, PersistentClient
from tests.ops.conftest import Outlive
from tests.ops.running import Rows, Running, all_in

COUNTER = COMMANDS["counter-python"]


class Writer:
    """Adds one to the counter, again and again; `written` counts the answers."""

    def __init__(self, urls: list[str]) -> None:
        self.written = 0
        self.done = threading.Event()
        self._client = PersistentClient(urls)
        self._thread = threading.Thread(target=self._write)
        self._thread.start()

    def _write(self) -> None:
        while not self.done.is_set():
            answer = self._client.write("/integer", {"op": "INC", "value": 1})
            assert answer.status == 201, answer
            self.written += 1

    def stop(self) -> int:
        self.done.set()
        self._thread.join()
        self._client.close()
        return self.written


@contextmanager
def writing(urls: list[str]) -> Iterator[Writer]:
    writer = Writer(urls)
    try:
        yield writer
    finally:
        writer.stop()


def agreed(rows: Rows) -> bool:
    """Whether all copies are ready and have applied the same."""
    return all_in("ready")(rows) and len({(row["applied"], row["digest"]) for row in rows.values()}) == 1


def value_at(url: str) -> int:
    with Client(url) as client:
        return client.ask("GET", "/integer").value


def roles(outlive: Outlive, run: Running) -> dict[str, str]:
    done = outlive("members", "list", "-o", "json", "--data-dir", str(run.directory.path))
    assert done.code == 0, done
    return {member["name"]: member["role"] for member in msgspec.json.decode(done.out)["members"]}


@pytest.mark.slow
@pytest.mark.parametrize("consensus", gate_runs("raft", of=("paxos", "raft")))  # for Paxos, see tests/kubernetes
def test_replicas_come_and_go_under_load_and_a_new_start_knows_them(
    start: Callable[..., Running], outlive: Outlive, consensus: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("outlive.ops.members_commands.PROGRESS_SECONDS", 0)
    run = start("--replicas", "3", "--consensus", consensus, command=COUNTER)
    before = run.wait(all_in("ready"))
    where = ("--data-dir", str(run.directory.path))
    family = [psutil.Process(before["r1"][key]) for key in ("app_pid", "sidecar_pid")]
    front = run.directory.living().url
    with writing([before["r3"]["client_url"], front]) as writer:
        assert roles(outlive, run) == dict.fromkeys(("r1", "r2", "r3"), "voter")
        added = outlive("members", "add", *where)
        assert (added.code, added.out) == (0, "r4\n")
        assert added.err.startswith("waiting: r4 takes no clients yet")
        assert roles(outlive, run)["r4"] == "voter"
        assert run.wait(lambda _: True)["r4"]["state"] == "ready"

        removed = outlive("members", "remove", "r1", *where)
        assert removed == (0, "", "r1 removed; left are r2, r3, r4\n")
        assert psutil.wait_procs(family, 10)[1] == [], "its processes end"
        assert (run.directory.replica("r1") / "data").is_dir(), "its directory stays"
        assert "dismissed" in outlive("logs", "r1", *where).out

        replaced = outlive("members", "replace", "r2", *where)
        assert (replaced.code, replaced.out) == (0, "r5\n")
        assert roles(outlive, run) == dict.fromkeys(("r3", "r4", "r5"), "voter")
        enough = writer.written + 20
        run.wait(lambda _: writer.written > enough)
    after = run.wait(agreed)
    assert after.keys() == {"r3", "r4", "r5"}
    assert [value_at(row["app_url"]) for row in after.values()] == [writer.written] * 3
    unknown = outlive("members", "remove", "r1", *where)
    assert (unknown.code, unknown.out) == (2, "")
    assert "no replica r1" in unknown.err

    run.process.send_signal(signal.SIGTERM)
    assert run.process.wait(20) == 0
    again = start("--replicas", "3", "--consensus", consensus, command=COUNTER)
    rows = again.wait(agreed)
    assert rows.keys() == {"r3", "r4", "r5"}
    assert value_at(again.directory.living().url) == writer.written
    assert roles(outlive, again) == dict.fromkeys(("r3", "r4", "r5"), "voter")


@pytest.mark.slow
def test_a_removal_that_would_lose_the_quorum_is_refused(start: Callable[..., Running], outlive: Outlive) -> None:
    run = start("--replicas", "3")
    before = run.wait(lambda rows: all_in("ready")(rows) and leaders(rows))
    (paused,) = leaders(before)
    run.ask(f"/replicas/{paused}/pause", "POST")
    rows = run.wait(lambda rows: leaders(rows) and leaders(rows) != [paused])
    (other,) = rows.keys() - {paused, *leaders(rows)}
    where = ("--data-dir", str(run.directory.path))
    refused = outlive("members", "remove", other, *where)
    assert (refused.code, refused.out) == (2, "")
    assert f"without replica {other[1]} the quorum would be lost: nothing is heard of {paused[1]}" in refused.err
    assert refused.err.count("\n") == 1
    of_leader = outlive("members", "remove", "leader", *where).err  # on a busy machine the lead may have moved again
    assert any(f"without replica {name[1]} the quorum" in of_leader for name in rows.keys() - {paused})
    assert run.rows()[other]["sidecar_pid"] == before[other]["sidecar_pid"]
    run.ask(f"/replicas/{paused}/resume", "POST")
    run.wait(all_in("ready"))
    assert roles(outlive, run) == dict.fromkeys(("r1", "r2", "r3"), "voter")


@pytest.mark.slow
def test_copies_whose_service_does_not_start_are_not_counted_on(
    start: Callable[..., Running], outlive: Outlive, tmp_path_factory: pytest.TempPathFactory
) -> None:
    broken = tmp_path_factory.mktemp("outside") / "broken"  # of the project, each service sees only a copy
    run = start("--replicas", "3", command=("sh", "-c", f'[ ! -e {broken} ] && exec "$@"', "-", *COUNTER))
    before = run.wait(lambda rows: all_in("ready")(rows) and leaders(rows))
    where = ("--data-dir", str(run.directory.path))
    broken.touch()
    psutil.Process(before["r3"]["app_pid"]).kill()
    run.wait(lambda rows: rows["r3"]["state"] == "down")
    refused = outlive("members", "remove", "r1", *where)
    assert refused.code == 2
    assert "without r1 too few copies could answer: the service of r3 is not ready" in refused.err

    assert outlive("members", "add", "--no-wait", *where).out == "r4\n"
    run.wait(lambda rows: rows.get("r4", {}).get("role"))
    assert roles(outlive, run)["r4"] == "learner"
    with ThreadPoolExecutor() as threads:
        replaced = threads.submit(outlive, "members", "replace", "r4", *where)
        run.wait(lambda rows: "r5" in rows or replaced.done())
        broken.unlink()
        assert replaced.result().code == 0
    assert roles(outlive, run) == dict.fromkeys(("r1", "r2", "r3", "r5"), "voter")


def leaders(rows: Rows) -> list[str]:
    return [name for name, row in rows.items() if row["role"] == "leader" and row["state"] != "paused"]
