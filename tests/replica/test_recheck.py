"""A copy that is outvoted gets an early start first, which shows whether the snapshots are why."""

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest
from tests.replica.copies import Copy, Mesh, bodies
from tests.replica.parts import Request, http, until
from tests.storage.made import damage, made

from outlive import limits
from outlive.replica import recheck
from outlive.replica.answers import SAID_503
from outlive.replica.majority import Trouble
from outlive.replica.peers import CODEC, Answers
from outlive.replica.rebuilds import Rebuilds
from outlive.replica.recheck import Recheck
from outlive.replica.restore import LACKS_STATE, MAY_LACK_STATE
from outlive.types import Outcome, ReplicaId

LAST = 26
OUTVOTED = Trouble(LAST, "the body", blame="copy", status=200, request=b"POST /items HTTP/1.1")


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SWEEP_SECONDS", "TICK_SECONDS", "CHECKPOINT_SETTLE_SECONDS", "BACKOFF_SECONDS_MIN"):
        monkeypatch.setattr(limits, name, 0.005)
    for name in ("SNAPSHOT_TELL_SECONDS", "BACKOFF_SECONDS_MAX"):
        monkeypatch.setattr(limits, name, 0.02)


@pytest.fixture
def no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    """They double with the time since the first error, so on a busy machine five of them may outlast a test."""
    monkeypatch.setattr(Rebuilds, "_wait_longer", lambda self, now: None)


@pytest.fixture
async def copy(tmp_path: Path) -> AsyncIterator[Copy]:
    """It has run from the beginning of the log, and has snapshots at 10 and 20."""
    copy = Copy(1, tmp_path, Mesh(), depth=1)
    copy.run()
    for first in (1, 11):
        copy.deliver(*range(first, first + 10))
        await copy.has_snapshot(first + 9)
    copy.deliver(*range(21, LAST + 1))
    await copy.ready(LAST)
    yield copy
    await copy.close()


async def outvote(
    copy: Copy, differs: Callable[[int, int], bool] = lambda life, name: False, trouble: Trouble = OUTVOTED
) -> list[str]:
    """Rebuild it until it is ready; return the requests for which snapshots are blamed. Lives count from 1 here."""
    blamed: list[str] = []
    before = len(copy.process.lives)

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("POST") and differs(len(copy.process.lives) - before, int(request.body)):
            writer.write(http(b"another"))
        else:
            await copy.keeper.serve(request, writer)

    copy.keeper.answer, copy.restorer.on_state_missing = answer, blamed.append
    copy.majority.on_rebuild(trouble)
    await until(lambda: len(copy.process.lives) > before and copy.recovery.ready)
    return blamed


def warning(copy: Copy) -> str:
    assert copy.recovery.recheck is not None
    return copy.recovery.recheck.warning


async def test_an_accident_does_not_come_again_from_the_same_start(copy: Copy) -> None:
    assert await outvote(copy) == []
    assert (copy.keeper.bodies(), warning(copy), copy.majority.rulings.halting) == (bodies(1, LAST), "", None)


async def test_an_answer_that_only_a_restore_makes_agree_stops_writes(copy: Copy) -> None:
    assert await outvote(copy, lambda life, name: (life, name) == (1, LAST)) == ["POST /items"]
    await until(lambda: copy.majority.rulings.halts.snapshots_suspected)


async def test_a_copy_that_differs_from_the_newest_snapshot_too_does_not_blame_it(copy: Copy) -> None:
    assert await outvote(copy, lambda life, name: life <= 2 and name == LAST) == []
    assert not copy.majority.rulings.halts.snapshots_suspected


async def test_another_difference_after_the_early_start_stops_no_writes(copy: Copy) -> None:
    """Without the recheck that command would never have been executed again."""
    assert await outvote(copy, lambda life, name: name == 3) == []
    assert (warning(copy), copy.majority.rulings.halting) == ("command 26 (POST /items): the body", None)


@pytest.mark.parametrize("start", [10, 20])
async def test_where_the_log_lacks_the_start_that_it_had_there_is_a_warning(copy: Copy, start: int) -> None:
    copy.ordering.trim(copy.ordering.base_at(start))
    assert await outvote(copy) == []
    assert (copy.keeper.bodies(), warning(copy)) == (bodies(start + 1, LAST), "command 26 (POST /items): the body")


