"""Store a task's message as a job instead of publishing it."""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, TypeVar

import django
from celery import Celery
from celery.utils.time import maybe_iso8601, maybe_make_aware
from django.apps import apps
from django.db import connections
from kombu.exceptions import OperationalError

from vtrr_django.contrib.celery import internals
from vtrr_django.contrib.celery.broker import KIND, TRIGGER, logger
from vtrr_django.contrib.celery.fair.hiding import keep_hidden, must_hide
from vtrr_django.contrib.celery.fair.message import HeldMessage
from vtrr_django.contrib.celery.fair.options import TENANT, FairOptions
from vtrr_django.contrib.celery.fair.tenants import take_tenant
from vtrr_django.contrib.celery.fair.threads import call_apart
from vtrr_django.contrib.celery.times import add_time_zones
from vtrr_django.db.store import in_test_case, in_transaction
from vtrr_django.db.transactions import has_partition_locks
from vtrr_django.domain import values as checks
from vtrr_django.domain.context.current_batch import warn_if_in_batch
from vtrr_django.domain.context.current_job import current_job
from vtrr_django.domain.job import LeasedJob, NewJob
from vtrr_django.domain.job.ids import new_job_ids
from vtrr_django.exceptions import ConfigurationError, StoreUnavailable, ValidationError
from vtrr_django.queues.enqueuing import events
from vtrr_django.queues.enqueuing.insertion import Insertion
from vtrr_django.queues.limits.backlog import compare_backlogs, read_limits
from vtrr_django.queues.limits.plans import Declared, read_declared
from vtrr_django.queues.limits.throttles import apply_deferred_throttles, has_deferred_throttles
from vtrr_django.queues.queue import Queue
from vtrr_django.redact import PLACEHOLDER
from vtrr_django.signals import job_enqueued

T = TypeVar("T")

RETRY_SECONDS: Final = 0.2
"""The pause before trying the store again. Only a task tries more than twice."""

_POSITIONAL: Final = tuple(inspect.signature(Celery.send_task).parameters)[2:]


def send_task(fair: FairOptions, name: str, *positional: Any, **options: Any) -> Any:
    """Replace ``Celery.send_task()``, which every way to send a task calls."""
    app = fair.app
    options.update(zip(_POSITIONAL, positional, strict=False))
    add_time_zones(options)
    keep_hidden(app, name, options)
    given = options.pop("producer", None) or options.pop("publisher", None)
    if connection := options.pop("connection", None):
        given = app.amqp.Producer(connection, auto_declare=False)
    call = name, options.get("args") or (), options.get("kwargs") or {}
    with closing(_Holder(given, fair, *call)) as holder:
        return type(app).send_task(app, name, producer=holder, **options)


@dataclass
class _Holder:
    """Stands in for a kombu producer while Celery sends one task, with its signals and event."""

    given_producer: Any
    fair: FairOptions
    name: str
    args: Sequence[Any]
    kwargs: Mapping[str, Any]
    _producer: Any = None
    _borrowed: ExitStack = field(default_factory=ExitStack)

    @property
    def producer(self) -> Any:
        if self._producer is None:
            borrow = self.fair.app.producer_or_acquire(self.given_producer)
            self._producer = self._borrowed.enter_context(borrow)
        return self._producer

    def close(self) -> None:
        """Return the producer to Celery's small pool, for which other calls may be waiting."""
        self._producer = None
        self._borrowed.close()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.producer, name)

    def publish(self, body: Any, **options: Any) -> Any:
        headers = options.get("headers") or {}
        if "correlation_id" not in options or headers.get(KIND) == TRIGGER:  # Not a task.
            return self.producer.publish(body, **options)
        warn_if_in_batch(self.name, "it is an ordinary Celery task")
        key = take_tenant(self.fair, headers, self.name, self.args, self.kwargs)
        exchange = getattr(options["exchange"], "name", options["exchange"])
        queue = self.fair.queue_of(self.name, exchange, options["routing_key"])
        if queue is not None and not self.fair.needs_broker(self.name):
            if not apps.loading:
                django.setup()  # Scripts can send Celery tasks without this.
            try:
                job = self._job(queue, key, body, options)
                self.close()
                return _hold(queue, job, in_task=bool(self.fair.app.current_worker_task))
            except ValidationError as error:
                logger.warning(
                    "Task %s[%s] cannot be stored in queue %s, so it was sent to the broker and "
                    "ignores its tenant's share, limit and pause (%s)",
                    self.name,
                    options["correlation_id"],
                    queue.name,
                    error,
                    extra={"queue": queue.name, "task_name": self.name, "partition_key": key},
                )
        if key:
            options["headers"] = {**headers, TENANT: key}
        return self.producer.publish(body, **options)

    def _job(self, queue: Queue, key: str, body: Any, options: dict[str, Any]) -> NewJob:
        fields = body if isinstance(body, dict) else options["headers"]  # Protocol 1 or 2.
        args, kwargs = self.args, self.kwargs
        if must_hide(options):
            args, kwargs = [PLACEHOLDER], {}
        message = HeldMessage.from_publish(body, options)
        priority = min(int(options.get("priority") or 0), checks.MAX_PRIORITY)
        if priority and self.producer.connection.transport.driver_type == "redis":
            priority = -priority  # There, 0 is the highest.
        eta = maybe_iso8601(fields.get("eta"))
        if eta is not None:
            eta = checks.check_due_at(maybe_make_aware(eta, self.fair.app.timezone), "eta")
        parent = current_job()
        return NewJob(
            id=new_job_ids(1)[0],
            task_name=checks.check_task_name(self.name, "name"),
            payload=message.payload(args, kwargs, queue.config.max_payload_bytes),
            partition_key=key,
            priority=checks.check_priority(priority, "priority"),
            due_at=eta,
            parent_id=None if parent is None else parent.id,
            delivery_count=message.retries,
        )


