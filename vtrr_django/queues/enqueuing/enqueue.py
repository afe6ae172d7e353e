"""Build jobs, apply the queue's rules, store the jobs, and send signals and triggers.

:func:`enqueue` does it all. A caller that has built its jobs starts at :func:`store`, and one that
writes them in its own transaction uses :class:`Insertion`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from django.core.exceptions import SynchronousOnlyOperation
from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from vtrr_django.conf import get_settings
from vtrr_django.db.other_transactions import CommitWait, deciding_transactions, other_transactions
from vtrr_django.db.store import in_transaction, is_manual
from vtrr_django.domain.chunks import accepted, chunked
from vtrr_django.domain.context.current_batch import OPEN_BATCH
from vtrr_django.domain.context.current_job import current_job
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.msg_ids import with_stored_keys
from vtrr_django.engines.base import Engine
from vtrr_django.exceptions import DuplicateJobError, VTRRError
from vtrr_django.execution.enqueued import ENQUEUED, refused
from vtrr_django.queues.enqueuing.base import BaseQueue, require_database
from vtrr_django.queues.enqueuing.insertion import Exempt, Insertion, unknown
from vtrr_django.queues.limits.backlog import (
    check_backlog,
    compare_backlogs,
    read_limits,
    record_uncommitted,
)
from vtrr_django.queues.limits.pending import JobIndex
from vtrr_django.queues.limits.plans import Declared, read_declared
from vtrr_django.queues.limits.settings import read_each
from vtrr_django.queues.limits.unsent import has_key, job_records, known_ids
from vtrr_django.queues.limits.waiting import waiting_jobs
from vtrr_django.tasks.items import Items

CHUNK = 500
"""The number of jobs that :func:`store_each` stores at a time."""

_ASYNC_HINT = "To enqueue from async code, await aenqueue(), aqueue() or apublish()."


def enqueue(
    queue: BaseQueue,
    items: Items,
    *,
    on_commit: bool | None = None,
    exempt: Exempt = Exempt.NOTHING,
    adjust: Callable[[NewJob], NewJob] | None = None,
    **options: Any,
) -> list[str]:
    """Validate and store a job for each dict in ``items``, and return their ids.

    ``options`` go to ``queue.build()``, and ``adjust`` can change each built job. ``on_commit``
    overrides ``ENQUEUE_ON_COMMIT``. ``exempt`` turns off parts such as the backlog limit.
    """
    if (runnable := options.get("task") or options.get("runnable")) and runnable.options.atomic:
        require_database(queue)
    try:
        with queue.build(items, context=Exempt.CONTEXT not in exempt, **options) as built:
            jobs = built if adjust is None else list(map(adjust, built))
            return store(queue, jobs, on_commit, exempt)
    except SynchronousOnlyOperation as error:
        suggest_async_methods(error)
        raise


def suggest_async_methods(error: SynchronousOnlyOperation) -> None:
    """Add our methods to Django's error about a query in async code."""
    if _ASYNC_HINT not in str(error):
        error.args = (f"{error} {_ASYNC_HINT}",)


def store(
    queue: BaseQueue,
    jobs: Sequence[NewJob],
    on_commit: bool | None = None,
    exempt: Exempt = Exempt.NOTHING,
) -> list[str]:
    """Store all jobs or none. Return the id of each, or that of the job that it duplicates.

    ``on_commit`` overrides ``ENQUEUE_ON_COMMIT``, and ``exempt`` turns off parts such as the
    backlog limit.
    """
    if not jobs:
        return []
    engine, jobs = queue.engine, with_stored_keys(jobs)
    if engine.config.partition_backlog is not None and Exempt.BACKLOG not in exempt:
        batch = OPEN_BATCH.get()
        check_backlog(
            engine, batch.without_repeats(queue, jobs) if batch and batch.is_open else jobs
        )
    if not (engine.config.rerun_finished_ids and Exempt.RERUN in exempt):
        return _submit(queue, jobs, on_commit, exempt)

    # This engine would run a finished job's id again, so leave out the jobs that it knows.
    engine.lock_for_writing()
    known = engine.known(jobs)
    new_ids = iter(_submit(queue, unknown(jobs, known), on_commit, exempt))
    return [str(job_id or next(new_ids)) for job_id in known]


