"""Call a function once the caller's transactions, on any databases, have really committed.

``on_commit()`` is not enough for storing jobs. Django skips a callback if an earlier one raises,
and never calls it in a ``TestCase``. It does call it after ``savepoint_rollback()``, and after a
commit that PostgreSQL has turned into a rollback.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from contextvars import copy_context
from functools import partial
from typing import Any, Final

from django.db import connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from vtrr_django.db.store import in_test_case, in_transaction
from vtrr_django.db.transactions import disable_callback, separate_callbacks

_FAILED_STATE: Final = 3
"""libpq's state of a transaction in which a query has failed."""

_QUERIES: Final = {
    "postgresql": "SHOW transaction_read_only",
    "mysql": (
        "SHOW VARIABLES WHERE Variable_name IN "
        "('read_only', 'innodb_read_only', 'tx_read_only', 'transaction_read_only')"
    ),
    "sqlite": "PRAGMA query_only",
}
_READY_STATES: Final = (0, 2)
"""libpq's states of a connection that is neither busy nor in a failed transaction."""


def unless_rolled_back(callback: Callable[[], object]) -> None:
    """Like ``on_commit()``, but any kind of rollback drops the callback."""
    connection = transaction.get_connection()
    index = len(connection.run_on_commit)
    transaction.on_commit(callback)
    for savepoints, *_ in connection.run_on_commit[index : index + 1]:
        _watch(connection).on_rollback(partial(disable_callback, connection, index, savepoints))


def other_transactions(alias: str) -> list[BaseDatabaseWrapper]:
    """Return the connections, other than ``alias``, whose transactions may have to be undone."""
    if len(connections.settings) == 1:
        return []
    return [
        connection
        for connection in connections.all(initialized_only=True)
        if connection.alias != alias and _is_open(connection) and _watch(connection).can_write()
    ]


def deciding_transactions(alias: str) -> list[BaseDatabaseWrapper]:
    """Like :func:`other_transactions`, but return none if one on ``alias`` can hold new jobs."""
    others = other_transactions(alias)
    return [] if others and _is_open(connections[alias]) else others


def after_every_commit(alias: str, action: Callable[[], object]) -> None:
    """Call ``action`` once a transaction on ``alias``, and then all others, have committed."""
    own = connections[alias]
    if awaited := [own] if _is_open(own) else other_transactions(alias):
        CommitWait(awaited, alias, partial(after_every_commit, alias, action))
    else:
        action()


def _is_open(connection: Any) -> bool:
    """Return whether the caller has a transaction, as opposed to a test or a setting."""
    if not in_transaction(connection):
        return False
    if simulated := vars(connection).get("vtrr_in_transaction"):
        return bool(simulated())
    if in_test_case(connection):
        # The outermost block has no savepoint id. Without one, a block can't roll back alone.
        blocks = zip(connection.atomic_blocks[1:], connection.savepoint_ids, strict=False)
        return any(savepoint and not block._from_testcase for block, savepoint in blocks)
    # With "AUTOCOMMIT": False, only atomic() shows that a transaction is intended.
    return bool(connection.in_atomic_block or connection.settings_dict["AUTOCOMMIT"])


class CommitWait:
    """Calls ``action``, in the current context, once an ``awaited`` transaction has committed.

    It is dropped if one of them rolls back first, if only to an earlier savepoint. The same goes
    for a transaction on ``alias``.
    """

    def __init__(
        self, awaited: Sequence[BaseDatabaseWrapper], alias: str, action: Callable[[], object]
    ) -> None:
        self._action: Callable[[], object] = partial(copy_context().run, action)
        self._has_run = self._is_dropped = self._has_committed = False
        self._awaited = set(map(_watch, awaited))
        self._watches = _watches_of(awaited, alias)
        for watch in self._watches:
            watch.add(self)

    def is_current(self, awaited: Sequence[BaseDatabaseWrapper], alias: str) -> bool:
        """Return whether a new instance would depend on the same transactions and savepoints."""
        watches = _watches_of(awaited, alias)
        return watches == self._watches and all(watch.is_newest(self) for watch in watches)

    @property
    def has_transactions(self) -> bool:
        return bool(self._watches)

    @property
    def is_rolled_back(self) -> bool:
        for watch in self._watches:
            watch.refresh()
        return self._is_dropped

    @property
    def is_waiting(self) -> bool:
        return not (self._has_run or self.is_rolled_back)

    def drop(self) -> None:
        self._is_dropped = not self._has_committed

    def committed(self, watch: _Watch) -> None:
        self._has_committed |= watch in self._awaited

    def run_if_ready(self) -> None:
        if self._has_committed and self.is_waiting:
            self._has_run = True
            self._action()


