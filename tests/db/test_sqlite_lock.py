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
        if sql.startswith("DELETE"):
            tried.append(sql)
            if len(tried) == free_at:
                writer.rollback()

    with (
        closing(sqlite3.connect(tmp_path / "db", isolation_level=None)) as writer,
        closing(
            sqlite3.connect(tmp_path / "db", timeout=timeout / 1000, isolation_level=None)
        ) as driver,
    ):
        driver.execute("CREATE TABLE vtrr_django_queuestate (queue)")
        writer.execute("BEGIN IMMEDIATE")
        driver.set_trace_callback(trace)
        wait_until_unlocked(SimpleNamespace(connection=driver, wrap_database_errors=nullcontext()))
        assert len(tried) == attempts
        assert not driver.in_transaction
        assert driver.execute("PRAGMA busy_timeout").fetchall() == [(timeout,)]


def test_a_write_whose_rows_are_being_iterated_is_kept():
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as driver:
        driver.execute("CREATE TABLE vtrr_django_queuestate (queue)")
        driver.execute("CREATE TABLE own (id)")
        rows = driver.execute("INSERT INTO own VALUES (1), (2) RETURNING id")
        wait_until_unlocked(SimpleNamespace(connection=driver, wrap_database_errors=nullcontext()))
        assert list(rows) == list(driver.execute("SELECT id FROM own")) == [(1,), (2,)]
