"""``smoke.txt`` has a test for each promise of the manual."""

import re

import pytest

from tests.docs.pages import ROOT, section

SMOKE = (ROOT / "tests/smoke.txt").read_text("utf-8")


@pytest.mark.parametrize(
    ("page", "title"),
    [("design/reliability", "Guarantees"), ("reference/redis-and-celery", "When a part fails")],
)
def test_each_row_has_a_test(page, title):
    _header, *promises = re.findall(r"^\| (.+?) \|", section(page, title), re.MULTILINE)
    assert promises
    assert [promise for promise in promises if f"# {promise}\ntests/" not in SMOKE] == []
