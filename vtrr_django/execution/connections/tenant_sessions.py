"""Keep one tenant's database session from the next tenant's job.

With ``CONN_MAX_AGE = 0``, a request starts without a connection. So does a job, unless its thread's
connection already belongs to its tenant: any other is *set aside*, and Django sees none. The next
use of the database brings it back, and resets or replaces another tenant's session. A job that
makes no query therefore costs no round trip, and the session doesn't become its tenant's.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Any, Final

from django.db import Error
from django.utils.asyncio import async_unsafe

from vtrr_django.db.session_reset import is_resettable, reset_session
from vtrr_django.execution.connections.pools import pool_size

_ATTRIBUTE: Final = "vtrr_tenant_session"

_inherited: list[Any] = []
"""A parent process's connections. Collecting one could close it for the parent too."""


class _Session:
    """What is known about one of Django's connections since it last connected.

    Attributes:
        owner: The tenant whose jobs have used it. It is None if only the worker has.
        tenant: The tenant of the thread's current or last job.
        driver: The driver's connection, while it is set aside.
        params: The arguments that it was opened with, if it can be reset.
    """

    def __init__(self, django: Any, params: dict[str, Any] | None = None) -> None:
        self.owner: str | None = None
        self.tenant: str | None = None
        self.driver: Any = None
        self.params = params
        self._django = django
        self._process = os.getpid()

    def set_aside(self) -> None:
        """Hide the connection until Django needs one, or is asked to close it."""
        django = self._django
        self.driver, django.connection = django.connection, None
        django.ensure_connection, django.close = self._ensure_connection, self._close

    def _bring_back(self) -> bool:
        """Undo :meth:`set_aside`. Return False if Django must use another connection."""
        django, driver, self.driver = self._django, self.driver, None
        del django.ensure_connection, django.close
        if self._process != os.getpid():
            _inherited.append(driver)
        elif django.connection is not None:  # The job has called connect() itself.
            driver.close()
        else:
            django.connection = driver
        return django.connection is driver

    @async_unsafe
    def _close(self) -> None:
        self._bring_back()
        self._django.close()

    @async_unsafe
    def _ensure_connection(self) -> None:
        django = self._django
        try:
            if not self._bring_back() or self.owner in (None, self.tenant):
                django.close_if_health_check_failed()
            elif self._reset():
                self._set_up_again()
            else:
                django.close()
        except BaseException:  # After a soft time limit, for example, its state is unknown.
            with suppress(Error):
                django.close()
            raise
        django.ensure_connection()

    def _reset(self) -> bool:
        django = self._django
        if self.params is None or self.params != django.get_connection_params():
            return False  # TENANT_SCOPE may have selected another database or user.
        return reset_session(django, django.connection)

    def _set_up_again(self) -> None:
        """Let Django treat the session as a new one, which includes ``connection_created``."""
        django = self._django
        driver, django.connection = django.connection, None
        django.close()  # The backend forgets what it has cached, such as a search_path.
        open_new, django.get_new_connection = django.get_new_connection, lambda params: driver
        try:
            django.ensure_connection()
        finally:
            django.get_new_connection = open_new


def _is_kept_by_worker(connection: Any) -> bool:
    """Return whether Django would end this connection's session after each request."""
    return connection.settings_dict["CONN_MAX_AGE"] == 0 and pool_size(connection) is None


def _session_of(connection: Any) -> _Session:
    if _ATTRIBUTE not in vars(connection):
        setattr(connection, _ATTRIBUTE, _Session(connection))
    session: _Session = getattr(connection, _ATTRIBUTE)
    return session


def record_connect(connection: Any) -> None:
    """Record that a connection has a new session, which belongs to no tenant yet."""
    if _is_kept_by_worker(connection):
        params = connection.get_connection_params() if is_resettable(connection) else None
        setattr(connection, _ATTRIBUTE, _Session(connection, params))


def is_open(connection: Any) -> bool:
    """Return whether a connection has a session that another tenant's job would reset."""
    return connection.connection is not None and _is_kept_by_worker(connection)


def is_set_aside(connection: Any) -> bool:
    """Return whether a connection is open although Django sees none."""
    session: _Session | None = vars(connection).get(_ATTRIBUTE)
    return session is not None and session.driver is not None


def reserve_for(connection: Any, tenant: str) -> None:
    """Before a job, set an open connection aside unless it belongs to the job's tenant."""
    if _is_kept_by_worker(connection):
        session = _session_of(connection)
        session.tenant = tenant
        if connection.connection is not None and session.owner != tenant:
            session.set_aside()


def record_use(connection: Any, tenant: str) -> None:
    """After a job, give the session to its tenant, unless it is still set aside."""
    if is_open(connection):
        _session_of(connection).owner = tenant
