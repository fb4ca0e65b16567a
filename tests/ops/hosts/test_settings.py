"""What may change under a host's log. Other refusals are in test_commands.py and test_serve.py."""

from pathlib import Path

import pytest
from structlog.testing import capture_logs

from outlive.config import HostConfig, HttpConfig, RunConfig
from outlive.errors import IdentityRefused, Misuse
from outlive.ops.hosts import seat
from outlive.ops.hosts.settings import lay_out, name_of, record, refuse_wrong
from outlive.storage.identity import MARKER_NAME


def start(
    home: Path, command: str, files: str = "", *, keep_log: str = "", contract: bool = True, key_scope: str = "Cookie"
) -> str:
    """Return the name by which `keep_log` accepts what is served."""
    (home / "host" / "data").mkdir(parents=True, exist_ok=True)
    host, data_dir = HostConfig(keep_log=keep_log), str(home / "host")
    run = RunConfig(
        command=[command],
        files=files,
        data_dir=data_dir,
        host=host,
        http=HttpConfig(key_scope=[key_scope]),
        state="contract" if contract and not files else "volatile",
    )
    _, served = lay_out(run, seat.Seat("bank", "token", "bank-1", replica=4))
    record(served, home / "host" / "data")
    (home / "host" / "data" / MARKER_NAME).touch()
    return name_of(served.rules)


def as_told(home: Path, command: str) -> str:
    """Start a changed service as its refusal says; return the setting."""
    with pytest.raises(IdentityRefused) as refusal:
        start(home, command)
    keep_log = refusal.value.hint.partition("OUTLIVE_HOST_KEEP_LOG=")[2]
    start(home, command, keep_log=keep_log)
    return keep_log


def test_a_setting_that_is_left_behind_lets_no_later_version_in(home: Path) -> None:
    start(home, "one")
    keep_log = as_told(home, "two")
    with pytest.raises(IdentityRefused, match="could vanish"):
        start(home, "three", keep_log=keep_log)


@pytest.mark.parametrize("files", ["", "data"])
def test_a_hidden_change_is_named_where_requests_are_replayed(home: Path, files: str) -> None:
    for name in ("data", ".next"):
        Path(name).mkdir(exist_ok=True)
    with capture_logs() as said:
        for code in ("old", "new", "new"):
            Path(".next/app.js").write_text(code)
            start(home, "one", files)
    assert [line["why"].partition(",")[0] for line in said] == ([] if files else [".next/app.js changed"])


def test_by_files_the_command_may_change_and_the_directory_may_not(home: Path) -> None:
    Path("data/sql").mkdir(parents=True)
    start(home, "one", "data/sql")
    start(home, "two", "data/sql")
    with pytest.raises(IdentityRefused, match="the files of data/sql, not of data"):
        start(home, "two", "data")
    accepted = start(home / "elsewhere", "two")
    with pytest.raises(IdentityRefused, match="the other way"):
        start(home, "two", keep_log=accepted)


def test_a_new_version_does_not_run_in_the_old_ones_place(home: Path) -> None:
    start(home, "one")
    (place := home / "host" / "place").mkdir()
    start(home, "one")
    assert place.exists()
    as_told(home, "two")
    assert not place.exists()


@pytest.mark.parametrize("has_written", [False, True])
def test_a_service_that_wrote_in_its_old_place_is_rebuilt_whole(home: Path, has_written: bool) -> None:
    start(home, "one")
    for name in ("place", "app"):
        (home / "host" / name).mkdir()
    if has_written:
        (home / "host" / "place" / "upload").touch()
    as_told(home, "two")
    assert (home / "host" / "app").exists() != has_written
    assert (home / "host" / "state-1" / "app").exists() == has_written


@pytest.mark.parametrize(("contract", "why"), [(True, "gets every write again"), (False, "did not keep its own state")])
def test_a_service_does_not_leave_or_enter_the_contract_by_accident(home: Path, contract: bool, why: str) -> None:
    start(home, "one", contract=contract)
    with pytest.raises(IdentityRefused, match=why) as refusal:
        start(home, "one", contract=not contract)
    start(home, "one", contract=not contract, keep_log=refusal.value.hint.partition("OUTLIVE_HOST_KEEP_LOG=")[2])


@pytest.mark.parametrize("files", ["", "data"])
def test_retries_do_not_become_new_requests_by_accident(home: Path, files: str) -> None:
    Path("data").mkdir(exist_ok=True)
    start(home, "one", files)
    (place := home / "host" / "place").mkdir()
    start(home, "one", files, key_scope="cookie")
    with pytest.raises(IdentityRefused, match="a retry of an earlier request is executed again") as refusal:
        start(home, "one", files, key_scope="X-User")
    start(home, "one", files, key_scope="X-User", keep_log=refusal.value.hint.partition("OUTLIVE_HOST_KEEP_LOG=")[2])
    assert place.exists(), "it is the same service"


def test_by_requests_a_service_does_not_run_in_a_writable_root(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """What it has written there would meet the replay."""
    monkeypatch.chdir("/")
    host = HostConfig(cluster="bank", name="one", hosts=["one"], insecure=True, version="1")
    with pytest.raises(Misuse, match="would run in / itself"):
        refuse_wrong(RunConfig(command=["true"], data_dir=str(home / "host"), host=host))
