"""The worker's logger, and helpers for its records."""

from __future__ import annotations

import logging
import random
import threading
import time
from collections.abc import Callable

from vtrr_django.domain.job import LeasedJob
from vtrr_django.domain.values import pluralize
from vtrr_django.exceptions import Discard, StoreUnavailable
from vtrr_django.execution.error_text import shortened


def _shorten_exceptions(record: logging.LogRecord) -> bool:
    """Shorten huge exceptions in a log record. Any exception can have a job's as its context."""
    if record.exc_info and (exc := record.exc_info[1]) is not None:
        short = shortened(exc)
        record.exc_info = (type(short), short, record.exc_info[2])
    if isinstance(record.args, tuple):
        record.args = tuple(
            shortened(arg) if isinstance(arg, BaseException) else arg for arg in record.args
        )
    return True


def omit_discard_traceback(record: logging.LogRecord) -> bool:
    """A logging filter that removes the traceback of ``Discard``, which is raised on purpose."""
    if record.exc_info and (kind := record.exc_info[0]) and issubclass(kind, Discard):
        record.exc_info = None
    return True


logger = logging.getLogger("vtrr_django.worker")
logger.addFilter(omit_discard_traceback)
logger.addFilter(_shorten_exceptions)

FIRST_PAUSE, LONGEST_PAUSE = 0.5, 5.0


def job_label(job_id: str, task_name: str | None, partition_key: str | None) -> str:
    """Return a job's id for a log message, with its task and tenant if they are known."""
    details = []
    if task_name is not None:
        details.append(f"task {task_name}")
    if partition_key is not None:
        details.append(f"tenant {partition_key!r}")
    return f"{job_id} ({', '.join(details)})" if details else job_id


def label(job: LeasedJob) -> str:
    """Return a leased job's id, task and tenant for a log message."""
    return job_label(job.id, job.task_name, job.partition_key)


def job_extra(job: LeasedJob, worker_id: str) -> dict[str, str]:
    """Return the ``extra`` of a log record about a job. It never includes the job's arguments."""
    return {
        "queue": job.queue,
        "job_id": job.id,
        "task_name": job.task_name,
        "partition_key": job.partition_key,
        "worker_id": worker_id,
    }


class Outage:
    """Logs once when an activity, such as "renewing leases", fails, and once when it recovers.

    It also computes the backoff. Several threads can share one. While ``lasts()`` is true, a
    successful call doesn't end the outage.
    """

    def __init__(self, activity: str, extra: dict[str, str], level: int = logging.ERROR) -> None:
        self._activity = activity[:1].upper() + activity[1:]
        self._extra = extra
        self._level = level
        self._since = 0.0
        self._lock = threading.Lock()
        self._pauses = 0
        self._paused_until = 0.0
        self.failures = 0
        self.lasts: Callable[[], bool] = lambda: False

    def failed(self, exc: BaseException, *, is_logged: bool = False) -> float:
        """Record a failure and return the seconds to wait, using exponential backoff with jitter.

        Failures in other threads during the current pause don't lengthen the next one. Pass
        ``is_logged`` if another process has reported this outage.
        """
        with self._lock:
            now = time.monotonic()
            self.failures += 1
            is_first = self.failures == 1
            if is_first:
                self._since = now
            pause_is_over = now >= self._paused_until
            if pause_is_over:
                self._pauses += 1
            pause = min(LONGEST_PAUSE, FIRST_PAUSE * 2.0 ** min(self._pauses - 1, 16))
            pause *= random.uniform(0.5, 1.0)  # noqa: S311 - jitter
            if pause_is_over:
                self._paused_until = now + pause
        if is_first and not is_logged:
            # Only an unexpected error needs a traceback.
            trace = None if isinstance(exc, StoreUnavailable) else exc
            logger.log(
                self._level,
                "%s failed (%s: %s). Retrying at intervals of up to %d s.",
                self._activity,
                type(exc).__name__,
                exc,
                LONGEST_PAUSE,
                exc_info=trace,
                extra=self._extra,
            )
        return pause

    def recovered(self) -> None:
        if not self.failures or self.lasts():
            return
        with self._lock:
            failures, self.failures = self.failures, 0
            self._pauses, self._paused_until = 0, 0.0
        if failures:
            logger.info(
                "%s recovered after %.1f s and %s.",
                self._activity,
                time.monotonic() - self._since,
                pluralize(failures, "failure"),
                extra=self._extra,
            )
