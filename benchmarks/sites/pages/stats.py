"""Create the statistics and admin log of a busy site."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from itertools import product
from typing import Any

from django.contrib.admin.models import CHANGE, LogEntry
from django.contrib.contenttypes.models import ContentType
from django.utils import timezone

from benchmarks.sites.pages.data import ALIVE, COMPLETED, QUEUES, Sampler, worker
from vtrr_django.models import (
    FailedJob,
    PartitionSample,
    QueueSample,
    QueueState,
    QueueTotals,
    TaskSample,
    WorkerSighting,
)
from vtrr_django.queues.stats.counts import COUNTERS, MAX_PARTITIONS, MAX_TASKS, OTHER_TENANTS
from vtrr_django.queues.stats.histogram import Histogram
from vtrr_django.queues.stats.pruning import RETENTION, TENANT_RETENTION
from vtrr_django.queues.stats.writer import MINUTE, TENANT_STEP, floor

ENTRIES = 5000
"""Changes in the admin's log, of one queue."""

_SEEN = 200
"""Workers of a queue that were seen in the last day."""


def fill_stats(scale: float) -> None:
    """Create the statistics that workers would have saved."""
    sampler, now = Sampler(scale), timezone.now()
    histograms = [_histogram(sampler) for _ in range(50)]
    for name, profile in QUEUES.items():
        pace = max(1, round(60 * profile.part))
        minutes = _minutes(sampler, name, now, pace)
        QueueSample.objects.bulk_create(minutes, batch_size=500)
        samples = _samples(sampler, name, now, [one.dump() for one in histograms])
        PartitionSample.objects.bulk_create(samples, batch_size=500)
        TaskSample.objects.bulk_create(_task_samples(name, now, histograms[1]), batch_size=500)
        totals: dict[str, Any] = {"waits": histograms[0].dump(), "runs": histograms[1].dump()}
        totals |= dict.fromkeys(COUNTERS, round(COMPLETED * scale))
        QueueTotals.objects.update_or_create(queue=name, defaults=totals)
        day: list[Any] = [now - n * RETENTION / _SEEN for n in range(_SEEN)]
        WorkerSighting.objects.bulk_create(
            WorkerSighting(queue=name, worker_id=worker(n), started_at=at, seen_at=at, jobs=900)
            for n, at in enumerate(day)
        )
    mark_workers_active()


def mark_workers_active(*, idle: bool = False) -> None:
    """Mark the workers as active, either busy or idle."""
    now: Any = timezone.now()
    took, holding = (now - timedelta(hours=1), 0) if idle else (now, 10)
    workers = [worker(number) for number in range(ALIVE)]
    WorkerSighting.objects.filter(worker_id__in=workers).update(
        seen_at=now, leased_at=took, holding=holding
    )


def _histogram(sampler: Sampler) -> Histogram:
    histogram = Histogram()
    for _ in range(20):
        histogram.add(sampler.random.lognormvariate(2, 1.5))
    return histogram


def _minutes(sampler: Sampler, name: str, now: datetime, pace: int) -> Iterator[QueueSample]:
    last: Any = floor(now, MINUTE)
    for ago in range(RETENTION // MINUTE + 1):
        backlogs = {key: sampler.random.randrange(9000) for key in sampler.tenants[name][:10]}
        yield QueueSample(
            queue=name,
            at=last - ago * MINUTE,
            leases=pace,
            completed=sampler.random.randrange(2 * pace),
            failed=int(sampler.random.random() < 0.2),
            ready=sum(backlogs.values()),
            scheduled=100,
            leased=8,
            oldest_wait=60.0,
            waiting=json.dumps(backlogs),
        )


def _samples(
    sampler: Sampler, name: str, now: datetime, waits: Sequence[str]
) -> Iterator[PartitionSample]:
    last: Any = floor(now, TENANT_STEP)
    for ago in range(TENANT_RETENTION // TENANT_STEP + 1):
        for key in (*sampler.tenants[name][:MAX_PARTITIONS], OTHER_TENANTS):
            yield PartitionSample(
                queue=name,
                at=last - ago * TENANT_STEP,
                partition_key=key,
                leases=20,
                completed=19,
                failed=1,
                retried=2,
                finishes=",".join(["1", "1", ""] * 10),
                worker_seconds=sampler.random.expovariate(1 / 10),
                waits=sampler.random.choice(waits),
            )


def _task_samples(name: str, now: datetime, runs: Histogram) -> Iterator[TaskSample]:
    last: Any = floor(now, TENANT_STEP)
    for ago, number in product(range(TENANT_RETENTION // TENANT_STEP + 1), range(MAX_TASKS)):
        yield TaskSample(
            queue=name,
            at=last - ago * TENANT_STEP,
            task_name=f"{name}.tasks.step_{number}",
            completed=17,
            failed=1,
            retried=2,
            runs=runs.dump(),
        )


def fill_log(user_id: int, scale: float) -> None:
    """Create the admin's log entries for the largest queue and the oldest failed job."""
    job = FailedJob.objects.earliest("seq")
    for name, model in (("uploads", QueueState), (f"{job.queue}:{job.id}", FailedJob)):
        entry = {
            "user_id": user_id,
            "content_type": ContentType.objects.get_for_model(model),
            "object_id": name,
            "action_flag": CHANGE,
            "change_message": "Paused (partition tenant-00001).",
        }
        entries = [LogEntry(**entry) for _ in range(round(ENTRIES * scale))]
        LogEntry.objects.bulk_create(entries, batch_size=100)
