"""Fire a schedule without waiting for it."""

from __future__ import annotations

from vtrr_django.conf import DEFAULT_QUEUE
from vtrr_django.domain.job.ids import new_job_id
from vtrr_django.queues.queue import Queue, get_queue
from vtrr_django.queues.schedules.run import ScheduleRun
from vtrr_django.tasks.discovery import load_tasks
from vtrr_django.testing.isolation import warn_unless_isolated


def fire_schedule(name: str, queue: Queue | str = DEFAULT_QUEUE) -> list[str]:
    """Enqueue a schedule's jobs for all of its tenants, without a spread, and return their ids.

    Unlike a worker, this raises any error from ``tenants``, and ignores whether it is paused.
    """
    load_tasks(strict=False)
    queue = get_queue(queue) if isinstance(queue, str) else queue
    if (schedule := queue.schedules.get(name)) is None:
        known = ", ".join(queue.schedules) or "none"
        raise LookupError(f"Queue {queue.name!r} has no schedule {name!r}. Its schedules: {known}.")
    warn_unless_isolated(queue)
    run, now = ScheduleRun(schedule), schedule.now()
    tenants, skipped = run.load()
    if skipped is not None:
        raise skipped
    jobs = schedule.jobs([(tenant, now) for tenant in tenants], None)
    # Time may be frozen.
    insertion = run.prepare([job._replace(id=new_job_id()) for job in jobs])
    insertion.run()
    return [job.id for job in insertion.new_jobs]
