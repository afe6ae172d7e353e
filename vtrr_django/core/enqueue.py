"""Build jobs, apply the queue's rules, store the jobs, and send signals and triggers.

:func:`enqueue` does it all. A caller that has built its jobs starts at :func:`store`, and one that
writes them in its own transaction uses :class:`Insertion`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from copy import copy
from enum import Flag, auto
from typing import TYPE_CHECKING, Any

from django.db import DEFAULT_DB_ALIAS, connections, transaction

from vtrr_django.core import events
from vtrr_django.core.atomic import require_database
from vtrr_django.core.base import BaseQueue, logger
from vtrr_django.core.dispatch import dispatch_on_commit
from vtrr_django.core.unique.requests import CommittedRequests, repeat_after_commit, store_requests
from vtrr_django.db.store import in_transaction, is_manual
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.context.current_batch import OPEN_BATCH
from vtrr_django.domain.context.current_job import current_job
from vtrr_django.domain.job import MatchedId, NewJob
from vtrr_django.domain.job.locks import stored_lock
from vtrr_django.domain.job.unique_keys import is_unique
from vtrr_django.engines.base import Engine
from vtrr_django.exceptions import ConfigurationError, VTRRError
from vtrr_django.execution.logs import job_label
from vtrr_django.limits.backlog import check_backlog, compare_backlogs, read_limits
from vtrr_django.limits.pending import PendingEnqueue
from vtrr_django.limits.plans import Declared, read_declared
from vtrr_django.limits.settings import read_each
from vtrr_django.limits.unique_drafts import duplicates
from vtrr_django.tasks.items import Items

if TYPE_CHECKING:
    from vtrr_django.locks.enqueuing import NewRequests

CHUNK = 500
"""The number of jobs that :func:`store_each` stores at a time."""

_NOTHING_DECLARED = Declared({}, {})


class Exempt(Flag):
    """Flags that each turn off one part of an enqueue, such as the backlog limit."""

    NOTHING = 0
    CONTEXT = auto()
    """Don't capture ``CONTEXT``, because the jobs were requested elsewhere."""
    BACKLOG = auto()
    """Ignore ``PARTITION_BACKLOG``, because the work has already been accepted."""
    SETTINGS = auto()
    """Reject no job if a per-tenant setting's function fails. Workers read the limits later."""
    RERUN = auto()
    """Ignore ``RERUN_FINISHED_IDS``, because the ids are idempotency keys."""
    TASK_ENQUEUED = auto()
    """The caller sends Django's ``task_enqueued`` itself."""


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
    if (runnable := options.get("task") or options.get("runnable")) and runnable.atomic:
        require_database(queue)
    with queue.build(items, context=Exempt.CONTEXT not in exempt, **options) as jobs:
        return store(queue, jobs if adjust is None else list(map(adjust, jobs)), on_commit, exempt)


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
    engine = queue.engine
    if engine.config.partition_backlog is not None and Exempt.BACKLOG not in exempt:
        check_backlog(engine, jobs)
    if not (engine.config.rerun_finished_ids and Exempt.RERUN in exempt):
        return _submit(queue, jobs, on_commit, exempt)

    # This engine would run a finished job's id again, so leave out the jobs that it knows.
    engine.lock_for_writing()
    known = engine.known(jobs)
    new_ids = iter(_submit(queue, _unknown(jobs, known), on_commit, exempt))
    _warn_of_conflicts(queue, jobs, known)
    return [str(job_id or next(new_ids)) for job_id in known]


def store_each(queue: BaseQueue, jobs: Sequence[NewJob]) -> list[str]:
    """Store jobs in chunks. Raise one tenant's error only after storing the others' jobs."""
    if not jobs:
        return []
    settings, errors = _check_tenants(queue, jobs)
    accepted = [job for job in jobs if job.partition_key not in errors]
    ids: list[str] = []
    for chunk in chunked(accepted, CHUNK):
        declared = Declared.union([settings[job.partition_key] for job in chunk])
        ids += _submit(queue, chunk, declared=declared)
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
    return settings, unreadable | {error.partition_key: error for error in full}


def _submit(
    queue: BaseQueue,
    jobs: Sequence[NewJob],
    on_commit: bool | None = None,
    exempt: Exempt = Exempt.NOTHING,
    declared: Declared | None = None,
) -> list[str]:
    """Insert accepted jobs when ``with batch()`` ends, after the commit, or now."""
    if not jobs:
        return []
    if (batch := OPEN_BATCH.get()) is not None and batch.is_open:
        return batch.add(queue, jobs)
    insertion = Insertion(queue, jobs, declared, exempt)
    if on_commit is None:
        on_commit = insertion.engine.config.enqueue_on_commit
    if must_wait(insertion.engine, on_commit):
        return insertion.run_after_commit()
    return insertion.run()


def _unknown(jobs: Sequence[NewJob], known: Sequence[str | None]) -> list[NewJob]:
    return [job for job, job_id in zip(jobs, known, strict=True) if job_id is None]


