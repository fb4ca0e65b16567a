"""On a slow network nothing large is repeated while its first copy waits. The repeats would crowd out all else."""

import asyncio
import socket

from tests.ordering.cluster import Cluster, Host, batch, until

from outlive.consensus.messages import Learn
from outlive.wire import Channel

LARGE_BATCH = batch("x" * 500_000)
LARGE = len(LARGE_BATCH.payload)


def stop_reading(reader: Host, sender: Host) -> asyncio.Transport:
    transport = reader.mesh._accepted[sender.me].transport
    transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
    transport.pause_reading()
    return transport


async def test_a_batch_that_is_still_on_its_way_is_not_sent_again(durable: Cluster) -> None:
    await durable.start()
    leader = await durable.leader()
    for host in {*durable.hosts.values()} - {leader}:
        stop_reading(host, leader)
        host.ordering._running = False  # or it would stand for election, and get the batch in a Promise
    assert leader.ordering.propose(LARGE_BATCH)
    await until(lambda: not leader.leads())  # three repeats are due before that
    assert leader.mesh.statistics().sent_bytes // LARGE == 2


async def test_a_small_batch_that_is_held_up_is_not_sent_again(durable: Cluster) -> None:
    """What is ahead of it is more than the peer takes in, and less than a backlog."""
    await durable.start()
    leader, small = await durable.leader(), batch("x" * 2000)
    for host in {*durable.hosts.values()} - {leader}:
        stop_reading(host, leader)
        host.ordering._running = False
        leader.mesh.send((host.me,), bytes(320_000), Channel.STATE)
    leader.mesh.flush()
    before = leader.mesh.statistics().sent_bytes
    assert leader.ordering.propose(small)
    await until(lambda: not leader.leads())  # five repeats to each are due before that; the first may come just early
    assert (leader.mesh.statistics().sent_bytes - before) // len(small.payload) in (2, 3, 4)


async def test_a_peer_that_asks_again_gets_no_second_answer_behind_the_first(durable: Cluster) -> None:
    await durable.start()
    leader, teller = await durable.leader(), await durable.follower()
    assert leader.ordering.propose(LARGE_BATCH)
    await durable.all_read(1)
    slot = teller.read[-1].point
    assert leader.ordering.propose(batch("so that the first is on disk as chosen"))
    await until(lambda: teller.ordering._stored_chosen >= slot)
    paused, question = stop_reading(leader, teller), teller.ordering._codec.encode(Learn(slot))
    before = teller.mesh.statistics().sent_bytes
    for _ in range(3):
        teller.ordering.on_message(leader.me, question)
    assert (teller.mesh.statistics().sent_bytes - before) // LARGE == 1
    paused.resume_reading()
    await until(lambda: not teller.mesh.is_backlogged(leader.me))
    teller.ordering.on_message(leader.me, question)
    assert (teller.mesh.statistics().sent_bytes - before) // LARGE == 2
