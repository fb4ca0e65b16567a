"""What settings become: founders, drivers, and who may be met in the clear."""

import asyncio
import io
from pathlib import Path
from typing import Any, Literal

import msgspec
import pytest
from tests.replica.parts import TinyService, no_room

from outlive import limits
from outlive.config import AppConfig, RouteConfig, SidecarConfig, SnapshotConfig, TlsConfig
from outlive.errors import Misuse, StorageBroken
from outlive.ops import compose, tls
from outlive.replica.answers import AnswerDigest
from outlive.replica.apply import Mark
from outlive.replica.directory_driver import DirectoryDriver
from outlive.replica.drivers import CommandDriver, HttpDriver
from outlive.types import Outcome, ReplicaId, founding

PEERS = {"1": "127.0.0.1:7101", "2": "127.0.0.1:7102", "3": "127.0.0.1:7103"}


def config(tmp_path: Path, **changes: Any) -> SidecarConfig:
    given: dict[str, Any] = {
        "cluster": "bank",
        "replica": 1,
        "peers": PEERS,
        "data_dir": str(tmp_path / "data"),
        "client": "127.0.0.1:8001",
        "admin": "127.0.0.1:9001",
        "app": AppConfig("127.0.0.1:3001", ["app"], state_dir=str(tmp_path / "app")),
    }
    return SidecarConfig(**(given | changes))


def test_all_peers_found_a_cluster_unless_some_are_named(tmp_path: Path) -> None:
    addresses = {ReplicaId(int(number)): address for number, address in PEERS.items()}
    assert compose.founders(config(tmp_path)) == founding(addresses)
    two = founding({number: addresses[number] for number in (ReplicaId(1), ReplicaId(2))})
    assert compose.founders(config(tmp_path, founders=[1, 2])) == two


@pytest.mark.parametrize("founders", [[1, 2], []])
def test_who_is_no_founder_joins(tmp_path: Path, founders: list[int]) -> None:
    assert compose.founders(config(tmp_path, replica=3, founders=founders)) == founding({})


@pytest.mark.parametrize(("path", "is_over"), [("/snapshot", True), ("/export", False)])
def test_another_export_gets_another_grace_period(tmp_path: Path, path: str, is_over: bool) -> None:
    (tmp_path / "data").mkdir()
    for get, commands in (("/snapshot", 0), (path, 10)):
        saving = compose.saving(config(tmp_path, snapshot=SnapshotConfig("http", get, grace=10)))
        assert saving is not None
        assert saving.grace is not None
        saving.grace.advance(Mark(commands, 0), is_ready=True)
        lasts = saving.grace.lasts()
    assert lasts is not is_over


def test_the_driver_follows_the_state(tmp_path: Path) -> None:
    assert compose.driver(config(tmp_path)) is None
    assert isinstance(compose.driver(config(tmp_path, state="directory")), DirectoryDriver)
    assert isinstance(compose.driver(config(tmp_path, snapshot=SnapshotConfig(driver="http"))), HttpDriver)
    hooks = SnapshotConfig(driver="command", capture=["cat", "state"], restore=["tee", "state"])
    assert isinstance(compose.driver(config(tmp_path, snapshot=hooks)), CommandDriver)


@pytest.mark.parametrize(
    ("client", "url"),
    [
        ("127.0.0.1:8001", "http://127.0.0.1:8001"),
        ("0.0.0.0:80", "http://127.0.0.1:80"),
        ("[::]:80", "http://[::1]:80"),
        ("10.0.0.7:80", "http://10.0.0.7:80"),
    ],
)
def test_a_service_is_told_where_its_own_front_is(tmp_path: Path, client: str, url: str) -> None:
    assert compose.agreed_environment(config(tmp_path, client=client))["OUTLIVE_FRONT"] == url


async def test_what_was_learnt_of_a_services_connections_is_remembered(tmp_path: Path) -> None:
    made, closes = config(tmp_path), []
    for _ in range(2):
        order, mesh = compose.ordering(made, None, on_broken=lambda error: None)
        copy = compose.copy(made, order, mesh, compose.shares(made, 1 << 20), lambda seconds: None)
        closes.append(copy.lane.single_use)
        copy.recovery.failures.on_single_use()
        copy.majority.close()
        await order.close()
    assert closes == [False, True]


