"""An enqueue polls SQLite's write lock, and leaves the connection as it was."""

import sqlite3
from contextlib import closing, nullcontext
from types import SimpleNamespace

import pytest

from vtrr_django.db.sqlite_lock import wait_until_unlocked


@pytest.mark.parametrize(
    ("timeout", "free_at", "attempts"), [(5000, 1, 1), (5000, 4, 4), (5000, 0, 200), (7, 0, 7)]
)
def test_it_polls_until_the_lock_is_free_or_the_time_is_up(tmp_path, timeout, free_at, attempts):
    tried = []

    def trace(sql):
        if sql.startswith("BEGIN"):
            tried.append(sql)
            if len(tried) == free_at:
                writer.rollback()

    with (
        closing(sqlite3.connect(tmp_path / "db", isolation_level=None)) as writer,
        closing(sqlite3.connect(tmp_path / "db", timeout / 1000, isolation_level=None)) as driver,
    ):
        writer.execute("BEGIN IMMEDIATE")
        driver.set_trace_callback(trace)
        wait_until_unlocked(SimpleNamespace(connection=driver, wrap_database_errors=nullcontext()))
        assert len(tried) == attempts
        assert not driver.in_transaction
        assert driver.execute("PRAGMA busy_timeout").fetchall() == [(timeout,)]


def test_a_transaction_that_django_does_not_know_of_is_kept():
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as driver:
        driver.execute("BEGIN")
        wait_until_unlocked(SimpleNamespace(connection=driver, wrap_database_errors=nullcontext()))
        assert driver.in_transaction
