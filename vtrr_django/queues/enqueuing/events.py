"""Send the job signals, skipping the work if they have no receivers."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from django.dispatch import Signal

from vtrr_django import signals
from vtrr_django.conf import get_settings
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain import integrations
from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.domain.context.tracing import traced
from vtrr_django.domain.job import (
    LEASE_TIMEOUT,
    JobInfo,
    LeasedJob,
    NewJob,
    Outcome,
    OutcomeKind,
    Reclaimed,
)
from vtrr_django.domain.job.msg_ids import given_msg_id
from vtrr_django.domain.job.progress import STOPPED
from vtrr_django.domain.payloads.payload import read_metadata
from vtrr_django.engines.base import Engine
from vtrr_django.execution.logs import logger as worker_logger
from vtrr_django.queues.stats.recorder import EndedLeases, Recorder
from vtrr_django.tasks.registry import TaskRegistry

logger = logging.getLogger("vtrr_django.signals")

_STATUS = {OutcomeKind.ACK: "completed", OutcomeKind.FAIL: "failed"}


def enqueued(
    queue: TaskRegistry, jobs: Sequence[NewJob], ids: Sequence[str], alias: str | None
) -> None:
    """Send ``job_enqueued`` once database ``alias`` commits, or now if that is None."""
    if not signals.job_enqueued.has_listeners(queue):
        return
    ids = list(ids)  # The caller may change its list before the commit.

    def send() -> None:
        _send(
            signals.job_enqueued,
            queue,
            ids=ids,
            task_names=[job.task_name for job in jobs],
            partition_keys=[job.partition_key for job in jobs],
        )

    after_commit(alias, send)


def django_tasks_enqueued(queue: TaskRegistry, jobs: Sequence[NewJob]) -> None:
    """Send Django's ``task_enqueued`` for those of the new jobs that are its tasks."""
    for job in jobs:
        if metadata := read_metadata(job.payload):
            with _logging_errors("task_enqueued", queue, job.id):
                given = job._replace(msg_id=given_msg_id(job.msg_id, job.payload))
                integrations.django_tasks().send_enqueued(queue.name, given, metadata)


def started(queue: TaskRegistry, job: LeasedJob, worker_id: str) -> None:
    """Send ``job_started``."""
    if signals.job_started.has_listeners(queue):
        _send(signals.job_started, queue, job=job, worker_id=worker_id)


def read_unknown_jobs(
    queue: TaskRegistry, engine: Engine, recorder: Recorder, outcomes: Sequence[Outcome]
) -> dict[str, JobInfo | None]:
    """Fetch by id the jobs that other processes leased, for their signals, before they end."""
    if not (signals.job_finished.has_listeners(queue) or signals.job_retried.has_listeners(queue)):
        return {}
    ids = [outcome.job_id for outcome in outcomes if not recorder.knows_job(outcome.token)]
    if ids:
        engine.lock_for_writing()
    return {job_id: engine.job(job_id) for job_id in ids}


def finished(
    queue: TaskRegistry,
    outcomes: Sequence[Outcome],
    done: Sequence[bool],
    ended: EndedLeases,
    unknown: Mapping[str, JobInfo | None],
    *,
    worker_id: str = "",
) -> None:
    """Send ``job_finished`` or ``job_retried`` for each outcome that ``done`` marks as saved.

    Task and tenant come from ``ended`` (by token), or ``unknown`` (by id) for others' leases.
    """
    send_finished = signals.job_finished.has_listeners(queue)
    send_retried = signals.job_retried.has_listeners(queue)
    if not (send_finished or send_retried):
        return
    for outcome, accepted in zip(outcomes, done, strict=True):
        is_final = outcome.kind in _STATUS
        if not (accepted and (send_finished if is_final else send_retried)):
            continue
        if is_final:
            details: dict[str, Any] = {
                "status": "stopped" if outcome.is_stop else _STATUS[outcome.kind]
            }
        else:
            details = {"kind": outcome.kind.value, "delay": outcome.delay}
        default = None, None, None, outcome.runtime
        task_name, partition_key, weight, runtime = ended.get(outcome.token, default)
        if job := unknown.get(outcome.job_id):
            task_name, partition_key, weight = job.task_name, job.partition_key, job.weight
        _send(
            signals.job_finished if is_final else signals.job_retried,
            queue,
            job_id=outcome.job_id,
            task_name=task_name,
            partition_key=partition_key,
            reason=outcome.reason,
            error_class=outcome.error_class,
            worker_id=worker_id,
            runtime=runtime,
            weight=weight,
            **details,
        )


def reclaimed(queue: TaskRegistry, engine: Engine, jobs: Sequence[Reclaimed]) -> None:
    """Send ``job_reclaimed`` for each expired lease, and ``job_finished`` if its job failed."""
    for job in jobs:
        _send(
            signals.job_reclaimed,
            queue,
            job_id=job.job_id,
            partition_key=job.partition_key,
            task_name=job.task_name,
            timeouts=job.timeouts,
            dead=job.dead,
            stopped=job.stopped,
        )
        if job.dead:
            details = {"reason": job.reason, "worker_id": job.worker_id, "runtime": None}
            error_class = STOPPED if job.stopped else LEASE_TIMEOUT
            _failed(queue, engine, job.job_id, job, error_class=error_class, **details)


def stopped(queue: TaskRegistry, engine: Engine, job: JobInfo, reason: str) -> None:
    """Send ``job_finished`` for a job that was stopped after it had yielded."""
    details = {"reason": reason, "worker_id": "", "runtime": 0.0}
    _failed(queue, engine, job.id, job, error_class=STOPPED, **details)


def _failed(
    queue: TaskRegistry, engine: Engine, job_id: str, job: JobInfo | Reclaimed, **details: Any
) -> None:
    """Send the signals for a job that has failed or stopped without an outcome from a worker."""
    details.update(task_name=job.task_name, partition_key=job.partition_key, weight=job.weight)
    status = "stopped" if details["error_class"] == STOPPED else "failed"
    _send(signals.job_finished, queue, job_id=job_id, status=status, **details)
    if get_settings().django_tasks:
        with _logging_errors("task_finished", queue, job_id):
            integrations.django_tasks().send_failed(engine.find(job_id))


@contextmanager
def _logging_errors(signal: str, queue: TaskRegistry, job_id: str) -> Iterator[None]:
    """Log errors in sending ``signal``, so that one unimportable task affects no other jobs."""
    try:
        yield
    except (Exception, SystemExit):  # noqa: BLE001 - a module can raise anything
        extra = {"queue": queue.name, "job_id": job_id}
        worker_logger.exception("Could not send %s for job %s.", signal, job_id, extra=extra)


def _send(signal: Signal, queue: TaskRegistry, **details: Any) -> None:
    with traced(), repeatable(False):
        responses = signal.send_robust(queue, queue=queue, **details)
    for receiver, response in responses:
        if isinstance(response, Exception):
            logger.error(
                "Signal receiver %r raised an exception on queue %s. The job is not affected.",
                receiver,
                queue.name,
                exc_info=response,
            )