async def test_no_log_begins_without_a_record_of_answers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The next start would take the record for lost."""
    monkeypatch.setattr("outlive.replica.kept_ledger.replace_file", no_room)
    made = config(tmp_path)
    order, mesh = compose.ordering(made, None, on_broken=lambda error: None)
    with pytest.raises(StorageBroken, match="can't be written"):
        compose.copy(made, order, mesh, compose.shares(made, 1 << 20), lambda seconds: None)
    await order.close()


async def test_only_a_service_with_files_in_its_directory_can_be_emptied(tmp_path: Path) -> None:
    made = config(tmp_path, state="contract")
    order, mesh = compose.ordering(made, None, on_broken=lambda error: None)
    copy = compose.copy(made, order, mesh, compose.shares(made, 1 << 20), lambda seconds: None)
    (tmp_path / "app").mkdir()
    while_empty = copy.recovery.starter.can_be_emptied()
    (tmp_path / "app" / "notes.db").touch()
    with_files = copy.recovery.starter.can_be_emptied()
    copy.majority.close()
    await order.close()
    assert (while_empty, with_files) == (False, True)


@pytest.mark.parametrize(("answers", "may_leave"), [("majority", 0), ("first", 1)])
async def test_answers_are_compared_as_the_operator_says(
    tmp_path: Path, answers: Literal["majority", "first"], may_leave: int
) -> None:
    made = config(tmp_path, answers=answers, ignored_fields=["X-Id"])
    order, mesh = compose.ordering(made, None, on_broken=lambda error: None)
    copy = compose.copy(made, order, mesh, compose.shares(made, 1 << 20), lambda seconds: None)
    one, dated, other = (
        copy.majority.digest_of(Outcome(200, head, b"")) for head in (b"X-Id: 1\r\n", b"Date: 1\r\n", b"X-No: 1\r\n")
    )
    assert one == dated != other
    copy.majority.agreement.record(1, one, more=False)
    assert (copy.majority.agreement.may_leave, copy.majority.agreement.confirmed) == (may_leave, 0)
    await copy.close()
    await order.close()


async def test_copies_may_name_their_own_directory_and_nothing_else_of_theirs(tmp_path: Path) -> None:
    """And a client that names one must not make equal answers differ."""
    digests = []
    for number in (1, 2):
        home = tmp_path / f"r{number}"
        own = msgspec.structs.replace(config(tmp_path).app, place=str(home / "place"))
        matched = compose.copy_paths(config(tmp_path, replica=number, app=own))
        texts = (f"here: {home}/place/x", f"there: {tmp_path}/r1/place", f"on port 300{number}")
        digests.append([AnswerDigest(copy_paths=matched)(Outcome(200, b"", text.encode())) for text in texts])
    assert [one == other for one, other in zip(*digests, strict=True)] == [True, True, False]


def test_digits_after_the_directory_of_a_copy_count_towards_the_stored_bytes(tmp_path: Path) -> None:
    own = msgspec.structs.replace(config(tmp_path).app, place=str(tmp_path / "r1" / "place"))
    digest = AnswerDigest(copy_paths=compose.copy_paths(config(tmp_path, replica=1, app=own)))
    assert digest.shared_bytes(Outcome(200, b"", bytes(tmp_path / "r") + b"1" * 100_000)) >= 100_000


@pytest.mark.parametrize("place", ["place", "r1/place", "/app"])
def test_a_short_or_relative_place_cuts_no_ordinary_text_out_of_answers(tmp_path: Path, place: str) -> None:
    own = msgspec.structs.replace(config(tmp_path).app, place=place, state_dir="state")
    settings = config(tmp_path, replica=1, app=own)
    assert (matched := compose.copy_paths(settings))
    assert not matched.search(b"user1 pays 1.50 on 1/2")
    assert compose.agreed_environment(settings)["OUTLIVE_STATE_DIR"] == str(Path.cwd() / "state")


def test_file_descriptors_are_shared_out_among_what_the_routes_need(tmp_path: Path) -> None:
    plain, passing = config(tmp_path), config(tmp_path, routes=[RouteConfig("/ws", "pass")])
    assert compose.shares(plain, 1 << 20)[:2] == (4096, limits.CONNECTIONS_REFUSED_MAX)
    assert compose.shares(plain, limits.RESERVED_DESCRIPTORS + 16)[:2] == (8, 8)
    assert compose.shares(passing, 1 << 20)[2:] == (limits.PASS_CONNECTIONS_MAX, limits.TUNNELS_MAX)
    assert compose.shares(passing, limits.RESERVED_DESCRIPTORS + 16) == (4, 4, 4, 4)
    assert compose.shares(passing, 0) == (1, 1, 1, 1)


def test_an_admin_listener_on_the_network_needs_certificates_or_a_word(tmp_path: Path) -> None:
    assert compose.admin_context(config(tmp_path), None) is None
    with pytest.raises(Misuse, match=r"in the clear - 10\.0\.0\.1:9001"):
        compose.admin_context(config(tmp_path, admin="10.0.0.1:9001"), None)
    assert compose.admin_context(config(tmp_path, admin="10.0.0.1:9001", insecure=True), None) is None


def test_certificates_secure_the_admin_listener(tmp_path: Path) -> None:
    tls.init(tmp_path / "tls", "bank", [ReplicaId(1)])
    shown = TlsConfig(*(str(tmp_path / "tls" / name) for name in ("ca.pem", "r1.pem", "r1.key")))
    made = config(tmp_path, admin="10.0.0.1:9001", tls=shown)
    certificates = compose.credentials(made)
    assert certificates is not None
    assert compose.admin_context(made, certificates) is certificates.server
    assert compose.credentials(config(tmp_path)) is None


def test_hooks_find_the_port_in_their_words_and_variables(tmp_path: Path) -> None:
    app = AppConfig("127.0.0.1:3001", ["app"], env={"LISTEN": ":{port}"})
    hooks = SnapshotConfig(driver="command", capture=["sh", "-c", "echo {port} $LISTEN"], restore=["true"])
    driver, state = compose.driver(config(tmp_path, app=app, snapshot=hooks)), io.BytesIO()
    assert driver is not None
    driver.capture(state)
    assert state.getvalue() == b"3001 :3001\n"


@pytest.mark.parametrize(("state", "count"), [("volatile", 1), ("contract", 0)])
async def test_a_contract_service_is_sent_no_sample_reads(tmp_path: Path, state: str, count: int) -> None:
    service = TinyService()
    await service.start()
    samples = compose.samples(config(tmp_path, state=state, app=AppConfig(service.address, ["app"])))
    samples.hear([b"GET / HTTP/1.1\r\nHost: service\r\n"])
    taken = await asyncio.to_thread(samples.take, 1)
    await service.stop()
    assert (len(taken), len(service.got)) == (count, 2 * count)


@pytest.mark.parametrize(
    ("path", "field", "is_sent"),
    [
        ("/inbox", "Accept: */*", False),
        ("/x/inbox", "SCRIPT_NAME: /x", False),
        ("/mark", "X-HTTP-Method-Override: HEAD", False),
        ("/x/stock", "X-Script-Name: /x", True),
    ],
)
async def test_no_sample_read_reaches_an_ordered_route(tmp_path: Path, path: str, field: str, is_sent: bool) -> None:
    service = TinyService()
    await service.start()
    routes = [RouteConfig("/inbox", "ordered"), RouteConfig("/mark", "ordered", ["HEAD"])]
    samples = compose.samples(config(tmp_path, routes=routes, app=AppConfig(service.address, ["app"])))
    samples.hear([f"GET {path} HTTP/1.1\r\nHost: service\r\n{field}\r\n".encode()])
    await asyncio.to_thread(samples.take, 1)
    await service.stop()
    assert bool(service.got) == is_sent
