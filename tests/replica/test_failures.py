"""Whose a reset of the connection was. The other verdicts show in the rebuilds of `test_recovery`."""

from __future__ import annotations

import asyncio
import socket
import struct

import pytest
from tests.replica.alone import Copy, misbehave_at
from tests.replica.parts import Request, batch_of, command


async def reset(_: Request, writer: asyncio.StreamWriter) -> None:
    writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    writer.transport.abort()


@pytest.mark.parametrize("is_kept", [False, True])
@pytest.mark.parametrize(
    ("size", "resets", "statuses", "restarts"),
    [(10, 1, [200, 200], 1), (5000, 1, [200, 200], 1), (5000, 99, [502, 502], 1)],
)
async def test_a_reset_is_a_failure_only_of_a_service_that_does_it_again(
    size: int, resets: int, statuses: list[int], restarts: int, is_kept: bool
) -> None:
    copy = Copy()
    copy.tiny.answer = misbehave_at(copy, b"x" * size, reset, times=resets)
    copy.run()
    copy.deliver(*[9] * is_kept)
    for name in (1, 2):
        copy.ordering.deliver(batch_of(command(name, body=b"x" * size)))
    try:
        await copy.ready(2 + is_kept)
        assert ([one.outcome.status for one in copy.applied[-2:]], copy.process.restarts) == (statuses, restarts)
    finally:
        await copy.close()


async def test_what_was_sent_with_an_undecided_command_holds_no_passed_calls_up() -> None:
    """The copy does not get to those commands before an operator has decided."""
    copy = Copy()
    copy.applier.alone_until = 2
    assert copy.applier.is_trying
    copy.applier.majority.rulings.undecided = 1
    assert not copy.applier.is_trying
