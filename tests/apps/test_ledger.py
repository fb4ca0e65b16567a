"""The counter in a database: its changes survive `kill -9`, which is all that replication by files asks for."""

from pathlib import Path

from tests.apps.service import running


def test_it_goes_on_with_what_it_has_answered(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    with running("ledger", tmp_path) as ledger:
        assert ledger.ask("GET", "/integer").body == b'{"value": 0}'
        assert ledger.ask("POST", "/integer", b'{"op":"INC","value":5}')[:2] == (201, b'{"value": 5}')
        assert ledger.ask("POST", "/integer", b'{"op":"DEC","value":2}')[:2] == (201, b'{"value": 3}')
    with running("ledger", tmp_path) as ledger:
        assert ledger.ask("GET", "/integer")[:2] == (200, b'{"value": 3}')
