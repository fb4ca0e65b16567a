"""A wrong read counts against a version of the service and its snapshots, until the operator ignores it."""

import asyncio
from pathlib import Path
from typing import Any

import msgspec
import pytest
from tests.replica.parts import Request, TinyService, http, raw
from tests.storage.made import CLUSTER, made

from outlive.replica.difference import Difference
from outlive.replica.drill import Stage
from outlive.replica.drill_verdict import DrillReport
from outlive.replica.drivers import HttpDriver
from outlive.replica.misread import KeptMisread, Misread, merge
from outlive.replica.read_back import ReadBack
from outlive.replica.samples import ANSWER, NO_ANSWER, Samples, place_of
from outlive.storage.manifest import Sample
from outlive.storage.snapshots import SnapshotStore

WRONG = Misread("one", Difference("GET /notes/1", ANSWER, ""))


def test_it_outlives_a_restart_but_not_a_new_version_or_an_ignore(tmp_path: Path) -> None:
    file = tmp_path / "misread.json"
    KeptMisread(file, "one", []).learn(WRONG)
    assert KeptMisread(file, "one", []).found == WRONG
    assert KeptMisread(file, "two", []).found is None
    assert KeptMisread(file, "one", [WRONG.read.pattern]).found is None


def test_a_new_version_doubts_the_snapshots_of_the_old_one_and_not_its_own(tmp_path: Path) -> None:
    file, other = tmp_path / "misread.json", Misread("two", WRONG.read)
    KeptMisread(file, "one", []).learn(WRONG)
    KeptMisread(file, "two", []).learn(other)
    mended = KeptMisread(file, "three", [])
    assert [mended.against(version) for version in ("one", "two", "three")] == [WRONG, other, None]


@pytest.mark.parametrize(("taken_by", "blamed"), [("one", "this snapshot, or"), ("zero", "the version that runs")])
def test_the_warning_says_whose_snapshot_showed_it(tmp_path: Path, taken_by: str, blamed: str) -> None:
    kept = KeptMisread(tmp_path / "misread.json", "one", [])
    kept.learn(WRONG)
    unused: Any = None
    snapshot = made(SnapshotStore(tmp_path / "snapshots", CLUSTER), 1, version=taken_by)
    report = ReadBack(unused, unused, unused, "one", kept).note_and_review(DrillReport("passed"), snapshot)
    assert report.result == "failed"
    assert blamed in report.why


def test_a_read_without_an_answer_does_not_count(tmp_path: Path) -> None:
    kept = KeptMisread(tmp_path / "misread.json", "one", [])
    kept.learn(Misread("one", Difference("GET /notes/1", NO_ANSWER, "")))
    assert kept.found is None


@pytest.mark.parametrize("is_sample", [True, False])
def test_only_a_read_that_a_client_has_sent_is_kept_for_the_next_version(tmp_path: Path, is_sample: bool) -> None:
    file, head = tmp_path / "misread.json", b"GET /notes/1?all HTTP/1.1\r\nCookie: me\r\n"
    KeptMisread(file, "one", []).learn(Misread("one", place_of(head, is_sample=is_sample)))
    assert KeptMisread(file, "two", []).last_head == (head if is_sample else b"")


@pytest.mark.parametrize("is_dying", [False, True])
async def test_the_state_of_a_dying_service_proves_no_loss(
    service: TinyService, tmp_path: Path, is_dying: bool
) -> None:
    """An empty new worker may have given it."""

    async def compare() -> DrillReport:
        return DrillReport("failed", "the notes are gone", Difference("/notes", "", ""))

    service.answer = raw(http(b"empty", 200))
    driver, kept = HttpDriver(service.address, "/", "/"), KeptMisread(tmp_path / "misread.json", "one", [])
    read_back = ReadBack(driver, Samples(service.address), Stage(tmp_path / "stage", compare), "one", kept)
    snapshot = made(SnapshotStore(tmp_path / "snapshots", CLUSTER), 1, version="one")
    doubt = await read_back.check(snapshot, lambda: is_dying)
    assert doubt is not None
    assert (doubt.certain, doubt.unread) == (not is_dying, is_dying)


@pytest.mark.parametrize("is_known", [False, True])
async def test_a_read_without_an_answer_gets_the_hint_of_a_wrong_one(
    service: TinyService, tmp_path: Path, is_known: bool
) -> None:
    """Its handler raises after the restore. If the version is known for that, no kill needs to be ruled out."""
    head, kept = b"GET /notes/1 HTTP/1.1\r\nHost: x\r\n", KeptMisread(tmp_path / "misread.json", "one", [])
    snapshot = made(SnapshotStore(tmp_path / "snapshots", CLUSTER), 1, version="one")
    snapshot.manifest = msgspec.structs.replace(snapshot.manifest, samples=(Sample(head, b"?"),))

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("GET /state"):
            writer.write(http(b"".join(snapshot.service()), 200))
        else:
            writer.close()

    if is_known:
        kept.learn(WRONG)
    unused: Any = None
    service.answer, driver = answer, HttpDriver(service.address, "/state", "/state")
    doubt = await ReadBack(driver, Samples(service.address), unused, "one", kept).check(snapshot, lambda: False)
    assert doubt is not None
    assert "--snapshot-ignore 'GET /notes/*, its answer'" in doubt.why
    assert doubt.unread != is_known


def test_a_merge_loses_none_to_one_that_is_ignored_by_now(tmp_path: Path) -> None:
    files = [tmp_path / name for name in ("r1", "r2")]
    for file, read in zip(files, ("GET /orders", "GET /uptime"), strict=True):
        KeptMisread(file, "one", ()).learn(Misread("one", Difference(read, ANSWER, "")))
    merge(files)
    found = (KeptMisread(file, "one", ["GET /uptime"]).found for file in files)
    assert [one and one.read.where for one in found] == ["GET /orders"] * 2