class _Watch:
    """Follows the transactions of one connection, for the calls that wait for them."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._waits: list[CommitWait] = []
        self._drops: list[tuple[int, Callable[[], None]]] = []
        self._callbacks = connection.run_on_commit
        self._can_write: bool | None = None
        for name in ("commit", "savepoint_commit", "savepoint_rollback"):
            setattr(connection, name, partial(getattr(self, f"_{name}"), getattr(connection, name)))

    def can_write(self) -> bool:
        self.refresh()
        if self._can_write is None:
            self._can_write = not is_read_only(self._connection)
        return self._can_write

    def add(self, wait: CommitWait) -> None:
        self.on_rollback(wait.drop)
        self._waits.append(wait)

    def is_newest(self, wait: CommitWait) -> bool:
        self.refresh()
        return self._drops[-1:] == [(self._connection.savepoint_state, wait.drop)]

    def on_rollback(self, drop: Callable[[], None]) -> None:
        """Call ``drop`` if the transaction rolls back to before this point."""
        self.refresh()
        self._drops.append((self._connection.savepoint_state, drop))

    @contextmanager
    def separate(self) -> Iterator[None]:
        """Set the open transaction's callbacks and waiting calls aside during a block."""
        self.refresh()
        earlier, self._waits, self._drops = (self._waits, self._drops), [], []
        try:
            with separate_callbacks(self._connection):
                try:
                    yield
                finally:
                    self._drop_since(0)
        finally:
            self._waits, self._drops = earlier
            self._callbacks = self._connection.run_on_commit

    def refresh(self) -> None:
        """Notice a rollback or a lost connection, after which Django has a new list."""
        if self._callbacks is not self._connection.run_on_commit:
            self._drop_since(0)

    def _drop_since(self, savepoint: int) -> None:
        while self._drops and self._drops[-1][0] >= savepoint:
            self._drops.pop()[1]()
        if not self._drops:
            self._waits = []
        self._callbacks, self._can_write = self._connection.run_on_commit, None

    def committed(self) -> list[CommitWait]:
        """Record a commit, and return the calls that depended on it."""
        self.refresh()
        waits, self._waits, self._drops = self._waits, [], []
        for wait in waits:
            wait.committed(self)
        return waits

    def _commit(self, commit: Callable[[], None]) -> None:
        connection, driver = self._connection, self._connection.connection
        is_postgresql = driver is not None and connection.vendor == "postgresql"
        has_failed = is_postgresql and driver.info.transaction_status == _FAILED_STATE
        commit()
        if has_failed:
            self._drop_since(0)
        report_commit(connection)

    def _savepoint_commit(self, commit: Callable[[str], None], sid: str) -> None:
        commit(sid)
        self._can_write = None
        if self._waits and not _is_open(self._connection):  # Only a test's transaction is left.
            _run(self.committed())

    def _savepoint_rollback(self, rollback: Callable[[str], None], sid: str) -> None:
        self.refresh()
        rollback(sid)
        if self._callbacks is not self._connection.run_on_commit:
            number = sid.rpartition("_x")[2]  # Only a savepoint that raw SQL has made lacks one.
            self._drop_since(int(number) if number.isdecimal() else sys.maxsize)


def _watch(connection: BaseDatabaseWrapper) -> _Watch:
    if "vtrr_watch" not in vars(connection):
        vars(connection)["vtrr_watch"] = _Watch(connection)
    watch: _Watch = vars(connection)["vtrr_watch"]
    return watch


def _watches_of(awaited: Sequence[BaseDatabaseWrapper], alias: str) -> list[_Watch]:
    own = connections[alias]
    return list(map(_watch, [*awaited, own] if _is_open(own) and own not in awaited else awaited))


def separate_transaction(connection: BaseDatabaseWrapper) -> AbstractContextManager[None]:
    """Return a block whose simulated transactions don't affect what waits for the real one."""
    return _watch(connection).separate()


def report_commit(connection: Any) -> None:
    """Add the calls that have waited for a real or simulated commit to Django's callbacks."""
    if (watch := vars(connection).get("vtrr_watch")) and (waits := watch.committed()):
        # They come first, so that another callback's exception can't lose their jobs.
        connection.run_on_commit.insert(0, (set(), partial(_run, waits), False))


def _run(waits: Sequence[CommitWait]) -> None:
    """Run the calls that are ready. If one fails, run the others before raising its error."""
    errors = []
    for wait in waits:
        try:
            wait.run_if_ready()
        except Exception as error:  # noqa: BLE001 - it is raised below
            errors.append(error)
    if errors:
        if errors[1:]:
            errors[0].add_note(
                f"Other enqueues that failed after this commit: {len(errors) - 1:,}."
            )
        raise errors[0]


def is_read_only(connection: Any) -> bool:
    """Return whether the server reports a replica or a read-only transaction, which can't write."""
    query, driver = _QUERIES.get(connection.vendor), connection.connection
    if query is None or connection.needs_rollback:
        return False
    if connection.vendor == "postgresql" and driver.info.transaction_status not in _READY_STATES:
        return False
    # The driver's own cursor keeps this out of assertNumQueries() and the project's wrappers.
    with connection.wrap_database_errors, closing(driver.cursor()) as cursor:
        cursor.execute(query)
        return any(str(row[-1]).lower() in ("on", "1") for row in cursor.fetchall())
