"""Validate and store jobs, either immediately or after the caller's transaction commits."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections, transaction

from vtrr_django.core import events
from vtrr_django.core.atomic import require_database
from vtrr_django.core.base import BaseQueue, logger
from vtrr_django.core.dispatch import dispatch_on_commit
from vtrr_django.core.unique import Commit, repeat_after_commit
from vtrr_django.db.store import Store, in_transaction, is_manual
from vtrr_django.db.transactions import after_commit, allow_on_commit
from vtrr_django.domain.calls.unique import is_unique
from vtrr_django.domain.chunks import batched
from vtrr_django.domain.job import MatchedId, NewJob
from vtrr_django.domain.values import Key
from vtrr_django.engines.base import Engine
from vtrr_django.exceptions import ConfigurationError
from vtrr_django.execution.logs import job_label
from vtrr_django.limits.backlog import backlog_errors, check_backlog
from vtrr_django.limits.pending import OPEN_BATCH, PendingEnqueue
from vtrr_django.limits.plans import Declared, read_declared
from vtrr_django.tasks.task import Task
from vtrr_django.tasks.validation import new_jobs


def enqueue(
    queue: BaseQueue,
    items: Sequence[Mapping[str, Any]],
    *,
    path: str = "",
    task: Task | None = None,
    partition_key: Key = "",
    on_commit: bool | None = None,
    exempt: bool = False,
) -> list[str]:
    """Validate items as :func:`new_jobs` describes, store their jobs and return the ids.

    With ``exempt``, ``PARTITION_BACKLOG`` doesn't apply. :func:`store` never checks it.
    """
    if task is not None and task.atomic:
        require_database(queue)
    config = queue.config
    with queue.capture_context(items, task) as context:
        jobs = new_jobs(
            items,
            max_bytes=config.max_payload_bytes,
            path=path,
            task=task,
            partition_key=partition_key,
            context=context,
            resolve=queue.resolve,
        )
        if not jobs:
            return []
        if config.partition_backlog is not None and not exempt:
            check_backlog(queue.engine, jobs)
        return store(queue, jobs, on_commit)


def store_each(queue: BaseQueue, jobs: Sequence[NewJob], batch_size: int) -> list[str]:
    """Store jobs in batches. Skip tenants that exceed their backlog limit, and raise at the end."""
    errors = backlog_errors(queue.engine, jobs)
    skipped = {error.partition_key for error in errors}
    batches = batched([job for job in jobs if job.partition_key not in skipped], batch_size)
    ids = [job_id for batch in batches for job_id in store(queue, batch, None)]
    if errors:
        errors[0].done = len(ids)
        errors[0].add_note(f"Skipped tenants: {len(errors):,}. Enqueued jobs: {len(ids):,}.")
        raise errors[0]
    return ids


def store(queue: BaseQueue, jobs: Sequence[NewJob], on_commit: bool | None) -> list[str]:
    """Store jobs atomically and notify Celery. Return their ids, or those of their duplicates."""
    if (batch := OPEN_BATCH.get()) is not None and batch.is_open:
        return batch.add(queue, jobs)
    declared, engine = prepare(queue, jobs), queue.engine
    if must_wait(engine, engine.config.enqueue_on_commit if on_commit is None else on_commit):
        return _store_later(queue, engine, jobs, declared)
    return store_now(queue, engine, jobs, declared)


def prepare(queue: BaseQueue, jobs: Sequence[NewJob]) -> Declared:
    """Read the settings of these jobs' tenants. Call this before the first write."""
    config = queue.config
    _ = queue.dispatcher  # Fail now if Celery is missing.
    if callable(config.shares) or config.has_plans:  # A function may query the database.
        lock_for_writing(queue.engine)
    return read_declared(config, {job.partition_key for job in jobs})


def store_once(queue: BaseQueue, jobs: Sequence[NewJob], on_commit: bool | None) -> list[str]:
    """Like :func:`store`, but never rerun a finished job. Use it if ids are idempotency keys."""
    if not queue.config.rerun_finished_ids:
        return store(queue, jobs, on_commit)
    lock_for_writing(queue.engine)
    known = queue.engine.known(jobs)
    new = [job for job, job_id in zip(jobs, known, strict=True) if job_id is None]
    stored = iter(store(queue, new, on_commit) if new else ())
    _warn_of_conflicts(queue, jobs, known)
    return [str(job_id or next(stored)) for job_id in known]


def lock_for_writing(engine: Engine) -> None:
    """Call :meth:`Store.lock_for_writing` if the engine writes in the caller's transaction."""
    if engine.transaction_alias is not None:
        Store(engine.transaction_alias).lock_for_writing()