def store_each(queue: BaseQueue, jobs: Sequence[NewJob]) -> list[str]:
    """Store jobs in chunks. Raise one tenant's error only after storing the others' jobs."""
    if not jobs:
        return []
    jobs = with_stored_keys(jobs)
    settings, errors = _check_tenants(queue, jobs)
    jobs = [job for job in jobs if job.partition_key not in errors]
    if queue.config.partition_backlog is not None:
        record_uncommitted(queue.engine, jobs)
    ids: list[str] = []

    def submit_chunk(chunk: Sequence[NewJob]) -> None:
        declared = Declared.union([settings[job.partition_key] for job in chunk])
        ids.extend(_submit(queue, chunk, declared=declared))

    def skip(job: NewJob, error: DuplicateJobError) -> None:
        errors[job.partition_key] = error

    for chunk in chunked(jobs, CHUNK):
        accepted(chunk, submit_chunk, DuplicateJobError, skip)
    if error := next(iter(errors.values()), None):
        error.done = len(ids)
        error.add_note(f"Skipped tenants: {len(errors):,}. Enqueued jobs: {len(ids):,}.")
        raise error
    return ids


def _check_tenants(
    queue: BaseQueue, jobs: Sequence[NewJob]
) -> tuple[dict[str, Declared], dict[str, VTRRError]]:
    """Return the tenants' settings, and an error for each whose jobs must be skipped."""
    backlog_limits: dict[str, int] = {}

    def read(keys: list[str]) -> dict[str, Declared]:
        declared = read_declared(queue.config, keys)
        backlog_limits.update(read_limits(queue.config, keys))
        return dict.fromkeys(keys, declared)

    queue.engine.lock_for_writing()
    settings, unreadable = read_each(read, dict.fromkeys(job.partition_key for job in jobs))
    full = compare_backlogs(queue.engine, jobs, backlog_limits, current_job())
    return settings, unreadable | {error.partition_key: refused(error) for error in full}


def _submit(
    queue: BaseQueue,
    jobs: Sequence[NewJob],
    on_commit: bool | None = None,
    exempt: Exempt = Exempt.NOTHING,
    declared: Declared | None = None,
) -> list[str]:
    """Insert accepted jobs when ``with batch()`` ends, after the caller's commits, or now."""
    if not jobs:
        return []
    if len(jobs) > 1:
        _refuse_shared_msg_ids(jobs)
    engine, batch = queue.engine, OPEN_BATCH.get()
    on_commit = engine.config.enqueue_on_commit if on_commit is None else on_commit
    if batch is not None and batch.is_open:
        ids, on_commit = batch.add(queue, jobs), True
    else:
        ids, batch = _insert(Insertion(queue, jobs, declared, exempt), on_commit), None
    if (enqueued := ENQUEUED.get()) is not None:
        alias, commit = _joined_alias(engine) if on_commit else engine.transaction_alias, None
        if alias and _has_backlog_limits(engine):  # Otherwise, the caller's connections are spared.
            commit = enqueued.transaction(deciding_transactions(alias) if on_commit else [], alias)
        enqueued.add(jobs, ids, commit, batch, reruns_ids=engine.config.rerun_finished_ids)
    return ids


def _refuse_shared_msg_ids(jobs: Sequence[NewJob]) -> None:
    """Raise DuplicateJobError if one call has the same ``msg_id`` for two tasks."""
    index = JobIndex()
    for job in jobs:
        if job.task_names:
            index.get_or_add(job, None)


def _has_backlog_limits(engine: Engine) -> bool:
    configs = (engine.config, *get_settings().queues.values())
    return any(config.partition_backlog is not None for config in configs)


def _insert(insertion: Insertion, on_commit: bool) -> list[str]:
    queue, engine, jobs = insertion.queue, insertion.engine, insertion.jobs
    if not (on_commit and (wait_for := waiter_for(engine))):
        return submit(insertion, on_commit)
    known: Sequence[str | None] = [None] * len(jobs)
    if any(map(has_key, jobs)):
        engine.lock_for_writing()
        known = known_ids(engine, jobs)
    later = partial(_store_later, insertion, partial(submit, on_commit=True))
    return waiting_jobs(queue.name).add(jobs, known, wait_for, later)


