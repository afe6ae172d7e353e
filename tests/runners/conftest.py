"""Keep only the combinations that docs/reference/support.md lists for each test."""

from tests.runners import support

TABLES = {"runner": support.RUNNERS, "entry": support.ENTRY_POINTS}


def pytest_collection_modifyitems(items):
    items[:] = filter(_applies, items)


def _applies(item):
    if not item.nodeid.startswith("tests/runners/") or not hasattr(item, "callspec"):
        return True
    return all(
        support.applies(table, adapter.column, item.iter_markers())
        for name, table in TABLES.items()
        if (adapter := item.callspec.params.get(name))
    )
