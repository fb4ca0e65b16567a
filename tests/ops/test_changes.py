"""Members of a run that come and go, over real replicas and their admin listeners in one event loop."""

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from prometheus_client import CollectorRegistry
from tests.ops.test_admin import STATUS
from tests.ordering.cluster import Cluster, Host, free_addresses, on_disk, until

from outlive import limits
from outlive.config import AppConfig, SidecarConfig
from outlive.errors import Misuse, NetworkRefused
from outlive.intercept.connection import Respond
from outlive.intercept.server import HttpServer
from outlive.ops.admin import Admin
from outlive.ops.changes import Changes, names
from outlive.ops.members import JSON, Members
from outlive.protocols.problems import problem
from outlive.protocols.requests import Request
from outlive.types import Outcome, ReplicaId

ONE, TWO, THREE, FOUR = (ReplicaId(number) for number in (1, 2, 3, 4))


class InProcess:
    """A run whose replicas live in this process, each with its admin listener; `record` is what is on disk."""

    def __init__(self, directory: Path) -> None:
        self.cluster = Cluster(directory, on_disk)
        self.configs = {f"r{number}": self.config(number) for number in self.cluster.addresses}
        self.record = list(self.configs)
        self.admins: dict[str, HttpServer] = {}
        self.starting: set[asyncio.Task[None]] = set()
        self.ending: list[asyncio.Task[None]] = []
        self.said: list[str] = []

    def config(self, number: int) -> SidecarConfig:
        client, admin, app = free_addresses(3)
        peers = {str(replica): address for replica, address in self.cluster.addresses.items()}
        return SidecarConfig(
            cluster="bank",
            replica=number,
            peers=peers,
            data_dir=str(self.cluster.directory_of(ReplicaId(number))),
            client=client,
            admin=admin,
            app=AppConfig(app, ["app"]),
        )

    async def start(self, name: str) -> None:
        me = ReplicaId(int(name[1:]))
        await self.cluster.start(me)
        members = Members(self.cluster.hosts[me].ordering)
        self.admins[name] = HttpServer(Admin(lambda: STATUS, members, lambda *_: None, CollectorRegistry()))
        await self.admins[name].listen(self.configs[name].admin)
        self.ending.append(asyncio.create_task(self.end_with(name, self.cluster.hosts[me])))

    async def end_with(self, name: str, host: Host) -> None:
        """Answer no more once a real process would have ended."""
        while not host.broken:
            await asyncio.sleep(0.01)
        self.admins[name].close()

    async def stop(self, name: str) -> None:
        self.admins[name].close()
        await self.cluster.stop(ReplicaId(int(name[1:])))

    def expect(self, number: int) -> SidecarConfig:
        self.said.append(f"expect r{number}")
        self.record.append(f"r{number}")
        (self.cluster.addresses[ReplicaId(number)],) = free_addresses(1)
        return self.config(number)

    def welcome(self, config: SidecarConfig) -> None:
        name = f"r{config.replica}"
        self.said.append(f"welcome {name}")
        if name not in self.configs:
            self.configs[name] = config
            self.starting.add(asyncio.create_task(self.start(name)))

    def dismiss(self, name: str) -> None:
        self.said.append(f"dismiss {name}")
        self.record.remove(name)
        self.configs.pop(name, None)

    def voters(self) -> set[tuple[ReplicaId, ...]]:
        return {host.ordering.membership.voters for host in self.cluster.hosts.values() if not host.broken}

    async def close(self) -> None:
        await asyncio.gather(*self.starting)
        for task in self.ending:
            task.cancel()
        await asyncio.gather(*self.ending, return_exceptions=True)
        for admin in self.admins.values():
            admin.close()
        await self.cluster.stop()


@pytest.fixture
async def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[InProcess]:
    monkeypatch.setattr(limits, "TICK_SECONDS", 0.03)
    monkeypatch.setattr(limits, "CHANGE_SECONDS_MAX", 1)
    run = InProcess(tmp_path)
    for name in tuple(run.configs):
        await run.start(name)
    await run.cluster.leader()
    yield run
    await run.close()


