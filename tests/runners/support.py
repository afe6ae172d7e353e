"""Read the tables in docs/reference/support.md, which decide the tests that run.

``@pytest.mark.supported("Row")`` runs a test for the columns whose cell starts with "yes", and
``unsupported`` and ``exempt`` run it for those that say "error" or "warning", and "exempt".
"""

import re

from tests.docs.pages import section

MARKERS = {"yes": "supported", "error": "unsupported", "warning": "unsupported", "exempt": "exempt"}


def read_table(title):
    """Return the first word of each cell by its row and column, without any markup."""
    text = re.sub(r"\]\(.*?\)|[\[`]", "", section("reference/support", title))
    header, *rows = (row.split(" | ") for row in re.findall(r"^\| (.*) \|$", text, re.MULTILINE))
    return {
        (name, column): cell.partition(",")[0]
        for name, *cells in rows
        for column, cell in zip(header[1:], cells, strict=True)
    }


RUNNERS, ENTRY_POINTS = read_table("Runners"), read_table("Entry points")


def marked_cells(marks):
    return {(mark.name, mark.args[0]) for mark in marks if mark.name in MARKERS.values()}


def applies(table, column, marks):
    """Return whether a column has the cells that a test's markers require."""
    return all(MARKERS.get(table[row, column]) == name for name, row in marked_cells(marks))


def untested(table, tested):
    """Return the pairs of a marker and a row that the table needs, but that are not tested."""
    return {(MARKERS[cell], row) for (row, _), cell in table.items() if cell in MARKERS} - tested
