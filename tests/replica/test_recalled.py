"""What a replica knew by itself is not mixed up with what its ledger has taken from peers since."""

from __future__ import annotations

from pathlib import Path

from tests.replica.alone import Copy
from tests.replica.parts import http, raw, until
from tests.replica.three import ONE, THREE, TWO, Three

from outlive.replica.recalled import FILE_NAME, Recalled


async def test_a_second_restart_does_not_take_the_answers_of_peers_for_its_own(tmp_path: Path) -> None:
    three = Three(tmp_path, 2)
    late = three.views[THREE]
    late.recalled.keep()
    for index in (1, 2):
        three.answer(ONE, index)
        three.answer(TWO, index)
    await until(lambda: late.agreement.agreed == 2)
    again = three.start(THREE)
    assert again.recalled.until == 0
    again.recalled.release()
    assert three.start(THREE).recalled.until == 2


async def test_it_is_kept_until_a_contract_service_has_told_how_far_it_got() -> None:
    copy = Copy("contract")
    copy.tiny.answer = raw(http(b'{"index": 0}'))
    file = copy.majority.recalled._file
    assert file.exists()
    copy.run()
    await copy.ready()
    assert not file.exists()
    await copy.close()


def test_nothing_is_recalled_by_a_file_that_is_damaged(tmp_path: Path) -> None:
    (tmp_path / FILE_NAME).write_text("?")
    assert Recalled(tmp_path, 7).until == 0


def test_the_last_failure_outlives_the_sidecar(tmp_path: Path) -> None:
    assert Recalled(tmp_path, 7).failed == 0
    Recalled(tmp_path, 7).note_failure(5)
    assert Recalled(tmp_path, 7).failed == 5
