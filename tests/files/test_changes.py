import pytest

from outlive.errors import Misbehaviour
from outlive.files.changes import Change, File, Gone, Moved, Rights, Write, pack, unpack


def test_changes_come_back_as_they_were() -> None:
    changes: list[Change] = [
        File(b"no \xff text", Rights(0o640, 1, 2)),
        Write(b"a/b", 4096, b"x" * 9000),
        Moved(b"c", b"d"),
        Gone(b"e"),
    ]
    assert unpack(pack(changes)) == changes
    assert len(pack(changes)) < 300


@pytest.mark.parametrize("data", [b"", b"nonsense", pack([])[:-1]])
def test_nonsense_is_refused(data: bytes) -> None:
    with pytest.raises(Misbehaviour, match="no changes of files"):
        unpack(data)
