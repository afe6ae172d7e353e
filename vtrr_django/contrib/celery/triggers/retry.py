"""``self.retry()`` and ``autoretry_for`` under Celery.

A retry waits in the queue, like any other delayed job. On a ``VTRRQueue``, or with options that
only a message can carry, the job keeps its lease instead, and a delayed Celery message resumes it.
"""

from __future__ import annotations

import json
import math
import secrets
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import fields, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, Final, cast

from celery.exceptions import Ignore
from celery.exceptions import Retry as CeleryRetry

from vtrr_django.conf import get_settings
from vtrr_django.contrib.celery.broker import RETRIED, visibility_timeout
from vtrr_django.contrib.celery.failures import short_exception
from vtrr_django.contrib.celery.pool import get_time_limits
from vtrr_django.contrib.celery.triggers.consumer import get_consumer
from vtrr_django.contrib.celery.triggers.runner import RUNNING, CeleryAttempt
from vtrr_django.domain.job import LeasedJob, Outcome, OutcomeKind, Renewal
from vtrr_django.domain.payloads.payload import dump_payload, load_options, load_payload
from vtrr_django.domain.values import Duration, as_seconds
from vtrr_django.exceptions import ConfigurationError, Retry, StoreUnavailable, ValidationError
from vtrr_django.execution import error_text
from vtrr_django.execution.context import check_same_arguments, retry_after, seconds_until
from vtrr_django.execution.leases import Lease, LeaseTracker
from vtrr_django.execution.logs import job_extra, label, logger
from vtrr_django.execution.outcomes import log_retry
from vtrr_django.queues.queue import get_queue
from vtrr_django.queues.run_now import RETRY_MARK, end_retry_messages

GRACE_LEASES: Final = 5
"""A retry message may wait this many times ``LEASE_SECONDS`` for a free process.

More would delay a job whose message was lost. Less would expire leases when the pool is busy.
"""

VISIBILITY_MARGIN: Final = 60.0

_MESSAGE_OPTIONS = ("headers", "time_limit", "soft_time_limit", "link", "link_error")
"""Options of ``retry()`` that only a Celery message can carry to the next attempt."""


class _Ignored:
    """An attribute that ignores assignment and deletion."""

    def __get__(self, task: object, kind: type | None = None) -> Any:
        raise AttributeError("This attribute is not stored because all jobs share the task object.")

    def __set__(self, task: object, value: object) -> None:
        pass

    def __delete__(self, task: object) -> None:
        pass


class RetryMixin:
    """Overrides ``celery.Task.retry()``."""

    # Celery stores one job's limit here, on the shared task. Attempt.retry_limit replaces it.
    override_max_retries = _Ignored()

    def retry(  # noqa: PLR0917 - Celery's signature
        self,
        args: Any = None,
        kwargs: Any = None,
        exc: BaseException | None = None,
        throw: bool = True,
        eta: datetime | None = None,
        countdown: Duration | None = None,
        max_retries: int | None = None,
        **options: Any,
    ) -> Any:
        """Run this job again later, as in Celery, but always with the same arguments.

        The retry takes effect after the task's function has returned. The ``Retry`` exception only
        has a ``sig`` once a message has been sent for it.

        Raises:
            Retry: The job will run again. This is Celery's class or ours.
            MaxRetriesExceededError: No retries are left and ``exc`` was not given.
            ValidationError: The arguments differ from the job's.
            ConfigurationError: The queue has a ``LIMIT``, and an option needs a Celery message.
        """
        celery_retry = super().retry  # type: ignore[misc]
        countdown = as_seconds(countdown)
        attempt = RUNNING.get()
        if attempt is None:
            return celery_retry(args, kwargs, exc, throw, eta, countdown, max_retries, **options)
        check_same_arguments(attempt.job, args, kwargs)
        if attempt.pending_retry is None:
            _check_retries_left(attempt, exc, max_retries)
            _check_options(attempt, list(filter(options.get, _MESSAGE_OPTIONS)))
            if countdown is None:
                countdown = float(attempt.task.default_retry_delay or 0)
            options |= {
                "eta": eta,
                "countdown": countdown if eta is None else None,
                "max_retries": max_retries,
            }
            attempt.pending_retry = _prepare(attempt, exc, celery_retry, options)
        if throw:
            raise attempt.pending_retry
        return attempt.pending_retry


