"""Rate and time left, from samples."""

import random
from pathlib import Path

import pytest
from tests.replica import alone
from tests.replica.copies import Copy, Mesh
from tests.storage.made import CLUSTER, made

from outlive import limits
from outlive.ops.progress import SAMPLES, Progress, Work, obstacle, work_of
from outlive.storage.snapshots import SnapshotStore


def lines(*samples: Work | None) -> list[str]:
    progress, seen = Progress(iter(samples).__next__), []
    for second in range(len(samples)):
        progress.sample(second)
        seen.append(progress.line)
    return seen


def test_a_replay_tells_its_rate_and_the_time_left() -> None:
    samples = (work_of(None, applied, 9000 - applied) for applied in (0, 1000, 9000))
    assert lines(*samples) == ["", "replays the log: 1,000.0 commands/s, 8,000 commands left, about 8 s", ""]


def test_the_time_left_allows_for_new_commands() -> None:
    assert lines(work_of(None, 0, 900), work_of(None, 100, 890))[-1].endswith("890 commands left, about 89 s")


@pytest.mark.parametrize(("executed", "ordered", "falls_behind"), [(30, 60, True), (60, 30, False), (0, 0, False)])
def test_a_replay_that_is_slower_than_the_writes_is_told_of(executed: int, ordered: int, falls_behind: bool) -> None:
    seconds = range(SAMPLES + 1)
    samples = (work_of(None, executed * second, 900 + (ordered - executed) * second) for second in seconds)
    progress, told = Progress(samples.__next__), []
    for second in seconds:
        progress.sample(second)
        told.append(progress.falls_behind)
    assert told == [False] * SAMPLES + [falls_behind], "a burst of a second or two is no reason to warn"
    assert progress.line.endswith("new ones come at least as fast") == falls_behind


def test_work_that_starts_over_or_stands_still_promises_no_time() -> None:
    samples = (work_of(None, applied, 5) for applied in (7, 0, 0))
    assert lines(*samples) == ["", "", "replays the log: 0.0 commands/s, 5 commands left"]


async def test_a_replay_that_stands_before_a_suspect_says_so() -> None:
    copy = alone.Copy()
    assert obstacle(copy.applier, copy.lane) == ""
    copy.majority.suspects.failed(1, "ended")
    assert obstacle(copy.applier, copy.lane).startswith("command 1 waits for a decision")
    await copy.close()


def test_a_slow_request_is_named_in_place_of_a_rate() -> None:
    slow = work_of(None, 7, 5, waits_for="the service is busy with POST /reports")
    assert lines(slow, slow)[-1] == "replays the log: the service is busy with POST /reports, 5 commands left"


async def test_a_fetch_by_a_replica_that_serves_does_not_look_like_a_fault(tmp_path: Path) -> None:
    transfer, peers = Copy(1, tmp_path, Mesh()).transfer, SnapshotStore(tmp_path / "peer", CLUSTER)
    transfer._downloader.partial = transfer.store.begin(made(peers, 10).data)
    assert [bool(work_of(transfer, 7, 0, serves=serves)) for serves in (False, True)] == [True, False]
    large = made(peers, 20, random.randbytes(3 * limits.SNAPSHOT_CHUNK_BYTES))
    transfer._downloader.partial = transfer.store.begin(large.data)
    assert [work.what for serves in (False, True) if (work := work_of(transfer, 7, 0, serves=serves))] == [
        "fetches a snapshot",
        "serves, and fetches a snapshot for a routine drill or trim",
    ]


def test_what_is_left_is_never_called_nothing() -> None:
    assert lines(*[Work("fetches a snapshot", "MiB", -0.3, 0.3)] * 2)[-1].endswith(", 1 MiB left")
