"""A task's ``self`` under ``vtrr_worker``, which imitates a bound Celery task."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import islice
from typing import Any, Protocol, cast

from vtrr_django.db.times import assume_time_zone
from vtrr_django.domain.job import LeasedJob, Outcome
from vtrr_django.domain.job.progress import LISTENERS, check_progress
from vtrr_django.domain.job.steps import StepMethods
from vtrr_django.domain.values import Duration, as_seconds
from vtrr_django.exceptions import Retry, ValidationError, VTRRError
from vtrr_django.execution.celery_exceptions import catchable


class Runnable(Protocol):
    """A task or a handler, as a runner sees it.

    Read an option from ``options``, its ``TaskOptions``. Only the time limits and retry settings
    are separate, because the queue or Celery can replace them. Under Celery, ``has_own_limits``
    lets a Django task keep its time limits.
    """

    name: str
    options: Any
    function: Any
    has_lock: bool
    has_own_limits: bool
    time_limit: float | None
    soft_time_limit: float | None
    max_retries: int | None
    default_retry_delay: float

    def started(self, lease: Any, context: TaskContext) -> None:
        """Prepare an attempt. An exception here is treated as if the job had raised it."""

    def ended(self, lease: Any, outcome: Outcome) -> None:
        """React to an attempt's outcome. If the job raised, this runs in the ``except`` block."""

    def run(self, context: TaskContext, job: LeasedJob) -> object:
        """Decode the payload, run the job in this thread and return its return value."""

    def retry_delay(self, exc: BaseException, job: LeasedJob) -> float | None:
        """Return the number of seconds until the next retry, or None if the job should fail."""


class MaxRetriesExceeded(VTRRError):
    """``self.retry()`` was called once more than ``max_retries`` allows."""


@dataclass(frozen=True, kw_only=True, slots=True)
class TaskRequest:
    """The value of ``self.request``, with Celery's attribute names.

    Attributes:
        id: The job's id.
        retries: The number of retries so far.
        hostname: The worker's id.
        timelimit: The hard and soft time limits in seconds.
        vtrr_timeouts: The number of times the job's lease has expired.
        vtrr_job: The job itself.
    """

    id: str
    task: str
    args: list[Any]
    kwargs: dict[str, Any]
    retries: int
    hostname: str
    timelimit: tuple[float | None, float | None]
    parent_id: str | None
    vtrr_timeouts: int
    vtrr_job: LeasedJob
    is_eager: bool = False
    called_directly: bool = False
    root_id: str | None = None
    correlation_id: str | None = None
    group: str | None = None
    eta: str | None = None
    expires: str | None = None
    headers: Mapping[str, Any] | None = None
    delivery_info: Mapping[str, Any] = field(default_factory=dict)

    def get(self, key: str, default: Any = None) -> Any:
        """Return one of the attributes, as Celery's request does."""
        return getattr(self, key, default)


def report_state(job: LeasedJob, task_id: object, meta: object) -> None:
    """Report a Celery ``update_state()`` dict, like ``{"current": 1, "total": 5}``, as progress."""
    listener = LISTENERS.get(job.token)
    if listener is not None and task_id in (None, job.id) and isinstance(meta, Mapping):
        done = meta.get("current", meta.get("done"))
        text = meta.get("status", meta.get("description"))
        with suppress(ValidationError):  # Celery's method accepts any values.
            listener.remember(job, check_progress(done, meta.get("total"), text))


