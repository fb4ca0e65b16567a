"""What a look finds makes the image like the service's files, whatever the service did since the last one."""

import contextlib
import mmap
import os
import random
import shutil
import socket
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from inotify_simple import INotify
from structlog.testing import capture_logs
from tests.files.pair import Make
from tests.files.test_image import tree
from tests.files.test_watch import no_more

from outlive import limits
from outlive.files import capture
from outlive.files.changes import Link, Moved, Write
from outlive.files.contents import DEPTH_MAX
from outlive.files.sums import sum_whole


def fill(root: Path) -> None:
    (root / "folder").mkdir(mode=0o750)
    (root / "folder" / "large").write_bytes(os.urandom(300_000))
    (root / "note").write_text("one")
    (root / "link").symlink_to("note")


def append(root: Path) -> None:
    with (root / "folder" / "large").open("ab") as file:
        file.write(b"more")


def replace(root: Path) -> None:
    (root / "draft").write_text("two")
    (root / "draft").rename(root / "note")


def swap(root: Path) -> None:
    (root / "note").rename(root / "third")
    (root / "folder" / "large").rename(root / "note")
    (root / "third").rename(root / "folder" / "large")


def become_a_folder(root: Path) -> None:
    (root / "note").unlink()
    (root / "note").mkdir()
    (root / "note" / "inner").touch()


def become_a_file(root: Path) -> None:
    shutil.rmtree(root / "folder")
    (root / "folder").write_text("file")


def make_holes(root: Path) -> None:
    with (root / "sparse").open("wb") as file:
        file.seek(50_000)
        file.write(b"end")
    os.truncate(root / "folder" / "large", 10)


def relink(root: Path) -> None:
    (root / "link").unlink()
    (root / "link").symlink_to("folder")


def relink_elsewhere(root: Path) -> None:
    """The new link may get the inode of the old one."""
    (root / "link").unlink()
    (root / "link").symlink_to("none")


def begin_a_folder_anew(root: Path) -> None:
    (root / "folder").rename(root / "old")
    (root / "folder").mkdir()


def become_a_link_to_itself(root: Path) -> None:
    append(root)
    shutil.rmtree(root / "folder")
    (root / "folder").symlink_to("folder")


def move_and_permit(root: Path) -> None:
    (root / "note").rename(root / "moved")
    (root / "moved").chmod(0o640)


DEEDS = [
    append,
    replace,
    swap,
    become_a_folder,
    become_a_file,
    make_holes,
    relink,
    relink_elsewhere,
    begin_a_folder_anew,
    become_a_link_to_itself,
    move_and_permit,
    lambda root: (root / "note").chmod(0o640),
    lambda root: (root / os.fsdecode(b"no \xff text")).touch(),
    lambda root: (root / "folder").rename(root / "moved"),
    lambda root: (root / "great-wal").write_text("no log"),
    lambda root: (root / "note-shm").write_text("of no database"),
    lambda root: (root / "great-shm").write_text("no index"),
    lambda root: (root / "named-shm" / "inner").mkdir(parents=True),
]


@pytest.mark.parametrize("deed", DEEDS)
def test_the_image_follows(deed: Callable[[Path], object], make: Make) -> None:
    pair = make(fill)
    assert tree(pair.image.files) == tree(pair.root)
    assert not pair.look()
    deed(pair.root)
    pair.look()
    assert tree(pair.image.files) == tree(pair.root)


class Writer:
    """Does at random what a service may do with files. There are few names, so that each is given again and again."""

    def __init__(self, root: Path, draw: random.Random) -> None:
        self._root = root
        self._draw = draw

    def act(self) -> None:
        files = (self._create, self._write, self._cut, self._permit, self._remove)
        names = (self._rename, self._swap, self._make_folder, self._link)
        with contextlib.suppress(OSError):
            self._draw.choice((*files, *names))(self._some())

    def give_second_name(self) -> None:
        """Do it last before a look: of a name that is gone by then nobody knows which file was written by it."""
        with contextlib.suppress(OSError):
            self._some().hardlink_to(self._some())

    def _some(self) -> Path:
        return self._root.joinpath(*self._draw.choices(("a", "b", "a-wal"), k=self._draw.randint(1, 3)))

    def _create(self, path: Path) -> None:
        path.write_bytes(self._draw.randbytes(self._draw.choice((0, 9, 9, 9000))))

    def _write(self, path: Path) -> None:
        with path.open("r+b") as file:
            file.seek(self._draw.randrange(9000))
            file.write(b"more")

    def _cut(self, path: Path) -> None:
        os.truncate(path, self._draw.randrange(9))

    def _remove(self, path: Path) -> None:
        shutil.rmtree(path) if path.is_dir() and not path.is_symlink() else path.unlink()

    def _permit(self, path: Path) -> None:
        self._draw.choice((path, self._root)).chmod(self._draw.choice((0o700, 0o750)))

    def _rename(self, path: Path) -> None:
        path.rename(self._some())

    def _swap(self, path: Path) -> None:
        other, third = self._some(), self._root / "third"
        path.rename(third)
        with contextlib.suppress(OSError):
            other.rename(path)
        third.rename(other)

    def _make_folder(self, path: Path) -> None:
        path.mkdir()

    def _link(self, path: Path) -> None:
        path.symlink_to(self._some().relative_to(self._root))


