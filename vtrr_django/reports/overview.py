"""Load a summary of several queues with a fixed number of queries per database."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Final

from django.db.models import Count, Max, Q

from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Store
from vtrr_django.domain.job import Due, QueueStats
from vtrr_django.exceptions import ConfigurationError, StoreUnavailable, VTRRError
from vtrr_django.models import CompletedJob, FailedJob, QueueSample, QueueTotals, WorkerSighting
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.registry import depths, dues
from vtrr_django.stats.reader import ALIVE, HOUR, Minute
from vtrr_django.stats.writer import MINUTE, floor

MAX_HISTORY_COUNT: Final = 100_000
"""History counts stop at one more than this. Counting a million rows takes half a second."""

OUTAGE_ERRORS: Final = (StoreUnavailable, ConfigurationError)
"""Errors that affect one queue and must not hide the others."""


@dataclass(kw_only=True, slots=True)
class QueueActivity:
    """A queue's finished jobs and workers, according to its database.

    Attributes:
        now: The database's time.
        completed: The number of completed jobs in the history, or 0 unless it was requested.
        unknown_task_at: When a worker last received a job for an unregistered task.
        minutes: The last hour, oldest first.
        workers: The number of active workers.
        worker_seen_at: When a worker was last seen, if that was within a day.
    """

    now: datetime
    completed: int
    failed: int
    unknown_task_at: datetime | None
    minutes: list[Minute] = field(default_factory=list)
    workers: int = 0
    worker_seen_at: datetime | None = None


@dataclass(slots=True)
class Overview:
    """A queue's summary. ``error`` explains missing stats, ``history_error`` missing activity.

    ``stats`` only covers the queue's throttle. ``limits`` is the result of :func:`with_rate`.
    """

    queue: Queue
    stats: QueueStats | None = None
    limits: QueueStats | None = None
    due: Due = field(default_factory=Due)
    activity: QueueActivity | None = None
    error: str = ""
    history_error: str = ""

    @property
    def worker_count(self) -> int | None:
        """The number of active workers, or None if it is unknown."""
        return None if self.activity is None else self.activity.workers

    def load_limits(self) -> None:
        """Set ``limits``, once the stats and the activity are loaded."""
        self.limits = self.stats
        if self.stats is not None and not self.history_error:
            try:
                self.limits = with_rate(self.queue, self.stats, self.worker_count)
            except OUTAGE_ERRORS as error:
                self.history_error = str(error)


def overviews(queues: Iterable[Queue], *, completed: bool = False) -> list[Overview]:
    """Return a summary of each queue. Outages are recorded in it instead of being raised."""
    queues = list(queues)
    result = {queue.name: Overview(queue) for queue in queues}
    for alias in dict.fromkeys(queue.config.database for queue in queues):
        names = [queue.name for queue in queues if queue.config.database == alias]
        try:
            for name, activity in _load_activity(
                Store(alias), names, count_completed=completed
            ).items():
                result[name].activity = activity
        except OUTAGE_ERRORS as error:
            for name in names:
                result[name].history_error = str(error)

    all_stats, waiting = depths(queues), []
    for name, stats in all_stats.items():
        if isinstance(stats, VTRRError):
            result[name].error = str(stats)
            continue
        result[name].stats = stats
        result[name].load_limits()
        if has_waiting_jobs(stats):
            waiting.append(result[name].queue)
    for name, due in dues(waiting, all_stats).items():
        if isinstance(due, VTRRError):
            result[name].stats, result[name].error = None, str(due)
        else:
            result[name].due = due
    return list(result.values())


def with_rate(queue: Queue, stats: QueueStats, workers: int | None) -> QueueStats:
    """Add the queue's ``RATE`` to its engine's statistics, if that can be why jobs are waiting.

    It cannot if the queue has no workers and shares the rate. Other queues would use every token,
    so the missing workers would never be reported.
    """
    rate, limiter = queue.config.rate, queue.limits.limiter
    if rate is None or limiter is None or stats.paused or not stats.ready:
        return stats
    return stats if workers == 0 and len(rate.queues) > 1 else limiter.add_status(stats)


def has_waiting_jobs(stats: QueueStats) -> bool:
    """Return whether a queue has ready or scheduled jobs and is not paused."""
    return not stats.paused and stats.ready + stats.scheduled > 0


def count_history(
    store: Store, names: Sequence[str], *, completed: bool = False
) -> dict[str, QueueActivity]:
    """Count the failed jobs of several queues in one query, without minutes or workers.

    Completed jobs are much more numerous, so their count is 0 unless ``completed`` is set.
    """
    count = "(SELECT COUNT(*) FROM (SELECT 1 FROM {} WHERE queue = %s LIMIT {}) t)"
    columns = [
        count.format(CompletedJob._meta.db_table, MAX_HISTORY_COUNT + 1 if completed else 0),
        count.format(FailedJob._meta.db_table, MAX_HISTORY_COUNT + 1),
        f"(SELECT unknown_at FROM {QueueTotals._meta.db_table} WHERE queue = %s)",  # noqa: S608
    ]
    params = [name for name in names for _ in columns]
    [row] = store.read(f"SELECT {', '.join(columns * len(names))}", params)
    now = from_microseconds(store.now())
    values = zip(names, row[0::3], row[1::3], row[2::3], strict=True)
    return {
        name: QueueActivity(
            now=now,
            completed=int(completed),
            failed=int(failed),
            unknown_task_at=unknown_at and from_microseconds(unknown_at),
        )
        for name, completed, failed, unknown_at in values
    }


def _load_activity(
    store: Store, names: Sequence[str], *, count_completed: bool
) -> dict[str, QueueActivity]:
    result = count_history(store, names, completed=count_completed)
    now = result[names[0]].now
    start = floor(now, MINUTE) - HOUR
    samples = QueueSample.objects.using(store.alias).filter(queue__in=names, at__gte=start)
    rows = store.with_retries(
        lambda: list(samples.values_list("queue", "at", "completed", "failed"))
    )
    counts = {(name, at): (completed, failed) for name, at, completed, failed in rows}
    for name, activity in result.items():
        for n in range(HOUR // MINUTE + 1):
            at = start + n * MINUTE
            completed, failed = counts.get((name, at), (0, 0))
            activity.minutes.append(Minute(at=at, completed=completed, failed=failed))

    workers = (
        WorkerSighting.objects.using(store.alias)
        .filter(queue__in=names)
        .values_list("queue")
        .annotate(active=Count("pk", filter=Q(seen_at__gte=now - ALIVE)), last=Max("seen_at"))
    )
    for name, active, seen_at in store.with_retries(lambda: list(workers)):
        result[name].workers, result[name].worker_seen_at = active, seen_at
    return result
