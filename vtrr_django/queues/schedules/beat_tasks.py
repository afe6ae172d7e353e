"""The names of this package's Celery tasks, shared by Celery, beat and the health checks."""

from __future__ import annotations

from typing import Final

MAINTENANCE_TASK: Final = "vtrr_queue.upkeep"
"""The task for all queues that Celery does not run."""

RECLAIM_TASK_PREFIX: Final = "vtrr_queue.reclaim."


def reclaim_task(queue: str) -> str:
    """Return the name of the maintenance task for a queue that Celery runs."""
    return RECLAIM_TASK_PREFIX + queue


def shared_trigger(queue: str) -> str:
    """Return the name of the task that receives triggers for several tasks, or for Django's."""
    return f"vtrr_queue.trigger.{queue}"
