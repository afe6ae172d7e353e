"""The periodic tasks that the settings require."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Any

from vtrr_django.contrib.celery.broker import RECLAIM_PRIORITY
from vtrr_django.execution.maintenance import BEAT_INTERVAL
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.registry import all_queues
from vtrr_django.queues.schedules.beat_tasks import MAINTENANCE_TASK, reclaim_task

_MAX_MICROSECONDS = 2_147_483_647
"""The limit of ``IntervalSchedule.every``. Longer intervals are rounded to whole seconds."""


@dataclass(frozen=True, kw_only=True, slots=True)
class TaskSpec:
    """A required periodic task. Without a ``queue`` or ``priority``, Celery's defaults apply."""

    task: str
    purpose: str
    interval: float
    queue: str | None = None
    priority: int | None = None

    @property
    def every(self) -> tuple[int, str]:
        """The interval as the ``every`` and ``period`` of an ``IntervalSchedule``."""
        microseconds = round(self.interval * 1_000_000)
        if microseconds % 1_000_000 == 0 or microseconds > _MAX_MICROSECONDS:
            return round(self.interval), "seconds"
        return microseconds, "microseconds"

    @property
    def values(self) -> dict[str, Any]:
        """The values of the fields that follow the settings."""
        number, period = self.every
        return {
            "schedule": f"{number} {period}",
            "queue": self.queue,
            "priority": self.priority,
            # Each message expires when the next one is sent.
            "expire_seconds": max(1, math.ceil(self.interval)),
        }


def required_tasks() -> list[TaskSpec]:
    """Return a reclaim task for each Celery queue, and one task for all other queues."""
    queues = all_queues()
    rows = [_reclaim_spec(queue) for queue in queues if queue.config.celery_queue is not None]
    if any(queue.config.celery_queue is None for queue in queues):
        rows.append(
            TaskSpec(
                task=MAINTENANCE_TASK,
                purpose=(
                    "Maintains the queues that vtrr_worker runs, even when no worker is running. "
                    "Reclaims expired leases, and saves and prunes history and statistics."
                ),
                interval=BEAT_INTERVAL,
            )
        )
    return rows


def _reclaim_spec(queue: Queue) -> TaskSpec:
    config = queue.config
    return TaskSpec(
        task=reclaim_task(queue.name),
        purpose=(
            f"Maintains queue {queue.name}. Reclaims expired leases, sends triggers, and saves "
            "and prunes history and statistics."
        ),
        interval=config.reclaim_interval,
        queue=config.reclaim_queue or config.celery_queue,
        priority=RECLAIM_PRIORITY,
    )
