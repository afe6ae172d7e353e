"""Call PostgreSQL procedures that take JSON, commit, and reply with JSON."""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from django.db import DatabaseError, DataError

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.deadlines import allow_for
from vtrr_django.db.failover import error_code
from vtrr_django.db.store import Store, in_transaction
from vtrr_django.db.timeouts import is_lock_timeout

logger = logging.getLogger("vtrr_django.queue")

RETRY_SECONDS: Final = 60.0
"""How long a connection does without the procedures after it could not call them."""

_ADVICE: Final = {
    "42883": 'They are not installed. Run "manage.py migrate".',
    "42501": "The database role needs the EXECUTE privilege, besides those on the tables.",
    "2D000": "They cannot commit, because something adds a statement to each query.",
    "42601": "They cannot be called, because something adds a statement to each query.",
}
_PROGRAM_LIMIT: Final = "54000"
_RETRY_AT: Final = "vtrr_procedures_retry_at"

_encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode
_warned: set[tuple[str, object]] = set()


class Declined(Exception):
    """A procedure changed nothing, and its portable equivalent must be used."""

    @property
    def has_waited(self) -> bool:
        """Whether it waited for a lock in vain."""
        return isinstance(self.__cause__, Exception) and is_lock_timeout(self.__cause__)


class Procedures:
    """The procedures of one database. Each gets ``config``, with the time as "started"."""

    def __init__(self, store: Store, prefix: Callable[[], str], config: Mapping[str, Any]) -> None:
        self._store = store
        self._prefix = prefix
        self._config = _encode(config)

    @property
    def usable(self) -> bool:
        """Whether to try :meth:`call`. A procedure cannot commit in the caller's transaction."""
        if not self._store.dialect.has_procedures:
            return False
        connection = self._store.connection
        retry_at: float = vars(connection).get(_RETRY_AT, 0.0)
        return time.monotonic() >= retry_at and not in_transaction(connection)

    def call(self, name: str, request: Mapping[str, Any], *, gives_up: bool = False) -> Any:
        """Return a procedure's reply, or raise Declined.

        Contention is retried. With ``gives_up``, a lock timeout is declined instead.
        """
        return self._store.call(
            partial(self.call_once, name=name, request=request, gives_up=gives_up)
        )

    def call_once(
        self, cursor: Cursor, name: str, request: Mapping[str, Any], *, gives_up: bool = False
    ) -> Any:
        """Do the same inside :meth:`Store.call`, which retries."""
        if cursor.in_callers_transaction:  # It has just connected, with "AUTOCOMMIT": False.
            raise Declined
        config = f"%s::jsonb || jsonb_build_object('started', {cursor.dialect.clock})"
        sql, text = f"CALL {self._prefix()}{name}({config}, %s::jsonb, NULL)", _encode(request)
        allow_for(self._store.connection, len(text))
        try:
            return json.loads(cursor.bound_rows(sql, [self._config, text])[0][0])
        except DatabaseError as error:
            if self._is_declined(error) or (gives_up and is_lock_timeout(error)):
                raise Declined from error
            raise

    def _is_declined(self, error: DatabaseError) -> bool:
        code = str(error_code(error))
        if advice := _ADVICE.get(code):
            # A job's role or query wrapper must not slow down the worker's own connections.
            vars(self._store.connection)[_RETRY_AT] = time.monotonic() + RETRY_SECONDS
            if (key := (self._store.alias, code)) not in _warned:
                _warned.add(key)
                logger.warning(
                    "Queues in database %r are slower without their procedures. %s",
                    self._store.alias,
                    advice,
                )
            return True
        # The portable code finds out which job has the data that cannot be stored.
        return isinstance(error, DataError) or code == _PROGRAM_LIMIT
