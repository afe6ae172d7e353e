"""Publish held messages to the broker, for a task or a project that can't use ``make_fair``."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final, Literal

from kombu.exceptions import OperationalError

from vtrr_django.conf import get_settings
from vtrr_django.contrib.celery.broker import RETRY_POLICY, acquire_app_producer
from vtrr_django.contrib.celery.fair.all_queues import missing_queues
from vtrr_django.contrib.celery.fair.message import HeldMessage
from vtrr_django.contrib.celery.fair.options import TENANT
from vtrr_django.contrib.celery.internals import current_app, is_fallback_app
from vtrr_django.domain.job import CELERY_MESSAGE, JobInfo, LeasedJob, Outcome, OutcomeKind
from vtrr_django.domain.job.states import State
from vtrr_django.domain.payloads.payload import load_options
from vtrr_django.exceptions import ConfigurationError, StoreUnavailable
from vtrr_django.execution.connections import schemas
from vtrr_django.execution.leases import Lease
from vtrr_django.execution.logs import label, logger
from vtrr_django.execution.outcomes import make_outcome, postpone
from vtrr_django.queues.queue import Queue

Result = Literal["sent", "failed", "held"]

_LIVE: Final = (State.SCHEDULED, State.READY, State.LEASED)


def unconfigured_queues() -> list[Queue]:
    """Return the queues that ``queues="all"`` had added, if they still hold messages."""
    configs = missing_queues(current_app(), get_settings().queues)
    queues = [Queue(name, config) for name, config in configs.items()]
    return [queue for queue in queues if _has_tables(queue) and _holds_messages(queue)]


def send_to_broker(queue: Queue) -> Iterator[Result]:
    """Publish and remove the messages that aren't paused. Yield each one's result."""
    if not _holds_messages(queue):
        return
    app = current_app()
    if is_fallback_app(app):
        raise ConfigurationError(
            'No Celery app is loaded. Add "from .celery import app as celery_app" to the '
            "__init__.py of your project package."
        )
    try:
        with acquire_app_producer(app) as producer:
            yield from _send_scheduled(queue, app, producer)
            yield from send_ready(queue, partial(publish, app, producer), lambda name: False)
    except OperationalError as error:
        raise StoreUnavailable(f"The Celery broker is unavailable: {error}") from error
    queue.archive()
    for state in _LIVE:
        for _ in _held(queue, state):
            yield "held"


def forward(lease: Lease, message: HeldMessage, app: Any) -> Outcome:
    """Publish the message of a worker's job, and return the job's outcome."""
    try:
        with acquire_app_producer(app) as producer:
            publish(app, producer, message, lease.job)
    except Exception as error:  # noqa: BLE001 - each broker has its own errors
        problem = "Job %s was postponed, because it could not be sent to the broker: %r"
        logger.warning(problem, label(lease.job), error, extra=lease.log_extra)
        return postpone(lease, "waiting for the broker")
    return make_outcome(OutcomeKind.ACK, lease)


def has_message_next(queue: Queue) -> bool:
    """Return whether a queue holds messages, without reading all of one that has other jobs."""
    jobs = (job for state in _LIVE for job in queue.engine.jobs(state, limit=1).jobs)
    return any(CELERY_MESSAGE in load_options(job.payload) for job in jobs)


def _has_tables(queue: Queue) -> bool:
    """A project that never used "all" may keep its queues out of the default database."""
    return "vtrr_django_job" in schemas.shared_tables(queue.config.database)


def _holds_messages(queue: Queue) -> bool:
    return any(any(_held(queue, state)) for state in _LIVE)


def _held(queue: Queue, state: State) -> Iterator[JobInfo]:
    after = None
    while True:
        page = queue.engine.jobs(state, after=after, limit=500)
        yield from (job for job in page.jobs if CELERY_MESSAGE in load_options(job.payload))
        if (after := page.next) is None:
            return


def _send_scheduled(queue: Queue, app: Any, producer: Any) -> Iterator[Result]:
    depth = queue.engine.depth()
    for job in () if depth.paused else _held(queue, State.SCHEDULED):
        if job.task_name in depth.task_pauses.names:
            continue
        if not any(tenant.paused for tenant in queue.partitions(job.partition_key)):
            message = HeldMessage.from_options(load_options(job.payload))
            publish(app, producer, message, job)
            queue.cancel(job.id)
            yield "sent"


def send_ready(
    queue: Queue, send: Callable[[HeldMessage, LeasedJob], None], may_repeat: Callable[[str], bool]
) -> Iterator[Result]:
    """Send and remove the messages that are due. A task that has started fails, or may repeat."""
    while jobs := queue.lease():  # A lease keeps any remaining worker from also running the job.
        [job] = jobs
        try:
            if job.options is None or CELERY_MESSAGE not in job.options:
                raise ConfigurationError(
                    f"Job {job.id} in queue {queue.name} is not a Celery message. Run or cancel "
                    "such jobs first."
                )
            message = HeldMessage.from_options(job.options)
            max_starts = math.inf if may_repeat(job.task_name) else 1
            if not (failure := message.failure_if_started(job, max_starts)):
                send(message, job)
        except BaseException:
            queue.release(job)
            raise
        _ = queue.finish([failure]) if failure else queue.ack(job)
        yield "failed" if failure else "sent"


def publish(app: Any, producer: Any, message: HeldMessage, job: JobInfo | LeasedJob) -> None:
    """Send a job's message to the broker, with its tenant in a header."""
    queues, headers = app.amqp.queues, message.headers_for(job.delivery_count)
    names = list(queues) if message.exchange else [message.routing_key]
    producer.publish(
        message.body,
        content_type=message.content_type,
        content_encoding=message.content_encoding,
        headers={**headers, TENANT: job.partition_key} if job.partition_key else headers,
        exchange=message.exchange,
        routing_key=message.routing_key,
        declare=[queues[name] for name in names],
        retry=True,
        retry_policy=RETRY_POLICY,
        **message.properties,
    )
