"""A 5xx of a service that may still be loading is not told to anybody."""

from pathlib import Path

import msgspec
import pytest
from structlog.testing import capture_logs
from tests.replica.parts import ALONE, WORLD, Echo, MemoryOrdering, batch_of, command, until
from tests.replica.three import ONE, THREE, TWO, Three, digest_of

from outlive import limits
from outlive.ops.view import doubts
from outlive.replica.answers import NOT_EXECUTED
from outlive.replica.majority import REDIRECTED, Majority, MajorityOptions, Trouble
from outlive.replica.sessions import SessionTable
from outlive.types import Outcome

LOADING = Outcome(503, b"", b"loading")


async def test_copies_that_all_load_do_not_agree_on_refusals(tmp_path: Path) -> None:
    """Clients would be told of failures that no copy can give again when it executes the log from its beginning."""
    three = Three(tmp_path, 2)
    for view in three.views.values():
        view.record(1, command(1), LOADING, digest_of(LOADING), more=False)
    assert all(
        [(trouble.at, trouble.transient) for trouble in troubles] == [(1, True)] for troubles in three.troubles.values()
    )
    for me, view in three.views.items():
        view.restart(0, 0, three.orderings[me].membership, SessionTable())
        three.answer(me, 1)
        view.record(2, command(2), LOADING, digest_of(LOADING), more=False)
    await until(lambda: all(view.agreement.confirmed == 2 for view in three.views.values()))


async def test_a_command_that_is_left_out_does_not_show_that_the_service_has_loaded(tmp_path: Path) -> None:
    three, failed = Three(tmp_path, 2), Outcome(500, b"", b"")
    three.answer(ONE, 1)
    for me in (TWO, THREE):
        three.views[me].record(1, command(1), failed, digest_of(failed), more=False)
    view = three.views[ONE]
    await until(lambda: three.troubles[ONE])
    view.restart(0, 0, three.orderings[ONE].membership, SessionTable())
    view.record(1, command(1), failed, view.agreement.failure_if_left_out(1), more=False)
    view.record(2, command(2), LOADING, digest_of(LOADING), more=False)
    assert three.troubles[ONE][-1].why == "503 soon after the start"


async def test_a_service_that_refuses_for_long_is_believed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "WARM_UP_SECONDS", 0.0)
    three = Three(tmp_path, 1)
    for view in three.views.values():
        view.record(1, command(1), LOADING, digest_of(LOADING), more=False)
    await until(lambda: all(view.agreement.confirmed == 1 for view in three.views.values()))


@pytest.mark.parametrize("has_ready_path", [False, True])
async def test_refusals_after_a_power_cut_are_believed_only_if_they_last(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_ready_path: bool
) -> None:
    """What was answered last may be forgotten by all, and services that load would agree to refuse it."""
    monkeypatch.setattr(limits, "WARM_UP_SECONDS", 0.0)
    ordering = MemoryOrdering()
    ordering.deliver(batch_of(command(1)))
    channel = Echo(ordering)
    majority = Majority(
        ONE,
        ordering,
        channel,
        tmp_path,
        WORLD.now_ms,
        lambda: bytes(16),
        MajorityOptions(says_when_loaded=has_ready_path),
    )
    channel.agreement = majority.agreement
    troubles: list[Trouble] = []
    majority.on_rebuild = troubles.append
    for _ in range(2):
        majority.restart(0, 0, ALONE, SessionTable())
        majority.record(1, command(1), LOADING, majority.digest_of(LOADING), more=False)
        majority.loading.had_time = True
    assert [(trouble.at, trouble.transient) for trouble in troubles] == [(1, True)]
    await until(lambda: majority.agreement.confirmed == 1)


@pytest.mark.parametrize(("status", "rebuilds"), [(500, 1), (401, 0)])
async def test_a_failure_of_what_may_have_succeeded_before_a_power_cut_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, status: int, rebuilds: int
) -> None:
    """After a 5xx the service gets time to load first. The clock is behind, as it may be after a power cut."""
    ordering, failure = MemoryOrdering(), Outcome(status, b"", b"")
    before, since = (msgspec.structs.replace(command(name), time_ms=ms) for name, ms in ((1, 1001), (2, 999)))
    ordering.deliver(batch_of(before, since))
    channel = Echo(ordering)
    majority = Majority(ONE, ordering, channel, tmp_path, lambda: 1000, lambda: bytes(16), MajorityOptions())
    channel.agreement = majority.agreement
    troubles: list[Trouble] = []
    majority.on_rebuild = troubles.append
    majority.agreement.bound_forgotten(1)
    for _ in range(1 + rebuilds):
        assert not majority.may_be_lost
        majority.restart(0, 0, ALONE, SessionTable())
        majority.record(1, before, failure, majority.digest_of(failure), more=False)
        monkeypatch.setattr(limits, "WARM_UP_SECONDS", 0.0)
    majority.record(2, since, failure, majority.digest_of(failure), more=False)
    await until(lambda: majority.agreement.confirmed == 2)
    assert len(troubles) == rebuilds
    when = "just before the replicas went down"
    assert majority.may_be_lost == f"command 1 (POST /) has status {status} now, and may have succeeded {when}"
    assert majority.may_be_lost in doubts([{"name": "r1", "may_be_lost": majority.may_be_lost}])[0]


async def test_a_redirect_after_a_power_cut_is_named_in_the_log(tmp_path: Path) -> None:
    """It may lead to the login page, where the first answer was a success."""
    three = Three(tmp_path, 4)
    three.views[ONE].close()
    (tmp_path / "r1" / "ledger").unlink()
    del three.views[ONE]
    three.start(ONE, first_life=False).agreement.bound_forgotten(3)
    with capture_logs() as logs:
        three.answer(ONE, 1, status=302)
        three.answer(ONE, 2, status=304)
        three.views[ONE].record(3, command(3), Outcome(422, b"", b""), NOT_EXECUTED, more=False)
        three.answer(ONE, 4, status=302)
    assert [(entry["event"], entry["index"]) for entry in logs] == [(REDIRECTED, 1)]
