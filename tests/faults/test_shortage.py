"""A service by its files runs short of room, or of what the kernel watches: it goes on, and nothing is lost."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from tests.e2e.harness import Answer, Client, add, eventually
from tests.faults.partition import FilesLab
from tests.faults.test_storage import DISK_BYTES, LITTLE_ROOM_BYTES, fill, small_disk

from outlive.errors import StorageBroken

pytestmark = pytest.mark.slow

SECONDS_MAX = 30.0
WATCHES = 4
FEW_WATCHES = ("unshare", "--user", "--map-root-user", "sh", "-c")


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[FilesLab]:
    with closing(FilesLab(tmp_path)) as lab:
        yield lab


def pay(lab: FilesLab, number: int) -> Answer:
    with Client(lab.url(number)) as client:
        return client.ask("POST", "/integer", add(1))


def read(lab: FilesLab, number: int) -> int:
    with Client(lab.url(number)) as client:
        return client.ask("GET", "/integer").value


def same_everywhere(lab: FilesLab) -> int:
    """Stop all, and return the value that each has in its files."""
    eventually(lambda: len({each.applied for each in lab.ready()}) == 1, SECONDS_MAX, "all have the same")
    lab.drain()
    (value,) = {lab.value_in_image(number) for number in lab.numbers}
    assert lab.troubles() == []
    return value


def test_a_replica_with_little_room_lets_others_execute(lab: FilesLab) -> None:
    """It may be elected all the same, and then nobody would execute."""
    lab.data(1).mkdir()
    with small_disk(lab.data(1)) as filler, lab.up():
        fill(filler, LITTLE_ROOM_BYTES)
        for _ in range(2):
            lost = lab.executing(1)
            assert pay(lab, lost).status == 201
            lab.kill(lost)
            lab.executing(1, lost)
            lab.start(lost)
            lab.ready()
        assert same_everywhere(lab) == 2


def test_an_image_without_room_ends_its_replica_and_is_whole_again_later(lab: FilesLab) -> None:
    image = lab.data(1) / "files"
    image.mkdir(parents=True)
    with small_disk(image) as filler, lab.up():
        fill(filler, 0)
        eventually(lambda: pay(lab, 2) and 1 not in lab.running(), SECONDS_MAX, "it has ended")
        assert lab.exit_code(1) == StorageBroken.exit_code
        assert "the image can't be changed: [Errno 28] No space left on device" in lab.log(1)
        eventually(lambda: pay(lab, 2).status == 201, SECONDS_MAX, "the others go on")
        filler.unlink()
        lab.start(1)
        assert same_everywhere(lab)


def test_writes_are_refused_early_where_most_disks_are_full(lab: FilesLab) -> None:
    with ExitStack() as disks:
        for number in (1, 2):
            lab.data(number).mkdir()
        fillers = [disks.enter_context(small_disk(lab.data(number))) for number in (1, 2)]
        disks.enter_context(lab.up())
        assert pay(lab, 1).status == 201
        for filler in fillers:
            fill(filler, LITTLE_ROOM_BYTES)
        for number in lab.numbers:
            eventually(lambda: pay(lab, number).code == "disk_full", SECONDS_MAX, "writes are refused")  # noqa: B023
        before = lab.value_behind_gate(lab.executing())
        assert [(pay(lab, number).status, read(lab, number)) for number in lab.numbers] == [(507, before)] * 3
        for filler in fillers:
            filler.unlink()
        eventually(lambda: pay(lab, 1).status == 201, SECONDS_MAX, "writes are taken again")
        assert same_everywhere(lab) == before + 1


def test_a_directory_that_is_not_watched_is_replicated(lab: FilesLab) -> None:
    for number in range(2 * WATCHES):
        (lab.directory / "own" / f"{number}").mkdir()
    with lab.up(under=(*FEW_WATCHES, f'echo {WATCHES} >/proc/sys/user/max_inotify_watches && exec "$@"', "sh")):
        executing = lab.executing()
        assert "raise fs.inotify.max_user_watches" in lab.log(executing)
        for number in range(2 * WATCHES):
            (lab.home(executing) / "work" / f"{number}" / "file").touch()
        images = [lab.data(number) / "files" / "image" for number in lab.numbers]
        eventually(
            lambda: all(len([*image.glob("*/file")]) == 2 * WATCHES for image in images), SECONDS_MAX, "all have them"
        )
        assert pay(lab, 1).status == 201
        assert same_everywhere(lab) == 1


def test_a_run_is_refused_whose_disk_has_no_room_for_the_files(tmp_path: Path) -> None:
    data, own = tmp_path / "run", tmp_path / "own"
    for directory in (data, own):
        directory.mkdir()
    (own / "large").write_bytes(b"1" * (DISK_BYTES // 4))
    with small_disk(data):
        command = (sys.executable, "-m", "outlive", "run", "--data-dir", data, "--files", own, "--", "true")
        refused = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=SECONDS_MAX)
    assert refused.returncode == StorageBroken.exit_code
    assert refused.stderr.startswith("error: no room for two copies of the files at each replica: that takes 24 MiB")
