import os
import tempfile

from hypothesis import given
from hypothesis import strategies as st

from outlive.files.compare import BLOCK_BYTES, differences

PIECES = st.lists(st.sampled_from([b"\0" * BLOCK_BYTES, b"a" * BLOCK_BYTES, b"b" * 5000, b"c"]), max_size=90)


def opened(data: bytes) -> int:
    descriptor, name = tempfile.mkstemp()
    os.unlink(name)
    os.pwrite(descriptor, data, 0)
    return descriptor


@given(PIECES, st.none() | PIECES)
def test_the_differences_make_the_old_file_like_the_new(new: list[bytes], old: list[bytes] | None) -> None:
    one, other = opened(b"".join(new)), opened(b"".join(old or []))
    try:
        changes = [*differences(b"x", one, None if old is None else other)]
        size = os.fstat(one).st_size
        os.ftruncate(other, size)
        for change in changes:
            os.pwrite(other, change.data, change.at)
        assert os.pread(other, size + 1, 0) == b"".join(new)
        if new == old:
            assert not changes
    finally:
        os.close(one)
        os.close(other)
