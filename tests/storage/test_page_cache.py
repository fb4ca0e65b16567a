"""The id of the page cache, on real file systems that are mounted, bound elsewhere, and mounted again."""

import subprocess
import sys
from pathlib import Path

import pytest

from outlive.storage.page_cache import cache_id

TELL = "import sys, pathlib, outlive.storage.page_cache as it; print(it.cache_id(pathlib.Path(sys.argv[1])))"
MOUNTS = """
truncate -s 320M image; mkfs.$1 -q image >&2; mkdir disk bound
mount -o loop image disk; "$2" -c "$3" disk
unshare --mount sh -ec 'mount --bind disk bound; "$0" -c "$1" bound' "$2" "$3"
umount disk; mount -o loop image disk; "$2" -c "$3" disk
umount disk; rm image
"""


def test_it_stays_the_same_and_fits_the_ledger(tmp_path: Path) -> None:
    assert cache_id(tmp_path) == cache_id(tmp_path.parent)
    assert len(cache_id(tmp_path)) == len(cache_id(Path("/proc"))) == 36


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["ext4", "xfs", "btrfs"])
def test_a_new_container_keeps_it_and_a_new_mount_changes_it(tmp_path: Path, kind: str) -> None:
    command = ("unshare", "--mount", "sh", "-ec", MOUNTS, "-", kind, sys.executable, TELL)
    told = subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, check=True, timeout=60).stdout
    first, in_a_container, mounted_again = told.split()
    assert first == in_a_container != mounted_again
