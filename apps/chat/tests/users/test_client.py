"""What callers of the users service are told when a front door answers in its place."""

import httpx2
import pytest

from chat.problems import Refused, problem
from chat.users.client import _refusal


@pytest.mark.parametrize(
    ("method", "status", "code", "told"),
    [
        ("GET", 504, "read_timeout", "unavailable"),
        ("POST", 503, "not_ready", "unavailable"),
        ("POST", 504, "outcome_unknown", "outcome_unknown"),
        ("POST", 409, "name_taken", "name_taken"),
    ],
)
def test_a_passing_failure_gets_a_code_that_clients_retry(method: str, status: int, code: str, told: str) -> None:
    answer = problem(Refused(status, code, "No"))
    response = httpx2.Response(status, headers=answer.raw_headers, content=bytes(answer.body))
    assert _refusal(method, response).code == told
