"""Find a gap between a busy worker's transactions on SQLite.

SQLite doesn't queue its writers. One that finds the database locked sleeps for longer each time, up
to 0.1 seconds, and so can keep missing the few milliseconds in which a worker runs its short jobs.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

TAKE_LOCK = "DELETE FROM vtrr_django_queuestate WHERE 0"
"""Unlike BEGIN, this needs no ROLLBACK, which would undo a write that the caller is iterating."""

MAX_MILLISECONDS = 200
"""A lock that is held for longer is left to SQLite's own waiting."""


def wait_until_unlocked(connection: Any) -> None:
    """Poll the write lock each millisecond until it is free."""
    # The driver's connection keeps this out of assertNumQueries().
    driver = connection.connection
    with connection.wrap_database_errors, polling(driver) as timeout:
        attempts = min(timeout, MAX_MILLISECONDS)
        while attempts and not is_unlocked(driver):
            attempts -= 1


@contextmanager
def polling(driver: sqlite3.Connection) -> Iterator[int]:
    """Make statements wait for only one millisecond, and yield the usual number."""
    [(timeout,)] = driver.execute("PRAGMA busy_timeout").fetchall()
    try:
        driver.execute("PRAGMA busy_timeout = 1")
        yield timeout
    finally:
        driver.execute(f"PRAGMA busy_timeout = {timeout:d}")


def has_outdated_read(driver: sqlite3.Connection) -> bool:
    """Return whether an open read began before another connection's write, and so blocks ours."""
    try:
        with polling(driver):
            driver.execute(TAKE_LOCK)
    except sqlite3.OperationalError as error:
        return error.sqlite_errorcode == sqlite3.SQLITE_BUSY_SNAPSHOT
    return False


def is_unlocked(driver: sqlite3.Connection) -> bool:
    """Return whether the connection gets the write lock. A transaction then keeps it."""
    try:
        driver.execute(TAKE_LOCK)
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_BUSY:
            raise
        return False
    return True