def _check_retries_left(
    attempt: CeleryAttempt, exc: BaseException | None, max_retries: int | None
) -> None:
    # The first limit also applies when autoretry_for catches the exception and calls retry() again.
    if attempt.retry_limit is None:
        attempt.retry_limit = max_retries
    task = attempt.task
    limit = task.max_retries if attempt.retry_limit is None else attempt.retry_limit
    if limit is not None and task.request.retries >= limit:
        attempt.given_up = exc or task.MaxRetriesExceededError(
            f"Job {attempt.job.id} of task {task.name} has no retries left (max_retries is "
            f"{limit})."
        )
        raise attempt.given_up


def _check_options(attempt: CeleryAttempt, names: list[str]) -> None:
    if names and attempt.lease.tracker.config.limit is not None:
        raise ConfigurationError(
            f"Queue {attempt.job.queue!r} has a LIMIT, so retry() cannot take {', '.join(names)}. "
            "Such a retry keeps its lease while it waits, which would block other tenants' jobs."
        )


def _prepare(
    attempt: CeleryAttempt,
    exc: BaseException | None,
    celery_retry: Callable[..., Any],
    options: dict[str, Any],
) -> BaseException:
    """Return the exception for ``self.retry()``, and leave the rest to ``schedule_retry``."""
    if attempt.task.request.is_eager:  # Celery also retries eager tasks immediately.
        return retry_after(0.0, exc)
    when = options["eta"] or options["countdown"]
    retry = CeleryRetry(exc=None if exc is None else short_exception(exc), when=when)
    attempt.retry_cause = exc or sys.exception()
    attempt.schedule_retry = partial(_schedule, attempt, retry, celery_retry, options)
    return cast("BaseException", retry)


def _schedule(
    attempt: CeleryAttempt, retry: Any, celery_retry: Callable[..., Any], options: dict[str, Any]
) -> BaseException:
    """Return our ``Retry`` if the job will wait in the queue, or Celery's if a message was sent."""
    # A base class's retry() may change the delay and the options, or return nothing.
    message_options = attempt.retry_options = {}
    try:
        changed = celery_retry((), {}, exc=retry.exc, throw=False, **options) or retry
    finally:
        attempt.retry_options = None
    delay = seconds_until(changed.when)
    if _broker_can_hold(attempt.task.app, delay):
        needs_message = _needs_message(attempt, message_options)
        if needs_message and _send(attempt, retry, delay, message_options):
            return cast("BaseException", retry)
        attempt.needs_timed_trigger = True
    return Retry(delay, changed.exc)


def _broker_can_hold(app: Any, delay: float) -> bool:
    """Return whether a message with this delay is due before the broker delivers it again."""
    timeout = visibility_timeout(app) or math.inf
    return delay <= max(timeout - VISIBILITY_MARGIN, timeout / 2)


def _needs_message(attempt: CeleryAttempt, options: Mapping[str, Any]) -> bool:
    task = attempt.task
    inherited = task.request.as_execution_options()
    names = [name for name in _MESSAGE_OPTIONS if options.get(name)]
    names = [name for name in names if options[name] != inherited.get(name)]
    _check_options(attempt, names)
    # As in Celery, the options of a retry message also apply to the retries that follow it.
    is_resumed = task.request.get("vtrr_resumed")
    return bool(names or is_resumed or task.vtrr_queue.dispatcher.retries_keep_leases)


