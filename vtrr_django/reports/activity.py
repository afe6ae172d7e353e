"""Count the finished jobs and workers of several queues with a fixed number of queries."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Final

from django.db.models import Case, Max, When

from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Store
from vtrr_django.domain.job.progress import STOPPED
from vtrr_django.execution.worker_id import place_of
from vtrr_django.models import (
    CompletedJob,
    FailedJob,
    QueueSample,
    QueueTotals,
    ScheduleState,
    WorkerSighting,
)
from vtrr_django.stats.reader import ALIVE, HOUR, Minute
from vtrr_django.stats.writer import MINUTE, floor

MAX_HISTORY_COUNT: Final = 100_000
"""History counts stop at one more than this. Counting a million rows takes half a second."""


@dataclass(kw_only=True, slots=True)
class QueueActivity:
    """A queue's finished jobs and workers, according to its database.

    Attributes:
        now: The database's time.
        completed: The number of completed jobs in the history, or 0 unless it was requested.
        failed: The number of failed jobs in the history, except stopped ones.
        unknown_task_at: When a worker last received a job for an unregistered task.
        has_schedules: Whether a worker has seen a schedule of the queue that is not paused.
        minutes: The last hour, oldest first.
        workers: The number of active workers.
        worker_seen_at: When a worker was last seen, if that was within a day.
    """

    now: datetime
    completed: int
    failed: int
    unknown_task_at: datetime | None
    has_schedules: bool = False
    minutes: list[Minute] = field(default_factory=list)
    workers: int = 0
    worker_seen_at: datetime | None = None


def count_history(
    store: Store, names: Sequence[str], *, completed: bool = False
) -> dict[str, QueueActivity]:
    """Count the failed jobs of several queues in one query, without minutes or workers.

    Completed jobs are much more numerous, so their count is 0 unless ``completed`` is set.
    """
    count = "(SELECT COUNT(*) FROM (SELECT 1 FROM {} WHERE queue = %s{} LIMIT {}) t)"
    columns = [
        count.format(CompletedJob._meta.db_table, "", MAX_HISTORY_COUNT + 1 if completed else 0),
        count.format(
            FailedJob._meta.db_table, f" AND error_class <> '{STOPPED}'", MAX_HISTORY_COUNT + 1
        ),
        f"(SELECT unknown_at FROM {QueueTotals._meta.db_table} WHERE queue = %s)",  # noqa: S608
        f"(SELECT COUNT(active_since) FROM {ScheduleState._meta.db_table} WHERE queue = %s)",  # noqa: S608
    ]
    params = [name for name in names for _ in columns]
    [row] = store.read(f"SELECT {', '.join(columns * len(names))}", params)
    now = from_microseconds(store.now())
    values = zip(names, row[0::4], row[1::4], row[2::4], row[3::4], strict=True)
    return {
        name: QueueActivity(
            now=now,
            completed=int(completed),
            failed=int(failed),
            unknown_task_at=unknown_at and from_microseconds(unknown_at),
            has_schedules=bool(schedules),
        )
        for name, completed, failed, unknown_at, schedules in values
    }


def load_activity(store: Store, names: Sequence[str], completed: bool) -> dict[str, QueueActivity]:
    """Like :func:`count_history`, but also load the last hour's minutes and the workers."""
    result = count_history(store, names, completed=completed)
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
            done, failed = counts.get((name, at), (0, 0))
            activity.minutes.append(Minute(at=at, completed=done, failed=failed))

    # Inactive workers are grouped under NULL, so that one query also finds the last of those.
    workers = (
        WorkerSighting.objects.using(store.alias)
        .filter(queue__in=names)
        .annotate(active_id=Case(When(seen_at__gte=now - ALIVE, then="worker_id")))
        .values_list("queue", "active_id")
        .annotate(last=Max("seen_at"))
    )
    places = defaultdict[str, set[object]](set)
    for name, worker_id, seen_at in store.with_retries(lambda: list(workers)):
        activity = result[name]
        activity.worker_seen_at = max(seen_at, activity.worker_seen_at or seen_at)
        if worker_id is not None:
            places[name].add(place_of(worker_id))
            activity.workers = len(places[name])
    return result
