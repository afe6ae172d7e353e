"""Check that a queue has workers and that they start its ready jobs."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final

from django.utils.translation import gettext

from vtrr_django.domain.formats import format_count
from vtrr_django.domain.job import PartitionStats, QueueStats
from vtrr_django.execution.run import MOVED_TASK_ADVICE
from vtrr_django.health.probe import Probe, ProbeSession
from vtrr_django.health.report import Finding, Status, finding
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.stats.durations import duration
from vtrr_django.queues.stats.reader import ALIVE, SeenWorker, Totals
from vtrr_django.queues.stats.unblocking import startable_seconds
from vtrr_django.tasks.discovery import load_tasks

STALL_SECONDS: Final = 60.0
"""How long a worker may be idle while jobs are waiting.

By default, a worker polls at least every two seconds and saves its statistics every ten.
"""

_ROLLOUT = timedelta(minutes=5)
"""How long old and new workers may run side by side during a deployment."""

_MAX_LEASES = 1000
_MAX_NAMES = 3


def check_workers(
    queue: Queue,
    depth: QueueStats,
    totals: Totals,
    *,
    workers: Sequence[SeenWorker],
    partitions: Sequence[PartitionStats],
) -> Finding:
    """Return the "workers" finding, given the active workers and the 10,000 busiest tenants."""
    probe = Probe(queue, ProbeSession())
    probe.stats, probe.workers = depth, list(workers)
    probe.waiting = [tenant for tenant in partitions if tenant.ready]
    return workers_finding(probe, depth, totals)


def workers_finding(probe: Probe, depth: QueueStats, totals: Totals) -> Finding:
    """Return the "workers" finding."""
    status, message = _evaluate(probe, depth, totals)
    return finding(
        "workers",
        status,
        message,
        alive=len(probe.workers),
        leased_at=totals.leased_at,
        silent_seconds=_since_last_lease(totals),
    )


def _evaluate(probe: Probe, depth: QueueStats, totals: Totals) -> tuple[Status, str]:
    seen = f"Workers seen in the last minute: {len(probe.workers):,}.{_last_lease(totals)}"
    if depth.paused:
        return "ok", f"The queue is paused. {seen}"
    if is_recent(totals.unknown_at, totals.now):
        return _unknown_task(probe, totals)
    if count := _stranded_jobs(probe, totals):
        return "critical", f"{seen} Unsent jobs that need a worker: {count:,}. {_cure(probe.queue)}"
    if not depth.ready:
        return "ok", f"{seen} No jobs are ready."
    if not probe.workers:
        return _no_workers(probe, depth, totals)
    idle = _idle_workers(probe, totals) if depth.oldest_wait_seconds > STALL_SECONDS else []
    stall = _stalled(probe, depth, totals, idle) if idle else None
    return stall or ("ok", seen)


def _unknown_task(probe: Probe, totals: Totals) -> tuple[Status, str]:
    """Report workers that postpone unregistered or refused tasks.

    This is expected during a deployment, so it is only critical if no other jobs finish.
    """
    minutes = probe.query_database(
        lambda: probe.queue.figures.minutes(_ROLLOUT), "reading recent statistics"
    )
    runs = any(minute.completed or minute.failed for minute in minutes or ())
    return "warning" if runs else "critical", (
        "Workers are receiving jobs for an unregistered task, or for one that they refuse."
        f"{_last_lease(totals)} The worker log names the task and what to do. Unless it is refused "
        "or has moved to another queue, check that the workers run the latest code, and that the "
        "tasks.py of an installed app imports it."
    )


def _no_workers(probe: Probe, depth: QueueStats, totals: Totals) -> tuple[Status, str]:
    missing = f"No worker was seen in the last {duration(ALIVE.total_seconds())}"
    if within_max_wait(probe, depth):
        return "ok", f"{missing}. No job has waited longer than HEALTH_MAX_WAIT."
    runnable = runnable_waits(probe, totals)
    waits = [wait for tenant, wait in runnable if not _was_just_limited(probe, depth, tenant)]
    if not waits:
        if runnable or any(tenant.rate_limited for tenant in probe.waiting) or _is_limited(probe):
            return "ok", f"{missing}. The ready jobs are rate limited."
        return "ok", (
            f"{missing}. All ready jobs belong to tenants that are paused or at their concurrency "
            "limit."
        )
    late = max(waits) > max(STALL_SECONDS, probe.queue.config.health_max_wait or 0.0)
    return (
        "critical" if late else "warning",
        f"{missing}, and jobs have been ready for {duration(max(waits))}. {_cure(probe.queue)}",
    )


def _stranded_jobs(probe: Probe, totals: Totals) -> int:
    """Count the old jobs that Redis lacks, if neither a worker nor cron is there to send them."""
    config, last = probe.queue.config, totals.reclaimed_at
    limit = max(STALL_SECONDS, config.health_max_wait or 0.0)
    # An idle Celery worker is not seen, but it does maintenance.
    is_maintained = last and (totals.now - last).total_seconds() <= limit + config.reclaim_interval
    if probe.workers or is_maintained:
        return 0
    return probe.unsent.jobs if probe.unsent and probe.unsent.seconds > limit else 0


def _cure(queue: Queue) -> str:
    """Say how to give a queue a worker."""
    celery = queue.config.celery_queue
    fix = "Start vtrr_worker."
    if celery is not None:
        fix = f"Start a Celery worker with -Q {celery}, or add it to a worker's -Q."
    if source := queue.holds_for:
        fix = f"Start a Celery worker with -Q {source}. Its app must call make_fair()."
    elif celery is None and not _has_tasks(queue):
        fix = (
            "No task is registered on this queue. Start its remote worker, or import its tasks in "
            f"the tasks.py of an installed app and restart vtrr_worker. {MOVED_TASK_ADVICE}"
        )
    elif celery is not None and not _has_tasks(queue):
        fix += f" No task is registered on this queue. {MOVED_TASK_ADVICE}"
    return fix


def _has_tasks(queue: Queue) -> bool:
    load_tasks(strict=False)
    return queue.has_tasks


def _was_just_limited(probe: Probe, depth: QueueStats, tenant: PartitionStats) -> bool:
    """Return whether a rate or throttle held a tenant's jobs too recently to expect a worker.

    A Celery process is not seen until it gets a trigger, which can take until the next reclaim.
    """
    config, wait = probe.queue.config, probe.ready_seconds(tenant)
    grace = max(config.health_max_wait or 0.0, STALL_SECONDS if config.celery_queue else 0.0)
    if depth.now is None or tenant.oldest_ready_at is None:
        return False
    return wait <= grace and wait < (depth.now - tenant.oldest_ready_at).total_seconds()


def _is_limited(probe: Probe) -> bool:
    return probe.limits is not None and probe.limits.rate_limited


def _stalled(
    probe: Probe, depth: QueueStats, totals: Totals, idle: list[SeenWorker]
) -> tuple[Status, str] | None:
    """Report idle workers, unless there was no job that they could have started."""
    ready = [
        (tenant, wait) for tenant, wait in runnable_waits(probe, totals) if wait > STALL_SECONDS
    ]
    celery = probe.queue.config.celery_queue
    if depth.leased or is_recent(totals.leased_at, totals.now):
        # Other workers are busy. Only a tenant without a limit certainly has a job left for an
        # idle worker, and under Celery the broker chooses the worker.
        if celery is not None or probe.queue.config.limit is not None:
            return None
        ready = [(tenant, wait) for tenant, wait in ready if tenant.limit is None]
        holders = {job.worker_id for job in probe.jobs("leased", _MAX_LEASES)}
        idle = [worker for worker in idle if worker.worker_id not in holders]
    if not ready or not idle:
        return None
    longest = max(wait for _, wait in ready)
    names = ", ".join(sorted(worker.worker_id for worker in idle)[:_MAX_NAMES])
    if len(idle) > _MAX_NAMES:
        names += f" and {format_count(len(idle) - _MAX_NAMES)} more"
    since = min(idle_seconds(worker, totals.now) for worker in idle)
    # The admin's queue page shows this finding, so it is translated.
    problem = gettext(
        "Some workers have not started a job for %(idle)s, although jobs have been ready for "
        "%(wait)s: %(workers)s."
    ) % {"idle": duration(since), "wait": duration(longest), "workers": names}
    if source := probe.queue.holds_for:
        fix = gettext(
            "Check that they are connected to the broker and consume the Celery queue %(queue)s."
        ) % {"queue": source}
    elif celery is None:
        fix = gettext("Restart them if this continues.")
    else:
        fix = gettext(
            "Triggers may have been lost. Check that the broker is available and that workers "
            "consume the Celery queue %(queue)s, with -Q %(queue)s."
        ) % {"queue": celery}
    return "critical", f"{problem} {fix}"


def _idle_workers(probe: Probe, totals: Totals) -> list[SeenWorker]:
    """Return the workers that have been idle too long and hold no lease in any queue."""
    idle = [worker for worker in probe.workers if idle_seconds(worker, totals.now) > STALL_SECONDS]
    if not idle:
        return []
    # A Celery process has a separate worker ID for each CELERY_QUEUE, but one for make_fair().
    per_process = probe.queue.config.celery_queue is None
    holders = probe.session.busy_workers(totals.now - ALIVE)
    if holders is None:
        return []  # They may be busy with a queue whose database is unavailable.
    busy = {_process_id(worker_id, per_process=per_process) for worker_id in holders}
    return [
        worker
        for worker in idle
        if _process_id(worker.worker_id, per_process=per_process) not in busy
    ]


def _process_id(worker_id: str, *, per_process: bool) -> str:
    return worker_id if per_process else worker_id.rpartition(":")[0] or worker_id


def _last_lease(totals: Totals) -> str:
    seconds = _since_last_lease(totals)
    return "" if seconds is None else f" A job last started {duration(seconds)} ago."


def _since_last_lease(totals: Totals) -> float | None:
    return None if totals.leased_at is None else (totals.now - totals.leased_at).total_seconds()


def since_resume(seconds: float, totals: Totals) -> float:
    """Limit a wait to the time since a pause or concurrency limit was last lifted."""
    if totals.resumed_at is None:
        return seconds
    return max(0.0, min(seconds, (totals.now - totals.resumed_at).total_seconds()))


def is_recent(timestamp: datetime | None, now: datetime) -> bool:
    """Return whether a timestamp is within the last minute."""
    return timestamp is not None and (now - timestamp).total_seconds() <= STALL_SECONDS


def idle_seconds(worker: SeenWorker, now: datetime) -> float:
    """Return the time since a worker's last lease, or since it started."""
    return (now - (worker.leased_at or worker.started_at)).total_seconds()


def runnable_waits(probe: Probe, totals: Totals) -> list[tuple[PartitionStats, float]]:
    """Return each tenant whose next job can run, and the seconds for which it could have."""
    tenants = [tenant for tenant in probe.waiting if tenant.may_run and not _is_limited(probe)]
    return [(one, since_resume(probe.wait_seconds(one, STALL_SECONDS), totals)) for one in tenants]


def within_max_wait(probe: Probe, depth: QueueStats) -> bool:
    """Return whether HEALTH_MAX_WAIT allows the ready jobs to wait without a worker."""
    if (limit := probe.queue.config.health_max_wait) is None:
        return False
    if startable_seconds(depth) <= limit:
        return True
    return bool(probe.waiting_since) and all(
        tenant.paused or probe.wait_seconds(tenant, limit) <= limit for tenant in probe.waiting
    )