async def test_a_newcomer_is_on_record_before_the_cluster_hears_of_it_and_then_votes(run: InProcess) -> None:
    answer = await Changes(run).add()
    assert (answer["name"], names(answer)) == ("r4", ["r1", "r2", "r3", "r4"])
    assert run.said == ["expect r4", "welcome r4"]
    await until(lambda: run.voters() == {(ONE, TWO, THREE, FOUR)})

    await run.cluster.leader()
    answer = await Changes(run).remove("r4")
    assert (answer["name"], names(answer)) == ("r4", ["r1", "r2", "r3"])
    assert run.said == ["expect r4", "welcome r4", "dismiss r4"]
    answer = await Changes(run).add()
    assert answer["name"] == "r5", "an id is not given again"
    assert run.record == ["r1", "r2", "r3", "r5"]


async def test_a_leader_hands_over_before_it_leaves(run: InProcess) -> None:
    await Changes(run).add()
    await until(lambda: run.voters() == {(ONE, TWO, THREE, FOUR)})
    leader = await run.cluster.leader()
    await Changes(run).remove(f"r{leader.me}")
    assert run.said[-1] == f"dismiss r{leader.me}"
    await until(lambda: leader.broken)
    await until(lambda: run.voters() == {tuple(sorted({ONE, TWO, THREE, FOUR} - {leader.me}))})


async def test_a_refusal_says_why_and_leaves_no_trace(run: InProcess) -> None:
    gone = f"r{(await run.cluster.leader()).me}"
    await run.stop(gone)
    leader = await run.cluster.leader()
    (other,) = run.cluster.hosts.keys() - {leader.me}
    why = f"without replica {other} the quorum would be lost: nothing is heard of {gone[1]}"
    with pytest.raises(Misuse, match=why):
        await Changes(run).remove(f"r{other}")
    with pytest.raises(Misuse, match="no replica r9 - known are r1, r2, r3"):
        await Changes(run).remove("r9")
    assert run.said == []
    assert run.voters() == {(ONE, TWO, THREE)}


async def test_the_last_replica_says_itself_that_it_stays(run: InProcess) -> None:
    changes = Changes(run)
    for name in ("r1", "r2"):
        await changes.remove(name)
    with pytest.raises(Misuse, match="replica 3 is the last voter"):
        await changes.remove("r3")
    assert run.record == ["r3"]


async def test_a_newcomer_that_knows_no_members_is_not_believed(run: InProcess) -> None:
    """It lists nobody until it has caught up. That once had the only replica with data taken off the record."""
    changes = Changes(run)
    for name in ("r1", "r2"):
        await changes.remove(name)
    await pretend(run, "r4", {"version": 0, "last_id": 0, "leader": "r3", "members": []})
    with pytest.raises(Misuse, match="replica 3 is the last voter"):
        await changes.remove("r3")
    await run.stop("r3")
    with pytest.raises(NetworkRefused, match="no replica answers"):
        await changes.add()
    assert run.record == ["r3"]


async def test_a_replica_that_has_never_heard_of_the_leaver_is_not_believed(run: InProcess) -> None:
    changes = Changes(run)
    outdated = await changes.members() | {"leader": None}
    await changes.add()
    await until(lambda: run.voters() == {(ONE, TWO, THREE, FOUR)})
    for name in ("r1", "r2", "r3", "r4"):
        await run.stop(name)
    await pretend(run, "r1", outdated)
    with pytest.raises(NetworkRefused):
        await changes.remove("r4")
    assert "r4" in run.record


async def test_a_newcomer_that_was_never_added_is_removed_on_the_leaders_word(run: InProcess) -> None:
    run.configs["r4"] = run.expect(4)
    await Changes(run).remove("r4")
    assert run.record == ["r1", "r2", "r3"]


