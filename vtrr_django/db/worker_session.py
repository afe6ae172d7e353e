"""Use the worker's PostgreSQL role and search path while ``TENANT_SCOPE`` has changed them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from vtrr_django.db.cursor import Row
from vtrr_django.db.store import Store

_READ = "SELECT current_setting('role'), current_setting('search_path')"
_WRITE = "SELECT set_config('role', %s, %s), set_config('search_path', %s, %s)"


class WorkerSession:
    """The settings that a connection has before a job's scope is entered.

    They are read from the server, because ``assume_role``, ``ALTER ROLE`` and receivers of
    ``connection_created`` can all set them.
    """

    def __init__(self, store: Store, *, scoped: bool) -> None:
        self._store = store
        needed = scoped and store.connection.vendor == "postgresql"
        self._workers = store.read(_READ)[0] if needed else None
        self._tenants: Row | None = None

    def switch_to_worker(self) -> None:
        """Apply the worker's settings, if the current ones differ."""
        if self._workers is not None and (current := self._store.read(_READ)[0]) != self._workers:
            self._tenants = current
            self._apply(self._workers)

    def switch_back(self) -> None:
        """Undo :meth:`switch_to_worker`. In a transaction, a rollback also does this."""
        tenants, self._tenants = self._tenants, None
        if tenants is not None:
            self._apply(tenants)

    def _apply(self, settings: Row) -> None:
        # A local change ends with the transaction, so the scope's own SET or SET LOCAL still holds.
        (role, search_path), local = settings, self._store.in_transaction
        self._store.read(_WRITE, [role, local, search_path, local])


@contextmanager
def default_session(store: Store) -> Iterator[None]:
    """Use the server's defaults, if it is too late to read the worker's settings."""
    session = WorkerSession(store, scoped=False)
    if store.connection.vendor == "postgresql":
        session._workers = (None, None)
    session.switch_to_worker()
    try:
        yield
    finally:
        session.switch_back()
