"""A replica is ready only while the service comes up somewhere."""

from __future__ import annotations

import asyncio

import pytest
from tests.files.trio import ONE, Trio
from tests.ordering.cluster import until

from outlive import limits
from outlive.files.reach import Reach


async def test_a_release_that_starts_nowhere_is_noticed(trio: Trio, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LEADERLESS_SECONDS_MAX", 1)
    notebook, broken = trio.command, trio.home / "broken"
    trio.command = lambda work, port: ["sh", "-c", f'[ ! -e {broken} ] && exec "$@"', "sh", *notebook(work, port)]
    await trio.start()
    reach = Reach(lambda: trio.lives[ONE].copy.mirror.reign)
    assert not reach.served
    watching = asyncio.create_task(reach.run())
    await until(lambda: reach.served)
    broken.touch()
    trio.lives[trio.executing()].host.ordering.hand_over()
    await until(lambda: not reach.served)
    watching.cancel()
    await asyncio.wait([watching])
