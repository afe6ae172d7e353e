"""Keep a job from starting until the backlog that has refused its new jobs has room for them.

Waiting is a snooze whose reason carries the request, so that it also works over HTTP.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime

from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.domain.job import LeasedJob, Outcome, OutcomeKind, expiry_time
from vtrr_django.domain.job.progress import has_stop_option
from vtrr_django.domain.job.room import ROOM_OPTION, RoomRequest, request_in, request_of
from vtrr_django.domain.values import check_partition_key
from vtrr_django.engines.base import Engine
from vtrr_django.exceptions import ConfigurationError, StoreUnavailable, ValidationError
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.queues.limits.backlog import must_wait_for_room
from vtrr_django.queues.limits.waiters import kept_lock
from vtrr_django.queues.unique.merging import set_options


def save_requests(engine: Engine, outcomes: Iterable[Outcome]) -> None:
    """Mark the jobs that have begun to wait for room with these saved outcomes."""
    for outcome in outcomes:
        if (request := request_of(outcome)) and not outcome.is_unstarted:
            set_options(engine, outcome.job_id, {ROOM_OPTION: list(request)})


def check_room(queue: BaseQueue, job: LeasedJob) -> LeasedJob | Outcome:
    """Return the job if it may start, or else the outcome with which it continues to wait."""
    if (request := request_in(job.options)) is None:
        return job
    try:
        with repeatable():
            if _is_ending(job) or not _is_full(queue, job, request):
                set_options(queue.engine, job.id, {ROOM_OPTION: None})
                return job
    except StoreUnavailable as error:
        queue.engine.on_left_undone(error)
    return Outcome(
        kind=OutcomeKind.SNOOZE,
        job_id=job.id,
        token=job.token,
        delay=request.delay(),
        reason=request.reason,
        runtime=0.0,
        job=job,
    )


def _is_ending(job: LeasedJob) -> bool:
    """Return whether the worker will fail the job, because it was stopped or has expired."""
    deadline, now = expiry_time(job.options, job.enqueued_at), datetime.now(UTC)
    has_expired = deadline is not None and deadline <= max(now, job.ready_at or now)
    return has_expired or has_stop_option(job.options or {}, job.enqueued_at)


def _is_full(queue: BaseQueue, job: LeasedJob, request: RoomRequest) -> bool:
    try:
        # An HTTP client may have sent the key.
        check_partition_key(request.partition_key, "partition_key", required=False)
        engine = queue.sibling(request.queue).engine
        return must_wait_for_room(engine, request, kept_lock(job.options))
    except (ConfigurationError, ValidationError):
        return False  # The queue may be on another server. Otherwise, the job gets the error.
