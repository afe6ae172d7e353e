"""Make a PostgreSQL session as good as new, which is much faster than reconnecting."""

from __future__ import annotations

from contextlib import nullcontext
from typing import Any, Final
from weakref import WeakKeyDictionary

from django.db import Error

from vtrr_django.db import deadlines
from vtrr_django.db.planner import unprepared

_INSPECT: Final = "SELECT pg_catalog.pg_backend_pid(), pg_catalog.set_config('role', NULL, true)"
"""Returns the session's real id, and the role that it began with. It has no lasting effect."""

_DRIVER_STATE: Final = (
    *("read_only", "readonly", "deferrable"),
    *("_notice_handlers", "_notify_handlers", "_notifies_backlog"),
)
"""Attributes that are empty on a new connection, and that the server cannot reset."""

_first_roles: WeakKeyDictionary[Any, str] = WeakKeyDictionary()
_behind_pooler: set[str] = set()


def is_resettable(django: Any) -> bool:
    """Return whether to try a reset. A custom backend may prepare a session as it connects."""
    if django.vendor != "postgresql" or django.alias in _behind_pooler:
        return False
    methods = type(django).get_connection_params, type(django).get_new_connection
    return all(method.__module__.startswith("django.") for method in methods)


def reset_session(django: Any, driver: Any) -> bool:
    """Reset a session, usually in one round trip. Return False if it must be closed instead.

    The caller must then configure it like a new one, with Django's time zone and role.
    """
    if not is_resettable(django):
        return False
    try:
        with deadlines.checking(django, driver):
            is_reset = _discard(django.alias, driver)
    except Error:  # The connection is lost, or still in a transaction.
        return False
    return is_reset and not _has_driver_state(django, driver)


def _discard(alias: str, driver: Any) -> bool:
    if driver not in _first_roles:
        session_id, role = _execute(driver, _INSPECT)
        if session_id != driver.info.backend_pid:  # A reset could reach another client's session.
            _behind_pooler.add(alias)
            return False
        _first_roles[driver] = role
    if getattr(driver, "prepare_threshold", None) is not None:
        with driver.transaction(force_rollback=True):
            pass  # A rollback makes every version of psycopg forget its prepared statements.
    _execute(driver, "DISCARD ALL")
    if _first_roles[driver] != "none":  # Not every server restores it with the other settings.
        _execute(driver, "RESET ROLE")
    return True


def _execute(driver: Any, sql: str) -> Any:
    is_psycopg2 = not hasattr(driver, "pgconn")
    with nullcontext() if is_psycopg2 else unprepared(driver), driver.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone() if cursor.description else None


def _has_driver_state(django: Any, driver: Any) -> bool:
    """Return whether a job has left something in the driver's own object."""
    return (
        any(getattr(driver, name, None) for name in _DRIVER_STATE)
        or (isinstance(driver.notifies, list) and bool(driver.notifies))  # psycopg2's backlog.
        or driver.isolation_level != django.settings_dict["OPTIONS"].get("isolation_level")
    )