async def test_it_never_starts_earlier_than_it_had(copy: Copy) -> None:
    await copy.process.kill()
    await until(lambda: len(copy.process.lives) > 1 and copy.recovery.ready)
    await outvote(copy)
    assert (copy.keeper.bodies(), warning(copy)) == (bodies(21, LAST), "")


@pytest.mark.parametrize("status", [429, 500])
async def test_a_fault_of_the_moment_gets_the_quick_way_back(copy: Copy, status: int) -> None:
    await outvote(copy, trouble=OUTVOTED._replace(status=status))
    assert (copy.keeper.bodies(), warning(copy)) == (bodies(21, LAST), "")


async def test_a_refusal_of_the_first_command_may_come_of_loading(copy: Copy) -> None:
    await outvote(copy, trouble=OUTVOTED._replace(at=1, status=404, transient=True))
    assert (copy.keeper.bodies(), warning(copy)) == (bodies(21, LAST), "")


async def test_a_snapshot_that_closes_a_gap_comes_before_an_early_start(tmp_path: Path) -> None:
    copy = Copy(1, tmp_path, Mesh())
    beyond = made(copy.store, 40)
    copy.restorer.start_early(0)
    assert await copy.restorer.newest() is beyond


async def test_a_wrong_answer_of_another_kind_does_not_blame_the_snapshots(copy: Copy) -> None:
    refused = OUTVOTED._replace(status=409, transient=True)
    assert await outvote(copy, lambda life, name: (life, name) == (1, LAST), refused) == []
    assert warning(copy)


@pytest.mark.parametrize(("lives", "blamed"), [((1,), []), ((1, 3), ["POST /items"])])
async def test_a_refusal_has_to_come_back_after_the_newest_snapshot_has_agreed(
    copy: Copy, lives: tuple[int, ...], blamed: list[str]
) -> None:
    parts = copy.majority.digest_of.parts(Outcome(200, b"", b"another"))
    refused = OUTVOTED._replace(transient=True, parts=parts)
    found = await outvote(copy, lambda life, name: life in lives and name == LAST, refused)
    await until(lambda: not copy.transfer.keeps_log())
    assert (found, len(copy.process.lives), warning(copy)) == (blamed, 3 + len(lives), "")


