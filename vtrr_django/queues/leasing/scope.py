"""Run a job in its ``TENANT_SCOPE``, and in a transaction if its task is atomic."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from typing import Any, TypeVar

from django.core.exceptions import ObjectDoesNotExist
from django.db import InterfaceError, OperationalError

from vtrr_django.conf import get_settings
from vtrr_django.db.transactions import open_transactions
from vtrr_django.domain.context.current_tenant import tenant
from vtrr_django.domain.job import Outcome, OutcomeKind
from vtrr_django.domain.values import type_name
from vtrr_django.exceptions import ConfigurationError, Discard
from vtrr_django.execution.connections import schemas
from vtrr_django.execution.leases import Lease
from vtrr_django.execution.logs import label, logger
from vtrr_django.execution.outcomes import make_outcome
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.queues.leasing.atomic import AtomicJob, Call
from vtrr_django.queues.leasing.lost_replies import confirm

T = TypeVar("T")


def call_in_scope(queue: BaseQueue, lease: Lease, call: Call, *, atomic: bool) -> Outcome | None:
    """Run the job through ``call``, in ``TENANT_SCOPE`` and, if ``atomic``, in a transaction."""
    scoped = get_settings().tenant_scope is not None and bool(lease.job.partition_key)
    if not atomic:
        return (
            call_as_tenant(lease.job.partition_key, partial(_call, lease, call))
            if scoped
            else call()
        )
    # The scope is outermost so that it also covers the job's on_commit() callbacks.
    job = AtomicJob(queue, lease, call, scoped=scoped)
    try:
        outcome = call_as_tenant(lease.job.partition_key, job.run)
    except (InterfaceError, OperationalError):
        if lease.committing and not lease.saved and (outcome := _committed_anyway(queue, lease)):
            return outcome
        raise
    job.confirm()
    return outcome


def _call(lease: Lease, call: Call) -> Outcome | None:
    lease.in_transaction = bool(open_transactions())
    return call()


def _committed_anyway(queue: BaseQueue, lease: Lease) -> Outcome | None:
    """Return an atomic job's outcome if only the reply to its COMMIT was lost."""
    outcome = make_outcome(OutcomeKind.ACK, lease)
    if not confirm(queue, [outcome], [False], lease.tracker.worker_id)[0]:
        return None
    logger.warning(
        "Job %s was committed, but lost its connection. Its on_commit() callbacks did not run.",
        label(lease.job),
        extra=lease.log_extra,
    )
    return outcome


def call_as_tenant(key: str, call: Callable[[], T]) -> T:
    """Call a function inside the ``TENANT_SCOPE`` of tenant ``key``, if there is one."""
    scope = get_settings().tenant_scope
    if scope is None or not key:
        return call()
    with ExitStack() as stack:
        try:
            stack.enter_context(_checked(scope(key)))
        except ObjectDoesNotExist as error:
            if not (schemas.is_used() and key == schemas.public()):  # That schema needs no row.
                reason = f"Tenant {key!r} does not exist. TENANT_SCOPE raised: {error}"
                raise Discard(reason) from error
        with tenant(key):
            return call()
    raise Discard("TENANT_SCOPE suppressed the job's exception. It must let exceptions propagate.")


def _checked(manager: object) -> AbstractContextManager[Any]:
    if not isinstance(manager, AbstractContextManager):
        raise ConfigurationError(
            f"TENANT_SCOPE must return a context manager, not {type_name(manager)}. If it is "
            "a generator, decorate it with @contextlib.contextmanager."
        )
    return manager
