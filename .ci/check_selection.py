"""Fail if a test file has no test that the marker expression in the first argument selects."""

import sys

import pytest


class SelectionCheck:
    def __init__(self):
        self.files = set()
        self.unselected = []

    def pytest_collectstart(self, collector):
        if isinstance(collector, pytest.Module):
            self.files.add(collector.path)

    def pytest_collection_finish(self, session):
        selected = {item.path for item in session.items}
        self.unselected = sorted(self.files - selected)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self):
        return True  # Run nothing. Unlike --collect-only, this doesn't list the tests.


check = SelectionCheck()
status = pytest.main(["-q", "-m", sys.argv[1]], plugins=[check])
for path in check.unselected:
    print(f"CI runs no test in {path}. Mark at least one as extended instead of slow.")
sys.exit(status or bool(check.unselected))
