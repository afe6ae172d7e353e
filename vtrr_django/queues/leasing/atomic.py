"""Commit the writes of an atomic task together with its job's completion, or not at all."""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import ExitStack
from typing import TYPE_CHECKING

from django.db import OperationalError, transaction

from vtrr_django.db.deadlines import own_calls
from vtrr_django.db.store import is_contention
from vtrr_django.db.timeouts import QUICK, Timeouts, limit_rest
from vtrr_django.db.worker_session import WorkerSession
from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.domain.job import Outcome
from vtrr_django.exceptions import Snooze
from vtrr_django.execution.leases import Lease
from vtrr_django.queues.enqueuing import events
from vtrr_django.queues.enqueuing.base import BaseQueue, require_database

if TYPE_CHECKING:
    from vtrr_django.engines.shared.history import EndedJob

Call = Callable[[], Outcome | None]


class AtomicJob:
    """Runs one attempt of an atomic task, and completes its job in the same transaction.

    Create it before entering ``TENANT_SCOPE``, and pass ``scoped`` if :meth:`run` will run in it.
    ``call`` runs the task. Its result only becomes ``lease.outcome`` after the commit, or a worker
    that is shutting down could save it from another thread without the task's writes.
    """

    def __init__(self, queue: BaseQueue, lease: Lease, call: Call, *, scoped: bool) -> None:
        self._queue, self._lease, self._call = queue, lease, call
        self._engine = require_database(queue)
        self._in_callers_transaction = self._engine.store.in_transaction  # As in eager mode.
        self._session = WorkerSession(self._engine.store, scoped=scoped)
        self._outcome: Outcome | None = None
        self._ended: EndedJob | None = None

    def run(self) -> Outcome | None:
        store, started = self._engine.store, False
        try:
            with ExitStack() as deadline, transaction.atomic(using=store.alias):
                store.lock_for_writing()
                started = True
                transaction.on_commit(deadline.close, using=store.alias)
                # This precedes the job's own callbacks, because one of them may raise an exception.
                transaction.on_commit(lambda: self._settle(True), using=store.alias, robust=True)
                # This isn't robust, so the job's callbacks never run with the worker's role.
                transaction.on_commit(self._session.switch_back, using=store.alias)
                try:
                    self._outcome = outcome = self._call()
                finally:  # The task's time limit no longer covers the commit or the rollback.
                    if not self._in_callers_transaction:
                        deadline.enter_context(repeatable())
                        deadline.enter_context(own_calls(store.connection))
                self._lease.committing = True
                if outcome is None or not self._finish(outcome):
                    transaction.set_rollback(True, using=store.alias)
                    self._settle(False)
        except OperationalError as error:
            if started or not is_contention(error):
                raise
            raise Snooze from error  # Waiting for SQLite's lock must not use up a retry.
        return outcome

    def _finish(self, outcome: Outcome) -> bool:
        if not self._in_callers_transaction:
            # Limit idle time, because the job cannot be reclaimed while its row is locked.
            idle = max(QUICK.idle, math.ceil(self._queue.config.lease_seconds))
            limit_rest(self._engine.store.connection, Timeouts(idle=idle, lock=None))
        self._session.switch_to_worker()
        self._ended = self._engine.finish_in_transaction(outcome)
        self._session.switch_back()  # Deferred triggers run with the role that commits.
        return self._ended is not None

    def confirm(self) -> None:
        """Raise an error if the transaction was not committed. Call it outside ``TENANT_SCOPE``."""
        if self._in_callers_transaction:
            self._settle(True)
            self._session.switch_back()
        elif self._outcome is not None and not self._lease.saved:
            raise transaction.TransactionManagementError(
                "The job's transaction was not committed. The task left an atomic() block open, "
                "or TENANT_SCOPE rolled it back."
            )

    def _settle(self, accepted: bool) -> None:
        queue, lease, tracker = self._queue, self._lease, self._lease.tracker
        if self._outcome is None or lease.saved:
            return
        outcomes = [self._outcome]
        lease.outcome, lease.saved = self._outcome, True
        tracker.settle([lease], outcomes, [accepted])
        ended = queue.recorder.finished(outcomes, [accepted])
        if accepted and self._ended is not None:
            self._session.switch_to_worker()
            with repeatable():
                self._engine.after_commit(self._outcome, self._ended)
                if queue.locks.may_free(self._outcome):
                    queue.locks.finished(outcomes, outcomes)
            events.finished(queue, outcomes, [True], ended, {}, worker_id=tracker.worker_id)
