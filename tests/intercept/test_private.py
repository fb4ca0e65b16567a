"""Private paths that are written oddly. `test_front` has the disguises of requests."""

import pytest

from outlive.intercept.policy import Mode, Route
from outlive.intercept.private import PrivatePath


@pytest.mark.parametrize(
    ("private", "target", "is_refused"),
    [
        ("//api//./state;v=1?all", b"/api/state", True),
        ("/api/state", b"/apistate", True),
        ("/api/state", b"/apistate;x", True),
        ("/v1.0/state", b"/v1.0state", True),
        ("/api/v1/state", b"/apiv1/state", True),
        ("/z%C3%A4hler", b"/z%E4hler", True),
        ("/?dump", b"/", True),
        ("/?dump", b"/a%3F", False),
        ("/?dump", b"/a", False),
        ("/state", b"/search/state%20tax%3F", False),
    ],
)
def test_only_the_names_count(private: str, target: bytes, is_refused: bool) -> None:
    assert (PrivatePath(private).refusal(target, Route("**", Mode.READ)) is not None) == is_refused
