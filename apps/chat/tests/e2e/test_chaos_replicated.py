"""Fifty people chat while apps and sidecars die: what was accepted reaches everybody once, in one order."""

import asyncio
import random
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from deploy.replicated import Replicated
from tests.e2e.people import arrived, chat_during, judge, signed_in

SEED = 1
"""Of what is said and killed when; what else the machine does is never the same."""
CLIENTS = 50
CALM_SECONDS = (1.5, 4.0)
"""Between one kill and the next."""
WHAT = (("--app",), ("--sidecar",), ())


@pytest.mark.timeout(400)
@pytest.mark.parametrize("kills", [6, pytest.param(15, marks=pytest.mark.long)])
async def test_what_was_accepted_reaches_everybody_once_and_in_one_order(tmp_path: Path, kills: int) -> None:
    draw = random.Random(SEED)
    async with Replicated(tmp_path) as chat, AsyncExitStack() as stack:
        clients = await signed_in(chat.urls, CLIENTS, draw)
        await asyncio.gather(*(stack.enter_async_context(client.online()) for client in clients))
        accepted = await chat_during(kill_often(chat, kills, draw), clients, draw)
        await arrived(clients, accepted)
        one, *others = await chat.dumps()
    assert sum(client.reconnects for client in clients), "nobody lost a socket: the kills hit nothing"
    judge(clients, accepted)
    assert others == [one, one], "the copies' databases differ"


async def kill_often(chat: Replicated, kills: int, draw: random.Random) -> None:
    """Kill a copy's app, its sidecar or both, again and again."""
    for _ in range(kills):
        await asyncio.sleep(draw.uniform(*CALM_SECONDS))
        await chat.kill(f"r{draw.randint(1, 3)}", *draw.choice(WHAT))
