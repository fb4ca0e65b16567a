"""A power cut leaves of each file what the disk was told to take, or something newer."""

import random
from pathlib import Path

from outlive.files.changes import File, Keyed, Rights, Write
from outlive.files.image import Image
from outlive.sim.files.platter import Platter, die

RIGHTS = Rights(0o600, 0, 0)


def test_what_was_settled_is_kept_and_the_rest_may_be_lost(tmp_path: Path) -> None:
    seen = set()
    for seed in range(40):
        home, platter = tmp_path / str(seed), Platter(random.Random(seed))
        image = Image(home, 0)
        image.apply(1, [File(b"old", RIGHTS), Write(b"old", 0, b"one"), Keyed(b"first", b"")])
        platter.settle(image)
        image.apply(
            2, [Write(b"old", 0, b"two"), File(b"new", RIGHTS), Write(b"new", 0, b"new"), Keyed(b"second", b"")]
        )
        die(image)
        platter.cut(home)
        left = Image(home, 2)
        files = [(left.files / name).read_bytes() for name in ("old", "new")]
        seen.add((*files, len([*left.keys.notes()])))
        left.close()
    assert seen == {(old, new, keys) for old in (b"one", b"two") for new in (b"", b"new") for keys in (1, 2)}


def test_who_is_killed_leaves_the_keys_as_they_are(tmp_path: Path) -> None:
    image = Image(tmp_path, 0)
    image.apply(1, [Keyed(b"id", b"")])
    log = (tmp_path / "keys-wal").read_bytes()
    die(image)
    assert (tmp_path / "keys-wal").read_bytes() == log != b""
    again = Image(tmp_path, 1)
    assert [*again.keys.notes()] == [Keyed(b"id", b"")]
    again.close()