class Insertion:
    """Writes validated jobs to the store, and then sends their signals and Celery triggers.

    Create it before the transaction's first write, because it may call the functions in settings
    such as ``SHARES``, unless ``declared`` has their results. After :meth:`write`, ``ids`` has each
    job's id, or that of the job it duplicates. ``stored_ids`` is the same, except that a unique
    job's duplicate that is stored until the commit, and only merged then, appears with its own id.

    With ``never_rerun``, :meth:`write` drops the jobs that ``RERUN_FINISHED_IDS`` would run again.
    """

    def __init__(
        self,
        queue: BaseQueue,
        jobs: Sequence[NewJob],
        declared: Declared | None = None,
        exempt: Exempt = Exempt.NOTHING,
        *,
        never_rerun: bool = False,
    ) -> None:
        self.queue = queue
        self.engine = queue.engine
        self.jobs = jobs
        self._exempt = exempt
        self._never_rerun = never_rerun
        self._dispatcher = queue.dispatcher  # Fail now if Celery is missing.
        config = self.engine.config
        if declared is None and (config.shares is not None or config.has_plans):
            if callable(config.shares) or config.has_plans:  # A function may query the database.
                self.engine.lock_for_writing()
            keys = {job.partition_key for job in jobs}
            if Exempt.SETTINGS in exempt:
                declared = Declared(self.engine.shares_of(keys), {})
            else:
                declared = read_declared(config, keys)
        self._declared = declared or _NOTHING_DECLARED
        self._has_msg_ids = any(job.msg_id is not None for job in jobs)
        self._lock_requests: NewRequests | None = None
        self.ids: list[str] = []
        self.stored_ids: list[str] = []

    @property
    def new_jobs(self) -> list[NewJob]:
        """After :meth:`write`, the jobs that were not duplicates."""
        return [job for job, job_id in zip(self.jobs, self.ids, strict=False) if job.id == job_id]

    def run(self) -> list[str]:
        self.write()
        return self.announce()

    def run_after_commit(self) -> list[str]:
        """Store the jobs once the default database has committed, but return their ids now."""
        name, commit = self.queue.name, CommittedRequests.of(connections[DEFAULT_DB_ALIAS])
        pending = PendingEnqueue(
            name, self.jobs, lambda: self._run_for(commit.unhandled(name, self.jobs))
        )
        ids = pending.ids(duplicates(self.engine, self.jobs))
        # Don't pass robust=True, because the caller must learn that the jobs were not stored.
        transaction.on_commit(pending)
        return list(map(str, ids))

    def _run_for(self, jobs: Sequence[NewJob]) -> None:
        some = copy(self)
        some.jobs, some._lock_requests = jobs, None
        some.run()

    def write(self) -> None:
        """Insert the jobs. A transaction that is retried calls this again."""
        engine, (shares, plans) = self.engine, self._declared
        if self.jobs and engine.config.rerun_finished_ids and self._never_rerun:
            self.jobs = _unknown(self.jobs, engine.known(self.jobs))
        has_unique = self._has_msg_ids and any(is_unique(job.msg_id) for job in self.jobs)
        if has_unique and not engine.has_unique_jobs:
            problem = f"The ENGINE of queue {engine.name!r} doesn't support unique jobs."
            raise ConfigurationError(problem)
        if plans:  # This locks tenants, so it must not join the caller's transaction.
            after_commit(engine.transaction_alias, lambda: engine.declare(plans))

        def insert(jobs: Sequence[NewJob]) -> list[str]:
            if has_unique:
                self.ids, self.stored_ids = store_requests(engine, jobs, shares)
            else:
                self.ids = self.stored_ids = engine.enqueue(jobs, shares) if jobs else []
            return self.stored_ids

        if any(stored_lock(job.payload) for job in self.jobs):
            self._lock_requests = self.queue.locks.write(self.jobs, insert)
        else:
            insert(self.jobs)

    def announce(self) -> list[str]:
        """Send the signals and Celery triggers, and return the job ids."""
        if not self.ids:
            return []
        queue, jobs, ids, alias = self.queue, self.jobs, self.ids, self.engine.transaction_alias
        if (requests := self._lock_requests) is not None:
            queue.locks.after_commit(requests.submit)
        if self._has_msg_ids:
            repeat_after_commit(self.engine, jobs, ids, self._run_for)
            _warn_of_conflicts(queue, jobs, ids)
            ids = list(map(str, ids))  # A MatchedId would carry another tenant's key to the caller.
        events.enqueued(queue, jobs, ids, alias)
        if Exempt.TASK_ENQUEUED not in self._exempt:
            events.django_tasks_enqueued(queue, self.new_jobs)
        if self._dispatcher is not None:
            dispatch_on_commit(
                self._dispatcher, jobs if requests is None else requests.not_held, alias
            )
        return ids


def must_wait(engine: Engine, on_commit: bool) -> bool:
    """Return whether ``on_commit`` defers storing jobs until the default database commits."""
    alias = engine.transaction_alias
    if not on_commit or alias == DEFAULT_DB_ALIAS:
        return False
    if alias is not None and in_transaction(connections[alias]):
        return False
    default = connections[DEFAULT_DB_ALIAS]
    # With "AUTOCOMMIT": False, only atomic() shows that a transaction is intended.
    if is_manual(default) and (default.in_atomic_block or default.settings_dict["AUTOCOMMIT"]):
        raise transaction.TransactionManagementError(
            f"Queue {engine.name!r} is not stored in the default database, so it cannot wait for "
            "a commit while autocommit is off. Nothing was enqueued. Use atomic() with autocommit "
            "on, or enqueue with on_commit=False after you commit."
        )
    return default.in_atomic_block


def _warn_of_conflicts(queue: BaseQueue, jobs: Sequence[NewJob], ids: Sequence[str | None]) -> None:
    """Log one warning for the jobs dropped because another tenant or task has their ``msg_id``.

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
