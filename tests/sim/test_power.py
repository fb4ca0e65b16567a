"""What a power cut leaves of a replica's answers."""

from pathlib import Path

from outlive.sim.power import LEDGER, Power


def test_a_power_cut_takes_what_the_disk_was_not_told_to_take(tmp_path: Path) -> None:
    power, boots = Power(), set[str]()
    ledger = tmp_path / LEDGER
    ledger.write_bytes(b"one")
    power.fsync_path(ledger)
    ledger.write_bytes(b"one, two")
    boots.add(power.cache_id(tmp_path))
    power.cut([tmp_path, tmp_path / "empty"])
    assert ledger.read_bytes() == b"one"
    assert len({power.cache_id(tmp_path), *boots}) == 2


def test_what_was_never_synced_is_gone(tmp_path: Path) -> None:
    (tmp_path / LEDGER).write_bytes(b"one")
    Power().cut([tmp_path])
    assert not (tmp_path / LEDGER).exists()
