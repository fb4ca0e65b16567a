"""Which reads become samples, and when an answer counts as another one."""

import asyncio
import random
import resource
import socket
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
from structlog.testing import capture_logs
from tests.replica.parts import Request, TinyService, free_address, hang_up, http
from tests.storage.made import CLUSTER, made

from outlive import limits
from outlive.replica.samples import ANSWER, GIVEN_UP, KEY_ORDER, NO_ANSWER, Samples
from outlive.storage.manifest import HASH_BYTES, Sample
from outlive.storage.snapshots import SnapshotStore
from outlive.types import Call

OK = b"HTTP/1.1 200 OK\r\n"


class Pages(TinyService):
    def __init__(self) -> None:
        super().__init__()
        self.answer = self.serve
        self.page = http(b'{"a": 1, "b": 2}', 200)

    async def serve(self, request: Request, writer: asyncio.StreamWriter) -> None:
        if "/silent" not in request.line:
            writer.write(http(random.randbytes(8), 200) if "/chance" in request.line else self.page)


@pytest.fixture
async def pages() -> AsyncIterator[Pages]:
    pages = Pages()
    await pages.start()
    yield pages
    await pages.stop()


def get(target: str) -> Call:
    return Call(b"GET", f"GET {target} HTTP/1.1\r\nHost: service\r\nAccept-Encoding: gzip\r\n".encode(), b"")


async def test_a_read_that_got_no_answer_does_not_come_back_with_a_restore(pages: Pages, tmp_path: Path) -> None:
    samples, heads = Samples(pages.address), [get("/deleted").head, get("/kept").head]
    snapshot = made(SnapshotStore(tmp_path, CLUSTER), 10)
    snapshot.manifest = msgspec.structs.replace(snapshot.manifest, samples=tuple(Sample(head, b"") for head in heads))
    samples.inherit(snapshot)
    pages.answer = hang_up
    assert (await asyncio.to_thread(samples.take, 11), samples.given_up) == ((), 1)
    pages.answer = pages.serve
    samples.inherit(snapshot)
    assert [sample.head for sample in await asyncio.to_thread(samples.take, 11)] == heads[1:]


@pytest.mark.parametrize("answers_left", [0, 1])
async def test_a_read_that_ends_the_service_takes_no_other_along(pages: Pages, answers_left: int) -> None:
    """It may end it at once, or right after its answer. No snapshot has the others, so no restore brings them back."""

    async def end(request: Request, writer: asyncio.StreamWriter) -> None:
        await (pages.serve if len(pages.got) <= answers_left else hang_up)(request, writer)

    samples, pages.answer = Samples(pages.address), end
    samples.hear([get("/kept").head, get("/fatal").head])
    assert (await asyncio.to_thread(samples.take, 1), samples.given_up) == ((), 1)
    pages.answer = pages.serve
    assert [sample.head for sample in await asyncio.to_thread(samples.take, 1)] == [get("/kept").head]


def test_no_read_is_blamed_if_the_service_was_gone_before_the_first() -> None:
    samples = Samples(free_address())
    samples.pin(get("/tags").head)
    assert (samples.take(1), samples.given_up) == ((), 0)


def test_no_read_is_blamed_if_this_process_has_no_descriptor_left() -> None:
    samples, limit = Samples(free_address()), resource.getrlimit(resource.RLIMIT_NOFILE)
    samples.pin(get("/tags").head)
    samples.take(1)  # loads what a first connection needs

    def take_without_descriptors() -> None:
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, limit[1]))
        try:
            samples.take(1)
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limit)

    with pytest.raises(OSError, match="Too many open files"):
        take_without_descriptors()
    assert not samples.given_up


async def test_the_read_before_a_refused_connection_is_blamed() -> None:
    def answer_and_end(listener: socket.socket) -> None:
        with listener:
            served, _ = listener.accept()
        with served:
            served.recv(4096)
            served.sendall(http(b"", 404))

    listener = socket.create_server(("127.0.0.1", 0))
    samples = Samples(f"127.0.0.1:{listener.getsockname()[1]}")
    samples.hear([get("/kept").head, get("/fatal").head])
    with capture_logs() as logs:
        await asyncio.gather(asyncio.to_thread(answer_and_end, listener), asyncio.to_thread(samples.take, 1))
    assert [line["request"] for line in logs if line["event"] == GIVEN_UP] == ["GET /fatal"]


