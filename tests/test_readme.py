"""README's first block is what a newcomer types first, so it has to be right, and it has to work."""

import re
import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[1]


def first_block() -> list[str]:
    """Return the commands of README's first code block, whether fenced or indented, without prompts and comments."""
    readme = (ROOT / "README.md").read_text()
    block = re.search(r"^```\w*\n(.*?)^```$|((?:^ {4}.*\n)+)", readme, re.MULTILINE | re.DOTALL)
    assert block is not None, "README has no code block"
    lines = (line.split("#")[0].strip().removeprefix("$ ") for line in (block[1] or block[2]).splitlines())
    return [line for line in lines if line]


def test_the_first_block_is_demo_and_test() -> None:
    """Neither is run here: tests/ops/test_demo.py runs the demo, and the second runs this very test."""
    assert first_block() == ["make demo", "make test"]
    for command, does in zip(first_block(), ("outlive demo", "-m pytest"), strict=True):
        planned = subprocess.run([*command.split(), "--dry-run"], cwd=ROOT, capture_output=True, text=True)
        assert planned.returncode == 0, planned.stderr
        assert does in planned.stdout
