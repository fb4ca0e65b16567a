"""The directory driver: real directories give their state, and get it back."""

import contextlib
import os
import socket
import sqlite3
import stat
import subprocess
import tarfile
from collections.abc import Callable, Iterator
from io import BytesIO
from pathlib import Path

import pytest
from tests.replica.test_drivers import STATE, Taken, captured, restore

from outlive import limits
from outlive.errors import Misbehaviour
from outlive.replica.directory_driver import DirectoryDriver, _target
from outlive.replica.drivers import HttpDriver


@pytest.fixture
def place(tmp_path: Path) -> Path:
    place = tmp_path / "state"
    place.mkdir()
    return place


def test_state_beside_the_directory_is_no_snapshot(place: Path) -> None:
    with pytest.raises(Misbehaviour, match=r"writes todo\.db to its working directory.*OUTLIVE_STATE_DIR"):
        captured(DirectoryDriver(place, lambda: ["todo.db"]))


def fill(place: Path, order: int = 1) -> None:
    """Make a directory of all kinds of things; `order` is the one in which they are made."""
    (place / "deep" / "er").mkdir(parents=True)
    names = ["a", "b\n", "deep/er/ü" + "x" * 120, "deep/z", "empty", ".hidden"][::order]
    for name in names:
        (place / name).write_bytes(b"" if name == "empty" else name.encode() * 9000)
    (place / "a").chmod(0o750)
    (place / "link").symlink_to("deep/z")
    (place / "deep" / "up").symlink_to("../a")


def described(place: Path) -> dict[str, tuple[object, bytes | None]]:
    return {
        path.relative_to(place).as_posix(): (
            str(path.readlink()) if path.is_symlink() else stat.S_IMODE(path.stat().st_mode),
            path.read_bytes() if path.is_file() and not path.is_symlink() else None,
        )
        for path in place.rglob("*")
    }


def test_a_directory_is_taken_and_put_back(place: Path) -> None:
    fill(place)
    driver = DirectoryDriver(place)
    before, state = described(place), captured(driver)
    (place / "a").unlink()
    (place / "later").write_text("half a write")
    restore(driver, state)
    assert described(place) == before
    assert [path.name for path in place.parent.iterdir()] == ["state"]


def test_equal_directories_give_equal_bytes(tmp_path: Path) -> None:
    """Whoever made them, when, and in which order."""
    states = []
    for order in (1, -1):
        place = tmp_path / str(order)
        place.mkdir()
        fill(place, order)
        os.utime(place / "a", (order + 5, order + 5))
        states.append(captured(DirectoryDriver(place)))
    assert states[0] == states[1]


def test_a_restore_needs_no_directory_before_it(place: Path) -> None:
    fill(place)
    state = captured(DirectoryDriver(place))
    other = place.parent / "elsewhere" / "state"
    restore(DirectoryDriver(other), state)
    assert described(other) == described(place)


def test_a_link_by_its_whole_path_leads_to_the_same_file_elsewhere(place: Path) -> None:
    fill(place)
    (place / "deep" / "current").symlink_to(place / "a")
    state = captured(DirectoryDriver(place))
    other = place.parent / "elsewhere"
    restore(DirectoryDriver(other), state)
    assert (other / "deep" / "current").resolve() == (other / "a").resolve()
    assert captured(DirectoryDriver(other)) == state
    assert (other / "deep" / "current").rename(other / "moved").resolve() == (other / "a").resolve()


@pytest.mark.parametrize("rest", ["current/../notes", "current/..", "releases/1/", "./releases//1", ""])
def test_a_whole_path_is_kept_to_the_letter_from_the_directory_on(place: Path, rest: str) -> None:
    """The service may read it, or point `current` elsewhere later."""
    (place / "releases" / "1").mkdir(parents=True)
    (place / "current").symlink_to("releases/1")
    (place / "releases" / "link").symlink_to(f"{place}/{rest}")
    other = place.parent / "elsewhere"
    restore(DirectoryDriver(other), captured(DirectoryDriver(place)))
    assert os.readlink(other / "releases" / "link") == f"{other}/{rest}"


