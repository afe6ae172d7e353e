"""Simulate a worker's autocommit mode inside a test's transaction.

Under a worker, each statement or outermost ``atomic()`` block is a transaction. Here it gets a
savepoint instead, and a "commit" checks deferred constraints and runs ``on_commit()`` callbacks.
One savepoint around the whole job would undo earlier writes, and break jobs that catch an error.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any
from unittest import mock

from django.db import connections
from django.db.transaction import Atomic, get_connection

from vtrr_django.db.other_transactions import report_commit, separate_transaction
from vtrr_django.db.transactions import take_callbacks

logger = logging.getLogger("vtrr_django.testing")

_simulations: dict[object, _Simulation] = {}


@contextmanager
def simulate_autocommit() -> Iterator[None]:
    """Simulate autocommit on each of this thread's connections that is in a transaction."""
    with ExitStack() as stack:
        for connection in connections.all(initialized_only=True):
            if connection.in_atomic_block and connection not in _simulations:
                stack.enter_context(_Simulation(connection).active())
        yield


class _Simulation:
    """The simulated transactions of one connection during one job."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self._test_blocks = len(connection.atomic_blocks)
        self._test_savepoints = len(connection.savepoint_ids)
        self._defer = connection.on_commit
        self._savepoint: str | None = None
        self._suspended = False

    @contextmanager
    def active(self) -> Iterator[None]:
        connection = self.connection
        with (
            mock.patch.dict(_simulations, {connection: self}),
            self._patch_atomic(),
            separate_transaction(connection),  # The test's own callbacks and jobs stay pending.
            mock.patch.multiple(
                connection,
                create=True,
                vtrr_in_transaction=lambda: not self._in_autocommit(),
                get_autocommit=self._in_autocommit,
                _savepoint_allowed=lambda: not self._in_autocommit(),
                on_commit=self._on_commit,
                close=lambda: None,  # Closing would end the test's transaction.
                execute_wrappers=[*connection.execute_wrappers, self._execute],
            ),
        ):
            try:
                yield
            finally:
                if not self._in_autocommit():  # The job left a transaction open.
                    del connection.atomic_blocks[self._test_blocks :]
                    del connection.savepoint_ids[self._test_savepoints :]
                    self._rollback()
                self._release()

    def _patch_atomic(self) -> Any:
        """Make the job's outermost ``atomic()`` blocks begin and end a transaction."""
        real_enter, real_exit = Atomic.__enter__, Atomic.__exit__

        def is_outermost(block: Atomic) -> bool:
            return get_connection(block.using) is self.connection and self._in_autocommit()

        def enter(block: Atomic) -> None:
            if is_outermost(block):
                self._begin()
            real_enter(block)

        def leave(block: Atomic, *exc_info: Any) -> None:
            real_exit(block, *exc_info)
            if is_outermost(block):
                if self.connection.needs_rollback:
                    self._rollback()
                else:
                    self._commit()

        return mock.patch.multiple(Atomic, __enter__=enter, __exit__=leave)

    def _in_autocommit(self) -> bool:
        return not self._suspended and len(self.connection.atomic_blocks) == self._test_blocks

    def _execute(self, execute: Callable[..., Any], sql: object, *args: Any) -> Any:
        if not self._in_autocommit():
            return execute(sql, *args)
        self._begin()
        try:
            result = execute(sql, *args)
        except BaseException:
            self._rollback()
            raise
        if not str(sql).startswith("SELECT"):
            self._commit()
        return result

    def _on_commit(self, func: Callable[[], object], robust: bool = False) -> None:
        if not self._in_autocommit():
            self._defer(func, robust)
            return
        try:
            func()
        except Exception:
            if not robust:
                raise
            logger.exception("The on_commit() callback %r raised an exception.", func)

    def _begin(self) -> None:
        # SQLite can't release a savepoint until the statement's rows have been fetched, so the
        # previous one is released here instead of in _commit().
        self._release()
        with self._own_queries():
            self._savepoint = self.connection.savepoint()

    def _commit(self) -> None:
        connection = self.connection
        if connection.features.can_defer_constraint_checks:
            try:
                with self._own_queries():
                    connection.check_constraints()
            except BaseException:
                self._rollback()
                raise
        report_commit(connection)
        for func, robust in take_callbacks(connection):
            self._on_commit(func, robust)

    def _rollback(self) -> None:
        take_callbacks(self.connection)
        with self._own_queries():
            self.connection.savepoint_rollback(self._savepoint)

    def _release(self) -> None:
        savepoint, self._savepoint = self._savepoint, None
        with self._own_queries():
            if savepoint is not None:
                self.connection.savepoint_commit(savepoint)

    @contextmanager
    def _own_queries(self) -> Iterator[None]:
        # After an error, Django marks the test's transaction as broken. Only the job's was.
        self.connection.needs_rollback = False
        self._suspended = True
        # Keep these queries out of assertNumQueries().
        log, self.connection.queries_log = self.connection.queries_log, deque()
        try:
            yield
        finally:
            self._suspended = False
            self.connection.queries_log = log