@pytest.mark.parametrize("seed", range(30))
def test_the_image_follows_whatever_happens(seed: int, make: Make) -> None:
    pair, draw = make(), random.Random(seed)
    writer = Writer(pair.root, draw)
    for _ in range(60):
        for _ in range(draw.randint(1, 12)):
            writer.act()
        writer.give_second_name()
        pair.look()
        assert tree(pair.image.files) == tree(pair.root)
        assert pair.image.files.stat().st_mode == pair.root.stat().st_mode


def test_what_is_behind_a_link_is_not_known(make: Make) -> None:
    pair = make(fill)
    (pair.root / "other").mkdir()
    (pair.root / "other" / "large").touch()
    append(pair.root)
    shutil.rmtree(pair.root / "folder")
    (pair.root / "folder").symlink_to("other")
    pair.look()
    (pair.root / "folder").unlink()
    (pair.root / "folder").mkdir()
    (pair.root / "folder" / "large").write_text("new")
    pair.look()
    assert tree(pair.image.files) == tree(pair.root)


def test_only_what_is_new_is_told(make: Make) -> None:
    pair = make(fill)
    append(pair.root)
    assert sum(len(change.data) for change in pair.look() if isinstance(change, Write)) < 10_000


def test_a_renamed_file_is_not_told_again(make: Make) -> None:
    pair = make(fill)
    (pair.root / "folder").rename(pair.root / "moved")
    changes = pair.look()
    assert Moved(b"moved/large", b"folder/large") in changes
    assert not any(isinstance(change, Write) for change in changes)


def test_what_means_nothing_after_a_crash_is_left_out(make: Make) -> None:
    pair = make(lambda root: (root / "notes.db").write_bytes(b"SQLite format 3\0\x10\0\2\2"))
    (pair.root / "PG_VERSION").touch()
    pair.look()
    (pair.root / "notes.db-shm").touch()
    (pair.root / "postmaster.pid").touch()
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(pair.root / "socket"))
        assert not pair.look()


