"""A command that ends the sidecar with its service is suspected by the next sidecar, and reported by the one after."""

import asyncio
from pathlib import Path

import pytest
from tests.replica.alone import Copy
from tests.replica.parts import Request, http, raw, until
from tests.replica.three import ONE, Three

from outlive.replica.last_call import FILE_NAME, LastCall, SentCommand
from outlive.replica.starter import StateMode


def left_in(directory: Path) -> SentCommand:
    return LastCall(directory, is_kept=True).call


async def test_only_a_restarted_sidecar_keeps_the_call_and_only_until_it_is_answered(tmp_path: Path) -> None:
    three = Three(tmp_path, 1)
    three.views[ONE].before_sending(1)
    assert left_in(tmp_path / "r1") == SentCommand()
    three.start(ONE, first_life=False).before_sending(1)
    assert left_in(tmp_path / "r1") == SentCommand(1)
    three.views[ONE].suspects.failed(1, "ended")
    three.views[ONE].before_sending(1)
    assert left_in(tmp_path / "r1") == SentCommand(1, on_trial=True)
    three.answer(ONE, 1)
    assert left_in(tmp_path / "r1") == SentCommand()


async def test_a_trial_that_an_orderly_stop_cuts_short_has_not_failed(tmp_path: Path) -> None:
    view = Three(tmp_path, 1).views[ONE]
    view.last_call.write(SentCommand(1, on_trial=True))
    view.close()
    assert left_in(tmp_path / "r1") == SentCommand(1)


async def test_such_commands_go_to_the_service_alone_until_the_copy_is_ready() -> None:
    """In a pipeline the file would name an innocent one, and each would cost a life."""
    copy, seen = Copy(depth=8), []
    copy.majority.last_call.is_kept = True

    async def answer(request: Request, writer: asyncio.StreamWriter) -> None:
        seen.append((copy.majority.last_call.call.index, copy.applier.in_flight))
        await copy.tiny.count(request, writer)

    copy.tiny.answer = answer
    copy.deliver(1, 2, 3)
    copy.run()
    await copy.ready(3)
    copy.deliver(4)
    await copy.ready(4)
    assert seen == [(1, 1), (2, 1), (3, 1), (0, 1)]
    await copy.close()


@pytest.mark.parametrize("mode", ["volatile", "contract"])
@pytest.mark.parametrize("on_trial", [False, True])
async def test_the_call_of_the_last_life_is_tried_or_reported(mode: StateMode, on_trial: bool) -> None:
    copy = Copy(mode)
    copy.tiny.answer = raw(http(b'{"index": 0}'))
    copy.majority.last_call.write(SentCommand(1, on_trial))
    copy.deliver(1)
    copy.run()
    await until(lambda: copy.majority.suspects.is_in_question(1))
    await until(lambda: copy.majority.rulings.reported(1) or copy.applier.executions)
    assert (bool(copy.majority.rulings.reported(1)), copy.applier.executions) == (on_trial, not on_trial)
    await copy.close()


def test_a_file_that_was_cut_short_names_no_call(tmp_path: Path) -> None:
    (tmp_path / FILE_NAME).touch()
    assert left_in(tmp_path) == SentCommand()