@pytest.mark.parametrize("looks", [[True], [False, True]], ids=["before connecting", "after connecting"])
async def test_no_read_is_sent_to_a_stranger(pages: Pages, looks: list[bool]) -> None:
    """It has the cookies of a client."""
    samples = Samples(pages.address)
    samples.is_port_shared = lambda: bool(looks) and looks.pop(0)
    samples.note(get("/me"))
    assert (await asyncio.to_thread(samples.take, 1), samples.given_up, pages.got) == ((), 0, [])


def test_peers_are_told_once_of_the_newest_reads() -> None:
    samples, calls = Samples("127.0.0.1:1"), [get(f"/{number}") for number in range(20)]
    calls.append(Call(b"GET", get("/mine").head + b"Cookie: %b\r\n" % (b"x" * 15_000), b""))
    for call in (*calls, calls[-1]):
        samples.note(call)
    assert samples.news() == tuple(call.head for call in calls[-limits.SAMPLES_MAX :])
    assert samples.news() == ()


async def test_only_steady_answers_become_samples(pages: Pages) -> None:
    samples = Samples(pages.address, ["GET /metrics"])
    samples.hear(get(target).head for target in ("/stock", "/silent", "/chance", "/metrics?all"))
    assert [sample.head for sample in await asyncio.to_thread(samples.take, 1)] == [get("/stock").head]
    assert not any("accept-encoding" in request.fields for request in pages.got)


async def test_a_restored_copy_samples_the_same_reads_as_a_living_one(pages: Pages, tmp_path: Path) -> None:
    living, restored = Samples(pages.address), Samples(pages.address)
    living.hear(get(f"/{number}").head for number in range(limits.SAMPLES_MAX))
    snapshot = made(SnapshotStore(tmp_path, CLUSTER), 1)
    snapshot.manifest = msgspec.structs.replace(snapshot.manifest, samples=await asyncio.to_thread(living.take, 1))
    restored.inherit(snapshot)
    for samples in (living, restored):
        samples.hear([get("/later").head])
    assert await asyncio.to_thread(restored.take, 2) == await asyncio.to_thread(living.take, 2)


async def test_all_of_a_long_answer_is_compared(pages: Pages, tmp_path: Path) -> None:
    samples, snapshot = Samples(pages.address), made(SnapshotStore(tmp_path, CLUSTER), 1)
    samples.note(get("/all"))
    pages.page = http(bytes(2 * limits.SAMPLE_JSON_BYTES_MAX) + b"likes: 5", 200)
    snapshot.manifest = msgspec.structs.replace(snapshot.manifest, samples=await asyncio.to_thread(samples.take, 1))
    assert await asyncio.to_thread(samples.differing, snapshot) is None
    pages.page = pages.page.replace(b"likes: 5", b"likes: 0")
    assert str(await asyncio.to_thread(samples.differing, snapshot)) == f"GET /all, {ANSWER}"


async def test_a_read_of_an_earlier_version_is_not_sent_once_it_is_ordered(pages: Pages, tmp_path: Path) -> None:
    before, snapshot = Samples(pages.address), made(SnapshotStore(tmp_path, CLUSTER), 1)
    before.note(get("/stock?take=1"))
    snapshot.manifest = msgspec.structs.replace(snapshot.manifest, samples=await asyncio.to_thread(before.take, 1))
    assert snapshot.manifest.samples
    pages.got.clear()
    now = Samples(pages.address, is_read=lambda head: not head.startswith(b"GET /stock"))
    now.hear(sample.head for sample in snapshot.manifest.samples)
    assert await asyncio.to_thread(now.differing, snapshot) is None
    assert await asyncio.to_thread(now.take, 2) == ()
    assert not pages.got