def _hold(queue: Queue, job: NewJob, *, in_task: bool) -> None:
    """Store a job now, whatever happens to the caller's transaction, as a broker would."""
    engine, config = queue.engine, queue.config
    may_fail = config.partition_backlog is not None or config.has_plans or callable(config.shares)
    read = partial(_read_settings, queue, job, may_fail and internals.is_continuing_work())
    if _must_join_transaction(engine.transaction_alias):
        if job.delivery_count:  # The exception from retry() is about to roll it back.
            raise ValidationError(
                "retry", "It was requested in a transaction that has locked the queue."
            )
        engine.lock_for_writing()
        _store(queue, job, current_job(), *read())
        events.enqueued(queue, [job], [job.id], engine.transaction_alias)
        return
    declared, limits = _call_as_sender(read)
    if (parent := current_job()) is not None and has_deferred_throttles(parent):
        call_apart(partial(apply_deferred_throttles, parent))  # This task may be its retry.
    # A task waits longer, because an error would lose its retry or the rest of its chain.
    deadline = time.monotonic() + (queue.config.lease_seconds if in_task else 0.0)
    while True:
        store = partial(_store, queue, job, parent, declared, limits)
        try:
            _ = store() if engine.transaction_alias is None else call_apart(store)
        except StoreUnavailable as error:
            if job.given_id and time.monotonic() >= deadline:
                raise OperationalError(f"Could not store the task's message. {error}") from error
            job = job._replace(given_id=True)  # Only the reply may have been lost.
            time.sleep(RETRY_SECONDS)
        else:
            break
    if job_enqueued.has_listeners(queue):
        _call_as_sender(partial(events.enqueued, queue, [job], [job.id], None))


def _read_settings(
    queue: Queue, job: NewJob, is_continuing: bool
) -> tuple[Declared, dict[str, int]]:
    """Return the tenant's settings and backlog limit. Neither may stop work that was accepted."""
    config = queue.config
    try:
        has_limit = config.partition_backlog is not None and not is_continuing
        limits = read_limits(config, [job.partition_key]) if has_limit else {}
        return read_declared(config, [job.partition_key]), limits
    except (ConfigurationError, ValidationError) as error:
        if not is_continuing:
            # After a ValidationError, the task would go to the broker and ignore all limits.
            raise ConfigurationError(str(error)) from error
        logger.error("Task %s keeps its tenant's earlier settings. %s", job.task_name, error)
        return Declared({}, {}), {}


def _store(
    queue: Queue,
    job: NewJob,
    parent: LeasedJob | None,
    declared: Declared,
    limits: Mapping[str, int],
) -> None:
    if errors := compare_backlogs(queue.engine, [job], limits, parent):
        raise errors[0]
    Insertion(queue, [job], declared).write()


def _must_join_transaction(alias: str | None) -> bool:
    """Return whether a second connection would wait for the caller, or outlive a TestCase."""
    if alias is None or not in_transaction(connection := connections[alias]):
        return False
    return (
        in_test_case(connection) or connection.vendor == "sqlite" or has_partition_locks(connection)
    )


def _call_as_sender(call: Callable[[], T]) -> T:
    """Run the project's code, which may need the rows and locks of the sender's transaction."""
    return call_apart(call) if _in_event_loop() else call()


def _in_event_loop() -> bool:
    with suppress(RuntimeError):
        return asyncio.get_running_loop() is not None
    return False