def must_wait(engine: Engine, on_commit: bool) -> bool:
    """Return whether to store jobs only after the default database commits."""
    alias = engine.transaction_alias
    if not on_commit or (alias is not None and in_transaction(connections[alias])):
        return False
    default = connections[DEFAULT_DB_ALIAS]
    # With "AUTOCOMMIT": False, only an atomic() block shows that the caller means a transaction.
    if is_manual(default) and (default.in_atomic_block or default.settings_dict["AUTOCOMMIT"]):
        raise transaction.TransactionManagementError(
            f"Queue {engine.name!r} is not stored in the default database, so it cannot wait for "
            "a commit while autocommit is off. Nothing was enqueued. Use atomic() with autocommit "
            "on, or enqueue with on_commit=False after you commit."
        )
    return default.in_atomic_block


def _store_later(
    queue: BaseQueue, engine: Engine, jobs: Sequence[NewJob], declared: Declared
) -> list[str]:
    """Store after the commit of the default database's transaction; return the ids now."""
    commit = Commit.of(connections[DEFAULT_DB_ALIAS])

    def store_rest() -> None:
        if rest := commit.unhandled(queue.name, jobs):
            store_now(queue, engine, rest, declared)

    pending = PendingEnqueue(queue.name, jobs, store_rest)
    ids = pending.ids(engine.duplicates(jobs))
    # Don't pass robust=True, because the caller must learn that the jobs were not stored.
    transaction.on_commit(pending)
    return list(map(str, ids))


def store_now(
    queue: BaseQueue, engine: Engine, jobs: Sequence[NewJob], declared: Declared
) -> list[str]:
    """Like :func:`store`, but never wait for a commit."""
    return announce(queue, engine, jobs, insert(engine, jobs, declared), declared)


def insert(engine: Engine, jobs: Sequence[NewJob], declared: Declared) -> list[str]:
    """Do the first half of :func:`store_now`, which writes the jobs."""
    if not engine.has_unique_jobs and any(is_unique(job.msg_id) for job in jobs):
        problem = f"The ENGINE of queue {engine.name!r} doesn't support unique jobs."
        raise ConfigurationError(problem)
    if declared.plans:  # This locks tenants, so it must not join the caller's transaction.
        after_commit(engine.transaction_alias, lambda: engine.declare(declared.plans))
    return engine.enqueue(jobs, declared.shares)


def announce(
    queue: BaseQueue, engine: Engine, jobs: Sequence[NewJob], ids: list[str], declared: Declared
) -> list[str]:
    """Do the second half, which sends signals and triggers. Return the ids for the caller."""
    if any(job.msg_id is not None for job in jobs):
        repeat_after_commit(engine, jobs, ids, lambda new: store_now(queue, engine, new, declared))
        _warn_of_conflicts(queue, jobs, ids)
        ids = list(map(str, ids))  # A MatchedId would carry another tenant's key to the caller.
    events.enqueued(queue, jobs, ids, engine.transaction_alias)
    if (dispatcher := queue.dispatcher) is not None:
        with allow_on_commit(engine.transaction_alias):
            dispatch_on_commit(dispatcher, jobs, engine.transaction_alias)
    return ids


def _warn_of_conflicts(queue: BaseQueue, jobs: Sequence[NewJob], ids: Sequence[str | None]) -> None:
    """Log one warning for all jobs that were dropped because of another tenant's or task's msg_id.

    A Python warning would be shown only once, and with ``-W error`` it would fail the enqueue.
    """
    owners: dict[str, tuple[str, str]] = {}
    conflicts = []
    for job, job_id in zip(jobs, ids, strict=True):
        own = (job.partition_key, job.task_name)
        if isinstance(job_id, MatchedId):
            owners[job_id] = job_id.owner
        elif job_id == job.id:
            owners[job_id] = own
        if job_id is None or job.msg_id is None or is_unique(job.msg_id):
            continue
        if owners.get(job_id, own) != own:
            conflicts.append((job, job_id, owners[job_id]))
    if not conflicts:
        return
    job, job_id, (partition_key, task_name) = conflicts[0]
    logger.warning(
        "A job of task %s for tenant %r was not enqueued, because its msg_id %r belongs to job %s. "
        "All tenants and tasks of queue %s share their msg_ids, so include the tenant and the task "
        "in each.%s",
        job.task_name,
        job.partition_key,
        job.msg_id,
        job_label(job_id, task_name, partition_key),
        queue.name,
        f" This call dropped {len(conflicts):,} jobs for that reason." if conflicts[1:] else "",
        extra={"queue": queue.name, "task_name": job.task_name, "partition_key": job.partition_key},
    )