def test_the_text_of_a_link_is_kept_to_the_letter(place: Path) -> None:
    texts = {"short": "https://example.com/./docs/", "long": "a//" * 100}
    for name, text in texts.items():
        os.symlink(text, place / name)
    restore(DirectoryDriver(place), captured(DirectoryDriver(place)))
    assert {name: os.readlink(place / name) for name in texts} == texts


def test_a_chain_of_more_links_than_linux_follows_is_kept(place: Path) -> None:
    """A client may have the service unpack one. To follow it to its end would overflow the stack."""
    texts = {f"c{n}": f"c{n + 1}" for n in range(1100)} | {"whole": f"{place}/c0", "detour": "missing/../c0"}
    for name, text in texts.items():
        os.symlink(text, place / name)
    restore(DirectoryDriver(place), captured(DirectoryDriver(place)))
    assert {name: os.readlink(place / name) for name in texts} == texts


def test_a_link_to_a_loop_out_of_the_directory_is_no_state(place: Path) -> None:
    (place.parent / "loop").symlink_to("loop")
    (place / "link").symlink_to(place.parent / "loop")
    with pytest.raises(Misbehaviour, match="a link out of its directory"):
        captured(DirectoryDriver(place))


def test_a_loop_that_could_not_be_put_back_is_no_state(place: Path) -> None:
    os.symlink(f"/{place}/link/..", place / "link")
    with pytest.raises(Misbehaviour, match="a link out of its directory"):
        captured(DirectoryDriver(place))


def test_a_link_out_of_the_directory_is_no_state(place: Path) -> None:
    """It could not be put back, and by then the log would be gone."""
    (place / "config").symlink_to("../config")
    with pytest.raises(Misbehaviour, match="a link out of its directory"):
        captured(DirectoryDriver(place))


def test_no_snapshot_is_taken_with_a_link_that_leaves_and_comes_back(place: Path) -> None:
    (place / "link").symlink_to(f"../{place.name}/file")
    with pytest.raises(Misbehaviour, match="a link out of its directory"):
        captured(DirectoryDriver(place))


def test_no_snapshot_is_taken_with_a_path_that_is_too_long_to_be_put_back(place: Path) -> None:
    deep = place.joinpath(*["d" * 200] * 19)
    deep.mkdir(parents=True)
    (deep / ("f" * (4094 - len(str(deep))))).touch()
    with pytest.raises(Misbehaviour, match="a path of more than"):
        captured(DirectoryDriver(place))


def test_hard_links_are_kept_and_sockets_stay_out(place: Path) -> None:
    (place / "one").write_bytes(b"same")
    (place / "two").hardlink_to(place / "one")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(place / "socket"))
        state = captured(DirectoryDriver(place))
    restore(DirectoryDriver(place), state)
    assert {name: data for name, (_, data) in described(place).items()} == {"one": b"same", "two": b"same"}
    assert (place / "one").samefile(place / "two")


@pytest.mark.parametrize("target", ["one", "{place}/one", "{place}/./one"])
def test_two_names_of_one_symbolic_link_stay_so(place: Path, target: str) -> None:
    target = target.format(place=place)
    (place / "folder").mkdir()
    for name in ("link", "alike"):
        (place / name).symlink_to(target)
    os.link(place / "link", place / "folder/link", follow_symlinks=False)
    restore(DirectoryDriver(place), captured(DirectoryDriver(place)))
    links = [place / name for name in ("link", "folder/link", "alike")]
    assert [(os.readlink(link), link.lstat().st_nlink) for link in links] == [(target, 2), (target, 2), (target, 1)]


@pytest.mark.parametrize("first", ["../beside", "missing", "folder/up", "b"])
def test_a_link_can_only_be_another_name_of_an_equal_one(place: Path, first: str) -> None:
    """The text of `folder/up` stays inside only from where that is."""
    second = member("b", tarfile.SYMTYPE, "folder")
    second.pax_headers = {"OUTLIVE.same_as": first}
    state = archive(member("folder", tarfile.DIRTYPE), member("folder/up", tarfile.SYMTYPE, "../beside"), second)
    with pytest.raises(Misbehaviour, match="another name"):
        restore(DirectoryDriver(place), state)


