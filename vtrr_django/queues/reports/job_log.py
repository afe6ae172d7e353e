"""The ``vtrr_django.jobs`` logger, for expired leases and jobs finished outside a worker.

At DEBUG, it also logs every enqueue and start. A receiver adds about 5% to the cost of an empty
job, so the frequent ones are only connected if the level is DEBUG at startup.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from django.dispatch import Signal

from vtrr_django import signals
from vtrr_django.domain.job import LEASE_TIMEOUT, LeasedJob
from vtrr_django.execution.logs import job_extra, job_label, label

if TYPE_CHECKING:
    from vtrr_django.queues.queue import Queue

logger = logging.getLogger("vtrr_django.jobs")

Receivers = dict[Signal, Callable[..., None]]


def connect() -> None:
    """Connect the receivers. Call this again after changing the logger's level."""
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


def on_enqueued(*, ids: Sequence[str], queue: Queue, **more: Any) -> None:
    """Log each new job."""
    for job_id, name, key in zip(ids, more["task_names"], more["partition_keys"], strict=True):
        job, extra = _describe(queue=queue, job_id=job_id, task_name=name, partition_key=key)
        logger.debug("Job %s was enqueued on queue %s.", job, queue.name, extra=extra)


def on_started(*, queue: Queue, job: LeasedJob, worker_id: str, **more: Any) -> None:
    """Log the start of an attempt."""
    logger.debug(
        "Job %s started (attempt %d).",
        label(job),
        job.delivery_count + 1,
        extra=job_extra(job, worker_id),
    )


def on_finished(*, status: str, reason: str, error_class: str, worker_id: str, **more: Any) -> None:
    """Log that a job has ended outside a worker. Workers log their own jobs."""
    if worker_id or error_class == LEASE_TIMEOUT:  # on_reclaimed() logs a timeout.
        return
    job, extra = _describe(**more)
    job += f" on queue {extra['queue']}"
    extra["error_class"] = error_class
    if status == "failed":
        logger.warning("Job %s failed: %s", job, reason, extra=extra)
    elif status == "stopped":
        logger.warning("Job %s was stopped.", job, extra=extra)
    else:
        logger.debug("Job %s completed.", job, extra=extra)


def on_retried(
    *, kind: str, delay: float, reason: str, worker_id: str, error_class: str = "", **more: Any
) -> None:
    """Log that a job was retried, snoozed or released outside a worker."""
    if worker_id:
        return
    job, extra = _describe(**more)
    job += f" on queue {extra['queue']}"
    if kind == "retry":
        # Logging filters use error_class to find the records that quote an exception.
        extra["error_class"] = error_class
        reason = reason or "No reason was given."
        logger.info("Job %s will be retried in %.1f s: %s", job, delay, reason, extra=extra)
    elif kind == "snooze":
        logger.info("Job %s was snoozed for %.1f s.", job, delay, extra=extra)
    else:
        logger.debug("Job %s was released.", job, extra=extra)


def on_reclaimed(*, timeouts: int, dead: bool, **more: Any) -> None:
    """Log a timeout: an expired lease, or one that was ended because its process died."""
    job, extra = _describe(**more)
    if more.get("stopped"):
        logger.warning("Job %s was stopped.", job, extra=extra)
    elif dead:
        message = (
            "Job %s failed: It reached MAX_TIMEOUTS (%d). Check whether it crashes its worker or "
            "exceeds its hard time limit."
        )
        logger.error(message, job, timeouts, extra=extra)
    else:
        message = "Job %s will run again because it was reclaimed (timeouts so far: %d)."
        logger.warning(message, job, timeouts, extra=extra)


def _describe(*, queue: Queue, **details: Any) -> tuple[str, dict[str, Any]]:
    """Return the label of a signal's job, and the ``extra`` of its log record."""
    job: dict[str, Any] = {
        key: details.get(key) for key in ("job_id", "task_name", "partition_key")
    }
    return job_label(**job), {"queue": queue.name, **job}