def _send(attempt: CeleryAttempt, retry: Any, delay: float, options: Mapping[str, Any]) -> bool:
    """Extend the lease and send the retry message. Return False if the broker is unavailable."""
    job, token = attempt.job, _extend_lease(attempt, delay)
    try:
        message = {RETRIED: dump_job(replace(attempt.original_job(), token=token))}
        signature = attempt.task.signature((), message, **{**options, **_hide_arguments(job)})
        signature.apply_async()
    except Exception as error:  # noqa: BLE001 - broker clients raise many kinds of error
        logger.warning(
            "Could not send the retry of job %s to the Celery broker (%s). Scheduling it in "
            "the queue instead.",
            label(job),
            error,
            extra=attempt.lease.log_extra,
        )
        with suppress(StoreUnavailable):  # The job is then reclaimed.
            renewal = Renewal(job_id=job.id, token=token, new_token=job.token)
            attempt.task.vtrr_queue.source.renew_many([renewal])  # The outcome has the old token.
        return False
    attempt.retry_sent, retry.sig = True, signature
    log_retry(attempt.lease, retry.exc, delay, error_text.reason(retry.exc))
    return True


def _grace(task: Any) -> float:
    """Return how long a lease outlasts the delay of its retry message."""
    lease_seconds: float = task.vtrr_queue.config.lease_seconds
    return max(GRACE_LEASES * lease_seconds, lease_seconds + (get_time_limits(task)[0] or 0.0))


def _extend_lease(attempt: CeleryAttempt, delay: float) -> str:
    """Stop renewing the lease and make it outlast the delay. Return the token for the message.

    Raises:
        Ignore: The lease was lost.
    """
    queue, lease, job = attempt.task.vtrr_queue, attempt.lease, attempt.job
    grace, token = _grace(attempt.task), job.token + RETRY_MARK
    lease.tracker.drop(lease, "retried")
    try:
        lease.tracker.hooks.before_store()
        with get_consumer(queue).renewer.paused():  # A concurrent renewal would shorten the lease.
            [extended] = queue.source.renew_many(
                [Renewal(job_id=job.id, token=job.token, new_token=token)], delay + grace
            )
    except StoreUnavailable:
        logger.warning(
            "Could not extend the lease of job %s for its retry. If the lease expires first, the "
            "job will be reclaimed instead.",
            label(job),
            extra=lease.log_extra,
        )
        return job.token
    outcome = Outcome(
        kind=OutcomeKind.RETRY,
        job_id=job.id,
        token=token,
        reason=error_text.reason(attempt.retry_cause),
        error_class=error_text.error_class(attempt.retry_cause),
    )
    queue.recorder.finished([outcome], [extended], keep_leases=True)
    if not extended:
        attempt.reclaimed = True
        logger.warning(
            "Job %s requested a retry after it was reclaimed. The request was ignored.",
            label(job),
            extra=lease.log_extra,
        )
        raise Ignore
    return token


def resume_lease(task: Any, tracker: LeaseTracker, message: Mapping[str, Any]) -> Lease | None:
    """Take the lease of a retry message and count the retry. Return None if it cannot run now.

    The lease gets a new token, so only one delivery of the message can run the job.
    """
    queue, retries = task.vtrr_queue, task.request.retries
    job, token = load_job(message), tracker.prefix + secrets.token_hex(16)
    renewal = Renewal(job_id=job.id, token=job.token, delivery_count=retries, new_token=token)
    try:
        tracker.hooks.before_store()
        if job.queue != queue.name and _retry_in_old_queue(job):
            return None
        [renewed] = queue.source.renew_many([renewal])
        if not (renewed or job.token.endswith(RETRY_MARK)):
            # The store may have extended the lease although its reply was lost.
            [renewed] = queue.source.renew_many([replace(renewal, token=job.token + RETRY_MARK)])
    except Exception as error:  # noqa: BLE001 - the message is sent again
        # If the token did change, the new message is ignored and the lease expires.
        task.apply_async(
            kwargs={RETRIED: message},
            countdown=tracker.outage.failed(error),
            retries=retries,
            task_id=task.request.id,
            **_hide_arguments(job),
        )
        return None
    if not renewed:
        logger.warning(
            "Ignored a retry message for job %s because it is a duplicate, or the job was "
            "reclaimed or deleted.",
            label(job),
            extra=job_extra(job, tracker.worker_id),
        )
        return None
    expires_at = datetime.now(UTC) + timedelta(seconds=tracker.config.lease_seconds)
    job = replace(job, token=token, delivery_count=retries, lease_expires_at=expires_at)
    queue.recorder.adopt_lease(job, tracker.worker_id, tracker.config.lease_seconds)
    task.request.vtrr_resumed = True
    return tracker.adopt(job)


