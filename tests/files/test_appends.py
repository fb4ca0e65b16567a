"""Of a file that is open for appending only the end is read, unless it may have changed elsewhere."""

import os
from collections.abc import Iterator
from io import FileIO
from pathlib import Path

import pytest
from tests.files.pair import Make, Pair
from tests.files.test_image import tree

DATA = os.urandom(4_000_000)


@pytest.fixture
def pair(make: Make) -> Pair:
    return make(lambda root: (root / "log").touch())


@pytest.fixture
def log(pair: Pair) -> Iterator[FileIO]:
    with (pair.root / "log").open("ab", buffering=0) as file:
        file.write(DATA)
        pair.look()
        yield file


def look(pair: Pair) -> int:
    """See that the image follows. Return how many bytes were read for that, by the kernel's count."""
    counts = Path("/proc/thread-self/io")
    before = int(counts.read_text().split()[1])
    pair.look()
    after = int(counts.read_text().split()[1])
    assert tree(pair.image.files) == tree(pair.root)
    return after - before


def test_only_the_end_is_read(pair: Pair, log: FileIO) -> None:
    for _ in range(3):
        log.write(b"more")
        assert look(pair) < len(DATA) / 4


@pytest.mark.parametrize("cut", [0, 1_000_001, len(DATA) - 7000, len(DATA) - 5000, len(DATA) - 9])
def test_it_may_be_cut_and_written_again_with_the_same_end(cut: int, pair: Pair, log: FileIO) -> None:
    log.truncate(cut)
    log.write(b"other" + DATA[cut + 5 :] + b"more")
    look(pair)
    log.truncate(cut)
    look(pair)


@pytest.mark.parametrize("closed", [False, True])
def test_another_descriptor_may_write_anywhere(closed: bool, pair: Pair, log: FileIO) -> None:
    with (pair.root / "log").open("r+b", buffering=0) as other:
        other.write(b"at the start")
        if closed:
            other.close()
        log.write(b"more")
        look(pair)


def test_so_may_one_that_knows_the_file_without_a_name(pair: Pair) -> None:
    with open(os.open(pair.root, os.O_TMPFILE | os.O_WRONLY | os.O_APPEND), "ab", buffering=0) as file:
        file.write(DATA)
        unnamed = Path(f"/proc/self/fd/{file.fileno()}")
        os.link(unnamed, pair.root / "new", src_dir_fd=file.fileno())  # with any descriptor, Python follows the link
        with (pair.root / "new").open("ab", buffering=0) as named:
            look(pair)
            with unnamed.open("r+b") as other:
                other.write(b"at the start")
            named.write(b"more")
            look(pair)
