"""Slow pages are bounded. What they say is tested with real hosts, in test_serve.py."""

import asyncio

from tests.ops.test_admin import parsed
from tests.replica.parts import until

from outlive.ops.hosts.pages import ANSWERING_MAX, Pages


async def test_one_question_too_many_is_refused() -> None:
    pages = Pages(dict, lambda: asyncio.sleep(0, []), lambda path: asyncio.sleep(0, {}))
    statuses: list[int] = []
    for _ in range(ANSWERING_MAX + 1):
        pages.handle(parsed("GET", "/checks"), lambda outcome, *_: statuses.append(outcome.status))
    await until(lambda: len(statuses) > ANSWERING_MAX)
    assert statuses == [503] + [200] * ANSWERING_MAX
