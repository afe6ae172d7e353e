"""mypy checks the arguments of ``task.using(...).enqueue()`` in a user's project."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SAMPLE = Path(__file__).with_name("typed_sample.py")


@pytest.mark.extended
def test_mypy_reports_exactly_the_marked_mistakes():
    # The project's configuration and cache make this quick after "make lint".
    command = [sys.executable, "-m", "mypy", str(SAMPLE)]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    found = re.findall(r"^(.+?):(\d+): error: .*\[([a-z-]+)\]$", output.stdout, re.MULTILINE)
    expected = [
        (str(SAMPLE.relative_to(ROOT)), str(number), marker[1])
        for number, line in enumerate(SAMPLE.read_text().splitlines(), 1)
        if (marker := re.search(r"# error: ([a-z-]+)", line))
    ]
    assert found == expected, output.stdout + output.stderr