@pytest.mark.slow  # it takes root
def test_files_of_two_file_systems_are_no_links_to_each_other(place: Path) -> None:
    with contextlib.ExitStack() as mounts:
        for volume in (place / "a", place / "b"):
            volume.mkdir()
            subprocess.run(["mount", "-t", "tmpfs", "tmpfs", volume], check=True)
            mounts.callback(subprocess.check_call, ["umount", volume])
            (volume / "one").write_text(volume.name)
            (volume / "two").hardlink_to(volume / "one")
        assert (place / "a/one").stat().st_ino == (place / "b/one").stat().st_ino
        state = captured(DirectoryDriver(place))
    restore(DirectoryDriver(place), state)
    assert [path.read_text() for path in sorted(place.glob("*/*"))] == ["a", "a", "b", "b"]


def test_extended_attributes_are_kept(place: Path) -> None:
    (place / "folder").mkdir()
    (place / "file").touch()
    for path in place.iterdir():
        os.setxattr(path, "user.a=b", b"\xff\0")
    restore(DirectoryDriver(place), captured(DirectoryDriver(place)))
    assert [os.getxattr(path, "user.a=b") for path in place.iterdir()] == [b"\xff\0"] * 2


def test_a_file_that_changes_meanwhile_is_no_state(place: Path) -> None:
    (place / "log").write_bytes(STATE)

    class Disturbing(Taken):
        def write(self, data: bytes) -> None:
            with (place / "log").open("ab") as file:
                file.write(b"more")

    with pytest.raises(Misbehaviour, match="writes to log"):
        DirectoryDriver(place).capture(Disturbing())


def test_a_database_that_takes_over_its_log_meanwhile_is_no_state(place: Path) -> None:
    """No file changes while it is read itself: the database does before its log is, which is gone then."""
    database = sqlite3.connect(place / "notes.db", isolation_level=None)
    database.execute("PRAGMA journal_mode=WAL")
    database.execute("CREATE TABLE notes (text)")
    (place / "notes.db-backup").write_bytes(STATE)

    class Closing(Taken):
        def write(self, data: bytes) -> None:
            if STATE[:9] in data:
                database.close()

    with pytest.raises(Misbehaviour, match=r"writes to notes\.db"):
        DirectoryDriver(place).capture(Closing())


