"""What the cross-check finds of services whose exports are whole, forget data or a counter, or that tell the time."""

import asyncio
import itertools
import json
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest
from tests.replica.checked import Checked, Shop
from tests.replica.parts import Request, batch_of, command, hang_up, http, raw
from tests.storage.made import CLUSTER, made

from outlive import limits
from outlive.ops.cross_check import unchecked
from outlive.ordering import Delivered
from outlive.replica.cross_check import (
    RESTARTS_CHANGE_TOO_MUCH,
    Kind,
    check_successor,
    kinds_of_writes,
    probes_for,
    restarts_for,
)
from outlive.replica.drill_verdict import DrillReport, living_outcomes
from outlive.replica.misread import KeptMisread, Misread
from outlive.replica.samples import Samples, _digest
from outlive.replica.sessions import SessionTable
from outlive.storage.manifest import Sample
from outlive.storage.snapshots import SnapshotStore
from outlive.types import Outcome


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SWEEP_SECONDS", "TICK_SECONDS", "BACKOFF_SECONDS_MIN"):
        monkeypatch.setattr(limits, name, 0.005)


@pytest.fixture
def checked(tmp_path: Path) -> Checked:
    return Checked(tmp_path)


async def test_a_whole_export_passes_whatever_the_order_of_its_keys(checked: Checked) -> None:
    assert await checked.report() == DrillReport("passed")
    writes = [[body for body in life if body.isdigit()] for life in checked.process.lives]
    assert writes == [[b"1", b"2", b"3", b"4", b"5"], [b"1"], [b"2"], [b"3"], [b"4", b"5"], []]


@pytest.mark.parametrize(("key", "read"), [("orders", "/orders"), ("last_id", "/orders"), ("likes", "/orders/2")])
async def test_what_the_export_forgets_is_named_by_a_read_that_no_client_sent(
    checked: Checked, key: str, read: str
) -> None:
    """No answer to a write shows any of it, and the counter only shows after another write."""
    checked.shop.forgets = (key,)
    report = await checked.report()
    assert (report.result, str(report.difference)) == ("failed", f"GET {read}, its answer")
    in_the_export = ["/orders/*/id"] if key == "last_id" else []
    assert await checked.report(f"GET {read}", *in_the_export) == DrillReport("passed")


async def test_a_counter_that_shows_only_in_the_next_export_is_found(checked: Checked, tmp_path: Path) -> None:
    checked.shop.forgets = ("last_id",)
    report, kept = await checked.report("GET /orders"), KeptMisread(tmp_path / "misread", "v1", ())
    assert "changes /orders/1/id; a write after the restore stores something else" in report.why
    assert report.difference is not None
    kept.learn(Misread("v1", report.difference))
    assert kept.found


@pytest.mark.parametrize("path", ["/tickets", "/passes"], ids=["in a field", "beside a field with the time"])
async def test_a_counter_that_shows_only_in_an_answer_is_found(tmp_path: Path, path: str) -> None:
    checked = Checked(tmp_path, [path.encode()] * 3)
    checked.shop.clock = itertools.count()
    assert await checked.report() == DrillReport("passed")
    checked.shop.forgets = ("last_id",)
    assert str((await checked.report()).difference) == f"POST {path}, its answer"


async def test_what_was_deleted_must_not_come_back(tmp_path: Path) -> None:
    """The page that says so tells the time."""
    checked = Checked(tmp_path, [b"/offer/withdraw", b"/orders"])
    checked.shop.clock = itertools.count()
    assert await checked.report() == DrillReport("passed")
    checked.shop.forgets = ("likes",)
    assert str((await checked.report()).difference) == "GET /offer, its answer"


@pytest.mark.parametrize("coupons", ["11", "122", "1213"])
async def test_what_it_forgets_is_named_by_a_refusal_that_turns_into_a_success(tmp_path: Path, coupons: str) -> None:
    refused = next(index for index, one in enumerate(coupons, 1) if one in coupons[: index - 1])
    checked = Checked(tmp_path, [*(b"/coupons/" + one.encode() for one in coupons), b"/orders"], refused)
    assert await checked.report() == DrillReport("passed")
    checked.shop.forgets = ("used",)
    report = await checked.report()
    assert (report.result, str(report.difference)) == ("failed", f"POST /coupons/{coupons[refused - 1]}, its answer")