async def test_a_later_difference_from_the_newest_snapshot_does_not_end_the_case(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The replay gets there before the recheck has seen that the first command agrees."""
    copy.deliver(LAST + 1)
    await copy.ready(LAST + 1)
    monkeypatch.setattr(limits, "SWEEP_SECONDS", 0.3)
    refused = OUTVOTED._replace(transient=True, parts=copy.majority.digest_of.parts(Outcome(200, b"", b"another")))
    wrong = ((1, LAST), (2, LAST + 1), (3, LAST))
    assert await outvote(copy, lambda life, name: (life, name) in wrong, refused) == ["POST /items"]


async def test_a_service_that_stays_down_lets_go_of_the_log(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "RECHECK_SECONDS_MAX", 0.2)
    await outvote_and_stay_down(copy)
    await until(lambda: not copy.transfer.keeps_log())
    assert not copy.recovery.ready


async def test_a_newest_snapshot_that_goes_wrong_sooner_is_blamed_too(copy: Copy) -> None:
    assert await outvote(copy, lambda life, name: (life, name) in ((1, LAST), (2, 22))) == ["POST /items"]


async def test_no_snapshot_is_blamed_for_a_service_that_took_none(copy: Copy) -> None:
    wrong = [LAST, 3]

    def differs(life: int, name: int) -> bool:
        return wrong[:1] == [name] and bool(wrong.pop(0))

    copy.keeper.refuse_put, copy.applier.due = 99, lambda before, after: False
    assert await outvote(copy, differs) == []
    assert (wrong, copy.majority.rulings.halting) == ([], None)


async def test_no_snapshot_is_blamed_if_the_early_one_is_the_only_sound_one(copy: Copy) -> None:
    copy.ordering.trim(copy.ordering.base_at(10))
    damage(copy.store.held[0].path)
    copy.applier.due = lambda before, after: False
    assert await outvote(copy, lambda life, name: (life, name) == (1, LAST)) == []
    assert copy.majority.rulings.halting is None


@pytest.mark.parametrize(("status", "blamed"), [(500, []), (503, ["POST /items"])])
async def test_a_failure_that_the_early_start_left_out_speaks_for_the_snapshot(
    tmp_path: Path, status: int, blamed: list[str]
) -> None:
    """It may have used up an id. Then the snapshot is right, and early starts would lose that. A 503 has not."""
    copy = Copy(1, tmp_path, Mesh(), depth=1)

    async def fail_at_5(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"5":
            writer.write(http(b"", status))
        else:
            await copy.keeper.serve(request, writer)

    copy.keeper.answer = fail_at_5
    copy.run()
    try:
        copy.deliver(*range(1, 11))
        await copy.has_snapshot(10)
        copy.applier.due = lambda before, after: False
        copy.deliver(*range(11, LAST + 1))
        await copy.ready(LAST)
        assert await outvote(copy, lambda life, name: name == LAST and not copy.restorer.restored_index) == blamed
        halts = copy.majority.rulings.halts
        await until(lambda: halts.in_force)
        assert (halts.omission_suspected, halts.snapshots_suspected) == (not blamed, bool(blamed))
    finally:
        await copy.close()


@pytest.mark.parametrize(
    ("status", "is_earlier_sound", "blamed"), [(200, True, ["POST /"]), (503, True, []), (200, False, [])]
)
async def test_going_back_blames_a_snapshot_only_if_the_earlier_start_has_made_the_difference(
    copy: Copy, monkeypatch: pytest.MonkeyPatch, status: int, is_earlier_sound: bool, blamed: list[str]
) -> None:
    """A 503 has passed, as its second try shows. Without an earlier snapshot, the doubted one has agreed."""
    monkeypatch.setattr(limits, "LOADING_SECONDS_MAX", 0.02)
    found: list[str] = []
    has_gone_back: list[None] = []
    copy.store.require_proofs()
    copy.ordering.trim(copy.ordering.base_at(10))
    if not is_earlier_sound:
        damage(copy.store.held[1].path)

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"24" and not has_gone_back:
            writer.write(http(b"another", status))
        else:
            await copy.keeper.serve(request, writer)

    doubt = copy.store.doubt
    monkeypatch.setattr(copy.store, "doubt", lambda snapshot: has_gone_back.append(doubt(snapshot)))
    copy.keeper.answer, copy.restorer.on_state_missing = answer, found.append
    await copy.process.kill()
    await until(lambda: has_gone_back and copy.recovery.ready)
    assert (found, bool(copy.restorer.failure)) == (blamed, bool(blamed))


@pytest.mark.parametrize(("status", "at", "blamed"), [(404, 24, ["POST /"]), (500, 24, []), (404, 21, [])])
@pytest.mark.usefixtures("no_pauses")
async def test_an_error_after_each_restore_is_held_against_the_snapshot(
    copy: Copy, status: int, at: int, blamed: list[str]
) -> None:
    """A 500 may have passed meanwhile, and so may a refusal of the first command. Without drills that stays open."""
    found: list[str] = []
    copy.applier.due = lambda before, after: False

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"%d" % at and copy.restorer.restored_index == 20:
            writer.write(http(b"", status))
        else:
            await copy.keeper.serve(request, writer)

    copy.keeper.answer, copy.restorer.on_state_missing = answer, found.append
    await copy.process.kill()
    await until(lambda: copy.restorer.failure and copy.recovery.ready)
    assert (found, copy.restorer.failure) == (blamed, (LACKS_STATE if blamed else MAY_LACK_STATE) % "POST /")
    assert copy.restorer.restored_index == (10 if at == 21 else 0), "it leaps, unless that looks like loading"


@pytest.mark.usefixtures("no_pauses")
async def test_the_log_is_kept_on_the_way_back_which_leads_straight_to_its_beginning(copy: Copy) -> None:
    """Peers would cut it after their next drill, and their snapshot would skip the command."""
    starts: list[tuple[int, bool]] = []

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"24":
            starts.append((copy.restorer.restored_index, copy.transfer.keeps_log()))
        if request.body == b"24" and copy.restorer.restored_index:
            writer.write(http(b"", 404))
        else:
            await copy.keeper.serve(request, writer)

    taken: list[object] = []
    copy.keeper.answer = answer
    copy.checkpoints.on_taken = taken.append
    await copy.process.kill()
    await until(lambda: copy.restorer.failure and copy.recovery.ready)
    assert (starts[1:], taken, copy.transfer.keeps_log()) == ([(20, True)] * 4 + [(0, True)], [], False)


@pytest.mark.parametrize(("command", "status"), [(21, 404), (24, 404), (24, 200)])
@pytest.mark.usefixtures("no_pauses")
async def test_a_later_snapshot_does_not_skip_a_disputed_command(copy: Copy, command: int, status: int) -> None:
    """A peer's may have come during a slow restore. The copy would heal by it, and lack the state for good."""
    found: list[str] = []
    copy.store.require_proofs()

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"%d" % command and copy.restorer.restored_index == 20:
            if copy.store.newest_index < LAST:
                made(copy.store, LAST, b"\n".join([b"%d" % LAST, *bodies(1, LAST)]))
            writer.write(http(b"another", status))
        else:
            await copy.keeper.serve(request, writer)

    copy.keeper.answer, copy.restorer.on_state_missing = answer, found.append
    await copy.process.kill()
    await until(lambda: copy.store.newest_index == LAST and copy.recovery.ready)
    assert (copy.restorer.restored_index < 20, found, copy.recovery.suspicion) == (True, ["POST /"], "")


@pytest.mark.usefixtures("no_pauses")
async def test_a_later_snapshot_has_its_turn_without_drills_too(copy: Copy) -> None:
    """An old answer with a date in it would stop all writes, though a sound snapshot is here."""

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"24" and copy.store.newest_index < LAST:
            made(copy.store, LAST, b"\n".join([b"%d" % LAST, *bodies(1, LAST)]))
        if request.body in (b"3", b"24"):
            writer.write(http(b"another", 200 if request.body == b"3" else 500))
        else:
            await copy.keeper.serve(request, writer)

    copy.keeper.answer = answer
    await copy.process.kill()
    await until(lambda: copy.majority.rulings.halting or (copy.recovery.ready and copy.recovery.suspicion))
    assert (copy.restorer.restored_index, copy.majority.rulings.halting) == (LAST, None)


@pytest.mark.usefixtures("no_pauses")
async def test_a_repeat_after_the_snapshot_does_not_hide_that_the_service_may_be_loading(tmp_path: Path) -> None:
    found: list[str] = []
    copy = Copy(1, tmp_path, Mesh(), depth=1)

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("POST") and copy.restorer.restored_index:
            writer.write(http(b"", 404))
        else:
            await copy.keeper.serve(request, writer)

    copy.keeper.answer, copy.restorer.on_state_missing = answer, found.append
    copy.run()
    try:
        copy.deliver(*range(1, 11), 10, 11)
        await copy.has_snapshot(10)
        await copy.ready(12)
        await copy.process.kill()
        await until(lambda: copy.restorer.failure)
        assert (found, copy.restorer.failure) == ([], MAY_LACK_STATE % "POST /")
    finally:
        await copy.close()


async def test_a_proven_snapshot_is_blamed_though_the_copy_has_given_up_on_the_way(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A service that starts slowly has had its longest pause before its fifth start."""
    monkeypatch.setattr(limits, "LOADING_SECONDS_MAX", 0.0)
    found: list[str] = []
    copy.applier.due = lambda before, after: False

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"24" and copy.restorer.restored_index == 20:
            writer.write(http(b"", 404))
        else:
            await copy.keeper.serve(request, writer)

    copy.keeper.answer, copy.restorer.on_state_missing = answer, found.append
    await copy.process.kill()
    await until(lambda: copy.restorer.failure and copy.recovery.ready)
    assert (found, bool(copy.majority.rulings.unable)) == (["POST /"], True)
    assert copy.restorer.restored_index == 0


@pytest.mark.usefixtures("no_pauses")
async def test_an_error_that_comes_without_a_snapshot_too_is_not_held_against_one(copy: Copy) -> None:
    starts: list[int] = []
    copy.applier.due = lambda before, after: False

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.body == b"24" and starts.count(0) < 2:
            starts.append(copy.restorer.restored_index)
            writer.write(http(b"", 404))
        else:
            await copy.keeper.serve(request, writer)

    copy.keeper.answer = answer
    await copy.process.kill()
    await until(lambda: starts.count(0) == 2 and copy.recovery.ready)
    assert not copy.restorer.failure


@pytest.mark.parametrize(
    ("wrong", "blamed"),
    [
        ([(24, 200)] * 3 + [(1, 404)] * 2, ["POST /"]),
        ([(24, 500)] * 5 + [(3, 500)] + [(24, 200)] * 2, ["POST /"]),
        ([(24, 404)] * 2 + [(23, 500), (22, 500), (21, 500)], []),
        ([(24, 404)] * 4 + [(21, 500)], ["POST /"]),
        ([(24, 404)] * 6, []),
        ([(24, 404)] * 5 + [(3, 200)] * 2, ["POST /"]),
    ],
    ids=[
        "the fresh service loads",
        "the older snapshot shows more",
        "the refusal has passed",
        "the last start has an accident",
        "the refusal comes from the log too",
        "the log has an old answer that can't be repeated",
    ],
)
@pytest.mark.usefixtures("no_pauses")
async def test_errors_on_the_way_back_neither_hide_lost_state_nor_pass_for_it(
    copy: Copy, wrong: list[tuple[int, int]], blamed: list[str]
) -> None:
    """Each start in turn gives one of the `wrong` answers: to that command, with that status."""
    found: list[str] = []
    left = [*wrong]
    copy.store.require_proofs()
    copy.applier.due = lambda before, after: False

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if left and request.body == b"%d" % left[0][0]:
            writer.write(http(b"another", left.pop(0)[1]))
        else:
            await copy.keeper.serve(request, writer)

    copy.keeper.answer, copy.restorer.on_state_missing = answer, found.append
    await copy.process.kill()
    await until(lambda: all(command == 3 for command, _ in left) and copy.recovery.ready)  # no snapshot leads to 3
    assert (found, copy.majority.rulings.halting) == (blamed, None)


async def test_a_service_that_is_killed_gets_its_early_start_again(copy: Copy) -> None:
    kills = []

    def is_killed_at_first(life: int, name: int) -> bool:
        if (life, name) == (1, 5):
            kills.append(asyncio.create_task(copy.process.kill()))
        return name == LAST and bodies(1, 1)[0] in copy.keeper.bodies()

    assert await outvote(copy, is_killed_at_first) == ["POST /items"]


async def test_a_restore_that_fails_does_not_use_up_the_early_start(copy: Copy) -> None:
    copy.store.log_start = lambda: 10
    copy.ordering.trim(copy.ordering.base_at(10))
    copy.deliver(*range(LAST + 1, 32))
    await copy.has_snapshot(30)
    await copy.ready(31)
    copy.keeper.refuse_put = 2
    await outvote(copy, trouble=OUTVOTED._replace(at=31))
    assert copy.keeper.bodies() == bodies(21, 31)


async def test_a_service_that_was_loading_gets_its_early_start_again(copy: Copy) -> None:
    def is_loading_at_first(life: int, name: int) -> bool:
        if (life, name) == (1, 1):
            copy.majority.on_rebuild(Trouble(1, "503 soon after the start", transient=True, status=503))
        return (life, name) == (2, LAST)

    assert await outvote(copy, is_loading_at_first) == ["POST /items"]


async def test_a_snapshot_that_would_save_time_does_not_end_the_early_start(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SNAPSHOT_LEAD_ENTRIES", 1)

    def looks_around_on_the_way(life: int, name: int) -> bool:
        copy.transfer.want(0)
        return (life, name) == (1, LAST)

    assert await outvote(copy, looks_around_on_the_way) == ["POST /items"]


async def test_peers_keep_their_logs_while_the_case_is_open(copy: Copy, tmp_path: Path) -> None:
    peer, seen = Copy(2, tmp_path / "peer", copy.mesh), []
    peer.run_transfer()
    await until(lambda: peer.transfer.live() == {copy.me: 20})

    def asks_the_peer(life: int, name: int) -> bool:
        copy.transfer.announce()
        seen.append(peer.transfer.is_log_wanted())
        return False

    await outvote(copy, asks_the_peer)
    assert seen[-1]
    await until(lambda: not peer.transfer.is_log_wanted())
    await peer.close()


async def test_peers_keep_their_logs_for_a_while_after_its_sidecar_has_ended(
    copy: Copy, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "PEER_AWAY_SECONDS", 0.05)
    peer = Copy(2, tmp_path / "peer", copy.mesh)
    peer.run_transfer()
    await outvote_and_stay_down(copy)
    await until(peer.transfer.is_log_wanted)
    copy.mesh.bend = lambda sender, receiver, payload: None
    await until(lambda: not peer.transfer.live())
    assert peer.transfer.is_log_wanted()
    monkeypatch.setattr(limits, "RECHECK_SECONDS_MAX", 0.05)
    assert not peer.transfer.is_log_wanted()
    await peer.close()


async def outvote_and_stay_down(copy: Copy) -> None:
    copy.restorer.log_is_coming = lambda: True
    copy.majority.on_rebuild(OUTVOTED)
    await until(copy.transfer.keeps_log)


async def test_the_next_sidecar_finds_the_case_but_not_for_ever(copy: Copy) -> None:
    await outvote_and_stay_down(copy)
    later = [Recheck(copy.restorer, copy.majority) for _ in range(recheck.STARTS_MAX + 2)]
    assert [one.needs_log() for one in later] == [True] * recheck.STARTS_MAX + [False, False]
    assert later[-2].warning == "command 26 (POST /items): the body"


async def test_the_next_sidecar_finds_no_case_that_was_closed(copy: Copy) -> None:
    await outvote(copy)
    assert not Recheck(copy.restorer, copy.majority).needs_log()


async def test_the_next_sidecar_finds_the_case_until_the_log_has_its_result(copy: Copy) -> None:
    copy.ordering.chooses = False
    assert await outvote(copy, lambda life, name: (life, name) == (1, LAST)) == ["POST /items"]
    assert Recheck(copy.restorer, copy.majority).needs_log()
    copy.ordering.deliver(copy.ordering.proposed[-1])
    await until(lambda: not (copy.majority.directory / recheck.FILE_NAME).exists())
    assert copy.majority.rulings.halting


async def test_a_case_whose_result_the_log_lacks_makes_no_room_for_another(copy: Copy) -> None:
    copy.ordering.chooses = False
    await outvote(copy, lambda life, name: (life, name) == (1, LAST))
    assert copy.recovery.recheck is not None
    copy.recovery.recheck.take(OUTVOTED._replace(at=LAST + 1))
    copy.restorer.version = "another"
    assert Recheck(copy.restorer, copy.majority).warning == "command 26 (POST /items): the body"


async def test_another_version_only_warns_of_the_case(copy: Copy) -> None:
    await outvote_and_stay_down(copy)
    copy.restorer.version = "another"
    later = Recheck(copy.restorer, copy.majority)
    assert (later.needs_log(), later.warning) == (False, "command 26 (POST /items): the body")


async def test_an_early_start_waits_for_a_log_that_is_coming(tmp_path: Path) -> None:
    """After a kill, the disk does not know that the last slots are chosen."""
    copy = Copy(1, tmp_path, Mesh())
    made(copy.store, 1)
    copy.restorer.log_is_coming = lambda: not copy.ordering.status().point
    copy.restorer.start_early(0)
    asyncio.get_running_loop().call_soon(copy.deliver, 1)
    assert await copy.restorer.newest() is None


async def test_a_copy_that_never_gets_to_the_command_lets_go_of_the_log(copy: Copy) -> None:
    kept: list[bool] = []

    def is_rebuilt_at_once(life: int, name: int) -> bool:
        if life <= recheck.STARTS_MAX + 1 and len(kept) < life:
            kept.append(copy.transfer.keeps_log())
            copy.majority.on_rebuild(Trouble(1, "a command is set aside"))
        copy.restorer.reset_counts()
        return False

    await outvote(copy, is_rebuilt_at_once)
    assert kept == [True] * recheck.STARTS_MAX + [False]


async def test_a_start_from_a_peers_snapshot_waits_for_the_answers_to_the_log(tmp_path: Path) -> None:
    """An early start would else be held to none of them."""
    copy = Copy(1, tmp_path, Mesh(), replicas=1)  # so that no peer speaks unasked
    agreement = copy.majority.agreement
    copy.restorer.awaits_answers = lambda index, _: agreement.awaits_answers(index, 3)
    copy.deliver(1)
    made(copy.store, 1)
    told = CODEC.encode(Answers(1, SAID_503, 1, 1, 0, agreement.kind))
    asyncio.get_running_loop().call_later(0.2, agreement.on_message, ReplicaId(2), told)
    assert await copy.restorer.newest()
    agreement.restart(1)
    assert agreement.said_503(1)
