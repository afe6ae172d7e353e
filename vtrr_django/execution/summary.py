"""The counts that ``Worker.run()`` and ``run_jobs()`` return."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, fields

from vtrr_django.domain.values import pluralize
from vtrr_django.execution.leases import LeaseTracker

_OUTCOMES = {"lost": "lost the lease", "died": "exited unexpectedly", "stuck": "timed out"}


@dataclass(frozen=True, kw_only=True, slots=True)
class WorkerSummary:
    """The results of one run of a worker.

    Attributes:
        jobs: Jobs that ran. This is the sum of the other counts, except ``released``.
        succeeded: Jobs that completed.
        failed: Jobs that failed permanently.
        stopped: Jobs that were asked to stop, and did.
        retried: Jobs that will be retried.
        snoozed: Jobs that were postponed without using a retry, including unknown tasks.
        lost: Jobs that finished after losing their lease.
        died: Jobs that raised ``SystemExit`` or similar. Their leases will expire.
        stuck: Jobs that exceeded their hard time limit. Their leases will expire.
        released: Jobs that were put back unfinished, usually before they started, or that yielded.
        aborted: Whether the worker stopped without waiting for its jobs.
    """

    jobs: int = 0
    succeeded: int = 0
    failed: int = 0
    stopped: int = 0
    retried: int = 0
    snoozed: int = 0
    lost: int = 0
    died: int = 0
    stuck: int = 0
    released: int = 0
    aborted: bool = False


def summarize(trackers: Iterable[LeaseTracker], *, aborted: bool = False) -> WorkerSummary:
    """Add up the counts of a worker's queues."""
    counts: Counter[str] = sum((tracker.counts() for tracker in trackers), Counter())
    return WorkerSummary(jobs=counts.total() - counts["released"], aborted=aborted, **counts)


def format_summary(summary: WorkerSummary) -> str:
    """Return the sentence that ``vtrr_worker`` prints when it exits."""
    outcomes = [
        f"{getattr(summary, field.name):,} {_OUTCOMES.get(field.name, field.name)}"
        for field in fields(summary)
        if field.name not in {"jobs", "released", "aborted"} and getattr(summary, field.name)
    ]
    text = f"Finished {pluralize(summary.jobs, 'job run')}"
    text += f": {', '.join(outcomes)}." if outcomes else "."
    if summary.released:
        text += f" Returned {pluralize(summary.released, 'job')} to the queue."
    return text