def _retry_in_old_queue(job: LeasedJob) -> bool:
    """End a retry's delay in the job's own queue, because its task has moved to another."""
    if job.queue not in get_settings().queues:
        return False
    queue = get_queue(job.queue)
    is_ready = end_retry_messages(queue, {job.id: job.token})
    if is_ready and queue.dispatcher is not None:
        queue.dispatcher.dispatch(1)
    return is_ready


def postpone_message(
    task: Any, tracker: LeaseTracker, message: Mapping[str, Any], delay: float
) -> None:
    """Send a retry message again with all of its options, and extend its lease."""
    job = load_job(message)
    try:
        tracker.hooks.before_store()
        task.vtrr_queue.source.renew_many(
            [Renewal(job_id=job.id, token=job.token)], delay + _grace(task)
        )
    except StoreUnavailable as error:
        tracker.outage.failed(error)
    task.signature_from_request(
        kwargs={RETRIED: message},
        countdown=delay,
        retries=task.request.retries,
        **_hide_arguments(job),
    ).apply_async()


def _hide_arguments(job: LeasedJob) -> dict[str, str]:
    """Return the message options that keep a tenant's data out of Celery's logs and events."""
    return {"argsrepr": "()", "kwargsrepr": repr({RETRIED: job.id})}


def dump_job(job: LeasedJob) -> dict[str, Any]:
    """Convert a job to values that every Celery serializer preserves.

    The arguments are a JSON string, because Celery's JSON gives ``__type__`` keys a special
    meaning, and MessagePack limits the size of integers. The previous release's workers must be
    able to read this format.
    """
    values = {field.name: getattr(job, field.name) for field in fields(job)}
    del values["metadata"], values["earlier_attempts"]  # Only Django's tasks use these.
    args, kwargs, options = values.pop("args"), values.pop("kwargs"), values.pop("options")
    body = {"args": args, "kwargs": kwargs, **({"options": options} if options else {})}
    try:
        payload = json.dumps(body, separators=(",", ":"))
    except TypeError:  # The arguments have types such as UUID.
        payload = dump_payload(args, kwargs, max_bytes=sys.maxsize, options=options)
    return {
        "payload": payload,
        **{
            name: value.isoformat() if isinstance(value, datetime) else value
            for name, value in values.items()
        },
    }


def load_job(values: Mapping[str, Any]) -> LeasedJob:
    """Reverse :func:`dump_job`, or raise ValidationError."""
    try:
        ready_at = values.get("ready_at")
        args, kwargs = load_payload(values["payload"])
        return LeasedJob(
            **{
                **{name: value for name, value in values.items() if name != "payload"},
                "args": args,
                "kwargs": kwargs,
                "options": load_options(values["payload"]) or None,
                "enqueued_at": datetime.fromisoformat(values["enqueued_at"]),
                "lease_expires_at": datetime.fromisoformat(values["lease_expires_at"]),
                "ready_at": None if ready_at is None else datetime.fromisoformat(ready_at),
            }
        )
    except (KeyError, TypeError, ValueError) as error:
        raise ValidationError(
            RETRIED, f"The retry message does not contain a valid job: {error}"
        ) from error
