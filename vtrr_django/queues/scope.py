"""What surrounds a running job: its tenant's scope, and the transaction of an atomic task."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from typing import TYPE_CHECKING, cast

from django.core.exceptions import ObjectDoesNotExist
from django.db import transaction

from vtrr_django.conf import get_settings
from vtrr_django.domain.current_tenant import tenant
from vtrr_django.domain.job import Outcome
from vtrr_django.exceptions import Discard, ValidationError
from vtrr_django.execution.leases import Lease
from vtrr_django.queues import events
from vtrr_django.queues.base import BaseQueue

if TYPE_CHECKING:
    from vtrr_django.engines.sql.engine import SQLEngine

Call = Callable[[], Outcome | None]


def call_in_scope(queue: BaseQueue, lease: Lease, call: Call, *, atomic: bool) -> Outcome | None:
    """Run a job inside ``TENANT_SCOPE``, and inside a transaction if it is atomic."""
    scope, key = get_settings().tenant_scope, lease.job.partition_key
    if scope is None or not key:
        return _call_atomically(queue, lease, call) if atomic else call()
    with ExitStack() as stack:
        try:
            stack.enter_context(scope(key))
        except ObjectDoesNotExist as error:
            raise Discard(f"Tenant {key!r} does not exist. TENANT_SCOPE raised: {error}") from error
        with tenant(key):
            return _call_atomically(queue, lease, call) if atomic else call()
    raise Discard("TENANT_SCOPE suppressed the job's exception. It must let exceptions propagate.")


def require_database(queue: BaseQueue) -> SQLEngine:
    """Return the queue's engine, or raise ValidationError if it cannot run atomic tasks."""
    # In tests, a Redis queue has a database engine, but it must still be rejected.
    if queue.config.engine == "redis" or not hasattr(queue.engine, "finish_in_transaction"):
        raise ValidationError(
            "atomic",
            f"Queue {queue.name!r} is not stored in a database, so a job's writes and its "
            "completion cannot share a transaction. Use a queue whose ENGINE is 'orm'.",
        )
    return cast("SQLEngine", queue.engine)


def _call_atomically(queue: BaseQueue, lease: Lease, call: Call) -> Outcome | None:
    """Commit the job's writes together with its completion, or not at all.

    ``lease.outcome`` is only set after the commit. Otherwise, a worker that is shutting down could
    save it from another thread, without the writes.
    """
    engine, tracker = require_database(queue), lease.tracker
    alias = engine.store.alias

    def settle(accepted: bool) -> None:
        outcomes = [cast("Outcome", outcome)]
        lease.outcome, lease.saved = outcome, True
        tracker.settle([lease], outcomes, [accepted])
        names = queue.recorder.finished(outcomes, [accepted])
        if accepted:
            engine.after_commit(lease.job.partition_key)
            events.finished(queue, outcomes, [True], names, worker_id=tracker.worker_id)

    with transaction.atomic(using=alias):
        engine.store.lock_for_writing()
        # This comes before the job's own callbacks, because one of them may raise an exception.
        transaction.on_commit(lambda: settle(True), using=alias, robust=True)
        outcome = call()
        lease.committing = True
        if outcome is None or not engine.finish_in_transaction(outcome):
            transaction.set_rollback(True, using=alias)
            if outcome is not None:
                settle(False)
    return outcome
