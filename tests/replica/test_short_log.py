"""A disk was set back unnoticed, so the log lacks a command that a peer knows to be answered."""

import asyncio
from pathlib import Path

import pytest
from tests.replica import alone, test_reads
from tests.replica.copies import Copy, Mesh
from tests.replica.parts import TinyService, until

from outlive import limits
from outlive.errors import LogsDiffer
from outlive.replica.reads import READ_TIMEOUT


async def test_the_replica_ends_but_not_while_it_may_just_be_behind(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "STALL_SECONDS_MAX", 0.01)
    copy = alone.Copy()
    copy.ordering.heard, copy.ordering.quorum = 1, False
    copy.deliver(1, 2)
    copy.majority.agreement.agreed = 3
    copy.run()
    try:
        await until(lambda: len(copy.ordering.barriers_waiting) == 2)
        copy.ordering.answer_barriers()
        await until(lambda: bool(copy.ordering.barriers_waiting))
        copy.ordering.heard = 2
        copy.ordering.answer_barriers()
        with pytest.raises(LogsDiffer, match="the log ends at command 2, but 3 was answered"):
            await copy.failed()
    finally:
        await copy.close()


async def test_no_read_misses_that_command_meanwhile(service: TinyService) -> None:
    copy = test_reads.Copy(service.address)
    copy.majority.agreement.agreed = 1
    copy.take(seconds=0)
    await asyncio.sleep(0)
    await until(lambda: not copy.ordering.barriers_waiting)
    copy.reads.sweep(ready=True)
    assert ((await copy.replied()).outcome, copy.pool.connected) == (READ_TIMEOUT, False)
    await copy.close()


async def test_a_start_that_waits_long_for_the_log_says_so(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """If the logs of all replicas end before their snapshots, it waits for ever."""
    monkeypatch.setattr(limits, "LEADERLESS_SECONDS_MAX", 0.05)
    copy = Copy(1, tmp_path, Mesh(), depth=1)
    copy.restorer.log_is_coming = lambda: True
    copy.run()
    try:
        await until(lambda: "no peer has sent the log" in copy.restorer.why_waiting)
        copy.restorer.log_is_coming = lambda: False
        await copy.ready(0)
        assert not copy.restorer.why_waiting
    finally:
        await copy.close()
