"""A replica whose disk was set back hears of it before it takes part, and does not forget it."""

import asyncio
from pathlib import Path

import pytest
from tests.ordering.cluster import Cluster
from tests.transport.host import ME, PEER, Host, read_hello, refusal, until

from outlive.consensus.core import Change
from outlive.errors import IdentityRefused
from outlive.transport.dismissal import Dismissal
from outlive.wire import Refusal


async def test_a_sole_voter_asks_those_that_its_settings_name_and_stays_away(tmp_path: Path) -> None:
    """It needs nobody's vote. So it acknowledged writes, until it had enough commits to be believed again."""
    host = Host(tmp_path, alone=True)
    async with host.playing_peer() as connections, asyncio.timeout(10):
        starting = asyncio.create_task(host.mesh.start())
        reader, writer = await connections.get()
        await read_hello(reader)
        writer.write(refusal(Refusal.ROLLED_BACK, "it has too few commits"))
        await until(lambda: host.dismissed)
        assert not starting.done()
        await starting
    await host.close()
    with pytest.raises(IdentityRefused, match="too few commits"):
        Host(tmp_path, alone=True)


async def test_one_that_is_dismissed_while_it_starts_takes_no_part(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    host, answers = cluster.make(ME), list[str]()
    asyncio.get_running_loop().call_soon(lambda: host.mesh.on_refused(IdentityRefused("it was set back")))
    await host.ordering.start()
    host.ordering.change(Change(PEER, None), answers.append)
    await cluster.stop()
    assert answers == ["this replica is only starting; ask again"]


def test_a_rescue_ends_a_dismissal(tmp_path: Path) -> None:
    Dismissal(tmp_path, epoch=1).keep("it has too few commits")
    Dismissal(tmp_path, epoch=2).refuse_if_kept()