@pytest.mark.parametrize(
    ("body", "status", "differs"),
    [
        (b'{"b":2,"a":1}', 200, KEY_ORDER),
        (b"expired", 401, None),
        (b'{"a": 1}', 200, ANSWER),
        (b"", 404, ANSWER),
        (b"loading", 503, NO_ANSWER),
    ],
)
async def test_another_answer_is_named(
    pages: Pages, tmp_path: Path, body: bytes, status: int, differs: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "WARM_UP_SECONDS", 0.2)
    samples, snapshot = Samples(pages.address), made(SnapshotStore(tmp_path, CLUSTER), 1)
    samples.note(get("/stock?token=secret"))
    snapshot.manifest = msgspec.structs.replace(snapshot.manifest, samples=await asyncio.to_thread(samples.take, 1))
    pages.page = http(body, status)
    found = await asyncio.to_thread(samples.differing, snapshot)
    assert (found and str(found)) == (differs and f"GET /stock, {differs}")


@pytest.mark.parametrize(
    ("fields", "hashes", "differs"),
    [
        (b"Content-Type: application/octet-stream\r\n", 3, ANSWER),
        (b'Content-Type: image/png\r\nETag: "2"\r\n', 3, None),
        (b"Content-Type: image/png\r\n", 2, None),
    ],
)
async def test_the_type_of_an_answer_counts_if_the_snapshot_has_it(
    pages: Pages, tmp_path: Path, fields: bytes, hashes: int, differs: str | None
) -> None:
    samples, snapshot = Samples(pages.address), made(SnapshotStore(tmp_path, CLUSTER), 1)
    samples.note(get("/logo"))
    pages.page = http(b"x", 200, b"Content-Type: image/png\r\n")
    ((head, digest),) = await asyncio.to_thread(samples.take, 1)
    sample = Sample(head, digest[: hashes * HASH_BYTES])
    snapshot.manifest = msgspec.structs.replace(snapshot.manifest, samples=(sample,))
    pages.page = http(b"x", 200, fields)
    found = await asyncio.to_thread(samples.differing, snapshot)
    assert (found and found.at) == differs


@pytest.mark.parametrize(
    "start",
    [b"HTTP/1.1 103 Early Hints\r\nLink: </app.css>\r\n\r\n" * 2 + OK, OK + b"Set-Cookie: a=1\r\n" * 200],
    ids=["early hints", "many fields"],
)
async def test_an_odd_head_does_not_change_a_sample(pages: Pages, start: bytes) -> None:
    samples = Samples(pages.address)
    samples.note(get("/"))
    (plain,) = await asyncio.to_thread(samples.take, 1)
    pages.page = start + pages.page.partition(b"\r\n")[2]
    assert await asyncio.to_thread(samples.take, 1) == (plain,)


@pytest.mark.parametrize("condition", ["If-Match", "If-None-Match", "If-Modified-Since", "If-Unmodified-Since"])
async def test_a_sample_is_asked_without_its_clients_condition(pages: Pages, condition: str) -> None:
    samples = Samples(pages.address)
    samples.hear([get("/stock").head + f"{condition}: x\r\n".encode()])
    assert await asyncio.to_thread(samples.take, 1)
    assert not any(condition.lower() in request.fields for request in pages.got)


async def test_a_service_that_still_loads_is_waited_for(pages: Pages, tmp_path: Path) -> None:
    samples, snapshot = Samples(pages.address), made(SnapshotStore(tmp_path, CLUSTER), 1)
    samples.note(get("/stock"))
    snapshot.manifest = msgspec.structs.replace(snapshot.manifest, samples=await asyncio.to_thread(samples.take, 1))
    assert snapshot.manifest.samples
    asyncio.get_running_loop().call_later(0.3, setattr, pages, "page", pages.page)
    pages.page = http(b"loading", 503)
    assert await asyncio.to_thread(samples.differing, snapshot) is None


@pytest.mark.parametrize(
    "answer",
    [
        http(b"blob", 200, b"Content-Type: multipart/mixed; boundary*=idna''x\r\n"),
        OK + b"Transfer-Encoding: chunked \r\n\r\n4\r\nblob\r\n0\r\n\r\n",
    ],
)
async def test_any_answer_that_a_client_gets_can_be_a_sample(pages: Pages, answer: bytes) -> None:
    """Python's own client raises at the first, which a client may have stored, and waits for more of the second."""
    samples, pages.page = Samples(pages.address), answer
    samples.note(get("/blob"))
    assert len(await asyncio.to_thread(samples.take, 1)) == 1


