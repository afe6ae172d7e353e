"""Decide how many triggers to send to the broker, and when."""

from __future__ import annotations

import math
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from celery.exceptions import CeleryError

from vtrr_django.contrib.celery.broker import (
    CRASHED,
    KILL,
    KIND,
    RETRY_POLICY,
    TRIGGER,
    UNRECORDED,
    WAKEUP,
    acquire_producer,
    count_triggers,
    logger,
)
from vtrr_django.contrib.celery.hangs import BrokerHung, one_timeout, raise_if_hung
from vtrr_django.contrib.celery.internals import broadcast, current_app
from vtrr_django.domain.forks import fork_safe_lock
from vtrr_django.domain.job import LeasedJob, Renewal
from vtrr_django.queues.enqueuing.dispatch import MAX_WAKE_DELAY
from vtrr_django.queues.queue import Queue

COUNT_INTERVAL: Final = 1.0
ERROR_LOG_INTERVAL: Final = 10.0

HUNG_SECONDS: Final = 10.0
"""How long enqueues leave a broker alone after a timeout, unless it answers again."""

KILL_MARGIN: Final = 5.0
"""For a forced stop, how much longer than ``RECLAIM_INTERVAL`` a process gets to kill itself."""


class TriggerSender(ABC):
    """Sends one queue's triggers through ``app``, which defaults to the current Celery app.

    A trigger sends one successor when it ends, unless it has found that no job is waiting. An
    enqueue, resume or reclaim adds triggers until ``MAX_CONCURRENCY`` are waiting. If that many are
    waiting already, they will find the new jobs.

    Broker errors are logged, not raised. The next reclaim sends the missing triggers.

    Attributes:
        retries_keep_leases: Whether ``self.retry()`` always sends a message, as in vtrr-queue.
    """

    retries_keep_leases = False

    def __init__(self, queue: Queue, app: Any = None) -> None:
        self._queue = queue
        self._app = app
        self._next_count = 0.0
        self._wakeups: dict[int, None] = {}
        self._next_error_log = 0.0
        self._suppressed_errors = 0
        self._hung_until = 0.0
        self._lock = fork_safe_lock()

    @property
    def app(self) -> Any:
        """The Celery app that triggers go through."""
        return current_app() if self._app is None else self._app

    @abstractmethod
    def task(self) -> Any:
        """Return the Celery task that the queue's triggers name."""

    @abstractmethod
    def task_of(self, job: LeasedJob, app: Any) -> Any:
        """Return a job's own Celery task, or None if this process doesn't have it."""

    def dispatch(self, count: int | None) -> int:
        """Send up to ``count`` triggers, or one for each ready job. Return the number sent."""
        if self.app.conf.task_always_eager:
            self._apply(self.task(), None)  # This may propagate the job's exception.
            return 1
        try:
            if count is None:
                return self._send(self.task(), None)
            return self._unless_hung(partial(self._send, count=count)) or 0
        except Exception as error:  # noqa: BLE001 - the jobs are already stored
            self._log_error(error)
            return 0

    def _send(self, task: Any, count: int | None) -> int:
        with acquire_producer(task.app) as producer:
            capacity = self._capacity(producer, task.app)
            if count is None:
                count = self._queue.engine.waiting() if capacity > 0 else 0
            for _ in range(sent := max(0, min(count, capacity))):
                self._apply(task, producer)
        return sent

    def _unless_hung(self, send: Callable[[Any], int]) -> int | None:
        """Call ``send(task)`` for an enqueue. Return None if the broker hangs, or has just hung.

        Even a view that enqueues in a loop therefore only waits for one timeout.
        """
        if time.monotonic() < self._hung_until:
            return None
        task = self.task()
        try:
            with one_timeout():
                return send(task)
        except BrokerHung as error:
            self._on_hang(task, error)
            return None

    def _on_hang(self, task: Any, error: BrokerHung) -> None:
        with self._lock:
            if (now := time.monotonic()) < self._hung_until:
                return  # Another thread was waiting too.
            self._hung_until = now + HUNG_SECONDS
        logger.warning(
            "The Celery broker did not answer in time (%s). The jobs of queue %s are saved, and "
            "their triggers will be sent later.",
            error,
            self._queue.name,
            extra={"queue": self._queue.name},
        )
        with suppress(RuntimeError):  # Python is exiting, so the next reclaim sends them.
            name = f"vtrr-triggers-{self._queue.name}"
            threading.Thread(target=self._catch_up, args=[task], name=name, daemon=True).start()

    def _catch_up(self, task: Any) -> None:
        """Send the missing triggers, in case only an idle connection had been dropped."""
        try:
            with acquire_producer(task.app) as producer:
                if self._capacity(producer, task.app) > 0:
                    self._apply(task, producer)
                # During an alarm, RabbitMQ only blocks a connection after it has published.
                with one_timeout():
                    self._capacity(producer, task.app)
            self._hung_until = 0.0
            self._send(task, self._queue.config.max_concurrency)
        except Exception as error:  # noqa: BLE001 - the next reclaim sends them
            self._log_error(error)

    def dispatch_waiting(self) -> int:
        """Send triggers for all ready jobs and return the number sent."""
        return self.dispatch(None)

    def wake(self, delay: float) -> None:
        """Send a trigger for a job that is due in ``delay`` seconds.

        Jobs that are due in the same second share one. Longer delays than a minute are left to
        reclaim, because Celery workers hold delayed messages in memory.
        """
        if delay > MAX_WAKE_DELAY or self.app.conf.task_always_eager:
            return
        second = math.ceil(time.time() + delay)
        with self._lock:
            if second in self._wakeups:
                return
            self._wakeups[second] = None
            while len(self._wakeups) > 2 * MAX_WAKE_DELAY:
                del self._wakeups[next(iter(self._wakeups))]
        sent = None
        try:
            sent = self._unless_hung(partial(self._send_at, second=second))
        except Exception as error:  # noqa: BLE001 - the job is already stored
            self._log_error(error)
        if not sent:
            with self._lock:
                self._wakeups.pop(second, None)

    def _send_at(self, task: Any, second: int) -> int:
        with acquire_producer(task.app) as producer:
            self._apply(task, producer, countdown=max(0.0, second - time.time()))
        return 1

    def send_next(self) -> bool:
        """Send a trigger's successor. Return False if that failed.

        Once a second, this counts the waiting triggers and skips the successor if there are enough.
        Otherwise, retries and redelivered messages would keep adding to them.
        """
        now = time.monotonic()
        try:
            task = self.task()
            if now >= self._next_count:
                self._next_count = now + COUNT_INTERVAL
                with acquire_producer(task.app) as producer:
                    if self._capacity(producer, task.app) > 0:
                        self._apply(task, producer)
                    else:
                        self._next_count = now
            else:
                self._apply(task, None)
        except Exception as error:  # noqa: BLE001 - the caller sends it again
            self._log_error(error)
            return False
        return True

    def send_later(
        self, pause: float, wakeup: int | None = None, crashed: str | None = None
    ) -> bool:
        """Send a trigger that arrives in ``pause`` seconds. Return False if that failed."""
        try:
            self._apply(self.task(), None, wakeup, crashed, countdown=pause)
        except Exception as error:  # noqa: BLE001 - the caller sends it again
            self._log_error(error)
            return False
        return True

    def pass_on_wakeup(self) -> None:
        """Send a trigger for other jobs that may start now, unless enough are waiting."""
        try:
            task = self.task()
            with acquire_producer(task.app) as producer:
                if self._capacity(producer, task.app) > 0:
                    self._apply(task, producer, wakeup=UNRECORDED)
        except Exception as error:  # noqa: BLE001 - the running trigger still sends its successor
            self._log_error(error)

    def send_after_crash(self) -> bool:
        """Send a trigger that arrives when an abandoned lease has expired, and reclaims it."""
        return self.send_later(self._queue.config.lease_seconds + 1)

    def kill(self, job_id: str) -> None:
        """Ask a job's worker to kill its pool process, in case that cannot kill itself."""
        app = self.app
        if app.conf.task_always_eager or not app.conf.worker_enable_remote_control:
            return
        try:
            if token := self._queue.engine.lease_tokens([job_id]).get(job_id):
                self._keep_lease(job_id, token)
                with one_timeout(), acquire_producer(app) as producer:
                    if producer.connection.supports_exchange_type("fanout"):
                        broadcast(app, producer, KILL, {"token": token}, retry_policy=RETRY_POLICY)
        except Exception as error:  # noqa: BLE001 - the request is already stored
            message = "Could not send the forced stop of job %s to the Celery broker: %s"
            logger.warning(message, job_id, error, extra={"queue": self._queue.name})

    def _keep_lease(self, job_id: str, token: str) -> None:
        """Keep the lease of a process that cannot renew it, and so its lock, until it is killed."""
        engine = self._queue.engine
        seconds = self._queue.config.reclaim_interval + 3 * KILL_MARGIN
        expires_at = job.lease_expires_at if (job := engine.job(job_id)) else None
        if expires_at and expires_at.timestamp() < time.time() + seconds:
            engine.renew([Renewal(job_id=job_id, token=token)], lease_seconds=seconds)

    def _apply(
        self,
        task: Any,
        producer: Any,
        wakeup: int | None = None,
        crashed: str | None = None,
        **options: Any,
    ) -> None:
        if producer is None and not task.app.conf.task_always_eager:
            with acquire_producer(task.app) as own:
                self._apply(task, own, wakeup, crashed, **options)
            return
        headers = {KIND: TRIGGER, WAKEUP: wakeup, CRASHED: crashed}
        task.apply_async(
            queue=self._queue.config.celery_queue,
            headers={name: value for name, value in headers.items() if value is not None},
            producer=producer,
            retry=True,
            retry_policy=RETRY_POLICY,
            add_to_parent=False,
            **options,
        )

    def _capacity(self, producer: Any, app: Any) -> int:
        config = self._queue.config
        try:
            return config.max_concurrency - count_triggers(producer, app, str(config.celery_queue))
        except Exception as error:  # noqa: BLE001 - extra triggers are harmless
            raise_if_hung(error)
            if self._throttle_errors() is not None:
                logger.warning(
                    "Could not count the triggers for queue %s in the Celery broker (%s: %s). "
                    "Sending up to %d.",
                    self._queue.name,
                    type(error).__name__,
                    error,
                    config.max_concurrency,
                    extra={"queue": self._queue.name},
                )
            return config.max_concurrency

    def _throttle_errors(self) -> int | None:
        """Return None to suppress an error, or else the number suppressed since the last one."""
        now = time.monotonic()
        if now < self._next_error_log:
            self._suppressed_errors += 1
            return None
        self._next_error_log = now + ERROR_LOG_INTERVAL
        suppressed, self._suppressed_errors = self._suppressed_errors, 0
        return suppressed

    def _log_error(self, error: Exception) -> None:
        suppressed = self._throttle_errors()
        if suppressed is None:
            return
        logger.error(
            "Could not send Celery triggers for queue %s (%s: %s). The jobs are saved. The next "
            'enqueue or reclaim (Celery beat or "manage.py vtrr_reclaim") will try again.%s',
            self._queue.name,
            type(error).__name__,
            error,
            f" Similar errors since the last message: {suppressed}." if suppressed else "",
            exc_info=None if isinstance(error, (CeleryError, OSError)) else error,
            extra={"queue": self._queue.name},
        )