async def test_the_log_is_executed_from_an_earlier_snapshot(checked: Checked) -> None:
    checked.shop.forgets = ("orders",)
    start = made(checked.store, 1, b'{"orders": [{"what": "1", "id": 1}], "last_id": 1}')
    assert (await checked.report(start=start)).result == "failed"
    assert checked.process.lives[0][0] == b"2"


@pytest.mark.parametrize("reads_a_tick", [1, 3])
async def test_an_answer_that_tells_the_time_is_no_loss(checked: Checked, reads_a_tick: int) -> None:
    checked.shop.clock = (number // reads_a_tick for number in itertools.count())
    assert await checked.report() == DrillReport("passed")


async def test_a_count_of_reads_is_no_loss(checked: Checked) -> None:
    """It goes by the process, so it differs in the same way each time."""
    checked.shop.clock = iter(lambda: len(checked.shop.got), None)
    assert await checked.report() == DrillReport("passed")


async def test_a_start_that_fails_says_nothing_of_the_export(checked: Checked) -> None:
    report = await checked.report(start=made(checked.store, 1, b"broken"))
    assert (report.result, report.difference) == ("not_restored", None)


WHOLE = b'{"orders": [{"what": "1", "id": 1}, {"what": "2", "id": 2}], "last_id": 2, "likes": 2, "used": []}'


@pytest.mark.parametrize(("state", "result"), [(WHOLE, "passed"), (b"{}", "unlike_log"), (b"broken", "not_restored")])
async def test_a_snapshot_is_checked_even_if_no_write_has_succeeded(
    checked: Checked, state: bytes, result: str
) -> None:
    assert (await checked.report(end=made(checked.store, 4, state, SessionTable().dump()))).result == result


@pytest.mark.parametrize(("answered", "result"), [(2, "unlike_log"), (8, "unlike_log"), (5, "unclear")])
async def test_a_replay_that_answers_wrongly_vouches_for_no_snapshot(
    tmp_path: Path, answered: int, result: str
) -> None:
    """In the replay, the second ticket gets the number 2. From the later snapshot it gets 8."""
    checked, sessions = Checked(tmp_path, [b"/tickets"] * 3), SessionTable()
    sessions.store(2, command(2), Outcome(200, b"Location: /tickets/%d\r\n" % answered, b"null"))
    later, end = made(checked.store, 1, b'{"last_id": 7}'), made(checked.store, 2, b"{}", sessions.dump())
    assert (await checked.report(later=later, end=end)).result == result


@pytest.mark.parametrize(
    ("kept", "result"), [({"at": "2026-01-01T10:00:07Z"}, "unclear"), ({}, "unlike_log")], ids=["other", "lost"]
)
async def test_another_date_may_be_a_clock_but_a_lost_one_is_not(
    checked: Checked, kept: dict[str, str], result: str
) -> None:
    start = made(checked.store, 3, json.dumps(json.loads(WHOLE) | {"likes": 1, "at": "2026-01-01T10:00:00Z"}).encode())
    end = made(checked.store, 4, json.dumps(json.loads(WHOLE) | kept).encode(), SessionTable().dump())
    assert (await checked.report(start=start, end=end)).result == result


async def test_the_paths_of_writes_that_succeeded_are_read_with_their_login(checked: Checked) -> None:
    kinds = kinds_of_writes(checked.log, 5, living_outcomes(checked.snapshot(), {}))
    paths = (b"/orders", b"/orders/2/like", b"/orders/2")
    assert probes_for(kinds) == [b"GET %b HTTP/1.1\r\nHost: shop\r\nCookie: me\r\n" % path for path in paths]
    assert restarts_for(kinds) == [1, 2, 3]


def test_a_command_that_is_in_the_log_twice_is_one_write() -> None:
    """The restart would come after the last real one, where no forgotten counter shows."""
    log = [Delivered(index, index, batch_of(command(name))) for index, name in enumerate((1, 2, 2), 1)]
    assert restarts_for(kinds_of_writes(log, 3, {})) == [1]


def test_a_probe_does_not_name_the_method_of_its_write() -> None:
    write = msgspec.structs.replace(command(1), head=b"POST /a HTTP/1.1\r\nX-HTTP-Method-Override: PUT\r\n")
    assert probes_for([Kind(write, 0, 0)]) == [b"GET /a HTTP/1.1\r\n"]


def test_the_latest_posts_get_the_restarts() -> None:
    post, put = (msgspec.structs.replace(command(1), method=method) for method in (b"POST", b"PUT"))
    assert restarts_for([Kind(post, 0, 1), Kind(post, 2, 3), Kind(post, 4, 5), Kind(put, 6, 7)]) == [3, 5]


async def test_an_emptied_snapshot_is_found_though_a_full_one_is_too_large_to_restore(checked: Checked) -> None:
    checked.shop.body_bytes_max, sessions = 10, SessionTable()
    sessions.store(1, command(1), Outcome(200, b"", b"null"))
    assert (await checked.report(end=made(checked.store, 2, b"{}", sessions.dump()))).result == "unlike_log"


@pytest.mark.parametrize("state", [WHOLE, b"{}", json.dumps(json.loads(WHOLE) | {"orders": []}).encode()])
async def test_a_request_that_had_failed_excuses_no_difference(checked: Checked, state: bytes) -> None:
    sessions = SessionTable()
    sessions.store(3, command(3), Outcome(500, b"", b""))
    end = made(checked.store, 4, state.replace(b'"likes": 2', b'"likes": 7'), sessions.dump())
    assert (await checked.report(end=end)).result == "unlike_log"


async def test_a_comparison_that_is_cut_short_by_chance_vouches_for_nothing(
    checked: Checked, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("outlive.replica.difference._WEIGHED_MAX", 1)
    empty, starts = checked.shop.empty, itertools.count(1)
    monkeypatch.setattr(checked.shop, "empty", lambda: (empty(), checked.shop.state.update(at=next(starts))))
    state = json.dumps(json.loads(WHOLE) | {"at": 0, "orders": []}).encode()
    report = await checked.report(end=made(checked.store, 4, state, SessionTable().dump()))
    assert (report.result, "too many places" in report.why) == ("unclear", True)


async def test_many_changes_may_hide_a_lost_counter(checked: Checked, monkeypatch: pytest.MonkeyPatch) -> None:
    def execute(line: str, body: bytes = b"") -> tuple[bytes, int, bytes]:
        answer = Shop.execute(checked.shop, line, body)
        checked.shop.state.update({"cached": 0} if line.startswith("PUT") else {})
        return answer

    monkeypatch.setattr("outlive.replica.difference._WEIGHED_MAX", 1)
    empty = checked.shop.empty
    monkeypatch.setattr(checked.shop, "empty", lambda: (empty(), checked.shop.state.update(cached=1)))
    monkeypatch.setattr(checked.shop, "execute", execute)
    checked.shop.forgets = ("last_id",)
    assert await checked.report("GET /orders") == DrillReport("unclear", RESTARTS_CHANGE_TOO_MUCH)


async def test_a_read_whose_answer_varies_still_has_to_get_one_after_a_restart(checked: Checked) -> None:
    """No probe follows one without an answer, so it would also hide what those show."""
    shop = checked.shop

    async def need_likes(request: Request, writer: asyncio.StreamWriter) -> None:
        fails = request.line.startswith("GET /orders ") and not shop.state["likes"]
        await (hang_up if fails else shop.serve)(request, writer)

    shop.forgets, shop.clock, shop.answer = ("likes",), itertools.count(), need_likes
    report = await checked.report()
    assert (report.result, str(report.difference)) == ("failed", "GET /orders, its answer")


async def test_what_is_forgotten_shows_though_each_restore_makes_up_another_value(checked: Checked) -> None:
    shop, made_up = checked.shop, itertools.count(100)

    async def fill_in(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("PUT"):
            shop.state["likes"] = next(made_up)
        await shop.serve(request, writer)

    shop.forgets, shop.answer = ("likes",), fill_in
    assert str((await checked.report()).difference) == "GET /orders/2, its answer"


async def test_probes_wait_for_a_service_that_loads_after_its_restore(checked: Checked) -> None:
    shop, loading = checked.shop, list[None]()

    async def load(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("PUT"):
            loading[:] = [None] * 10
        if request.line.startswith("GET /orders") and loading:
            loading.pop()
            writer.write(http(b"", 503))
        else:
            await shop.serve(request, writer)

    shop.forgets, shop.answer = ("likes",), load
    assert str((await checked.report()).difference) == "GET /orders/2, its answer"


async def test_a_read_that_is_put_off_only_after_a_restart_is_named(checked: Checked) -> None:
    shop = checked.shop

    async def need_likes(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("GET /orders/2 ") and not shop.state["likes"]:
            writer.write(http(b"", 502))
        else:
            await shop.serve(request, writer)

    shop.forgets, shop.answer = ("likes",), need_likes
    report = await checked.report()
    assert (report.result, report.why) == ("passed", "GET /orders/2")


async def test_a_sample_that_ends_the_restored_service_is_blamed_itself(checked: Checked) -> None:
    shop, dying = checked.shop, list[asyncio.Task[None]]()

    async def need_likes(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("GET /best") and not shop.state["likes"]:
            dying.append(asyncio.create_task(checked.process.kill()))
        else:
            await shop.serve(request, writer)

    shop.forgets, shop.answer = ("likes",), need_likes
    end, digest = checked.snapshot(), _digest(b"null", b"text/plain")
    samples = tuple(Sample(b"GET %b HTTP/1.1\r\nHost: shop\r\n" % path, digest) for path in (b"/health", b"/best"))
    end.manifest = msgspec.structs.replace(end.manifest, samples=samples)
    assert str((await checked.report(end=end)).difference) == "GET /best, its answer"


async def test_lost_items_are_named_before_a_changed_count(checked: Checked) -> None:
    state = json.dumps(json.loads(WHOLE) | {"likes": 7, "orders": []}).encode()
    report = await checked.report(end=made(checked.store, 4, state, SessionTable().dump()))
    assert report.why == "/orders (the snapshot has less); /likes"


async def test_a_sample_read_shows_what_no_path_of_a_write_does(tmp_path: Path) -> None:
    checked = Checked(tmp_path, [b"/like"] * 2)
    checked.shop.forgets = ("likes",)
    end, samples = checked.snapshot(), Samples(checked.shop.address)
    assert (await checked.report(end=end)).result == "passed"
    await checked.shop.start()
    checked.shop.state["likes"] = 1
    samples._untold[b"likes"] = b"GET /orders/2 HTTP/1.1\r\nHost: shop\r\n"
    end.manifest = msgspec.structs.replace(end.manifest, samples=await asyncio.to_thread(samples.take, 1))
    await checked.shop.stop()
    assert str((await checked.report(end=end)).difference) == "GET /orders/2, its answer"


@pytest.mark.parametrize(
    ("fatal", "forgets", "found"),
    [
        (lambda line, _: line.startswith("GET /orders "), (), ("passed", "GET /orders")),
        (lambda line, _: line.startswith("GET /orders "), ("likes",), ("failed", "GET /orders/2, its answer")),
        (
            lambda line, likes: "GET /orders/2 " in line and not likes,
            ("likes",),
            ("failed", "GET /orders/2, its answer"),
        ),
    ],
    ids=["is named", "hides no other", "counts if only a restart causes it"],
)
async def test_a_probe_that_ends_the_service(
    checked: Checked, fatal: Callable[[str, int], bool], forgets: tuple[str, ...], found: tuple[str, str]
) -> None:
    shop = checked.shop

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if fatal(request.line, shop.state["likes"]):
            shop.stop_listening()
            writer.close()
        else:
            await shop.serve(request, writer)

    shop.answer, shop.forgets = answer, forgets
    report = await checked.report()
    assert (report.result, str(report.difference or report.why)) == found


@pytest.mark.parametrize(
    ("is_fatal", "ignored", "found"),
    [
        (lambda last_id, _: not last_id, (), ("failed", "POST /orders/2/like, its answer")),
        (lambda last_id, _: not last_id, ("POST /orders/2/like",), ("unclear", "None")),
        (lambda _, tries: tries > 1, (), ("unclear", "None")),
    ],
    ids=["for want of state", "unless that is ignored", "not if it ends any copy by now"],
)
async def test_a_write_that_ends_the_restarted_service_counts_as_another_answer(
    checked: Checked, is_fatal: Callable[[int, int], bool], ignored: tuple[str, ...], found: tuple[str, str]
) -> None:
    shop, tries, deaths = checked.shop, itertools.count(1), list[asyncio.Task[None]]()

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("POST /orders/2/like") and is_fatal(shop.state["last_id"], next(tries)):
            deaths.append(asyncio.create_task(checked.process.kill()))
        else:
            await shop.serve(request, writer)

    shop.answer, shop.forgets = answer, ("last_id",)
    report = await checked.report(*ignored)
    assert (report.result, str(report.difference)) == found


async def test_a_retry_that_ends_the_service_after_its_first_attempt_hides_no_loss(tmp_path: Path) -> None:
    """That attempt had failed at the living copies."""
    checked = Checked(tmp_path, (b"/orders", b"/coupons/a", b"/coupons/a", b"/orders", b"/orders"), refused=0)
    shop, deaths = checked.shop, list[asyncio.Task[None]]()
    checked._sessions, checked.errors = SessionTable(), {2: 500}

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("POST") and request.line.split()[1] in shop.state["used"]:
            deaths.append(asyncio.create_task(checked.process.kill()))
        else:
            await shop.serve(request, writer)

    shop.answer, shop.forgets = answer, ("last_id",)
    report = await checked.report()
    assert (report.result, str(report.difference), bool(deaths)) == ("failed", "GET /orders, its answer", True)


async def test_an_export_that_fails_only_after_a_restore_is_a_failed_restore(checked: Checked) -> None:
    shop = checked.shop

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("GET /snapshot") and len(shop.state["orders"]) > shop.state["last_id"]:
            writer.write(http(b"", 500))
        else:
            await shop.serve(request, writer)

    shop.answer, shop.forgets = answer, ("last_id",)
    why = "after a start from its export, and only then, GET /snapshot is answered with 500"
    assert await checked.report() == DrillReport("not_restored", why)


async def test_writes_and_failures_count_though_the_session_table_has_dropped_them(checked: Checked) -> None:
    end = made(checked.store, 4, WHOLE.replace(b'"likes": 2', b'"likes": 1'), SessionTable().dump())
    checked.errors[3] = 503
    assert (await checked.report(end=end)).result == "passed"
    checked.shop.forgets = ("likes",)
    assert (await checked.report(end=end)).result == "failed"


async def test_unanswered_probes_leave_time_for_the_rest_of_the_check(
    checked: Checked, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("outlive.replica.cross_check.WEEDING_SECONDS_MAX", 0)
    shop = checked.shop
    shop.answer = lambda request, writer: (hang_up if "GET /orders" in request.line else shop.serve)(request, writer)
    assert await checked.report() == DrillReport("passed", "GET /orders; GET /orders/2/like; GET /orders/2")
    assert sum("GET /orders" in request.line for request in shop.got) == 0, "the restarted one got none"
    assert len(checked.process.lives) <= 6


@pytest.mark.parametrize(("forgets", "result"), [((), "passed"), (("likes",), "failed")])
async def test_a_request_that_had_failed_does_not_undo_what_the_export_forgets(
    tmp_path: Path, forgets: tuple[str, ...], result: str
) -> None:
    checked = Checked(tmp_path, [b"/orders/2/like", b"/unlike", b"/orders"])
    checked.shop.forgets, checked.errors[2] = forgets, 503
    state = {"last_id": 0, "orders": [], "used": []} | ({} if forgets else {"likes": 1})
    end = made(checked.store, 2, json.dumps(state, sort_keys=True).encode(), SessionTable().dump())
    assert (await checked.report(end=end)).result == result


async def test_many_failed_tries_of_one_write_take_few_replays(tmp_path: Path) -> None:
    checked = Checked(tmp_path, [b"/orders/2/like", *[b"/unlike"] * 20, b"/orders"])
    checked.shop.forgets, checked.errors = ("likes",), dict.fromkeys(range(2, 22), 500)
    end = made(checked.store, 21, b"{}", SessionTable().dump())
    assert (await checked.report(end=end)).result == "failed"
    assert len(checked.process.lives) <= 8


async def test_a_failure_that_had_done_its_work_stays_in_the_check(tmp_path: Path) -> None:
    checked, sessions = Checked(tmp_path, [b"/like", b"/unlike", b"/orders/2/like", b"/orders"]), SessionTable()
    checked.errors[1] = 500
    sessions.store(2, command(2), Outcome(200, b"", b"null"))
    end = made(checked.store, 3, b'{"last_id": 0, "likes": 1, "orders": [], "used": []}', sessions.dump())
    assert await checked.report(end=end) == DrillReport("passed", "POST /like")


@pytest.mark.parametrize(("path", "status"), [("/unlike", 200), ("/like", 429)])
async def test_a_write_that_goes_otherwise_at_both_stand_ins_is_named(tmp_path: Path, path: str, status: int) -> None:
    checked, sessions = Checked(tmp_path, [path.encode(), b"/orders"]), SessionTable()
    checked.shop.forgets = ("likes",)
    sessions.store(1, command(1), Outcome(status, b"", b"null"))
    end = made(checked.store, 1, b'{"last_id": 0, "orders": [], "used": []}', sessions.dump())
    assert f"to POST {path} - " in unchecked(await checked.report(end=end))


@pytest.mark.parametrize(
    ("location", "paths"),
    [
        (b"/file?id=1#top", [b"/file?id=1"]),
        (b"https://shop:8000/files/a%20b", [b"/files/a%20b"]),
        *((odd, []) for odd in (b"/", b"/?saved", b"//shop", b"https://shop/", b"a.png", b"/files/a b")),
    ],
)
async def test_the_path_that_an_answer_leads_to_is_read(tmp_path: Path, location: bytes, paths: list[bytes]) -> None:
    answers = {1: Outcome(303, b"Vary: Accept\r\nLocation: %b\r\n" % location, b"")}
    kinds = kinds_of_writes(Checked(tmp_path, [b"/upload"]).log, 1, answers)
    assert [head.split()[1] for head in probes_for(kinds)] == [b"/upload", *paths]


def test_the_redirect_of_a_login_replaces_no_probe() -> None:
    note, login = (
        msgspec.structs.replace(command(1), head=head)
        for head in (b"POST /notes HTTP/1.1\r\nCookie: me\r\n", b"POST /login HTTP/1.1\r\n")
    )
    probes = probes_for([Kind(note, 0, 0), Kind(login, 1, 1, location=b"/notes")])
    assert b"GET /notes HTTP/1.1\r\nCookie: me\r\n" in probes


async def test_the_paths_above_a_write_keep_its_last_slash(tmp_path: Path) -> None:
    kinds = kinds_of_writes(Checked(tmp_path, [b"/items/1/tag/"]).log, 1, {})
    assert [head.split()[1] for head in probes_for(kinds)] == [
        b"/items/1/tag/",
        b"/items/1/",
        b"/items/1",
        b"/items/",
        b"/items",
    ]


async def test_an_accident_at_one_stand_in_hides_no_loss(tmp_path: Path) -> None:
    checked, writes = Checked(tmp_path, [b"/orders/2/like", b"/orders"]), itertools.count()

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        fails = request.line.startswith("POST") and not next(writes)
        await (raw(http(b"", 500)) if fails else checked.shop.serve)(request, writer)

    checked.shop.answer, checked.shop.forgets = answer, ("likes",)
    assert (await checked.report()).result == "failed"


async def test_a_503_that_does_its_work_each_time_stays_in_the_check(tmp_path: Path) -> None:
    checked = Checked(tmp_path, [b"/orders/2/like", b"/unlike", b"/busy", b"/orders"])
    checked.shop.forgets, checked.errors[3] = ("likes",), 503
    assert (await checked.report(end=made(checked.store, 3, b"{}", SessionTable().dump()))).result == "failed"


@pytest.mark.parametrize("varies", [False, True], ids=["a restore changes it", "it tells the time"])
async def test_another_place_in_the_export_neither_counts_nor_hides_a_counter(checked: Checked, varies: bool) -> None:
    shop, clock = checked.shop, itertools.count()

    async def serve(request: Request, writer: asyncio.StreamWriter) -> None:
        await shop.serve(request, writer)
        if varies or request.line.startswith("PUT /snapshot"):
            shop.state["a_stamp"] = next(clock) if varies else "restored"

    shop.answer = serve
    assert (await checked.report("GET /orders")).difference is None
    shop.forgets = ("last_id",)
    assert str((await checked.report("GET /orders")).difference) == "/orders/1/id"


async def test_a_counter_is_found_though_the_last_write_to_its_path_draws_no_id(tmp_path: Path) -> None:
    checked = Checked(tmp_path, [b"/tickets"] * 3 + [b"/tickets?like"] * 2)
    assert await checked.report() == DrillReport("passed")
    checked.shop.forgets = ("last_id",)
    assert str((await checked.report()).difference) == "POST /tickets, its answer"


async def test_the_last_state_outlives_the_snapshots_of_the_restarts(tmp_path: Path) -> None:
    checked = Checked(tmp_path, [b"/refused", *[b"/orders"] * 7], refused=1)
    checked.shop.forgets = ("last_id",)
    report = await checked.report("GET /orders", start=made(checked.store, 1, b"{}"))
    assert "a write after the restore stores something else" in report.why


async def test_what_only_the_very_next_write_needs_is_found(tmp_path: Path) -> None:
    """As a password is by the login that follows each registration."""
    checked = Checked(tmp_path, [b"/like", b"/unlike", b"/orders", b"/tickets"] * 2 + [b"/orders"], refused=0)
    checked.shop.forgets = ("likes",)
    assert "POST /unlike" in (await checked.report()).why


@pytest.mark.parametrize(("forgot", "result"), [((), "passed"), (("likes",), "unclear")])
async def test_a_version_that_mends_the_export_may_take_over_the_log(
    checked: Checked, forgot: tuple[str, ...], result: str
) -> None:
    checked.shop.forgets = forgot
    state = b"".join(checked.snapshot().service())
    end = made(SnapshotStore(checked.directory / "no answers", CLUSTER), 5, state, SessionTable().dump())
    checked.shop.forgets = ()
    report = await check_successor(checked.stand_in(), None, end, checked.log, {})
    assert (report.result, "a change in /likes" in report.why) == (result, bool(forgot))


async def test_copies_do_not_go_back_to_a_log_that_changes_the_ids_they_gave_out(tmp_path: Path) -> None:
    """They were restored after the first pass, and have given its id to the second."""
    checked, sessions = Checked(tmp_path, [b"/passes", b"/passes", b"/orders", b"/orders"]), SessionTable()
    checked.shop.forgets = ("last_id",)
    sessions.store(2, command(2), Outcome(200, b"Expires: 0\r\n", b"1"))
    export = json.dumps({"likes": 0, "orders": [{"id": 2, "what": "3"}], "used": []}).encode()
    end = made(checked.store, 3, export, sessions.dump())
    report = await checked.report(end=end)
    assert (report.result, report.difference) == ("unlike_log", None)
    assert "the export forgets state" in report.why

    last_life, serve = 2 * len(checked.process.lives), checked.shop.serve

    async def fail_in_last_replay(request: Request, writer: asyncio.StreamWriter) -> None:
        if len(checked.process.lives) == last_life and request.line.startswith("GET /snapshot"):
            writer.write(http(b"", 500))
        else:
            await serve(request, writer)

    checked.shop.answer = fail_in_last_replay
    assert await checked.report(end=end) == report, "a proven loss does not become unclear"
    assert len(checked.process.lives) == last_life


@pytest.mark.parametrize("sample", [b"", b"GET /orders/2 HTTP/1.1\r\nHost: shop\r\n"], ids=["probe", "sample"])
async def test_only_a_read_that_a_client_has_sent_may_get_to_a_living_copy(checked: Checked, sample: bytes) -> None:
    checked.shop.forgets = ("likes",)
    end = checked.snapshot()
    end.manifest = msgspec.structs.replace(end.manifest, samples=(Sample(sample, b""),) if sample else ())
    lost = (await checked.report(end=end)).difference
    assert lost is not None
    assert (lost.where, lost.sample) == ("GET /orders/2", sample)
