"""Write validated jobs to the store, and send their signals and triggers."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from copy import copy
from enum import Flag, auto
from typing import TYPE_CHECKING

from django.db import DEFAULT_DB_ALIAS, connections

from vtrr_django.db.other_transactions import after_every_commit, unless_rolled_back
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.locks import stored_lock
from vtrr_django.domain.job.unique_keys import is_unique
from vtrr_django.queues.enqueuing import events
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.queues.enqueuing.commit_delay import DelayedJobs, with_delay
from vtrr_django.queues.enqueuing.dispatch import dispatch_on_commit
from vtrr_django.queues.limits.pending import PendingEnqueue
from vtrr_django.queues.limits.plans import Declared, read_declared
from vtrr_django.queues.unique.drafts import duplicates
from vtrr_django.queues.unique.requests import (
    CommittedRequests,
    repeat_after_commit,
    store_requests,
)

if TYPE_CHECKING:
    from vtrr_django.queues.locks.enqueuing import NewRequests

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


def unknown(jobs: Sequence[NewJob], known: Sequence[str | None]) -> list[NewJob]:
    """Return the jobs for which ``known`` has no id."""
    return [job for job, job_id in zip(jobs, known, strict=True) if job_id is None]


class Insertion:
    """Writes validated jobs to the store, and then sends their signals and Celery triggers.

    Create it before the transaction's first write, because it may call the functions in settings
    such as ``SHARES``, unless ``declared`` has their results. After :meth:`write`, ``ids`` has each
    job's id, or that of the job it duplicates. ``stored_ids`` is the same, except that a unique
    job's duplicate that is stored until the commit, and only merged then, appears with its own id.

    With ``never_rerun``, :meth:`write` drops the jobs that ``RERUN_FINISHED_IDS`` would run again.
    With ``is_delayed``, the jobs can't start until the caller's transactions have all committed.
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
        self.triggers_after = self.engine.transaction_alias  # The database whose commit sends them.
        self.ids: list[str] = []
        self.stored_ids: list[str] = []
        self.without_signals: Collection[str] = ()  # The ids of jobs that were only restored.
        self.is_delayed = False
        self._delayed: list[NewJob] = []

    @property
    def new_jobs(self) -> list[NewJob]:
        """After :meth:`write`, the jobs that were not duplicates."""
        return [job for job, job_id in zip(self.jobs, self.ids, strict=False) if job.id == job_id]

    def run(self) -> list[str]:
        self.write()
        return self.announce()

    def run_after_commit(self, store: Callable[[Sequence[NewJob]], object]) -> list[str]:
        """Call ``store`` once the default database has committed, but return the jobs' ids now."""
        name, commit = self.queue.name, CommittedRequests.of(connections[DEFAULT_DB_ALIAS])
        pending = PendingEnqueue(name, self.jobs, lambda: store(commit.unhandled(name, self.jobs)))
        ids = pending.ids(duplicates(self.engine, self.jobs))
        unless_rolled_back(pending)  # It isn't robust, so the caller learns of a failure.
        return list(map(str, ids))

    def only(self, jobs: Sequence[NewJob]) -> Insertion:
        """Return an insertion of some of the jobs."""
        some = copy(self)
        some.jobs, some._lock_requests = jobs, None
        return some

    def without(self, duplicates: Mapping[NewJob, str]) -> Insertion:
        """Return an insertion of the other jobs."""
        return self.only([job for job in self.jobs if job not in duplicates])

    def announce_all(self, jobs: Sequence[NewJob], duplicates: Mapping[NewJob, str]) -> list[str]:
        """Like :meth:`announce`, but also for the jobs that :meth:`without` has left out."""
        ids = iter(self.ids)
        self.jobs, self.ids = jobs, [duplicates.get(job) or next(ids) for job in jobs]
        return self.announce()

    def _run_for(self, jobs: Sequence[NewJob]) -> None:
        self.only([job._replace(receipt="") for job in jobs]).run()

    def as_stored(self, jobs: Sequence[NewJob]) -> Sequence[NewJob]:
        return list(map(with_delay, jobs)) if self.is_delayed else jobs

    def release_later(self, jobs: Sequence[NewJob]) -> None:
        """End the delays that :meth:`as_stored` has added, once the caller has committed."""
        delayed = DelayedJobs(self.queue, jobs, self._run_for)
        after_every_commit(self.engine.transaction_alias or DEFAULT_DB_ALIAS, delayed.release)

    def write(self, *, has_requests: bool = False) -> None:
        """Insert the jobs. A transaction that is retried calls this again.

        ``has_requests`` is whether their requests for locks are already saved.
        """
        engine, (shares, plans) = self.engine, self._declared
        if self.jobs and engine.config.rerun_finished_ids and self._never_rerun:
            self.jobs = unknown(self.jobs, engine.known(self.jobs))
        has_unique = self._has_msg_ids and any(is_unique(job.msg_id) for job in self.jobs)
        if plans:  # This locks tenants, so it must not join the caller's transaction.
            after_commit(engine.transaction_alias, lambda: engine.declare(plans))

        def insert(jobs: Sequence[NewJob]) -> list[str]:
            if has_unique:
                self.ids, self.stored_ids = store_requests(engine, jobs, shares)
            else:
                self.ids = self.stored_ids = engine.enqueue(jobs, shares) if jobs else []
            return self.stored_ids

        # A repeated id is returned like a new one, but its job must keep its delay.
        given = [job for job in self.jobs if job.given_id] if self.is_delayed else []
        existing = set(engine.duplicates(given)) if given else ()
        jobs = self.as_stored(self.jobs)
        if any(stored_lock(job.payload) for job in jobs):
            self._lock_requests = self.queue.locks.write(jobs, insert, saved=has_requests)
        else:
            insert(jobs)
        if self.is_delayed:
            stored = set(self.stored_ids).difference(existing)
            self._delayed = [job for job in self.jobs if job.id in stored]

    def announce(self) -> list[str]:
        """Send the signals and Celery triggers, and return the job ids."""
        if not self.ids:
            return []
        queue, jobs, ids, alias = self.queue, self.jobs, self.ids, self.engine.transaction_alias
        if (requests := self._lock_requests) is not None:
            queue.locks.after_commit(requests.submit)
        if self._has_msg_ids:
            repeat_after_commit(self.engine, jobs, ids, self._run_for)
        ids = list(map(str, ids))
        if not self.without_signals:
            events.enqueued(queue, jobs, ids, alias)
        elif new := [at for at, job in enumerate(jobs) if job.id not in self.without_signals]:
            events.enqueued(queue, [jobs[at] for at in new], [ids[at] for at in new], alias)
        if Exempt.TASK_ENQUEUED not in self._exempt:
            events.django_tasks_enqueued(queue, self.new_jobs)
        if self.is_delayed:
            self.release_later(self._delayed)
        elif self._dispatcher is not None:
            not_held = jobs if requests is None else requests.not_held
            dispatch_on_commit(self._dispatcher, not_held, self.triggers_after)
        return ids
