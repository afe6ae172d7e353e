"""Stop taking jobs from Redis while the database that they need is down.

A database queue cannot lease during an outage, but a Redis queue would fail its whole backlog. So
a process checks the queue's database after a job has raised a database error. If the check fails,
it leases nothing until its maintenance thread reaches the database again.

It also sets a flag in Redis, or each other process would spend an attempt to find that out. The
flag only asks them to check too, and the first that succeeds clears it. A worker that has lost its
own network therefore stops no other.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from django.db import DataError, Error, IntegrityError, ProgrammingError

from vtrr_django.db.failover import error_code
from vtrr_django.db.store import Store, is_contention
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.execution.causes import with_causes

_STATEMENT_TIMEOUTS: Final = ("57014", 1969, 3024)  # PostgreSQL, MariaDB and MySQL.


class DatabaseDown(StoreUnavailable):
    """No job was leased, because the jobs need the database. Any outcomes were saved."""


class DatabaseWait:
    """What one process knows about one Redis queue's database. ``set_flag`` writes the flag.

    Attributes:
        problem: The error of the last check, or "" if there was none.
    """

    def __init__(self, alias: str, set_flag: Callable[[bool], object]) -> None:
        self._store = Store(alias)
        self._set_flag = set_flag
        self.problem = ""

    @property
    def is_down(self) -> bool:
        return bool(self.problem)

    def after_error(self) -> None:
        """Check the database because of a job's error, and tell other processes if it is down."""
        if self.is_down:
            return
        self.problem = self._find_problem()
        if self.is_down:
            with suppress(StoreUnavailable):  # The next lease reports that Redis is down too.
                self._set_flag(True)

    def verify(self) -> None:
        """Check the database because it may have recovered, and clear the flag if so."""
        self.problem = self._find_problem()
        if not self.is_down:
            self._set_flag(False)

    def poll(self) -> None:
        """End the wait if the database is back. This makes no query unless it was down."""
        if self.is_down:
            self._store.connection.close()  # It may still work, although jobs get no new one.
            self.verify()

    def _find_problem(self) -> str:
        """Try a write, because a failover can leave a server that is read-only."""
        from vtrr_django.models import StoreSighting  # noqa: PLC0415 - it needs the loaded apps

        if self._store.in_transaction:
            return ""
        table = StoreSighting._meta.db_table
        try:
            self._store.write(f"UPDATE {table} SET seen_at = seen_at WHERE 1 = 0")  # noqa: S608
        except (StoreUnavailable, Error) as error:
            # After other errors, such as a missing table or privilege, the connection stays open.
            if self._store.connection.connection is None:
                return str(error)
        return ""


def may_be_outage(*raised: BaseException | None) -> bool:
    """Return whether a job's exceptions include an error that an unavailable database causes."""
    return any(isinstance(one, Error) and not _is_answer(one) for one in with_causes(*raised))


def _is_answer(error: Error) -> bool:
    """Return whether an error is no sign of an outage, as working servers often send it."""
    return (
        isinstance(error, DataError | IntegrityError | ProgrammingError)
        or is_contention(error)
        or error_code(error) in _STATEMENT_TIMEOUTS
    )