def test_a_capture_takes_only_so_long(place: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fill(place)
    monkeypatch.setattr(limits, "CAPTURE_SECONDS_MAX", 1e-9)
    with pytest.raises(Misbehaviour, match="longer than"):
        captured(DirectoryDriver(place))


def archive(*members: tarfile.TarInfo) -> bytes:
    file = BytesIO()
    with tarfile.open(fileobj=file, mode="w") as made:
        for member in members:
            made.addfile(member, BytesIO(b"x" * member.size))
    return file.getvalue()


def member(name: str, kind: bytes = tarfile.REGTYPE, link: str = "", size: int = 0) -> tarfile.TarInfo:
    info = tarfile.TarInfo(name)
    info.type, info.linkname, info.size = kind, link, size
    return info


HOSTILE: dict[str, Callable[[], bytes]] = {
    "absolute": lambda: archive(member("/etc/passwd")),
    "parent": lambda: archive(member("../beside")),
    "inner parent": lambda: archive(member("a", tarfile.DIRTYPE), member("a/../../beside")),
    "no name": lambda: archive(member(".")),
    "link out": lambda: archive(member("out", tarfile.SYMTYPE, "../beside")),
    "absolute link": lambda: archive(member("out", tarfile.SYMTYPE, "/etc/passwd")),
    "links in a row": lambda: archive(
        member("d", tarfile.DIRTYPE), member("x", tarfile.SYMTYPE, "y/../../beside"), member("y", tarfile.SYMTYPE, "d")
    ),
    "link in a link": lambda: archive(member("up", tarfile.SYMTYPE, ".."), member("up/beside", tarfile.SYMTYPE, ".")),
    "hard link": lambda: archive(member("b", tarfile.LNKTYPE, "../beside")),
    "device": lambda: archive(member("null", tarfile.CHRTYPE)),
    "pipe": lambda: archive(member("pipe", tarfile.FIFOTYPE)),
    "no archive": lambda: b"nonsense" * 1000,
    "cut": lambda: archive(member("a", size=100_000))[:60_000],
}


@pytest.mark.parametrize("name", HOSTILE)
def test_an_unsafe_archive_changes_nothing(place: Path, name: str) -> None:
    fill(place)
    before = described(place)
    with pytest.raises(Misbehaviour):
        restore(DirectoryDriver(place), HOSTILE[name]())
    assert described(place) == before
    assert not (place.parent / "beside").exists()


@pytest.mark.parametrize("second", [member("a"), member("a/b"), member("a", tarfile.DIRTYPE)])
def test_a_name_that_comes_twice_changes_nothing(place: Path, second: tarfile.TarInfo) -> None:
    fill(place)
    before = described(place)
    with pytest.raises(OSError, match="a"):
        restore(DirectoryDriver(place), archive(member("a"), second))
    assert described(place) == before


def test_nothing_is_written_through_a_link(place: Path) -> None:
    """A link is made after everything else, so what lies behind its name is not there yet."""
    state = archive(member("d", tarfile.DIRTYPE), member("l", tarfile.SYMTYPE, "d"), member("l/file"))
    with pytest.raises(OSError, match="l/file"):
        restore(DirectoryDriver(place), state)


def test_what_an_interrupted_restore_left_is_in_nobodys_way(place: Path) -> None:
    fill(place)
    driver = DirectoryDriver(place)
    before, state = described(place), captured(driver)

    def stops_half_way() -> Iterator[bytes]:
        yield state[:100_000]
        raise OSError("the disk is gone")

    with pytest.raises(OSError, match="the disk is gone"):
        driver.restore(len(state), stops_half_way())
    assert described(place) == before
    restore(driver, state)
    assert described(place) == before
    assert [path.name for path in place.parent.iterdir()] == ["state"]


def test_an_absolute_link_to_a_link_still_leads_by_that(tmp_path: Path) -> None:
    (tmp_path / "stable").symlink_to(tmp_path / "1")
    (tmp_path / "latest").symlink_to(tmp_path / "stable")
    assert _target(tmp_path / "latest", tmp_path) == "stable"


@pytest.mark.parametrize("looks", [(True, False), (False, True)], ids=["it leaves at once", "it has just come"])
def test_nothing_is_asked_at_a_port_that_another_program_shares(looks: tuple[bool, bool]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        driver = HttpDriver(f"127.0.0.1:{listener.getsockname()[1]}", "/snapshot", "/snapshot")
        driver.is_port_shared = iter(looks).__next__
        with pytest.raises(Misbehaviour, match="another program listens"):
            captured(driver)
        with listener.accept()[0] as served:
            assert served.recv(1) == b""


def test_a_link_that_leaves_by_another_and_comes_back_is_refused_before_a_restore_would(tmp_path: Path) -> None:
    (tmp_path / "here").symlink_to(".")
    (tmp_path / "link").symlink_to(f"here/../{tmp_path.name}/file")
    with pytest.raises(Misbehaviour, match="a link out of its directory"):
        captured(DirectoryDriver(tmp_path))


def test_such_a_link_comes_back_tidied_if_it_is_absolute(tmp_path: Path) -> None:
    (root := tmp_path / "state").mkdir()
    (root / "here").symlink_to(".")
    (root / "link").symlink_to(f"{root}/here/../state/file")
    restore(DirectoryDriver(root), captured(DirectoryDriver(root)))
    assert (root / "link").readlink() == root / "file"
