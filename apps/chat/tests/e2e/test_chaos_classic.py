"""Servers and services of the classic deployment are stopped and started once: nothing accepted is lost.

Unlike in the replicated deployment, much stands still meanwhile; docs/deployments.md tells what.
"""

import asyncio
import random
from collections.abc import Sequence
from contextlib import AsyncExitStack

import pytest

from deploy.classic import Classic
from deploy.process import Server, workspace
from tests.e2e.people import arrived, chat_during, judge, signed_in

CLIENTS = 20
STOPPED_SECONDS = 2.0
CALM_SECONDS = 1.0
ON_THE_WAY = ("PostgreSQL", "Kafka", "web-1", "router-1")
"""Some parts that messages pass. The long case stops all of them."""


@pytest.mark.timeout(400)
@pytest.mark.parametrize("names", [ON_THE_WAY, pytest.param(None, marks=pytest.mark.long)], ids=["some", "all"])
async def test_nothing_accepted_is_lost_when_parts_are_stopped_and_started(names: Sequence[str] | None) -> None:
    draw = random.Random(1)
    with workspace() as directory:
        async with Classic(directory) as chat, AsyncExitStack() as stack:
            clients = await signed_in([chat.gateway.url], CLIENTS, draw)
            await asyncio.gather(*(stack.enter_async_context(client.online()) for client in clients))
            parts = {part.name: part for part in (*chat.servers, *chat.services)}
            accepted = await chat_during(stop_and_start([parts[name] for name in names or parts]), clients, draw)
            await arrived(clients, accepted)
    judge(clients, accepted)


async def stop_and_start(parts: Sequence[Server]) -> None:
    """Stop one after the other, and start it again after a while."""
    for part in parts:
        await part.stop()
        await asyncio.sleep(STOPPED_SECONDS)
        await part.start()
        await asyncio.sleep(CALM_SECONDS)