def _store_later(call: Insertion, store: Callable[..., object], jobs: Sequence[NewJob]) -> None:
    some = call.only(jobs)
    failing_duplicates([some], partial(store, some))


def failing_duplicates(insertions: Sequence[Insertion], store: Callable[[], object]) -> None:
    """Call ``store`` after a commit. A job whose key another one has taken since then fails."""
    try:
        store()
    except DuplicateJobError:
        from vtrr_django.queues.enqueuing.unsent.failing import fail_duplicates  # noqa: PLC0415

        for one in insertions:
            one.jobs = fail_duplicates(one.queue, one.jobs)
        store()


def submit(insertion: Insertion, on_commit: bool | None = None) -> list[str]:
    """Insert jobs after the commit, or now. ``on_commit`` overrides ``ENQUEUE_ON_COMMIT``."""
    engine = insertion.engine
    on_commit = engine.config.enqueue_on_commit if on_commit is None else on_commit
    if not on_commit and engine.config.engine != insertion.queue.config.engine:
        insertion.triggers_after = None  # A test's database stands in for Redis, which can't wait.
    waits, later = must_wait(engine, on_commit), partial(_store_later, insertion, Insertion.run)
    insertion.is_delayed = on_commit and has_other_transactions(engine)
    if not engine.is_reliable:
        return insertion.run_after_commit(later) if waits else insertion.run()
    from vtrr_django.queues.enqueuing.unsent import saving  # noqa: PLC0415 - it imports models

    if not waits:
        return saving.save_and_push(insertion)
    if job_records(engine).store.alias == DEFAULT_DB_ALIAS:
        return saving.save_until_commit(insertion)
    return insertion.run_after_commit(later)


def must_wait(engine: Engine, on_commit: bool) -> bool:
    """Return whether ``on_commit`` defers storing jobs until the default database commits."""
    if not on_commit or _joined_alias(engine) == engine.transaction_alias:
        return False
    default = connections[DEFAULT_DB_ALIAS]
    # With "AUTOCOMMIT": False, only atomic() shows that a transaction is intended.
    if default.in_atomic_block or default.settings_dict["AUTOCOMMIT"]:
        _refuse_manual(engine, default)
    return default.in_atomic_block


def waiter_for(engine: Engine) -> Callable[[Callable[[], object]], CommitWait] | None:
    """Return what defers a function until one of the caller's transactions has committed.

    Return None without any on other databases, or if one can hold the jobs or their records.
    """
    alias = _joined_alias(engine)
    if not (others := other_transactions(alias)):
        return None
    waits = must_wait(engine, True)  # Raise its error while the caller can still roll back.
    for connection in others:
        _refuse_manual(engine, connection)
    if deciding_transactions(alias):
        return partial(CommitWait, others, alias)
    is_held = engine.is_reliable or not waits
    return None if is_held else partial(CommitWait, [connections[alias]], alias)


def has_other_transactions(engine: Engine) -> bool:
    """Return whether the caller has transactions besides the one that :func:`submit` follows."""
    return bool(other_transactions(_joined_alias(engine)))


def _joined_alias(engine: Engine) -> str:
    """Return the database whose transaction :func:`submit` joins or waits for."""
    alias = engine.transaction_alias
    if alias is None or alias == DEFAULT_DB_ALIAS or not in_transaction(connections[alias]):
        return DEFAULT_DB_ALIAS
    return alias


def _refuse_manual(engine: Engine, connection: BaseDatabaseWrapper) -> None:
    if is_manual(connection):
        name = "the default database"
        if connection.alias != DEFAULT_DB_ALIAS:
            name = f"database {connection.alias!r}"
        raise transaction.TransactionManagementError(
            f"Queue {engine.name!r} is not stored in {name}, so it cannot wait for a commit while "
            "autocommit is off. Nothing was enqueued. Use atomic() with autocommit on, or enqueue "
            "with on_commit=False after you commit."
        )
