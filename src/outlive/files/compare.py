"""Two versions of a file, compared block by block."""

import os
from collections.abc import Iterator

from outlive.files.changes import Path, Write

BLOCK_BYTES = 4096
_CHUNK_BYTES = 128 * 1024
"""Two of them stay in the cache of a processor."""


def differences(path: Path, new: int, old: int | None, at: int = 0) -> Iterator[Write]:
    """Yield what the open file `new` holds from `at` on and `old` does not; without `old`, whatever is not zero.

    Beyond its end a file counts as zeros, which is what a file holds that was made longer.
    """
    now, before = bytearray(_CHUNK_BYTES), bytearray(_CHUNK_BYTES)
    while length := os.preadv(new, [now], at):
        known = 0 if old is None else os.preadv(old, [before], at)
        if known < length:
            before[known:length] = bytes(length - known)
        now[length:] = before[length:]  # so that both can be compared as they are: copies would take longer than that
        if now != before:
            for start, end in _differing(now, before, length):
                yield Write(path, at + start, bytes(now[start:end]))
        at += length


def _differing(now: bytearray, before: bytearray, length: int) -> Iterator[tuple[int, int]]:
    """Yield where runs of differing blocks begin and end."""
    began = None
    for start in range(0, length, BLOCK_BYTES):
        end = min(start + BLOCK_BYTES, length)
        if now[start:end] == before[start:end]:
            if began is not None:
                yield began, start
            began = None
        elif began is None:
            began = start
    if began is not None:
        yield began, length
