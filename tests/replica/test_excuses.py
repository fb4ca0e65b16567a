"""What copies are still held to where commands are excused."""

from __future__ import annotations

from tests.replica.three import answer

from outlive.replica.answers import DIGEST_BYTES, matching_count
from outlive.replica.excuses import Excuses


def test_only_the_status_counts_where_commands_are_excused() -> None:
    excuses = Excuses()
    excuses.add(4, 5, lost=False)
    binding = excuses.binding(3, 4 * answer(200, b"monday"))
    each = [binding[at : at + DIGEST_BYTES] for at in range(0, len(binding), DIGEST_BYTES)]
    assert [matching_count(answer(200, b"tuesday"), one) for one in each] == [0, 1, 1, 0]
    assert not any(matching_count(answer(404), one) for one in each)
    assert [index for index in range(9) if index in excuses] == [4, excuses.last] == [4, 5]
