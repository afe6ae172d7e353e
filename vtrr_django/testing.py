"""Helpers for testing code that enqueues jobs.

Worker threads cannot see the transaction that ``TestCase`` wraps around each test.
:func:`run_jobs` runs jobs in the calling thread, so it works inside that transaction.
"""

from __future__ import annotations

from vtrr_django.queue import Queue
from vtrr_django.worker.lanes import Lane, Lease
from vtrr_django.worker.limits import Watchdog
from vtrr_django.worker.process import default_worker_id
from vtrr_django.worker.run import Runner
from vtrr_django.worker.source import NoHooks
from vtrr_django.worker.worker import WorkerSummary, summarize

__all__ = ["run_jobs"]


def run_jobs(queue: Queue, *, max_jobs: int = 1000) -> WorkerSummary:
    """Run ready jobs in fair order until none are left, and return a summary.

    Jobs complete, fail, retry and snooze as they do in a worker, but time limits are not
    enforced. Jobs that are scheduled for later stay in the queue.

    Args:
        queue: The queue to run jobs from.
        max_jobs: The maximum number of jobs to run, in case jobs keep enqueuing more jobs.
    """
    worker_id, hooks = default_worker_id(), NoHooks()
    lane = Lane(queue, worker_id, hooks)
    runner = Runner(worker_id, Watchdog(_no_limits, hooks, worker_id), hooks)
    ended: list[Lease] = []
    for _ in range(max_jobs):
        leases = lane.exchange(ended, 1)
        ended = []
        if not leases:
            break
        [lease] = leases
        lease.outcome = runner.run(lease)
        if lease.outcome is None:
            lane.drop(lease, "died")
        else:
            ended = [lease]
    lane.exchange(ended, 0)
    return summarize(lane.tally, aborted=False)


def _no_limits(lease: Lease) -> None:
    """Do nothing: the thread that would call this is never started."""
