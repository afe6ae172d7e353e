"""Follow a job's message through a worker's main process, and turn its end into an outcome."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import Any, Protocol
from weakref import WeakValueDictionary

from billiard.exceptions import Terminated, TimeLimitExceeded, WorkerLostError
from celery.exceptions import Ignore, NotRegistered, Reject, Retry, TaskRevokedError

from vtrr_django.contrib.celery import internals
from vtrr_django.contrib.celery.fair.hiding import is_hidden, without_arguments
from vtrr_django.contrib.celery.fair.message import HeldMessage
from vtrr_django.contrib.celery.fair.options import FairOptions
from vtrr_django.contrib.celery.fair.running import NOT_STARTED, Run, run_task, submit
from vtrr_django.contrib.celery.gate import Slot, gate, longest_wait
from vtrr_django.contrib.celery.pool import has_processes, is_cancellation, is_shutting_down
from vtrr_django.domain.context.current_tenant import tenant
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.domain.leasing.request import PREFETCH_BYTES
from vtrr_django.domain.values import storable
from vtrr_django.execution import error_text
from vtrr_django.execution.leases import Lease
from vtrr_django.execution.outcomes import fail, make_outcome

_ETA_PRECISION = timedelta(seconds=1)

_by_tag: WeakValueDictionary[str, Delivery] = WeakValueDictionary()


class Observer(Protocol):
    """Receives the events of deliveries, in any thread. Each delivery ends once."""

    def on_ready(self, delivery: Delivery) -> None: ...
    def on_start(self, delivery: Delivery) -> None: ...
    def on_end(self, delivery: Delivery) -> None: ...


class Delivery:
    """One lease of a held message.

    Attributes:
        slot: The job's place in the gate. It keeps that until its outcome has been saved.
        fullness: How much of a prefetch's bytes its message takes, from 0 to 1.
    """

    def __init__(
        self,
        lease: Lease,
        message: HeldMessage,
        fair: FairOptions,
        observer: Observer,
    ) -> None:
        self.lease = lease
        self.slot = Slot(lease)
        self.fullness = min(1.0, len(message.body) / PREFETCH_BYTES)
        self._message = message
        self._fair = fair
        self._observer = observer
        self._ended = threading.Lock()
        self._taken = threading.Lock()  # By the pool, or by withdraw().
        self._request: Any = None
        self._to_pool: Callable[[Any], object] | None = None
        self._is_delivered = self._is_submitted = False
        self._pool_result: Any = None
        self._requeue = False

    @property
    def is_parked(self) -> bool:
        """Whether Celery is keeping the message back, for its rate limit or its ETA."""
        return self._is_delivered and self._to_pool is None

    def deliver(self, consumer: Any, handler: Callable[[Any], object]) -> None:
        """Pass the message to Celery. Call this where the worker receives its messages."""
        if self._ended.locked():
            return
        job = self.lease.job
        _by_tag[tag := f"vtrr-{job.id}-{id(self)}"] = self
        redelivered = bool(job.timeouts or job.earlier_attempts)
        message = self._message.to_kombu(consumer.app, job.delivery_count, tag, redelivered)
        try:
            with tenant(job.partition_key):
                handler(message)
        except consumer.connection_errors:
            self.withdraw()
            raise  # The worker reconnects.
        except Exception as error:  # noqa: BLE001 - it would stop every worker that leases the job
            self.lease.outcome = fail(self.lease, error)
            self._end()
        if self._request is not None:
            self._is_delivered = True
            return
        if job.task_name not in consumer.strategies:
            self._fail(NotRegistered(job.task_name))
        else:
            self._finish(
                OutcomeKind.FAIL,
                reason="Celery rejected the message. See the worker's log, and accept_content.",
            )

    def follow(self, request: Any) -> None:
        """Watch the request that Celery has created for the message."""
        job, worker_id = self.lease.job, self.lease.tracker.worker_id
        count: int | None = self._message.retries + self._message.starts(job) + 1
        if self._fair.may_repeat(job.task_name) and not job.timeouts:
            count = None  # Starts are only worth a write once a worker has died with this job.
        valid_until = self.lease.renewed_at + self.lease.tracker.config.lease_seconds / 2
        job = replace(job, options=None)
        run = Run(job.partition_key, True, job, worker_id, count, valid_until)
        self._request = request
        if request.eta and job.ready_at and job.ready_at < request.eta - _ETA_PRECISION:
            internals.ignore_eta(request)  # run_now() has ended the delay.
        internals.watch_requeue(request, partial(setattr, self, "_requeue", True))
        internals.intercept_execution(request, partial(self._submit, run))

    def wait_for_room(self, to_pool: Callable[[Any], object]) -> None:
        """Keep the request out of the pool's own queue, from which it could not be withdrawn."""
        self._to_pool = to_pool
        self._observer.on_ready(self)

    def start(self) -> bool:
        """Pass the request to the pool and return True, unless the job has been withdrawn."""
        if self._to_pool is None or not self._taken.acquire(blocking=False):
            internals.forget_request(self._request)
            return False
        with tenant(self.lease.job.partition_key):  # A revoked task may send errbacks.
            self._to_pool(self._request)
        return True

    def _submit(self, run: Run, pool: Any, tracer: Any, **options: Any) -> Any:
        for name, callback in (
            ("accept_callback", self._on_accepted),
            ("callback", self._on_result),
            ("error_callback", self._on_error),
            ("timeout_callback", self._on_timeout),
        ):
            options[name] = partial(callback, options[name])
        self._is_submitted = True
        time_limit = options.get("timeout") or pool.options.get("timeout")
        target = run_task if has_processes(pool) else partial(self._run_in_gate, time_limit)
        self._pool_result = submit(target, run, pool, tracer, **options)
        return self._pool_result

    def _run_in_gate(self, time_limit: float | None, *args: Any) -> Any:
        """Run the task in a pool where a crash ends every other task too."""
        lease, slot = self.lease, self.slot
        lease.started_at, slot.started_at = None, time.monotonic()
        is_suspect = self._fair.is_suspect(lease.job, self._message.starts(lease.job))
        if not gate.enter(slot) or (
            is_suspect and not gate.isolate(slot, lease, partial(longest_wait, time_limit))
        ):
            return NOT_STARTED
        lease.started_at = time.monotonic()
        try:
            return run_task(*args)
        except BaseException as exc:
            # The gevent pool would report a success for a task that it has killed.
            if is_cancellation(exc) and not self._repeat_after_shutdown():
                self._fail(exc)
            raise

    def _repeat_after_shutdown(self) -> bool:
        """Return an interrupted task to its queue, if it may run again. Return whether it may."""
        if may_repeat := self._fair.may_repeat(self.lease.job.task_name):
            internals.forget_request(self._request)
            self._finish(OutcomeKind.SNOOZE, log_attempt=True)
        return may_repeat

    def _on_accepted(self, celery_callback: Callable[..., Any], *args: Any) -> None:
        self.lease.started_at = time.monotonic()
        celery_callback(*args)
        self._observer.on_start(self)

    def _on_result(self, celery_callback: Callable[..., Any], result: Any) -> None:
        if result == NOT_STARTED:
            internals.forget_request(self._request)
            self.lease.started_at = None
            self._finish(OutcomeKind.RELEASE)
            return
        try:
            celery_callback(result)
        finally:
            if not isinstance(result, tuple):  # A task has raised SystemExit in a thread.
                self._after_exception(result)
            elif result[0]:
                self._after_exception(result[1])
            else:
                self._finish(OutcomeKind.ACK)

    def _on_error(self, celery_callback: Callable[..., Any], info: Any) -> None:
        exc = internals.exception_of(info)
        crashed = isinstance(exc, (WorkerLostError, SystemExit))
        # The supervisor has also signaled the pool, or the shutdown is a cold one.
        was_stopped = is_shutting_down() and (crashed or isinstance(exc, Terminated))
        if was_stopped and self._repeat_after_shutdown():
            return
        try:
            if crashed and self._fair.rerun_after_crash and self.lease.outcome is None:
                self._requeue = True  # Celery would store a failure and call the errbacks.
                internals.forget_request(self._request)
            else:
                celery_callback(info)
        finally:
            self._after_exception(info)

    def _on_timeout(self, celery_callback: Callable[..., Any], soft: bool, timeout: float) -> None:
        try:
            celery_callback(soft, timeout)
        finally:
            if not soft:
                self._fail(TimeLimitExceeded(timeout))

    def _after_exception(self, info: Any) -> None:
        exc = internals.exception_of(info)
        if isinstance(exc, Retry):  # A retry is a new job.
            cause = exc if exc.exc is None else exc.exc
            reason, error_class = error_text.reason(cause), error_text.error_class(cause)
            self._finish(OutcomeKind.ACK, retried=True, reason=reason, error_class=error_class)
        elif isinstance(exc, Ignore):  # So is a replacement.
            self._finish(OutcomeKind.ACK)
        elif isinstance(exc, Reject) and self._requeue:
            # The logged attempt marks the next delivery as redelivered.
            error_class = error_text.error_class(exc)
            self._finish(OutcomeKind.SNOOZE, log_attempt=True, error_class=error_class)
        else:
            self._fail(exc, storable(str(info.traceback), error_text.MAX_TRACEBACK))

    def _fail(self, exc: BaseException, traceback: str = "") -> None:
        """Fail the job, unless the broker would now deliver its message again."""
        if self.lease.outcome is not None:  # The gate may have set it.
            self._end()
            return
        job, held, request = self.lease.job, self._message, self._request
        details = {"reason": error_text.reason(exc), "error_class": error_text.error_class(exc)}
        if not (self._requeue or (request is not None and not request.acknowledged)):
            self._finish(OutcomeKind.FAIL, traceback=traceback, **details)
        elif held.starts(job) + 1 < self._fair.max_starts(job):
            count = held.retries + held.starts(job)
            self._finish(OutcomeKind.RETRY, delivery_count=count, log_attempt=True, **details)
        else:
            self._finish(OutcomeKind.FAIL, traceback=traceback, **details)
            internals.store_failure(request, exc)

    def revoked(self, *, expired: bool) -> None:
        """Record that Celery has discarded the message, or terminated its task."""
        self._fail(TaskRevokedError("The task expired." if expired else "The task was revoked."))

    def _finish(self, kind: OutcomeKind, **details: Any) -> None:
        lease = self.lease
        if lease.outcome is None:
            lease.runtime = lease.started_at and time.monotonic() - lease.started_at
            details.setdefault("delivery_count", lease.job.delivery_count)
            if is_hidden(lease.job):
                for name in details.keys() & {"reason", "traceback"}:
                    details[name] = without_arguments(details[name])
            lease.outcome = replace(make_outcome(kind, lease), **details)
        self._end()

    def withdraw(self) -> bool:
        """Release the job and return True, unless the pool has taken it."""
        if is_free := self._taken.acquire(blocking=False):
            self.release()
            if self._request is not None:
                internals.forget_request(self._request)
        return is_free

    def interrupt(self) -> None:
        """Release the job, unless the pool will still report its end."""
        if not self.withdraw() and not (
            self._is_submitted and internals.keep_in_pool(self._pool_result)
        ):
            self.release()

    def release(self) -> None:
        """Give up the lease, but keep the record of whether the task has started."""
        self.lease.outcome = self.lease.outcome or self.lease.release_outcome()
        self._end()

    def _end(self) -> None:
        if self._ended.acquire(blocking=False):
            self._observer.on_end(self)


def delivery_of(properties: Any) -> Delivery | None:
    """Return the delivery of the message with these properties, unless it is from the broker."""
    return _by_tag.get((properties or {}).get("delivery_tag", ""))
