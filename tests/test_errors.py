"""What an error says can be written anywhere."""

import os

import msgspec

from outlive.errors import Misbehaviour


def test_an_error_may_name_a_file_that_is_not_utf_8() -> None:
    """Such an error gets into /status, and a sidecar that can't encode that page ends."""
    name = os.fsdecode(b"caf\xe9")
    error = Misbehaviour(f"the service writes to {name}", f"remove {name}")
    assert msgspec.json.encode(str(error)) == rb'"the service writes to caf\\udce9 - remove caf\\udce9"'
