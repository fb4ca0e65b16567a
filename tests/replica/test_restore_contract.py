"""Restoring a `contract` service, which goes on from its own state where it may."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from tests.replica.copies import Copy, Keeper, Mesh, bodies
from tests.replica.parts import Request, batch_of, command, http, until
from tests.storage.made import CLUSTER, made

from outlive import limits
from outlive.replica.letters import letter
from outlive.replica.peers import CODEC, Answers
from outlive.replica.restore import Doubt
from outlive.replica.sessions import SessionTable
from outlive.storage.snapshot_file import Snapshot
from outlive.storage.snapshots import SnapshotStore
from outlive.types import ReplicaId


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SWEEP_SECONDS", "TICK_SECONDS", "CHECKPOINT_SETTLE_SECONDS", "BACKOFF_SECONDS_MIN"):
        monkeypatch.setattr(limits, name, 0.005)
    monkeypatch.setattr(limits, "SNAPSHOT_TELL_SECONDS", 0.02)


class Lasting(Keeper):
    """A contract service: what it keeps outlives its process."""

    async def start(self) -> None:
        kept, last = self.kept, self.last_index
        await super().start()
        self.kept, self.last_index = kept, last


@pytest.fixture
async def contract(tmp_path: Path) -> AsyncIterator[Copy]:
    copy = Copy(1, tmp_path, Mesh(), mode="contract", depth=1, keeper=Lasting())
    yield copy
    await copy.close()


async def next_life(contract: Copy, tmp_path: Path) -> Copy:
    """Return another sidecar for a service that has executed 15 commands, with a snapshot after the tenth."""
    contract.run()
    contract.deliver(*range(1, 16))
    await contract.has_snapshot(10)
    await contract.ready(15)
    await contract.close()
    again = Copy(1, tmp_path, Mesh(), contract.ordering.log, mode="contract", depth=1, keeper=contract.keeper)
    again.majority.agreement._skip(10)  # a checkpoint makes the ledger durable, but this one gets a new ledger
    return again


async def test_a_contract_service_that_is_far_enough_needs_no_restore(contract: Copy, tmp_path: Path) -> None:
    again = await next_life(contract, tmp_path)
    again.ordering.trim(again.ordering.base_at(10))
    again.run()
    again.deliver(3, 16)
    await again.ready(17)
    assert again.keeper.puts == 0
    assert again.keeper.kept == [*bodies(1, 15), b"16"]
    await again.close()


@pytest.mark.parametrize("can_be_emptied", [True, False])
async def test_a_contract_service_answers_anew_what_was_not_agreed_under_other_fields(
    contract: Copy, tmp_path: Path, can_be_emptied: bool
) -> None:
    again = await next_life(contract, tmp_path)
    again.majority.first_weakened, again.recovery.starter.can_be_emptied = 15, lambda: can_be_emptied
    again.run()
    await again.ready(15)
    assert again.keeper.puts == can_be_emptied
    await again.close()


async def test_a_contract_service_goes_on_from_a_snapshot_that_is_only_slots_without_commands_ahead(
    tmp_path: Path,
) -> None:
    """As after a deploy without a write: the log then starts after the no-op of a Raft leader."""
    made(SnapshotStore(tmp_path, CLUSTER), 1, b"0", index=0)
    copy = Copy(1, tmp_path, Mesh(), [batch_of()], mode="contract", depth=1, keeper=Lasting(), trimmed=1)
    copy.run()
    copy.deliver(1)
    await copy.ready(1)
    assert (copy.keeper.puts, copy.keeper.kept) == (0, [b"1"])
    await copy.close()


@pytest.mark.parametrize("at_peers", ["set aside", "failed", "forgotten"])
async def test_a_contract_service_that_holds_what_a_peers_snapshot_lacks_gets_it(tmp_path: Path, at_peers: str) -> None:
    """Its machine died between storing the command and noting the answer. The log now starts after the command."""
    sessions, keeper = SessionTable(), Lasting()
    if at_peers == "set aside":
        sessions.keep(letter(2, command(2), "ended"))
    made(SnapshotStore(tmp_path, CLUSTER), 2, b"1\n1", sessions.dump())
    keeper.kept, keeper.last_index = bodies(1, 2), 2
    log = [batch_of(command(name)) for name in (1, 2, 3)]
    copy = Copy(1, tmp_path, Mesh(), log, mode="contract", depth=1, keeper=keeper, trimmed=2)
    if at_peers == "set aside":
        copy.applier.majority.agreement._skip(2)  # as if the answers were heard, so that only the letter tells
    if at_peers == "forgotten":  # the peers began with that snapshot themselves, and are heard first
        agreement = copy.majority.agreement
        for peer in map(ReplicaId, (2, 3)):
            agreement.on_message(peer, CODEC.encode(Answers(3, b"", 2, 3, 0, agreement.kind)))
        assert agreement.gap_end() == 2
    copy.run()
    await copy.ready(3)
    assert keeper.kept == [b"1", b"3"]
    await copy.close()


async def test_a_contract_service_behind_the_log_gets_the_snapshot(contract: Copy) -> None:
    contract.run()
    contract.deliver(*range(1, 16))
    await contract.has_snapshot(10)
    await contract.ready(15)
    contract.ordering.trim(contract.ordering.base_at(10))
    contract.keeper.kept, contract.keeper.last_index = bodies(1, 4), 4
    emptied = asyncio.Event()
    contract.process.forget = emptied.set
    await contract.process.kill()
    await until(lambda: not contract.recovery.ready)
    await contract.ready(15)
    assert emptied.is_set(), "an import may only add to what is there"
    assert contract.keeper.puts == 1
    assert contract.keeper.kept == bodies(1, 15)
    assert contract.keeper.bodies() == bodies(11, 15)


async def test_a_contract_service_that_can_not_be_emptied_serves_from_a_doubted_snapshot(
    contract: Copy, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The log is whole, but is no way out: the service keeps its state elsewhere, and would not begin anew."""

    async def doubt(snapshot: Snapshot) -> Doubt:
        return Doubt("it can't be read back", certain=False)

    again = await next_life(contract, tmp_path)
    monkeypatch.setattr(again.restorer, "_read_back", doubt)
    again.applier.majority.wrong.set(12)
    again.run()
    await again.ready(15)
    assert (again.keeper.kept, again.restorer.unconfirmed) == (bodies(1, 15), "it can't be read back")
    await again.close()


async def test_a_contract_service_is_not_believed_after_a_restore_that_broke_off(contract: Copy) -> None:
    """It has imported a part, and tells index 0. The log must not be executed on top of that.

    Its answers say nothing of its state, or comparing them would find the fault as well.
    """
    keeper = contract.keeper

    def empty() -> None:
        keeper.kept, keeper.last_index = [], 0

    async def import_half(request: Request, writer: asyncio.StreamWriter) -> None:
        if request.line.startswith("POST"):
            keeper.kept.append(request.body)
            keeper.last_index = int(request.fields["log-index"])
            writer.write(http(b"ok"))
            return
        if request.line.startswith("PUT"):
            keeper.kept, keeper.refuse_put = bodies(1, 4), 1
        await keeper.serve(request, writer)

    keeper.answer, contract.process.forget = import_half, empty
    contract.run()
    contract.deliver(*range(1, 16))
    await contract.has_snapshot(10)
    await contract.ready(15)
    empty()
    await contract.process.kill()
    await until(lambda: keeper.puts)
    await contract.ready(15)
    assert keeper.kept == bodies(1, 15)