async def test_a_read_whose_answer_has_grown_too_large_is_not_blamed_for_a_death(pages: Pages) -> None:
    samples, pages.page = Samples(pages.address), OK + b"Content-Length: 999999999\r\n\r\n"
    samples.note(get("/all"))
    assert (await asyncio.to_thread(samples.take, 1), samples.given_up) == ((), 0)


async def test_an_answer_that_breaks_off_is_no_wrong_one(pages: Pages, tmp_path: Path) -> None:
    async def break_off(request: Request, writer: asyncio.StreamWriter) -> None:
        writer.write(pages.page[:-3])
        writer.close()

    samples, snapshot = Samples(pages.address), made(SnapshotStore(tmp_path, CLUSTER), 1)
    samples.note(get("/all"))
    snapshot.manifest = msgspec.structs.replace(snapshot.manifest, samples=await asyncio.to_thread(samples.take, 1))
    pages.answer = break_off
    assert str(await asyncio.to_thread(samples.differing, snapshot)) == f"GET /all, {NO_ANSWER}"


async def test_a_read_that_has_shown_a_loss_is_not_pushed_out(pages: Pages) -> None:
    samples = Samples(pages.address)
    samples.pin(get("/tags").head)
    found, pages.page = pages.page, http(b"", 404)  # early in the replay
    assert not await asyncio.to_thread(samples.take, 1)
    pages.page = found
    samples.hear(get(f"/{number}").head for number in range(limits.SAMPLES_MAX))
    assert (await asyncio.to_thread(samples.take, 1))[0].head == get("/tags").head
    samples.hear([get("/tags").head + b"Cookie: another user\r\n"])
    assert (await asyncio.to_thread(samples.take, 1))[0].head == get("/tags").head


async def test_the_wrong_read_is_told_from_others_with_its_path(pages: Pages, tmp_path: Path) -> None:
    async def forget_7(request: Request, writer: asyncio.StreamWriter) -> None:
        writer.write(http(b"null", 200) if "id=7" in request.line else pages.page)

    samples, snapshot = Samples(pages.address), made(SnapshotStore(tmp_path, CLUSTER), 1)
    samples.hear(get(f"/find?id={number}").head for number in (6, 7, 8))
    snapshot.manifest = msgspec.structs.replace(snapshot.manifest, samples=await asyncio.to_thread(samples.take, 1))
    pages.answer = forget_7
    wrong = await asyncio.to_thread(samples.differing, snapshot)
    assert wrong is not None
    assert (wrong.sample, str(wrong)) == (get("/find?id=7").head, "GET /find, its answer")


@pytest.mark.parametrize(
    ("saved", "restored"), [(b"[1.123456789012345678]", b"[1.1234567890123457]"), (b'{"7":1,"7":2}', b'{"7":2}')]
)
async def test_a_loss_does_not_pass_for_another_order_of_keys(
    pages: Pages, tmp_path: Path, saved: bytes, restored: bytes
) -> None:
    samples, snapshot = Samples(pages.address, [f"GET *, {KEY_ORDER}"]), made(SnapshotStore(tmp_path, CLUSTER), 1)
    samples.note(get("/balance"))
    pages.page = http(saved, 200)
    snapshot.manifest = msgspec.structs.replace(snapshot.manifest, samples=await asyncio.to_thread(samples.take, 1))
    pages.page = http(restored, 200)
    assert str(await asyncio.to_thread(samples.differing, snapshot)) == f"GET /balance, {ANSWER}"


async def test_an_equal_body_passes_however_an_older_snapshot_has_sorted_it(pages: Pages, tmp_path: Path) -> None:
    samples, snapshot = Samples(pages.address), made(SnapshotStore(tmp_path, CLUSTER), 1)
    samples.note(get("/balance"))
    ((head, digest),) = await asyncio.to_thread(samples.take, 1)
    older = Sample(head, digest[:HASH_BYTES] + bytes(HASH_BYTES) + digest[2 * HASH_BYTES :])
    snapshot.manifest = msgspec.structs.replace(snapshot.manifest, samples=(older,))
    assert await asyncio.to_thread(samples.differing, snapshot) is None
