"""Manifests that are refused."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.storage.made import CLUSTER, facts

from outlive import limits
from outlive.errors import StorageBroken
from outlive.storage.manifest import Chunk, Manifest, seal, unseal


def test_another_format_is_refused() -> None:
    sealed = bytearray(seal(Manifest(CLUSTER, "http", facts(1), (), ())))
    assert unseal(bytes(sealed)).cluster == CLUSTER
    sealed[17] += 1
    with pytest.raises(StorageBroken, match="format 2, this release reads 1"):
        unseal(bytes(sealed))


@pytest.mark.parametrize(
    "chunk",
    [Chunk(0, b"h" * 32), Chunk(-1, b"h" * 32), Chunk(limits.SNAPSHOT_CHUNK_BYTES + 1, b"h" * 32), Chunk(5, b"h" * 31)],
)
def test_impossible_chunks_are_refused(chunk: Chunk) -> None:
    with pytest.raises(StorageBroken, match="impossible"):
        unseal(seal(Manifest(CLUSTER, "http", facts(1), (chunk,), ())))


def test_a_manifest_of_too_much_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SNAPSHOT_BYTES_MAX", 9)
    with pytest.raises(StorageBroken, match="larger than 9 bytes"):
        unseal(seal(Manifest(CLUSTER, "http", facts(1), (Chunk(5, b"h" * 32),) * 2, ())))


@settings(deadline=None)
@given(st.binary(max_size=200) | st.binary(max_size=100).map(lambda rest: b"outlive snapshot\0\1" + rest))
def test_no_bytes_make_unseal_fail_otherwise(data: bytes) -> None:
    with pytest.raises(StorageBroken):
        unseal(data)
