"""Count, find and remove the jobs that wait in memory for a transaction on another database."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from django.db import DEFAULT_DB_ALIAS, connections

from vtrr_django.db.other_transactions import CommitWait
from vtrr_django.domain.job import NewJob
from vtrr_django.queues.limits.pending import JobIndex
from vtrr_django.queues.unique.requests import CommittedRequests


@dataclass(slots=True)
class _Call:
    """One enqueue.

    Attributes:
        jobs: Each job, after the id that the caller got for it.
        end: The size of the index with this call's new jobs.
    """

    wait: CommitWait
    jobs: list[tuple[str, NewJob]]
    end: int


class WaitingJobs:
    """One queue's waiting jobs in this thread. ``index`` has those that are not duplicates."""

    def __init__(self, queue: str) -> None:
        self.index = JobIndex()
        self.since = datetime.now(UTC)
        self._queue = queue
        self._calls: list[_Call] = []
        self._ids: set[str] = set()
        self._stored = CommittedRequests()

    def refresh(self) -> bool:
        """Forget the calls that were stored or rolled back, and return whether any are left.

        Those are always the newest, because transactions and savepoints are nested.
        """
        while self._calls and not self._calls[-1].wait.is_waiting:
            self._calls.pop()
        self.index.truncate(self._calls[-1].end if self._calls else 0)
        return bool(self._calls)

    def add(
        self,
        jobs: Sequence[NewJob],
        known: Sequence[str | None],
        wait_for: Callable[[Callable[[], None]], CommitWait],
        store: Callable[[Sequence[NewJob]], object],
    ) -> list[str]:
        """Keep jobs for ``store``, and return their ids. ``known`` has the stored duplicates."""
        ids = [str(self.index.get_or_add(*pair)) for pair in zip(jobs, known, strict=True)]

        def run() -> None:
            # A worker can start a unique job between two calls that have returned its id.
            jobs, call.jobs = self._stored.unhandled(self._queue, [one for _, one in call.jobs]), []
            self.refresh()
            if jobs:
                store(jobs)

        call = _Call(wait_for(run), list(zip(ids, jobs, strict=True)), len(self.index))
        self._calls.append(call)
        self._ids.update(ids)
        return ids

    def cancel(self, ids: Collection[str]) -> set[str]:
        """Remove the jobs for which callers got these ids. Return the ids that no store has."""
        wanted = self._ids.intersection(ids)
        return self.remove(lambda job_id, _: job_id in wanted) if wanted else set()

    def remove(self, matches: Callable[[str, NewJob], bool]) -> set[str]:
        """Like :meth:`cancel`, but select each job by a function of its id and itself."""
        new, self.index, start = self.index.jobs, JobIndex(), 0
        removed = {job.id for job in new if matches(job.id, job)}
        for call in self._calls:
            call.jobs = [one for one in call.jobs if not (one[0] in removed or matches(*one))]
            for job in new[start : call.end]:
                if job.id not in removed:
                    self.index.add(job)
            start, call.end = call.end, len(self.index)
        return removed


def waiting_jobs(queue: str) -> WaitingJobs:
    """Return a queue's waiting jobs, as of now."""
    queues = vars(connections[DEFAULT_DB_ALIAS]).setdefault("vtrr_waiting", {})
    waiting: WaitingJobs | None = queues.get(queue)
    if waiting is None or not waiting.refresh():
        waiting = queues[queue] = WaitingJobs(queue)
    return waiting