def test_everything_is_looked_at_after_events_were_lost(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    pair = make(fill)
    become_a_file(pair.root)
    replace(pair.root)
    read = pair.capture._watch.read

    def lose() -> tuple[dict[bytes, int], bool]:
        read()
        return {}, True

    monkeypatch.setattr(pair.capture._watch, "read", lose)
    pair.look()
    assert tree(pair.image.files) == tree(pair.root)


def test_a_write_by_way_of_memory_is_found_once_the_mapping_ends(make: Make) -> None:
    pair = make(fill)
    with (pair.root / "note").open("r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        memory[:] = b"two"
    pair.look()
    assert tree(pair.image.files) == tree(pair.root)


def test_links_are_not_followed(make: Make, tmp_path: Path) -> None:
    pair = make()
    (tmp_path / "elsewhere").mkdir()
    (tmp_path / "elsewhere" / "file").touch()
    (pair.root / "link").symlink_to(tmp_path / "elsewhere")
    assert pair.look() == [Link(b"link", os.fsencode(tmp_path / "elsewhere"))]


def test_files_in_a_directory_that_is_not_watched_are_compared(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    pair = make()
    monkeypatch.setattr(INotify, "add_watch", no_more)
    new = pair.root / "new"
    new.mkdir()
    (new / "link").symlink_to("file")
    for text in ("one", "two"):
        (new / "file").write_text(text)
        assert pair.look()
        assert pair.look() == [], "nothing has changed since"
        assert tree(pair.image.files) == tree(pair.root)
    (new / "file").unlink()
    pair.look()
    assert tree(pair.image.files) == tree(pair.root)


def test_a_look_holds_only_so_much_in_memory(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "UNSHIPPED_BYTES_MAX", 200_000)
    pair = make()
    fill(pair.root)
    changes = pair.capture.look()
    assert pair.capture.left_unread
    assert sum(len(change.data) for change in changes if isinstance(change, Write)) <= 200_000
    pair.image.apply(2, pair.capture.read(changes))
    assert tree(pair.image.files) == tree(pair.root)


def test_large_files_are_named_at_the_start_or_once_they_are_large(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(capture, "LARGE_BYTES", 1000)
    with capture_logs() as logs:
        pair = make(fill)
        for size in (1000, 2000):
            os.truncate(pair.root / "note", size)
            pair.look()
    assert [line["file"] for line in logs] == ["folder/large", "note"]


def test_a_path_that_no_replica_could_take_away_again_is_named_and_left_out(make: Make) -> None:
    pair = make()
    file = Path(f"{pair.root}/{('d' * 200 + '/') * 21}"[:4090] + "f")
    file.parent.mkdir(parents=True)
    with capture_logs() as logs:
        for deed in (file.touch, file.unlink):
            deed()
            pair.look()
    assert "too long" in logs[0]["event"]


def test_directories_too_deep_to_be_compared_are_named_and_left_out(make: Make) -> None:
    """Every replica ended when it compared its image, and so none could take over."""
    pair = make()
    (pair.root / ("a/" * 520)).mkdir(parents=True)
    with capture_logs() as logs:
        pair.look()
    assert "too long" in logs[0]["event"]
    assert sum_whole(os.fsencode(pair.image.files))


@pytest.mark.parametrize("take_away", [shutil.rmtree, lambda root: root.rename(root.with_name("old"))])
@pytest.mark.parametrize("seen", [False, True])
def test_the_service_may_replace_its_whole_directory(
    seen: bool, take_away: Callable[[Path], object], make: Make
) -> None:
    pair = make(fill)
    take_away(pair.root)
    assert pair.capture.has_just_gone
    if seen:
        pair.look()
        assert (os.listdir(pair.image.files), pair.capture.idle) == ([], True)
    pair.root.mkdir()
    for text in ("new", "newer"):
        (pair.root / "note").write_text(text)
        assert not pair.capture.idle
        pair.look()
        assert tree(pair.image.files) == tree(pair.root)


def test_a_file_that_was_opened_without_a_name_is_followed_once_it_has_one(make: Make) -> None:
    pair = make()
    with open(os.open(pair.root, os.O_TMPFILE | os.O_WRONLY), "wb", buffering=0) as file:
        os.link(f"/proc/self/fd/{file.fileno()}", pair.root / "named", src_dir_fd=file.fileno())
        pair.look()
        pair.capture.unreported.find_open()
        file.write(b"later")
        pair.look()
        assert tree(pair.image.files) == tree(pair.root)


def test_an_absolute_link_into_the_directory_leads_into_each_replicas_own(make: Make, tmp_path: Path) -> None:
    pair = make()
    (pair.root / "releases" / "1").mkdir(parents=True)
    (pair.root / "releases" / "current").symlink_to(tmp_path / "known-as" / "releases" / "1")
    (tmp_path / "known-as").symlink_to(pair.root)
    pair.look()
    assert (pair.image.files / "releases" / "current").resolve() == pair.image.files / "releases" / "1"


def test_a_link_by_the_path_that_the_service_is_shown_leads_into_each_copy(make: Make) -> None:
    """In an export it would lead to the user's own directory, and an import would bring that one's old files."""
    pair = make()
    (pair.root / "public").symlink_to(pair.shown / "store")
    pair.look()
    assert os.readlink(pair.image.files / "public") == "store"


def test_a_link_stays_absolute_if_no_replica_could_make_the_relative_one(make: Make) -> None:
    pair, link = make(), "a/" * 100 + "link"
    (pair.root / link).parent.mkdir(parents=True)
    (pair.root / link).symlink_to(target := (str(pair.root) + "/x" * 2048)[:4094] + "x")
    pair.look()
    assert os.readlink(pair.image.files / link) == target


@pytest.mark.parametrize(
    "damage",
    [
        "",
        "chmod 604 d/f",
        "chmod 701 d",
        "ln -sfn x link",
        "rm d/f",
        "rm -r d; touch d",
        "mkdir -p more/in",
        "mv d e; ln -s e d",
    ],
)
def test_the_comparison_of_all_files_mends_the_image(make: Make, damage: str) -> None:
    """Or a peer that gets a copy of it would help to outvote the sound replica."""
    pair = make(lambda root: subprocess.check_call(["sh", "-c", "mkdir d; echo 1 >d/f; ln -s d link"], cwd=root))
    subprocess.check_call(["sh", "-c", damage], cwd=pair.image.files)
    pair.capture.suspects |= {*filter(pair.capture.seems_different, pair.capture.paths())}
    changes = pair.look()
    assert bool(changes) == bool(damage)
    assert len(changes) == 1 or not damage.startswith("chmod")
    assert sum_whole(bytes(pair.image.files)) == sum_whole(bytes(pair.root))


def test_a_tree_that_is_too_deep_is_listed_as_far_as_it_is_replicated(make: Make) -> None:
    pair = make()
    subprocess.check_call(["mkdir", "-p", "d/" * 1100], cwd=pair.root)
    try:
        assert len(pair.capture.paths()) == DEPTH_MAX + 1
    finally:
        subprocess.check_call(["rm", "-r", "d"], cwd=pair.root)
