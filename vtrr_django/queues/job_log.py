"""Logging what happens to jobs, as a receiver of the signals like any other.

A worker says itself how the jobs it runs end: failures at ERROR with the traceback, retries
at WARNING, the rest at DEBUG, all as ``vtrr_django.worker``. What is said here, as
``vtrr_django.jobs``, is what no worker sees or says: leases that ran out, jobs that other
code leased and ended, and at DEBUG the way of every single job.

A connected ``job_finished`` or ``job_started`` costs 5 to 6 microseconds a job, 4 to 5 % of
one that does nothing (SQLite, CPU time; ``job_retried`` costs 0.2). So these and
``job_enqueued`` are connected only where the logger is at DEBUG when the app starts.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from django.dispatch import Signal

from vtrr_django import signals
from vtrr_django.domain.job import LeasedJob
from vtrr_django.execution.logs import job_label, label

if TYPE_CHECKING:
    from vtrr_django.queues.queue import Queue

logger = logging.getLogger("vtrr_django.jobs")

Receivers = dict[Signal, Callable[..., None]]


def connect() -> None:
    """Connect the receivers; again after the logger's level has changed."""
    rare: Receivers = {signals.job_reclaimed: on_reclaimed, signals.job_retried: on_retried}
    frequent: Receivers = {
        signals.job_enqueued: on_enqueued,
        signals.job_started: on_started,
        signals.job_finished: on_finished,
    }
    for signal, receiver in rare.items():
        signal.connect(receiver)
    for signal, receiver in frequent.items():
        if logger.isEnabledFor(logging.DEBUG):
            signal.connect(receiver)
        else:
            signal.disconnect(receiver)


def on_enqueued(
    *,
    queue: Queue,
    ids: Sequence[str],
    task_names: Sequence[str],
    partition_keys: Sequence[str],
    **more: Any,
) -> None:
    """Say which jobs came in."""
    for job_id, task_name, partition_key in zip(ids, task_names, partition_keys, strict=True):
        logger.debug(
            "Job %s was enqueued on queue %s.",
            job_label(job_id, task_name, partition_key),
            queue.name,
            extra={
                "queue": queue.name,
                "job_id": job_id,
                "task_name": task_name,
                "partition_key": partition_key,
            },
        )


def on_started(*, queue: Queue, job: LeasedJob, worker_id: str, **more: Any) -> None:
    """Say that a job begins."""
    logger.debug(
        "Job %s started (attempt %d).",
        label(job),
        job.delivery_count + 1,
        extra={
            "queue": queue.name,
            "job_id": job.id,
            "task_name": job.task_name,
            "partition_key": job.partition_key,
            "worker_id": worker_id,
        },
    )


def on_finished(*, status: str, reason: str, error_class: str, worker_id: str, **more: Any) -> None:
    """Log that a job completed or failed outside a worker. Workers log their own jobs."""
    if worker_id:
        return
    job, extra = _label_and_extra(**more)
    extra["error_class"] = error_class
    if status == "failed":
        logger.warning("Job %s failed: %s", job, reason, extra=extra)
    else:
        logger.debug("Job %s completed.", job, extra=extra)


def on_retried(
    *, kind: str, delay: float, reason: str, worker_id: str, error_class: str = "", **more: Any
) -> None:
    """Log that a job was retried, snoozed or released outside a worker."""
    if worker_id:
        return
    job, extra = _label_and_extra(**more)
    if kind == "retry":
        # Logging filters use error_class to find the records that quote an exception.
        extra["error_class"] = error_class
        reason = reason or "No reason was given."
        logger.info("Job %s will be retried in %.1f s: %s", job, delay, reason, extra=extra)
    elif kind == "snooze":
        logger.info("Job %s was snoozed for %.1f s.", job, delay, extra=extra)
    else:
        logger.debug("Job %s was released.", job, extra=extra)


def _label_and_extra(
    *,
    queue: Queue,
    job_id: str,
    task_name: str | None = None,
    partition_key: str | None = None,
    **more: Any,
) -> tuple[str, dict[str, str | None]]:
    extra = {
        "queue": queue.name,
        "job_id": job_id,
        "task_name": task_name,
        "partition_key": partition_key,
    }
    return f"{job_label(job_id, task_name, partition_key)} on queue {queue.name}", extra


def on_reclaimed(
    *,
    queue: Queue,
    job_id: str,
    partition_key: str,
    task_name: str,
    timeouts: int,
    dead: bool,
    **more: Any,
) -> None:
    """Say that a lease ran out: its worker died, or lost the store for too long."""
    extra = {
        "queue": queue.name,
        "job_id": job_id,
        "task_name": task_name,
        "partition_key": partition_key,
    }
    if dead:
        logger.error(
            "Job %s failed: Its lease expired and it reached MAX_TIMEOUTS (%d). Check whether it "
            "crashes its worker or exceeds its hard time limit.",
            job_label(job_id, task_name, partition_key),
            timeouts,
            extra=extra,
        )
    else:
        logger.warning(
            "Job %s will run again because its lease expired (timeouts so far: %d).",
            job_label(job_id, task_name, partition_key),
            timeouts,
            extra=extra,
        )
