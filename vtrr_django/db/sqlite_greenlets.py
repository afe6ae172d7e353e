"""Let other greenlets run while one waits for SQLite's write lock.

SQLite's own wait blocks the whole process. If the lock belongs to a greenlet that has yielded, as
ours do when they call Redis in a transaction, that wait can only end with "database is locked".
"""

from __future__ import annotations

import re
import sqlite3
import sys
import time
from collections.abc import Callable
from typing import Any

from vtrr_django.db.sqlite_lock import TAKE_LOCK, is_unlocked, polling

_WRITE = re.compile(r"\s*(INSERT|UPDATE|DELETE|REPLACE|BEGIN (IMMEDIATE|EXCLUSIVE))", re.IGNORECASE)
_POLL_SECONDS = 0.005


def is_green() -> bool:
    """Return whether ``time.sleep()`` lets other greenlets run."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    return bool(
        (gevent and gevent.is_module_patched("time"))
        or (eventlet and eventlet.is_monkey_patched("time"))
    )


def install(connection: Any, **_: Any) -> None:
    """Receive ``connection_created``, and make the connection's writes yield while they wait."""
    wrappers = connection.execute_wrappers
    if connection.vendor == "sqlite" and is_green() and _yield_before_write not in wrappers:
        wrappers.insert(0, _yield_before_write)  # execute_wrapper() removes the last one on exit.


def _yield_before_write(
    execute: Callable[..., Any], sql: str, params: Any, many: bool, context: dict[str, Any]
) -> Any:
    if _WRITE.match(sql):
        yield_while_locked(context["connection"])
    return execute(sql, params, many, context)


def yield_while_locked(connection: Any) -> None:
    """Wait for the write lock for as long as SQLite would, and then raise SQLite's error."""
    driver = connection.connection
    with connection.wrap_database_errors, polling(driver) as milliseconds:
        deadline = time.perf_counter() + milliseconds / 1000
        while _would_wait(driver):
            if time.perf_counter() >= deadline:
                driver.execute(TAKE_LOCK)
                return
            time.sleep(_POLL_SECONDS)


def _would_wait(driver: sqlite3.Connection) -> bool:
    started = time.perf_counter()
    try:
        if is_unlocked(driver):
            return False
    except sqlite3.OperationalError:
        return False  # The database is read-only or has no queue. The statement runs unchanged.
    # SQLite doesn't wait its millisecond if that could deadlock, as in a transaction that has read.
    return time.perf_counter() - started > 0.0009
