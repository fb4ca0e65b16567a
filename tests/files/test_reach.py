"""A replica is ready only while the service comes up somewhere."""

import asyncio
import gc
from typing import cast

import pytest
from tests.files.trio import ONE, Trio
from tests.free_ports import free_port
from tests.ordering.cluster import until

from outlive import limits
from outlive.files.gate import reset
from outlive.files.reach import Reach, _welcomes


async def test_a_release_that_starts_nowhere_is_noticed(trio: Trio, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LEADERLESS_SECONDS_MAX", 1)
    notebook, broken = trio.command, trio.home / "broken"
    trio.command = lambda work, port: ["sh", "-c", f'[ ! -e {broken} ] && exec "$@"', "sh", *notebook(work, port)]
    await trio.start()
    reach = Reach(lambda: trio.lives[ONE].copy.mirror.reign, trio.lives[ONE].copy.welcome)
    assert not reach.served
    watching = asyncio.create_task(reach.run())
    await until(lambda: reach.served)
    broken.touch()
    trio.lives[trio.executing()].host.ordering.hand_over()
    await until(lambda: not reach.served)
    watching.cancel()
    await asyncio.wait([watching])


async def test_a_gate_that_resets_leaves_no_error_behind() -> None:
    """The event loop would find it when garbage is collected, and that ends a sidecar."""
    loop = asyncio.get_running_loop()
    unheard: list[object] = []
    loop.set_exception_handler(lambda loop, context: unheard.append(context))

    def turn_away(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        loop.call_later(0.005, lambda: reset(cast("asyncio.Transport", writer.transport)))  # a dropped writer closes

    async with await asyncio.start_server(turn_away, "127.0.0.1", port := free_port()):
        with pytest.MonkeyPatch.context() as patch:  # it takes the error only if it is collected first
            patch.delattr(asyncio.StreamReaderProtocol, "__del__")
            assert not await _welcomes(f"127.0.0.1:{port}", b"welcome")
            await asyncio.sleep(0)
            gc.collect()
    assert not unheard
