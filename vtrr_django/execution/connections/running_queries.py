"""End the queries of a job that was forced to stop, or that delay its soft time limit.

A server finishes a query whose client has died. It would keep its rows locked meanwhile, and could
commit after the job's lock has been passed on.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, Final

from vtrr_django.db import other_sessions, sessions
from vtrr_django.exceptions import JobStopped
from vtrr_django.execution.interruptions import raise_if_due
from vtrr_django.execution.logs import logger

CANCEL_SECONDS: Final = 5.0

_running: dict[int, Any] = {}
"""The connection on which each thread is running a query."""

_cancelled: dict[int, threading.Event] = {}
"""For each thread whose query is being cancelled, an event that is set afterward."""

_stopped: set[int] = set()


def track_query(
    execute: Callable[..., Any], sql: str, params: Any, many: bool, context: dict[str, Any]
) -> Any:
    """An execute wrapper that records a thread's query, and raises a time limit after it."""
    thread = threading.get_ident()
    try:
        _running[thread] = context["connection"]
        if thread in _stopped:
            raise JobStopped
        return execute(sql, params, many, context)
    finally:
        _running.pop(thread, None)
        if (cancelled := _cancelled.pop(thread, None)) is not None:
            cancelled.wait(CANCEL_SECONDS)  # A late request would cancel the next query.
        raise_if_due()


def cancel_query(thread: int, *, spares_transaction: bool = False) -> threading.Event:
    """Start to cancel a thread's query, if any. Return an event that is set afterward."""
    _cancelled[thread] = cancelled = threading.Event()
    connection = _running.get(thread)
    if connection is None or (spares_transaction and _would_abort_transaction(connection)):
        cancelled.set()
    else:  # The job may hang because its server doesn't answer.
        threading.Thread(target=_cancel, args=[connection, cancelled], daemon=True).start()
    return cancelled


def end_queries(thread: int) -> None:
    """Cancel a thread's query and refuse its later ones. The thread must run no other job."""
    _stopped.add(thread)
    cancel_query(thread).wait(CANCEL_SECONDS)


def _would_abort_transaction(connection: Any) -> bool:
    return connection.vendor == "postgresql" and not connection.autocommit


def _cancel(connection: Any, cancelled: threading.Event) -> None:
    driver = connection.connection
    try:
        if connection.vendor == "postgresql":  # This also works through a pooler.
            getattr(driver, "cancel_safe", driver.cancel)()
        elif connection.vendor == "mysql":
            with other_sessions.inspect(connection, driver) as server:
                session = sessions.session_id(driver)
                found = server.read()
                if server.is_pooled:  # The id may be that of another client's session.
                    message = "Cannot cancel a query on database %r, because it has a pooler."
                    logger.warning(message, connection.alias)
                elif session in found:
                    server.cancel(session)
    except Exception:  # noqa: BLE001 - the job is interrupted anyway
        logger.warning("Could not cancel a query on database %r.", connection.alias, exc_info=True)
    finally:
        cancelled.set()
