"""The demo holds what it claims, and says so by its exit code."""

import subprocess
from pathlib import Path

import pytest

from outlive.ops.demo import counter_command

ROOT = Path(__file__).parents[2]


@pytest.mark.slow
def test_the_demo_tells_its_story_and_exits_0() -> None:
    done = subprocess.run(["make", "--silent", "demo"], cwd=ROOT, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    assert done.stdout == ""
    assert "✗" not in done.stderr
    for claim in ("which executes the service", "which leads", "the three values are equal"):
        assert claim in done.stderr
    assert done.stderr.count("none was lost, none done twice") == 2


def test_the_counter_is_found() -> None:
    program, app = counter_command()
    assert Path(program).exists()
    assert Path(app).read_text().count("/integer")
