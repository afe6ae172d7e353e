"""The tables in docs/reference/support.md and the tests agree."""

import inspect

import pytest

from tests.runners import entry_points, support, test_entry_points, test_runners
from vtrr_django.tasks.job_options import JOB_OPTIONS


def marks_in(module):
    """Yield the markers of a module's tests, including those of their parameters."""
    for test in vars(module).values():
        for mark in vars(test).get("pytestmark", []) if inspect.isfunction(test) else []:
            yield mark
            for case in mark.args[1] if mark.name == "parametrize" else []:
                yield from getattr(case, "marks", [])


@pytest.mark.parametrize(
    ("table", "module", "adapters"),
    [
        (support.RUNNERS, test_runners, test_runners.QUICK + test_runners.EXTENDED),
        (support.ENTRY_POINTS, test_entry_points, entry_points.ALL),
    ],
    ids=["runners", "entry points"],
)
def test_every_cell_has_an_adapter_and_a_test(table, module, adapters):
    assert {column for _, column in table} == {adapter.column for adapter in adapters}
    assert support.untested(table, support.marked_cells(marks_in(module))) == set()


def test_every_job_option_has_a_row():
    assert set(JOB_OPTIONS) <= {row for row, _ in support.ENTRY_POINTS}
