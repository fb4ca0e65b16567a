"""Reads whose answer waits until a majority has answered the writes as this copy did."""

from collections.abc import AsyncIterator

import pytest
from tests.replica.parts import Echo, TinyService, batch_of, command, until
from tests.replica.test_reads import Copy

from outlive.replica.reads import READ_LOST
from outlive.types import Index, ReadMode, Reply

HELD = pytest.mark.parametrize(("mode", "at_least"), [(ReadMode.LINEARIZABLE, 0), (ReadMode.STALE, 1)])


@pytest.fixture
async def unheard(service: TinyService, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Copy]:
    """A copy that has answered one write. Its peers hear of that once `monkeypatch` is undone."""
    monkeypatch.setattr(Echo, "send", lambda *_: None)
    copy = Copy(service.address)
    copy.ordering.deliver(batch_of(command(1)))
    await until(lambda: copy.applier.applied == 1)
    yield copy
    await copy.close()


async def take_and_hold(copy: Copy, service: TinyService, mode: ReadMode, at_least: Index) -> None:
    copy.take(mode, at_least)
    await until(lambda: len(service.got) == 2 and not copy.pool.busy)
    assert not copy.replies


@HELD
async def test_it_leaves_once_the_write_is_agreed(
    unheard: Copy, service: TinyService, monkeypatch: pytest.MonkeyPatch, mode: ReadMode, at_least: Index
) -> None:
    await take_and_hold(unheard, service, mode, at_least)
    monkeypatch.undo()
    assert (await unheard.replied()).index == 1


@HELD
async def test_it_is_refused_if_the_copy_is_rebuilt(
    unheard: Copy, service: TinyService, mode: ReadMode, at_least: Index
) -> None:
    """This copy may have failed at the write that the client was told of."""
    await take_and_hold(unheard, service, mode, at_least)
    unheard.applier.lose()
    unheard.reads.release()
    assert await unheard.replied() == Reply(READ_LOST, 0)


async def test_a_stale_read_that_names_no_index_waits_for_nobody(unheard: Copy) -> None:
    unheard.take(ReadMode.STALE)
    assert (await unheard.replied()).outcome.status == 200