async def pretend(run: InProcess, name: str, members: dict[str, Any]) -> None:
    """Have a replica that does not run tell these members."""

    class Telling:
        def handle(self, request: Request, respond: Respond) -> None:
            respond(Outcome(200, JSON, json.dumps(members).encode()), b"", False)

    run.configs[name], run.admins[name] = run.config(int(name[1:])), HttpServer(Telling())
    await run.admins[name].listen(run.configs[name].admin)


async def test_a_second_newcomer_waits_until_the_first_votes(run: InProcess) -> None:
    (address,) = free_addresses(1)
    assert await run.cluster.hosts[ONE].change(FOUR, address) == "", "by hand, and nobody starts it"
    with pytest.raises(Misuse, match="replica 4 is still catching up"):
        await Changes(run).add()
    assert run.said == ["expect r5", "dismiss r5"]
    assert run.record == ["r1", "r2", "r3"]


async def test_a_replica_that_is_down_is_passed_over(run: InProcess) -> None:
    changes = Changes(run)
    await run.stop("r1")
    assert names(await changes.members()) == ["r1", "r2", "r3"]
    assert (await changes.remove("r1"))["version"] == 1
    await run.stop("r2")
    await run.stop("r3")
    with pytest.raises(NetworkRefused, match="no replica answers"):
        await changes.members()


async def test_no_refusal_counts_after_an_attempt_that_was_not_answered(
    run: InProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another replica knows of a change under way, which may be this one."""
    monkeypatch.setattr(limits, "CHANGE_SECONDS_MAX", 0.2)
    leader = f"r{(await run.cluster.leader()).me}"
    for name in [name for name in run.configs if name != leader]:
        await run.stop(name)
        run.admins[name] = HttpServer(Refusing())
        await run.admins[name].listen(run.configs[name].admin)
    with pytest.raises(NetworkRefused):
        await Changes(run).add()
    assert run.said == ["expect r4", "welcome r4"]


async def test_a_leader_whose_admin_listener_is_silent_is_passed_over(run: InProcess) -> None:
    leader = f"r{(await run.cluster.leader()).me}"
    run.admins[leader].close()
    run.admins[leader] = HttpServer(Silent())
    await run.admins[leader].listen(run.configs[leader].admin)
    assert (await Changes(run).add())["name"] == "r4"


async def test_without_a_majority_nothing_is_begun_and_the_way_out_is_named(run: InProcess) -> None:
    for name in ("r1", "r2"):
        await run.stop(name)
        run.admins[name] = HttpServer(Silent())
        await run.admins[name].listen(run.configs[name].admin)
    await until(lambda: run.cluster.hosts[THREE].ordering.status().leader is None)
    with pytest.raises(Misuse, match=r"no leader is known .*`outlive members rescue`"):
        await Changes(run).add()
    assert run.said == ["expect r4", "dismiss r4"]


class Silent:
    """An admin listener that never answers."""

    def handle(self, request: Request, respond: Respond) -> None:
        pass


class Refusing:
    """An admin listener whose replica waits for a change to be made."""

    def handle(self, request: Request, respond: Respond) -> None:
        respond(problem(409, "busy", "another change is under way; ask again", ""), b"", False)


async def test_who_may_have_been_added_is_started_and_taken_up_by_the_next_attempt(
    run: InProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A leader without a quorum proposes the change, and nobody can tell whether it will be chosen."""
    monkeypatch.setattr(limits, "CHANGE_SECONDS_MAX", 0.2)
    before = await run.cluster.leader()
    others = [name for name in run.configs if name != f"r{before.me}"]
    for name in others:
        await run.stop(name)
    with pytest.raises(NetworkRefused):
        await Changes(run).add()
    assert run.said == ["expect r4", "welcome r4"]
    assert "r4" in run.record
    for name in others:
        await run.start(name)
    while FOUR not in before.ordering.membership.members:
        with contextlib.suppress(Misuse):
            await Changes(run).add()
    await until(lambda: run.voters() == {(ONE, TWO, THREE, FOUR)})
    assert run.record == ["r1", "r2", "r3", "r4"]
