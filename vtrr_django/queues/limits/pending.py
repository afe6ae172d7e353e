"""Count pending jobs, which will be stored on commit, and detect their duplicates."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence

from django.db import DEFAULT_DB_ALIAS, connections

from vtrr_django.db.transactions import pending_callbacks
from vtrr_django.domain.job import NewJob, check_same_job
from vtrr_django.domain.job.msg_ids import checked_match


class PendingEnqueue:
    """An ``on_commit`` callback that stores the jobs of one enqueue.

    Rolling back a savepoint removes the newest callbacks, so the last remaining one knows which
    jobs are still pending.
    """

    def __init__(self, queue: str, jobs: Sequence[NewJob], store: Callable[[], object]) -> None:
        self.queue = queue
        self.jobs = list(jobs)
        self._store = store
        # The first _count jobs of _index are those pending up to this callback. Built on demand.
        self._index: JobIndex | None = None
        self._count = 0
        self._has_run = False

    def __call__(self) -> None:
        self._has_run = True
        self._store()

    def ids(self, known: Sequence[str | None]) -> list[str]:
        """Return each job's id, or the id of the job that it duplicates.

        Call this once, before registering the callback. ``known`` has the ids of stored duplicates.
        """
        if not any(job.given_id or job.msg_id is not None for job in self.jobs):
            return [job.id for job in self.jobs]
        index = pending_jobs(self.queue)
        found = [
            index.get_or_add(job, stored) for job, stored in zip(self.jobs, known, strict=True)
        ]
        self._index, self._count = index, len(index)
        return found


def pending_jobs(queue: str) -> JobIndex:
    """Return a lookup of the queue's jobs that will be stored when the transaction commits.

    It is reused, to keep the cost linear. Jobs that a caller adds but doesn't enqueue are dropped.
    """
    index, unread = JobIndex(), []
    for callback in pending_callbacks(connections[DEFAULT_DB_ALIAS]):
        if not isinstance(callback, PendingEnqueue) or callback.queue != queue:
            continue
        if callback._has_run:  # TestCase.captureOnCommitCallbacks() leaves them in the list.
            break
        if callback._index is not None:
            index = callback._index
            index.truncate(callback._count)
            break
        unread.append(callback)
    for callback in reversed(unread):
        for job in callback.jobs:
            index.add(job)
        callback._index, callback._count = index, len(index)
    return index


class JobIndex:
    """Finds duplicates among jobs that await a commit. ``tenants`` counts its ``jobs``."""

    def __init__(self) -> None:
        self.tenants: Counter[str] = Counter()
        self._by_id: dict[str, NewJob] = {}
        self._by_msg_id: dict[str, NewJob] = {}
        self.jobs: list[NewJob] = []

    def __len__(self) -> int:
        return len(self.jobs)

    def truncate(self, count: int) -> None:
        while len(self.jobs) > count:
            job = self.jobs.pop()
            self.tenants[job.partition_key] -= 1
            # An unsent job may have been cancelled and enqueued again.
            self._by_id.pop(job.id, None)
            if job.msg_id is not None:
                self._by_msg_id.pop(job.msg_id, None)

    def get(self, job_id: str) -> NewJob | None:
        return self._by_id.get(job_id)

    def get_or_add(self, job: NewJob, stored: str | None) -> str:
        """Return the id of a duplicate here or in the store (``stored``), or else add ``job``."""
        other = self._by_id.get(job.id)
        if other is not None:
            check_same_job(job, other.partition_key, other.task_name, other.payload)
            return job.id
        if stored is None and job.msg_id is not None and (other := self._by_msg_id.get(job.msg_id)):
            stored = str(checked_match(job, other.id, other.task_name))
        if stored is None:
            self.add(job)
        return stored or job.id

    def add(self, job: NewJob) -> None:
        self.tenants[job.partition_key] += 1
        self._by_id[job.id] = job
        if job.msg_id is not None:
            self._by_msg_id[job.msg_id] = job
        self.jobs.append(job)
