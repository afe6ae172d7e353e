"""Exceptions used by vtrr_django.

Errors derive from :class:`VTRRError`. ``Snooze``, ``Discard``, ``Retry``, ``JobStopped``,
``JobYielded`` and ``SoftTimeLimitExceeded`` control a running job and do not derive from it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from functools import cached_property


class VTRRError(Exception):
    """Base class for vtrr_django errors.

    Attributes:
        done: The number of jobs that a bulk operation processed before the error, or 1 if a
            single operation took effect. Those changes remain unless your transaction rolls them
            back. The chunk that failed is not counted, although it may have been applied.
    """

    done: int = 0


@contextmanager
def count_progress(done: Callable[[], int]) -> Iterator[None]:
    """Add the result of ``done()`` to the ``done`` count of a VTRRError raised in the block."""
    try:
        yield
    except VTRRError as error:
        error.done += done()
        raise


class ConfigurationError(VTRRError):
    """A setting or worker option is invalid. The message names it."""


class UnknownQueueError(ConfigurationError):
    """The queue is not configured in ``settings.VTRR["QUEUES"]``."""


class ValidationError(VTRRError, ValueError):
    """An argument is invalid. Nothing was stored.

    Attributes:
        path: The location of the value, such as ``args[2].rows[0]`` or ``tasks[3].weight``.
        problem: The message without the path.
    """

    def __init__(self, path: str, problem: str) -> None:
        self.path = path
        self.problem = problem
        super().__init__(f"{path}: {problem}")

    def __reduce__(self) -> tuple[type[ValidationError], tuple[str, ...]]:
        return type(self), (self.path, self.problem)


class DataRejected(ValidationError):
    """The store is available, but will never accept a job's data. Nothing was stored."""

    def __init__(self, problem: str) -> None:
        super().__init__("job", problem)

    def __reduce__(self) -> tuple[type[ValidationError], tuple[str, ...]]:
        return type(self), (self.problem,)


class DuplicateJobError(VTRRError):
    """The ``id`` belongs to a different job, or the ``msg_id`` to another task."""


class QuotaExceeded(VTRRError):
    """A tenant would have more waiting jobs than its ``PARTITION_BACKLOG`` allows.

    Attributes:
        queue: The queue's name.
        partition_key: The tenant.
        limit: Its ``PARTITION_BACKLOG``.
        count: Its ready and scheduled jobs. Counting may stop at 10,000 above the limit.
        requested: Its jobs that were rejected, not counting duplicates.
    """

    def __init__(
        self, queue: str, partition_key: str, limit: int, count: int, requested: int
    ) -> None:
        self.queue = queue
        self.partition_key = partition_key
        self.limit = limit
        self.count = count
        self.requested = requested
        super().__init__(queue, partition_key, limit, count, requested)

    def __str__(self) -> str:
        fits = self.requested <= self.limit
        advice = "Wait until some of its jobs have run"
        if not fits:
            advice = "These jobs can never fit. Enqueue fewer jobs at once"
        return (
            f"Tenant {self.partition_key!r} would exceed its backlog limit in queue {self.queue!r} "
            f"(limit: {self.limit:,}, waiting jobs: {self.count:,}, new jobs: {self.requested:,}). "
            f"{advice}, or raise PARTITION_BACKLOG."
        )


class StoreUnavailable(VTRRError):
    """The database or Redis is unavailable or rejected a write."""


class QueueTaken(StoreUnavailable):
    """A Redis queue belongs to another site's database, which has this many ``jobs`` there."""

    def __init__(self, queue: str, address: str, jobs: int) -> None:
        super().__init__(queue, address, jobs)
        self.queue, self.address, self.jobs = queue, address, jobs

    def __str__(self) -> str:
        return (
            f"Queue {self.queue!r} in the Redis at {self.address} belongs to another site's "
            "database. Give each site its own Redis database number and Celery broker. If the "
            f'queue should be this site\'s, run "manage.py vtrr_take_over --queue {self.queue}".'
        )


class JobExpired(VTRRError):
    """A job failed without running, because it had not started when it expired."""


class WorkerError(VTRRError):
    """A worker was used incorrectly or had an internal error."""


class Snooze(Exception):
    """Raise this in a task to run the job again later without using a retry.

    Args:
        delay: How long to wait, in seconds or as a timedelta, from 0 to ten years.
        seconds: Another name for ``delay``, as in liteworks.
    """

    def __init__(
        self, delay: float | timedelta = 0.0, *, seconds: float | timedelta | None = None
    ) -> None:
        if seconds is not None:
            if delay:
                raise TypeError("Snooze() takes either delay or seconds, not both.")
            delay = seconds
        self.delay = delay.total_seconds() if isinstance(delay, timedelta) else delay
        super().__init__(self.delay)

    @cached_property  # unlike a property, it lets a subclass set an attribute of this name
    def seconds(self) -> float:
        """The number of seconds to wait."""
        return self.delay

    def __str__(self) -> str:
        return f"Snoozed for {self.delay} s"


class Discard(Exception):
    """Raise this in a task to fail the job immediately, without retries.

    Args:
        reason: The failure reason to store with the job.
    """

    def __init__(self, reason: str = "discarded by the job") -> None:
        self.reason = reason
        super().__init__(reason)


class Retry(Exception):
    """Raised by ``self.retry()`` under ``vtrr_worker`` to run the job again later.

    Args:
        delay: The number of seconds to wait.
        exc: The exception that caused the retry, if any.
    """

    def __init__(self, delay: float, exc: BaseException | None = None) -> None:
        self.delay = self.when = delay  # The second name is Celery's.
        self.exc = exc
        Exception.__init__(self, delay, exc)  # A subclass may also extend Celery's Retry.

    def __str__(self) -> str:
        return f"Retry in {self.delay} s" + (f": {self.exc!r}" if self.exc is not None else "")


class SoftTimeLimitExceeded(Exception):
    """Raised inside a job that ran longer than its ``soft_time_limit``."""


class JobStopped(Exception):
    """Raised inside a job that was asked to stop. The job fails without a retry."""

    def __str__(self) -> str:
        return super().__str__() or "The job was asked to stop."


class JobYielded(BaseException):
    """Raised by ``step()`` and ``iterate()`` in a job that gives up its slot, and resumes later.

    Like ``KeyboardInterrupt``, it is not caught by ``except Exception``.
    """


def is_yield(exc: BaseException | None) -> bool:
    """Return whether an exception is only ``JobYielded``, perhaps wrapped by a ``TaskGroup``."""
    if isinstance(exc, BaseExceptionGroup):
        return all(map(is_yield, exc.exceptions))
    return isinstance(exc, JobYielded)


OUTAGE_ERRORS = (StoreUnavailable, ConfigurationError)
"""Errors that affect one queue, which a page shows without hiding the other queues."""
