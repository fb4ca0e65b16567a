"""Rate and time left, from samples."""

from pathlib import Path

from tests.replica import alone
from tests.replica.copies import Copy, Mesh
from tests.storage.made import CLUSTER, made

from outlive.ops.progress import Progress, Work, obstacle, work_of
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
    assert [work.what for serves in (False, True) if (work := work_of(transfer, 7, 0, serves=serves))] == [
        "fetches a snapshot",
        "serves, and fetches a snapshot for a routine drill or trim",
    ]


def test_what_is_left_is_never_called_nothing() -> None:
    assert lines(*[Work("fetches a snapshot", "MiB", -0.3, 0.3)] * 2)[-1].endswith(", 1 MiB left")
