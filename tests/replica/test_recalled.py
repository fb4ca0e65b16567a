"""What a replica knew by itself is not mixed up with what its ledger has taken from peers since."""

from pathlib import Path

from tests.replica.alone import Copy
from tests.replica.parts import batch_of, command, http, raw, until
from tests.replica.three import ONE, THREE, TWO, Three

from outlive.replica.answers import NOT_EXECUTED, UNKNOWN
from outlive.replica.apply import OUTCOME_FORGOTTEN
from outlive.replica.majority import SET_ASIDE
from outlive.replica.notes import Report, note_command
from outlive.replica.recalled import FILE_NAME, Recalled
from outlive.types import Outcome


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


async def test_a_copy_that_has_passed_a_command_by_is_not_taken_to_hold_it_after_a_restart(tmp_path: Path) -> None:
    """It was working off the writes between the command and its reports. One that can't be emptied would stay down."""
    three = Three(tmp_path, 2)
    for view in three.views.values():
        view.agreement.in_contract_state = True
        view.suspects.try_report(1, "ended")
    await until(lambda: three.views[ONE].rulings.of(1))
    three.views[ONE].record(1, command(1), Outcome(502, b"", b""), NOT_EXECUTED, more=True)
    three.answer(ONE, 2)
    again = three.start(ONE, first_life=False)
    again.agreement.in_contract_state = True
    assert not again.rulings.of(1), "the log is read a few slots at a time"
    await until(lambda: again.rulings.of(1))
    assert (again.recalled.until, again.wrong.at) == (2, 0)


async def test_nor_is_it_if_the_disk_did_not_know_yet_that_the_ruling_is_chosen() -> None:
    copy = Copy("contract")
    copy.tiny.answer = raw(http(b'{"index": 2}'))
    copy.deliver(1, 2)
    copy.ordering.heard = copy.majority.recalled.until = 2
    copy.ordering.deliver(batch_of(note_command(Report(1, ONE, b"", "ended"), b"n" * 16, 0, 0)))
    copy.majority.agreement._adopt(NOT_EXECUTED + UNKNOWN)
    copy.ordering.quorum = False
    copy.run()
    await until(lambda: copy.ordering.barriers_waiting)
    copy.ordering.heard, copy.ordering.quorum = 3, True
    copy.ordering.on_delivered()
    copy.ordering.answer_barriers()
    await copy.ready(3)
    assert copy.process.restarts == 0
    await copy.close()


async def test_a_copy_that_has_stored_what_peers_say_is_set_aside_is_marked_at_once(tmp_path: Path) -> None:
    """Its log lacks the reports yet. After a restart its ledger would say that it had passed the command by."""
    three = Three(tmp_path, 1)
    late = three.views[THREE]
    late.agreement.in_contract_state, three.orderings[THREE].heard = True, 1
    for me in (ONE, TWO):
        three.views[me].suspects.try_report(1, "ended")
    await until(lambda: late.agreement.was_not_executed(1))
    late.record(1, command(1), OUTCOME_FORGOTTEN, UNKNOWN, more=False)
    assert [(trouble.at, trouble.why) for trouble in three.troubles[THREE]] == [(1, SET_ASIDE)]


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
    Recalled(tmp_path, 7).note_server_error(5)
    assert Recalled(tmp_path, 7).failed == 5
