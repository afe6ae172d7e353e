"""Count the rows that a database reads for each statement."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from functools import partial
from types import SimpleNamespace

import pytest
from django.db import ProgrammingError, connections

_SQLITE_STEPS_PER_ROW = 4


@contextlib.contextmanager
def rows_read(alias: str) -> Iterator[list[tuple[int, str]]]:
    """Collect the number of rows and the text of each statement, except inserts."""
    connection = connections[alias]
    connection.ensure_connection()
    found: list[tuple[int, str]] = []
    if connection.vendor == "postgresql":
        with _explained(connection, found):
            yield found
        return
    counter = _sqlite_counter if connection.vendor == "sqlite" else _mysql_counter
    with counter(connection.connection) as total:

        def measure(execute, sql, params, many, context):
            # SQLite runs a query while its rows are fetched, so a count ends at the next statement.
            starts.append((total(), sql))
            return execute(sql, params, many, context)

        starts: list[tuple[int, str]] = []
        with connection.execute_wrapper(measure):
            yield found
        ends = [start for start, _ in starts[1:]] + [total()]
    for (start, sql), end in zip(starts, ends, strict=False):
        if not sql.startswith("INSERT"):
            found.append((end - start, sql))


@contextlib.contextmanager
def work_of(store, engine) -> Iterator[list[int]]:
    """Collect numbers of rows read, or of Redis commands. That needs a server of the test's own."""
    found: list[int] = []
    if store.name == "redis":
        before = engine.commands.client.info("stats")["total_commands_processed"] + 1
        yield found
        found.append(engine.commands.client.info("stats")["total_commands_processed"] - before)
    else:
        with rows_read(store.alias) as statements:
            yield found
        found += [rows for rows, _ in statements]


@contextlib.contextmanager
def _sqlite_counter(driver):
    """SQLite doesn't count rows, but reading one takes a few steps of its virtual machine."""
    steps = []
    driver.set_progress_handler(lambda: steps.append(None), _SQLITE_STEPS_PER_ROW)
    try:
        yield steps.__len__
    finally:
        driver.set_progress_handler(None, 0)


@contextlib.contextmanager
def _mysql_counter(driver):
    def total():
        with contextlib.closing(driver.cursor()) as cursor:
            cursor.execute("SHOW SESSION STATUS LIKE 'Handler\\_%'")
            counts = {name: int(value) for name, value in cursor.fetchall()}
        rejected = counts.get("Handler_icp_attempts", 0) - counts.get("Handler_icp_match", 0)
        return rejected + sum(counts[name] for name in counts if name.startswith("Handler_read"))

    yield total


@contextlib.contextmanager
def notices(driver, receive):
    """Pass the text of PostgreSQL's notices to a function, with either driver."""
    if hasattr(driver, "notices"):
        receiver = SimpleNamespace(append=lambda text: receive(text.partition(":")[2].strip()))
        before, driver.notices = driver.notices, receiver
        remove = partial(setattr, driver, "notices", before)
    else:
        driver.add_notice_handler(handler := lambda notice: receive(notice.message_primary))
        remove = partial(driver.remove_notice_handler, handler)
    try:
        yield
    finally:
        remove()


@contextlib.contextmanager
def _explained(connection, found):
    def note(notice):
        explained = json.JSONDecoder().raw_decode(notice, notice.index("{"))[0]
        found.append((_rows_in(explained["Plan"]), explained["Query Text"]))

    options = {"min_duration": 0, "analyze": "on", "timing": "off", "format": "json"}
    options["nested_statements"] = "on"  # Those of the procedures.
    with connection.cursor() as cursor:
        try:
            cursor.execute("LOAD 'auto_explain'")
        except ProgrammingError as error:
            pytest.skip(f"This needs auto_explain: {error}")
        for name, value in (options | {"level": "notice"}).items():
            cursor.execute(f"SET auto_explain.log_{name} = '{value}'")
        try:
            with notices(connection.connection, note):
                yield
        finally:
            cursor.execute("RESET auto_explain.log_min_duration")


def _rows_in(node) -> int:
    rows = sum(map(_rows_in, node.get("Plans", [])))
    index = node.get("Index Name", "")
    if index == "vtrr_job_line" and "queue" not in node.get("Index Cond", ""):
        return 1_000_000  # It reads the whole index, and PostgreSQL only counts the matches.
    if "Scan" in node["Node Type"] and "Relation Name" in node:
        per_loop = node["Actual Rows"] + node.get("Rows Removed by Filter", 0)
        rows += round(per_loop * node["Actual Loops"])
    return rows