class TaskContext(StepMethods):
    """A task's first argument, ``self``. Each job gets its own instance."""

    __slots__ = (
        "_called_directly",
        "_request",
        "_worker_id",
        "ended_by",
        "given_up",
        "job",
        "pending_retry",
        "runnable",
    )

    def __init__(
        self, runnable: Runnable, job: LeasedJob, worker_id: str, called_directly: bool = False
    ) -> None:
        self.job = job
        self._called_directly = called_directly
        self.runnable = runnable
        self._worker_id = worker_id
        self._request: TaskRequest | None = None
        self.given_up: BaseException | None = None
        """An exception that fails the job without a retry, as when no retry is left."""
        self.pending_retry: BaseException | None = None
        """The first retry that was requested. As in Celery, catching it doesn't cancel it."""
        self.ended_by: BaseException | None = None
        """The exception that ended the attempt, for the runner."""

    @property
    def stopping(self) -> bool:
        """Whether the job has been asked to stop. If it then returns, it counts as stopped."""
        return self.job.stopping

    def progress(self, done: float, total: float | None = None, text: str = "") -> None:
        """Report how far the job is, and raise ``JobStopped`` if it has been asked to stop."""
        self.job.progress(done, total, text)

    def _vtrr_token(self) -> str:
        return self.job.token

    def update_state(
        self, task_id: object = None, state: object = None, meta: object = None, **kwargs: object
    ) -> None:
        """Accept Celery's call, and report ``meta`` as progress if possible."""
        report_state(self.job, task_id, meta)

    @property
    def name(self) -> str:
        """The task's name."""
        return self.runnable.name

    @property
    def max_retries(self) -> int | None:
        """The maximum number of retries, or None for no limit."""
        return self.runnable.max_retries

    @property
    def default_retry_delay(self) -> float:
        """The default ``countdown`` of :meth:`retry`, in seconds."""
        return self.runnable.default_retry_delay

    @property
    def MaxRetriesExceededError(self) -> type[MaxRetriesExceeded]:  # noqa: N802 - Celery's name
        """The exception that :meth:`retry` raises if no retries are left."""
        return catchable(MaxRetriesExceeded, "MaxRetriesExceededError")

    @property
    def request(self) -> TaskRequest:
        """Details of the current attempt."""
        if self._request is None:
            job = self.job
            self._request = TaskRequest(
                id=job.id,
                task=job.task_name,
                args=job.args,
                kwargs=job.kwargs,
                retries=job.delivery_count,
                hostname=self._worker_id,
                timelimit=(self.runnable.time_limit, self.runnable.soft_time_limit),
                parent_id=job.parent_id,
                vtrr_timeouts=job.timeouts,
                vtrr_job=job,
                called_directly=self._called_directly,
                root_id=job.id,
                correlation_id=job.id,
                delivery_info={"routing_key": job.queue, "priority": job.priority},
            )
        return self._request

    def retry(  # noqa: PLR0917 - Celery's signature
        self,
        args: Iterable[Any] | None = None,
        kwargs: Mapping[str, Any] | None = None,
        exc: BaseException | None = None,
        throw: bool = True,
        eta: datetime | None = None,
        countdown: Duration | None = None,
        max_retries: int | None = None,
        *,
        queue: object = None,
        routing_key: object = None,
        priority: object = None,
        expires: object = None,
    ) -> Retry:
        """Run the job again later with the same arguments.

        A task that was called directly cannot be retried, so ``exc`` or ``Retry`` is raised to
        its caller.

        Args:
            args: Accepted for compatibility with Celery. Must match the job's arguments.
            kwargs: Must match the job's keyword arguments.
            exc: The cause of the retry. It is raised if no retries are left.
            throw: If False, return the ``Retry`` instead of raising it.
            eta: When to retry. A naive datetime is in UTC, or in ``TIME_ZONE`` without ``USE_TZ``.
            countdown: Seconds to wait, or a timedelta. Defaults to ``default_retry_delay``.
            max_retries: Overrides the task's ``max_retries``.
            queue: Ignored, as under Celery. The job keeps its queue.
            routing_key: Ignored.
            priority: Ignored. The job keeps its priority.
            expires: Ignored. The job keeps its expiry.

        Raises:
            Retry: The job will run again.
            MaxRetriesExceeded: No retries are left and ``exc`` was not given.
            ValidationError: The arguments differ from the job's.
        """
        job = self.job
        check_same_arguments(job, args, kwargs)
        delay = self.default_retry_delay if countdown is None else as_seconds(countdown)
        if eta is not None:
            delay = seconds_until(eta)
        if self._called_directly:
            raise exc or retry_after(delay)
        if self.pending_retry is None:
            limit = self.max_retries if max_retries is None else max_retries
            if limit is not None and job.delivery_count >= limit:
                self.given_up = exc or self.MaxRetriesExceededError(
                    f"Job {job.id} of task {self.name} has no retries left (max_retries is "
                    f"{limit})."
                )
                raise self.given_up
            self.pending_retry = retry_after(delay, exc)
        retry = cast("Retry", self.pending_retry)
        if throw:
            raise retry
        return retry


def retry_after(delay: float, exc: BaseException | None = None) -> Retry:
    """Return a ``Retry`` in ``delay`` seconds that ``except celery.exceptions.Retry`` catches."""
    return catchable(Retry, "Retry")(max(0.0, delay), exc)


def check_same_arguments(
    job: LeasedJob, args: Iterable[Any] | None, kwargs: Mapping[str, Any] | None
) -> None:
    """Raise a ValidationError if a retry would change the job's arguments."""
    problem = "A retry cannot change the job's arguments. Enqueue a new job instead."
    if args is not None and list(islice(args, len(job.args) + 1)) != job.args:
        raise ValidationError("retry.args", problem)
    if kwargs is not None and dict(kwargs) != job.kwargs:
        raise ValidationError("retry.kwargs", problem)


def seconds_until(when: datetime | float | None) -> float:
    """Convert a retry's ``eta`` or ``countdown`` to a delay."""
    if isinstance(when, datetime):
        when = assume_time_zone(when)  # With USE_TZ, a naive time is in UTC, as in Celery.
        when = (when.replace(tzinfo=when.tzinfo or UTC) - datetime.now(UTC)).total_seconds()
    return max(0.0, when or 0.0)
